//! `hansa residency`: summarizes the nodes' signed statements about keyspaces that are restricted to certain regions.
//! In its *statement*, a node declares how much of that data it stores, or has sent, outside the allowed regions. The
//! command can also check a saved report without contacting the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use clap::Subcommand;
use hansa_certs::signed::Signature;
use hansa_certs::{Folder, Kind, dns_name};
use hansa_client::Admin;
use hansa_node::audit::timestamp;
use hansa_node::residency::Statement;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::connect::answered;
use crate::connect::nodes::ReachableNodes;
use crate::connect::options::{ClusterCommandArgs, ConnectionOptions};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::Output;

#[derive(Subcommand, Debug)]
pub(crate) enum ResidencyCommand {
    /// Collect a signed report from every node on the restricted data that it stores and has sent
    #[command(after_help = "\
Exits with code 1 if restricted data is stored in, or was sent to, a region that is not allowed, or if an edge site in \
such a region has not confirmed that it has erased its copy. Otherwise exits with code 6 if a node did not \
respond.

Example:
  hansa residency verify --report report.json")]
    Verify {
        /// Save the signed statements of the nodes to this file, for example for an auditor
        #[arg(long, value_name = "FILE")]
        report: Option<PathBuf>,
    },
    /// Verify a saved report against ca.crt and show its result, without contacting the cluster
    #[command(after_help = "\
Exits with code 2 if the report does not match the nodes' signatures. The other exit codes are the same as for `hansa \
residency verify`.

Example:
  hansa residency check report.json --certs certs")]
    Check {
        /// Report file written by `hansa residency verify` with --report
        report: PathBuf,
    },
}

/// One node's signed statement. A report is a list of these, so it contains only signed data.
#[derive(Serialize, Deserialize)]
struct Signed {
    statement: String,
    /// The certificates that verify the node's signature. They and `signature` are Base64-encoded.
    certificates: Vec<String>,
    signature: String,
}

/// The combined statements of all nodes about one keyspace.
#[derive(Default, Serialize)]
struct KeyspaceSummary {
    regions: Vec<String>,
    records_elsewhere: u64,
    bytes_sent_elsewhere: u64,
    messages_refused: u64,
    /// The nodes that hold or sent data outside the allowed regions, or that disagree about which regions are allowed.
    at_fault: BTreeSet<String>,
    /// The edge sites outside the allowed regions that may store values of the keyspace.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    foreign_sites: BTreeSet<String>,
}

pub(crate) async fn run(args: &ClusterCommandArgs<ResidencyCommand>) -> Result<Code, Failure> {
    let certs = args
        .reach
        .certs
        .as_ref()
        .map(|dir| Folder::read(dir, None))
        .transpose();
    let certs = certs.map_err(|error| Failure::local(error.to_string()))?;
    let report = match &args.command {
        ResidencyCommand::Verify { report } => gather(&args.reach, report.as_deref()).await?,
        ResidencyCommand::Check { .. } if certs.is_none() => {
            return Err(Failure::local(
                "the cluster's CA certificate is required to check a report; pass the directory \
                 that contains ca.crt with --certs",
            ));
        }
        ResidencyCommand::Check { report } => {
            let text = fs::read_to_string(report).map_err(|it| wrong(report, it))?;
            serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|it| {
                wrong(
                    report,
                    format!("the file is not a valid residency report: {it}"),
                )
            })?
        }
    };
    let statements: Result<Vec<_>, _> = report
        .iter()
        .map(|it: &Signed| it.open(certs.as_ref()))
        .collect();
    let statements = statements.map_err(Failure::local)?;
    judge(Output::new(args.printing.format), &statements)
}

fn wrong(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::local(format!("{}: {why}", path.display()))
}

async fn gather(reach: &ConnectionOptions, path: Option<&Path>) -> Result<Vec<Signed>, Failure> {
    let ((nodes, _), challenge) = (ReachableNodes::find(reach).await?, rand::random());
    let answers = nodes
        .query(
            |_| true,
            |node: Admin| async move { node.residency(challenge).await },
        )
        .await;
    let report = answered(answers.into_iter().collect())?
        .into_iter()
        .map(|it| Signed {
            statement: it.statement,
            certificates: it.certificates.iter().map(|it| BASE64.encode(it)).collect(),
            signature: BASE64.encode(it.signature),
        });
    let report: Vec<Signed> = report.collect();
    if let Some(path) = path {
        fs::write(path, format!("{:#}\n", json!(report))).map_err(|it| wrong(path, it))?;
    }
    Ok(report)
}

impl Signed {
    /// Parses the statement. If certificates are given, also verifies the node's signature.
    fn open(&self, certs: Option<&Folder>) -> Result<Statement, String> {
        let said: Statement = serde_json::from_str(&self.statement)
            .map_err(|it| format!("the report contains a malformed statement: {it}"))?;
        let verify = |certs| {
            let bytes = |text| BASE64.decode(text).map_err(|it| it.to_string());
            let signature = Signature {
                certificates: self
                    .certificates
                    .iter()
                    .map(bytes)
                    .collect::<Result<_, _>>()?,
                bytes: bytes(&self.signature)?,
            };
            let node = dns_name(Kind::Node, &said.node, &said.cluster);
            signature.verify(&self.statement, &node, Duration::from_secs(said.at), certs)
        };
        certs.map_or(Ok(()), verify).map_err(|why| {
            format!(
                "cannot verify the signed statement of node {:?}: {why}",
                said.node
            )
        })?;
        Ok(said)
    }
}

fn sums(statements: &[Statement]) -> BTreeMap<&String, KeyspaceSummary> {
    let mut sums = BTreeMap::new();
    for (name, it) in statements.iter().flat_map(|it| &it.keyspaces) {
        sums.entry(name).or_insert_with(|| KeyspaceSummary {
            regions: it.regions.clone(),
            ..KeyspaceSummary::default()
        });
    }
    for (name, sum) in &mut sums {
        let foreign = statements
            .iter()
            .filter_map(|it| it.foreign_sites.get(*name));
        sum.foreign_sites.extend(foreign.flatten().cloned());
        for said in statements {
            let Some(it) = said
                .keyspaces
                .get(*name)
                .filter(|it| it.regions == sum.regions)
            else {
                sum.at_fault.insert(said.node.clone());
                continue;
            };
            let abroad = it
                .sent_bytes
                .iter()
                .filter(|(to, _)| !sum.regions.contains(to));
            let sent: u64 = abroad.map(|(_, bytes)| bytes).sum();
            sum.records_elsewhere += it.foreign_records;
            sum.bytes_sent_elsewhere += sent;
            sum.messages_refused += it.refused;
            sum.at_fault
                .extend((sent > 0 || it.foreign_records > 0).then(|| said.node.clone()));
        }
    }
    sums
}

fn judge(output: Output, statements: &[Statement]) -> Result<Code, Failure> {
    let is_of = |first: &&Statement| {
        statements
            .iter()
            .all(|it| it.cluster == first.cluster && it.challenge == first.challenge)
    };
    let first = statements.first().filter(is_of);
    let first = first.ok_or_else(|| {
        Failure::local(
            "invalid report: it must contain statements that all come from the same cluster and \
             the same run of `hansa residency verify`",
        )
    })?;
    let all: BTreeSet<&str> = statements
        .iter()
        .flat_map(|it| &it.nodes)
        .map(String::as_str)
        .collect();
    let missing: Vec<&str> = all
        .iter()
        .copied()
        .filter(|node| statements.iter().all(|it| it.node != *node))
        .collect();
    let (sums, at, mut text) = (sums(statements), timestamp(first.at), String::new());
    for (name, sum) in &sums {
        let (regions, records, bytes) = (
            sum.regions.join(", "),
            sum.records_elsewhere,
            sum.bytes_sent_elsewhere,
        );
        text += &format!(
            "{name}  restricted to {regions}  outside the allowed regions: {records} records, \
             {bytes} bytes sent\n"
        );
        text.extend(sum.at_fault.iter().map(|node| {
            format!(
                "  {node} stores or has sent data outside the allowed regions, or has a different \
                 residency rule\n"
            )
        }));
        text.extend(sum.foreign_sites.iter().map(|site| {
            format!(
                "  site {site} is outside the allowed regions, and has not confirmed that it has \
                 erased its copy\n"
            )
        }));
    }
    text.extend(sums.is_empty().then_some("no keyspace is restricted\n"));
    text += &format!(
        "{} of {} nodes of cluster {} responded at {at}\n",
        all.len() - missing.len(),
        all.len(),
        first.cluster
    );
    text.extend(
        missing
            .iter()
            .map(|node| format!("  {node} did not respond\n")),
    );
    let code = match (
        sums.values()
            .all(|it| it.at_fault.is_empty() && it.foreign_sites.is_empty()),
        missing.is_empty(),
    ) {
        (false, _) => Code::No,
        (true, false) => Code::Applied,
        (true, true) => Code::Ok,
    };
    let json =
        json!({"cluster_id": first.cluster, "at": at, "keyspaces": sums, "missing": missing});
    code_after_printing(output.either(&json, &text), code)
}
