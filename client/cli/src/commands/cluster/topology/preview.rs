//! The warnings about a topology change, which `hansa topology plan` shows, and which the other commands show before they send the change.
//!
//! A file replaces the whole topology, so an old file undoes every change since it was written.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};

use hansa_dynamodb::admin::CATALOG_KEYSPACE;
use hansa_node::settings::{Change, RequestedTopology};
use serde_json::{Value as Json, json};

use super::{NodeTopology, RunningTopology, TargetTopology, lines};
use crate::terminal::exit::Failure;
use crate::terminal::output::ask;

#[derive(Default)]
pub(super) struct Preview {
    /// The keyspaces that stay although the file does not list them.
    kept: Vec<String>,
    /// The keyspaces that are dropped although the command does not name them.
    omitted: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl RunningTopology {
    /// The keyspaces that DynamoDB tables use, according to the nodes that serve that API.
    pub(super) fn table_keyspaces(&self) -> Vec<String> {
        let reported = self.by_node.values().flat_map(|it| &it.table_keyspaces);
        let used: BTreeSet<&String> = reported.collect();
        // The nodes report the catalog even if it is empty.
        match used.len() {
            0 | 1 => Vec::new(),
            _ => used.into_iter().cloned().collect(),
        }
    }

    /// Fails if the change must keep an unlisted keyspace, but could reach a node that cannot do so.
    pub(super) fn check_can_keep(&self, target: &TargetTopology<'_>) -> Result<(), Failure> {
        if !self.has_older_node {
            return Ok(());
        }
        let (_, current) = self.newest()?;
        let wanted = target.at(current, &self.table_keyspaces());
        match wanted.map(|it| it.kept).unwrap_or_default() {
            kept if !kept.is_empty() => Err(Failure::local(format!(
                "the file does not list {}, and nodes before version 0.5.0 cannot keep unlisted keyspaces; nothing was changed. \
                 Upgrade all nodes, or apply a file that lists every keyspace",
                kept.join(", ")
            ))),
            _ => Ok(()),
        }
    }
}

impl Preview {
    pub(super) fn of(
        running: &RunningTopology,
        target: &TargetTopology<'_>,
        wanted: &RequestedTopology,
    ) -> Result<Preview, Failure> {
        let (_, current) = running.newest()?;
        let changes = current.described.drift_of(&wanted.spec);
        let mut warnings = match target.file {
            Some(_) => of_file(current, target, wanted, &changes),
            None => Vec::new(),
        };
        for (name, level) in &current.tuned_levels {
            let path = format!("keyspaces.{name}.default_level");
            if changes.iter().any(|it| it.path() == path) {
                warnings.push(format!(
                    "the default level of keyspace `{name}` stays `{level}`, which `hansa tune apply` has set; to use the level of the \
                     topology, run `hansa tune apply {name} topology --yes`"
                ));
            }
        }
        let mut used = BTreeSet::from_iter(running.table_keyspaces());
        // The catalog is known by its name, even if no node serves the DynamoDB API now.
        if current.described.has_keyspace(CATALOG_KEYSPACE) {
            used.insert(CATALOG_KEYSPACE.to_owned());
        }
        if let Ok(names) = wanted.spec.names() {
            warnings.extend(names.table_warnings(used.iter().map(String::as_str)));
        }
        Ok(Preview {
            kept: wanted.kept.clone(),
            omitted: wanted.omitted.clone(),
            warnings,
        })
    }

    pub(super) fn text(&self) -> String {
        let kept = (!self.kept.is_empty()).then(|| {
            format!(
                "These keyspaces stay, although the file does not list them: {}.",
                self.kept.join(", ")
            )
        });
        lines(kept) + &lines(self.warnings.iter().map(|it| format!("Warning: {it}")))
    }

    pub(super) fn add_to(&self, json: &mut Json) {
        for (field, list) in [("kept", &self.kept), ("warnings", &self.warnings)] {
            if !list.is_empty() {
                json[field] = json!(list);
            }
        }
    }

    /// Asks the operator at a terminal whether to drop the omitted keyspaces. Returns whether it has asked.
    pub(super) fn confirm_drops(&self) -> Result<bool, Failure> {
        if self.omitted.is_empty() || !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return Ok(false);
        }
        let names = self.omitted.join(", ");
        let question = format!("Drop these keyspaces: {names}? Type `yes` to continue: ");
        match ask(&question)?.trim() {
            "yes" => Ok(true),
            _ => Err(Failure::local(format!(
                "the drop was not confirmed, so nothing was changed; to keep {names}, add --keep-unlisted-keyspaces"
            ))),
        }
    }
}

/// The warnings about changes that a file may make only because it is old.
fn of_file(
    current: &NodeTopology,
    target: &TargetTopology<'_>,
    wanted: &RequestedTopology,
    changes: &[Change],
) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in &wanted.omitted {
        warnings.push(format!(
            "the file does not list keyspace `{name}`, so the change drops it; to keep it, add `keep_unlisted_keyspaces = true` at the \
             top of the file"
        ));
    }
    let (old, new) = (&current.described.topology, &wanted.spec.topology);
    let staying: BTreeSet<&String> = new
        .regions
        .iter()
        .flat_map(|it| &it.nodes)
        .map(|it| &it.name)
        .collect();
    for region in &old.regions {
        for node in region.nodes.iter().map(|it| &it.name) {
            let removals = [
                format!("nodes.{node}=none"),
                format!("regions.{}=none", region.name),
                format!("regions.{}.nodes=", region.name),
            ];
            let is_removal = |it: &String| removals.iter().any(|start| it.starts_with(start));
            let is_named = target.leave.contains(node) || target.set.iter().any(is_removal);
            if !staying.contains(node) && !is_named {
                warnings.push(format!("the file does not list node `{node}`, so the change removes it from the cluster"));
            }
        }
    }
    if current.moving.is_some() && changes.iter().any(Change::moves_data) {
        warnings.push("the file does not have the placement of the rebalancing in progress, so the change can roll it back".to_owned());
    }
    let is_explained = |change: &Change| {
        let assignment = format!("{}=", change.path());
        target.set.iter().any(|it| it.starts_with(&assignment))
            || change.dropped_keyspace().is_some()
    };
    let others = changes.iter().filter(|it| !is_explained(it));
    let changes: Vec<String> = others.map(|it| format!("\n  {it}")).collect();
    if new.epoch < old.epoch && !changes.is_empty() {
        warnings.push(format!(
            "the file has epoch {}, but the cluster is at epoch {}, so these changes may undo later changes:{}",
            new.epoch,
            old.epoch,
            changes.concat()
        ));
    }
    warnings
}
