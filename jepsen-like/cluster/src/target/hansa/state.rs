//! Decides whether the cluster has converged, from the nodes' status and data.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use hansa_client::admin::{Admin, PeerStatus, Standing, StatusReply};
use hansa_client::{Certs, Error};
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::quorum::Voters;
use hansa_jepsen_check::nemesis::{Layout, NodeIndex};
use hansa_jepsen_check::workload::keyspaces;

/// The timeout of a request to one node. Computing a digest reads all the node's data.
const ASK_WITHIN: Duration = Duration::from_secs(5);

/// One node's digests: keyspace and hexadecimal digits.
pub(super) type Digests = Vec<(String, String)>;

/// The expected state of a settled cluster.
pub(super) struct Expected<'a> {
    /// The names of the nodes, in order.
    pub(super) names: Vec<&'a str>,
    /// The nodes whose data was changed by a fault, and which may have lost it.
    pub(super) harmed: BTreeSet<NodeIndex>,
    /// The nodes outside the topology.
    pub(super) spares: BTreeSet<NodeIndex>,
    /// The assignment of nodes to regions.
    pub(super) layout: Layout,
}

/// A connection to the admin service of each node, made when it is needed.
pub(super) struct Admins {
    nodes: Vec<Option<Admin>>,
    /// The client certificates, if the nodes use TLS.
    certs: Option<Certs>,
}

impl Admins {
    pub(super) fn new(nodes: usize, certs: Option<Certs>) -> Admins {
        Admins {
            nodes: vec![None; nodes],
            certs,
        }
    }

    async fn statuses(&mut self, urls: &[Option<String>]) -> Vec<Result<StatusReply, String>> {
        let (nodes, certs) = (self.nodes.iter_mut().zip(urls), self.certs.as_ref());
        let asked = nodes.map(|(slot, url)| async move {
            let admin = connect(url.as_deref(), certs, slot).await?;
            answered(slot, admin.status().await)
        });
        join_all(asked).await
    }

    /// Returns whether every node responds and knows that the named node votes.
    pub(super) async fn all_see_voting(&mut self, urls: &[Option<String>], name: &str) -> bool {
        let hears = |status: StatusReply| {
            let mut peers = status.peers.iter().filter(|it| it.node == name);
            peers.all(|it| it.reachable && it.votes)
        };
        let statuses = self.statuses(urls).await;
        statuses.into_iter().all(|it| it.is_ok_and(hears))
    }

    /// Describes a node that is behind, according to its own status or a peer's, or returns `None`. `urls` has each node's
    /// address, or `None` for a node that is not running.
    pub(super) async fn behind(
        &mut self,
        urls: &[Option<String>],
        expected: &Expected<'_>,
    ) -> Option<String> {
        let statuses = self.statuses(urls).await;
        let lost = |status: &Result<StatusReply, String>| status.as_ref().is_ok_and(is_lost);
        let lost: Vec<bool> = statuses.iter().map(lost).collect();
        let for_good = too_many(expected.layout, &lost);
        let statuses = statuses.into_iter().enumerate();
        for (node, status) in statuses.filter(|it| !expected.spares.contains(&it.0)) {
            let missing =
                status.map_or_else(Some, |status| expected.missing(node, &status, for_good));
            if let Some(missing) = missing {
                return Some(format!("{}: {missing}", expected.names[node]));
            }
        }
        None
    }

    /// Describes why the cluster has not settled, including differences in the data, or returns `None` if it has.
    pub(super) async fn unsettled(
        &mut self,
        urls: &[Option<String>],
        expected: &Expected<'_>,
    ) -> Option<String> {
        if let Some(missing) = self.behind(urls, expected).await {
            return Some(missing);
        }
        let mut all = Vec::with_capacity(expected.names.len());
        for (digests, name) in self.digests(urls).await.into_iter().zip(&expected.names) {
            match digests {
                Ok(digests) => all.push(digests),
                Err(why) => return Some(format!("{name}: {why}")),
            }
        }
        difference(&all)
    }

    /// Returns each node's digests of the workload keyspaces, or the reason why they are unavailable.
    pub(super) async fn digests(
        &mut self,
        urls: &[Option<String>],
    ) -> Vec<Result<Digests, String>> {
        let (nodes, certs) = (self.nodes.iter_mut().zip(urls), self.certs.as_ref());
        let asked = nodes.map(|(slot, url)| async move {
            let admin = connect(url.as_deref(), certs, slot).await?;
            let reply = answered(slot, admin.digest("", false).await)?;
            let ours = |name: &str| keyspaces::ALL.iter().any(|(known, ..)| *known == name);
            let pairs = reply.keyspaces.into_iter();
            let pairs = pairs.filter(|it| ours(&it.keyspace));
            Ok(pairs.map(|it| (it.keyspace, it.digest)).collect())
        });
        join_all(asked).await
    }
}

/// Returns the connection to a node, and connects if necessary.
async fn connect(
    url: Option<&str>,
    certs: Option<&Certs>,
    slot: &mut Option<Admin>,
) -> Result<Admin, String> {
    let url = url.ok_or("it does not run")?;
    if let Some(admin) = slot {
        return Ok(admin.clone());
    }
    let admin = Admin::connect_with(url, certs, ASK_WITHIN).await;
    let admin = admin.map_err(|error| format!("it does not answer: {error}"))?;
    Ok(slot.insert(admin).clone())
}

/// Drops the connection if the request failed.
fn answered<T>(slot: &mut Option<Admin>, reply: Result<T, Error>) -> Result<T, String> {
    reply.map_err(|error| {
        *slot = None;
        format!("it does not answer: {error}")
    })
}

fn is_lost(status: &StatusReply) -> bool {
    status.standing == i32::from(Standing::Lost)
}

/// Whether so many nodes lost data that they may never vote again.
fn too_many(layout: Layout, lost: &[bool]) -> bool {
    let id = |node: NodeIndex| NodeId(node as u16);
    let regions = (0..layout.regions).map(|region| {
        let nodes = layout.nodes_of(region).map(id).collect();
        (RegionId(region as u8), nodes)
    });
    let voters = Voters::new(regions.collect());
    let lost = |node: NodeId| lost.get(usize::from(node.0)) == Some(&true);
    let mut regions = voters.regions().keys();
    regions.any(|region| voters.may_know_alone(*region, lost, lost))
}

impl Expected<'_> {
    /// Describes why a node has not settled. A node that lost data must vote again, unless `for_good` says that too many
    /// nodes lost data for that.
    fn missing(&self, node: NodeIndex, status: &StatusReply, for_good: bool) -> Option<String> {
        let lost = is_lost(status);
        let counts = [
            (status.shards_refilling, "shards are not refilled"),
            (status.entries_uncommitted, "entries are not committed"),
            (status.sessions_waiting, "session requests wait"),
        ];
        let count = counts.into_iter().find(|(count, _)| *count > 0);
        if let Some((count, what)) = count {
            return Some(format!("{count} {what}"));
        }
        if lost && for_good && self.harmed.contains(&node) {
            return self.missing_peer(status, for_good);
        }
        if status.standing != i32::from(Standing::Voting) {
            let what = if lost {
                "it says that it lost data"
            } else {
                "it does not vote yet"
            };
            return Some(what.to_owned());
        }
        if !status.writable {
            let why = [&status.disk_trouble, &status.damage].map(String::as_str);
            return Some(format!("it takes no writes: {}", why.join(" ")));
        }
        if !status.strong_available {
            return Some("it sees no quorum".to_owned());
        }
        self.missing_peer(status, for_good)
    }

    fn missing_peer(&self, status: &StatusReply, for_good: bool) -> Option<String> {
        status.peers.iter().find_map(|peer| {
            let known = self.names.iter().position(|name| *name == peer.node);
            if known.is_some_and(|node| self.spares.contains(&node)) {
                return None;
            }
            let harmed = known.is_some_and(|node| self.harmed.contains(&node));
            let what = peer_fault(peer, harmed && for_good)?;
            Some(format!("{} {what}", peer.node))
        })
    }
}

/// Describes why a peer has not settled. Data loss is acceptable if `may_be_lost` is set.
fn peer_fault(peer: &PeerStatus, may_be_lost: bool) -> Option<String> {
    let what = match peer {
        peer if !peer.reachable => "is not reached",
        peer if peer.clock_disputed => "has another clock",
        peer if peer.lost && !may_be_lost => "says that it lost data",
        peer if !peer.votes && !peer.lost => "does not vote",
        // Writes that a peer reported before it lost its data may not exist anywhere.
        peer if peer.shards_behind > 0 && !peer.lost => {
            return Some(format!("has more in {} shards", peer.shards_behind));
        }
        _ => return None,
    };
    Some(what.to_owned())
}

/// Describes the keyspaces on which the nodes disagree.
pub(super) fn difference(all: &[Digests]) -> Option<String> {
    let (first, others) = all.split_first()?;
    let longest = all.iter().map(Vec::len).max().unwrap_or(0);
    let differs = |at: &usize| others.iter().any(|it| it.get(*at) != first.get(*at));
    let name = |at: usize| all.iter().find_map(|it| Some(it.get(at)?.0.as_str()));
    let names: Vec<&str> = (0..longest).filter(differs).filter_map(name).collect();
    (!names.is_empty()).then(|| format!("the digests of {} differ", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str) -> PeerStatus {
        PeerStatus {
            node: name.to_owned(),
            reachable: true,
            votes: true,
            ..PeerStatus::default()
        }
    }

    fn status() -> StatusReply {
        StatusReply {
            standing: Standing::Voting.into(),
            writable: true,
            strong_available: true,
            peers: vec![peer("b"), peer("c")],
            ..StatusReply::default()
        }
    }

    const ALONE: Layout = crate::one_node_per_region(3);

    /// Returns the first node's unmet condition in two cases: nodes that lost data can vote again, and they cannot.
    fn missing_each(harmed: &[NodeIndex], change: impl FnOnce(&mut StatusReply)) -> [String; 2] {
        let expected = Expected {
            names: vec!["a", "b", "c"],
            harmed: harmed.iter().copied().collect(),
            spares: BTreeSet::new(),
            layout: ALONE,
        };
        let mut status = status();
        change(&mut status);
        [false, true].map(|for_good| expected.missing(0, &status, for_good).unwrap_or_default())
    }

    fn missing(harmed: &[NodeIndex], change: impl FnOnce(&mut StatusReply)) -> String {
        let [word, same] = missing_each(harmed, change);
        assert_eq!(word, same);
        word
    }

    #[test]
    fn each_unsettled_condition_is_described() {
        assert_eq!(missing(&[], |_| {}), "");
        let words = missing(&[], |it| it.standing = Standing::Asking.into());
        assert_eq!(words, "it does not vote yet");
        let words = missing(&[], |it| it.peers[1].shards_behind = 3);
        assert_eq!(words, "c has more in 3 shards");
        let words = missing(&[], |it| it.peers[0].reachable = false);
        assert_eq!(words, "b is not reached");
        let words = missing(&[], |it| it.entries_uncommitted = 2);
        assert_eq!(words, "2 entries are not committed");
        assert_eq!(
            missing(&[], |it| it.strong_available = false),
            "it sees no quorum"
        );
    }

    #[test]
    fn too_many_data_losses_prevent_voting_again() {
        assert!(!too_many(ALONE, &[true, false, false]));
        assert!(too_many(ALONE, &[true, false, true]));
        let three = Layout {
            regions: 3,
            nodes_per_region: 3,
        };
        let lost = |nodes: &[usize]| (0..9).map(|node| nodes.contains(&node)).collect::<Vec<_>>();
        assert!(!too_many(three, &lost(&[0, 3, 6])));
        assert!(too_many(three, &lost(&[3, 5])));
    }

    #[test]
    fn data_loss_is_accepted_only_for_a_damaged_node_that_cannot_recover() {
        let lost = |it: &mut StatusReply| {
            it.standing = Standing::Lost.into();
            it.writable = false;
        };
        let word = "it says that it lost data";
        assert_eq!(missing(&[], lost), word);
        assert_eq!(missing(&[1], lost), word);
        assert_eq!(missing_each(&[0], lost), [word, ""]);
        let lost_peer = |it: &mut StatusReply| {
            it.peers[0].lost = true;
            it.peers[0].votes = false;
            it.peers[0].shards_behind = 2;
        };
        let word = "b says that it lost data";
        assert_eq!(missing(&[], lost_peer), word);
        assert_eq!(missing_each(&[1], lost_peer), [word, ""]);
        let refilling = |it: &mut StatusReply| {
            lost(it);
            it.shards_refilling = 1;
        };
        assert_eq!(missing(&[0], refilling), "1 shards are not refilled");
    }

    #[test]
    fn different_digests_are_named() {
        let node = |a: &str, b: &str| {
            vec![
                ("counters".to_owned(), a.to_owned()),
                ("sets".to_owned(), b.to_owned()),
            ]
        };
        assert_eq!(difference(&[node("1", "2"), node("1", "2")]), None);
        let all = [node("1", "2"), node("1", "2"), node("1", "3")];
        assert_eq!(difference(&all).unwrap(), "the digests of sets differ");
        let all = [Vec::new(), node("1", "2")];
        assert_eq!(
            difference(&all).unwrap(),
            "the digests of counters, sets differ"
        );
    }
}
