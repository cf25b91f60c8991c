//! The kinds of requests for data, and the rules that depend only on the kind.

use hansa_proto::v1::pipe_request::Body;

use crate::limits::READ_CHARGE_BYTES_MAX;

macro_rules! commands {
    ($($variant:ident = $name:literal,)*) => {
        /// The kind of a request for data.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Command {
            $($variant,)*
        }

        impl Command {
            pub(crate) fn of(body: &Body) -> Command {
                match body {
                    $(Body::$variant(_) => Command::$variant,)*
                }
            }

            /// The inverse of [`Command::name`].
            pub(crate) fn named(name: &str) -> Option<Command> {
                match name {
                    $($name => Some(Command::$variant),)*
                    _ => None,
                }
            }

            /// The name in metrics, traces, the audit log and HTTP paths. It is also the name of the field in `PipeRequest`.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Command::$variant => $name,)*
                }
            }
        }
    };
}

commands! {
    Get = "get",
    Put = "put",
    Delete = "delete",
    Touch = "touch",
    Clear = "clear",
    CompareAndSet = "compare_and_set",
    Update = "update",
    Atomic = "atomic",
    Transact = "transact",
    Scan = "scan",
    BatchGet = "batch_get",
    BatchWrite = "batch_write",
    Members = "members",
    QueryIndex = "query_index",
    Indexes = "indexes",
    Changes = "changes",
    Pull = "pull",
    Ack = "ack",
    Consumers = "consumers",
    Overlap = "overlap",
}

/// The level of a request that does not specify one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ImplicitLevel {
    /// The keyspace's default level.
    Default,
    Strong,
    /// Eventual. The command has levels of its own, or reads a definition instead of the keyspace's rows.
    Unrelated,
}

impl Command {
    pub(super) fn implicit_level(self) -> ImplicitLevel {
        use Command::*;
        match self {
            Get | Put | Delete | Touch | Clear | Update | Atomic | BatchGet | BatchWrite | Scan
            | Members | QueryIndex | Overlap => ImplicitLevel::Default,
            CompareAndSet | Transact => ImplicitLevel::Strong,
            Changes | Pull | Ack | Consumers | Indexes => ImplicitLevel::Unrelated,
        }
    }

    /// The most bytes that are charged for the results of a read. It is `None` if the command has effects or a small reply, so that it is
    /// never repeated for lack of memory.
    pub(super) fn results_bytes_max(self) -> Option<usize> {
        use Command::*;
        match self {
            Get | Scan | Members | QueryIndex | Changes => Some(READ_CHARGE_BYTES_MAX),
            // A batch can hold the values of all its keys before it finds that they exceed the limit of a reply.
            BatchGet => Some(usize::MAX),
            Put | Delete | Touch | Clear | CompareAndSet | Update | Atomic | Transact
            | BatchWrite | Indexes | Pull | Ack | Consumers | Overlap => None,
        }
    }

    /// Whether the command may wait for changes.
    pub(crate) fn waits(self) -> bool {
        matches!(self, Command::Changes | Command::Pull)
    }

    /// Whether the command is authorized again before its reply, which is then projected with the caller's latest grants (`long.rs`).
    pub(super) fn is_long(self) -> bool {
        self.waits() || self == Command::Overlap
    }

    /// Whether the request and the reply must be encrypted and decrypted around the handler, in a keyspace with subject keys. The handlers
    /// of the other commands do so themselves, or see no values.
    pub(super) fn needs_encryption(self) -> bool {
        use Command::*;
        match self {
            Get | Put | Delete | Clear | CompareAndSet | Update | Atomic | Scan | BatchGet
            | Members | Changes => true,
            Touch | Transact | BatchWrite | QueryIndex | Indexes | Pull | Ack | Consumers
            | Overlap => false,
        }
    }
}
