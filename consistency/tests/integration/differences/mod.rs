//! Tests that replicas with many simultaneous differences all converge on the merge of their data, even if the nodes that wrote the data
//! never return.
//!
//! Replicas compare digests and other compact summaries of their data. Two differences can cancel each other in such a summary, and
//! repairing one difference can hide the next. The tests stop the writers, because a running writer announces its log positions and would
//! thereby mask such bugs.
//!
//! `logs.rs` tests anti-entropy on differing logs, and `rows.rs` tests repair on differing rows. Both compute the expected result without
//! the core's merge functions.

mod logs;
mod rows;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::replica::Retention;
use hansa_consistency::value::State;

use crate::support::cluster::{Cluster, topology};

/// A cluster of one node per region. Keyspace 0 has registers, and keyspace 1 has counters.
fn cluster(regions: u8, shards: u16) -> Cluster {
    let mut topology = topology(regions, 1);
    topology.keyspaces.truncate(2);
    for keyspace in &mut topology.keyspaces {
        keyspace.shards = shards;
    }
    Cluster::keeping(Retention::default(), Rules::default(), topology)
}

/// All rows of a node, or `None` if one of them is damaged.
fn rows_at(cluster: &Cluster, node: NodeId) -> Option<BTreeMap<Row, State>> {
    let mut rows = BTreeMap::new();
    let disk = &cluster.machines[&node].disk;
    let scanned = disk.scan(Family::Data, &[], None, &mut |key, record| {
        let row = Row::from_bytes(Bytes::copy_from_slice(key)).unwrap();
        rows.insert(row, Record::from_record(&record).unwrap().state);
        ControlFlow::Continue(())
    });
    scanned.ok().map(|()| rows)
}
