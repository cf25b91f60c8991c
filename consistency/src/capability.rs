//! The differences between stored formats.
//!
//! A cluster uses a new record, message or rule only after all of its nodes read the format that introduces it. Code names the
//! [`Capability`] that it needs instead of a format number.

use crate::configuration::{FORMAT_3, FORMAT_4, FORMAT_5, FORMAT_6, FORMAT_7, FORMAT_CONFIGURED};

macro_rules! capabilities {
    ($($format:ident { $($variant:ident = $description:literal,)* })*) => {
        /// A change that a stored format introduces. Every later format also allows it.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Capability {
            $($(#[doc = concat!("Allows ", $description, ".")] $variant,)*)*
        }

        impl Capability {
            /// The oldest stored format that allows the capability.
            pub const fn first_format(self) -> u8 {
                match self {
                    $($(Capability::$variant)|* => $format,)*
                }
            }

            /// A noun phrase that describes the capability.
            pub const fn description(self) -> &'static str {
                match self {
                    $($(Capability::$variant => $description,)*)*
                }
            }
        }
    };
}

capabilities! {
    FORMAT_CONFIGURED {
        Configurations = "configuration versions, which topology changes need",
    }
    FORMAT_3 {
        CounterResets = "deleting a counter with a reset",
        ExpiringCollections = "a time to live for counters, sets and maps",
        DescendingScans = "forwarding descending scans",
        Zones = "zones in the topology",
        NodeNumberReuse = "reusing the numbers of removed nodes",
        HistoryTransfer = "copying the change history with its shard",
        LostKeyspaceRecovery = "recovering a node that has lost a keyspace",
        PagedRequestIds = "storing and sending the request IDs of a strong row separately from its value",
        EarlyPromises = "sending a promise before it is synced",
        ParkedChanges = "parking the changes of a consumer in internal rows",
        GatheredLogs = "gathering logged changes for a backup",
        PointInTimeRestore = "restoring to a time",
    }
    FORMAT_4 {
        Transactions = "transactions",
        Indexes = "secondary indexes",
        StrongScans = "scans at level strong",
        RegionalKeyspaces = "regional keyspaces",
        ManyKeyspaces = "more than 256 keyspace numbers",
        ExtendedAccessRules = "access rules for edge sites, fields, purposes and DynamoDB tables",
        EmptySlotRounds = "collecting empty slots in separate rounds",
        LossMarks = "marking the reported losses in session tokens",
        RelayedFreshness = "bounding staleness by the clocks of a writer's region",
        StableByKeyspace = "stable timestamps that wait only for a keyspace's replicas",
        RecoveredWriteTimes = "logging the original time of a recovered strong write",
        LosslessReturn = "recognizing that an evicted node returns without a loss",
        JournalHistory = "keeping the change history in the journal",
    }
    FORMAT_5 {
        KeepTtl = "the option `keep_ttl`",
        TransactionGroups = "transaction groups, separate deciding records and extended claims",
        NodesInTokens = "naming nodes in session tokens and cursors",
        WeakWriteMarks = "marking weak writes to strong-only keyspaces",
        SharedEntries = "one log entry for several puts of a batch write",
        PartialConfirmation = "confirming a store in an isolated region",
        CutOffRejection = "rejecting a forwarded write at a replica that is cut off from its region",
        WritersOnlyConsumers = "consumers with `writers_only`, and the stored list of settled nodes",
        BackgroundHistoryCopy = "copying the change history while a replica votes, also after a data loss",
        OmittedDeadRows = "omitting dead rows from strong queries",
        PackedMessages = "packed messages and rows between nodes",
        RestoreRecords = "recording restores and the times of uploads from edge sites",
        EndpointRows = "the internal rows of DynamoDB retries and streams",
        OverlappedSyncs = "overlapping the syncs of the journal",
    }
    FORMAT_6 {
        RequireTypes = "the index option `require_types`",
        SessionsInOutage = "transactions and strong requests of a session that an outage affects",
        ExactDigests = "transaction digests that distinguish values of three bytes",
        StoredClockJump = "storing the time at which a jump of the clocks is adopted",
        Touch = "`touch`",
        AwsSettings = "the AWS settings of DynamoDB tables",
    }
    FORMAT_7 {
        RegionalDefault = "the default level regional, which a regional keyspace has unless it sets another `default_level`,",
    }
}

impl Capability {
    /// Whether a cluster that writes this stored format allows the capability.
    pub fn is_in(self, format: impl Into<u64>) -> bool {
        format.into() >= u64::from(self.first_format())
    }
}
