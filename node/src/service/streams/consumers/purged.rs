//! Consumers whose keyspace is gone. A consumer names its keyspace, but its position is valid only in the keyspace that had this name when
//! the position was saved. After a purge, creating the consumer again replaces it, and `hansa check` warns until then.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hansa_consistency::changes::Cursor;
use hansa_consistency::key::KeyspaceId;

use super::state::{ResumePoint, Slice, Stored};
use crate::service::Service;

impl Service {
    /// The purged keyspace to which the consumer's position belongs, if there is one.
    fn purged_source(&self, stored: &Stored) -> Option<KeyspaceId> {
        let source = |slice: &Slice| match &slice.progress.place {
            ResumePoint::Cursor(text) => Cursor::keyspace_of(&URL_SAFE_NO_PAD.decode(text).ok()?),
            ResumePoint::Time(_) => None,
        };
        let names = self.names();
        stored.slices.iter().filter_map(source).find(|id| {
            let keyspace = names.topology().keyspace(*id);
            keyspace.is_some_and(|it| it.regions.is_empty())
        })
    }

    /// Whether a new consumer may take this one's name, because its keyspace was purged on purpose. The consumer of a lost or restored
    /// keyspace stays, so that a worker that creates it at startup gets an error instead of skipping its backlog.
    pub(super) fn is_obsolete(&self, stored: &Stored) -> bool {
        let successor = self.target(&stored.spec.keyspace).ok();
        let is_restored = successor.is_some_and(|it| self.restore_of_rows(it.id).is_some());
        let purged = self.purged_source(stored);
        purged.is_some_and(|it| !is_restored && !self.was_lost(it))
    }

    /// A warning with advice, if the consumer cannot work because one of its keyspaces was dropped.
    pub(super) fn dropped_keyspace_warning(&self, name: &str, stored: &Stored) -> Option<String> {
        let (keyspace, dead_letters) = (&stored.spec.keyspace, &stored.spec.dead_letters);
        if self.target(keyspace).is_err() {
            Some(format!(
                "consumer {name} follows keyspace {keyspace}, which was dropped; create the keyspace again, or run `hansa consumer \
                 delete {name}`"
            ))
        } else if self.purged_source(stored).is_some() {
            Some(format!(
                "consumer {name} delivers nothing, because keyspace {keyspace} was purged and created again; run `hansa consumer rewind \
                 {name} --to rows`, or use `--to now` to skip the existing rows"
            ))
        } else if !dead_letters.is_empty() && self.target(dead_letters).is_err() {
            Some(format!(
                "consumer {name} cannot store dead letters, because keyspace {dead_letters} was dropped; create the keyspace again"
            ))
        } else {
            None
        }
    }
}
