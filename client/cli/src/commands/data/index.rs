//! `hansa index`: creates, lists, queries, verifies and drops secondary indexes. See `docs/build/indexes.md`.
//!
//! `args.rs` defines the subcommands, `wait.rs` follows a new index, and `report.rs` prints listings and verifications. `omitted.rs`
//! describes the rows that an index cannot read. A query is printed like a scan, so it is implemented in `kv/index_query.rs`.

pub(crate) mod args;
mod omitted;
mod report;
mod wait;

use hansa_backup::indexes::uniqueness_problem;
use hansa_client::admin::IndexInfo;
use hansa_client::{Client, Error};
use serde_json::json;

use self::args::{IndexCommand, IndexName, NewIndex};
use self::omitted::OmittedRows;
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
            let indexes = match &keyspace {
                Some(keyspace) => client.list_indexes(keyspace).await?,
                None => client.list_all_indexes().await?,
            };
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
            print_change(output, &index, changed, state, Findings::default())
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
    // The reply does not distinguish a new index from a new option.
    let before = match new.may_add_option() {
        true => find(&client, index).await,
        false => Ok(None),
    };
    let changed = client
        .create_index(&index.keyspace, &index.name, &spec)
        .await?;
    let done = effect(changed, new.unique, &before);
    if !new.wait && !new.unique {
        let state = format!(
            "{done}; `{} index list` shows whether it is ready",
            invocation()
        );
        return print_change(output, index, changed, &state, Findings::default());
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
    let omitted = omitted::count(&client, output, &info).await;
    for problem in omitted.iter().filter_map(|it| it.problem(&info)) {
        output.remark(&format!("warning: {problem}"));
    }
    let findings = Findings {
        duplicates: info.duplicates,
        omitted: omitted.into(),
        is_unique: report::is_unique(&info),
    };
    let code = print_change(output, index, changed, &state, findings);
    if let Some(problem) = uniqueness_problem(&info) {
        output.remark(&problem);
    }
    code
}

/// The effect of a creation. `before` is the index from an earlier listing, or the failure of that listing.
fn effect<E>(changed: bool, unique: bool, before: &Result<Option<IndexInfo>, E>) -> &'static str {
    match (changed, unique, before) {
        (false, ..) => "already exists",
        (true, _, Ok(Some(known))) if known.duplicates == 0 => "options updated",
        // The index may have existed with duplicates.
        (true, true, Ok(_)) => "checked for duplicates",
        (true, false, Ok(_)) => "created",
        (true, _, Err(_)) => "created or updated",
    }
}

/// The problems of the existing rows.
#[derive(Default)]
struct Findings {
    duplicates: u64,
    omitted: Vec<OmittedRows>,
    /// Whether the index is unique, so that the omitted rows can be duplicates.
    is_unique: bool,
}

/// Prints the result of a creation or a drop, and returns the exit code.
fn print_change(
    output: Output,
    index: &IndexName,
    changed: bool,
    state: &str,
    findings: Findings,
) -> Result<Code, Failure> {
    let IndexName { keyspace, name } = index;
    let mut shown = json!({"keyspace": keyspace, "name": name, "changed": changed});
    let mut code = Code::Ok;
    for rows in findings.omitted.iter().filter(|it| it.count > 0) {
        shown[rows.field()] = rows.count.into();
        if findings.is_unique {
            code = Code::No;
        }
    }
    if findings.duplicates > 0 {
        shown["duplicates"] = findings.duplicates.into();
        code = Code::No;
    }
    let text = format!("index {} of {keyspace}: {state}\n", name.escape_debug());
    let printed = output.either(&shown, &text);
    code_after_printing(printed.map_err(Failure::afterwards), code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_creation_that_only_adds_an_option_is_not_reported_as_a_new_index() {
        let listed = |duplicates| {
            Ok::<_, ()>(Some(IndexInfo {
                duplicates,
                ..IndexInfo::default()
            }))
        };
        assert_eq!(effect(true, false, &Ok::<_, ()>(None)), "created");
        assert_eq!(effect(true, false, &listed(0)), "options updated");
        assert_eq!(effect(true, true, &listed(0)), "options updated");
        assert_eq!(effect(true, true, &listed(2)), "checked for duplicates");
        assert_eq!(effect(false, true, &listed(0)), "already exists");
    }
}
