//! The topology that an operator requests: the running topology with the edits of a file, and with single values overridden.
//!
//! A file's *edits* are its differences from its base (`history.rs`). A keyspace that the file does not list always stays.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::history::History;
use super::tree;
use crate::settings::{Change, KeyspaceSettings, NodePool, Problem, SettingsError, TopologySpec};

/// The override without which a node of stored format 6 drops the keyspaces that a file does not list. Other nodes ignore it.
pub const KEEP_UNLISTED: &str = "keep_unlisted_keyspaces=true";

/// The start of the override that undoes the drop of the keyspace whose name follows. A node of stored format 6 rejects it, whereas it
/// would ignore a new field of the request and report success.
pub const UNDROP: &str = "undrop=";

/// The result of [`NodePool::requested`].
#[derive(Clone, Debug)]
pub struct RequestedTopology {
    /// The complete topology.
    pub spec: TopologySpec,
    /// The file's name, and its contents with the values of its base for the settings that it does not state.
    pub file: Option<(String, TopologySpec)>,
    /// The keyspaces that stay although the file does not list them.
    pub kept: Vec<String>,
    /// The changes that the cluster has had since the file's base, and that stay although the file lacks them.
    pub later: Vec<Change>,
}

impl From<TopologySpec> for RequestedTopology {
    fn from(spec: TopologySpec) -> RequestedTopology {
        RequestedTopology {
            spec,
            file: None,
            kept: Vec::new(),
            later: Vec::new(),
        }
    }
}

impl NodePool {
    /// Makes the edits of a file, given by its path and text, in `running`, and then applies the overrides `set`.
    ///
    /// # Errors
    /// [`SettingsError`] if the file, an override or the result is invalid, or if the file's edits cannot be told from later changes.
    pub fn requested(
        &self,
        running: &TopologySpec,
        history: &History,
        file: Option<(&Path, &str)>,
        set: &[String],
    ) -> Result<RequestedTopology, SettingsError> {
        let mut wanted = match file {
            Some((path, text)) => {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                running.edited_by(&name, &self.parse(path, text)?, history)?
            }
            None => running.clone().into(),
        };
        let is_value = |it: &&String| *it != KEEP_UNLISTED && !it.starts_with(UNDROP);
        let set: Vec<String> = set.iter().filter(is_value).cloned().collect();
        let merged = &wanted.spec;
        let spec = self.with_values(merged, &set).map_err(|error| {
            let problems = merged.problems().into_iter();
            let conflicts = problems.map(|it| merged.conflict(it, &wanted.kept));
            SettingsError::none_of(conflicts.collect())
                .err()
                .unwrap_or(error)
        })?;
        let overridden = merged.drift_of(&spec);
        let is_overridden = |later: &Change| overridden.iter().any(|it| it.path() == later.path());
        wanted.later.retain(|it| !is_overridden(it));
        wanted.kept.retain(|it| spec.has_keyspace(it));
        Ok(RequestedTopology { spec, ..wanted })
    }
}

impl TopologySpec {
    /// Whether the topology lists this keyspace.
    pub fn has_keyspace(&self, name: &str) -> bool {
        self.keyspace(name).is_some()
    }

    /// The settings of a keyspace.
    pub fn keyspace(&self, name: &str) -> Option<&KeyspaceSettings> {
        self.topology.keyspaces.iter().find(|it| it.name == name)
    }

    /// This topology as a node's file describes it: with the file's settings, and with the keyspaces that the file does not list.
    pub fn as_in(&self, file: &TopologySpec) -> TopologySpec {
        let mut whole = file.clone();
        whole.inherit_unstated(self);
        for name in self.unlisted_in(file) {
            whole.copy_keyspace(self, &name);
        }
        whole
    }

    fn unlisted_in(&self, file: &TopologySpec) -> Vec<String> {
        let names = self.topology.keyspaces.iter().map(|it| &it.name);
        names.filter(|it| !file.has_keyspace(it)).cloned().collect()
    }

    /// Makes the edits of `file` in this topology, unless they may be accidental. The result is not validated.
    fn edited_by(
        &self,
        name: &str,
        file: &TopologySpec,
        history: &History,
    ) -> Result<RequestedTopology, Problem> {
        let (epoch, now) = (file.topology.epoch, self.topology.epoch);
        let base = history.base(self, name, epoch);
        let has_base = base.is_some();
        let wanted = self.merged(name, file, base.unwrap_or_else(|| tree::of(self)), history)?;
        self.check_is_complete(file, &wanted.spec)?;
        let (doubtful, why) = match history.file_name(epoch).filter(|it| *it != name) {
            // This file may be a later version of the other file, or the original from which that file was copied.
            Some(other) => {
                let mut doubtful = self.changes_besides_additions(&wanted.spec, history);
                if let Some(original) = history.topology_at(self, epoch) {
                    let own = self.drift_of(&self.merged(name, file, original, history)?.spec);
                    doubtful.retain(|it| !own.contains(it));
                }
                let why = format!(
                    "the file lacks edits that were applied from {other:?}, and would undo them"
                );
                (doubtful, why)
            }
            None if has_base => return Ok(wanted),
            None => (
                self.changes_besides_additions(&wanted.spec, history),
                format!(
                    "the cluster is at epoch {now} and has no record of epoch {epoch}, so it cannot tell whether these differences are \
                     edits or would undo later changes"
                ),
            ),
        };
        if doubtful.is_empty() {
            return Ok(wanted);
        }
        let doubtful: Vec<String> = doubtful.iter().map(Change::to_string).collect();
        Err(Problem::new(
            "epoch",
            format!("{why}: {}", doubtful.join("; ")),
            format!(
                "nothing was changed. Copy the values that you want to keep from `hansa topology show`, and set `epoch = {now}` to confirm \
                 the remaining differences"
            ),
        ))
    }

    /// Rejects a file that removes nodes and may be truncated. A complete file lists the first keyspace, after the nodes.
    fn check_is_complete(&self, file: &TopologySpec, next: &TopologySpec) -> Result<(), Problem> {
        let first = self.topology.keyspaces.first();
        let missing = first.filter(|it| !file.has_keyspace(&it.name));
        match missing.zip(self.paths().difference(&next.paths()).next()) {
            None => Ok(()),
            Some((first, removed)) => Err(Problem::new(
                "keyspaces",
                format!(
                    "the file would remove {removed}, and lacks the first keyspace `{}`, so it may be truncated",
                    first.name
                ),
                "nothing was changed; use the complete file",
            )),
        }
    }

    /// Makes the edits between `base` and `file` in this topology.
    fn merged(
        &self,
        name: &str,
        file: &TopologySpec,
        mut base: Value,
        history: &History,
    ) -> Result<RequestedTopology, Problem> {
        let (epoch, current) = (file.topology.epoch, tree::of(self));
        let (as_written, mut file) = (self.as_in(file), file.clone());
        // If the file starts to list an existing keyspace, all its differences from that keyspace are edits.
        for name in self.topology.keyspaces.iter().map(|it| &it.name) {
            if base["keyspaces"][name].is_null() {
                base["keyspaces"][name] = current["keyspaces"][name].clone();
            }
        }
        // A purged keyspace has no data left, so a file that lists it creates it again.
        if let Some(keyspaces) = base["keyspaces"].as_object_mut() {
            keyspaces.retain(|name, _| self.has_keyspace(name) || history.dropped.contains(name));
        }
        file.inherit_unstated(&tree::topology(&base, epoch)?);
        let (kept, mut edited) = (self.unlisted_in(&file), tree::of(&file));
        for name in &kept {
            edited["keyspaces"][name] = base["keyspaces"][name].clone();
        }
        let merged = tree::topology(&tree::merge(&base, &edited, &current), epoch)?;
        let mut spec = merged.in_order_of(self).in_order_of(&as_written);
        for at in 0..spec.topology.keyspaces.len() {
            let name = spec.topology.keyspaces[at].name.clone();
            let stating = as_written.keyspace(&name);
            spec.topology.keyspaces[at].stated = stating.map(|it| it.stated).unwrap_or_default();
            spec.leave_missing_regions(at);
        }
        let mut later = as_written.drift_of(&spec);
        later.retain(|it| !kept.iter().any(|name| it.is_of_keyspace(name)));
        Ok(RequestedTopology {
            spec,
            file: Some((name.to_owned(), file)),
            kept,
            later,
        })
    }

    /// The changes to `next`, except for new regions, new keyspaces, and nodes that the cluster has never had.
    fn changes_besides_additions(&self, next: &TopologySpec, history: &History) -> Vec<Change> {
        let mut in_old_regions = next.clone();
        for keyspace in &mut in_old_regions.topology.keyspaces {
            keyspace.regions.retain(|it| self.has_region(it));
        }
        let mut new_paths = &next.paths() - &self.paths();
        for name in &history.known_nodes {
            new_paths.remove(&format!("nodes.{name}"));
        }
        let mut changes = self.drift_of(&in_old_regions);
        changes.retain(|it| !new_paths.contains(it.path()));
        changes
    }

    /// The paths of the regions, nodes and keyspaces, as a [`Change`] has them.
    fn paths(&self) -> BTreeSet<String> {
        let all = &self.topology;
        let regions = all.regions.iter().map(|it| format!("regions.{}", it.name));
        let nodes = all.nodes().map(|(_, it)| format!("nodes.{}", it.name));
        let keyspaces = all.keyspaces.iter();
        let keyspaces = keyspaces.map(|it| format!("keyspaces.{}", it.name));
        regions.chain(nodes).chain(keyspaces).collect()
    }

    fn has_region(&self, name: &str) -> bool {
        self.topology.regions.iter().any(|it| it.name == name)
    }

    /// Appends a keyspace of `running`, without the regions that this topology lacks.
    pub(super) fn copy_keyspace(&mut self, running: &TopologySpec, name: &str) {
        let Some(keyspace) = running.keyspace(name) else {
            return;
        };
        self.topology.keyspaces.push(keyspace.clone());
        self.regional.extend(running.regional.get(name).cloned());
        let protection = running.protection(name);
        self.protections.insert(name.to_owned(), protection);
        self.leave_missing_regions(self.topology.keyspaces.len() - 1);
    }

    /// Removes the regions that this topology lacks from the keyspace at this position.
    fn leave_missing_regions(&mut self, at: usize) {
        let mut keyspace = self.topology.keyspaces[at].clone();
        keyspace.regions.retain(|it| self.has_region(it));
        let (name, read_only) = (
            keyspace.name.clone(),
            self.protection(&keyspace.name).read_only,
        );
        self.topology.keyspaces[at] = keyspace;
        self.set_read_only(&name, &read_only);
    }

    /// Explains a problem of this merged topology. The file was valid, so its edits conflict with something that it lacks.
    fn conflict(&self, problem: Problem, kept: &[String]) -> Problem {
        let keyspace = self.keyspace_of(&problem.field).map(|(name, _)| name);
        let field = keyspace.map_or("topology".to_owned(), |it| format!("keyspaces.{it}"));
        match keyspace.is_some_and(|name| kept.iter().any(|it| it == name)) {
            true => Problem::new(
                field,
                format!("the unlisted keyspace cannot be kept: {}", problem.what),
                "list the keyspace in the file with settings that fit, or drop it first",
            ),
            false => Problem::new(
                field,
                format!(
                    "the file's edits conflict with a later change of the cluster: {}",
                    problem.what
                ),
                "make the edits again in the output of `hansa topology show`",
            ),
        }
    }
}

#[cfg(test)]
mod tests;
