//! `hansa index`: creates, lists, queries, verifies and drops secondary indexes. See `docs/build/indexes.md`.
//!
//! `args.rs` defines the subcommands, and `report.rs` prints listings and verifications. A query is printed like a scan, so it is
//! implemented in `kv/index_query.rs`.

pub(crate) mod args;
mod report;

use std::time::{Duration, Instant};

use hansa_client::admin::IndexInfo;
use hansa_client::{Changes, Client};
use serde_json::json;
use tokio::time::sleep;

use self::args::{IndexCommand, IndexName, NewIndex};
use super::kv;
use super::kv::args::{KvCommand, KvOptions};
use crate::connect::client_in;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::hint::invocation;
use crate::terminal::output::Output;
use crate::terminal::progress::{PERIOD, ProgressBar};
use crate::terminal::text::Encoding;

pub(crate) async fn run(options: &KvOptions, command: IndexCommand) -> Result<Code, Failure> {
    let output = Output::new(options.printing.format);
    match command {
        IndexCommand::Query(args) => kv::run(options, KvCommand::QueryIndex(args)).await,
        IndexCommand::Create(new) => create(options, output, &new).await,
        IndexCommand::List { keyspace } => {
            let client = connect(options).await?;
            let indexes = client.list_indexes(&keyspace.unwrap_or_default()).await?;
            code_after_printing(report::listing(output, &indexes), Code::Ok)
        }
        IndexCommand::Verify(index) => {
            let client = connect(options).await?;
            let nodes = client.verify_index(&index.keyspace, &index.name).await?;
            report::verification(output, &nodes)
        }
        IndexCommand::Drop(index) => {
            let client = connect(options).await?;
            let changed = client.drop_index(&index.keyspace, &index.name).await?;
            let state = if changed { "dropped" } else { "does not exist" };
            print_change(output, &index, changed, state)
        }
    }
}

/// Connects for a subcommand other than `query`.
async fn connect(options: &KvOptions) -> Result<Client, Failure> {
    if options.encoding() != Encoding::Raw || options.session.is_some() || options.explain {
        return Err(Failure::local(
            "--hex, --base64, --session and --explain apply only to `index query`: remove them",
        ));
    }
    client_in(&options.reach, options.region.as_deref(), options.stay).await
}

async fn create(options: &KvOptions, output: Output, new: &NewIndex) -> Result<Code, Failure> {
    let (client, index, spec) = (connect(options).await?, &new.index, new.spec());
    let changed = client
        .create_index(&index.keyspace, &index.name, &spec)
        .await?;
    let done = if changed { "created" } else { "already exists" };
    if !new.wait {
        let state = format!(
            "{done}; `{} index list` shows whether it is ready",
            invocation()
        );
        return print_change(output, index, changed, &state);
    }
    let info = wait_until_ready(&client, index, options.reach.patience.timeout).await?;
    for it in info.nodes.iter().filter(|it| !it.error.is_empty()) {
        output.remark(&format!(
            "warning: the progress of node {} is unknown ({}); the node builds the index when it is back",
            it.node, it.error
        ));
    }
    print_change(output, index, changed, &format!("{done}, and ready"))
}

/// Polls the index's progress. Gives up if no node has reported the index for the time `timeout`.
async fn wait_until_ready(
    client: &Client,
    index: &IndexName,
    timeout: Duration,
) -> Result<IndexInfo, Failure> {
    let (bar, mut seen_at) = (ProgressBar::new(), Instant::now());
    loop {
        let listed = client.list_indexes(&index.keyspace).await;
        let may_pass = listed.as_ref().err().is_none_or(Changes::goes_on_after);
        match listed.map(|all| all.into_iter().find(|it| it.name == index.name)) {
            Ok(Some(info)) if info.ready => return Ok(info),
            Ok(Some(info)) => {
                seen_at = Instant::now();
                let (complete, shards) = report::shards(&info.nodes);
                bar.show(complete, shards, || {
                    let rows = report::backfilled_rows(&info);
                    format!("{complete} of {shards} shard replicas indexed, {rows} rows read")
                });
            }
            // The node that answers may not have learned of the index yet.
            _ if may_pass && seen_at.elapsed() < timeout => {}
            Ok(None) => {
                return Err(Failure::Afterwards(
                    "the index was created, but is not listed; check with `hansa index list` whether it was dropped".to_owned(),
                ));
            }
            Err(error) => {
                return Err(Failure::Afterwards(format!(
                    "the index was created, but its progress is unknown: {error}; check it with `hansa index list`"
                )));
            }
        }
        sleep(PERIOD).await;
    }
}

fn print_change(
    output: Output,
    index: &IndexName,
    changed: bool,
    state: &str,
) -> Result<Code, Failure> {
    let IndexName { keyspace, name } = index;
    let shown = json!({"keyspace": keyspace, "name": name, "changed": changed});
    let text = format!("index {} of {keyspace}: {state}\n", name.escape_debug());
    let printed = output.either(&shown, &text);
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}
