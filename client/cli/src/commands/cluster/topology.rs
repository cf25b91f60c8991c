//! `hansa topology`: shows the current topology, compares it with a file, and changes it.
//!
//! The *topology* describes a cluster's regions, nodes and keyspaces, and its *epoch* is its version number. The
//! *target* topology is the current topology with the edits of a file, and with single values overridden on the command line. If a
//! change places shards on other nodes, the cluster copies them in stages while it serves requests (*rebalancing*).
//!
//! A new cluster runs from a topology file on each node. From the first `hansa topology apply` on, the cluster stores
//! the topology itself, in its replicated *configuration*. A *joining* node has started and is waiting to be added to
//! the topology.
//!
//! The cluster validates and commits a change. `hansa topology plan` sends the change as a dry run, so that it is
//! validated exactly as `apply` would validate it. See `docs/operate/topology.md` for usage and
//! `docs/internals/membership.md` for the protocol.
//!
//! Reading order:
//!
//! 1. `args.rs`: the subcommands and their options.
//! 2. This file: the current and target topologies, and the subcommands that print or compare them.
//! 3. `effects.rs` and `preview.rs`: the side effects that a plan reports, and the warnings that precede a change.
//! 4. `apply.rs`: applying a change and rolling it back.
//! 5. `status.rs`: the progress of rebalancing.
//! 6. `keyspaces.rs`: `hansa keyspace create` and `drop`, which are short forms of `apply`.
//! 7. `weak_writes.rs`: waiting for the earlier writes of a keyspace that becomes `strong_only`.

mod apply;
pub(crate) mod args;
mod effects;
pub(crate) mod keyspaces;
mod preview;
mod status;
mod weak_writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write as _};
use std::path::Path;

use hansa_client::admin::{ApplyTopologyRequest, DroppedKeyspace, TopologyMove};
use hansa_client::{Admin, Error, ErrorKind};
use hansa_node::settings::{
    Change, History, KEEP_UNLISTED, NodePool, Procedure, RequestedTopology, SettingsError,
    TopologySpec,
};
use serde_json::{Value as Json, json};

use self::args::{TargetTopologyArgs, TopologyArgs, TopologyCommand};
use self::preview::Preview;
use crate::commands::local::config::wrong;
use crate::connect::described::{described, fleet};
use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::Output;

/// A command's output as JSON and as text, and its exit code.
type CommandOutput = (Json, String, Code);

/// The topologies that the nodes of a cluster are running with.
struct RunningTopology {
    nodes: ReachableNodes,
    /// The responding nodes of version 0.5, which apply a file as it is written, and do not protect tables.
    older: BTreeSet<String>,
    by_node: BTreeMap<String, NodeTopology>,
    /// The nodes that did not report their topology, each with the reason.
    unchecked: BTreeMap<String, String>,
    /// The cluster time of the query.
    now_ms: u64,
}

/// The topology and related state that one node reports.
struct NodeTopology {
    described: TopologySpec,
    pool: NodePool,
    /// The version of the cluster's configuration, or 0 while the node uses its own topology file.
    version: u64,
    may_apply: bool,
    moving: Option<TopologyMove>,
    /// The unreachable nodes that a rebalancing has stopped waiting for.
    absent: Vec<String>,
    store_bytes: u64,
    /// The reason why the disk does not accept writes, or an empty string.
    disk_trouble: String,
    /// The stored format that the node writes, or 0 if it is unknown.
    stored_format: u32,
    dropped: Vec<DroppedKeyspace>,
    /// The bases of topology files. Empty unless the command has a file.
    history: History,
    /// The levels from `hansa tune apply` that differ from those of the topology, by keyspace.
    tuned_levels: BTreeMap<String, String>,
}

pub(crate) async fn run(args: &TopologyArgs) -> Result<Code, Failure> {
    let running = RunningTopology::query(&args.reach);
    let output = Output::new(args.printing.format);
    let (json, text, code) = match &args.command {
        TopologyCommand::Show { .. } => show(&running.await?)?,
        TopologyCommand::Plan(wanted) => {
            let target = TargetTopology::read(wanted)?;
            plan(&target, &target.query(&args.reach).await?).await?
        }
        TopologyCommand::Apply(wanted) => return apply::run(&args.reach, wanted, output).await,
        TopologyCommand::Status => status::status(&running.await?)?,
        TopologyCommand::Back => return apply::back(&args.reach, output).await,
        TopologyCommand::Drift { file } => {
            let (file, running) = (File::read(file)?, running.await?);
            match file.among(&running.newest()?.1.pool) {
                Err(error) if error.awaits_nodes() => {
                    let json = json!({"differing": [], "unchecked": running.unchecked});
                    (json, format!("differs from the file: {error}\n"), Code::No)
                }
                listed => drift(&listed.map_err(wrong)?, &running),
            }
        }
    };
    code_after_printing(output.either(&json, &text), code)
}

/// A topology file. It is read only once, because it may be a pipe. It is kept as text, because it may give a region's nodes as a count
/// (`nodes = 5`) instead of a list. Turning a count into a list requires the cluster's running and joining nodes.
struct File<'a> {
    path: &'a Path,
    text: String,
}

impl File<'_> {
    /// Reads and validates the file before any node is contacted, so that errors refer to lines of the user's file.
    fn read(path: &Path) -> Result<File<'_>, Failure> {
        let text = TopologySpec::text_of(path).map_err(wrong)?;
        match TopologySpec::from_text(path, &text) {
            Err(error) if !error.has_numbers() => Err(wrong(error)),
            _ => Ok(File { path, text }),
        }
    }

    fn among(&self, pool: &NodePool) -> Result<TopologySpec, SettingsError> {
        pool.parse(self.path, &self.text)
    }

    fn source(&self) -> (&Path, &str) {
        (self.path, &self.text)
    }
}

/// The requested topology: the current topology with the edits of a file, and with single values overridden.
struct TargetTopology<'a> {
    file: Option<File<'a>>,
    set: Vec<String>,
    leave: &'a [String],
}

impl TargetTopology<'_> {
    fn read(args: &TargetTopologyArgs) -> Result<TargetTopology<'_>, Failure> {
        let file = args.file.as_deref().map(File::read).transpose()?;
        let mut set = args.set.clone();
        set.extend(file.as_ref().map(|_| KEEP_UNLISTED.to_owned()));
        Ok(TargetTopology {
            file,
            set,
            leave: &args.leave,
        })
    }

    /// The request for this topology. If it gives a region's nodes as a count, the node that receives the request chooses the actual
    /// nodes.
    fn request(&self) -> ApplyTopologyRequest {
        let file = self.file.as_ref().map(|it| it.text.clone());
        let name = self.file.as_ref().and_then(|it| it.path.file_name());
        ApplyTopologyRequest {
            file: file.unwrap_or_default(),
            file_name: name.unwrap_or_default().to_string_lossy().into_owned(),
            set: self.set.clone(),
            leave: self.leave.to_vec(),
            ..ApplyTopologyRequest::default()
        }
    }

    /// Builds the complete target topology, based on one node's report (`its`) of the current topology and of the running and joining
    /// nodes.
    fn at(&self, its: &NodeTopology) -> Result<RequestedTopology, SettingsError> {
        let mut pool = its.pool.clone();
        pool.leaving = self.leave.to_vec();
        let file = self.file.as_ref().map(File::source);
        pool.requested(&its.described, &its.history, file, &self.set)
    }

    /// Queries what [`Self::at`] needs.
    async fn query(&self, reach: &ConnectionOptions) -> Result<RunningTopology, Failure> {
        RunningTopology::query_with(reach, self.file.is_some()).await
    }
}

impl RunningTopology {
    async fn query(reach: &ConnectionOptions) -> Result<RunningTopology, Failure> {
        RunningTopology::query_with(reach, false).await
    }

    async fn query_with(
        reach: &ConnectionOptions,
        history: bool,
    ) -> Result<RunningTopology, Failure> {
        let (nodes, cluster) = ReachableNodes::find(reach).await?;
        let now_ms = cluster.median_status().server_hlc >> 16;
        let answers = nodes
            .query(
                |_| true,
                move |node: Admin| async move { node.topology_with(history).await },
            )
            .await;
        let (mut by_node, mut unchecked) = (BTreeMap::new(), cluster.missing(|_| true, &answers));
        for (node, reply) in answers {
            let Ok(reply) = reply else { continue };
            let keyspaces = reply.keyspaces.iter();
            let tuned = keyspaces.filter(|it| it.default_level != it.topology_level);
            let status = cluster.statuses.iter().find(|it| it.node == node);
            let its = NodeTopology {
                described: described(&reply),
                pool: fleet(&reply),
                version: reply.configuration_version,
                may_apply: reply.may_apply,
                moving: reply.moving.clone(),
                store_bytes: reply.store_bytes,
                disk_trouble: status.map(|it| it.disk_trouble.clone()).unwrap_or_default(),
                stored_format: status.map_or(0, |it| it.stored_format),
                absent: reply.absent.clone(),
                dropped: reply.dropped.clone(),
                history: serde_json::from_str(&reply.history).unwrap_or_default(),
                tuned_levels: tuned
                    .map(|it| (it.name.clone(), it.default_level.clone()))
                    .collect(),
            };
            // Use the reported topology only if its hash equals the hash (`digest`) that the node computed for the topology it runs.
            // The two can differ if the topology has a setting that this command does not know.
            let names = its.described.names();
            if names.is_ok_and(|it| format!("{:032x}", it.digest()) == reply.digest) {
                by_node.insert(node, its);
            } else {
                unchecked.insert(
                    node,
                    "the node's topology cannot be read completely; use the same version of \
                     `hansa` as the node"
                        .to_owned(),
                );
            }
        }
        let older = cluster.statuses.iter();
        let older = older.filter(|it| it.version.starts_with("0.5."));
        Ok(RunningTopology {
            nodes,
            older: older.map(|it| it.node.clone()).collect(),
            by_node,
            unchecked,
            now_ms,
        })
    }

    /// The nodes to which a change is sent. During an upgrade, these are the upgraded nodes, if one has responded.
    fn proposers(&self) -> Vec<&Admin> {
        let upgraded = self.by_node.keys().filter(|it| !self.older.contains(*it));
        let upgraded: Vec<&Admin> = upgraded.filter_map(|it| self.nodes.named(it)).collect();
        match self.older.is_empty() || upgraded.is_empty() {
            true => self.nodes.all(),
            false => upgraded,
        }
    }

    /// The node whose topology is the newest.
    fn newest(&self) -> Result<(&String, &NodeTopology), Failure> {
        let all = self.by_node.iter();
        let newest = all.max_by_key(|(_, it)| (it.version, it.described.topology.epoch));
        newest.ok_or_else(|| Failure::Node(self.gaps("").trim_end().to_owned()))
    }

    /// Finds a node whose topology file differs so much from the newest topology that nodes with the two topologies reject each other.
    /// Returns `None` once the cluster stores the topology itself.
    fn incompatible_node(&self) -> Result<Option<&String>, Failure> {
        let (_, newest) = self.newest()?;
        for (other, theirs) in self.by_node.iter().filter(|_| newest.version == 0) {
            if newest
                .described
                .procedure_to(&theirs.described)
                .map_err(wrong)?
                > Procedure::RollingRestart
            {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// A line for each node that did not report its topology.
    fn gaps(&self, before: &str) -> String {
        lines(
            self.unchecked
                .iter()
                .map(|(node, why)| format!("{before}not checked: {node}: {why}")),
        )
    }
}

fn show(running: &RunningTopology) -> Result<CommandOutput, Failure> {
    let (one, NodeTopology { described, .. }) = running.newest()?;
    if let Some(other) = running.incompatible_node()? {
        return Err(Failure::Node(format!(
            "{other} and {one} are running with different topologies; run `hansa topology drift \
             FILE` to see which nodes need a restart"
        )));
    }
    let file = running.gaps("# ") + &described.to_editable_text().map_err(wrong)?;
    let json = json!({"epoch": described.topology.epoch, "file": file});
    Ok((json, file, Code::Ok))
}

/// The changes, the procedure that they require (such as a rolling restart), and the advice to print for the operator.
type Plan = (Vec<Change>, Procedure, String);

async fn plan(
    target: &TargetTopology<'_>,
    running: &RunningTopology,
) -> Result<CommandOutput, Failure> {
    let (_, newest) = running.newest()?;
    let epoch = newest.described.topology.epoch;
    let may_apply = newest.may_apply && running.incompatible_node()?.is_none();
    let wanted = target.at(newest).map_err(wrong)?;
    let next = newest.described.followed_by(&wanted.spec);
    let dry_run = match &next {
        Ok((_, changes)) if may_apply && !changes.is_empty() => {
            Some(apply::dry_run(running, target).await?)
        }
        _ => None,
    };
    let mut preview = Preview::of(newest, target, &wanted);
    let (changes, procedure, advice) = match (next, dry_run) {
        (Ok((_, changes)), Some(outcome)) => {
            let verdict = verdict(epoch, outcome.as_ref().err());
            preview
                .warnings
                .extend(outcome.unwrap_or_default().warnings);
            match verdict {
                Ok(advice) => {
                    let effects = effects_of(&wanted.spec, &changes, newest, running);
                    (changes, Procedure::Apply, advice + &effects)
                }
                Err(advice) => (changes, Procedure::NewCluster, advice),
            }
        }
        // A node that starts from a file has only the keyspaces that the file lists.
        (Ok((_, changes)), _) if changes.is_empty() && !wanted.kept.is_empty() => {
            (changes, Procedure::Nothing, NOTHING.to_owned())
        }
        _ if newest.version == 0 => {
            let mut listed = wanted.spec.clone();
            listed
                .topology
                .keyspaces
                .retain(|it| !wanted.kept.contains(&it.name));
            listed
                .protections
                .retain(|name, _| !wanted.kept.contains(name));
            plan_restarts(&listed, running)?
        }
        (Ok((_, changes)), _) => (changes, Procedure::Nothing, NOTHING.to_owned()),
        (Err(refused), _) => {
            let changes = newest.described.drift_of(&wanted.spec);
            (
                changes,
                Procedure::NewCluster,
                format!("This change cannot be applied: {refused}."),
            )
        }
    };
    let text = format!(
        "epoch {epoch}\n{}{}{advice}\n{}",
        lines(&changes),
        running.gaps(""),
        preview.text()
    );
    let mut json = json!({"epoch": epoch, "changes": changes, "procedure": procedure, "unchecked": running.unchecked});
    preview.add_to(&mut json);
    Ok((json, text, Code::Ok))
}

/// Turns the cluster's answer to a dry run into advice. Returns `Err` if the change is invalid or not allowed. Returns `Ok` if it is
/// valid, or if the dry run failed for another reason, such as a missing permission.
fn verdict(epoch: u64, rejection: Option<&Error>) -> Result<String, String> {
    let run = format!("run `hansa topology apply --if-epoch {epoch}` with the same arguments.");
    let Some(error) = rejection else {
        return Ok(format!("To do it, {run}"));
    };
    let why = error.message();
    match (error.reason(), error.kind()) {
        (_, ErrorKind::Denied) => Ok(format!(
            "The cluster has not validated this change: {why}.\nTo try it, {run}"
        )),
        ("CHANGE_REFUSED" | "INVALID", _) => Err(format!("This change cannot be applied: {why}.")),
        _ => Ok(format!(
            "This change cannot be applied now: {why}.\nOnce that is resolved, {run}"
        )),
    }
}

/// Describes the consequences of a change. Each line starts with a line break.
fn effects_of(
    wanted: &TopologySpec,
    changes: &[Change],
    newest: &NodeTopology,
    running: &RunningTopology,
) -> String {
    let dropped = changes.iter().filter_map(Change::dropped_keyspace);
    let mut text = String::new();
    // Writing to a String cannot fail.
    for name in dropped {
        let _ = write!(
            text,
            "\nRequests to keyspace `{name}` will be rejected immediately, and its data will be deleted after 24 hours."
        );
    }
    let stored = |node: &str| running.by_node.get(node).map(|it| it.store_bytes);
    let copies = effects::of_copies(&newest.described, wanted, stored);
    let votes = effects::of_votes(&newest.described, wanted);
    for line in copies
        .into_iter()
        .chain(votes)
        .chain(effects::of_zones(wanted))
        .chain(effects::of_shards(wanted))
    {
        let _ = write!(text, "\n{line}");
    }
    text
}

const NOTHING: &str = "Nothing to change.";

/// Plans the remaining changes for nodes that use their own topology files. Some nodes may already have the new file.
fn plan_restarts(wanted: &TopologySpec, running: &RunningTopology) -> Result<Plan, Failure> {
    let (mut changes, mut procedure) = (BTreeSet::new(), Procedure::Nothing);
    for NodeTopology { described, .. } in running.by_node.values() {
        changes.extend(described.changes_to(wanted));
        procedure = procedure.max(described.procedure_to(wanted).map_err(wrong)?);
    }
    let advice = match procedure {
        Procedure::Nothing | Procedure::Apply => NOTHING,
        Procedure::RollingRestart => {
            "To do it, copy this file to every node and restart the nodes one at a time.\n\
             If the cluster uses TLS, a node with a new address needs a new certificate: run \
             `hansa certs create`."
        }
        Procedure::Restart => {
            "To do it, set an epoch in this file that is higher than the running epoch, copy the \
             file to every node, run `hansa config check` on each node, and restart all nodes.\n\
             Nodes with different files reject each other's connections, so strong requests may \
             fail until all nodes have restarted."
        }
        Procedure::NewCluster => {
            "Nodes that already have data will not start with this file.\n\
             To do it, create a backup, start a new cluster with a different cluster_id, and \
             restore the backup into that cluster."
        }
    };
    Ok((changes.into_iter().collect(), procedure, advice.to_owned()))
}

/// `listed` is the topology in the file.
fn drift(listed: &TopologySpec, running: &RunningTopology) -> CommandOutput {
    let mut groups = BTreeMap::<Vec<Change>, Vec<&str>>::new();
    for (node, its) in &running.by_node {
        let changes = match its.version {
            0 => {
                let mut listed = listed.clone();
                listed.inherit_unstated(&its.described);
                its.described.changes_to(&listed)
            }
            _ => its.described.drift_of(&its.described.as_in(listed)),
        };
        groups.entry(changes).or_default().push(node);
    }
    let (mut text, mut differing) = (String::new(), Vec::new());
    // Writing to a String cannot fail.
    for (changes, nodes) in groups {
        if changes.is_empty() {
            let _ = writeln!(text, "matches the file: {}", nodes.join(", "));
        } else {
            let _ = write!(
                text,
                "differs from the file: {}\n{}",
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
