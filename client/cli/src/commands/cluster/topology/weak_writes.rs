//! Waits until the eventual and session writes from before a change to `strong_only` have reached all replicas. Until then, such a write
//! can still replace a value that a lock, a compare-and-set or a transaction has relied on.

use std::collections::BTreeMap;

use hansa_client::admin::{ApplyTopologyReply, AwaitedNode, KeyspaceBarrier};

use super::lines;
use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::Failure;

/// The state of the earlier writes.
#[derive(Default, PartialEq, Debug)]
pub(super) struct WeakWrites {
    /// The nodes to wait for, each with the reason.
    pub(super) behind: BTreeMap<String, String>,
    /// The keyspaces whose writes may still arrive, although the command does not wait for them.
    unconfirmed: Vec<String>,
}

/// The existing keyspaces that a change has made `strong_only`.
fn switched(reply: &ApplyTopologyReply) -> Vec<String> {
    let keyspace = |line: &String| {
        let (name, values) = line.strip_prefix("~ keyspaces.")?.split_once(".mixing: ")?;
        values.ends_with("-> strong_only").then(|| name.to_owned())
    };
    reply.changes.iter().filter_map(keyspace).collect()
}

impl WeakWrites {
    /// The state directly after a change.
    pub(super) fn unconfirmed(reply: &ApplyTopologyReply) -> WeakWrites {
        WeakWrites {
            unconfirmed: switched(reply),
            ..WeakWrites::default()
        }
    }

    /// Queries the cluster, whose nodes have adopted the change unless they are `absent`.
    pub(super) async fn query(
        reach: &ConnectionOptions,
        reply: &ApplyTopologyReply,
        absent: &[String],
    ) -> Result<WeakWrites, Failure> {
        if !reply.changes.is_empty() && switched(reply).is_empty() {
            return Ok(WeakWrites::default());
        }
        let (nodes, _) = ReachableNodes::find(reach).await?;
        let mut outcome = Ok(WeakWrites::unconfirmed(reply));
        for node in nodes.all() {
            match node.barriers().await {
                Ok(barriers) if !barriers.is_empty() => {
                    return Ok(WeakWrites::of(&barriers, reply, absent));
                }
                // The cluster has no `strong_only` keyspace.
                Ok(_) => {}
                Err(error) => outcome = Err(error.into()),
            }
        }
        outcome
    }

    /// A request without changes may be a repetition, so it waits for all keyspaces. It skips the nodes that could keep it waiting for
    /// days, because most such requests do not follow a change to `strong_only`.
    fn of(
        barriers: &[KeyspaceBarrier],
        reply: &ApplyTopologyReply,
        absent: &[String],
    ) -> WeakWrites {
        let (is_repeated, switched) = (reply.changes.is_empty(), switched(reply));
        let is_skipped = |it: &AwaitedNode| is_repeated && absent.contains(&it.node);
        let mut state = WeakWrites::unconfirmed(reply);
        for KeyspaceBarrier { keyspace, awaited } in barriers {
            if !is_repeated && !switched.contains(keyspace) {
                continue;
            }
            state.unconfirmed.retain(|it| it != keyspace);
            if awaited.iter().any(is_skipped) {
                state.unconfirmed.push(keyspace.clone());
            }
            for it in awaited.iter().filter(|it| !is_skipped(it)) {
                let why = format!(
                    "keyspace {keyspace} may still receive earlier eventual or session writes, because {}",
                    it.message
                );
                state.behind.entry(it.node.clone()).or_insert(why);
            }
        }
        state
    }

    /// A line for each keyspace that is neither confirmed nor awaited.
    pub(super) fn notes(&self) -> String {
        lines(self.unconfirmed.iter().map(|keyspace| {
            format!(
                "note: keyspace {keyspace} may still receive eventual or session writes from before it became strong_only; to wait \
                 for them, repeat this command with --wait while all nodes are running"
            )
        }))
    }
}

#[cfg(test)]
mod tests {
    use hansa_node::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    use super::*;

    fn reply(changes: &[&str]) -> ApplyTopologyReply {
        ApplyTopologyReply {
            changes: changes.iter().map(|it| (*it).to_owned()).collect(),
            ..ApplyTopologyReply::default()
        }
    }

    #[test]
    fn a_change_to_strong_only_is_recognized_in_the_reply() {
        let before = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        let mut after = before.clone();
        let mut keyspaces = after.topology.keyspaces.iter_mut();
        let keyspace = keyspaces.find(|it| it.mixing != "strong_only").unwrap();
        keyspace.mixing = "strong_only".to_owned();
        let name = keyspace.name.clone();
        let switched_by = |from: &TopologySpec, to: &TopologySpec| {
            switched(&ApplyTopologyReply {
                changes: from.drift_of(to).iter().map(ToString::to_string).collect(),
                ..ApplyTopologyReply::default()
            })
        };
        assert_eq!(switched_by(&before, &after), [name]);
        assert!(switched_by(&after, &before).is_empty());
    }

    #[test]
    fn a_switch_waits_for_every_node_and_a_repetition_skips_absent_nodes() {
        let node = |name: &str, reason: &str| AwaitedNode {
            node: name.to_owned(),
            reason: reason.to_owned(),
            ..AwaitedNode::default()
        };
        let barrier = |keyspace: &str, awaited| KeyspaceBarrier {
            keyspace: keyspace.to_owned(),
            awaited,
        };
        let skipped = vec![node("gone", "UNREACHABLE")];
        let barriers = [
            barrier("users", skipped),
            barrier("locks", vec![node("slow", "SENDING_WRITES")]),
        ];
        let state = |changes: &[&str]| WeakWrites::of(&barriers, &reply(changes), &["gone".into()]);

        let switch = state(&["~ keyspaces.users.mixing: strong_wins -> strong_only"]);
        assert_eq!(Vec::from_iter(switch.behind.keys()), ["gone"]);
        assert_eq!(switch.notes(), "");
        let repeated = state(&[]);
        assert_eq!(Vec::from_iter(repeated.behind.keys()), ["slow"]);
        assert_eq!(repeated.unconfirmed, ["users"]);
        assert_eq!(state(&["+ keyspaces.locks"]), WeakWrites::default());
    }
}
