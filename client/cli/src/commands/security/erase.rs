//! `hansa erase`: makes the values of one data subject permanently unreadable, and prints a receipt.
//!
//! A *data subject* is a partition key whose values are encrypted with a key of their own. The *home regions* are the
//! regions that store this encryption key. The command runs the steps that `security.proto` defines. It destroys the
//! subject's encryption key, has the nodes of the home regions confirm this, waits until cached copies of the key have
//! expired, and deletes the subject's rows.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use hansa_client::Admin;
use hansa_client::admin::{EraseReply, EraseRequest, EraseStep};
use hansa_node::audit::timestamp;
use serde_json::{Value as Json, json};

use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, ERASURE, Failure, code_after_printing};
use crate::terminal::output::{Format, Output, OutputOptions, put_bytes};
use crate::terminal::text::Encoding;

#[derive(Args, Debug)]
#[command(after_help = "\
The command destroys the subject's encryption key, which makes the subject's values permanently unreadable, and \
prints a receipt. It takes about five seconds.

The home regions are the regions that store the key. If a node in a home region does not respond, the receipt is \
marked incomplete and names that node, and the command exits with code 6. Run it again when the node is back. If a \
majority of the home regions is unavailable, the command fails without a receipt.

Example:
  hansa erase people ada > receipt.json")]
pub(crate) struct EraseArgs {
    /// Name of the keyspace of type keys that stores the subject's encryption key
    pub(crate) keys: String,
    /// Partition key of the data subject
    pub(crate) subject: String,
    /// Read the subject as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

impl EraseArgs {
    pub(crate) fn encoding(&self) -> Encoding {
        if self.hex {
            Encoding::Hex
        } else {
            Encoding::Raw
        }
    }
}

/// Erases one subject.
pub(crate) async fn run(args: &EraseArgs) -> Result<Code, Failure> {
    let (nodes, cluster) = ReachableNodes::find(&args.reach).await?;
    let homes = &cluster.keyspace(&args.keys)?.regions;
    let (subject, number) = (
        args.encoding().decode(&args.subject)?,
        rand::random::<u64>(),
    );
    let step = |step: EraseStep| EraseRequest {
        keys: args.keys.clone(),
        subject: subject.clone().into(),
        step: step.into(),
        receipt: number,
        ..EraseRequest::default()
    };
    let destroyed = at_any(&nodes, &step(EraseStep::Destroy)).await?;
    let confirm = |node: Admin| {
        let step = step(EraseStep::Confirm);
        async move { node.erase(step).await }
    };
    let is_home = |region: &String| homes.contains(region);
    let mut pending = cluster.missing(is_home, &nodes.query(is_home, confirm).await);
    let home = cluster.regions.iter().filter(|it| is_home(&it.name));
    let confirmed = home.clone().filter(|it| {
        it.nodes
            .iter()
            .all(|node| !pending.contains_key(&node.name))
    });
    let confirmed: Vec<&String> = confirmed.map(|it| &it.name).collect();
    // Wait until all cached copies of the key have expired. Nodes do not report this, so sleep for the time given in the reply.
    tokio::time::sleep(Duration::from_millis(destroyed.wait_ms.into())).await;
    let (mut rows, mut regions) = (0, BTreeSet::new());
    for keyspace in &destroyed.keyspaces {
        regions.extend(&cluster.keyspace(keyspace)?.regions);
        let first = EraseRequest {
            keyspace: keyspace.clone(),
            ..step(EraseStep::DeleteRows)
        };
        if let Err(failure) = delete_rows(&nodes, first, &mut rows).await {
            pending.insert(format!("rows of {keyspace}"), failure.to_string());
        }
    }
    let disks: Vec<&str> = home
        .flat_map(|it| &it.nodes)
        .map(|it| it.name.as_str())
        .collect();
    let mut receipt = json!({
        "receipt": format!("{number:016x}"),
        "at": timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()),
        "cluster_id": cluster.id,
        "keys": args.keys,
        "complete": pending.is_empty(),
        "pending": pending,
        "destroyed_in": confirmed,
        "unreadable": {"keyspaces": destroyed.keyspaces, "regions": regions, "backups": "all backups, regardless of when they were created"},
        "rows_deleted": rows,
        "traces_on_disk": format!("the key may remain on disk until the replication logs have discarded it, a \
             subsequent `hansa keys rotate` has finished, and these nodes have been restarted: {}", disks.join(", ")),
    });
    if let Some(fields) = receipt.as_object_mut() {
        put_bytes(fields, "subject", &subject);
    }
    print(args, &receipt, pending.is_empty())
}

/// Prints the receipt. It is meant to be archived, so the default format is JSON even on a terminal.
fn print(args: &EraseArgs, receipt: &Json, is_complete: bool) -> Result<Code, Failure> {
    let format = args
        .printing
        .format
        .filter(|it| *it == Format::Jsonl)
        .or(Some(Format::Json));
    let code = if is_complete { Code::Ok } else { Code::Applied };
    code_after_printing(
        Output::new(format)
            .json(receipt)
            .map_err(Failure::afterwards),
        code,
    )
}

/// Runs one step of the erasure on the first available node of a home region.
async fn at_any(nodes: &ReachableNodes, step: &EraseRequest) -> Result<EraseReply, Failure> {
    let mut failover = nodes.failover(&step.keys)?;
    let reply = failover.run(|node| node.erase(step.clone())).await;
    reply.map_err(|error| Failure::Call(error, ERASURE.to_owned()))
}

async fn delete_rows(
    nodes: &ReachableNodes,
    mut step: EraseRequest,
    deleted: &mut u64,
) -> Result<(), Failure> {
    loop {
        let reply = at_any(nodes, &step).await?;
        *deleted += u64::from(reply.rows_deleted);
        if reply.next_page_token.is_empty() {
            return Ok(());
        }
        step.page_token = reply.next_page_token;
    }
}
