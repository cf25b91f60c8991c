//! `hansa keyspace`: creates, drops and lists keyspaces, and lists the most requested keys.
//!
//! `create` and `drop` change the *topology* (the cluster's list of regions, nodes and keyspaces), and are implemented
//! in `topology/keyspaces.rs`.

use clap::Subcommand;
use hansa_client::Admin;
use hansa_client::admin::{HotKey, KeyspaceInfo, KeyspaceRestore, TopologyReply};
use hansa_node::audit::timestamp;
use serde_json::{Map, Value as Json, json};

use super::topology::keyspaces::{CreateKeyspaceArgs, DropKeyspaceArgs, UndropKeyspaceArgs};
use crate::connect::options::ConnectionOptions;
use crate::connect::{answered, query_all};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, put_bytes};
use crate::terminal::text::{Encoding, span};

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace while the cluster serves requests
    #[command(after_help = "\
This is a short form of `hansa topology apply`, and has the same requirements and output. If the keyspace already \
exists with the given settings, the command succeeds. If it has other settings, the command exits with code 2 and \
changes nothing. A new keyspace is empty. While the data of a dropped keyspace of that name is kept, the command fails; \
purge or undrop that keyspace first.

Examples:
  hansa keyspace create orders --type register
  hansa keyspace create baskets --type set --ttl 7d
  hansa keyspace create locks --type register --mixing strong_only")]
    Create(Box<CreateKeyspaceArgs>),
    /// Drop a keyspace, and delete its data after 24 hours
    #[command(after_help = "\
This is a short form of `hansa topology apply`, and has the same requirements and output. Requests to the keyspace \
are rejected immediately. Until the data is deleted, `hansa keyspace undrop` undoes the drop, and no new keyspace \
can have the name. The command also succeeds if the keyspace does not exist.

Examples:
  hansa keyspace drop orders
  hansa keyspace drop orders --purge")]
    Drop(DropKeyspaceArgs),
    /// Bring back a dropped keyspace with its data and settings
    #[command(after_help = "\
This works for 24 hours after the drop, unless the keyspace was purged. `hansa topology status` lists the dropped \
keyspaces. The command also succeeds if the keyspace exists.

Example:
  hansa keyspace undrop orders")]
    Undrop(UndropKeyspaceArgs),
    /// List keyspaces with their type, default level and placement
    #[command(after_help = "\
The default level applies to requests that do not specify a level. Change it with `hansa tune apply`. Change the \
other properties with `hansa topology apply`. `hansa index list` shows the indexes of each keyspace. For a keyspace that \
replaces a lost one, the column `restored` shows the time to which it was restored.

Example:
  hansa keyspace list -o json")]
    List,
    /// List the most requested keys on each node
    #[command(
        name = "hot-keys",
        after_help = "\
Request rates are estimated from a sample of the last ten seconds. Strong writes to the same key from several regions \
contend with each other. To reduce contention, spread the load over several keys or use a counter.

Example:
  hansa keyspace hot-keys"
    )]
    HotKeys,
}

pub(crate) async fn run(
    reach: &ConnectionOptions,
    printing: OutputOptions,
    command: KeyspaceCommand,
) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    match command {
        KeyspaceCommand::Create(args) => args.run(reach, output).await,
        KeyspaceCommand::Drop(args) => args.run(reach, output).await,
        KeyspaceCommand::Undrop(args) => args.run(reach, output).await,
        KeyspaceCommand::List => list(reach, output).await,
        KeyspaceCommand::HotKeys => hot_keys(reach, output).await,
    }
}

async fn list(reach: &ConnectionOptions, output: Output) -> Result<Code, Failure> {
    let answers = query_all(reach, |admin| async move { admin.topology().await }).await;
    // `hansa tune apply` can change a keyspace's default consistency level, and nodes learn of the change at different times. Use the
    // reply that has the newest version of these defaults.
    let newest = answered(answers)?;
    let newest = newest
        .into_iter()
        .max_by_key(|it| (it.default_levels_version, it.configuration_version));
    let newest = newest.unwrap_or_default();
    code_after_printing(print(output, &newest), Code::Ok)
}

async fn hot_keys(reach: &ConnectionOptions, output: Output) -> Result<Code, Failure> {
    let query =
        |admin: Admin| async move { Ok((admin.status().await?.node, admin.hot_keys().await?)) };
    let nodes = answered(query_all(reach, query).await)?;
    let each = || {
        nodes
            .iter()
            .flat_map(|(node, keys)| keys.iter().map(move |key| (node, key)))
    };
    if output.is_json() {
        let one = |(node, it): (&String, &HotKey)| {
            let mut shown = Map::from_iter([("node".to_owned(), node.as_str().into())]);
            shown.insert("keyspace".to_owned(), it.keyspace.as_str().into());
            put_bytes(&mut shown, "key", &it.key);
            put_bytes(&mut shown, "sort", &it.sort);
            shown.insert("per_second".to_owned(), it.per_second.into());
            Json::from(shown)
        };
        return code_after_printing(
            output.json(&json!({"keys": each().map(one).collect::<Vec<_>>()})),
            Code::Ok,
        );
    }
    let row = |(node, it): (&String, &HotKey)| {
        let shown = |bytes| Encoding::Raw.show(bytes);
        let rate = format!("{:.0}", it.per_second);
        vec![
            node.clone(),
            it.keyspace.clone(),
            shown(&it.key),
            shown(&it.sort),
            rate,
        ]
    };
    let head = ["node", "keyspace", "key", "sort", "a second"];
    code_after_printing(
        output.rows_under_head(&head, &each().map(row).collect::<Vec<_>>()),
        Code::Ok,
    )
}

fn quorum(keyspace: &KeyspaceInfo) -> &'static str {
    if keyspace.regional {
        "region"
    } else {
        "global"
    }
}

/// The record with the ID 0 is from `hansa site resume`, which restores nothing.
fn restore_of(keyspace: &KeyspaceInfo) -> Option<&KeyspaceRestore> {
    keyspace.restore.as_ref().filter(|it| it.id != 0)
}

fn restored(restore: Option<&KeyspaceRestore>) -> String {
    match restore {
        None => "-".to_owned(),
        Some(it) if it.finished_ms == 0 => "unfinished".to_owned(),
        Some(it) if it.to_ms == 0 => "unknown time".to_owned(),
        Some(it) => timestamp(it.to_ms / 1000),
    }
}

fn print(output: Output, topology: &TopologyReply) -> Result<(), Failure> {
    let keyspaces = topology.keyspaces.iter();
    if output.is_json() {
        let one = |keyspace: &KeyspaceInfo| {
            let mut shown = json!({
                "keyspace": keyspace.name,
                "type": keyspace.r#type,
                "regions": keyspace.regions,
                "read_only": keyspace.read_only,
                "replicas": keyspace.replicas,
                "shards": keyspace.shards,
                "default_level": keyspace.default_level,
                "mixing": keyspace.mixing,
                "quorum": quorum(keyspace),
                "ttl_ms": keyspace.ttl_ms,
                "restricted": keyspace.restricted,
                "part_of": keyspace.part_of,
                "prefix": keyspace.prefix,
                "encrypted_by": keyspace.encrypted_by,
            });
            if let Some(restore) = restore_of(keyspace) {
                shown["restore"] = json!({
                    "cluster": restore.cluster,
                    "keyspace": restore.keyspace,
                    "to_ms": restore.to_ms,
                    "finished_ms": restore.finished_ms,
                });
            }
            shown
        };
        let all: Vec<Json> = keyspaces.map(one).collect();
        let version = topology.default_levels_version;
        return output.json(&json!({"keyspaces": all, "default_levels_version": version}));
    }
    let row = |keyspace: &KeyspaceInfo| {
        vec![
            keyspace.name.clone(),
            keyspace.r#type.clone(),
            keyspace.default_level.clone(),
            keyspace.mixing.clone(),
            keyspace.replicas.to_string(),
            keyspace.shards.to_string(),
            keyspace.regions.join(","),
            match keyspace.ttl_ms {
                0 => "-".to_owned(),
                ms => span(ms),
            },
            quorum(keyspace).to_owned(),
            restored(restore_of(keyspace)),
        ]
    };
    let head = [
        "keyspace", "type", "level", "mixing", "replicas", "shards", "regions", "ttl", "quorum",
        "restored",
    ];
    output.report(&head, &keyspaces.map(row).collect::<Vec<_>>())
}
