//! The error type.
//!
//! Every error has an explicit [`Applied`] field. A status code alone is not enough: "unavailable"
//! from a broken connection does not reveal whether the write in flight took effect.

pub(crate) mod batch;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use self::batch::FailedBatch;
use crate::etag::Etag;
use crate::reply::{FailedItem, Found};
use crate::request_ids::{RequestId, Unfinished};

/// The length at which an error cuts off the name of a keyspace or lock.
const NAME_CHARS_MAX: usize = 128;

/// Whether a failed call may have changed any data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The call was not applied and never will be.
    No,
    /// The write may have been applied, or may still be applied later. A batch or a clear may have
    /// been applied in part.
    Maybe,
}

impl Applied {
    /// Returns `no` or `maybe`.
    pub fn name(self) -> &'static str {
        match self {
            Applied::No => "no",
            Applied::Maybe => "maybe",
        }
    }
}

/// The category of an error. Errors of the same kind call for the same response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request or a client setting must be corrected, or the data does not allow the request, as
    /// with `NOT_UNIQUE`. Nothing was applied.
    Invalid,
    /// The caller is not authenticated or not allowed to make the request. Nothing was applied.
    Denied,
    /// The node is overloaded or a rate limit was reached. Retry after [`Error::retry_after`].
    Overloaded,
    /// The request cannot be served right now. A quorum was unreachable, the node could not catch
    /// up with the session in time, transactions kept a row locked (`CONTENDED`), or the contacted
    /// nodes have a local fault. Nothing was applied. Retry, or choose another level or region.
    Unavailable,
    /// The outcome of a write is unknown: it may have been applied, or may still be applied later.
    /// Retry it with [`Call::repeat`](crate::Call::repeat), or read the row before you write again.
    /// A batch that was applied in part also has this kind; see [`Error::batch`].
    Indeterminate,
    /// A condition failed, and nothing was applied. After a compare-and-set,
    /// [`Error::current`] returns the row on which to base the next attempt. After a transaction,
    /// see [`Error::failed_items`].
    Conflict,
    /// The serving node found corrupt data in its store. Contact an operator.
    Corrupt,
    /// A bug in the server or in this crate. Please report it.
    Internal,
    /// The client could not reach any endpoint that it is allowed to use. Nothing was applied.
    Unreachable,
}

impl ErrorKind {
    /// Returns the stable lowercase name that the CLI also uses in JSON errors.
    pub fn name(self) -> &'static str {
        match self {
            ErrorKind::Invalid => "invalid",
            ErrorKind::Denied => "denied",
            ErrorKind::Overloaded => "overloaded",
            ErrorKind::Unavailable => "unavailable",
            ErrorKind::Indeterminate => "indeterminate",
            ErrorKind::Conflict => "conflict",
            ErrorKind::Corrupt => "corrupt",
            ErrorKind::Internal => "internal",
            ErrorKind::Unreachable => "unreachable",
        }
    }

    /// Classifies a server error by its gRPC code, or by its reason if the code is misleading.
    pub(crate) fn of_server_error(code: u32, reason: &str, applied: Applied) -> ErrorKind {
        match reason {
            // The code is FAILED_PRECONDITION, but the fault is in the node, not in the request.
            "CLOCK_OUT_OF_BOUNDS" | "SITE_DIVERGED" => ErrorKind::Unavailable,
            _ => ErrorKind::of_code(code, applied),
        }
    }

    /// Classifies a gRPC code. An unanswered call is indeterminate only if it may have been applied.
    pub(crate) fn of_code(code: u32, applied: Applied) -> ErrorKind {
        match code {
            3 | 5 | 6 | 9 | 11 | 12 => ErrorKind::Invalid,
            7 | 16 => ErrorKind::Denied,
            8 => ErrorKind::Overloaded,
            1 | 2 | 4 | 14 if applied == Applied::Maybe => ErrorKind::Indeterminate,
            1 | 4 | 14 => ErrorKind::Unavailable,
            10 => ErrorKind::Conflict,
            15 => ErrorKind::Corrupt,
            _ => ErrorKind::Internal,
        }
    }
}

/// The error returned by a failed call.
///
/// `Display` prints one line with the reason, the call and its keyspace, the message, and whether
/// the call was applied. The line never contains keys or values, except for the name of a lock.
#[derive(Clone, Debug)]
pub struct Error(Box<Details>);

#[derive(Clone, Debug)]
struct Details {
    kind: ErrorKind,
    applied: Applied,
    reason: String,
    message: String,
    field: String,
    etag: Etag,
    current: Option<CurrentRow>,
    failed_items: Vec<FailedItem>,
    batch: Option<FailedBatch>,
    session_token: Bytes,
    retry_after: Option<Duration>,
    endpoint: String,
    attempts: u32,
    regions: Vec<String>,
    restored_to_ms: Option<u64>,
    cause: Option<String>,
    named: Option<Unfinished>,
    call: &'static str,
    keyspace: String,
    /// The key of the lock, as printable text.
    lock: Option<String>,
}

/// The row that a failed compare-and-set reports.
#[derive(Clone)]
struct CurrentRow {
    found: Found,
    /// 0 if there is none.
    fence: u64,
}

impl fmt::Debug for CurrentRow {
    /// Omits the value, because errors end up in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CurrentRow").finish_non_exhaustive()
    }
}

impl Error {
    /// Creates an error with a stable reason and a human-readable message.
    pub(crate) fn new(
        kind: ErrorKind,
        applied: Applied,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) -> Error {
        Error(Box::new(Details {
            kind,
            applied,
            reason: reason.into(),
            message: message.into(),
            field: String::new(),
            etag: Etag::default(),
            current: None,
            failed_items: Vec::new(),
            batch: None,
            session_token: Bytes::new(),
            retry_after: None,
            endpoint: String::new(),
            attempts: 0,
            regions: Vec::new(),
            restored_to_ms: None,
            cause: None,
            named: None,
            call: "",
            keyspace: String::new(),
            lock: None,
        }))
    }

    /// The error for a request or setting that the SDK itself rejects.
    pub(crate) fn invalid(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Invalid, Applied::No, "INVALID", message)
    }

    /// The error for a request that was not sent because no node was reachable.
    pub(crate) fn unreachable(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unreachable, Applied::No, "UNREACHABLE", message)
    }

    pub(crate) fn with_field(mut self, field: impl Into<String>) -> Error {
        self.0.field = field.into();
        self
    }

    pub(crate) fn with_regions(mut self, regions: Vec<String>) -> Error {
        self.0.regions = regions;
        self
    }

    pub(crate) fn with_restored_to_ms(mut self, ms: Option<u64>) -> Error {
        self.0.restored_to_ms = ms;
        self
    }

    pub(crate) fn with_cause(mut self, cause: Option<String>) -> Error {
        self.0.cause = cause;
        self
    }

    pub(crate) fn with_etag(mut self, etag: Etag) -> Error {
        self.0.etag = etag;
        self
    }

    /// Sets the fencing number and the contents of the row that failed a condition.
    pub(crate) fn with_current(mut self, current: Option<(u64, Found)>) -> Error {
        self.0.current = current.map(|(fence, found)| CurrentRow { found, fence });
        self
    }

    pub(crate) fn with_failed_items(mut self, items: Vec<FailedItem>) -> Error {
        self.0.failed_items = items;
        self
    }

    /// Whether the servers have evaluated the request against its rows, and have recorded this
    /// rejection under the request ID. They do so at level strong.
    pub(crate) fn is_outcome(&self, is_strong: bool) -> bool {
        match self.reason() {
            // Only a strong write gets this error, even if the request names no level.
            "NOT_UNIQUE" => true,
            "CONDITION_FAILED" => is_strong,
            "WRONG_TYPE" | "OVERFLOW" => is_strong && !self.failed_items().is_empty(),
            _ => false,
        }
    }

    pub(crate) fn with_session_token(mut self, token: Bytes) -> Error {
        self.0.session_token = token;
        self
    }

    /// The session token that came with the error. Empty if the session has seen nothing new.
    pub(crate) fn session_token(&self) -> &Bytes {
        &self.0.session_token
    }

    pub(crate) fn with_retry_after(mut self, hint: Option<Duration>) -> Error {
        self.0.retry_after = hint;
        self
    }

    pub(crate) fn at(mut self, endpoint: &str, attempts: u32) -> Error {
        self.0.endpoint = endpoint.to_owned();
        self.0.attempts = attempts;
        self
    }

    /// Records the request ID that the call's attempts carried.
    pub(crate) fn of_write(mut self, named: Option<Unfinished>) -> Error {
        self.0.named = named;
        self
    }

    /// Records the method that the application called, and its keyspace.
    pub(crate) fn in_call(mut self, call: &'static str, keyspace: &str) -> Error {
        (self.0.call, self.0.keyspace) = (call, keyspace.to_owned());
        self
    }

    /// Names the keyspace of the item in `field`, or else of the first failed item, because a
    /// transaction's function does not number its rows. `keyspaces` has one entry for each item.
    pub(crate) fn in_function(mut self, keyspaces: &[String]) -> Error {
        let (item, field) = self.field().split_once('.').unwrap_or((self.field(), ""));
        let mut index = (0..keyspaces.len()).find(|it| item == format!("items[{it}]"));
        if index.is_some() {
            self.0.field = field.to_owned();
        } else {
            index = self.failed_items().first().map(|it| it.index);
        }
        let mut named = "";
        if let Some(index) = index
            && let Some(keyspace) = keyspaces.get(index)
        {
            named = keyspace.as_str();
            self.0.message = format!(
                "{}; items[{index}] is a row in keyspace `{}`",
                self.message(),
                keyspace.escape_debug()
            );
        }
        if self.applied() == Applied::Maybe {
            // The caller does not have the items, so it cannot repeat the request.
            self.0.named = None;
            self.0.message = "the transaction may have committed: read its rows at level strong \
                              before you run the function again"
                .to_owned();
        }
        self.in_call("transaction", named)
    }

    /// Records that the call was a step of this lock.
    pub(crate) fn in_lock(mut self, keyspace: &str, key: &[u8]) -> Error {
        self.0.lock = Some(String::from_utf8_lossy(key).into_owned());
        self.in_call("lock", keyspace)
    }

    /// Marks the outcome as unknown because an earlier attempt may have been applied, whatever error
    /// the last attempt received.
    pub(crate) fn after_unknown(self) -> Error {
        if self.applied() == Applied::Maybe {
            return self;
        }
        let message = format!(
            "an earlier attempt may have been applied, so retry with the same request ID, or check the data \
             before a new write; the last attempt failed: {} ({})",
            self.message(),
            self.reason()
        );
        Error::new(
            ErrorKind::Indeterminate,
            Applied::Maybe,
            "UNKNOWN_OUTCOME",
            message,
        )
        .with_etag(self.0.etag)
        .with_session_token(self.0.session_token)
        .with_retry_after(self.0.retry_after)
        .at(&self.0.endpoint, self.0.attempts)
    }

    /// Makes a permanent error temporary, because a watch waits for the restore of its keyspace.
    pub(crate) fn until_restore(mut self) -> Error {
        self.0.kind = ErrorKind::Unavailable;
        self.0.message += "; the watch waits up to 15 minutes for a repair or restore";
        self
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns whether the call may have changed any data.
    pub fn applied(&self) -> Applied {
        self.0.applied
    }

    /// Returns the stable name of the cause, such as `QUORUM_UNREACHABLE`. Match on this instead of
    /// on the message.
    ///
    /// `docs/reference/errors.md` in the repository lists the reasons that servers return. The
    /// client itself can also produce these reasons:
    ///
    /// * `INVALID`: an argument or client setting is invalid.
    /// * `WRONG_ENDPOINT`: an endpoint belongs to a different region or cluster.
    /// * `NOT_SERVED`: a node is older than version 0.5.0.
    /// * `UNREACHABLE`: no usable endpoint could be reached.
    /// * `CONNECTION_BROKEN`: the connection broke before the reply arrived.
    /// * `DEADLINE_EXCEEDED`: the call's deadline passed, or too little time was left to send a
    ///   write.
    /// * `UNKNOWN_OUTCOME`: an earlier attempt may have been applied.
    /// * `BAD_REPLY`: the reply does not match the request.
    /// * `CONTENDED`: the rows of a [`transaction`](crate::Client::transaction) kept changing.
    /// * `REPLAYED`: a transaction committed, but [its reply](crate::Committed::row) has no values.
    /// * `LOCK_LOST`: a lock was lost while [`Lock::run`](crate::Lock::run) protected some work.
    pub fn reason(&self) -> &str {
        &self.0.reason
    }

    /// Returns a human-readable description of the problem and how to fix it.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the name of the method that failed, such as `increment` or `lock`. Returns an empty
    /// string for an error in the client's settings, and for the calls of an [`Admin`](crate::Admin).
    pub fn call(&self) -> &str {
        self.0.call
    }

    /// Returns the keyspace of the call, or an empty string if it has none.
    pub fn keyspace(&self) -> &str {
        &self.0.keyspace
    }

    /// Returns the name of the request field or client setting that caused the error, or an empty
    /// string if there is none.
    ///
    /// Request fields are named as in `kv.proto`, for example `value` or `options.ack_regions`.
    /// Client settings include `endpoint` and `region`.
    pub fn field(&self) -> &str {
        &self.0.field
    }

    /// For [`ErrorKind::Conflict`], returns the row's version when the condition failed. Returns
    /// `None` if the row was never written.
    pub fn etag(&self) -> Option<&Etag> {
        (!self.0.etag.is_empty()).then_some(&self.0.etag)
    }

    /// For a compare-and-set whose condition failed, returns the row as a strong read found it at or
    /// after the failure. Base the next attempt on this value and on its own etag, which can be
    /// newer than [`etag`](Error::etag).
    ///
    /// Returns `None` if the node could not read the row in time. Read the row at level strong in that
    /// case.
    ///
    /// If the caller's grants are limited to some fields, the value has only those fields.
    pub fn current(&self) -> Option<&Found> {
        self.0.current.as_ref().map(|row| &row.found)
    }

    /// Returns the [fencing number](crate::Fenced) of the [`current`](Error::current) value, if it
    /// has one.
    pub fn current_fence(&self) -> Option<u64> {
        let row = self.0.current.as_ref()?;
        (row.fence > 0).then_some(row.fence)
    }

    /// For a transaction, returns every item that failed or stayed locked, in order. Empty for
    /// other errors.
    pub fn failed_items(&self) -> &[FailedItem] {
        &self.0.failed_items
    }

    /// Returns how long to wait before retrying, if the server suggested a delay.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// For `RESIDENCY`, returns the regions that may serve the keyspace. Empty for other errors.
    pub fn regions(&self) -> &[String] {
        &self.0.regions
    }

    /// For `CURSOR_TOO_OLD` after a restore of the keyspace, returns the Unix time in milliseconds up
    /// to which the keyspace has all writes. Later writes may be missing. `None` for other errors.
    pub fn restored_to_ms(&self) -> Option<u64> {
        self.0.restored_to_ms
    }

    /// Returns whether the node has named this cause, which refines the reason of an admin call.
    #[doc(hidden)]
    pub fn has_cause(&self, cause: &str) -> bool {
        self.0.cause.as_deref() == Some(cause)
    }

    /// Returns the URL of the endpoint that produced the error, or an empty string if there is
    /// none.
    pub fn endpoint(&self) -> &str {
        &self.0.endpoint
    }

    /// Returns the number of attempts, including attempts that could not connect. Returns 0 if the
    /// client rejected the call before the first attempt.
    pub fn attempts(&self) -> u32 {
        self.0.attempts
    }

    /// Returns the write's request ID. Returns `None` if the call had no request ID or no attempt
    /// was made.
    pub fn request_id(&self) -> Option<RequestId> {
        self.0.named.as_ref().map(|named| named.id)
    }

    /// Returns the value to pass to [`Call::repeat`](crate::Call::repeat) to retry the write
    /// safely. Returns `None` if nothing was applied or the write had no request ID.
    pub fn unfinished(&self) -> Option<&Unfinished> {
        let unknown = self.applied() == Applied::Maybe;
        self.0.named.as_ref().filter(|_| unknown)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details {
            reason,
            message,
            applied,
            call,
            keyspace,
            lock,
            ..
        } = &*self.0;
        write!(f, "{reason}: ")?;
        // The names are the application's text, so they may be long or contain line breaks.
        let shown = |name: &str| -> String {
            let name: String = name.chars().take(NAME_CHARS_MAX).collect();
            name.escape_debug().collect()
        };
        match lock {
            Some(lock) => write!(f, "lock `{}` in `{}`: ", shown(lock), shown(keyspace))?,
            None if call.is_empty() => {}
            None if keyspace.is_empty() => write!(f, "{call}: ")?,
            None => write!(f, "{call} in `{}`: ", shown(keyspace))?,
        }
        write!(f, "{message} (applied: {})", applied.name())
    }
}

impl std::error::Error for Error {}

/// Formats an error and all its causes on one line. In transport errors, the innermost cause is the
/// useful part.
pub(crate) fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}

/// Describes a gRPC status, including all its causes. The result is never empty.
pub(crate) fn describe_status(status: &tonic::Status) -> String {
    use std::error::Error as _;
    let said = match status.source() {
        Some(source) => with_sources(source),
        None => status.message().to_owned(),
    };
    match said.as_str() {
        "" => format!(
            "the server returned status {:?} with no message",
            status.code()
        ),
        _ => said,
    }
}

/// Like [`describe_status`], for an endpoint that is not yet known to be a node's client port.
pub(crate) fn describe_handshake_status(status: &tonic::Status) -> String {
    let said = describe_status(status);
    match status.code() {
        // A node would send its own message, so this is another gRPC service or another protocol.
        tonic::Code::Unimplemented | tonic::Code::Internal => format!(
            "this address is not the client port of a Hansa node ({said}): use the node's \
             `listen` address, not its metrics or peer address"
        ),
        _ => said,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_attempt_makes_the_whole_call_unknown() {
        let refused = Error::new(ErrorKind::Overloaded, Applied::No, "OVERLOADED", "full");
        let whole = refused.after_unknown();
        assert_eq!(whole.applied(), Applied::Maybe);
        assert_eq!(whole.kind(), ErrorKind::Indeterminate);
        assert_eq!(whole.reason(), "UNKNOWN_OUTCOME");
    }

    #[test]
    fn the_error_of_a_function_names_the_keyspace_of_its_item() {
        let keyspaces = ["profiles".to_owned(), "stock".to_owned()];
        let message = "the key `items[0]` is wrong";
        let named = format!("{message}; items[1] is a row in keyspace `stock`");
        let failed = FailedItem {
            index: 1,
            keyspace: "stock".to_owned(),
            key: "tea".into(),
            field: None,
            reason: "CONTENDED".to_owned(),
            current: None,
        };
        for (field, failed_items, expected) in [
            ("items[1].key", vec![], ("stock", "key", named.as_str())),
            ("items[1]", vec![], ("stock", "", named.as_str())),
            ("", vec![failed], ("stock", "", named.as_str())),
            ("items[10]", vec![], ("", "items[10]", message)),
            ("", vec![], ("", "", message)),
        ] {
            let error = Error::invalid(message)
                .with_field(field)
                .with_failed_items(failed_items)
                .in_function(&keyspaces);
            assert_eq!((error.keyspace(), error.field(), error.message()), expected);
        }
    }

    #[test]
    fn a_timeout_is_indeterminate_only_if_the_call_may_have_been_applied() {
        assert_eq!(
            ErrorKind::of_code(4, Applied::Maybe),
            ErrorKind::Indeterminate
        );
        assert_eq!(ErrorKind::of_code(4, Applied::No), ErrorKind::Unavailable);
    }
}
