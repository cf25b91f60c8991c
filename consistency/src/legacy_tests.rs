//! The released types keep their meaning.

#![allow(deprecated, reason = "these tests use the released types")]

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{Hlc, Now};
use crate::key::{ClusterId, KeyspaceId, NodeId, OpId, RegionId, Row};
use crate::legacy::event::Event;
use crate::legacy::register::Batches;
use crate::legacy::{Answer, Command, Effect, Message, Reason, Refusal, Reply, Request, Scan};
use crate::message::Transfer;
use crate::mutants::Rules;
use crate::port::{Damaged, Family, Reader};
use crate::replica::{Config, KEYSPACE_LOST, Opened, Replica, Retention};
use crate::request::Level;
use crate::topology::{Keyspace, Mixing, Topology, ValueType};
use crate::unstable as new;

#[derive(Default)]
struct Disk(BTreeMap<(Family, Bytes), Bytes>);

impl Reader for Disk {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        Ok(self.0.get(&(family, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        let is_inside = |key: &[u8]| from <= key && to.is_none_or(|to| key < to);
        let mut records = self
            .0
            .iter()
            .filter(|(key, _)| key.0 == family && is_inside(&key.1));
        let _ = records.try_for_each(|(key, value)| visit(&key.1, value.clone()));
        Ok(())
    }
}

const NOW: Now = Now {
    monotonic: Duration::from_secs(10),
    wall_ms: 1_800_000_000_000,
};

/// Opens the only node of a cluster, and returns its replies to `requests`. Every step is stored as it is.
fn run(disk: &mut Disk, start: u64, requests: Vec<Request>) -> Vec<Reply> {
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
                            Some(value) => disk.0.insert((write.family, write.key), value),
                            None => disk.0.remove(&(write.family, write.key)),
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
    let mut disk = Disk::default();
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
fn a_history_message_is_a_fetch_with_round_zero() {
    let request = new::HistoryRequest {
        round: 7,
        since: Hlc(3),
        logs: Vec::new(),
    };
    let message = new::Message::History(new::History::Request(row("").shard(), request));
    let released = Message::try_from(message.clone()).unwrap();
    assert!(matches!(&released, Message::Transfer(Transfer::Fetch(it)) if it.round == 0));
    assert_eq!(new::Message::from(released), message);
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

crate::codec::round_trip::round_trip_tests!(Batches);
