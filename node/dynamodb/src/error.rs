//! DynamoDB's errors, and their translation from the node's errors.

use std::fmt::Display;

use bytes::Bytes;
use hansa_consistency::request::{Applied, Reason};
use hansa_node::endpoint::{Failure, FailureKind};
use serde_json::{Value as Json, json};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The longest message. Messages quote the client's input, which can be much longer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8192;

/// An error as a DynamoDB client receives it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Error {
    /// The name of the exception.
    pub(crate) kind: &'static str,
    pub(crate) message: String,
    /// The nearest native reason, for the metrics and the audit log.
    pub(crate) reason: FailureKind,
    /// Whether a key has the wrong attributes or types. In a transaction, this is the reason of one item instead of the request's error.
    pub(crate) is_schema_mismatch: bool,
    /// The name and the JSON of a further member of the response.
    detail: Option<Box<(&'static str, Bytes)>>,
}

pub(crate) const VALIDATION: &str = "ValidationException";
pub(crate) const CONDITION_FAILED: &str = "ConditionalCheckFailedException";
pub(crate) const NOT_FOUND: &str = "ResourceNotFoundException";
pub(crate) const IN_USE: &str = "ResourceInUseException";
pub(crate) const LIMIT_EXCEEDED: &str = "LimitExceededException";
pub(crate) const ACCESS_DENIED: &str = "AccessDeniedException";
pub(crate) const SERIALIZATION: &str = "SerializationException";
pub(crate) const UNKNOWN_OPERATION: &str = "UnknownOperationException";
const THROTTLING: &str = "ThrottlingException";
const UNAVAILABLE: &str = "ServiceUnavailable";
const CONFLICT: &str = "ReplicatedWriteConflictException";
const INTERNAL: &str = "InternalServerError";
const IN_PROGRESS: &str = "TransactionInProgressException";

/// A `ValidationException`.
pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(VALIDATION, message)
}

/// A `ValidationException` with DynamoDB's usual prefix.
pub(crate) fn invalid_parameter(problem: impl Display) -> Error {
    invalid(format!(
        "One or more parameter values were invalid: {problem}"
    ))
}

/// Returns an error unless a condition holds. The error is built only when it is needed.
macro_rules! ensure {
    ($condition:expr, $error:expr $(,)?) => {
        match $condition {
            true => {}
            false => return Err($error),
        }
    };
}
pub(crate) use ensure;

/// Returns `ok`, or the native reason of the error.
pub(crate) fn outcome<T>(result: &Result<T>) -> &'static str {
    result.as_ref().map_or_else(|it| it.reason.name(), |_| "ok")
}

impl Error {
    pub(crate) fn new(kind: &'static str, message: impl Into<String>) -> Error {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Error {
            kind,
            message,
            reason: Reason::Invalid.into(),
            is_schema_mismatch: false,
            detail: None,
        }
    }

    pub(crate) fn because(self, reason: impl Into<FailureKind>) -> Error {
        Error {
            reason: reason.into(),
            ..self
        }
    }

    pub(crate) fn has_reason(&self, reason: Reason) -> bool {
        self.reason == FailureKind::from(reason)
    }

    pub(crate) fn of_schema(self) -> Error {
        Error {
            is_schema_mismatch: true,
            ..self
        }
    }

    pub(crate) fn with(self, member: &'static str, json: Vec<u8>) -> Error {
        Error {
            detail: Some(Box::new((member, json.into()))),
            ..self
        }
    }

    pub(crate) fn internal(message: impl Display) -> Error {
        Error::new(INTERNAL, message.to_string()).because(FailureKind::Internal)
    }

    pub(crate) fn throttled(message: &str) -> Error {
        Error::new(THROTTLING, message).because(Reason::Overloaded)
    }

    /// A request that ran out of time before it had changed anything.
    pub(crate) fn timed_out() -> Error {
        Error::new(
            UNAVAILABLE,
            "The request timed out, and nothing was changed; try again",
        )
        .because(Reason::DeadlineExceeded)
    }

    /// The error of a retry that could not learn the outcome of the earlier attempts. `reason` says why.
    pub(crate) fn earlier_attempt_unknown(reason: FailureKind) -> Error {
        let message = format!(
            "An earlier attempt of this request may have been applied, and this attempt has failed ({}); read the data before you repeat the request",
            reason.name()
        );
        Error::new(INTERNAL, message).because(reason)
    }

    pub(crate) fn transaction_in_progress(reason: FailureKind) -> Error {
        let message = format!(
            "A request with this client token may have been applied or may still be running ({}); retry with the same token",
            reason.name()
        );
        Error::new(IN_PROGRESS, message).because(reason)
    }

    pub(crate) fn trimmed() -> Error {
        let message = "The operation attempted to read past the oldest stream record in a shard.";
        Error::new("TrimmedDataAccessException", message).because(FailureKind::CursorTooOld)
    }

    pub(crate) fn not_found() -> Error {
        Error::new(NOT_FOUND, "Requested resource not found")
    }

    pub(crate) fn table_not_found(name: &str) -> Error {
        Error::new(
            NOT_FOUND,
            format!("Requested resource not found: Table: {name} not found"),
        )
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        [THROTTLING, UNAVAILABLE, CONFLICT].contains(&self.kind) || self.may_have_applied()
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.kind == THROTTLING && self.has_reason(Reason::Overloaded)
    }

    pub(crate) fn may_have_applied(&self) -> bool {
        [INTERNAL, IN_PROGRESS].contains(&self.kind)
    }

    pub(crate) fn status(&self) -> u16 {
        match self.kind {
            INTERNAL => 500,
            UNAVAILABLE => 503,
            CONFLICT => 409,
            "RequestEntityTooLarge" => 413,
            _ => 400,
        }
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        let namespace = match self.kind {
            VALIDATION => "com.amazon.coral.validate",
            THROTTLING | UNAVAILABLE => "com.amazon.coral.availability",
            SERIALIZATION
            | ACCESS_DENIED
            | UNKNOWN_OPERATION
            | "UnrecognizedClientException"
            | "MissingAuthenticationTokenException"
            | "IncompleteSignatureException"
            | "InvalidSignatureException" => "com.amazon.coral.service",
            _ => "com.amazonaws.dynamodb.v20120810",
        };
        let member = match self.kind {
            SERIALIZATION
            | IN_PROGRESS
            | "TransactionCanceledException"
            | "IdempotentParameterMismatchException" => "Message",
            _ => "message",
        };
        self.add_detail(
            json!({"__type": format!("{namespace}#{}", self.kind), member: self.message}),
        )
    }

    pub(crate) fn cancellation_code(&self) -> &'static str {
        match self.kind {
            CONDITION_FAILED => "ConditionalCheckFailed",
            CONFLICT => "TransactionConflict",
            _ => "ValidationError",
        }
    }

    /// The JSON of this error as the reason why one item has canceled a transaction.
    pub(crate) fn to_cancellation_reason(&self) -> Vec<u8> {
        self.add_detail(json!({"Code": self.cancellation_code(), "Message": self.message}))
    }

    pub(crate) fn transaction_conflict() -> Error {
        Error::new(CONFLICT, "Transaction is ongoing for the item").because(Reason::Contended)
    }

    /// `object` has at least one member.
    fn add_detail(&self, object: Json) -> Vec<u8> {
        let text = object.to_string();
        let Some((name, json)) = self.detail.as_deref() else {
            return text.into_bytes();
        };
        let start = format!("{},\"{name}\":", &text[..text.len() - 1]);
        [start.as_bytes(), &json[..], &b"}"[..]].concat()
    }
}

/// Converts an error from the creation of a native index.
pub(crate) fn index_error(failure: Failure) -> Error {
    match failure.field {
        "create.order_unencrypted" => invalid(
            "A node that stores this table uses encryption at rest, but an index stores its sort key unencrypted; to accept that, run `hansa dynamodb init --plain-index-keys`",
        ),
        _ => failure.into(),
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        let (kind, consequence) = match failure.kind() {
            _ if failure.applied == Applied::Maybe => {
                (INTERNAL, "; the request may have been applied")
            }
            FailureKind::Core(Reason::Overloaded) | FailureKind::RateLimited => (THROTTLING, ""),
            FailureKind::Core(Reason::Contended) => (CONFLICT, ""),
            FailureKind::Unauthenticated => ("UnrecognizedClientException", ""),
            FailureKind::AccessDenied | FailureKind::Residency => (ACCESS_DENIED, ""),
            FailureKind::Core(Reason::UnknownKeyspace) => (NOT_FOUND, ""),
            FailureKind::CursorTooOld => ("TrimmedDataAccessException", ""),
            FailureKind::ChangeRefused => (LIMIT_EXCEEDED, ""),
            FailureKind::Core(Reason::Invalid)
            | FailureKind::Core(Reason::WrongType)
            | FailureKind::Core(Reason::NotUnique)
            | FailureKind::Core(Reason::LevelNotSupported)
            | FailureKind::CursorInvalid
            | FailureKind::Core(Reason::SessionLost) => (VALIDATION, ""),
            FailureKind::SessionTokenMalformed
            | FailureKind::SessionTokenNewer
            | FailureKind::SessionTokenOtherCluster => (VALIDATION, ""),
            _ => (UNAVAILABLE, "; nothing was applied"),
        };
        // The node's advice for these reasons names levels, request IDs and options that a DynamoDB client does not have.
        let message = match failure.kind() {
            FailureKind::Core(Reason::QuorumUnreachable) => {
                "This node cannot reach a quorum of the regions that vote for this data; retry later, or use another region"
            }
            FailureKind::Core(Reason::DeadlineExceeded)
            | FailureKind::Core(Reason::UnknownOutcome) => {
                "The request did not complete in time; try again"
            }
            FailureKind::Core(Reason::Contended) => {
                "Other requests kept changing the item; try again"
            }
            FailureKind::CursorTooOld => {
                "The position is older than the history of every region; start again at TRIM_HORIZON"
            }
            FailureKind::Core(Reason::TooStale) => {
                "This node has not heard from every region recently enough, or is still copying the change history; retry later"
            }
            _ => &failure.message,
        };
        Error::new(kind, format!("{message} ({}{consequence})", failure.reason))
            .because(failure.kind())
    }
}
