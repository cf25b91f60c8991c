//! Clients that read two rows at level `strong`, write them with etag conditions, and start again when a condition fails.

use std::time::Duration;

use hansa_consistency::key::{NodeId, OpId, Row};
use hansa_consistency::request::{Answer, Command, Level, Request};
use hansa_consistency::transaction::{Call, Condition, Item};

use super::slow_link::{increment, rows, with_slow_links};
use crate::support::cluster::Cluster;
use crate::support::is_fair;

const DEADLINE: Duration = Duration::from_secs(20);

/// The further delays of the links a-b, a-c and b-c in milliseconds: the usual links, and round trips of about 700 ms.
const LINKS: [[u64; 3]; 2] = [[0, 0, 0], [610, 560, 500]];

#[derive(Clone, Copy)]
enum Stage {
    Reading([OpId; 2]),
    Writing(OpId),
}

fn read(cluster: &mut Cluster, node: NodeId) -> Stage {
    let deadline = cluster.now + DEADLINE;
    let get = |row| {
        cluster.ask(
            node,
            Request::new(Command::Get(row), Level::Strong, deadline),
        )
    };
    Stage::Reading(rows().map(get))
}

fn write(cluster: &mut Cluster, node: NodeId, reads: [OpId; 2]) -> Stage {
    let item = |(row, read): (Row, OpId)| {
        let answer = cluster.outcomes.remove(&read).unwrap().1.unwrap().answer;
        let Answer::Read { etag, .. } = answer else {
            panic!("{answer:?} is not a value");
        };
        increment(row, Some(Condition::Etag(etag)))
    };
    let items: Vec<Item> = rows().into_iter().zip(reads).map(item).collect();
    let call = Call::new(
        items.iter().map(Item::target).collect(),
        cluster.now + DEADLINE,
    );
    Stage::Writing(cluster.transact(node, call, items))
}

/// The commits of one client in each of three regions, in three minutes.
fn commits(further_ms: [u64; 3]) -> [usize; 3] {
    let cluster = &mut with_slow_links(further_ms).cluster;
    let nodes = [0, 1, 2].map(NodeId);
    let (mut stages, mut commits) = (nodes.map(|it| read(cluster, it)), [0; 3]);
    let end = cluster.now + Duration::from_secs(180);
    while cluster.now < end {
        cluster.run_until(cluster.now + Duration::from_millis(5));
        for (at, node) in nodes.into_iter().enumerate() {
            match stages[at] {
                Stage::Reading(ids) if ids.iter().all(|it| cluster.outcomes.contains_key(it)) => {
                    stages[at] = write(cluster, node, ids);
                }
                Stage::Writing(id) if cluster.outcomes.contains_key(&id) => {
                    commits[at] += usize::from(cluster.outcomes.remove(&id).unwrap().1.is_ok());
                    stages[at] = read(cluster, node);
                }
                _ => {}
            }
        }
    }
    commits
}

#[test]
fn every_region_gets_a_fifth_of_the_commits() {
    let commits = LINKS.map(commits);
    assert!(commits.into_iter().all(is_fair), "{commits:?}");
}
