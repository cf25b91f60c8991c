//! Errors as clients see them. This is the only file that maps errors to gRPC codes.
//!
//! Every error has a stable reason, states whether the request may have been applied, and suggests a fix. A unary call returns this
//! information in its status and `google.rpc` details. A Pipe (a stream that carries many requests) returns it in an `Error` message. See
//! `docs/reference/errors.md`.
//!
//! Errors come either from the request handlers or from the *core*, the replication state machine, which the *driver* thread runs.

mod issued_ahead;
mod kind;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hansa_backup::predecessor::KEYSPACE_LOST;
use hansa_consistency::changes::CursorError;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::ClusterId;
use hansa_consistency::limits::VALUE_BYTES_MAX;
use hansa_consistency::request::{Applied, Reason, Refusal};
use hansa_consistency::session::{SessionToken, TokenError};
use hansa_proto::v1;
use prost::Message as _;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

pub use self::kind::FailureKind;
use crate::access::Denial;
use crate::cipher::hex;
use crate::limits::{
    BATCH_REPLY_BYTES_MAX, QUOTED_CHARS_MAX, REQUEST_BYTES_MAX, STATUS_MESSAGE_BYTES_MAX,
};

/// The domain of all reasons, which `google.rpc.ErrorInfo` requires.
pub(crate) const DOMAIN: &str = "hansa";

/// The largest encoded row that a unary call's status carries. A status travels in trailers, which many gRPC clients limit to 8 KiB.
const CURRENT_IN_STATUS_BYTES_MAX: usize = 2048;

/// Information that only some failures have.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Details {
    /// The regions that serve the keyspace, if this region does not.
    regions: Vec<String>,
    /// For a failed compare-and-set: the row's current contents.
    current: Option<v1::BatchRow>,
    /// For a transaction: the position of the item that contains the failure's field.
    item: Option<usize>,
    /// For a transaction: the items that failed or stayed locked.
    failed_items: Vec<v1::FailedItem>,
    /// For a cursor from before a restore: the Unix time in milliseconds to which the keyspace was restored.
    restored_to_ms: Option<u64>,
    /// For a cursor that is too old: the Unix time in milliseconds at which the change history begins.
    history_start_ms: Option<u64>,
    /// Distinguishes failures that have the same reason. Only the status of a call carries it.
    cause: Option<&'static str>,
}

/// Removes the current rows that do not fit into `bytes_max`. The items themselves always remain.
fn fit_failed_items(mut items: Vec<v1::FailedItem>, bytes_max: usize) -> v1::FailedItems {
    /// The most bytes that a row adds in tags and lengths.
    const FRAMING_BYTES: usize = 8;
    let rows: Vec<_> = items.iter_mut().map(|it| it.current.take()).collect();
    let mut fitted = v1::FailedItems { items };
    let mut free = bytes_max.saturating_sub(fitted.encoded_len());
    for (item, row) in fitted.items.iter_mut().zip(rows) {
        let bytes = row
            .as_ref()
            .map_or(0, |it| it.encoded_len() + FRAMING_BYTES);
        if bytes <= free {
            free -= bytes;
            item.current = row;
        }
    }
    fitted
}

/// An error that is returned to a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    code: Code,
    kind: FailureKind,
    /// The core's reason, if it is a cause that clients see under [another name](Reason::for_clients).
    internal_cause: Option<Reason>,
    /// The machine-readable reason, such as `OVERLOADED`. It does not change between versions.
    pub reason: &'static str,
    /// Whether anything was applied.
    pub applied: Applied,
    /// The problem and how to fix it. Never contains keys or values.
    pub message: String,
    /// The request field that caused the error, or an empty string.
    pub field: &'static str,
    /// For a failed condition: the row's version.
    pub etag: Box<[u8]>,
    /// A session token that covers the writes that the client learns of through this error, such as the write that failed its condition.
    pub session_token: Box<[u8]>,
    /// The time to wait before a retry, if a retry can succeed.
    pub retry_after: Option<Duration>,
    /// Rarely used information. It is behind a pointer, because the size of `Failure` adds to the memory of every request.
    details: Option<Arc<Details>>,
}

impl Failure {
    fn new(code: Code, kind: FailureKind, message: impl Into<String>) -> Failure {
        Failure {
            code,
            kind,
            internal_cause: None,
            reason: kind.name(),
            applied: Applied::No,
            message: message.into(),
            field: "",
            etag: Box::default(),
            session_token: Box::default(),
            retry_after: None,
            details: None,
        }
    }

    /// A field has an invalid value.
    pub fn invalid(field: &'static str, message: impl Into<String>) -> Failure {
        Failure::new(Code::InvalidArgument, Reason::Invalid.into(), message).at(field)
    }

    /// The topology has no such keyspace.
    pub(crate) fn unknown_keyspace() -> Failure {
        Failure::rejected(
            Reason::UnknownKeyspace,
            "no such keyspace; list the keyspaces with `hansa keyspace list` or Admin.Topology",
        )
        .at("keyspace")
    }

    /// The keyspace's type does not support the call.
    pub fn wrong_type(field: &'static str, message: impl Into<String>) -> Failure {
        Failure::rejected(Reason::WrongType, message).at(field)
    }

    /// The call is not supported at this level.
    pub(crate) fn level_not_supported(message: impl Into<String>) -> Failure {
        Failure::rejected(Reason::LevelNotSupported, message).at("options.level")
    }

    /// A majority of regions cannot be reached within the time limit that a read set for one of its ranked consistency levels (`wishes`).
    pub(crate) fn too_far(within: Duration, quorum: Duration) -> Failure {
        let message = format!(
            "reaching a majority of regions takes {} ms, but the request allows only {} ms; \
             allow more time, or add a fallback level to `wishes`",
            quorum.as_millis(),
            within.as_millis()
        );
        Failure::new(Code::Unavailable, FailureKind::TooFar, message).at("options.wishes")
    }

    /// The request names a topology epoch (the version number of the topology) that differs from this node's epoch.
    pub(crate) fn epoch_differs(theirs: u64, ours: u64) -> Failure {
        let message = format!(
            "the request expects topology epoch {theirs}, but this node is at epoch {ours}; \
             fetch the topology again with Admin.Topology"
        );
        Failure::new(
            Code::FailedPrecondition,
            FailureKind::TopologyEpochDiffers,
            message,
        )
        .at("options.epoch")
    }

    /// The cluster rejects this topology change.
    pub(crate) fn change_refused(message: impl Into<String>) -> Failure {
        Failure::new(
            Code::FailedPrecondition,
            FailureKind::ChangeRefused,
            message,
        )
    }

    /// The rebalancing for another topology change is in progress.
    pub(crate) fn change_under_way(message: impl Into<String>) -> Failure {
        Failure::new(
            Code::FailedPrecondition,
            FailureKind::ChangeUnderWay,
            message,
        )
    }

    /// The session token is not valid.
    pub fn token(error: &TokenError) -> Failure {
        let (code, kind) = match error {
            TokenError::Malformed => (Code::InvalidArgument, FailureKind::SessionTokenMalformed),
            TokenError::NewerVersion { .. } => {
                (Code::InvalidArgument, FailureKind::SessionTokenNewer)
            }
            TokenError::OtherCluster => {
                (Code::InvalidArgument, FailureKind::SessionTokenOtherCluster)
            }
            TokenError::FromFuture(_) => {
                (Code::FailedPrecondition, Reason::ClockOutOfBounds.into())
            }
        };
        Failure::new(code, kind, error.to_string()).at("options.session_token")
    }

    /// The page token is not valid.
    pub fn page_token() -> Failure {
        let message = "the page token is corrupted or belongs to another scan or query; start \
                       again from the first page";
        Failure::new(
            Code::InvalidArgument,
            FailureKind::PageTokenInvalid,
            message,
        )
        .at("page_token")
    }

    /// The cursor of a change stream is not valid.
    pub fn cursor(error: &CursorError) -> Failure {
        let why = match error {
            CursorError::Token(TokenError::FromFuture(ahead)) => {
                let message = format!(
                    "the cursor contains a timestamp from the future ({ahead}); send the request \
                     to another node"
                );
                return Failure::rejected(Reason::ClockOutOfBounds, message).at("cursor");
            }
            CursorError::Token(TokenError::Malformed) => "is corrupted or malformed",
            CursorError::Token(TokenError::NewerVersion { .. }) => {
                "was created by a newer version of Hansa than this node runs"
            }
            CursorError::Token(TokenError::OtherCluster) => "belongs to another cluster",
            CursorError::OtherKeyspace => "belongs to another keyspace",
        };
        let message = format!(
            "the cursor {why}; use the cursor from the latest reply, or start again from the \
             existing rows"
        );
        Failure::new(Code::InvalidArgument, FailureKind::CursorInvalid, message).at("cursor")
    }

    /// The cursor is older than the change history, which starts at the Unix time `oldest_ms`. `ago` is how long ago that was.
    pub(crate) fn cursor_too_old(oldest_ms: u64, ago: Duration) -> Failure {
        let message = format!(
            "the start position is older than this node's change history, which begins {} s ago \
             (Unix time {oldest_ms} ms); start from that time or start again from the existing \
             rows. To keep more history, raise `history` and `history_bytes`; these settings do \
             not affect streams that use `ends`",
            ago.as_secs()
        );
        Failure::before_history(message, Some(oldest_ms))
    }

    fn before_history(message: String, history_start_ms: Option<u64>) -> Failure {
        Failure {
            details: Some(Arc::new(Details {
                history_start_ms,
                ..Details::default()
            })),
            ..Failure::new(Code::OutOfRange, FailureKind::CursorTooOld, message)
        }
    }

    /// The cursor is older than the part of the change history that has been copied so far, for rebalancing or after a data loss.
    pub(crate) fn history_arriving() -> Failure {
        let message = "a replica is still copying the change history for this start position; \
                       retry later with the same position. The copy needs the other replicas, so \
                       check them with `hansa check`. During rebalancing, `hansa topology status` \
                       shows the progress";
        Failure::rejected(Reason::HistoryArriving, message)
    }

    /// Whether this is the error of [`Failure::history_arriving`], from this node or from another node.
    pub(crate) fn is_history_arriving(&self) -> bool {
        self.internal_cause == Some(Reason::HistoryArriving)
    }

    /// The cursor belongs to the predecessor of a keyspace that was restored to the Unix time `to_ms`.
    pub(crate) fn cursor_before_restore(message: String, to_ms: u64) -> Failure {
        Failure {
            details: Some(Arc::new(Details {
                restored_to_ms: Some(to_ms),
                ..Details::default()
            })),
            ..Failure::new(Code::OutOfRange, FailureKind::CursorTooOld, message)
        }
    }

    /// Whether this is the error of [`Failure::cursor_before_restore`].
    pub(crate) fn is_cursor_before_restore(&self) -> bool {
        let details = self.details.as_ref();
        details.is_some_and(|it| it.restored_to_ms.is_some())
    }

    /// For `CURSOR_TOO_OLD`, the Unix time in milliseconds at which the history begins.
    pub fn history_start_ms(&self) -> Option<u64> {
        self.details.as_ref()?.history_start_ms
    }

    /// The items that made a transaction fail.
    pub fn failed_items(&self) -> &[v1::FailedItem] {
        self.details.as_ref().map_or(&[], |it| &it.failed_items)
    }

    /// Whether the reason is `CURSOR_TOO_OLD`.
    pub(crate) fn is_cursor_too_old(&self) -> bool {
        self.kind == FailureKind::CursorTooOld
    }

    /// Converts the error of another node that was queried for changes. Most errors become `NOT_HERE`, so that a client does not
    /// conclude, for example, that this node is stopping. `reason` is the error's decoded reason, if it is a reason of the core.
    pub(crate) fn of_neighbour(
        error: v1::Error,
        reason: Option<Reason>,
        history_start_ms: Option<u64>,
    ) -> Failure {
        match reason {
            Some(Reason::Damaged | Reason::KeyspaceLost) => {
                Failure::rejected(Reason::Damaged, error.message)
            }
            Some(
                reason @ (Reason::Invalid
                | Reason::IssuedAhead
                | Reason::TooStale
                | Reason::HistoryArriving
                | Reason::QuorumUnreachable),
            ) => Failure::rejected(reason, error.message),
            None if error.reason == FailureKind::CursorTooOld.name() => {
                Failure::before_history(error.message, history_start_ms)
            }
            _ => {
                let message = format!(
                    "another node that stores some of these shards returned an error: {}",
                    error.message
                );
                Failure::rejected(Reason::NotHere, message)
            }
        }
    }

    /// No *consumer* (a named reader of a change stream) has this name, or the consumer follows another keyspace.
    pub(crate) fn unknown_consumer() -> Failure {
        let message = "no such consumer, or the consumer follows a different keyspace; run \
                       `hansa consumer list` to see all consumers";
        Failure::new(Code::NotFound, FailureKind::UnknownConsumer, message)
    }

    /// A consumer with this name exists with different settings.
    pub(crate) fn consumer_exists() -> Failure {
        let message = "a consumer with this name already exists with different settings, and \
                       its settings cannot be changed; choose another name, or delete the \
                       existing consumer";
        Failure::new(Code::AlreadyExists, FailureKind::ConsumerExists, message).at("name")
    }

    /// The keyspace has no index with this name.
    pub(crate) fn unknown_index(keyspace: &str, name: &str) -> Failure {
        // The name comes from a client, and may have any length and control characters.
        let name: String = name.chars().take(QUOTED_CHARS_MAX).collect();
        let message = format!(
            "keyspace `{keyspace}` has no index `{}`; run `hansa index list {keyspace}` to see its indexes",
            name.escape_debug()
        );
        Failure::new(Code::NotFound, FailureKind::UnknownIndex, message)
    }

    /// The keyspace has an index with this name and another definition.
    pub(crate) fn index_exists(keyspace: &str, name: &str) -> Failure {
        let message = format!(
            "keyspace `{keyspace}` already has an index `{name}` with a different definition, and a definition cannot be changed; \
             choose another name, or drop the existing index"
        );
        Failure::new(Code::AlreadyExists, FailureKind::IndexExists, message).at("name")
    }

    /// The intersection of two sets has fewer than `least` elements, the smallest size that may be revealed to the caller.
    pub(crate) fn too_few(least: u32) -> Failure {
        let message = format!(
            "the overlap is too small to report: rounded down to a multiple of ten, the sets \
             share fewer than {least} elements; compare larger sets"
        );
        Failure::new(Code::FailedPrecondition, FailureKind::TooFew, message)
    }

    /// A read is limited to some fields, but the value has no fields.
    pub(crate) fn not_json_object() -> Failure {
        let message = "the read is limited to some fields, but a stored value is not a valid JSON \
                       object; read it without `fields` and with a grant that has no `fields`, or \
                       store a JSON object";
        Failure::new(
            Code::FailedPrecondition,
            FailureKind::NotJsonObject,
            message,
        )
    }

    /// The rows that one atomic write changed do not fit into one reply.
    pub(crate) fn changes_too_large() -> Failure {
        let message = "the rows changed by one write do not fit into one reply; set `keys_only` \
                       and read the rows individually";
        Failure::new(Code::OutOfRange, FailureKind::ReplyTooLarge, message).at("keys_only")
    }

    /// The reply would not fit into one message.
    pub(crate) fn reply_too_large() -> Failure {
        let message = format!(
            "the values exceed the reply limit of {BATCH_REPLY_BYTES_MAX} bytes; request fewer \
             keys"
        );
        Failure::new(Code::OutOfRange, FailureKind::ReplyTooLarge, message).at("keys")
    }

    /// A single *bundle* (the registers of one partition key, stored as one object) does not fit into a reply, because the reply repeats
    /// the partition key for each register.
    pub(crate) fn bundle_too_large() -> Failure {
        let message = "the registers of this bundle do not fit into one reply, because each \
                       register repeats the bundle's key; set `sort_prefix`, or read the \
                       registers individually";
        Failure::new(Code::OutOfRange, FailureKind::ReplyTooLarge, message).at("sort_prefix")
    }

    /// The request exceeds the size limit and was not read.
    pub(crate) fn request_too_large(most: usize) -> Failure {
        let message = format!(
            "the request is larger than {most} bytes and was not processed; split it into \
             smaller requests (a value can have at most {VALUE_BYTES_MAX} bytes)"
        );
        Failure::invalid("", message)
    }

    /// The request has far more items than any call allows, and was not decoded. `list` names the field, if it is known.
    pub(crate) fn too_many_items(list: &'static str) -> Failure {
        Failure::invalid(
            list,
            "the request has too many items, and was not processed; split it into smaller requests",
        )
    }

    /// The memory budget for requests and replies has no room for the request.
    pub(crate) fn out_of_memory() -> Failure {
        let message = "too many large requests or replies are in flight on this node, so nothing was applied; retry later, or send fewer \
                       requests at once";
        Failure::rejected(Reason::Overloaded, message)
    }

    /// This server does not support the call.
    pub(crate) fn not_served(message: impl Into<String>) -> Failure {
        Failure::new(Code::Unimplemented, FailureKind::NotServed, message)
    }

    /// The requested data must not leave these regions.
    pub fn residency(what: &str, regions: Vec<String>) -> Failure {
        let message = format!(
            "{what} is available only in {}; both the node that receives the request and the \
             user must be located there",
            regions.join(", ")
        );
        Failure {
            details: Some(Arc::new(Details {
                regions,
                ..Details::default()
            })),
            ..Failure::new(Code::PermissionDenied, FailureKind::Residency, message)
        }
    }

    /// A transaction combines a restricted keyspace with a keyspace in other regions. No region can serve it, so the error lists none.
    pub(crate) fn mixed_residency(restricted: &str, other: &str) -> Failure {
        let message = format!(
            "keyspace `{restricted}` is restricted, and keyspace `{other}` has different regions, so one transaction cannot use \
             both; give them the same regions, or use separate transactions"
        );
        Failure::new(Code::PermissionDenied, FailureKind::Residency, message).at("items")
    }

    /// An edge site's data does not continue what the hub has received from that site.
    pub(crate) fn site_diverged(message: impl Into<String>) -> Failure {
        Failure::new(Code::FailedPrecondition, FailureKind::SiteDiverged, message)
    }

    /// An encryption key cannot be created or read now.
    pub(crate) fn key_unreachable(message: impl Into<String>) -> Failure {
        Failure::new(Code::Unavailable, FailureKind::KeyUnreachable, message)
    }

    /// A request handler rejects a request for one of the core's reasons. Nothing was applied.
    pub(crate) fn rejected(reason: Reason, message: impl Into<String>) -> Failure {
        Failure::from_refusal(ClusterId(0), Refusal::not_applied(reason, message))
    }

    /// The typed form of the field `reason`.
    pub fn kind(&self) -> FailureKind {
        self.kind
    }

    /// Whether clients see the failure under the name of this reason.
    pub fn has_reason(&self, reason: Reason) -> bool {
        self.kind == FailureKind::from(reason)
    }

    /// Whether the core has rejected a write only because the unique indexes of its keyspace have changed since it was planned.
    pub(crate) fn is_outdated_plan(&self) -> bool {
        self.internal_cause == Some(Reason::OutdatedPlan) && self.applied == Applied::No
    }

    /// An internal error. A write may have been applied.
    pub fn internal(message: impl Into<String>) -> Failure {
        Failure {
            applied: Applied::Maybe,
            ..Failure::new(Code::Internal, FailureKind::Internal, message)
        }
    }

    /// The deadline passed without a reply from the core, because the driver is stuck.
    pub fn late(applied: Applied) -> Failure {
        let message =
            "the deadline passed because this node is responding very slowly; use another node";

        Failure {
            applied,
            ..Failure::rejected(Reason::DeadlineExceeded, message)
        }
    }

    /// The node does not accept clients, for example because it is drained or stopping.
    pub fn closed(why: &'static str) -> Failure {
        let message = format!("this node is {why}; send the request to another node");
        Failure::rejected(Reason::ShuttingDown, message)
    }

    /// The node is drained: an operator has told it to stop serving clients.
    pub fn drained() -> Failure {
        Failure::closed("drained")
    }

    /// Converts an error of the core.
    pub(crate) fn from_refusal(cluster: ClusterId, refusal: Refusal) -> Failure {
        let internal_cause = Some(refusal.reason).filter(|it| *it != it.for_clients());
        let refusal = issued_ahead::as_temporary(refusal);
        let (code, retry_after) = code_and_delay(refusal.reason);
        let is_lost = refusal.reason == Reason::KeyspaceLost;
        let failure = Failure {
            internal_cause,
            applied: refusal.applied,
            etag: refusal.etag[..].into(),
            session_token: SessionToken::encode(cluster, &refusal.context)[..].into(),
            retry_after,
            ..Failure::new(code, refusal.reason.into(), refusal.message)
        };
        match is_lost {
            true => failure.with_cause(KEYSPACE_LOST),
            false => failure,
        }
    }

    /// Names a cause that the backup and restore commands act on.
    pub(crate) fn with_cause(mut self, cause: &'static str) -> Failure {
        Arc::make_mut(self.details.get_or_insert_default()).cause = Some(cause);
        self
    }

    /// Keeps later code from acting on the core's cause, for a failure that summarizes several failures.
    pub(crate) fn without_internal_cause(self) -> Failure {
        Failure {
            internal_cause: None,
            ..self
        }
    }

    /// Sets the field that caused the failure.
    pub fn at(self, field: &'static str) -> Failure {
        Failure { field, ..self }
    }

    /// Places the failure's field in an item of a transaction.
    pub(crate) fn in_item(mut self, index: usize) -> Failure {
        Arc::make_mut(self.details.get_or_insert_default()).item = Some(index);
        self
    }

    pub(crate) fn with_failed_items(mut self, items: Vec<v1::FailedItem>) -> Failure {
        Arc::make_mut(self.details.get_or_insert_default()).failed_items = items;
        self
    }

    pub(crate) fn failed_items_mut(&mut self) -> &mut [v1::FailedItem] {
        &mut Arc::make_mut(self.details.get_or_insert_default()).failed_items
    }

    /// Whether a grant or a residency restriction forbids the request.
    pub(crate) fn is_forbidden(&self) -> bool {
        self.code == Code::PermissionDenied
    }

    /// Adds the row's current contents to a failed condition.
    pub(crate) fn with_current(mut self, row: v1::BatchRow) -> Failure {
        Arc::make_mut(self.details.get_or_insert_default()).current = Some(row);
        self
    }

    /// Removes the row's current contents from a failed condition, and returns them.
    pub fn take_current(&mut self) -> Option<v1::BatchRow> {
        Arc::make_mut(self.details.as_mut()?).current.take()
    }

    /// Converts the failure to the status of a unary call. `server` is the node's hybrid clock, or zero if there is none.
    pub(crate) fn into_status(self, server: Hlc) -> Status {
        let mut metadata = HashMap::new();
        metadata.insert("applied".to_owned(), applied_name(self.applied).to_owned());
        let mut put = |name: &str, value: String| {
            if !value.is_empty() {
                metadata.insert(name.to_owned(), value);
            }
        };
        put("field", self.field_path());
        put("etag", hex(&self.etag));
        put("session_token", hex(&self.session_token));
        if server > Hlc::ZERO {
            put("server_hlc", server.0.to_string());
        }
        if let Some(details) = &self.details {
            put("regions", details.regions.join(","));
            put("cause", details.cause.unwrap_or_default().to_owned());
            if let Some(ms) = details.restored_to_ms {
                put("restored_to_ms", ms.to_string());
            }
            let failed =
                fit_failed_items(details.failed_items.clone(), CURRENT_IN_STATUS_BYTES_MAX);
            put("failed_items", hex(&failed.encode_to_vec()));
            if let Some(row) = &details.current
                && row.encoded_len() <= CURRENT_IN_STATUS_BYTES_MAX
            {
                // Insert the entry even if it is empty, because a row that was never written encodes to zero bytes.
                metadata.insert("current".to_owned(), hex(&row.encode_to_vec()));
            }
        }
        let mut details = ErrorDetails::with_error_info(self.reason, DOMAIN, metadata);
        if let Some(after) = self.retry_after {
            details.set_retry_info(Some(after));
        }
        Status::with_error_details(self.code, fit_status(self.text()), details)
    }

    /// Converts the failure to the error message of a Pipe. `server` is the node's hybrid clock.
    pub fn into_error(self, server: Hlc) -> v1::Error {
        let retry_after = self.retry_after.unwrap_or_default();
        let (message, field) = (self.text(), self.field_path());
        let details = self.details.map(Arc::unwrap_or_clone).unwrap_or_default();
        v1::Error {
            code: self.code as i32,
            reason: self.reason.to_owned(),
            applied: applied_to_wire(self.applied).into(),
            message,
            etag: self.etag.into(),
            retry_after_ms: retry_after.as_nanos().div_ceil(1_000_000) as u32,
            session_token: self.session_token.into(),
            field,
            server_hlc: server.0,
            regions: details.regions,
            restored_to_ms: details.restored_to_ms,
            current: details.current,
            failed_items: fit_failed_items(details.failed_items, BATCH_REPLY_BYTES_MAX).items,
        }
    }

    /// The corresponding HTTP status.
    pub(crate) fn http_status(&self) -> u16 {
        http_status_of(self.code)
    }

    fn field_path(&self) -> String {
        match (self.details.as_ref().and_then(|it| it.item), self.field) {
            (None, field) => field.to_owned(),
            (Some(index), "") => format!("items[{index}]"),
            (Some(index), field) => format!("items[{index}].{field}"),
        }
    }

    fn text(&self) -> String {
        match self.field_path().as_str() {
            "" => self.message.clone(),
            field => format!("{field}: {}", self.message),
        }
    }
}

/// The HTTP status of a gRPC code, as documented for `google.rpc.Code`.
pub(crate) fn http_status_of(code: Code) -> u16 {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::Aborted | Code::AlreadyExists => 409,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
        _ => 500,
    }
}

impl From<Denial> for Failure {
    fn from(denial: Denial) -> Failure {
        let unknown =
            |message| Failure::new(Code::Unavailable, FailureKind::AccessUnknown, message);
        match denial {
            Denial::Unauthenticated(advice) => {
                Failure::new(Code::Unauthenticated, FailureKind::Unauthenticated, advice)
            }
            Denial::NotGranted(what) => {
                Failure::new(Code::PermissionDenied, FailureKind::AccessDenied, what)
            }
            Denial::Unknown => unknown(
                "this node has not yet received the access rules from a majority of regions; \
                 send the request to another node, or connect as root",
            ),
            Denial::Unconfirmed => unknown(
                "this node has been unable to confirm the access rules for longer than the \
                 user's `offline` setting allows; send the request to another node",
            ),
            Denial::UnknownRegion(region) => Failure::new(
                Code::Unavailable,
                FailureKind::AccessUnknown,
                format!(
                    "the access rules place the user in region `{region}`, which is not in this \
                     node's topology; nothing was applied, so send the request to another node, \
                     or correct the user's `region`"
                ),
            ),
            Denial::Limited(wait) => Failure {
                retry_after: Some(wait),
                ..Failure::new(
                    Code::ResourceExhausted,
                    FailureKind::RateLimited,
                    "the user has exceeded their rate limit on this node; wait, then retry",
                )
            },
        }
    }
}

/// The gRPC code and the retry delay of each reason. Unary calls and Pipes share this table.
fn code_and_delay(reason: Reason) -> (Code, Option<Duration>) {
    let after = |ms| Some(Duration::from_millis(ms));
    match reason {
        Reason::UnknownKeyspace => (Code::NotFound, None),
        Reason::WrongType | Reason::LevelNotSupported | Reason::Invalid | Reason::IssuedAhead => {
            (Code::InvalidArgument, None)
        }
        Reason::StrongOnly
        | Reason::ClockOutOfBounds
        | Reason::TooManySiblings
        | Reason::BundleFull => (Code::FailedPrecondition, None),
        Reason::Overflow | Reason::BelowZero => (Code::OutOfRange, None),
        Reason::ConditionFailed => (Code::Aborted, None),
        Reason::NotUnique => (Code::AlreadyExists, None),
        // Do not use ABORTED here. Locks and compare-and-set loops take that code as proof that the row has another value.
        Reason::Contended => (Code::Unavailable, after(100)),
        Reason::QuorumUnreachable | Reason::SharesUnreachable => (Code::Unavailable, after(500)),
        Reason::SessionUnavailable
        | Reason::TooStale
        | Reason::HistoryArriving
        | Reason::NotHere
        | Reason::OutdatedPlan => (Code::Unavailable, after(200)),
        Reason::AwaitingReadmission | Reason::BacklogFull => (Code::Unavailable, after(5000)),
        Reason::StoreFailed | Reason::ShuttingDown | Reason::IndexBuilding => {
            (Code::Unavailable, after(1000))
        }
        Reason::DeadlineExceeded => (Code::DeadlineExceeded, None),
        // Do not use ABORTED here. That code tells a client that it is safe to read and try again, but this write may have been applied.
        Reason::UnknownOutcome => (Code::Unknown, None),
        Reason::Overloaded => (Code::ResourceExhausted, after(100)),
        Reason::Damaged | Reason::KeyspaceLost | Reason::SessionLost => (Code::DataLoss, None),
    }
}

/// The error that ends a Pipe whose client does not follow the protocol.
pub(crate) fn broken_stream(message: impl Into<String>) -> Failure {
    Failure::invalid("id", message)
}

/// Converts the status of a request that the transport could not decode, and that therefore was not started. Returns `None` for any
/// other status, which usually means a broken connection.
pub(crate) fn unreadable(status: &Status) -> Option<Failure> {
    if !status.details().is_empty() {
        return None;
    }
    match status.code() {
        Code::OutOfRange => Some(Failure::request_too_large(REQUEST_BYTES_MAX)),
        Code::Internal => Some(Failure::invalid(
            "",
            "the request cannot be decoded as a message of this API; use a client generated from \
             the hansa.v1 protobuf files",
        )),
        _ => None,
    }
}

/// Rejects a peer's stream.
pub(crate) fn refused_peer(message: impl Into<String>) -> Status {
    Status::new(Code::FailedPrecondition, message)
}

/// Ends a peer's stream that contains an invalid message.
pub(crate) fn garbled_peer(message: impl Into<String>) -> Status {
    Status::new(Code::InvalidArgument, message)
}

/// Removes the middle of a message that is too long for a status. The start names the problem, and the end usually names the fix.
fn fit_status(mut message: String) -> String {
    if message.len() > STATUS_MESSAGE_BYTES_MAX {
        let head = message.floor_char_boundary(STATUS_MESSAGE_BYTES_MAX * 3 / 4);
        let tail = message.ceil_char_boundary(message.len() - STATUS_MESSAGE_BYTES_MAX / 4);
        message.replace_range(head..tail, " [...] ");
    }
    message
}

/// The name of an `Applied` value in error metadata.
fn applied_name(applied: Applied) -> &'static str {
    match applied {
        Applied::No => "NO",
        Applied::Maybe => "MAYBE",
    }
}

fn applied_to_wire(applied: Applied) -> v1::Applied {
    match applied {
        Applied::No => v1::Applied::No,
        Applied::Maybe => v1::Applied::Maybe,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hansa_consistency::key::RegionId;
    use hansa_consistency::session::Context;

    use super::kind::NODE_REASONS;
    use super::*;

    #[test]
    fn damage_at_a_neighbour_keeps_its_reason_but_a_shutdown_does_not() {
        let forwarded = |reason| Failure::of_neighbour(v1::Error::default(), Some(reason), None);
        assert!(forwarded(Reason::KeyspaceLost).has_reason(Reason::Damaged));
        assert!(forwarded(Reason::ShuttingDown).has_reason(Reason::NotHere));
    }

    #[test]
    fn status_that_quotes_a_long_input_fits_the_headers_that_clients_accept() {
        let message = format!("unknown key `{}`; remove it", "\u{e9}".repeat(250_000));
        let status = Failure::invalid("file", message).into_status(Hlc(1));
        let text = status.message();
        assert!(text.starts_with("file: unknown key `") && text.ends_with("`; remove it"));
        let mut headers = axum::http::HeaderMap::new();
        status.add_header(&mut headers).unwrap();
        let bytes: usize = headers.values().map(|it| it.as_bytes().len()).sum();
        assert!(bytes < 15 << 10, "{bytes}");
    }

    #[test]
    fn status_distinguishes_a_lost_keyspace_from_other_damage() {
        for (reason, cause) in [
            (Reason::KeyspaceLost, Some(KEYSPACE_LOST)),
            (Reason::Damaged, None),
        ] {
            let failure = Failure::rejected(reason, "text");
            assert_eq!(failure.kind(), FailureKind::Core(Reason::Damaged));
            let status = failure.into_status(Hlc::ZERO);
            let info = status.get_details_error_info().unwrap();
            assert_eq!(info.reason, "DAMAGED");
            assert_eq!(info.metadata.get("cause").map(String::as_str), cause);
        }
    }

    #[test]
    fn failed_condition_carries_etag_token_and_applied_in_status_and_pipe_error() {
        let mut refusal = Refusal::not_applied(Reason::ConditionFailed, "another version");
        refusal.etag = Bytes::from_static(&[1, 255]);
        refusal.context = Context::of(RegionId(1), Hlc(9));
        let failure = Failure::from_refusal(ClusterId(7), refusal);
        let token = failure.session_token.clone();
        assert!(!token.is_empty());

        let error = failure.clone().into_error(Hlc(77));
        assert_eq!((error.code, error.server_hlc), (10, 77));
        assert_eq!(error.applied(), v1::Applied::No);
        assert_eq!(
            (error.reason.as_str(), &error.etag[..]),
            ("CONDITION_FAILED", &[1, 255][..])
        );

        let status = failure.into_status(Hlc(77));
        assert_eq!(status.code(), Code::Aborted);
        let info = status.get_details_error_info().unwrap();
        assert_eq!(
            (info.reason.as_str(), info.domain.as_str()),
            ("CONDITION_FAILED", DOMAIN)
        );
        assert_eq!(info.metadata["applied"], "NO");
        assert_eq!(info.metadata["etag"], "01ff");
        assert_eq!(info.metadata["server_hlc"], "77");
        assert_eq!(info.metadata["session_token"], hex(&token));
    }

    #[test]
    fn a_status_carries_the_current_value_only_if_it_fits_into_trailers() {
        for (bytes, fits) in [(2000, true), (3000, false)] {
            let row = v1::BatchRow {
                found: true,
                content: Some(v1::batch_row::Content::Value(vec![7; bytes].into())),
                ..v1::BatchRow::default()
            };
            let failure =
                Failure::rejected(Reason::ConditionFailed, "no").with_current(row.clone());
            let status = failure.clone().into_status(Hlc::ZERO);
            let info = status.get_details_error_info().unwrap();
            let expected = fits.then(|| hex(&row.encode_to_vec()));
            assert_eq!(info.metadata.get("current"), expected.as_ref());
            assert_eq!(failure.into_error(Hlc::ZERO).current, Some(row));
        }
    }

    #[test]
    fn overload_has_a_retry_delay_and_an_unknown_outcome_does_not() {
        let status = |refusal| Failure::from_refusal(ClusterId(7), refusal).into_status(Hlc::ZERO);
        let overloaded = status(Refusal::not_applied(Reason::Overloaded, "full"));
        assert!(
            overloaded
                .get_details_retry_info()
                .unwrap()
                .retry_delay
                .is_some()
        );
        let unknown = status(Refusal::maybe_applied(Reason::UnknownOutcome, "old"));
        assert!(unknown.get_details_retry_info().is_none());
        let info = unknown.get_details_error_info().unwrap();
        assert_eq!(info.metadata["applied"], "MAYBE");
        assert!(!info.metadata.contains_key("server_hlc"));
    }

    #[test]
    fn reasons_are_unique_and_never_map_to_code_ok() {
        let mut names: Vec<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        names.extend(NODE_REASONS);
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        assert!(
            Reason::ALL
                .iter()
                .all(|reason| code_and_delay(*reason).0 != Code::Ok)
        );
    }

    /// The name of a code in gRPC's spelling.
    fn code_name(code: Code) -> String {
        let mut name = String::new();
        for letter in format!("{code:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_uppercase());
        }
        name
    }

    #[test]
    fn error_reference_lists_every_reason_with_its_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/errors.md");
        let text = std::fs::read_to_string(path).unwrap();
        let row = |name: &str| {
            let start = format!("| `{name}` | ");
            let row = text.lines().find(|line| line.starts_with(&start));
            row.unwrap_or_else(|| panic!("{name} has no row in {path}"))[start.len()..].to_owned()
        };
        for reason in Reason::ALL {
            let (row, code) = (row(reason.name()), code_name(code_and_delay(reason).0));
            assert!(row.starts_with(&format!("{code} | ")), "{row}");
        }
        for name in NODE_REASONS {
            row(name);
        }
    }

    #[test]
    fn invalid_field_is_named_in_the_message_and_the_details() {
        let status = Failure::invalid("page_size", "too large").into_status(Hlc::ZERO);
        assert_eq!(status.message(), "page_size: too large");
        let info = status.get_details_error_info().unwrap();
        assert_eq!(info.metadata["field"], "page_size");
    }
}
