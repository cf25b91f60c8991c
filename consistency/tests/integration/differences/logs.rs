//! Tests *anti-entropy*, in which replicas compare their log positions and fetch missing entries from each other. In each test, two
//! replicas have received different parts of several logs, and the writers of those logs have crashed before they could announce how long
//! the logs are.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::request::{Command, Level, Request};

use super::{cluster, rows_at};
use crate::support::post::Pattern;

const SURVIVORS: [NodeId; 2] = [NodeId(0), NodeId(1)];
const WRITERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// The test cases for one log: the number of its entries that each of the two surviving replicas has received.
const RECEIVED: [[usize; 2]; 5] = [[0, 0], [1, 0], [0, 1], [2, 1], [1, 2]];

/// The log of one writer in one shard. Each entry writes a different row.
#[derive(Debug)]
struct Log {
    writer: NodeId,
    shard: u16,
    received: [usize; 2],
}

impl Log {
    fn rows(&self, shards: u16) -> Vec<Row> {
        let rows = (0_u32..).map(|number| {
            let key = format!("{}-{number}", self.writer.0);
            Row::new(KeyspaceId(0), shards, key.as_bytes(), b"", None).unwrap()
        });
        let written = self.received[0].max(self.received[1]);
        let rows = rows.filter(|it| it.shard().index == self.shard);
        rows.take(written).collect()
    }
}

fn assert_survivors_get_all_entries(shards: u16, logs: &[Log]) {
    let mut cluster = cluster(4, shards);
    cluster.post.hold(Pattern {
        kinds: Vec::new(),
        from: WRITERS.into(),
        to: SURVIVORS.into(),
    });
    let mut delivered = [BTreeSet::new(), BTreeSet::new()];
    for log in logs {
        for (index, row) in log.rows(shards).into_iter().enumerate() {
            let put = Command::Put(row.clone(), "v".into());
            let deadline = cluster.now + Duration::from_secs(1);
            cluster.ask(log.writer, Request::new(put, Level::Eventual, deadline));
            for mail in std::mem::take(&mut cluster.post.held) {
                let survivor = usize::from(mail.to.0);
                if mail.envelope.message.name() == "append" && index < log.received[survivor] {
                    delivered[survivor].insert(row.clone());
                    cluster.post.deliver(cluster.now, mail);
                }
            }
        }
    }
    cluster.run_until(cluster.now);
    for writer in WRITERS {
        cluster.crash(writer);
    }
    let all: BTreeSet<Row> = logs.iter().flat_map(|it| it.rows(shards)).collect();
    for (node, rows) in SURVIVORS.into_iter().zip(&delivered) {
        let stored = rows_at(&cluster, node).unwrap();
        assert!(stored.keys().eq(rows), "setup of {node:?}: {logs:?}");
    }
    cluster.run_until(cluster.now + Duration::from_secs(6));
    for node in SURVIVORS {
        let stored: BTreeSet<Row> = rows_at(&cluster, node).unwrap().into_keys().collect();
        assert_eq!(stored, all, "{node:?}: {logs:?}");
    }
}

/// Anti-entropy compares one digest per group of shards, and shards 0 and 16 are in the same group. The cases include equal and opposite
/// differences in the two shards, which could cancel out in that digest.
#[test]
fn anti_entropy_finds_every_combination_of_differences_in_one_group_of_shards() {
    let names = WRITERS.map(|writer| [(writer, 0), (writer, 16)]).concat();
    for case in 0..RECEIVED.len().pow(4) {
        let log = |(digit, &(writer, shard)): (u32, &(NodeId, u16))| Log {
            writer,
            shard,
            received: RECEIVED[case / RECEIVED.len().pow(digit) % RECEIVED.len()],
        };
        let logs: Vec<Log> = (0..).zip(&names).map(log).collect();
        assert_survivors_get_all_entries(17, &logs);
    }
}

#[test]
fn anti_entropy_finds_differences_in_all_shards_at_once() {
    for (shards, period) in [(32, 1), (32, 2), (33, 4), (65, 3)] {
        let logs_of = |shard: u16| {
            WRITERS.map(|writer| Log {
                writer,
                shard,
                received: RECEIVED[1 + usize::from((shard + writer.0) % period)],
            })
        };
        let logs: Vec<Log> = (0..shards).flat_map(logs_of).collect();
        assert_survivors_get_all_entries(shards, &logs);
    }
}
