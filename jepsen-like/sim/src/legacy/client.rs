//! The released interface of the simulated clients.

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::request::{Answer, Refusal, Reply, Request};
use hansa_consistency::session::Context;
use hansa_jepsen_check::history::{Datum, Op, Record};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Intent;

use crate::sim::clients as new;
pub use crate::sim::clients::{COUNTERS, REGISTERS, SETS, SHARDS, id_text, row_in, split_key};
use crate::sim::several::Several;

#[derive(Debug)]
pub struct Process {
    pub id: u64,
    pub node: NodeId,
    pub context: Context,
    pub issued: Hlc,
    pub open: Option<Open>,
    pub retry: Option<Record>,
    successor: new::Process,
}

impl Process {
    #[must_use]
    pub fn new(id: u64, node: NodeId) -> Process {
        Process {
            id,
            node,
            context: Context::new(),
            issued: Hlc::ZERO,
            open: None,
            retry: None,
            successor: new::Process::new(id, node),
        }
    }

    /// Lets `change` modify this client in the form of its successor.
    fn modify<T>(&mut self, change: impl FnOnce(&mut new::Process) -> T) -> T {
        let it = &mut self.successor;
        (it.id, it.node, it.sdk.issued) = (self.id, self.node, self.issued);
        (it.context, it.retry) = (self.context.clone(), self.retry.take());
        let result = change(it);
        (self.context, self.retry) = (it.context.clone(), it.retry.take());
        self.issued = it.sdk.issued;
        result
    }
}

#[derive(Clone, Debug)]
pub struct Open {
    pub number: u64,
    pub record: Record,
    pub asked: Asked,
}

#[derive(Clone, Debug)]
pub enum Asked {
    One(Box<Request>),
    Several(Box<Several>),
}

pub fn next(
    random: &mut Random,
    process: &mut Process,
    intend: impl FnOnce(&mut Random) -> Intent,
    now_ns: u64,
) -> Option<(Record, Asked)> {
    let (record, asked) = process.modify(|it| new::next(random, it, intend, now_ns))?;
    let asked = match asked {
        new::Asked::One(it) => Asked::One(Box::new((*it).try_into().ok()?)),
        new::Asked::Several(it) => Asked::Several(it),
    };
    Some((record, asked))
}

pub fn complete(process: &mut Process, open: &mut Open, result: &Result<Reply, Refusal>) {
    let mut successor = new::Open {
        number: open.number,
        record: open.record.clone(),
        asked: match open.asked.clone() {
            Asked::One(it) => new::Asked::One(Box::new((*it).into())),
            Asked::Several(it) => new::Asked::Several(it),
        },
    };
    let result = Reply::outcome_to_successor(result.clone());
    process.modify(|it| new::complete(it, &mut successor, &result));
    open.record = successor.record;
    if let new::Asked::Several(it) = successor.asked {
        open.asked = Asked::Several(it);
    }
}

pub fn served(record: &mut Record, node: NodeId, region: Option<RegionId>, reply: Option<&Reply>) {
    new::served(
        record,
        node,
        region,
        reply.cloned().map(Into::into).as_ref(),
    );
}

pub fn fill(record: &mut Record, answer: &Answer) {
    new::fill(record, &answer.clone().into());
}

#[must_use]
pub fn row(keyspace: KeyspaceId, key: &str, element: Option<&str>) -> Option<Row> {
    row_in(SHARDS, keyspace, key, element)
}

#[must_use]
pub fn final_request(key: &str) -> Option<Request> {
    final_request_in(SHARDS, key)
}

#[must_use]
pub fn final_request_in(shards: u16, key: &str) -> Option<Request> {
    new::final_request_in(shards, key)?.try_into().ok()
}

#[must_use]
pub fn strong_reads(key: &str) -> Vec<(Op, Option<Datum>, Request)> {
    strong_reads_in(SHARDS, key)
}

#[must_use]
pub fn strong_reads_in(shards: u16, key: &str) -> Vec<(Op, Option<Datum>, Request)> {
    let reads = new::strong_reads_in(shards, key).into_iter();
    reads
        .filter_map(|(op, value, it)| Some((op, value, it.try_into().ok()?)))
        .collect()
}

#[must_use]
pub fn request(op: Op, key: &str, value: Option<&Datum>) -> Option<Request> {
    request_in(SHARDS, op, key, value)
}

#[must_use]
pub fn request_in(shards: u16, op: Op, key: &str, value: Option<&Datum>) -> Option<Request> {
    new::request_in(shards, op, key, value)?.try_into().ok()
}
