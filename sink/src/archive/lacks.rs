//! The parts of a cluster that an archive cannot bring back after the loss of all nodes.

use super::Catalog;

/// The saved keys of data subjects may be this far behind the rows before that is reported.
const KEYS_LAG_MAX_MS: u64 = 60_000;

#[derive(Debug)]
pub(crate) struct Lack {
    /// `topology`, `access_rules` or `subject_keys`.
    pub(crate) what: &'static str,
    /// Whether a running backup is still trying to save it.
    pub(crate) is_pending: bool,
    pub(crate) message: String,
}

impl Catalog {
    pub(crate) fn lacks(&self) -> Vec<Lack> {
        let mut lacks = Vec::new();
        let mut add = |what: &'static str, is_pending: bool, message: String| {
            lacks.push(Lack {
                what,
                is_pending,
                message,
            });
        };
        if self.topologies.is_empty() {
            let message = "the backup has not saved the topology, which `restore-cluster` needs";
            add("topology", true, message.to_owned());
        }
        if self.rules.is_empty() {
            let message = "the backup has not saved the access rules";
            add("access_rules", true, message.to_owned());
        }
        for (index, version) in self.rules.iter().enumerate().filter(|it| it.1.is_denied) {
            let since = self.calendar.format(version.since_ms);
            let message = match self.rules.get(index + 1) {
                Some(next) => format!(
                    "the backup lacks the access rules from {since} to {}, because its user did not have the `access` permission",
                    self.calendar.format(next.since_ms)
                ),
                None => format!(
                    "the backup lacks the access rules from {since} on, because its user does not have the `access` permission: \
                     grant it, or keep access.toml with the backup"
                ),
            };
            add("access_rules", false, message);
        }
        for name in self.keyspaces() {
            let chain = self.chains_of(name).pop();
            let Some(chain) = chain.filter(|it| it.is_erasable()) else {
                continue;
            };
            let advice = match chain.keys_ms {
                None => "lacks the keys of its data subjects: set `keys_to`".to_owned(),
                Some(0) => {
                    "has not saved the keys of its data subjects yet: see its log".to_owned()
                }
                Some(keys_ms) if keys_ms + KEYS_LAG_MAX_MS < chain.end_ms() => format!(
                    "has saved the keys of its data subjects only up to {}: see its log, or restore an earlier time",
                    self.calendar.format(keys_ms)
                ),
                Some(_) => continue,
            };
            let message = format!(
                "keyspace `{name}` cannot be restored after the loss of all nodes, because the backup {advice}"
            );
            add("subject_keys", chain.keys_ms.is_some(), message);
        }
        lacks
    }
}
