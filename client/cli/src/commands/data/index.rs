//! `hansa index`: creates, lists, queries, verifies and drops secondary indexes. See `docs/build/indexes.md`.
//!
//! `args.rs` defines the subcommands, `wait.rs` follows a new index, and `report.rs` prints listings and verifications. A query is printed
//! like a scan, so it is implemented in `kv/index_query.rs`.

pub(crate) mod args;
mod report;
mod wait;

use hansa_backup::indexes::uniqueness_problem;
use hansa_client::admin::IndexInfo;
use hansa_client::{Client, Error};
use serde_json::json;

use self::args::{IndexCommand, IndexName, NewIndex};
use super::kv;
use super::kv::args::{KvCommand, KvOptions};
use crate::connect::client_in;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::hint::invocation;
use crate::terminal::output::Output;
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
            report::verification(output, find(&client, &index).await?.as_ref(), &nodes)
        }
        IndexCommand::Drop(index) => {
            let client = connect(options).await?;
            let changed = client.drop_index(&index.keyspace, &index.name).await?;
            let state = if changed { "dropped" } else { "does not exist" };
            print_change(output, &index, changed, state, 0)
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

async fn find(client: &Client, index: &IndexName) -> Result<Option<IndexInfo>, Error> {
    let all = client.list_indexes(&index.keyspace).await?;
    Ok(all.into_iter().find(|it| it.name == index.name))
}

async fn create(options: &KvOptions, output: Output, new: &NewIndex) -> Result<Code, Failure> {
    let (client, index, spec) = (connect(options).await?, &new.index, new.spec());
    let changed = client
        .create_index(&index.keyspace, &index.name, &spec)
        .await?;
    let done = match (changed, new.unique) {
        (false, _) => "already exists",
        (true, false) => "created",
        // The index may have existed with duplicates.
        (true, true) => "checked for duplicates",
    };
    if !new.wait && !new.unique {
        let state = format!(
            "{done}; `{} index list` shows whether it is ready",
            invocation()
        );
        return print_change(output, index, changed, &state, 0);
    }
    let info = wait::until_settled(&client, output, index, options.reach.patience.timeout).await?;
    for it in info.nodes.iter().filter(|it| !it.error.is_empty()) {
        output.remark(&format!(
            "warning: the progress of node {} is unknown ({}); the node builds the index when it is back",
            it.node, it.error
        ));
    }
    let state = match info.ready {
        true => format!("{done}, and ready"),
        false => format!("{done}, but not ready"),
    };
    let code = print_change(output, index, changed, &state, info.duplicates);
    if let Some(problem) = uniqueness_problem(&info) {
        output.remark(&problem);
    }
    code
}

/// Prints the result of a creation or a drop, and returns the exit code.
fn print_change(
    output: Output,
    index: &IndexName,
    changed: bool,
    state: &str,
    duplicates: u64,
) -> Result<Code, Failure> {
    let IndexName { keyspace, name } = index;
    let mut shown = json!({"keyspace": keyspace, "name": name, "changed": changed});
    let mut code = Code::Ok;
    if duplicates > 0 {
        shown["duplicates"] = duplicates.into();
        code = Code::No;
    }
    let text = format!("index {} of {keyspace}: {state}\n", name.escape_debug());
    let printed = output.either(&shown, &text);
    code_after_printing(printed.map_err(Failure::afterwards), code)
}
