//! Dropped keyspaces, which the topology no longer lists.
//!
//! A dropped keyspace keeps its number, by which stored data refers to it. Its replicas also keep its data until it is *purged*. Until
//! then, the drop can be undone, and no other keyspace can have its name.
//!
//! A number is never reused, because cursors, stopped nodes and old disks may still refer to it. To keep the configuration small, only the
//! most recently purged keyspaces keep their names and settings. Each of the others is reduced to a *placeholder*, which has only the
//! number, type and shard count. The core requires that those never change.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use hansa_consistency::request::Level;
use hansa_consistency::topology::Mixing;
use serde::{Deserialize, Serialize};

use super::defaults::Stated;
use super::mixing_name;
use crate::limits::{DROPPED_KEPT_FOR, KEYSPACES_MAX, NAME_BYTES_MAX};
use crate::settings::{ChangeRefused, KEYS_TYPE, KeyspaceSettings, Protection, TopologySpec};

/// How many purged keyspaces keep their names and settings.
const PURGED_NAMES_KEPT: usize = KEYSPACES_MAX;

/// A dropped keyspace, with the settings that it had.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Keyspace {
    number: usize,
    settings: KeyspaceSettings,
    restricted: bool,
    encrypted_by: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    read_only: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_regional: bool,
    /// When the keyspace is due to be purged, in Unix milliseconds. `None` once it is purged.
    kept_until_ms: Option<u64>,
    /// The topology epoch in which the keyspace was purged, if it was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    purged_in_epoch: Option<u64>,
}

impl Keyspace {
    fn placeholder(number: usize, value_type: String, shards: u16) -> Keyspace {
        Keyspace {
            number,
            settings: KeyspaceSettings {
                name: String::new(),
                value_type,
                regions: Vec::new(),
                replicas: 1,
                shards,
                default_level: Level::Eventual.name().to_owned(),
                mixing: mixing_name(Mixing::StrongWins).to_owned(),
                ttl: None,
                stated: Stated::default(),
            },
            restricted: false,
            encrypted_by: None,
            read_only: BTreeSet::new(),
            is_regional: false,
            kept_until_ms: None,
            purged_in_epoch: None,
        }
    }

    fn is_placeholder(&self) -> bool {
        self.settings.name.is_empty()
    }

    fn is_kept_as(&self, name: &str) -> bool {
        self.kept_until_ms.is_some() && self.settings.name == name
    }

    fn protection(&self) -> Option<(String, Protection)> {
        let protection = Protection {
            restricted: self.restricted,
            encrypted_by: self.encrypted_by.clone(),
            ..Protection::default()
        };
        (protection != Protection::default()).then(|| (self.settings.name.clone(), protection))
    }
}

/// A dropped keyspace as the configuration stores it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredKeyspace {
    /// The number, type and shard count.
    Placeholder(usize, String, u16),
    Named(Box<Keyspace>),
}

/// All dropped keyspaces, in the order of their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<StoredKeyspace>", into = "Vec<StoredKeyspace>")]
pub(super) struct Dropped(Vec<Keyspace>);

impl From<Vec<StoredKeyspace>> for Dropped {
    fn from(stored: Vec<StoredKeyspace>) -> Dropped {
        let load = |it: StoredKeyspace| match it {
            StoredKeyspace::Placeholder(number, value_type, shards) => {
                Keyspace::placeholder(number, value_type, shards)
            }
            StoredKeyspace::Named(keyspace) => *keyspace,
        };
        Dropped(stored.into_iter().map(load).collect())
    }
}

impl From<Dropped> for Vec<StoredKeyspace> {
    fn from(dropped: Dropped) -> Vec<StoredKeyspace> {
        let store = |it: Keyspace| match it.is_placeholder() {
            true => {
                StoredKeyspace::Placeholder(it.number, it.settings.value_type, it.settings.shards)
            }
            false => StoredKeyspace::Named(Box::new(it)),
        };
        dropped.0.into_iter().map(store).collect()
    }
}

impl Dropped {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the keyspace with this number is dropped.
    pub(super) fn has(&self, number: usize) -> bool {
        self.get(number).is_some()
    }

    fn get(&self, number: usize) -> Option<&Keyspace> {
        let at = self.0.binary_search_by_key(&number, |it| it.number).ok()?;
        self.0.get(at)
    }

    /// The names of all dropped keyspaces except placeholders.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let named = self.0.iter().filter(|it| !it.is_placeholder());
        named.map(|it| it.settings.name.as_str())
    }

    /// The names of the dropped keyspaces that are not purged yet, each with the time at which its purge is due, in Unix milliseconds.
    pub(super) fn kept(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.0.iter();
        all.filter_map(|it| Some((&*it.settings.name, it.kept_until_ms?)))
    }

    /// Adds the keyspaces in `undrop` to `wanted`, which is to follow `running`. A keyspace that exists is skipped, so that the request
    /// can be repeated.
    ///
    /// # Errors
    /// [`ChangeRefused`] if `wanted` creates a keyspace whose name still has data, or if a name in `undrop` has no data.
    pub(super) fn undrop(
        &self,
        running: &TopologySpec,
        wanted: &mut TopologySpec,
        undrop: &[&str],
    ) -> Result<(), ChangeRefused> {
        if let Some((name, _)) = self.kept().find(|(name, _)| wanted.has_keyspace(name)) {
            return Err(ChangeRefused::new(format!(
                "cannot create keyspace `{name}`, because the data of a dropped keyspace of that name is kept for 24 hours; nothing \
                 was changed. To start empty, first delete that data with `hansa keyspace drop {name} --purge`. To get it back, run \
                 `hansa keyspace undrop {name}`"
            )));
        }
        for name in undrop {
            if wanted.has_keyspace(name) {
                continue;
            }
            if !self.kept().any(|(it, _)| it == *name) {
                return Err(ChangeRefused::new(format!(
                    "`{name:.NAME_BYTES_MAX$}` is not a dropped keyspace with retained data; nothing was changed. `hansa \
                     topology status` lists the dropped keyspaces, and a purged keyspace can only be restored from a backup"
                )));
            }
            wanted.copy_keyspace(&self.among(running), name);
            wanted.fit_replicas(wanted.topology.keyspaces.len() - 1);
        }
        Ok(())
    }

    /// Inserts the dropped keyspaces into a topology, so that each keyspace's position is its number. A purged keyspace has no regions, and
    /// gets a name that is not valid in a file, so that a new keyspace can use its old name.
    pub(super) fn among(&self, named: &TopologySpec) -> TopologySpec {
        let mut all = named.clone();
        let mut listed = std::mem::take(&mut all.topology.keyspaces).into_iter();
        for it in &self.0 {
            let mut settings = it.settings.clone();
            let is_there = |name: &String| named.topology.regions.iter().any(|it| it.name == *name);
            settings.regions.retain(is_there);
            if it.kept_until_ms.is_some() {
                all.protections.extend(it.protection());
                all.regional
                    .extend(it.is_regional.then(|| settings.name.clone()));
            } else {
                settings.name += &format!("#{}", it.number);
                settings.regions.clear();
            }
            // Keep the keyspace's read-only regions read-only as long as it has a voting region. If all its voting regions have left the
            // cluster, the read-only regions become voters.
            let is_voted_on = settings
                .regions
                .iter()
                .any(|name| !it.read_only.contains(name));
            let keyspaces = &mut all.topology.keyspaces;
            let gap = it.number.saturating_sub(keyspaces.len());
            keyspaces.extend(listed.by_ref().take(gap));
            keyspaces.push(settings);
            if is_voted_on {
                all.set_read_only(&it.settings.name, &it.read_only);
            }
        }
        all.topology.keyspaces.extend(listed);
        all
    }

    /// Returns the dropped keyspaces after the change from `running` to `next`. Restored keyspaces get their old positions in `next`.
    ///
    /// # Errors
    /// [`ChangeRefused`] if retained data would have no region.
    pub(super) fn followed_by(
        &self,
        running: &TopologySpec,
        next: &mut TopologySpec,
        purge: &[String],
        now_ms: u64,
    ) -> Result<Dropped, ChangeRefused> {
        let all = self.among(running);
        let number = |name: &String| {
            all.topology
                .keyspaces
                .iter()
                .position(|it| it.name == *name)
        };
        let keyspaces = &mut next.topology.keyspaces;
        keyspaces.sort_by_cached_key(|it| number(&it.name).unwrap_or(usize::MAX));
        let mut dropped = Vec::new();
        for (number, settings) in all.topology.keyspaces.iter().enumerate() {
            let known = self.get(number);
            let named = keyspaces.iter().find(|it| it.name == settings.name);
            let protection = all.protection(&settings.name);
            match (known, named) {
                (Some(known), None) => dropped.push(known.clone()),
                (None, None) => dropped.push(Keyspace {
                    number,
                    settings: settings.clone(),
                    restricted: protection.restricted,
                    encrypted_by: protection.encrypted_by,
                    read_only: protection.read_only,
                    is_regional: all.regional.contains(&settings.name),
                    kept_until_ms: Some(now_ms + DROPPED_KEPT_FOR.as_millis() as u64),
                    purged_in_epoch: None,
                }),
                (_, Some(_)) => {}
            }
        }
        let mut dropped = Dropped(dropped);
        purge
            .iter()
            .try_for_each(|name| dropped.purge(name, next))?;
        dropped.reduce_to_placeholders();
        dropped.check_has_regions(next)?;
        Ok(dropped)
    }

    /// Purges a dropped keyspace. This is idempotent until the keyspace becomes a placeholder. Fails if `next` has a keyspace of this name,
    /// even if an earlier keyspace of that name was purged.
    fn purge(&mut self, name: &str, next: &TopologySpec) -> Result<(), ChangeRefused> {
        if next.has_keyspace(name) || !self.names().any(|it| it == name) {
            return Err(ChangeRefused::new(format!(
                "cannot purge `{name}` because it is not a dropped keyspace; to purge a keyspace, remove it from the topology with \
                 `--set keyspaces.{name}=none`"
            )));
        }
        for it in self.0.iter_mut().filter(|it| it.is_kept_as(name)) {
            it.kept_until_ms = None;
            it.purged_in_epoch = Some(next.topology.epoch);
        }
        Ok(())
    }

    /// Replaces the purged keyspaces with placeholders, except for the most recently purged keyspaces.
    fn reduce_to_placeholders(&mut self) {
        let all = self.0.iter_mut();
        let mut purged: Vec<&mut Keyspace> = all
            .filter(|it| it.kept_until_ms.is_none() && !it.is_placeholder())
            .collect();
        purged.sort_by_key(|it| Reverse((it.purged_in_epoch, it.number)));
        for it in purged.into_iter().skip(PURGED_NAMES_KEPT) {
            let value_type = it.settings.value_type.clone();
            *it = Keyspace::placeholder(it.number, value_type, it.settings.shards);
        }
    }

    fn check_has_regions(&self, named: &TopologySpec) -> Result<(), ChangeRefused> {
        let all = self.among(named).topology.keyspaces;
        let is_nowhere = |name: &&str| {
            all.iter()
                .any(|it| it.name == *name && it.regions.is_empty())
        };
        match self.kept().map(|(name, _)| name).find(is_nowhere) {
            Some(name) => Err(ChangeRefused::new(format!(
                "no region would be left to hold the data of the dropped keyspace `{name}`; keep its data with `hansa keyspace undrop {name}`, \
                 or delete the data permanently with `hansa keyspace drop {name} --purge` first"
            ))),
            None => Ok(()),
        }
    }
}

impl TopologySpec {
    /// Returns this topology without the keyspaces that `next` lacks.
    ///
    /// # Errors
    /// [`ChangeRefused`] if the cluster or another keyspace depends on one of those keyspaces.
    pub(super) fn without_dropped(
        &self,
        next: &TopologySpec,
    ) -> Result<TopologySpec, ChangeRefused> {
        let stays = |name: &String| next.has_keyspace(name);
        let is_in_parts = |name: &String| {
            let mut parts = self
                .protections
                .iter()
                .filter(|(_, it)| it.part_of.is_some());
            parts.any(|(part, it)| part == name || it.part_of.as_ref() == Some(name))
        };
        for (number, it) in self.topology.keyspaces.iter().enumerate() {
            let why = match number {
                _ if stays(&it.name) => continue,
                0 => {
                    "it is the first keyspace, whose replicas also store the cluster's own settings"
                }
                _ if it.value_type == KEYS_TYPE => "it holds the encryption keys of data subjects",
                _ if is_in_parts(&it.name) => "it has parts or is a part of another keyspace",
                _ => continue,
            };
            return Err(ChangeRefused::new(format!(
                "cannot drop keyspace `{}` because {why}; keep it in the topology and delete its rows instead",
                it.name
            )));
        }
        let mut kept = self.clone();
        kept.topology.keyspaces.retain(|it| stays(&it.name));
        kept.protections.retain(|name, _| stays(name));
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hansa_consistency::key::KeyspaceId;

    use super::*;
    use crate::settings::{Names, UNDROP};

    const FILE: &str = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
                   { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] }]
        keyspaces = [{ name = "first", type = "register" },
                     { name = "carts", type = "set", regions = ["us"], residency = "restricted" },
                     { name = "people", type = "keys", regions = ["eu"] },
                     { name = "last", type = "counter" },
                     { name = "last-x", type = "counter", part_of = "last", prefix = "x" }]"#;

    const CREATE: &str =
        "keyspaces.carts.type=set keyspaces.carts.regions=us keyspaces.carts.residency=restricted";

    fn file() -> TopologySpec {
        TopologySpec::from_text(Path::new("t"), FILE).unwrap()
    }

    fn apply(names: &Names, set: &str, purge: &str) -> Result<Names, String> {
        let words =
            |it: &str| -> Vec<String> { it.split_whitespace().map(str::to_owned).collect() };
        let (undrop, set): (Vec<_>, _) = words(set)
            .into_iter()
            .partition(|it| it.starts_with(UNDROP));
        let undrop = Vec::from_iter(undrop.iter().map(|it| &it[UNDROP.len()..]));
        let mut wanted = names.decided().with_values(&set).unwrap();
        names
            .undropping(&mut wanted, &undrop)
            .map_err(|it| it.to_string())?;
        let next = names.applying(
            &wanted,
            &words(purge),
            5,
            &crate::settings::Reuse::default(),
        );
        next.map(|(names, _)| names).map_err(|it| it.to_string())
    }

    fn number(names: &Names, name: &str) -> Option<u16> {
        names.keyspace(name).map(|(id, ..)| id.0)
    }

    #[test]
    fn a_dropped_keyspace_keeps_its_number_and_replicas_until_it_is_purged() {
        let first = file().names().unwrap();
        let dropped = apply(&first, "keyspaces.carts=none", "").unwrap();
        assert_eq!(
            [number(&dropped, "carts"), number(&dropped, "last")],
            [None, Some(3)]
        );
        assert_eq!(dropped.topology(), first.topology());
        assert!(dropped.keyspaces()[1].restricted);
        let until_ms = 5 + DROPPED_KEPT_FOR.as_millis() as u64;
        assert_eq!(dropped.dropped().collect::<Vec<_>>(), [("carts", until_ms)]);
        assert_eq!(
            apply(&dropped, "keyspaces.carts=none", "").unwrap().epoch(),
            2
        );

        let back = apply(&dropped, "undrop=carts", "").unwrap();
        assert_eq!(
            apply(&back, "undrop=carts", "").unwrap().epoch(),
            back.epoch()
        );
        assert_eq!(back.decided().topology.keyspaces, file().topology.keyspaces);
        assert_eq!(
            (back.topology(), back.layout()),
            (first.topology(), first.layout())
        );

        let purged = apply(&dropped, "", "carts").unwrap();
        assert!(purged.holders(KeyspaceId(1)).is_empty() && purged.dropped().next().is_none());
        assert_eq!(
            apply(&purged, "", "carts").unwrap().topology(),
            purged.topology()
        );
        let anew = apply(&purged, "keyspaces.carts.type=map", "").unwrap();
        assert_eq!(number(&anew, "carts"), Some(5));
        assert!(anew.layout().starts_with(first.layout()) && !anew.keyspaces()[5].restricted);
    }

    #[test]
    fn purge_applies_to_the_newest_keyspace_of_a_name_that_was_purged_before() {
        let purged = apply(&file().names().unwrap(), "keyspaces.carts=none", "carts").unwrap();
        let second = apply(&purged, CREATE, "").unwrap();
        let dropped = apply(&second, "keyspaces.carts=none", "").unwrap();
        for names in [&second, &dropped] {
            let said = apply(names, "undrop=carts", "carts").map(drop).unwrap_err();
            assert!(said.contains("remove it from the topology"), "{said}");
        }
        let twice = apply(&dropped, "", "carts").unwrap();
        assert!(twice.dropped().next().is_none());
    }

    #[test]
    fn undoing_a_drop_fits_the_remaining_nodes() {
        let mut running = file();
        let carts = running
            .topology
            .keyspaces
            .iter_mut()
            .find(|it| it.name == "carts");
        carts.unwrap().replicas = 3;
        let mut next = running.clone();
        next.topology.keyspaces.retain(|it| it.name != "carts");
        let dropped = Dropped::default().followed_by(&running, &mut next, &[], 0);
        let before = next.clone();
        dropped
            .unwrap()
            .undrop(&before, &mut next, &["carts"])
            .unwrap();
        assert_eq!(next.keyspace("carts").unwrap().replicas, 1);
    }

    #[test]
    fn changes_that_break_dependencies_or_weaken_protection_are_rejected() {
        let first = file().names().unwrap();
        let dropped = apply(&first, "keyspaces.carts=none", "").unwrap();
        let in_both = apply(
            &first,
            "keyspaces.y.type=set keyspaces.y.residency=restricted keyspaces.carts=none",
            "",
        );
        let dropped_in_both = apply(&in_both.unwrap(), "keyspaces.y=none", "carts").unwrap();
        for (names, set, purge, says) in [
            (&first, "keyspaces.first=none", "", "own settings"),
            (&first, "keyspaces.people=none", "", "data subjects"),
            (&first, "keyspaces.last-x=none", "", "has parts"),
            (&first, "", "carts", "`carts` because it is not a dropped"),
            (&dropped, CREATE, "", "hansa keyspace undrop carts"),
            (
                &dropped,
                "keyspaces.carts.type=map",
                "",
                "drop carts --purge",
            ),
            (
                &dropped_in_both,
                "undrop=carts",
                "",
                "`carts` is not a dropped keyspace",
            ),
            (&dropped_in_both, "nodes.b=none", "", "drop and purge"),
            (&dropped, "nodes.b=none", "", "no region would be left"),
        ] {
            let said = apply(names, set, purge).unwrap_err();
            assert!(said.contains(says), "{set} {purge}: {said}");
        }
    }
}
