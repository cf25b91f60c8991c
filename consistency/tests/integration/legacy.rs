//! The released types keep their meaning.

#![allow(deprecated, reason = "these tests use the released types")]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::clock::Now;
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, OpId, RegionId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::{Config, KEYSPACE_LOST, Opened, Replica, Retention};
use hansa_consistency::request::{Answer, Command, Level, Reason, Refusal, Reply, Request, Scan};
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use hansa_consistency::unstable as new;

use crate::support::DurableDisk;

const NOW: Now = Now {
    monotonic: Duration::from_secs(10),
    wall_ms: 1_800_000_000_000,
};

/// Opens the only node of a cluster, and returns its replies to `requests`. Every step is stored as it is.
fn run(disk: &mut DurableDisk, start: u64, requests: Vec<Request>) -> Vec<Reply> {
    let keyspace = Keyspace {
        value_type: ValueType::Register,
        regions: vec![RegionId(0)],
        replicas: 1,
        shards: 1,
        mixing: Mixing::StrongWins,
        ttl: None,
    };
    let topology = Topology {
        cluster: ClusterId(1),
        regions: [(RegionId(0), vec![NodeId(0)])].into(),
        keyspaces: vec![keyspace],
        system: None,
        former: BTreeMap::new(),
        read_only: Default::default(),
    };
    let config = Config {
        node: NodeId(0),
        topology: Arc::new(topology),
        rules: Rules::default(),
        retention: Retention::default(),
    };
    let opened = Opened {
        incarnation: 1,
        start,
        lost: false,
    };
    let mut replica = Replica::open(config, opened, 0, NOW, disk).unwrap();
    let mut events = VecDeque::from([Event::Started]);
    events.extend(
        requests
            .into_iter()
            .zip(1..)
            .map(|(request, id)| Event::Request {
                id: OpId(id),
                request,
            }),
    );
    let mut replies = Vec::new();
    while let Some(event) = events.pop_front() {
        let mut effects = Vec::new();
        replica.step(NOW, event, disk, &mut effects);
        for effect in effects {
            match effect {
                Effect::Persist(writes) => {
                    for write in writes {
                        match write.value {
                            Some(value) => disk.stored.insert((write.family, write.key), value),
                            None => disk.stored.remove(&(write.family, write.key)),
                        };
                    }
                }
                Effect::Send { envelope, .. } => events.push_front(Event::Received(envelope)),
                Effect::Reply { result, .. } => replies.push(result.unwrap()),
                _ => {}
            }
        }
    }
    assert_eq!(replica.audit(disk), Ok(Vec::new()));
    assert!(replica.take_bookkeeping().is_empty());
    replies
}

fn row(sort: &str) -> Row {
    Row::new(KeyspaceId(0), 1, b"key", sort.as_bytes(), None).unwrap()
}

#[test]
fn legacy_step_persists_all_state_and_a_scan_with_reversed_bounds_descends() {
    let request = |command, level| Request::new(command, level, Duration::from_secs(20));
    let put = |sort, level| request(Command::Put(row(sort), "value".into()), level);
    let mut disk = DurableDisk::default();
    let written = run(
        &mut disk,
        1,
        vec![put("a", Level::Eventual), put("b", Level::Strong)],
    );
    assert_eq!(written.len(), 2);
    let scan = Scan {
        keyspace: KeyspaceId(0),
        from: row("z").as_bytes().clone(),
        to: row("a").as_bytes().clone(),
        limit: 10,
    };
    let replies = run(
        &mut disk,
        2,
        vec![request(Command::Scan(scan), Level::Eventual)],
    );
    let Answer::Page { rows, next: None } = &replies[0].answer else {
        panic!("{replies:?}");
    };
    assert!(rows.iter().map(|it| &it.row).eq(&[row("b"), row("a")]));
}

#[test]
fn a_lost_keyspace_is_damage_with_a_fixed_message() {
    let lost = new::Refusal::not_applied(new::Reason::KeyspaceLost, KEYSPACE_LOST);
    let released = Refusal::from(lost.clone());
    assert_eq!(released.reason, Reason::Damaged);
    assert_eq!(new::Refusal::from(released), lost);
    for reason in Reason::ALL {
        assert_eq!(Refusal::not_applied(reason, "other").reason, reason);
    }
}
