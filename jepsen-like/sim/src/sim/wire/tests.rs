//! Hand-made messages for each rule and for its exceptions. The cluster has three regions, and node `n` is in region `n`.

mod identifiers;
mod logs;
mod register;
mod seals_and_chain;

use std::collections::BTreeMap;
use std::sync::Arc;

use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::{Chain, Configuration};
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, RegionId, ShardId};
use hansa_consistency::message::{Envelope, Heartbeat, Message};
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use hansa_consistency::version::{Ballot, Origin};
use hansa_jepsen_check::nemesis::Data;

use super::Observer;

const SHARD: ShardId = ShardId {
    keyspace: KeyspaceId(0),
    index: 0,
};

/// A topology whose only shard is stored in these regions.
fn topology(regions: &[u8]) -> Arc<Topology> {
    let region = |n: u8| (RegionId(n), vec![NodeId(n.into())]);
    Arc::new(Topology {
        cluster: ClusterId(1),
        regions: (0..3).map(region).collect(),
        system: None,
        former: BTreeMap::new(),
        read_only: [].into(),
        keyspaces: vec![Keyspace {
            value_type: ValueType::Register,
            regions: regions.iter().copied().map(RegionId).collect(),
            replicas: 1,
            shards: 1,
            mixing: Mixing::StrongWins,
            ttl: None,
            is_regional: false,
        }],
    })
}

fn origin(node: u16) -> Origin {
    Origin {
        node: NodeId(node),
        incarnation: 1,
    }
}

fn ballot(n: u64) -> Ballot {
    match n {
        0 => Ballot::ZERO,
        n => Ballot {
            n,
            origin: origin(1),
        },
    }
}

/// A complete heartbeat of a voting node.
fn heartbeat() -> Heartbeat {
    Heartbeat {
        ping: 1,
        echo: None,
        since: 0,
        assigned: Vec::new(),
        digest: None,
        votes: true,
        lost: false,
        urgent: false,
        quorum_us: None,
        rosters: Vec::new(),
        accepted: Vec::new(),
        evicted: Vec::new(),
        renewed: Vec::new(),
        remembers: false,
        more: false,
        clock_ms: None,
        agreed_ms: 0,
        stage_done: 0,
        applied: None,
        store: 0,
    }
}

/// An observer, and the header fields of the next message. All nodes share those fields.
struct Cluster {
    observer: Observer,
    life: u64,
    start: u64,
    incarnation: u32,
    version: u64,
    clock: u64,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster {
            observer: Observer::new(topology(&[0, 1, 2])),
            life: 0,
            start: 1,
            incarnation: 1,
            version: 0,
            clock: 100,
        }
    }

    /// Sends a message of node 0.
    fn send(&mut self, message: Message) -> &mut Cluster {
        self.send_from(0, message)
    }

    fn send_from(&mut self, node: u16, message: Message) -> &mut Cluster {
        let envelope = Envelope {
            cluster: ClusterId(1),
            from: NodeId(node),
            start: self.start,
            incarnation: self.incarnation,
            store_sequence: 0,
            configuration: self.version,
            hlc: Hlc(self.clock),
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message,
        };
        self.observer
            .sent(self.clock, self.life, NodeId(1), &envelope);
        self.at(self.clock + 1)
    }

    /// Sets the clock of the next message.
    fn at(&mut self, clock: u64) -> &mut Cluster {
        self.clock = clock;
        self
    }

    fn restart(&mut self) -> &mut Cluster {
        self.life += 1;
        self.start += 1;
        self
    }

    /// Restarts after a fault of the disk of node 0.
    fn restart_after(&mut self, data: Data) -> &mut Cluster {
        self.observer.data_changed(NodeId(0), data);
        self.restart()
    }

    /// Chooses a version that moves the shard to these regions.
    fn move_to(&mut self, regions: &[u8]) -> &mut Cluster {
        self.version += 1;
        let mut next = Configuration::of_files(topology(regions));
        (next.version, next.moves.since) = (self.version, self.version);
        self.send_from(1, Message::Chain(Chain::Chosen(Arc::new(next))))
    }

    /// The IDs of the violated rules, separated by spaces.
    fn violated(&self) -> String {
        let ids = self
            .observer
            .violations()
            .filter_map(|it| it.split(':').next());
        ids.collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn start_number_rises_with_each_restart_of_an_intact_store() {
    for (data, start, violated) in [
        (Data::DropUnsynced, 6, ""),
        (Data::DropUnsynced, 5, "W12"),
        (Data::LoseTail(0), 4, "W12"),
        (Data::Restore, 4, ""),
    ] {
        let mut cluster = Cluster::new();
        cluster.start = 5;
        cluster.send(Message::StartAsk).send(Message::StartAsk);
        cluster.restart_after(data).start = start;
        assert_eq!(cluster.send(Message::StartAsk).violated(), violated);
    }
}

#[test]
fn violation_names_both_messages_and_is_reported_once() {
    let mut cluster = Cluster::new();
    cluster.send(Message::StartAsk).restart().start = 0;
    cluster.send(Message::StartAsk).send(Message::StartAsk);
    let text = "W12: the start number 0 follows the start number 1\n\
        message: `start_ask` from node 0 to node 1 at 101 us (life 1, clock 101, configuration 0)\n\
        earlier: `start_ask` from node 0 to node 1 at 100 us (life 0, clock 100, configuration 0)";
    let violations: Vec<&str> = cluster.observer.violations().map(String::as_str).collect();
    assert_eq!(violations, [text]);
}
