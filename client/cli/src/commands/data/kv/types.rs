//! Looks up a keyspace's type, so that an error can suggest the command that applies to that type.

use hansa_client::Error;
use hansa_client::admin::KeyspaceInfo;

use super::args::{ElementArgs, KvCommand};
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Failure, OF_TYPE};

impl KvCommand {
    /// The command's keyspace, if it has exactly one.
    pub(super) fn keyspace(&self) -> Option<&str> {
        match self {
            KvCommand::Get { key, .. }
            | KvCommand::Put { key, .. }
            | KvCommand::Delete { key, .. }
            | KvCommand::Touch { key, .. }
            | KvCommand::Clear { key }
            | KvCommand::Cas { key, .. }
            | KvCommand::Incr { key, .. }
            | KvCommand::Turn { key, .. }
            | KvCommand::Fields { key, .. }
            | KvCommand::Members { key, .. }
            | KvCommand::Add {
                element: ElementArgs { key, .. },
                ..
            }
            | KvCommand::Remove {
                element: ElementArgs { key, .. },
                ..
            }
            | KvCommand::Contains(ElementArgs { key, .. }) => Some(&key.keyspace),
            KvCommand::Scan(args) => Some(&args.keyspace),
            KvCommand::Query(args) => Some(&args.keyspace),
            KvCommand::QueryIndex(args) => Some(&args.keyspace),
            KvCommand::Atomic(args) => args.keyspace.as_deref(),
            KvCommand::Transact { .. } | KvCommand::Import(_) | KvCommand::Export { .. } => None,
        }
    }
}

/// All keyspaces with their types. Empty if no node reports them.
pub(super) async fn keyspaces(reach: &ConnectionOptions) -> Vec<KeyspaceInfo> {
    for text in &reach.endpoints {
        let Ok(admin) = reach.admin(&reach.endpoint(text).1).await else {
            continue;
        };
        if let Ok(topology) = admin.topology().await {
            return topology.keyspaces;
        }
    }
    Vec::new()
}

/// Adds the keyspace's type to an error, if a node reports the type.
pub(super) async fn with_type(
    error: Error,
    doing: String,
    reach: &ConnectionOptions,
    keyspace: &str,
) -> Failure {
    let known = keyspaces(reach).await;
    let found = known.iter().find(|it| it.name == keyspace);
    let found = found.map(|it| format!("`{keyspace}`{OF_TYPE}{}", it.r#type));
    Failure::Call(error, found.unwrap_or(doing))
}
