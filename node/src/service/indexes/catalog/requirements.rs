//! The properties `require_json` and `require_types`, with which a unique index rejects the writes that it cannot check. Every new unique
//! index has them. An index from stored format 6 or earlier may lack them, and gains them when its creation is repeated.

use hansa_backup::indexes::SavedIndex;
use hansa_proto::v1;

use super::{Catalog, Definition};
use crate::failure::Failure;
use crate::service::Service;

impl Definition {
    /// Whether a field has a JSON pointer as its source.
    fn reads_json(&self) -> bool {
        let mut fields = self.matched.iter().chain(&self.ordered);
        fields.any(|it| it.0.starts_with('/'))
    }

    /// Makes a unique index reject every write that it cannot check.
    pub(super) fn require_all(&mut self) {
        self.require_types = self.unique.is_some();
        self.require_json = self.unique.is_some() && self.reads_json();
    }

    pub(super) fn check_requirements(&self) -> Result<(), Failure> {
        if self.require_types && self.unique.is_none() {
            let message =
                "only a unique index can reject writes; set `unique`, or omit `require_types`";
            return Err(Failure::invalid("create.require_types", message));
        }
        let message = if !self.require_json {
            return Ok(());
        } else if self.unique.is_none() {
            "only a unique index can reject writes; set `unique`, or omit `require_json`"
        } else if !self.reads_json() {
            "the index does not parse values, because no field has a JSON pointer as its source; omit `require_json`"
        } else {
            return Ok(());
        };
        Err(Failure::invalid("create.require_json", message))
    }
}

impl Catalog {
    /// Copies the options of a repeated creation to the existing index. Returns whether that index lacked one.
    pub(in crate::service::indexes) fn add_requirements_of(
        &mut self,
        repeated: &Definition,
    ) -> bool {
        let mut all = self.definitions.iter_mut();
        let known = all.find(|it| it.keyspace == repeated.keyspace && it.name == repeated.name);
        known.is_some_and(|known| {
            let before = (known.require_json, known.require_types);
            known.require_json |= repeated.require_json;
            known.require_types |= repeated.require_types;
            before != (known.require_json, known.require_types)
        })
    }
}

impl Service {
    /// A warning for each unique index that lacks a requirement, with the command that adds it.
    pub(in crate::service) fn lenient_index_warnings(&self) -> Vec<String> {
        let (names, applied) = (self.names(), self.applied_catalog());
        let warning = |index: &Definition| {
            let (mut strict, keyspace) = (index.clone(), names.keyspace_name(index.keyspace()));
            strict.require_all();
            (strict != *index && names.keyspace(keyspace).is_some()).then(|| {
                let saved = SavedIndex::of(&v1::IndexInfo {
                    keyspace: keyspace.to_owned(),
                    name: index.name.clone(),
                    spec: Some(index.spec()),
                    ..v1::IndexInfo::default()
                });
                format!(
                    "the unique index `{}` of keyspace `{keyspace}` accepts writes that it cannot check, which can be duplicates; to \
                     reject them, run `{}`",
                    index.name,
                    saved.command()
                )
            })
        };
        let all = applied.catalog.definitions();
        all.filter(|it| it.unique.is_some())
            .filter_map(warning)
            .collect()
    }
}
