//! Kills a node with SIGKILL under load, restarts it, and checks that it still has the writes that it acknowledged.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hansa_client::Consistency::{Eventual, Strong};
use hansa_client::admin::{Standing, StatusReply};
use tokio::time::Instant;

use super::super::cluster::Cluster;
use super::super::shape::REGIONS;
use super::actor::{Actor, SharedRunState};
use super::{KILLED_NODE, SmokeResults, millis, until};

/// How long the restarted node may take to *vote* (count toward quorums) again, and how long strong writes may take to succeed again.
/// Another of the three regions is isolated at the same time, so there is no majority without this node's region.
const BACK_WITHIN: Duration = Duration::from_secs(20);

/// How long an operation may take.
const DEADLINE: Duration = Duration::from_secs(3);

/// Writes that are acknowledged just before the node is killed.
const WRITES: usize = 10;

/// Kills the node, restarts it, and checks that it has the writes that it acknowledged.
pub(super) async fn run(
    cluster: &mut Cluster,
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    let name = cluster.shape.node_name(KILLED_NODE);
    let region = cluster.shape.region_of(KILLED_NODE);
    let before = cluster
        .nodes
        .status(KILLED_NODE)
        .await
        .with_context(|| format!("{name} is not responding"))?;
    let mut actor = Actor::new(run_state, region, DEADLINE);
    let mut kept = Vec::new();
    for number in 0..WRITES {
        let key = format!("{}/crash/{number}", run_state.history.run());
        let (value, _) = actor.put(Eventual, &key).await?;
        kept.push((key, value));
    }
    run_state.history.nemesis(&format!("kill {name}"));
    let killed = Instant::now();
    cluster.launcher.kill(KILLED_NODE).await?;
    cluster.launcher.restart(KILLED_NODE, &cluster.files)?;
    run_state.history.nemesis(&format!("start {name}"));

    let nodes = &cluster.nodes;
    until("the killed node to vote again", BACK_WITHIN, || async {
        let status = nodes.status(KILLED_NODE).await;
        (!status.is_some_and(|it| is_back(&before, &it)))
            .then(|| "the node has not rejoined with its data".to_owned())
    })
    .await
    .with_context(|| {
        format!(
            "the log of the killed node ends with:{}",
            cluster.files.log_end(&name)
        )
    })?;
    figures.insert(
        "killed_node_votes_after_ms".to_owned(),
        millis(killed.elapsed()),
    );

    for (key, value) in &kept {
        let got = actor.get(Eventual, key).await?;
        let found = got.bytes().is_some_and(|it| *it == *value);
        ensure!(found, "{name} lost a write that it had acknowledged");
    }
    let key = format!("{}/crash/strong", run_state.history.run());
    let served = until("strong writes to succeed again", BACK_WITHIN, || {
        let (mut actor, key) = (Actor::new(run_state, region, DEADLINE), key.clone());
        async move {
            actor
                .put(Strong, &key)
                .await
                .err()
                .map(|error| error.to_string())
        }
    });
    served
        .await
        .with_context(|| format!("in {}", REGIONS[region]))?;
    figures.insert("strong_back_after_ms".to_owned(), millis(killed.elapsed()));
    Ok(())
}

/// Whether the node has restarted, votes again and has kept its data. `start` increases with every startup. `incarnation` is a random
/// number that the node replaces whenever it may have lost data.
fn is_back(before: &StatusReply, now: &StatusReply) -> bool {
    now.standing == i32::from(Standing::Voting)
        && now.start > before.start
        && now.incarnation == before.incarnation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_node_counts_as_back_only_if_it_kept_its_data() {
        let reply = |start, incarnation, standing: Standing| StatusReply {
            start,
            incarnation,
            standing: standing.into(),
            ..StatusReply::default()
        };
        let before = reply(1, 7, Standing::Voting);
        assert!(is_back(&before, &reply(2, 7, Standing::Voting)));
        assert!(
            !is_back(&before, &reply(1, 7, Standing::Voting)),
            "it was not killed"
        );
        assert!(
            !is_back(&before, &reply(2, 8, Standing::Voting)),
            "it lost its data"
        );
        assert!(!is_back(&before, &reply(2, 7, Standing::Asking)));
    }
}
