//! Simulated clients: translate workload operations into requests to the core, and record the replies.
//!
//! Each client has one session and at most one operation in flight. It switches between nodes. `options.rs` adds the options that
//! the workload does not choose, and `sdk.rs` has the rules for clock values, tokens and failover.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{Field, KeyspaceId, NodeId, RegionId, Row, prefix_end, sort_prefix};
use hansa_consistency::record::RequestId;
use hansa_consistency::register::{self, Alteration, Bundle};
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Path, Reason, Refusal, Reply, Request, Scan,
};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::Seen;
use hansa_jepsen_check::history::{
    self, CONDITION_FAILED, Change, Datum, Expect, Held, Op, Record, Replacement, Status,
};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::further::BUNDLED;
use hansa_jepsen_check::workload::keyspaces::{self, holds};
use hansa_jepsen_check::workload::{self, ELEMENTS, Intent, Tie, split_row};
use serde_json::json;

use super::node::Node;
use super::options::{Chances, decorate};
use super::sdk::{self, Sdk};
use super::several::{self, Several};

/// The register keyspace of the simulated cluster; the others follow as in [`keyspaces::ALL`].
pub(crate) const REGISTERS: KeyspaceId = KeyspaceId(0);
/// The counter keyspace of the simulated cluster.
pub(crate) const COUNTERS: KeyspaceId = KeyspaceId(1);
/// More rows than any partition key of a workload has.
const PAGE_ROWS: usize = 100;
/// The default number of shards of each keyspace.
pub(crate) const SHARDS: u16 = 4;
/// The workload itself chooses request IDs and `ack_regions`. Values never expire, because the checkers of histories do not know expiry.
const CHANCES: Chances = Chances {
    ttl: 200,
    keeps_ttl: 150,
    staleness: 150,
    deadline: 20,
    ..Chances::NONE
};

/// One logical client.
#[derive(Debug)]
pub(crate) struct Process {
    /// Its number.
    pub(crate) id: u64,
    /// The node that the client contacts.
    pub(crate) node: NodeId,
    /// The session's causal context.
    pub(crate) context: Context,
    /// The source of its request IDs.
    pub(crate) sdk: Sdk,
    /// The operation in flight.
    pub(crate) open: Option<Open>,
    /// An attempt whose outcome is unknown and that may be retried under its request id.
    pub(crate) retry: Option<Record>,
    /// The latest attempt of the latest request with an ID.
    last_write: Option<Request>,
    /// Whether the latest operation was not a repetition.
    is_first_attempt: bool,
    /// A rejected write that the client sends again.
    failover: Option<Failover>,
    /// The node to which the client returns after a failover.
    home: Option<NodeId>,
    /// The node that received the first attempt of the latest request with an ID. Rejected attempts do not count.
    first_asked: NodeId,
    /// Whether a new node has since got the number `first_asked`.
    is_first_replaced: bool,
    /// Shards of each keyspace.
    shards: u16,
}

/// The plan to repeat a write that a node has rejected without applying it.
#[derive(Debug)]
struct Failover {
    rejected: Record,
    node: NodeId,
    /// Whether the client has set its time back, so that the write needs a new request ID.
    needs_new_id: bool,
}

/// An operation in flight.
#[derive(Clone, Debug)]
pub(crate) struct Open {
    /// Its number in the run.
    pub(crate) number: u64,
    /// The record, still without outcome.
    pub(crate) record: Record,
    /// The requests to the core.
    pub(crate) asked: Asked,
}

/// The requests that an operation sends to the core.
#[derive(Clone, Debug)]
pub(crate) enum Asked {
    /// One request.
    One(Box<Request>),
    /// Several requests, for a batch read or a scan.
    Several(Box<Several>),
}

impl Process {
    /// A client that has seen nothing.
    #[must_use]
    pub(crate) fn new(id: u64, node: NodeId) -> Process {
        Process {
            id,
            node,
            context: Context::new(),
            sdk: Sdk::new(1000 + id),
            open: None,
            retry: None,
            last_write: None,
            is_first_attempt: true,
            failover: None,
            home: None,
            first_asked: node,
            is_first_replaced: false,
            shards: SHARDS,
        }
    }

    /// The same client for keyspaces with this number of shards.
    pub(super) fn with_shards(self, shards: u16) -> Process {
        Process { shards, ..self }
    }

    /// A new node has got this number. A retry there goes to another node than its first attempt, so it must be marked as a retry.
    pub(super) fn note_replaced(&mut self, node: NodeId) {
        self.is_first_replaced |= self.first_asked == node;
    }

    /// Selects the node for the next operation, and connects to it. `hop` is the node to which the client moves, if any.
    pub(super) fn route(
        &mut self,
        nodes: &BTreeMap<NodeId, Node>,
        hop: Option<NodeId>,
        now_us: u64,
    ) {
        let home = self.home.take().filter(|it| nodes.contains_key(it));
        self.node = hop.or(home).unwrap_or(self.node);
        if let Some(failover) = &self.failover {
            self.home = Some(self.node);
            self.node = failover.node;
        }
        self.sdk.connect(nodes.get(&self.node), now_us);
    }

    /// Takes the time from an error, and plans a failover if an SDK would repeat the write. An operation fails over at most once.
    pub(super) fn note_refusal(
        &mut self,
        nodes: &BTreeMap<NodeId, Node>,
        now_us: u64,
        open: &Open,
        refusal: &Refusal,
    ) {
        let Some(from) = nodes.get(&self.node) else {
            return;
        };
        let needs_new_id = self.sdk.note_refusal(from, now_us, refusal);
        if let Asked::One(request) = &open.asked
            && request.request_id.is_some()
            && self.is_first_attempt
            && refusal.applied == Applied::No
        {
            let node = match needs_new_id {
                true => Some(from.id),
                false => sdk::failover_node(nodes, from, request, refusal.reason),
            };
            self.failover = node.map(|node| Failover {
                rejected: open.record.clone(),
                node,
                needs_new_id,
            });
        }
    }

    /// Remembers a write with an ID, of which no earlier attempt can have been applied.
    fn note_new_write(&mut self, request: &Request) {
        (self.first_asked, self.is_first_replaced) = (self.node, false);
        self.last_write = Some(Request {
            deadline: Duration::ZERO,
            ..request.clone()
        });
    }
}

/// The row of a key's name in a keyspace with this number of shards; `None` when a part is out of its bounds.
#[must_use]
pub(crate) fn row_in(
    shards: u16,
    keyspace: KeyspaceId,
    key: &str,
    element: Option<&str>,
) -> Option<Row> {
    let (partition, sort) = split_row(key);
    let partition = partition.as_bytes();
    if keyspaces::numbered(keyspace)?.2 == ValueType::Map {
        let (field_type, name) = keyspaces::field(sort)?;
        let field = Field {
            name: Bytes::copy_from_slice(name.as_bytes()),
            field_type,
            element: element.unwrap_or_default().to_owned().into(),
        };
        return Row::new(keyspace, shards, partition, b"", Some(&field.encode())).ok();
    }
    let element = element.map(str::as_bytes);
    Row::new(keyspace, shards, partition, sort.as_bytes(), element).ok()
}

/// The keyspace and bare key of a record's `KEYSPACE/KEY`.
#[must_use]
pub(crate) fn split_key(key: &str) -> (KeyspaceId, &str) {
    let (space, name) = workload::split_key(key);
    let place = keyspaces::ALL
        .iter()
        .position(|(known, ..)| *known == space);
    (KeyspaceId(place.unwrap_or(0) as u16), name)
}

/// Returns the client's next operation: either a retry, or a new operation from `intend`.
pub(crate) fn next(
    random: &mut Random,
    process: &mut Process,
    intend: impl FnOnce(&mut Random) -> Intent,
    now_ns: u64,
) -> Option<(Record, Asked)> {
    let (before, request) = if let Some(failover) = process.failover.take() {
        let request = resend(process, failover.needs_new_id)?;
        (failover.rejected, request)
    } else if let Some(retry) = process.retry.take()
        && random.chance(700)
    {
        (retry, retry_of(process)?)
    } else {
        let intent = intend(random);
        return begin(process, &intent, now_ns);
    };
    process.is_first_attempt = false;
    let (key, level) = (before.key.as_deref()?, before.level?);
    let mut record = Record::invoked(process.id, before.op, key, level, now_ns);
    record.value = before.value;
    record.session = before.session;
    record.ack_regions = before.ack_regions;
    // The checkers join attempts by this text, so it stays the same even if a failover has changed the ID.
    record.request_id = before.request_id;
    Some((record, Asked::One(Box::new(request))))
}

/// Formats a request ID as it appears in histories.
#[must_use]
pub(crate) fn id_text(id: RequestId) -> String {
    format!("{}-{}-{}", id.session, id.seq, id.issued.0)
}

fn begin(process: &mut Process, intent: &Intent, now_ns: u64) -> Option<(Record, Asked)> {
    process.is_first_attempt = true;
    let session = format!("s{}", process.sdk.number);
    let mut record = intent.record(process.id, &session, now_ns);
    let (shards, is_several) = (process.shards, matches!(intent.op, Op::BatchGet | Op::Scan));
    let first = match is_several {
        // Only the options of this read are used.
        true => Command::Get(row_in(shards, REGISTERS, "k", None)?),
        false => command(shards, intent.op, &intent.key, intent.value.as_ref())?,
    };
    let request = Request {
        // A session sends its token at every level.
        context: match intent.tie {
            Tie::Carries | Tie::Keeps => process.context.clone(),
            Tie::None => Context::new(),
        },
        request_id: intent.identified.then(|| process.sdk.request_id()),
        ack_regions: intent.ack_regions,
        ..plain(first, asked(intent.level))
    };
    let chances = match holds(&intent.key) {
        Some(ValueType::Register) => CHANCES,
        _ => Chances {
            ttl: 0,
            keeps_ttl: 0,
            ..CHANCES
        },
    };
    let request = decorate(request, chances, &mut process.sdk, now_ns / 1000);
    record.request_id = request.request_id.map(id_text);
    let deadline = Some(request.deadline).filter(|it| !it.is_zero());
    record.set_bounds(request.max_staleness, deadline);
    if is_several {
        let several = Several::of(shards, &record, request.level, request.context.clone())?;
        let several = several.with_bounds_of(&request);
        return Some((record, Asked::Several(Box::new(several))));
    }
    if request.request_id.is_some() {
        process.note_new_write(&request);
    }
    Some((record, Asked::One(Box::new(request))))
}

/// Converts a recorded operation to a core command. Returns `None` if an argument is invalid.
fn command(shards: u16, op: Op, key: &str, value: Option<&Datum>) -> Option<Command> {
    let (keyspace, name) = split_key(key);
    let row = |element: Option<&str>| row_in(shards, keyspace, name, element);
    Some(match (op, value) {
        (Op::Get | Op::Read | Op::Left | Op::Siblings | Op::Bundle | Op::Estimate, _) => {
            Command::Get(row(None)?)
        }
        (Op::Count, Some(Datum::Text(item))) => Command::AddItem(row(None)?, item.clone().into()),
        (Op::Alter, Some(Datum::Alteration(asked))) => {
            let registers = |named: &BTreeMap<String, Option<String>>| {
                let bytes = |text: &String| Bytes::from(text.clone());
                let named = named.iter();
                named
                    .map(|(register, it)| (bytes(register), it.as_ref().map(bytes)))
                    .collect()
            };
            let alteration = Alteration {
                version: None,
                conditions: registers(&asked.expect),
                writes: registers(&asked.new),
            };
            Command::Alter(row(None)?, alteration)
        }
        (Op::Put, Some(Datum::Text(value))) => Command::Put(row(None)?, value.clone().into()),
        (Op::Delete | Op::Discard, None) => Command::Delete(row(None)?),
        (Op::Discard, Some(Datum::Text(read))) => Command::Replace(row(None)?, seen(read)?, None),
        (Op::Replace, Some(Datum::Replacement(Replacement { new, read }))) => {
            let new = Bytes::from(new.clone());
            match read {
                Some(read) => Command::Replace(row(None)?, seen(read)?, Some(new)),
                None => Command::Put(row(None)?, new),
            }
        }
        (Op::Cas, Some(Datum::Swap(swap))) => {
            let expect = wanted(&swap.expect)?;
            Command::CompareAndSet(row(None)?, expect, Some(swap.new.clone().into()))
        }
        (Op::Incr | Op::Stock, Some(Datum::Integer(amount))) => {
            Command::Increment(row(None)?, *amount)
        }
        (Op::Add, Some(Datum::Text(element))) => Command::AddElement(row(Some(element))?),
        (Op::Remove, Some(Datum::Text(element))) => Command::RemoveElement(row(Some(element))?),
        (Op::Contains, Some(Datum::Membership(asked))) => Command::Get(row(Some(&asked.element))?),
        (Op::Members, _) => elements(row(None)?)?,
        (Op::Atomic, Some(Datum::Changes(changes))) => {
            let changes = changes
                .iter()
                .map(|(row, change)| changed(shards, row, change));
            Command::Atomic(row(None)?, changes.collect::<Option<_>>()?)
        }
        (Op::Page, _) => {
            let from = sort_prefix(keyspace, shards, name.as_bytes(), b"");
            Command::Scan(Scan::ascending(
                keyspace,
                from.clone(),
                prefix_end(&from)?,
                PAGE_ROWS,
            ))
        }
        _ => return None,
    })
}

/// One change of an atomic write.
fn changed(shards: u16, key: &str, change: &Change) -> Option<Command> {
    let (keyspace, name) = split_key(key);
    let row = |element| row_in(shards, keyspace, name, element);
    Some(match change {
        Change::Put(value) => Command::Put(row(None)?, value.clone().into()),
        Change::Delete => Command::Delete(row(None)?),
        Change::Incr(by) => Command::Increment(row(None)?, *by),
        Change::Add(element) => Command::AddElement(row(Some(element))?),
        Change::Remove(element) => Command::RemoveElement(row(Some(element))?),
    })
}

/// Returns a test of whether a recorded write changes a row. The test ignores the row's shard, so it suits any number of shards.
pub(super) fn is_written_by(record: &Record) -> impl Fn(&Row) -> bool + use<> {
    let key = record.key.as_deref();
    let written: Vec<Row> =
        match key.and_then(|key| command(SHARDS, record.op, key, record.value.as_ref())) {
            Some(Command::Atomic(_, changes)) => {
                changes.iter().filter_map(Command::row).cloned().collect()
            }
            command => command.iter().filter_map(Command::row).cloned().collect(),
        };
    move |row: &Row| {
        written
            .iter()
            .any(|it| without_shard(it) == without_shard(row))
    }
}

fn without_shard(row: &Row) -> (KeyspaceId, &[u8]) {
    let shard = row.shard();
    (shard.keyspace, &row.as_bytes()[shard.prefix().len()..])
}

fn asked(level: history::Level) -> Level {
    match level {
        history::Level::Eventual => Level::Eventual,
        history::Level::Session => Level::Session,
        history::Level::Strong => Level::Strong,
    }
}

/// Builds a retry with the same request ID and options for the client's current node. At the original node, half of the retries are not
/// marked as retries.
fn retry_of(process: &Process) -> Option<Request> {
    let mut request = process.last_write.clone()?;
    let says_so = process.node != process.first_asked
        || process.is_first_replaced
        || request.request_id?.seq.is_multiple_of(2);
    request.retry_of = says_so.then_some((process.first_asked, request.level));
    Some(request)
}

/// Builds the repetition of a rejected write. No attempt was applied, so it is not marked as a retry, and has the client's latest time.
fn resend(process: &mut Process, needs_new_id: bool) -> Option<Request> {
    let mut request = process.last_write.take()?;
    request.request_id = Some(match needs_new_id {
        true => process.sdk.request_id(),
        false => RequestId {
            issued: process.sdk.issued,
            ..request.request_id?
        },
    });
    process.note_new_write(&request);
    Some(request)
}

/// Records the outcome of an operation, and updates the client's session from the reply.
pub(crate) fn complete(process: &mut Process, open: &mut Open, result: &Result<Reply, Refusal>) {
    let record = &mut open.record;
    if record.session.is_some() {
        sdk::update_session(&mut process.context, result);
    }
    match result {
        Ok(reply) => {
            record.status = Status::Ok;
            if record.session.is_some() && record.level == Some(history::Level::Eventual) {
                record.token_out = Some("kept".into());
            }
            process.sdk.note_reply(process.node, reply);
            match &mut open.asked {
                Asked::One(_) => fill(record, &reply.answer),
                Asked::Several(several) => several.fill(record),
            }
        }
        Err(refusal) => {
            record.status = match refusal.applied {
                Applied::No => Status::Fail,
                Applied::Maybe => Status::Info,
            };
            record.error = Some(match refusal.reason {
                Reason::ConditionFailed => CONDITION_FAILED.to_owned(),
                reason => reason.name().to_owned(),
            });
            if refusal.reason == Reason::ConditionFailed {
                record.etag = etag(&refusal.etag);
            }
        }
    }
}

/// Records the contacted node and the receipt, in the same format as runs on real processes.
pub(crate) fn served(
    record: &mut Record,
    node: NodeId,
    region: Option<RegionId>,
    reply: Option<&Reply>,
) {
    let node_name = |node: &NodeId| format!("n{}", node.0);
    let region_name = |region: &RegionId| format!("r{}", region.0);
    record.node = Some(node_name(&node));
    record.region = region.as_ref().map(region_name);
    let Some(reply) = reply else { return };
    let names = |regions: &[RegionId]| regions.iter().map(region_name).collect::<Vec<_>>();
    let receipt = &reply.receipt;
    let nodes: Vec<String> = receipt.replicas.iter().map(node_name).collect();
    let level = match reply.level {
        Level::Eventual => "eventual",
        Level::Session => "session",
        Level::Strong => "strong",
    };
    record.receipt = Some(json!({
        "level": level,
        // Rounded up, as a node does it: the bound must hold.
        "staleness_ms": receipt.staleness.map(|age| age.as_nanos().div_ceil(1_000_000) as u64),
        "served_by": record.node,
        "served_in": record.region,
        "replicas": nodes,
        "regions": names(&receipt.regions),
        "durable_regions": names(&receipt.durable_regions),
        "wan_round_trips": receipt.wan_round_trips,
        "path": receipt.path.map(Path::name),
        "absorbed": receipt.absorbed,
        "merged": receipt.merged,
        "forwarded_to": receipt.forwarded_to.as_ref().map(node_name),
    }));
}

/// Converts a recorded condition for the core. Returns `None` if its version is not hexadecimal.
fn wanted(expect: &Expect) -> Option<register::Expect> {
    Some(match expect {
        Expect::Absent => register::Expect::Absent,
        Expect::Value(value) => register::Expect::Value(Bytes::from(value.clone())),
        Expect::Etag(etag) => register::Expect::Etag(bytes_of(etag)?),
    })
}

/// Decodes a recorded version. Returns `None` if it is not hexadecimal.
fn bytes_of(etag: &str) -> Option<Bytes> {
    let digits = |at: usize| u8::from_str_radix(etag.get(at..at + 2)?, 16).ok();
    let bytes = (0..etag.len()).step_by(2).map(digits);
    Some(bytes.collect::<Option<Vec<u8>>>()?.into())
}

/// Decodes the set of siblings that the read with this etag had seen.
fn seen(etag: &str) -> Option<Seen> {
    Seen::of_etag(&bytes_of(etag)?)
}

/// Formats a version for the history. Returns `None` for an empty version.
pub(super) fn etag(bytes: &Bytes) -> Option<String> {
    let hex = |byte: &u8| format!("{byte:02x}");
    (!bytes.is_empty()).then(|| bytes.iter().map(hex).collect())
}

/// Writes an answer into a record.
pub(crate) fn fill(record: &mut Record, answer: &Answer) {
    match answer {
        Answer::Read {
            found,
            etag: version,
            ..
        } => {
            record.etag = etag(version);
            if record.key.as_deref().and_then(holds) == Some(ValueType::Bundle) {
                record.value = bundled(record, found).map(Datum::Rows);
                return;
            }
            match (record.op, found) {
                (Op::Contains, found) => {
                    if let Some(Datum::Membership(asked)) = &mut record.value {
                        asked.present = Some(*found == Found::Member);
                    }
                }
                (_, Found::Value(bytes)) => {
                    record.value = Some(Datum::Text(String::from_utf8_lossy(bytes).into_owned()));
                }
                (_, Found::Total(total)) => record.value = Some(Datum::Integer(*total)),
                (Op::Read | Op::Left | Op::Estimate, _) => record.value = Some(Datum::Integer(0)),
                (_, Found::Siblings(values)) => {
                    let text = |value: &Bytes| String::from_utf8_lossy(value).into_owned();
                    record.value = Some(Datum::Members(values.iter().map(text).collect()));
                }
                (_, Found::Nothing | Found::Member) => {}
            }
        }
        Answer::Written { etag: version, .. } => record.etag = etag(version),
        // Only a coordinator gets this answer.
        Answer::Intent(_) | Answer::IndexPage(_) => {}
        Answer::Page { rows, .. } if record.op == Op::Page => {
            record.value = Some(Datum::Rows(several::page(rows)));
        }
        Answer::Page { rows, .. } => {
            let members = rows.iter().filter_map(|r| several::element(&r.row));
            let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
            record.value = Some(Datum::Members(members.map(text).collect()));
        }
    }
}

/// Returns the values of a bundle's requested registers, or of all registers if none were specified.
fn bundled(record: &Record, found: &Found) -> Option<BTreeMap<String, Held>> {
    let bytes = match found {
        Found::Value(bytes) => Some(bytes),
        _ => None,
    };
    let bundle = Bundle::of(bytes).ok()?;
    let held = |register: &str| {
        let value = bundle.get(register.as_bytes());
        let value = value.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        (register.to_owned(), Held { value, etag: None })
    };
    Some(match record.rows() {
        Some(asked) => asked.keys().map(|register| held(register)).collect(),
        None => BUNDLED.map(held).into(),
    })
}

/// Builds a scan of all elements of a set, or of a map field that is a set.
fn elements(set: Row) -> Option<Command> {
    let from = set.as_bytes().clone();
    let to = match set.has_element() {
        true => prefix_end(&from)?,
        false => set.elements_end(),
    };
    Some(Command::Scan(Scan::ascending(
        set.shard().keyspace,
        from,
        to,
        PAGE_ROWS,
    )))
}

/// The request that shows a key's final state at one replica.
#[must_use]
pub(crate) fn final_request(shards: u16, key: &str) -> Option<Request> {
    let (keyspace, name) = split_key(key);
    let row = row_in(shards, keyspace, name, None)?;
    let command = match holds(key) {
        Some(ValueType::Set) => elements(row)?,
        _ => Command::Get(row),
    };
    Some(plain(command, Level::Eventual))
}

/// Returns the strong reads that together cover a key, each in history form and as a request. A set needs one read per element.
#[must_use]
pub(crate) fn strong_reads(shards: u16, key: &str) -> Vec<(Op, Option<Datum>, Request)> {
    let (keyspace, name) = split_key(key);
    let get = |element: Option<&str>| {
        let row = row_in(shards, keyspace, name, element)?;
        Some(plain(Command::Get(row), Level::Strong))
    };
    let one = |op| get(None).map(|request| (op, None, request));
    match holds(key) {
        Some(ValueType::Set) => {
            let elements = (0..ELEMENTS).map(|number| format!("e{number}"));
            let reads = elements.filter_map(|element| {
                let request = get(Some(&element))?;
                let present = None;
                let asked = Datum::Membership(history::Membership { element, present });
                Some((Op::Contains, Some(asked), request))
            });
            reads.collect()
        }
        Some(ValueType::Counter) => one(Op::Read).into_iter().collect(),
        Some(ValueType::Quota) => one(Op::Left).into_iter().collect(),
        Some(ValueType::Multi) => one(Op::Siblings).into_iter().collect(),
        Some(ValueType::Bundle) => one(Op::Bundle).into_iter().collect(),
        Some(ValueType::Distinct) => one(Op::Estimate).into_iter().collect(),
        _ => one(Op::Get).into_iter().collect(),
    }
}

/// Builds an eventual request without a session.
#[must_use]
pub(crate) fn request(shards: u16, op: Op, key: &str, value: Option<&Datum>) -> Option<Request> {
    Some(plain(command(shards, op, key, value)?, Level::Eventual))
}

/// Builds a request without a session.
fn plain(command: Command, level: Level) -> Request {
    Request::new(command, level, Duration::ZERO)
}
