//! Conversions between protobuf messages and the core's types.
//!
//! The *core*, the crate that implements replication, does not depend on protobuf, so client requests and peer messages are converted here.
//! Client messages identify keyspaces and regions by name, while peer messages use the core's numbers. Decoding also validates, and returns
//! an error for malformed input. The conversions are functions because both sets of types belong to other crates, which rules out `From`.
//!
//! # Client messages
//!
//! - This file: the fields that requests and replies share.
//! - `wire/wanted.rs`: the requested consistency.
//! - `wire/request_ids.rs`: the node and the attempt in a request ID.
//!
//! # Peer messages
//!
//! - `wire/envelope.rs`: the entry point for all messages of the core.
//! - `wire/packed.rs`: the small messages of log replication, which share frames.
//! - `wire/forward.rs`: forwarded client requests and their outcomes.
//! - `wire/causes.rs`: the causes of errors.
//! - `wire/heartbeat.rs`: heartbeats.
//! - `wire/snapshot.rs`: shard transfers.
//! - `wire/changes.rs`: pages of a change stream.
//!
//! A conversion of a peer message must not lose any field. `wire/tests/every_field.rs` checks this.

mod causes;
mod changes;
mod envelope;
mod forward;
mod heartbeat;
mod packed;
pub(crate) mod request_ids;
mod snapshot;
mod wanted;

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{Field, FieldType, KeyspaceId, NodeId, Row};
use hansa_consistency::limits::{
    DEADLINE_DEFAULT_MS, DEADLINE_MAX_MS, TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX,
};
use hansa_consistency::record::RequestId;
use hansa_consistency::request::{Command, Level, Path, Receipt, Request, usage, usage_of_field};
use hansa_consistency::session::{Context, SessionToken, TokenError};
use hansa_consistency::topology::{Mixing, ValueType};
use hansa_consistency::value::Seen;
use hansa_proto::v1;

pub(crate) use self::causes::{decode_changes_error, encode_changes_error};
pub(crate) use self::changes::{ServedPage, kind_to_wire};
pub(crate) use self::envelope::{decode_envelope, encode_envelope};
pub(crate) use self::packed::{Packable, unpack};
use self::request_ids::hlc_for_client;
pub(crate) use self::wanted::Wish;
use self::wanted::wanted;
use crate::failure::Failure;
use crate::limits::ETAG_BYTES_MAX;
use crate::mutant::{DiskMutant, DiskRules};
use crate::settings::Names;

/// A peer's message is invalid. No part of it was applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid peer message: missing or malformed {what}")]
pub(crate) struct WireError {
    /// The field that is missing or malformed.
    pub(crate) what: &'static str,
}

/// The validated options of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Options {
    /// The level to serve at.
    pub(crate) level: Level,
    pub(crate) context: Context,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) retry_of: Option<(NodeId, Level)>,
    ack_regions: u8,
    /// The staleness bound of an eventual read.
    pub(crate) max_staleness: Option<Duration>,
    /// The consistency levels that a read would accept, best first. If there are any, they are used instead of `level`. Empty if the
    /// request has a single level.
    pub(crate) wishes: Vec<Wish>,
    /// When the node received the request, on its monotonic clock.
    began: Duration,
    /// The deadline, on the same clock.
    pub(crate) deadline: Duration,
}

/// The keyspace that a request addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    /// The keyspace's number.
    pub(crate) id: KeyspaceId,
    /// The keyspace's type, shard count and accepted write levels.
    pub(crate) policy: Policy,
    /// The level for requests that do not specify a level.
    pub(crate) default_level: Level,
}

/// The settings of a keyspace that a request needs. They are copied, because the topology may change during the request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(crate) value_type: ValueType,
    pub(crate) shards: u16,
    pub(crate) mixing: Mixing,
}

/// Finds a keyspace by name.
pub(crate) fn target(names: &Names, keyspace: &str) -> Result<Target, Failure> {
    if keyspace.is_empty() {
        return Err(Failure::invalid("keyspace", "a keyspace name is required"));
    }
    let (id, policy, default_level) = names
        .keyspace(keyspace)
        .ok_or_else(Failure::unknown_keyspace)?;
    Ok(Target {
        id,
        policy: Policy {
            value_type: policy.value_type,
            shards: policy.shards,
            mixing: policy.mixing,
        },
        default_level,
    })
}

impl Target {
    /// Returns the row for a key. An element is valid only for sets, and a field only for maps.
    pub(crate) fn row(
        &self,
        key: &[u8],
        sort: &[u8],
        element: Option<&[u8]>,
        field: Option<&v1::Field>,
    ) -> Result<Row, Failure> {
        let refuse = |field, message: &str| Err(Failure::wrong_type(field, message));
        let map = self.policy.value_type == ValueType::Map;
        let field = match field {
            Some(_) if !map => {
                let message = format!(
                    "fields exist only in keyspaces of type map; {}",
                    usage(self.policy.value_type)
                );
                return refuse("field", &message);
            }
            None if map => {
                let message = "this keyspace holds maps, so the request must specify a field \
                               (--field, or `field` in the API); to list the fields, use `hansa \
                               kv fields` or Scan. A whole map cannot be written or compared, \
                               because each field is a separate row";
                return refuse("field", message);
            }
            field => field.map(field_from_wire).transpose()?,
        };
        let set = field
            .as_ref()
            .map_or(self.policy.value_type == ValueType::Set, |field| {
                field.field_type == FieldType::Set
            });
        match element {
            element if element.is_some() != set => {
                let of_keyspace = usage(self.policy.value_type);
                let usage = field.as_ref().map(|field| usage_of_field(field.field_type));
                refuse("element", usage.unwrap_or(of_keyspace))
            }
            element => match field {
                // A keyspace of type `bundle` stores the values of all sort keys of a partition key in one row, so validate the sort key
                // but leave it out of the row's key.
                None if self.is_bundle() => {
                    self.any_row(key, sort, None)?;
                    self.any_row(key, b"", None)
                }
                None => self.any_row(key, sort, element),
                Some(mut field) => {
                    field.element = Bytes::copy_from_slice(element.unwrap_or_default());
                    self.any_row(key, sort, Some(&field.encode()))
                }
            },
        }
    }

    /// Decodes the `context` of a write to a `multi` keyspace. It is the etag of an earlier read, and identifies the concurrent values that
    /// the write replaces.
    pub(crate) fn seen(&self, context: &Bytes) -> Result<Seen, Failure> {
        if self.policy.value_type != ValueType::Multi {
            let message = "a context applies only to keyspaces of type multi, which keep \
                           concurrent values; omit it, or use compare-and-set for a conditional \
                           write";
            return Err(Failure::wrong_type("context", message));
        }
        let seen = (context.len() <= ETAG_BYTES_MAX).then(|| Seen::of_etag(context));
        seen.flatten().ok_or_else(|| {
            let message = "the context is not an etag from a read; read the key and pass the \
                           etag from that reply";
            Failure::invalid("context", message)
        })
    }

    /// Builds the command for an add, which adds an element to a set or an item to a distinct count.
    pub(crate) fn add(
        &self,
        key: &[u8],
        sort: &[u8],
        added: &Bytes,
        field: Option<&v1::Field>,
    ) -> Result<Command, Failure> {
        if self.policy.value_type == ValueType::Distinct {
            let row = self.row(key, sort, None, field)?;
            return Ok(Command::AddItem(row, detach(added)));
        }
        let row = self.row(key, sort, Some(added), field)?;
        Ok(Command::AddElement(row))
    }

    /// Validates a *slice*: the shards whose number modulo `slices` is `slice`. Returns both numbers. If `slices` is 0, there is one slice.
    pub(crate) fn slice(&self, slice: u32, slices: u32) -> Result<(u16, u16), Failure> {
        let (slices, shards) = (slices.max(1), self.policy.shards);
        if slice >= slices || slices > u32::from(shards) {
            let message = format!(
                "slice {slice} of {slices} is not valid; slices are numbered from 0, and `slices` \
                 cannot exceed the keyspace's {shards} shards"
            );
            return Err(Failure::invalid("slice", message));
        }
        Ok((slice as u16, slices as u16))
    }

    /// Builds a row key without checking the keyspace's type.
    pub(crate) fn any_row(
        &self,
        key: &[u8],
        sort: &[u8],
        element: Option<&[u8]>,
    ) -> Result<Row, Failure> {
        use hansa_consistency::key::KeyError;
        Row::new(self.id, self.policy.shards, key, sort, element).map_err(|error| {
            let field = match error {
                KeyError::Empty | KeyError::KeyTooLong { .. } => "key",
                KeyError::ElementTooLong { .. } => "element",
            };
            Failure::invalid(field, error.to_string())
        })
    }
}

/// Converts one change of an atomic write to a command.
pub(crate) fn change(
    target: &Target,
    key: &[u8],
    change: v1::AtomicChange,
) -> Result<Command, Failure> {
    use v1::atomic_change::Change;
    let row = |element| target.row(key, &change.sort, element, None);
    Ok(match change.change {
        Some(Change::Put(bytes)) => Command::Put(row(None)?, value("changes.put", bytes)?),
        Some(Change::Delete(true)) => Command::Delete(row(None)?),
        Some(Change::Increment(amount)) => Command::Increment(row(None)?, amount),
        Some(Change::Add(added)) => target.add(key, &change.sort, &added, None)?,
        Some(Change::Remove(element)) => Command::RemoveElement(row(Some(&element))?),
        Some(Change::Delete(false)) | None => {
            let message = "each change requires an operation; set `put`, `increment`, `add` or \
                           `remove`, or set `delete` to true";
            return Err(Failure::invalid("changes", message));
        }
    })
}

fn field_from_wire(field: &v1::Field) -> Result<Field, Failure> {
    use v1::field::Of;
    let (field_type, name) = match &field.of {
        Some(Of::Register(name)) => (FieldType::Register, name),
        Some(Of::Counter(name)) => (FieldType::Counter, name),
        Some(Of::Set(name)) => (FieldType::Set, name),
        Some(Of::Flag(name)) => (FieldType::Flag, name),
        None => {
            return Err(Failure::invalid(
                "field",
                "the field has no type; set `register`, `counter`, `set` or `flag` to the \
                 field's name",
            ));
        }
    };
    Ok(Field {
        name: name.clone(),
        field_type,
        element: Bytes::new(),
    })
}

/// Converts a map field to protobuf, without its set element.
pub(crate) fn field_to_wire(field: Field) -> v1::Field {
    use v1::field::Of;
    let of = match field.field_type {
        FieldType::Register => Of::Register(field.name),
        FieldType::Counter => Of::Counter(field.name),
        FieldType::Set => Of::Set(field.name),
        FieldType::Flag => Of::Flag(field.name),
    };
    v1::Field { of: Some(of) }
}

/// Copies bytes out of a received message. They are a slice of the connection's receive buffer, which may hold megabytes of other
/// messages. A slice that the node keeps would keep the whole buffer alive, while the node's limits count only the slice.
fn detach(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Checks the size of a value, and copies the value out of the request's buffer.
pub(crate) fn value(field: &'static str, bytes: Bytes) -> Result<Bytes, Failure> {
    if bytes.len() > VALUE_BYTES_MAX {
        let (is, most) = (bytes.len(), VALUE_BYTES_MAX);
        let message = format!("the value is {is} bytes long, but at most {most} bytes are allowed");
        return Err(Failure::invalid(field, message));
    }
    Ok(detach(&bytes))
}

/// Converts a time to live. 0 means none.
pub(crate) fn ttl_from_ms(ms: u64) -> Option<Duration> {
    (ms > 0).then(|| Duration::from_millis(ms))
}

/// Checks the range of a write's time to live. The core checks whether the keyspace supports a time to live.
pub(crate) fn ttl(ms: u64) -> Result<Option<Duration>, Failure> {
    if ms > 0 && !(TTL_MS_MIN..=TTL_MS_MAX).contains(&ms) {
        let message = format!(
            "the time to live is {ms} ms, but must be between {TTL_MS_MIN} and {TTL_MS_MAX} ms; \
             omit it to use the keyspace's default"
        );
        return Err(Failure::invalid("ttl_ms", message));
    }
    Ok(ttl_from_ms(ms))
}

/// Checks an etag that a client passes back.
pub(crate) fn etag(bytes: Bytes) -> Result<Bytes, Failure> {
    if bytes.len() > ETAG_BYTES_MAX {
        let is = bytes.len();
        let message = format!(
            "the etag is {is} bytes long, but a valid etag has at most {ETAG_BYTES_MAX} bytes; \
             pass the etag exactly as it was returned"
        );
        return Err(Failure::invalid("expect_etag", message));
    }
    Ok(bytes)
}

/// The time limit of a request: the smaller of `deadline_ms` and the transport's timeout.
pub(crate) fn budget(deadline_ms: u32, transport: Option<Duration>) -> Result<Duration, Failure> {
    let ms = u64::from(deadline_ms);
    if ms > DEADLINE_MAX_MS {
        let message =
            format!("the deadline is {ms} ms, but at most {DEADLINE_MAX_MS} ms are allowed");
        return Err(Failure::invalid("options.deadline_ms", message));
    }
    let field = match ms {
        0 => Duration::from_millis(DEADLINE_DEFAULT_MS),
        ms => Duration::from_millis(ms),
    };
    Ok(transport.map_or(field, |time| in_time(time).min(field)))
}

/// Shortens a transport's timeout slightly, so that the reply arrives before the caller stops listening.
pub(crate) fn in_time(transport: Duration) -> Duration {
    transport.saturating_sub((transport / 10).min(EARLIER))
}

/// The maximum time by which the node shortens a caller's timeout.
const EARLIER: Duration = Duration::from_millis(10);

/// Parses and validates the options of a request.
pub(crate) fn options(
    names: &Names,
    now: Now,
    options: Option<v1::RequestOptions>,
    default_level: Level,
    transport: Option<Duration>,
) -> Result<Options, Failure> {
    let options = options.unwrap_or_default();
    if options.epoch != 0 && options.epoch != names.epoch() {
        return Err(Failure::epoch_differs(options.epoch, names.epoch()));
    }
    let wanted = wanted(&options, default_level)?;
    let others = names.regions().len() - 1;
    let ack_regions = u8::try_from(options.ack_regions)
        .ok()
        .filter(|regions| usize::from(*regions) <= others)
        .ok_or_else(|| {
            let message = format!(
                "the value cannot exceed the number of other regions in the cluster, which is \
                 {others}"
            );
            Failure::invalid("options.ack_regions", message)
        })?;
    let budget = budget(options.deadline_ms, transport)?;
    let (request_id, retry_of) = match options.request_id {
        None => (None, None),
        Some(id) => request_id(names, &id, default_level).map(|(id, retry)| (Some(id), retry))?,
    };
    Ok(Options {
        level: wanted.level,
        context: context(names, now, &options.session_token)?,
        request_id,
        retry_of,
        ack_regions,
        max_staleness: wanted.max_staleness,
        wishes: wanted.wishes,
        began: now.monotonic,
        deadline: now.monotonic + budget,
    })
}

impl Options {
    /// The core's request for a command.
    pub(crate) fn request(&self, command: Command) -> Request {
        Request {
            command,
            level: self.level,
            context: self.context.clone(),
            request_id: self.request_id,
            item_sessions: Vec::new(),
            retry_of: self.retry_of,
            ack_regions: self.ack_regions,
            ttl: None,
            keeps_ttl: false,
            max_staleness: self.max_staleness,
            // `Service::execute` sets the catalog when it plans a write.
            catalog: 0,
            deadline: self.deadline,
        }
    }

    /// Whether the request accepts a stale answer or a fallback to a weaker level.
    pub(crate) fn is_lowered(&self) -> bool {
        self.max_staleness.is_some() || !self.wishes.is_empty()
    }

    /// Returns the options for the consistency preference with this rank.
    pub(crate) fn wished(&self, rank: usize) -> Options {
        let wish = &self.wishes[rank];
        let deadline = match rank + 1 < self.wishes.len() {
            // End slightly before the request's deadline, to leave some time for the next preference.
            true => self.began + in_time(self.deadline.saturating_sub(self.began)),
            false => self.deadline,
        };
        let latest = wish.within.map(|within| self.began + within);
        Options {
            level: wish.level,
            max_staleness: wish.max_staleness,
            wishes: Vec::new(),
            deadline: latest.map_or(deadline, |latest| latest.min(deadline)),
            ..self.clone()
        }
    }
}

/// Decodes a session token. Rejects a token that names a region that is not in the topology.
fn context(names: &Names, now: Now, token: &Bytes) -> Result<Context, Failure> {
    if DiskRules::of_process().broken(DiskMutant::TokenIgnored) {
        return Ok(Context::default());
    }
    let context = SessionToken::decode(names.cluster(), now, token)
        .map_err(|error| Failure::token(&error))?;
    let known = |region: u8| usize::from(region) < names.regions().len();
    if !context.iter().all(|(region, _)| known(region.0)) {
        return Err(Failure::token(&TokenError::OtherCluster));
    }
    Ok(context)
}

/// Decodes a request ID. For a retry, also returns the node and the level of the first attempt.
fn request_id(
    names: &Names,
    id: &v1::RequestId,
    default_level: Level,
) -> Result<(RequestId, Option<(NodeId, Level)>), Failure> {
    request_ids::check_complete(id)?;
    let retry_of = match id.attempt {
        0 => None,
        _ => {
            let node = names.first_node_of_retry(&id.first_node).ok_or_else(|| {
                let message = "the node name is missing or unknown; a retry must name the node \
                               that received the first attempt";
                Failure::invalid("options.request_id.first_node", message)
            })?;
            let field = "options.request_id.first_level";
            // As with `options.level`, an unspecified level means the default.
            let level = level_from_wire(id.first_level, field)?;
            Some((node, level.unwrap_or(default_level)))
        }
    };
    let known = RequestId {
        session: id.session,
        seq: id.seq,
        issued: Hlc(id.issued_hlc),
    };
    Ok((known, retry_of))
}

/// Decodes a level. Returns `None` if it is unspecified.
fn level_from_wire(level: i32, field: &'static str) -> Result<Option<Level>, Failure> {
    match v1::Level::try_from(level) {
        Ok(v1::Level::Unspecified) => Ok(None),
        Ok(v1::Level::Eventual) => Ok(Some(Level::Eventual)),
        Ok(v1::Level::Session) => Ok(Some(Level::Session)),
        // `service/request/regional.rs` has checked that the keyspace offers the level.
        Ok(v1::Level::Strong | v1::Level::Regional) => Ok(Some(Level::Strong)),
        Ok(v1::Level::Bounded | v1::Level::Sla) => {
            let message =
                "the levels bounded and sla are not valid here; use eventual, session or strong";
            Err(Failure::invalid(field, message))
        }
        Ok(v1::Level::Stable) => {
            let message =
                "level stable applies only to change streams; use eventual, session or strong";
            Err(Failure::invalid(field, message))
        }
        Err(_) => Err(Failure::invalid(
            field,
            format!("{level} is not a consistency level"),
        )),
    }
}

/// The level to report to the client. An eventual read with a staleness bound is reported as bounded.
pub(crate) fn reached(level: Level, max_staleness: Option<Duration>) -> v1::Level {
    match level {
        Level::Eventual if max_staleness.is_some() => v1::Level::Bounded,
        Level::Eventual => v1::Level::Eventual,
        Level::Session => v1::Level::Session,
        Level::Strong => v1::Level::Strong,
    }
}

/// Builds the header that every reply carries, from the metadata of the core's reply.
pub(crate) fn header(
    names: &Names,
    node: NodeId,
    level: v1::Level,
    context: &Context,
    hlc: Hlc,
    receipt: &Receipt,
) -> v1::ReplyHeader {
    v1::ReplyHeader {
        level: level.into(),
        session_token: SessionToken::encode(names.cluster(), context),
        receipt: Some(receipt_to_wire(names, node, receipt)),
        server_hlc: hlc_for_client(hlc, node).0,
        epoch: names.epoch(),
        fence: 0,
    }
}

fn receipt_to_wire(names: &Names, node: NodeId, receipt: &Receipt) -> v1::Receipt {
    let node_name = |node: &NodeId| names.node_name(*node).to_owned();
    let region = names.node_names(node).map(|node| node.region);
    v1::Receipt {
        // Round up, because the staleness is an upper bound.
        staleness_ms: receipt
            .staleness
            .map(|age| age.as_nanos().div_ceil(1_000_000) as u64),
        served_by: node_name(&node),
        served_in: region.map_or(String::new(), |r| names.region_name(r).to_owned()),
        replicas: receipt.replicas.iter().map(node_name).collect(),
        regions: region_names(names, &receipt.regions),
        durable_regions: region_names(names, &receipt.durable_regions),
        wan_round_trips: u32::from(receipt.wan_round_trips),
        absorbed: receipt.absorbed,
        merged: receipt.merged,
        forwarded_to: receipt
            .forwarded_to
            .map_or(String::new(), |n| node_name(&n)),
        path: receipt.path.map_or(v1::Path::Unspecified, path_to_wire) as i32,
        wish: None,
        missed_wishes: Vec::new(),
        projection: None,
    }
}

fn path_to_wire(path: Path) -> v1::Path {
    match path {
        Path::Proven => v1::Path::Proven,
        Path::Helped => v1::Path::Helped,
        Path::Delegated => v1::Path::Delegated,
        Path::Combined => v1::Path::Combined,
        Path::Repeated => v1::Path::Repeated,
        Path::Prepared => v1::Path::Prepared,
    }
}

fn region_names(names: &Names, regions: &[hansa_consistency::key::RegionId]) -> Vec<String> {
    let name = |region: &hansa_consistency::key::RegionId| names.region_name(*region).to_owned();
    regions.iter().map(name).collect()
}

/// Converts a row's value to the `Content` type of a reply message. Evaluates to `None` for a missing row, and for a set element, which has
/// no value besides its key.
macro_rules! content {
    ($message:ident, $found:expr) => {{
        use hansa_consistency::request::Found;
        use hansa_proto::v1::{self, $message::Content};
        match $found {
            Found::Nothing | Found::Member => None,
            Found::Value(bytes) => Some(Content::Value(bytes)),
            Found::Total(total) => Some(Content::Total(total)),
            Found::Siblings(values) => Some(Content::Siblings(v1::Siblings { values })),
        }
    }};
}
pub(crate) use content;

#[cfg(test)]
mod tests;
