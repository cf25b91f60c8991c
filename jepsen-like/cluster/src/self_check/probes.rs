//! The requests of each probe. A read follows its write immediately and in another region, so that it usually overtakes replication.

use std::sync::OnceLock;
use std::time::Duration;

use hansa_client::{Call, Expect, Field, Unfinished};
use hansa_jepsen_check::history::{self, Datum, History, Level, Op, Record, Status, Swap};
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::time::sleep;

use super::nodes::{Node, View};
use crate::target::RunClock;
use crate::target::hansa::ask::{self, Answer};

/// The name under which the later read of a strong write is counted.
pub(super) const RECHECK: &str = "recheck";

/// The delays between an eventual write and its reads, each with its label.
pub(super) const DELAYS: [(&str, Duration); 2] =
    [("0s", Duration::ZERO), ("1s", Duration::from_secs(1))];

/// The checkers expect a strong increment to be a multiple of this amount.
pub(super) const AMOUNT: i64 = 1 << 40;

const VALUES: [&str; 2] = ["first", "second"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A strong read must return a strong write.
    Strong,
    /// A session must read its own write in another region.
    Session,
    /// An increment that is sent twice with one request ID must count once.
    Counter,
    /// Only one of two concurrent compare-and-sets may succeed.
    Race,
    /// Measures how often an eventual read is stale.
    Eventual,
    /// A write with `ack_regions` must be durable in another region.
    Durable,
}

impl Kind {
    pub(super) const ALL: [Kind; 6] = [
        Kind::Strong,
        Kind::Session,
        Kind::Counter,
        Kind::Race,
        Kind::Eventual,
        Kind::Durable,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Strong => "strong",
            Kind::Session => "session",
            Kind::Counter => "counter",
            Kind::Race => "race",
            Kind::Eventual => "eventual",
            Kind::Durable => "durable",
        }
    }

    /// The most requests of a probe, including its recheck.
    pub(super) fn requests(self) -> u64 {
        match self {
            Kind::Counter | Kind::Race | Kind::Eventual => 4,
            Kind::Strong | Kind::Session => 3,
            Kind::Durable => 1,
        }
    }

    pub(super) fn is_strong(self) -> bool {
        matches!(self, Kind::Strong | Kind::Counter | Kind::Race)
    }
}

pub(super) struct Probe {
    pub(super) history: History,
    /// The message of a request that the access rules denied.
    pub(super) denial: OnceLock<String>,
    keyspace: String,
    key: String,
    clock: RunClock,
    writer: Node,
    /// A node in another region, if there is one.
    other: Node,
    /// The regions that must confirm the write of a `durable` probe, besides its own.
    ack_regions: u8,
}

impl Probe {
    /// Picks two random nodes. Returns `None` if no probe may run.
    pub(super) fn new(view: &View, keyspace: &str, key: String) -> Option<Probe> {
        let random = &mut rand::rng();
        let writer = view
            .nodes
            .choose(random)
            .filter(|_| view.problem.is_none())?;
        let remote = view
            .nodes
            .iter()
            .filter(|it| it.region != writer.region)
            .choose(random);
        Some(Probe {
            history: History::default(),
            denial: OnceLock::new(),
            keyspace: keyspace.to_owned(),
            key,
            clock: RunClock::start(),
            writer: writer.clone(),
            other: remote.or_else(|| view.nodes.choose(random))?.clone(),
            ack_regions: (view.voting_regions.len() > 1).into(),
        })
    }

    /// Sends the requests. Returns the delay of each eventual read that followed a successful write, and whether the read was stale.
    pub(super) async fn run(&mut self, kind: Kind, view: &View) -> Vec<(&'static str, bool)> {
        let records = match kind {
            Kind::Strong => vec![
                self.put(Level::Strong, 0).await,
                self.get(&self.other, Level::Strong).await,
            ],
            Kind::Session => self.session().await,
            Kind::Counter => self.counter().await,
            Kind::Race => {
                let (first, second) = tokio::join!(
                    self.create(&self.writer, VALUES[0]),
                    self.create(&self.other, VALUES[1])
                );
                vec![first, second, self.get(&self.other, Level::Strong).await]
            }
            Kind::Eventual => self.eventual().await,
            Kind::Durable => vec![self.put(Level::Eventual, self.ack_regions).await],
        };
        let reads = records
            .iter()
            .skip(1)
            .zip(DELAYS)
            .filter(|it| kind == Kind::Eventual && it.0.status == Status::Ok);
        let staleness = reads
            .map(|(read, (delay, _))| (delay, read.value.is_none()))
            .collect();
        records.into_iter().for_each(|it| self.append(it, view));
        staleness
    }

    /// Reads the key of a strong probe again, at any current node.
    pub(super) async fn recheck(&mut self, kind: Kind, view: &View) {
        let node = view.nodes.choose(&mut rand::rng()).unwrap_or(&self.other);
        let record = match kind {
            Kind::Counter => self.total(node).await,
            _ => self.get(node, Level::Strong).await,
        };
        self.append(record, view);
    }

    fn append(&mut self, mut record: Record, view: &View) {
        let voters = view.voters_at(epoch_of(&record));
        record.set_voting_regions(voters);
        record.process = self.history.records.len() as u64;
        record.run.clone_from(&self.key);
        self.history.records.push(record);
    }

    async fn session(&self) -> Vec<Record> {
        let session = self.writer.client.session();
        let call = session.put(&self.keyspace, &*self.key, VALUES[0]);
        let mut put = self
            .send(
                &self.writer,
                (Op::Put, Level::Session),
                text(VALUES[0]),
                call,
                ask::written,
            )
            .await;
        let moved = self.other.client.session_from(session.token().await);
        let Some(moved) = moved.ok().filter(|_| put.status == Status::Ok) else {
            return vec![put];
        };
        let call = moved.get(&self.keyspace, &*self.key);
        let mut get = self
            .send(&self.other, (Op::Get, Level::Session), None, call, ask::got)
            .await;
        (put.session, get.session) = (Some("s".to_owned()), Some("s".to_owned()));
        vec![put, get, self.get(&self.writer, Level::Eventual).await]
    }

    async fn counter(&self) -> Vec<Record> {
        let call = |node: &Node| node.client.increment(&self.keyspace, &*self.key, AMOUNT);
        let send = |node, call| {
            self.send(
                node,
                (Op::Incr, Level::Strong),
                Some(Datum::Integer(AMOUNT)),
                call,
                ask::counted,
            )
        };
        let mut records = vec![send(&self.writer, call(&self.writer)).await];
        let id = records[0]
            .request_id
            .clone()
            .filter(|_| records[0].status != Status::Fail);
        let first = id.as_ref().and_then(|id| {
            format!("{id}/strong/{}", self.writer.name)
                .parse::<Unfinished>()
                .ok()
        });
        if let Some(first) = first {
            let mut retry = send(&self.other, call(&self.other).repeat(&first)).await;
            retry.request_id = id;
            records.push(retry);
        }
        records.push(self.total(&self.other).await);
        records
    }

    async fn eventual(&self) -> Vec<Record> {
        let mut records = vec![self.put(Level::Eventual, 0).await];
        if records[0].status == Status::Ok {
            let [soon, later] = DELAYS.map(|(_, delay)| async move {
                sleep(delay).await;
                self.get(&self.other, Level::Eventual).await
            });
            records.extend(<[Record; 2]>::from(tokio::join!(soon, later)));
            // A read that missed the write disproves its staleness bound only if the write still exists.
            if records[2].value.is_none() {
                records.push(self.get(&self.writer, Level::Eventual).await);
            }
        }
        records
    }

    async fn put(&self, level: Level, ack_regions: u8) -> Record {
        let call = self
            .writer
            .client
            .put(&self.keyspace, &*self.key, VALUES[0])
            .ack_regions(ack_regions);
        let mut record = self
            .send(
                &self.writer,
                (Op::Put, level),
                text(VALUES[0]),
                call,
                ask::written,
            )
            .await;
        record.ack_regions = (ack_regions > 0).then_some(ack_regions);
        record
    }

    async fn create(&self, node: &Node, value: &'static str) -> Record {
        let call = node.client.cas(
            &self.keyspace,
            &*self.key,
            Expect::Absent,
            Some(value.into()),
        );
        let swap = Swap {
            expect: history::Expect::Absent,
            new: value.to_owned(),
        };
        self.send(
            node,
            (Op::Cas, Level::Strong),
            Some(Datum::Swap(swap)),
            call,
            ask::written,
        )
        .await
    }

    async fn get(&self, node: &Node, level: Level) -> Record {
        self.send(
            node,
            (Op::Get, level),
            None,
            node.client.get(&self.keyspace, &*self.key),
            ask::got,
        )
        .await
    }

    async fn total(&self, node: &Node) -> Record {
        self.send(
            node,
            (Op::Read, Level::Strong),
            None,
            node.client.get(&self.keyspace, &*self.key),
            ask::total,
        )
        .await
    }

    async fn send<R: 'static>(
        &self,
        node: &Node,
        (op, level): (Op, Level),
        value: Option<Datum>,
        call: Call<R>,
        answer: fn(R) -> Answer,
    ) -> Record {
        let (field, suffix) = match op {
            Op::Incr | Op::Read => (Field::Counter("x".into()), "c:x"),
            _ => (Field::Register("x".into()), "r:x"),
        };
        let key = format!("{}/{}/{suffix}", self.keyspace, self.key);
        let mut record = Record::invoked(0, op, &key, level, self.clock.now_ns());

        (record.value, record.node, record.region) =
            (value, Some(node.name.clone()), Some(node.region.clone()));
        if node.is_foreign {
            (record.status, record.complete_ns, record.error) = (
                Status::Fail,
                Some(record.invoke_ns),
                Some("WRONG_ENDPOINT".to_owned()),
            );
            return record;
        }
        let outcome = call.field(field).level(ask::level(level)).await.map(answer);
        record.complete_ns = Some(self.clock.now_ns());
        if let Some(error) = outcome
            .as_ref()
            .err()
            .filter(|it| it.reason() == "ACCESS_DENIED")
        {
            self.denial.get_or_init(|| error.message().to_owned());
        }
        ask::finish(&mut record, outcome);
        record
    }
}

/// The topology epoch in a request's receipt.
pub(super) fn epoch_of(record: &Record) -> Option<u64> {
    record.receipt.as_ref()?["epoch"].as_u64()
}

fn text(value: &str) -> Option<Datum> {
    Some(Datum::Text(value.to_owned()))
}
