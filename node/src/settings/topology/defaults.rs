//! The level and the replicas of a keyspace that does not state them.
//!
//! A new keyspace gets the safest values that its type and regions allow. Afterwards, only an explicit setting changes them, so neither
//! an upgrade nor a new node does. A keyspace can therefore have weaker values than a new one would get, which `hansa check` reports.

use std::collections::BTreeSet;

use hansa_consistency::request::Level;
use serde::{Deserialize, Serialize};

use super::default_level_from;
use super::names::digest;
use crate::settings::{KeyspaceSettings, RegionSettings, TopologySpec};

/// The name of the level that the core calls strong, in a regional keyspace.
pub(crate) const REGIONAL: &str = "regional";

/// The fewest replicas with which a region keeps serving when one fails.
const TOLERANT_REPLICAS: usize = 3;

/// The settings of a keyspace that the user has chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stated {
    /// `default_level`.
    pub level: bool,
    /// `replicas`.
    pub replicas: bool,
}

impl Stated {
    /// Both settings.
    pub const ALL: Stated = Stated {
        level: true,
        replicas: true,
    };
}

/// The stored form of [`Stated`]: the names of the keyspaces that state each setting.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct StatedByName {
    level: BTreeSet<String>,
    replicas: BTreeSet<String>,
}

impl StatedByName {
    pub(super) fn is_empty(&self) -> bool {
        self.level.is_empty() && self.replicas.is_empty()
    }
}

impl TopologySpec {
    /// Gives the keyspace at this position the values of a new keyspace for the settings that it does not state.
    pub(super) fn choose_defaults(&mut self, at: usize) {
        let keyspace = &self.topology.keyspaces[at];
        let (level, replicas) = (self.new_level(keyspace), self.new_replicas(keyspace));
        self.topology.keyspaces[at].set_unstated(level, replicas);
    }

    /// Gives the keyspaces that exist in `running` their current values for the settings that they do not state.
    pub fn inherit_unstated(&mut self, running: &TopologySpec) {
        for at in 0..self.topology.keyspaces.len() {
            let keyspace = &self.topology.keyspaces[at];
            let Some(current) = running.keyspace(&keyspace.name) else {
                continue;
            };
            // A keyspace that becomes strong-only would reject every write at a weaker default level.
            let is_tightened = keyspace.mixing == "strong_only" && current.mixing != "strong_only";
            let keeps_level = !is_tightened && self.stated_level(keyspace).is_none();
            let level = if keeps_level { current } else { keyspace };
            let (level, before) = (level.default_level.clone(), current.stated);
            let keyspace = &mut self.topology.keyspaces[at];
            keyspace.set_unstated(level, current.replicas);
            keyspace.stated.level |= keeps_level && before.level;
            keyspace.stated.replicas |= before.replicas;
        }
    }

    /// Gives the first `count` keyspaces the values that they had up to stored format 6, for the settings that they do not state.
    pub(crate) fn use_earlier_defaults(&mut self, count: usize) {
        for keyspace in self.topology.keyspaces.iter_mut().take(count) {
            let is_strong = (keyspace.mixing == "strong_only" || keyspace.value_type == "bundle")
                && !self.regional.contains(&keyspace.name);
            let level = match is_strong {
                true => Level::Strong,
                false => Level::Eventual,
            };
            keyspace.set_unstated(level.name().to_owned(), 1);
        }
    }

    /// The count with which [`Self::use_earlier_defaults`] gives this topology a peer's digest, if there is one.
    pub(crate) fn earlier_defaults_with_digest(&self, wanted: &[u8]) -> Option<usize> {
        let mut spec = self.clone();
        (1..=spec.topology.keyspaces.len()).find(|count| {
            spec.use_earlier_defaults(*count);
            digest(&spec).to_be_bytes() == wanted
        })
    }

    /// Lowers the replicas of the keyspace at this position to the number that its regions can hold.
    pub(super) fn fit_replicas(&mut self, at: usize) {
        let most = self.replicas_max(&self.topology.keyspaces[at]);
        let replicas = &mut self.topology.keyspaces[at].replicas;
        *replicas = usize::from(*replicas).min(most) as u16;
    }

    pub(super) fn stated(&self) -> StatedByName {
        let names = |is_stated: fn(Stated) -> bool| {
            let all = self.topology.keyspaces.iter();
            let stating = all.filter(|it| is_stated(it.stated));
            stating.map(|it| it.name.clone()).collect()
        };
        StatedByName {
            level: names(|it| it.level),
            replicas: names(|it| it.replicas),
        }
    }

    pub(super) fn set_stated(&mut self, stated: &StatedByName) {
        for keyspace in &mut self.topology.keyspaces {
            keyspace.stated = Stated {
                level: stated.level.contains(&keyspace.name),
                replicas: stated.replicas.contains(&keyspace.name),
            };
        }
    }

    /// A warning, with the commands that end it, if the keyspace's level is weaker than that of a new keyspace, and the user has not
    /// chosen it. The warning of a parent covers its parts.
    pub(crate) fn weak_level_warning(&self, keyspace: &KeyspaceSettings) -> Option<String> {
        let (name, level) = (&keyspace.name, &keyspace.default_level);
        let safe = self.new_level(keyspace);
        let is_weak = default_level_from(level) < default_level_from(&safe);
        (is_weak && self.parent_name(name) == name).then(|| {
            let set = |it: &KeyspaceSettings| format!(" --set keyspaces.{}.default_level={safe}", it.name);
            let options: String = self.family(keyspace).map(set).collect();
            format!(
                "requests to keyspace `{name}` that name no level run at `{level}`, so they can miss or overwrite finished writes; run \
                 `hansa topology apply{options}`, or keep the level by setting it to `{level}` in the same way"
            )
        })
    }

    /// Like [`Self::weak_level_warning`], for the number of replicas.
    pub(crate) fn few_replicas_warning(&self, keyspace: &KeyspaceSettings) -> Option<String> {
        if keyspace.stated.replicas {
            return None;
        }
        let (name, has, safe) = (
            &keyspace.name,
            keyspace.replicas,
            self.new_replicas(keyspace),
        );
        (has < safe).then(|| {
            format!(
                "keyspace `{name}` has `replicas = {has}`, but its regions have the nodes for {safe}; run `hansa topology apply --set \
                 keyspaces.{name}.replicas={safe} --wait 1h`, or keep the number by setting it to {has} in the same way"
            )
        })
    }

    /// The level that the user has stated for a keyspace, its parent or a part, which must all have the same level.
    fn stated_level<'a>(&'a self, keyspace: &'a KeyspaceSettings) -> Option<&'a str> {
        let stating = self.family(keyspace).find(|it| it.stated.level)?;
        Some(&stating.default_level)
    }

    fn new_level(&self, keyspace: &KeyspaceSettings) -> String {
        let strongest = match keyspace.value_type.as_str() {
            _ if self.regional.contains(&keyspace.name) => REGIONAL,
            "quota" if keyspace.mixing != "strong_only" => Level::Session.name(),
            _ => Level::Strong.name(),
        };
        self.stated_level(keyspace).unwrap_or(strongest).to_owned()
    }

    /// Two replicas must both store every write, so a keyspace gets two only if it would otherwise have a single voting copy.
    fn new_replicas(&self, keyspace: &KeyspaceSettings) -> u16 {
        let read_only = self.protection(&keyspace.name).read_only;
        let voting = keyspace.regions.len().saturating_sub(read_only.len());
        match self.replicas_max(keyspace) {
            TOLERANT_REPLICAS.. => TOLERANT_REPLICAS as u16,
            2 if voting == 1 => 2,
            _ => 1,
        }
    }

    /// The node count of the keyspace's smallest region. A witness counts only if the keyspace has no other region.
    fn replicas_max(&self, keyspace: &KeyspaceSettings) -> usize {
        let regions = self.topology.regions.iter();
        let holding = regions.filter(|it| keyspace.regions.contains(&it.name));
        let size = |it: &RegionSettings| (self.witnesses.contains(&it.name), it.nodes.len());
        holding.map(size).min().map_or(1, |(_, nodes)| nodes)
    }

    /// The name of a part's parent, or else the keyspace's own name.
    fn parent_name<'a>(&'a self, name: &'a str) -> &'a str {
        let protection = self.protections.get(name);
        protection
            .and_then(|it| it.part_of.as_deref())
            .unwrap_or(name)
    }

    /// A parent and its parts, given any one of them.
    fn family<'a>(
        &'a self,
        keyspace: &'a KeyspaceSettings,
    ) -> impl Iterator<Item = &'a KeyspaceSettings> {
        let parent = self.parent_name(&keyspace.name);
        let all = self.topology.keyspaces.iter();
        all.filter(move |it| self.parent_name(&it.name) == parent)
    }
}

impl KeyspaceSettings {
    fn set_unstated(&mut self, level: String, replicas: u16) {
        if !self.stated.level {
            self.default_level = level;
        }
        if !self.stated.replicas {
            self.replicas = replicas;
        }
    }
}

#[cfg(test)]
mod tests;
