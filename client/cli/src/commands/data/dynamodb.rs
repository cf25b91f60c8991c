//! `hansa dynamodb`: sets up the DynamoDB API, and imports DynamoDB's exports. See `docs/build/dynamodb.md`.
//!
//! These files implement the import:
//!
//! 1. `dynamodb/import.rs`: the steps of an import.
//! 2. `dynamodb/export.rs` and `dynamodb/batches.rs`: reading an export's manifests and items.
//! 3. `dynamodb/key_set.rs`: the keys of an export.
//! 4. `dynamodb/last_import.rs`: the rules that reject the wrong export.
//! 5. `dynamodb/table.rs`: reading and writing the table.

mod batches;
mod export;
mod import;
mod key_set;
mod last_import;
mod table;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use hansa_client::{Client, Consistency, Expect};
use hansa_dynamodb::admin::{
    CATALOG_KEYSPACE, DEFAULT_KEYSPACE, REGIONAL_KEYSPACE, Settings, settings_key,
};

use crate::commands::cluster::topology::keyspaces::ensure_strong_registers;
use crate::connect::client_in;
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::connect::options::{ClusterCommandArgs, ConnectionOptions};
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::{Output, note};
use crate::terminal::parse::word;

/// The catalog has few partition keys.
pub(crate) const CATALOG_SHARDS: u16 = 1;

#[derive(Subcommand, Debug)]
pub(crate) enum DynamodbCommand {
    /// Create the keyspaces of the DynamoDB API, and change its settings
    #[command(after_help = "\
The command creates the keyspaces dynamodb-catalog, dynamodb and dynamodb-regional if they do not exist, and is safe to repeat. Each node \
serves the API on the address in its setting dynamodb_listen.

Examples:
  hansa dynamodb init --replicas 3
  hansa dynamodb init --default tables-eu
  hansa dynamodb init --aws-region eu-west-1=eu-central --aws-region 'us-*=us-east'")]
    Init(InitArgs),
    /// Load a full or incremental export in DynamoDB's JSON format into an existing table
    #[command(after_help = "\
Create the table first, without a stream. After an interruption, run the same command again.

If the table has other items than a full export, choose --mirror or --keep-existing. Without them, the command changes no \
existing item. It exits with code 2 before it writes if the table has keys that the export lacks, and with code 6 after \
it has imported the other items if some values differ.

An incremental export replaces and deletes the items that it lists, and must start where the previous export ends.

Examples:
  hansa dynamodb import Orders export/
  hansa dynamodb import Orders newer-export/ --mirror")]
    Import(ImportArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// Name of the table
    table: String,
    /// Directory that contains manifest-files.json and data/, or AWSDynamoDB/ with one export
    directory: PathBuf,
    /// Make the table equal to a full export: replace the items that differ, and delete those that the export lacks
    #[arg(long)]
    mirror: bool,
    /// Add only the items whose keys the table lacks, and accept that its other items differ from the export
    #[arg(long, conflicts_with = "mirror")]
    keep_existing: bool,
    /// Import the data files of a directory that lacks the manifests, although missing files cannot be detected
    #[arg(long, conflicts_with = "mirror")]
    without_manifests: bool,
    /// Home region of the client; its endpoints are tried first. The items of a regional table are written in this region
    #[arg(long, value_parser = word, env = "HANSA_REGION")]
    pub(crate) region: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// Number of replicas in each region, for the keyspaces that the command creates [default: as for `hansa keyspace create`]
    #[arg(long, value_name = "N")]
    replicas: Option<u16>,
    /// Number of shards of the keyspaces dynamodb and dynamodb-regional; cannot be changed later [default: 64]
    #[arg(long, value_name = "N")]
    shards: Option<u16>,
    /// Existing keyspace for new tables that do not have the tag hansa:keyspace [default: unchanged, at first dynamodb]
    #[arg(long, value_name = "KEYSPACE")]
    default: Option<String>,
    /// Allow indexes with a sort key although encryption at rest does not cover that key
    #[arg(long)]
    plain_index_keys: bool,
    /// Has no effect; scripts for version 0.5.0 pass this option
    #[arg(long, hide = true)]
    accept_aws_settings: bool,
    /// Accept an AWS region as the name of a replica in one of the cluster's regions; a name that ends with * matches a prefix. Repeat the
    /// option for several regions; earlier entries are kept
    #[arg(long, value_name = "AWS_REGION=REGION", value_parser = region_entry)]
    aws_region: Vec<(String, String)>,
}

fn region_entry(text: &str) -> Result<(String, String), String> {
    let is_valid = |name: &str| {
        let mut prefix = name.strip_suffix('*').unwrap_or(name).bytes();
        !name.is_empty()
            && prefix.all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-')
    };
    match text.split_once('=') {
        Some((name, region)) if is_valid(name) => Ok((name.to_owned(), region.to_owned())),
        _ => Err(
            "expected AWS_REGION=REGION, such as eu-west-1=eu-central or 'eu-*=eu-central'"
                .to_owned(),
        ),
    }
}

pub(crate) async fn run(args: &ClusterCommandArgs<DynamodbCommand>) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    match &args.command {
        DynamodbCommand::Init(options) => init(&args.reach, options, output).await,
        DynamodbCommand::Import(options) => import::run(&args.reach, options, output).await,
    }
}

async fn init(reach: &ConnectionOptions, args: &InitArgs, output: Output) -> Result<Code, Failure> {
    let (_, cluster) = ReachableNodes::find(reach).await?;
    check_regions(args, &cluster)?;
    if args.accept_aws_settings {
        note(
            "--accept-aws-settings has no effect, so remove it; tables accept server-side encryption if the nodes encrypt their \
             stores, and point-in-time recovery if a continuous backup runs",
        );
    }
    let find = |name: &str| cluster.keyspaces.iter().find(|it| it.name == name);
    if let Some(name) = args
        .default
        .as_ref()
        .filter(|it| ![DEFAULT_KEYSPACE, REGIONAL_KEYSPACE].contains(&it.as_str()))
        && !find(name).is_some_and(|it| {
            it.r#type == "register"
                && it.mixing == "strong_only"
                && it.ttl_ms == 0
                && it.encrypted_by.is_empty()
                && it.part_of.is_empty()
                && cluster.keyspaces.iter().all(|it| it.part_of != *name)
                && name != CATALOG_KEYSPACE
        })
    {
        return Err(Failure::local(format!(
            "keyspace {name:?} does not exist or cannot hold tables; create one with `hansa keyspace create NAME --type register --mixing strong_only`"
        )));
    }
    let keyspaces = [
        (
            CATALOG_KEYSPACE,
            "global",
            find(CATALOG_KEYSPACE).is_none().then_some(CATALOG_SHARDS),
        ),
        (DEFAULT_KEYSPACE, "global", args.shards),
        (REGIONAL_KEYSPACE, "region", args.shards),
    ];
    let code = ensure_strong_registers(reach, &keyspaces, args.replicas, output).await?;
    if args.default.is_some() || args.plain_index_keys || !args.aws_region.is_empty() {
        let stored = store_settings(reach, args).await;
        stored.map_err(|it| Failure::Partly(Box::new(it)))?;
        output.remark("stored the settings for new tables and indexes");
    }
    Ok(code)
}

fn check_regions(args: &InitArgs, cluster: &ClusterInfo) -> Result<(), Failure> {
    let known: Vec<&str> = cluster.regions.iter().map(|it| it.name.as_str()).collect();
    let mut targets = args.aws_region.iter().map(|it| it.1.as_str());
    match targets.find(|it| !known.contains(it)) {
        Some(region) => Err(Failure::local(format!(
            "--aws-region names the region {region:?}, which the cluster does not have; use one of {}",
            known.join(", ")
        ))),
        None => Ok(()),
    }
}

/// Changes the settings that are given, and keeps the others.
async fn store_settings(reach: &ConnectionOptions, args: &InitArgs) -> Result<(), Failure> {
    let change = |settings: &mut Settings| {
        settings.default_keyspace = args.default.clone().or(settings.default_keyspace.take());
        settings.plain_index_keys |= args.plain_index_keys;
        settings.aws_regions.extend(args.aws_region.iter().cloned());
    };
    change_settings(&client_in(reach, None, false).await?, change).await
}

/// Applies `change` to the stored settings.
pub(crate) async fn change_settings(
    client: &Client,
    change: impl FnOnce(&mut Settings),
) -> Result<(), Failure> {
    let unreadable = |error| {
        Failure::local(format!(
            "cannot convert the settings of the DynamoDB API: {error}; use the cluster's version of `hansa`"
        ))
    };
    let stored = client
        .get(CATALOG_KEYSPACE, settings_key())
        .level(Consistency::Strong)
        .await?;
    let (mut settings, expect): (Settings, _) = match stored.bytes() {
        Some(json) => (
            serde_json::from_slice(json).map_err(unreadable)?,
            Expect::Etag(stored.found.etag.clone()),
        ),
        None => (Settings::default(), Expect::Absent),
    };
    change(&mut settings);
    let json = serde_json::to_vec(&settings).map_err(unreadable)?;
    client
        .cas(CATALOG_KEYSPACE, settings_key(), expect, Some(json.into()))
        .await?;
    Ok(())
}
