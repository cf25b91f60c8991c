//! The kinds of request that get their own prediction, and the keyspaces that offer them.

use hansa_client::admin::KeyspaceInfo;
use hansa_node::settings::KEYS_TYPE;

use super::ClusterMeasurements;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Level {
    Eventual,
    Session,
    Strong,
    Regional,
}

impl Level {
    pub(super) const ALL: [Level; 4] = [
        Level::Eventual,
        Level::Session,
        Level::Strong,
        Level::Regional,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Level::Eventual => "eventual",
            Level::Session => "session",
            Level::Strong => "strong",
            Level::Regional => "regional",
        }
    }

    pub(super) fn named(name: &str) -> Option<Level> {
        Level::ALL.into_iter().find(|it| it.name() == name)
    }

    pub(super) fn is_weak(self) -> bool {
        matches!(self, Level::Eventual | Level::Session)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Operation {
    Read(Level),
    Write(Level),
    /// A transaction that changes a few rows of one keyspace.
    Transaction,
}

impl Operation {
    pub(super) fn all() -> impl Iterator<Item = Operation> {
        let pairs = Level::ALL
            .into_iter()
            .flat_map(|it| [Operation::Read(it), Operation::Write(it)]);
        pairs.chain([Operation::Transaction])
    }

    /// The operation to which a node's `command` and `level` labels belong. Requests for many keys have none.
    pub(super) fn of_labels(command: &str, level: &str) -> Option<Operation> {
        match command {
            "get" => Level::named(level).map(Operation::Read),
            "put" | "delete" | "touch" | "update" | "compare_and_set" | "atomic" => {
                Level::named(level).map(Operation::Write)
            }
            "transact" => Some(Operation::Transaction),
            _ => None,
        }
    }

    /// The name of the operation's latency in JSON output.
    pub(super) fn field(self) -> String {
        match self {
            Operation::Read(level) => format!("{}_us", level.name()),
            Operation::Write(level) => format!("{}_write_us", level.name()),
            Operation::Transaction => "transaction_us".to_owned(),
        }
    }

    pub(super) fn level(self, keyspace: &KeyspaceInfo) -> Level {
        match self {
            Operation::Read(level) | Operation::Write(level) => level,
            Operation::Transaction if keyspace.regional => Level::Regional,
            Operation::Transaction => Level::Strong,
        }
    }

    /// Whether the keyspace's own settings allow the operation in a region.
    pub(super) fn is_offered(self, keyspace: &KeyspaceInfo, region: &str) -> bool {
        let (level, kind) = (self.level(keyspace), keyspace.r#type.as_str());
        let has_level = level.is_weak() || keyspace.regional == (level == Level::Regional);
        let suits_type = match self {
            _ if kind == KEYS_TYPE => false,
            Operation::Read(_) => true,
            Operation::Write(_) if level.is_weak() => {
                keyspace.mixing != "strong_only" && kind != "bundle"
            }
            Operation::Write(_) => kind != "quota",
            Operation::Transaction => matches!(kind, "register" | "map"),
        };
        has_level
            && suits_type
            && (!keyspace.restricted || keyspace.regions.iter().any(|it| it == region))
    }
}

impl ClusterMeasurements {
    /// Whether a healthy cluster accepts an operation in a region. Encrypted values can be used only where their keys are.
    pub(super) fn offers(
        &self,
        operation: Operation,
        keyspace: &KeyspaceInfo,
        region: &str,
    ) -> bool {
        let keys = self
            .topology
            .keyspaces
            .iter()
            .find(|it| it.name == keyspace.encrypted_by);
        operation.is_offered(keyspace, region)
            && !self.is_witness(region)
            && keys.is_none_or(|it| it.regions.iter().any(|it| it == region))
    }
}
