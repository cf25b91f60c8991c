//! `hansa audit`: reads and verifies the nodes' audit logs.

use std::path::PathBuf;

use clap::Subcommand;
use hansa_client::admin::AuditRequest;
use hansa_node::audit::{Summary, verify};
use serde_json::json;

use crate::connect::options::{ClusterCommandArgs, ConnectionOptions};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, bytes};

#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Print the audit log of each endpoint in turn, as JSON lines
    #[command(after_help = "Example:\n  hansa audit read --endpoint eu-1:7101 > eu-1/1.log")]
    Read,
    /// Check audit logs for modified or missing lines, without contacting the cluster
    #[command(after_help = "\
Verify the logs of neighboring nodes together. Neighbors record checkpoints of each other's logs, and only these \
checkpoints reveal that a log was truncated or rewritten from scratch. Exits with code 2 if any problem is found.

Example:
  hansa audit verify eu-1 eu-2 eu-3")]
    Verify {
        /// Data directories of nodes, or copies of their `audit` subdirectories
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
        /// Node that was restarted with an empty disk; checkpoints that other nodes recorded before its first line are
        /// ignored
        #[arg(long, value_name = "NODE")]
        replaced: Vec<String>,
    },
}

pub(crate) async fn run(args: &ClusterCommandArgs<AuditCommand>) -> Result<Code, Failure> {
    match &args.command {
        AuditCommand::Read => read(&args.reach).await,
        AuditCommand::Verify { dirs, replaced } => {
            check(Output::new(args.printing.format), dirs, replaced)
        }
    }
}

/// Prints the log of every endpoint that provides it. Afterwards, returns the first failure, if any.
async fn read(reach: &ConnectionOptions) -> Result<Code, Failure> {
    let mut ended = Ok(());
    for endpoint in &reach.endpoints {
        ended = ended.and(read_at(reach, endpoint).await);
    }
    ended.map(|()| Code::Ok)
}

async fn read_at(reach: &ConnectionOptions, endpoint: &str) -> Result<(), Failure> {
    let node = reach.admin(&reach.endpoint(endpoint).1).await?;
    let mut page = node.audit(AuditRequest::default()).await?;
    while !page.lines.is_empty() {
        bytes(&page.lines)?;
        page = node
            .audit(AuditRequest {
                file: page.file,
                offset_bytes: page.offset_bytes,
            })
            .await?;
    }
    Ok(())
}

fn check(output: Output, dirs: &[PathBuf], replaced: &[String]) -> Result<Code, Failure> {
    let verdict = verify(dirs, replaced).map_err(|error| Failure::local(error.to_string()))?;
    let summary = |log: &Summary| {
        let witnessed = match log.witnessed {
            0 => "not witnessed by any other log that was checked".to_owned(),
            line => format!("witnessed by another node's log up to line {line}"),
        };
        format!(
            "{}: lines {} to {}, {witnessed}\n",
            log.node.escape_debug(),
            log.first,
            log.last
        )
    };
    let (last, code) = match verdict.findings.is_empty() {
        true => ("ok: the audit logs are intact".to_owned(), Code::Ok),
        false => (verdict.findings.join("\n"), Code::Usage),
    };
    let logs: String = verdict
        .logs
        .iter()
        .filter(|it| it.first > 0)
        .map(summary)
        .collect();
    code_after_printing(
        output.either(&json!(verdict), &format!("{logs}{last}\n")),
        code,
    )
}
