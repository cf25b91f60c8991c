//! The parts of the catalog that belong to unique indexes.

use std::ops::Range;

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::topology::{Mixing, ValueType};
use hansa_consistency::unstable::index::{UNIQUE_INDEXES_MAX, UniqueIndex};
use serde::{Deserialize, Serialize};

use super::{Catalog, Definition};
use crate::failure::Failure;
use crate::settings::Names;

/// The state of a unique index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::service::indexes) struct Uniqueness {
    salt: (u64, u64),
    /// Counts the checks for duplicates, so that an earlier check cannot complete a later one.
    pub(in crate::service::indexes) round: u32,
    /// The result of the latest check, or `None` until it has ended.
    pub(in crate::service::indexes) duplicates: Option<u64>,
}

impl Uniqueness {
    pub(super) fn new() -> Uniqueness {
        Uniqueness {
            salt: rand::random(),
            round: 0,
            duplicates: None,
        }
    }
}

impl Definition {
    /// Checks that the keyspace lets transactions protect the index, if the index is unique.
    pub(in crate::service::indexes) fn check_unique(&self, names: &Names) -> Result<(), Failure> {
        let id = self.keyspace();
        let policy = names.topology().keyspace(id);
        let Some(policy) = policy.filter(|it| self.unique.is_some() && !it.regions.is_empty())
        else {
            return Ok(());
        };
        let name = names.keyspace_name(id);
        let message = if self.matched.is_empty() {
            "a unique index needs at least one `match` field; its `order` fields need not be unique"
                .to_owned()
        } else if policy.value_type != ValueType::Register {
            format!(
                "a unique index needs a keyspace of type register, but `{name}` has another type"
            )
        } else if names.parts(id).next().is_some() {
            format!(
                "keyspace `{name}` has parts, whose values must stay in their own regions; use a keyspace without parts"
            )
        } else if names.topology().is_regional(id) {
            format!(
                "keyspace `{name}` has regional quorums, so two regions could accept the same value; use a keyspace with global quorums"
            )
        } else if names.keys_of(id).is_some() {
            format!("keyspace `{name}` has `encrypted_by`; use a keyspace without it")
        } else if policy.mixing != Mixing::StrongOnly {
            format!(
                "a unique index needs a keyspace that accepts only strong writes; first run \
                 `hansa topology apply --set keyspaces.{name}.mixing=strong_only --set keyspaces.{name}.default_level=strong`"
            )
        } else {
            return Ok(());
        };
        Err(Failure::invalid("create.unique", message))
    }

    /// The core's form of this index, unless it is not unique or its keyspace is purged.
    pub(in crate::service::indexes) fn unique_index(
        &self,
        names: &Names,
    ) -> Result<Option<UniqueIndex>, Failure> {
        let policy = names.topology().keyspace(self.keyspace());
        let (Some(unique), Some(policy)) =
            (self.unique, policy.filter(|it| !it.regions.is_empty()))
        else {
            return Ok(None);
        };
        Ok(Some(UniqueIndex {
            name: self.name.clone(),
            index: self.index(self.keyspace())?,
            salt: unique.salt,
            shards: policy.shards,
            default_ttl: policy.ttl,
            requires_json: self.require_json,
            has_duplicates: false,
        }))
    }

    pub(in crate::service::indexes) fn is_checking(&self) -> bool {
        self.unique.is_some_and(|it| it.duplicates.is_none())
    }
}

impl Catalog {
    fn unique_numbers(&self, keyspace: KeyspaceId) -> impl Iterator<Item = u32> {
        let is_wanted = move |it: &&Definition| it.keyspace() == keyspace && it.unique.is_some();
        self.definitions().filter(is_wanted).map(|it| it.number)
    }

    pub(super) fn check_unique_count(&self, names: &Names, id: KeyspaceId) -> Result<(), Failure> {
        match self.unique_numbers(id).count() > UNIQUE_INDEXES_MAX {
            true => Err(Failure::change_refused(format!(
                "keyspace `{}` can have at most {UNIQUE_INDEXES_MAX} unique indexes; nothing was changed. Drop one of them first",
                names.keyspace_name(id)
            ))),
            false => Ok(()),
        }
    }

    /// Records when the creation or drop of this index takes effect, if it is unique.
    pub(in crate::service::indexes) fn note_unique_change(
        &mut self,
        index: &Definition,
        at_ms: u64,
    ) {
        if index.unique.is_some() {
            self.unique_changed_ms.insert(index.keyspace, at_ms);
        }
    }

    /// That time for the latest change in a keyspace, or `None` if the keyspace has never had a unique index.
    pub(in crate::service::indexes) fn unique_changed_ms(
        &self,
        keyspace: KeyspaceId,
    ) -> Option<u64> {
        self.unique_changed_ms.get(&keyspace.0).copied()
    }

    /// The keyspaces that have had a unique index, each with the ranges of numbers that dropped indexes may have had.
    pub(in crate::service::indexes) fn dropped_numbers(&self) -> Vec<(KeyspaceId, Range<u32>)> {
        let mut all = Vec::new();
        for id in self.unique_changed_ms.keys().map(|it| KeyspaceId(*it)) {
            let mut start = 1;
            for end in self
                .unique_numbers(id)
                .chain([self.last_number.saturating_add(1)])
            {
                all.extend((start < end).then_some((id, start..end)));
                start = end.saturating_add(1);
            }
        }
        all
    }

    pub(in crate::service::indexes) fn uniqueness(&self, number: u32) -> Option<Uniqueness> {
        self.definitions().find(|it| it.number == number)?.unique
    }

    /// Ends the check `round` with a result, or replaces it with a new check if the result is `None`. Returns whether that check was the
    /// latest, and its state has changed.
    pub(in crate::service::indexes) fn set_check(
        &mut self,
        number: u32,
        round: u32,
        duplicates: Option<u64>,
    ) -> bool {
        let found = self.definitions.iter_mut().find(|it| it.number == number);
        let Some(unique) = found.and_then(|it| it.unique.as_mut()) else {
            return false;
        };
        if unique.round != round || (duplicates.is_some() && unique.duplicates.is_some()) {
            return false;
        }
        unique.round = round.wrapping_add(duplicates.is_none().into());
        unique.duplicates = duplicates;
        true
    }

    /// Starts a new check of an existing index if the last one has found duplicates. `round` remembers the check that the first call has
    /// seen, so that further attempts of one request do not start more checks.
    pub(in crate::service::indexes) fn repeat_failed_check(
        &mut self,
        index: &Definition,
        round: &mut Option<u32>,
    ) -> bool {
        let known = self.find(index.keyspace(), &index.name);
        let Some((number, Some(unique))) = known.map(|it| (it.number, it.unique)) else {
            return false;
        };
        let round = *round.get_or_insert(unique.round);
        unique.duplicates > Some(0) && self.set_check(number, round, None)
    }
}
