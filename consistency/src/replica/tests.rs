//! Tests of the writes within one step.
//!
//! A test that calls [`Replica::handle`] belongs in `tests/integration/`. Here, it would make the unit test executable compile the whole
//! replica a second time.

mod replaced_votes;

use std::ops::ControlFlow;

use bytes::Bytes;

use super::*;
use crate::key::{ClusterId, KeyspaceId};
use crate::layout;
use crate::port::Family;
use crate::record::{Change, Entry, Record};
use crate::session::Context;
use crate::topology::{Keyspace, Mixing, ValueType};
use crate::value::State;
use crate::version::{Dot, Stamp, Tag};

const NOW: Now = Now {
    monotonic: Duration::from_secs(10),
    wall_ms: 1_700_000_000_000,
};

const PEER: Origin = Origin {
    node: NodeId(1),
    incarnation: 1000,
};

pub(super) struct EmptyStore;

impl Reader for EmptyStore {
    fn get(&self, _: Family, _: &[u8]) -> Result<Option<Bytes>, Damaged> {
        Ok(None)
    }

    fn scan(
        &self,
        _: Family,
        _: &[u8],
        _: Option<&[u8]>,
        _: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        Ok(())
    }
}

/// Opens node 0 of a cluster that has one shard, and one node in each of three regions.
fn open() -> Replica {
    let region = |n: u8| (RegionId(n), vec![NodeId(n.into())]);
    let topology = Topology {
        cluster: ClusterId(1),
        regions: (0..3).map(region).collect(),
        system: None,
        former: BTreeMap::new(),
        read_only: [].into(),
        keyspaces: vec![Keyspace {
            value_type: ValueType::Register,
            regions: (0..3).map(RegionId).collect(),
            replicas: 1,
            shards: 1,
            mixing: Mixing::StrongWins,
            ttl: None,
            is_regional: false,
        }],
    };
    let config = Config {
        node: NodeId(0),
        topology: Arc::new(topology),
        rules: Rules::default(),
        retention: Retention::default(),
    };
    let opened = Opened {
        incarnation: 7,
        start: 1,
        lost: false,
    };
    Replica::open(config, opened, 1, NOW, &EmptyStore).unwrap()
}

fn row() -> Row {
    Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap()
}

/// The first log entry of [`PEER`], which puts a value.
fn entry(row: &Row) -> Entry {
    let hlc = Hlc::from_ms(NOW.wall_ms);
    let stamp = Stamp {
        strong_version: 0,
        hlc,
        tag: Tag::Entry(Dot {
            origin: PEER,
            seq: 1,
        }),
    };
    let change = Change {
        row: row.clone(),
        state: State::register(stamp, Some(Bytes::from_static(b"value"))),
        chosen: Ballot::ZERO,
    };
    Entry {
        hlc,
        deps: Context::new(),
        request: None,
        changes: vec![change],
        extension: Bytes::new(),
    }
}

#[test]
fn cached_row_is_discarded_when_the_step_writes_it() {
    let row = row();
    let mut step = Step::new(NOW, &EmptyStore);
    step.keep_row(row.clone(), None);
    let written = entry(&row);
    let change = &written.changes[0];
    let (record, _) = Record::apply(None, RegionId(1), &written, change, Rules::default());
    step.store(Family::Data, row.as_bytes().clone(), &record);
    assert_eq!(step.take_row(&row), Ok(Some(record)));
}

#[test]
fn store_sequence_is_written_at_once_if_a_step_changes_only_a_log_position() {
    let mut replica = open();
    let mut step = Step::new(NOW, &EmptyStore);
    step.move_log(row().shard(), PEER);
    replica.note_bookkeeping(&mut step);
    assert!(step.wrote(Family::Meta, &Bytes::from_static(layout::SEQUENCE)));
}
