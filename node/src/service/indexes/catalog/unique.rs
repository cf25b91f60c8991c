//! The parts of the catalog that belong to unique indexes.

use std::ops::Range;

use hansa_consistency::index::{IndexId, UNIQUE_INDEXES_MAX, UniqueIndex};
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::topology::{Mixing, ValueType};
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
    /// Once the first check has ended, a Unix time in milliseconds after the request IDs of all writes that bypassed the index. A catalog
    /// of version 0.3.0 lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fenced_ms: Option<u64>,
    /// Whether a row with a field of a wrong type has been seen since the last scan that found none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::service::indexes) has_wrong_types: bool,
    /// Whether `has_wrong_types` covers all rows. It does not for an index of an earlier version, until a scan has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::service::indexes) are_types_known: bool,
}

impl Uniqueness {
    pub(super) fn new() -> Uniqueness {
        Uniqueness {
            salt: rand::random(),
            round: 0,
            duplicates: None,
            fenced_ms: None,
            has_wrong_types: false,
            are_types_known: true,
        }
    }

    /// Whether duplicates have been found, and no later check has ended without any. Only a duplicate starts a further round.
    pub(in crate::service::indexes) fn has_duplicates(self) -> bool {
        self.duplicates.map_or(self.round > 0, |it| it > 0)
    }

    /// Whether all writes from before the index are known to have ended.
    pub(in crate::service::indexes) fn is_fenced(self) -> bool {
        self.fenced_ms.is_some()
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
            requires_types: self.require_types,
            has_duplicates: unique.has_duplicates(),
        }))
    }

    /// The ID of this index in its own keyspace, as opposed to a part.
    pub(in crate::service::indexes) fn own_id(&self) -> IndexId {
        IndexId {
            keyspace: self.keyspace(),
            number: self.number,
        }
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

    /// Records that a request ID from before `at_ms` may precede the creation or drop of this index, if the index is unique.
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

    /// Whether a write whose request ID has this time may have been applied without passing through a unique index.
    pub(in crate::service::indexes) fn may_have_bypassed(
        &self,
        id: IndexId,
        issued_ms: u64,
    ) -> bool {
        let until_ms = self.uniqueness(id.number).and_then(|it| {
            // If version 0.3.0 has ended the check, only the time of the creation is known.
            let created_ms = it.duplicates.and(self.unique_changed_ms(id.keyspace));
            it.fenced_ms.or(created_ms)
        });
        until_ms.is_none_or(|it| issued_ms < it)
    }

    /// Ends the check `round` with a result, as [`Catalog::set_check`] does. If it is the first check to end, also stores `fenced_ms`.
    pub(in crate::service::indexes) fn end_check(
        &mut self,
        number: u32,
        round: u32,
        duplicates: u64,
        fenced_ms: u64,
    ) -> bool {
        let has_ended = self.set_check(number, round, Some(duplicates));
        if let Some(unique) = self.uniqueness_mut(number).filter(|_| has_ended) {
            unique.fenced_ms.get_or_insert(fenced_ms);
        }
        has_ended
    }

    /// Returns whether anything has changed.
    pub(in crate::service::indexes) fn set_wrong_types(
        &mut self,
        number: u32,
        are_found: bool,
    ) -> bool {
        self.uniqueness_mut(number).is_some_and(|it| {
            let before = *it;
            (it.has_wrong_types, it.are_types_known) = (are_found, true);
            *it != before
        })
    }

    fn uniqueness_mut(&mut self, number: u32) -> Option<&mut Uniqueness> {
        let found = self.definitions.iter_mut().find(|it| it.number == number);
        found?.unique.as_mut()
    }

    /// Ends the check `round` with a result, or replaces it with a new check if the result is `None`. Returns whether that check was the
    /// latest, and its state has changed.
    pub(in crate::service::indexes) fn set_check(
        &mut self,
        number: u32,
        round: u32,
        duplicates: Option<u64>,
    ) -> bool {
        let Some(unique) = self.uniqueness_mut(number) else {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hansa_consistency::configuration::Configuration;
    use hansa_consistency::index::ListedUnique;
    use hansa_proto::v1;

    use super::*;
    use crate::defaults::Chosen;
    use crate::driver::listed_unique_indexes;
    use crate::settings::TopologySpec;

    const TOPOLOGY: &str = r#"
        cluster_id = "test"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "eu-1", peer_address = "a:1", client_address = "a:2" }] }]
        keyspaces = [{ name = "plain", type = "register" }, { name = "users", type = "register", mixing = "strong_only" }]
    "#;

    const ID: IndexId = IndexId {
        keyspace: KeyspaceId(1),
        number: 2,
    };

    /// A catalog with an ordinary index, and with the unique index `ID` that was created at the time 100.
    fn catalog() -> (Names, Catalog) {
        let topology = TopologySpec::from_text("t".as_ref(), TOPOLOGY);
        let (names, mut catalog) = (topology.unwrap().names().unwrap(), Catalog::default());
        for (name, unique) in [("ordinary", false), ("unique", true)] {
            let spec = v1::IndexSpec {
                r#match: vec![v1::IndexField {
                    source: "/email".to_owned(),
                    r#type: "string".to_owned(),
                }],
                key_prefix: "user/".into(),
                unique,
                ..v1::IndexSpec::default()
            };
            let index = Definition::new(&names, ID.keyspace, name, &spec).unwrap();
            catalog.add(&names, &index).unwrap();
            catalog.note_unique_change(&index, 100);
        }
        (names, catalog)
    }

    #[test]
    fn core_finds_the_unique_indexes_and_keeps_its_barriers_if_the_catalog_is_unreadable() {
        let (names, mut catalog) = catalog();
        let listed = |default_levels| {
            listed_unique_indexes(&Configuration {
                default_levels,
                ..Configuration::of_files(Arc::clone(names.topology()))
            })
        };
        let levels = Chosen::default();
        assert!(listed(Catalog::default().encode_with(&levels)).is_empty());
        for is_checking in [true, false] {
            let expected = ListedUnique {
                id: ID,
                key_prefix: "user/".into(),
                is_checking,
            };
            assert_eq!(listed(catalog.encode_with(&levels)), [expected]);
            catalog.end_check(ID.number, 0, 0, 200);
        }
        let placeholders = listed(r#"{"indexes": 7}"#.into());
        let ids: Vec<IndexId> = placeholders.iter().map(|it| it.id).collect();
        assert_eq!(ids, [IndexId { number: 0, ..ID }]);
    }

    #[test]
    fn only_a_request_id_from_before_the_end_of_the_first_check_may_have_bypassed_the_index() {
        let (_, mut catalog) = catalog();
        let bypassed = |it: &Catalog| [99, 199, 200].map(|ms| it.may_have_bypassed(ID, ms));
        assert_eq!(bypassed(&catalog), [true; 3]);

        let mut ended_by_old_version = catalog.clone();
        assert!(ended_by_old_version.set_check(ID.number, 0, Some(0)));
        assert_eq!(bypassed(&ended_by_old_version), [true, false, false]);

        assert!(catalog.end_check(ID.number, 0, 1, 200));
        assert!(catalog.set_check(ID.number, 0, None));
        assert!(catalog.uniqueness(ID.number).unwrap().has_duplicates());
        assert!(catalog.end_check(ID.number, 1, 0, 300));
        assert!(!catalog.uniqueness(ID.number).unwrap().has_duplicates());
        assert_eq!(bypassed(&catalog), [true, true, false]);
    }
}
