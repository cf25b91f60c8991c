//! `hansa topology`: the topology that runs, and how a file differs from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write as _};
use std::path::Path;

use hansa_client::Admin;
use hansa_node::settings::{Change, Described, Procedure};
use serde_json::{Value as Json, json};

use crate::args::{Reach, TopologyArgs, TopologyCommand};
use crate::backup::nodes::Nodes;
use crate::described::described;
use crate::exit::{Code, Failure, told};
use crate::output::Output;

/// What a command prints, as JSON and as text, and how it ends.
type Shown = (Json, String, Code);

/// What the nodes of a cluster run with: each has read a file of its own.
struct Running {
    by_node: BTreeMap<String, Described>,
    /// Nodes that did not tell, and why.
    unchecked: BTreeMap<String, String>,
}

/// Runs one command.
pub(crate) async fn run(args: &TopologyArgs) -> Result<Code, Failure> {
    let running = Running::ask(&args.reach);
    let (json, text, code) = match &args.command {
        TopologyCommand::Show => show(&running.await?)?,
        TopologyCommand::Plan { file } => plan(&read(file)?, &running.await?)?,
        TopologyCommand::Drift { file } => drift(&read(file)?, &running.await?),
    };
    told(Output::new(args.printing.format).either(&json, &text), code)
}

fn read(file: &Path) -> Result<Described, Failure> {
    Described::read(file).map_err(wrong)
}

impl Running {
    async fn ask(reach: &Reach) -> Result<Running, Failure> {
        let (nodes, cluster) = Nodes::find(reach).await?;
        let answers = nodes
            .ask(|_| true, |node: Admin| async move { node.topology().await })
            .await;
        let (mut by_node, mut unchecked) = (BTreeMap::new(), cluster.missing(|_| true, &answers));
        for (node, reply) in answers {
            let Ok(reply) = reply else { continue };
            let its = described(&reply);
            // Nodes of 0.1.0 sort the regions of a keyspace, and would refuse a file that has them so.
            if its
                .names()
                .is_ok_and(|it| format!("{:032x}", it.digest()) == reply.digest)
            {
                by_node.insert(node, its);
            } else {
                unchecked.insert(
                    node,
                    "it does not tell all of its file: give it the version of this command"
                        .to_owned(),
                );
            }
        }
        Ok(Running { by_node, unchecked })
    }

    /// The node whose topology is the newest.
    fn newest(&self) -> Result<(&String, &Described), Failure> {
        let newest = self.by_node.iter().max_by_key(|(_, it)| it.topology.epoch);
        newest.ok_or_else(|| Failure::Node(self.gaps("").trim_end().to_owned()))
    }

    /// A line for each node that did not tell.
    fn gaps(&self, before: &str) -> String {
        lines(
            self.unchecked
                .iter()
                .map(|(node, why)| format!("{before}not checked: {node}: {why}")),
        )
    }
}

fn show(running: &Running) -> Result<Shown, Failure> {
    let (one, its) = running.newest()?;
    for (other, theirs) in &running.by_node {
        if its.procedure_to(theirs).map_err(wrong)? > Procedure::RollingRestart {
            return Err(Failure::Node(format!(
                "{other} and {one} run with different topologies: `hansa topology drift FILE` says which nodes to restart"
            )));
        }
    }
    let file = running.gaps("# ") + &its.topology.to_text_with(&its.protections).map_err(wrong)?;
    Ok((
        json!({"epoch": its.topology.epoch, "file": file}),
        file,
        Code::Ok,
    ))
}

/// What is left to do at any node: some may have the file already.
fn plan(wanted: &Described, running: &Running) -> Result<Shown, Failure> {
    let epoch = running.newest()?.1.topology.epoch;
    let (mut changes, mut procedure) = (BTreeSet::new(), Procedure::Nothing);
    for its in running.by_node.values() {
        changes.extend(its.changes_to(wanted));
        procedure = procedure.max(its.procedure_to(wanted).map_err(wrong)?);
    }
    let advice = match procedure {
        Procedure::Nothing => "Nothing to change.",
        Procedure::RollingRestart => {
            "To do it: give every node this file, and restart them one by one.\n\
            With TLS a new address needs a certificate: `hansa certs create`."
        }
        Procedure::Restart => {
            "To do it: give every node this file, with a higher epoch than runs, try `hansa config check` there, and restart them all.\n\
            Nodes with different files refuse each other, so `strong` may fail meanwhile."
        }
        Procedure::NewCluster => {
            "Nodes with data refuse to start with this file.\nTo do it: back up, start a cluster with a new cluster_id, restore."
        }
    };
    let text = format!(
        "epoch {epoch}\n{}{}{advice}\n",
        lines(&changes),
        running.gaps("")
    );
    let json = json!({"epoch": epoch, "changes": changes, "procedure": procedure, "unchecked": running.unchecked});
    Ok((json, text, Code::Ok))
}

fn drift(wanted: &Described, running: &Running) -> Shown {
    let mut groups = BTreeMap::<Vec<Change>, Vec<&str>>::new();
    for (node, its) in &running.by_node {
        groups.entry(its.changes_to(wanted)).or_default().push(node);
    }
    let (mut text, mut differing) = (String::new(), Vec::new());
    // Writing to a String can not fail.
    for (changes, nodes) in groups {
        if changes.is_empty() {
            let _ = writeln!(text, "as the file: {}", nodes.join(", "));
        } else {
            let _ = write!(
                text,
                "not as the file: {}\n{}",
                nodes.join(", "),
                lines(&changes)
            );
            differing.push(json!({"nodes": nodes, "changes": changes}));
        }
    }
    text += &running.gaps("");
    let code = match (differing.is_empty(), running.unchecked.is_empty()) {
        (false, _) => Code::No,
        (true, false) => Code::UNCHECKED,
        (true, true) => Code::Ok,
    };
    (
        json!({"differing": differing, "unchecked": running.unchecked}),
        text,
        code,
    )
}

fn lines(each: impl IntoIterator<Item = impl Display>) -> String {
    each.into_iter().map(|it| it.to_string() + "\n").collect()
}

fn wrong(error: impl Display) -> Failure {
    Failure::local(error.to_string())
}
