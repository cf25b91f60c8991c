//! Tests of `Border`, which drops peer messages that would take the rows of a *restricted* keyspace outside that keyspace's regions. An
//! honest peer would not send such messages.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{ClusterId, Row};
use hansa_consistency::message::{Envelope, Repair};
use hansa_consistency::port::Write;
use hansa_consistency::request::{Answer, Command, Level, Receipt, Reply};
use hansa_consistency::session::Context;

use super::*;
use crate::driver::plain;
use crate::mutant::holds_unless;
use crate::settings::TopologySpec;
use crate::store::{Engine, Options, open};

const HOME: NodeId = NodeId(0);
const NEIGHBOUR: NodeId = NodeId(1);
const ABROAD: NodeId = NodeId(2);

/// A topology with two keyspaces. Keyspace 0 is stored in all regions. Keyspace 1 stores the keys of keyspace 0 that start with `de/`,
/// and is restricted to `eu`.
pub(crate) fn names() -> Arc<Names> {
    let text = r#"cluster_id = "c"
        epoch = 1
        regions = [
          { name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }, { name = "b", peer_address = "b:1", client_address = "b:2" }] },
          { name = "us", nodes = [{ name = "c", peer_address = "c:1", client_address = "c:2" }] },
        ]
        keyspaces = [
          { name = "all", type = "register" },
          { name = "de", type = "register", regions = ["eu"], residency = "restricted", part_of = "all", prefix = "de/" },
        ]"#;
    let described = TopologySpec::from_text("t".as_ref(), text).unwrap();
    Arc::new(described.names().unwrap())
}

fn border(node: NodeId) -> Border {
    Border::new(names(), node, &Metrics::new(names(), node))
}

fn row(keyspace: u16) -> Row {
    Row::new(KeyspaceId(keyspace), 64, b"de/ada", b"", None).unwrap()
}

fn messages(keyspace: u16) -> Vec<Message> {
    let (own, shard) = (row(keyspace), row(keyspace).shard());
    let forward = |command| Message::Forward {
        id: 1,
        start: 1,
        request: plain(command, Level::Eventual, 0, Duration::ZERO),
    };
    vec![
        Message::Pull {
            shard,
            have: Vec::new(),
            after: None,
            retired: None,
        },
        Message::Entries {
            shard,
            runs: Vec::new(),
            statements: Vec::new(),
            more: false,
        },
        Message::Repair(Repair::Fetch {
            rows: vec![row(0), own.clone()],
        }),
        forward(Command::Get(own.clone())),
        forward(Command::Atomic(row(0), vec![Command::Delete(own)])),
    ]
}

#[test]
fn restricted_rows_pass_between_their_regions_only() {
    let (home, abroad) = (border(HOME), border(ABROAD));
    for (open, restricted) in messages(0).iter().zip(&messages(1)) {
        assert!(home.pass(ABROAD, open).unwrap().is_empty());
        assert_eq!(home.pass(NEIGHBOUR, restricted).unwrap().len(), 1);
        assert!(home.pass(ABROAD, restricted).is_none() && abroad.pass(HOME, restricted).is_none());
    }
    assert_eq!(home.refused(), 5);
}

#[test]
fn restricted_rows_do_not_leave_inside_a_relayed_message() {
    let relayed = |message| {
        Message::Relayed(Box::new(Envelope {
            cluster: ClusterId(0),
            from: NEIGHBOUR,
            start: 1,
            incarnation: 1,
            store_sequence: 0,
            configuration: 0,
            hlc: Hlc::ZERO,
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message,
        }))
    };
    holds_unless(DiskMutant::RelayedUnchecked, || {
        messages(1)
            .into_iter()
            .all(|it| border(HOME).pass(ABROAD, &relayed(it)).is_none())
    });
}

#[test]
fn restricted_rows_do_not_leave_in_the_reply_to_a_forwarded_scan() {
    let page = |keyspace| Message::Forwarded {
        id: 1,
        result: Ok(Reply {
            answer: Answer::Page {
                rows: Vec::new(),
                next: Some(row(keyspace).as_bytes().clone()),
            },
            level: Level::Eventual,
            context: Context::new(),
            hlc: Hlc::ZERO,
            receipt: Receipt::default(),
        }),
    };
    assert!(border(HOME).pass(ABROAD, &page(0)).is_some());
    holds_unless(DiskMutant::ForwardedUnchecked, || {
        border(HOME).pass(ABROAD, &page(1)).is_none()
    });
}

#[test]
fn residency_report_counts_records_outside_the_allowed_regions() {
    let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
    for row in [row(0), row(1)] {
        let write = |family, key| Write {
            family,
            key,
            value: Some(Bytes::new()),
        };
        store
            .apply(
                &[Family::Data, Family::Slot, Family::Log]
                    .map(|it| write(it, row.as_bytes().clone())),
            )
            .unwrap();
        store
            .apply(&[write(Family::Meta, layout::snapshot(row.shard()))])
            .unwrap();
    }
    let found = |node| border(node).whereabouts(&*store).unwrap()["de"].foreign_records;
    assert_eq!([HOME, ABROAD].map(found), [0, 4]);
}
