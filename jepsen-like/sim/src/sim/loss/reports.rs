//! Checks that a write which is lost with a disk is reported to every client that may depend on it.
//!
//! A *witness* is a reply in which the failed node acknowledged or showed the write before the loss. A violation names one of these
//! properties:
//!
//! - L1: after the loss, a witness's session reads nothing from the write's shard until it has received `SESSION_LOST`.
//! - L2: after convergence, every node rejects a witness's token with `SESSION_LOST`.
//! - L3: a change stream that resumes at a witness's timestamp reports the loss exactly once, however its pages are built.
//!
//! L2 and L3 do not depend on what clients happen to do after the loss: this module sends the requests itself.
//!
//! A write counts as lost only if no replica has its log entry or its effect at the end. The guarantees do not cover a node that
//! voted again without noticing that it had lost data, so such losses are skipped.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::changes::{self, Cursor, Filter, Page};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::effect::Note;
use hansa_consistency::key::{NodeId, Row, ShardId};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::{Change, Record as StoredRow};
use hansa_consistency::replica::{Resolved, Retention, Standing};
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::request::{Command, Level as RequestLevel, Reason, Request};
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_jepsen_check::history::{Level, Op, Record, Status};

use super::{Detection, Lost};
use crate::sim::clients::{row_in, split_key};
use crate::sim::node::Node;
use crate::sim::several::key_of;
use crate::sim::world::{PATIENCE_US, World};

/// The process number of the first request of L2. Each request is a process of its own.
const FIRST_PROCESS: u64 = 4_000_000;
/// How often L2 looks for the replies, microseconds.
const POLL_US: u64 = 100_000;
/// How long L3 waits, microseconds. A stream reports a loss when its resolved timestamp passes the lost range. That requires the
/// recovered node to state all its logs again, and in some profiles a heartbeat states only one log.
const STREAMED_WITHIN_US: u64 = 120_000_000;
/// How often L3 reads the streams again, microseconds.
const STREAM_POLL_US: u64 = 5_000_000;
/// The page size of L3, in bytes. A page holds only a few entries, so some pages end inside the lost range.
const PAGE_BYTES: usize = 500;

/// A reply that acknowledged or showed a lost write.
struct Witness<'w> {
    lost: &'w Lost,
    /// A row whose change is lost.
    row: &'w Row,
    /// The position of the operation in the history.
    line: usize,
    token: &'w Context,
}

/// Checks L1 to L3 after the replicas have converged, and returns the violations. The history must not have been adjusted yet.
pub(in crate::sim) fn check(world: &mut World) -> Vec<String> {
    let witnesses = witnesses(world);
    if witnesses.is_empty() {
        return Vec::new();
    }
    // A node reports its loss when it is readmitted. If too many nodes lost data, that never happens.
    let statuses = world.statuses();
    let is_recovered = statuses.iter().all(|it| it.standing == Standing::Voting);
    let records = &world.history.records;
    let reads = witnesses.iter().filter_map(|it| uninformed_read(world, it));
    let mut violations: Vec<String> = reads.collect();
    let tokens = extremes(&witnesses).into_iter().map(|it| {
        let description = records[it.line].describe();
        (it.row.clone(), it.token.clone(), description)
    });
    let tokens: Vec<_> = tokens.collect();
    violations.extend(accepted_tokens(world, &tokens, is_recovered));
    if is_recovered {
        violations.extend(await_streams(world));
    }
    violations
}

/// Checks L3 until it holds at all nodes or the time is up. Returns the remaining violations.
fn await_streams(world: &mut World) -> Vec<String> {
    let deadline_us = world.now_us + STREAMED_WITHIN_US;
    loop {
        let mut violations = Vec::new();
        for witness in extremes(&witnesses(world)) {
            let nodes = world.nodes.values();
            violations.extend(nodes.filter_map(|node| silent_stream(world, node, witness)));
        }
        if violations.is_empty() || world.now_us >= deadline_us {
            return violations;
        }
        world.run_until(world.now_us + STREAM_POLL_US);
    }
}

fn witnesses(world: &World) -> Vec<Witness<'_>> {
    // With several replicas per region, a lost entry may never have been committed, so no read could show it.
    let is_shown_at_once = world.profile.replicas == 1 && !world.profile.seals;
    let mut witnesses = Vec::new();
    for lost in &world.losses.lost {
        let Some(row) = lost_row(world, lost) else {
            continue;
        };
        let node = format!("n{}", lost.node.0);
        for (&line, token) in &world.losses.told {
            let record = &world.history.records[line];
            let covered = Some(token.get(lost.region));
            let is_witness = covered >= Some(lost.hlc)
                && record.level != Some(Level::Strong)
                && record.complete_ns <= Some(lost.at_ns)
                && served_by(record) == Some(node.as_str())
                && match record.op.is_write() {
                    true => lost.made_by(record, covered),
                    false => is_shown_at_once && lost.may_show(record, covered),
                };
            if is_witness {
                witnesses.push(Witness {
                    lost,
                    row,
                    line,
                    token,
                });
            }
        }
    }
    witnesses
}

/// The node that executed an operation.
fn served_by(record: &Record) -> Option<&str> {
    let forwarded_to = record.receipt.as_ref()?["forwarded_to"].as_str();
    forwarded_to.or(record.node.as_deref())
}

/// A row that proves that the entry is lost, or `None` if the loss need not be reported.
///
/// The entry's absence from all logs is not enough, because a replica may have copied the rows instead of the entry.
fn lost_row<'w>(world: &World, lost: &'w Lost) -> Option<&'w Row> {
    let is_known = match lost.detection {
        Detection::Detected => true,
        Detection::Missed => false,
        // The node was force-removed.
        Detection::Pending => !world.nodes.contains_key(&lost.node),
    };
    let nodes = || world.nodes.values();
    if !is_known || nodes().any(|node| node.disk.holds(&lost.stored, false)) {
        return None;
    }
    // After tombstone collection, a missing row may have been written and deleted.
    let collects = world.profile.retention.deleted < Retention::default().deleted
        || world.notes.contains_key(&Note::DeletionForgotten);
    let is_lost = |change: &&Change| {
        let is_collectable = matches!(change.state, State::Register(_) | State::Element(_));
        !(collects && is_collectable) && nodes().all(|node| lacks(node, change))
    };
    lost.changes.iter().find(is_lost).map(|change| &change.row)
}

/// Whether applying the change would alter the node's row.
fn lacks(node: &Node, change: &Change) -> bool {
    match node.disk.get(Family::Data, change.row.as_bytes()) {
        Ok(Some(bytes)) => {
            StoredRow::from_record(&bytes).is_ok_and(|mut it| it.state.merge(&change.state))
        }
        Ok(None) => true,
        Err(_) => false,
    }
}

/// The witnesses with the lowest and the highest timestamp of each shard in each loss. They test both ends of the reported range.
fn extremes<'a, 'w>(witnesses: &'a [Witness<'w>]) -> Vec<&'a Witness<'w>> {
    let mut groups: BTreeMap<(NodeId, u64, ShardId), Vec<&Witness<'w>>> = BTreeMap::new();
    for witness in witnesses {
        let group = (witness.lost.node, witness.lost.at_ns, witness.row.shard());
        groups.entry(group).or_default().push(witness);
    }
    let mut extremes = Vec::new();
    for mut group in groups.into_values() {
        group.sort_by_key(|it| it.token.get(it.lost.region));
        extremes.extend(group.pop());
        extremes.extend(group.first().copied());
    }
    extremes
}

/// Checks L1.
fn uninformed_read(world: &World, witness: &Witness<'_>) -> Option<String> {
    let records = &world.history.records;
    let first = &records[witness.line];
    if first.level != Some(Level::Session) || first.session.is_none() {
        return None;
    }
    let key = key_of(witness.row)?;
    let later = records[witness.line + 1..].iter();
    // An eventual write does not wait for its token, so it can move a token without a loss mark past the lost range.
    let has_mark = witness.token.loss_mark().is_some();
    let mut uninformed = later
        .filter(|it| it.session == first.session)
        .take_while(|it| has_mark || it.token_out.is_none())
        .take_while(|it| !failed_with(it, Reason::SessionLost));
    let reads_shard = |record: &Record| {
        let own_key = record.key.as_deref().filter(|_| !record.op.is_several());
        let row = own_key
            .map(split_key)
            .and_then(|(keyspace, name)| row_in(world.shards(), keyspace, name, None));
        record.tells_of(&key) || row.is_some_and(|it| it.shard() == witness.row.shard())
    };
    let read = uninformed.find(|it| {
        it.status == Status::Ok
            && it.token_out.is_none()
            && !it.op.is_write()
            && it.invoke_ns > witness.lost.at_ns
            && reads_shard(it)
    })?;
    Some(format!(
        "L1: a write to {key} is lost, but a session that saw it continued without SESSION_LOST\n  {}\n  {}",
        first.describe(),
        read.describe()
    ))
}

fn failed_with(record: &Record, reason: Reason) -> bool {
    record.error.as_deref() == Some(reason.name())
}

/// Checks L2 for each row and token. The string describes the witness. The requests are not kept in the history.
fn accepted_tokens(
    world: &mut World,
    tokens: &[(Row, Context, String)],
    is_recovered: bool,
) -> Vec<String> {
    let ids: Vec<NodeId> = world.nodes.keys().copied().collect();
    let mut sent = BTreeMap::new();
    for (row, token, witness) in tokens {
        for id in &ids {
            let process = FIRST_PROCESS + sent.len() as u64;
            sent.insert(process, (*id, witness));
            let command = Command::Get(row.clone());
            let mut request = Request::new(command, RequestLevel::Session, Duration::ZERO);
            request.context = token.clone();
            let record = Record::event(process, Op::Get, world.now_ns());
            world.send_final_read(record, request, *id);
        }
    }
    let deadline_us = world.now_us + PATIENCE_US;
    while world.now_us < deadline_us && world.reads_at_end() > 0 {
        world.run_until(world.now_us + POLL_US);
    }
    world.give_up_reads_at_end();
    let mut violations = Vec::new();
    world.history.records.retain(|record| {
        let Some((id, witness)) = sent.get(&record.process) else {
            return true;
        };
        // A shard that lost its only replica rejects all sessions as damaged.
        let is_reported =
            failed_with(record, Reason::SessionLost) || failed_with(record, Reason::Damaged);
        if record.status == Status::Ok || (is_recovered && !is_reported) {
            violations.push(format!(
                "L2: node {} answered {} instead of SESSION_LOST to a token that covers a lost write\n  {witness}",
                id.0,
                record.error.as_deref().unwrap_or("OK")
            ));
        }
        false
    });
    violations
}

/// Checks L3 at one node. A node that does not serve the shard's stream is skipped, and so is a cursor that it rejects.
fn silent_stream(world: &World, node: &Node, witness: &Witness<'_>) -> Option<String> {
    let (shard, region) = (witness.row.shard(), witness.lost.region);
    let (replica, now) = (node.replica.as_ref()?, node.now(world.now_us));
    let resolved = replica.resolved_times(now, shard.keyspace, ChangeLevel::Eventual);
    let resolved = resolved.ok().filter(|it| it.shards.contains(&shard))?;
    let mut times = Context::of(region, witness.token.get(region));
    for (other, time) in resolved.times.iter().filter(|it| it.0 != region) {
        times.raise(other, time);
    }
    times.set_stage(witness.token.stage());
    let cursor = Cursor { times, place: None };
    let pages = [
        (
            "a page without changes",
            Some(cursor.without_news(&resolved)),
        ),
        ("small pages", read_in_pages(node, &resolved, &cursor)),
        ("a gathered page", read_by_shard(node, &resolved, &cursor)),
    ];
    let hlc = witness.lost.hlc;
    pages.into_iter().find_map(|(how, page)| {
        let lost = page?.lost;
        let ranges = lost.iter().filter(|it| it.0 == region);
        let range = ranges.clone().find(|it| it.1.from < hlc && hlc <= it.1.to);
        (ranges.filter(|it| Some(*it) == range).count() != 1).then(|| {
            format!(
                "L3: in {how}, node {} must report once that region {} lost its write at {hlc:?}, but reports {lost:?} up to {:?}\n  {}",
                node.id.0,
                region.0,
                resolved.times.get(region),
                world.history.records[witness.line].describe()
            )
        })
    })
}

/// Reads to the end in small pages, and appends them to one page.
fn read_in_pages(node: &Node, resolved: &Resolved, cursor: &Cursor) -> Option<Page> {
    let filter = filter_of(&resolved.shards);
    let mut all = Page::empty(cursor.clone());
    loop {
        let from = (&all.cursor, &filter);
        let page = changes::read(&node.disk, resolved, from, None, PAGE_BYTES).ok()?;
        all.append(&page, &filter);
        if !page.more {
            return Some(all);
        }
    }
}

/// Reads each shard separately, and joins the pages like those of several nodes.
fn read_by_shard(node: &Node, resolved: &Resolved, cursor: &Cursor) -> Option<Page> {
    let pages = resolved.shards.iter().map(|shard| {
        let filter = filter_of(&[*shard]);
        changes::read(&node.disk, resolved, (cursor, &filter), None, usize::MAX).ok()
    });
    changes::join(pages.collect::<Option<_>>()?, resolved.rules).ok()
}

fn filter_of(shards: &[ShardId]) -> Filter {
    Filter {
        shards: shards.to_vec(),
        prefix: Bytes::new(),
    }
}
