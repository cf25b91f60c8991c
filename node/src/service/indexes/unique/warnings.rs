//! Reports the unique indexes that do not guarantee uniqueness, in this node's status and metrics.

use std::time::Duration;

use crate::lock::lock;
use crate::metrics::UniqueFigures;
use crate::service::Service;

/// How long a check may wait, or rows may stay queued, without a warning.
const WARN_AFTER: Duration = Duration::from_secs(30);

impl Service {
    /// A warning for each index with duplicates or wrong types, for each check that has waited long, and for each queue that has long had rows.
    pub(in crate::service) fn unique_warnings(&self) -> Vec<String> {
        let (names, applied, state) = (self.names(), self.applied_catalog(), &self.indexes.unique);
        let mut warnings = Vec::new();
        for index in applied.unique.values().flatten() {
            let (id, name) = (index.index.id, &index.name);
            let keyspace = names.keyspace_name(id.keyspace);
            let subject = format!("the unique index `{name}` of keyspace `{keyspace}`");
            if index.has_duplicates {
                let unique = applied.catalog.uniqueness(id.number);
                let problem = match unique.and_then(|it| it.duplicates) {
                    None => "is being checked again because of duplicates".to_owned(),
                    Some(1) => "has 1 duplicate".to_owned(),
                    Some(count) => format!("has {count} duplicates"),
                };
                warnings.push(format!(
                    "{subject} {problem}; `hansa index list {keyspace}` shows the next steps"
                ));
            }
            if applied.has_wrong_types(id.number) {
                warnings.push(format!(
                    "{subject} does not check some rows, because a field has another type or is too long; `hansa index verify \
                     {keyspace} {name}` lists them, and ends this warning when none is left"
                ));
            }
            let waits = lock(&state.waits);
            let wait = waits.get(&id).filter(|it| it.since.elapsed() >= WARN_AFTER);
            warnings.extend(wait.map(|wait| {
                let reasons: Vec<&str> = wait.nodes.iter().map(|it| it.message.as_str()).collect();
                format!(
                    "{subject} cannot start its check for duplicates: {}",
                    reasons.join("; ")
                )
            }));
        }
        for (keyspace, rows) in self.driver.unchecked_rows() {
            let since = lock(&state.queues).get(&keyspace).copied();
            if since.is_some_and(|it| it.elapsed() >= WARN_AFTER) {
                warnings.push(format!(
                    "{} has yet to check {rows} rows of keyspace `{}` against its unique indexes; if the number does not fall, read \
                     the node's log",
                    names.node_name(self.node),
                    names.keyspace_name(keyspace)
                ));
            }
        }
        warnings
    }

    /// Updates the metrics of unique indexes.
    pub(in crate::service) fn export_unique_indexes(&self) {
        let (names, applied) = (self.names(), self.applied_catalog());
        let unchecked = self.driver.unchecked_rows();
        let all = applied.unique.values().flatten().filter_map(|index| {
            let id = index.index.id;
            Some(UniqueFigures {
                keyspace: names.keyspace_name(id.keyspace),
                index: &index.name,
                duplicates: applied.catalog.uniqueness(id.number)?.duplicates,
                unchecked_rows: unchecked.get(&id.keyspace).copied().unwrap_or(0),
            })
        });
        self.metrics.indexes.set_unique(all);
    }
}
