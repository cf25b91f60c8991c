//! The reasons of failures as a type, so that the compiler checks the code that acts on them.

use hansa_consistency::request::Reason;

macro_rules! kinds {
    ($($variant:ident = $name:literal,)*) => {
        /// The reason of a failure. There is one value for each name that clients see.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum FailureKind {
            /// A reason of the core. It is always one [that clients see](Reason::for_clients).
            Core(Reason),
            $(#[doc = concat!("The reason `", $name, "`.")] $variant,)*
        }

        /// The reasons that only a node's request handlers produce. The core's reasons are in [`Reason::ALL`].
        #[cfg(test)]
        pub(super) const NODE_REASONS: &[&str] = &[$($name,)*];

        impl FailureKind {
            /// The stable name that clients see.
            pub fn name(self) -> &'static str {
                match self {
                    FailureKind::Core(reason) => reason.name(),
                    $(FailureKind::$variant => $name,)*
                }
            }
        }
    };
}

kinds! {
    ChangeRefused = "CHANGE_REFUSED",
    ChangeUnderWay = "CHANGE_UNDER_WAY",
    TooFar = "TOO_FAR",
    TopologyEpochDiffers = "TOPOLOGY_EPOCH_DIFFERS",
    SessionTokenMalformed = "SESSION_TOKEN_MALFORMED",
    SessionTokenNewer = "SESSION_TOKEN_NEWER",
    SessionTokenOtherCluster = "SESSION_TOKEN_OTHER_CLUSTER",
    PageTokenInvalid = "PAGE_TOKEN_INVALID",
    CursorInvalid = "CURSOR_INVALID",
    CursorTooOld = "CURSOR_TOO_OLD",
    UnknownConsumer = "UNKNOWN_CONSUMER",
    ConsumerExists = "CONSUMER_EXISTS",
    UnknownIndex = "UNKNOWN_INDEX",
    IndexExists = "INDEX_EXISTS",
    TooFew = "TOO_FEW",
    NotJsonObject = "NOT_JSON_OBJECT",
    ReplyTooLarge = "REPLY_TOO_LARGE",
    NotServed = "NOT_SERVED",
    Unauthenticated = "UNAUTHENTICATED",
    AccessDenied = "ACCESS_DENIED",
    AccessUnknown = "ACCESS_UNKNOWN",
    RateLimited = "RATE_LIMITED",
    Residency = "RESIDENCY",
    KeyUnreachable = "KEY_UNREACHABLE",
    SiteDiverged = "SITE_DIVERGED",
    Internal = "INTERNAL",
}

impl From<Reason> for FailureKind {
    fn from(reason: Reason) -> FailureKind {
        FailureKind::Core(reason.for_clients())
    }
}
