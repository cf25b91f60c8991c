//! Erases a site's copy of a prefix that data residency no longer allows there.
//!
//! Deleting the rows of a withdrawn prefix leaves their values in the change history and in the store's files. The site therefore remembers
//! such a prefix as a *stale copy*. If the hub reports it as restricted, the site discards the keyspace's history, and then rewrites its files.
//! The hub counts the site as holding the prefix until both have finished. Other stale copies are left alone, because discarding the history
//! ends the site's own change streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::changes::has_history_until;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;

use crate::failure::Failure;
use crate::service::Service;
use crate::store::overlay::{Overlay, Pending};

#[derive(Clone, PartialEq, prost::Message)]
struct StaleCopy {
    #[prost(string, tag = "1")]
    keyspace: String,
    #[prost(bytes = "bytes", tag = "2")]
    prefix: Bytes,
    /// Once the erasure has begun, a local time after the last row was deleted. Otherwise 0.
    #[prost(uint64, tag = "3")]
    deleted_by: u64,
}

/// The stored list of the prefixes that the site once downloaded, and has not erased.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StaleCopies {
    #[prost(message, repeated, tag = "1")]
    copies: Vec<StaleCopy>,
}

fn overlap(a: &[u8], b: &[u8]) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

impl StaleCopies {
    /// Adds prefixes whose rows are deleted.
    pub(super) fn add<'a>(
        &mut self,
        keyspace: &str,
        prefixes: impl IntoIterator<Item = &'a Bytes>,
    ) {
        for prefix in prefixes {
            self.copies
                .retain(|it| it.keyspace != keyspace || it.prefix != *prefix);
            self.copies.push(StaleCopy {
                keyspace: keyspace.to_owned(),
                prefix: prefix.clone(),
                deleted_by: 0,
            });
        }
    }

    /// Begins the erasure of the copies that overlap a restricted prefix. Returns whether there was any.
    pub(super) fn begin(&mut self, restricted: &[v1::SitePrefix], now: Hlc) -> bool {
        let mut has_begun = false;
        for copy in self.copies.iter_mut().filter(|it| it.deleted_by == 0) {
            let mut restricted = restricted.iter();
            if restricted
                .any(|it| it.keyspace == copy.keyspace && overlap(&it.prefix, &copy.prefix))
            {
                (copy.deleted_by, has_begun) = (now.0, true);
            }
        }
        has_begun
    }

    /// The keyspaces that are being erased, each with the time up to which its history must be discarded.
    pub(super) fn erasing(&self) -> BTreeMap<String, Hlc> {
        let mut erasing = BTreeMap::new();
        for copy in self.copies.iter().filter(|it| it.deleted_by > 0) {
            let until: &mut Hlc = erasing.entry(copy.keyspace.clone()).or_default();
            *until = (*until).max(Hlc(copy.deleted_by));
        }
        erasing
    }

    /// Removes the copies of a keyspace whose history and files have no values from before this time.
    pub(super) fn finish(&mut self, keyspace: &str, until: Hlc) {
        self.copies
            .retain(|it| it.keyspace != keyspace || !(1..=until.0).contains(&it.deleted_by));
    }

    pub(super) fn prefixes(&self) -> impl Iterator<Item = v1::SitePrefix> {
        self.copies.iter().map(|it| v1::SitePrefix {
            keyspace: it.keyspace.clone(),
            prefix: it.prefix.clone(),
        })
    }
}

impl Service {
    /// Whether the change history of a keyspace still has an entry from this time or earlier.
    pub(super) async fn keeps_history_until(
        self: &Arc<Service>,
        id: KeyspaceId,
        until: Hlc,
    ) -> Result<bool, Failure> {
        let view = self.driver.durable_view().await;
        let view = view.map_err(|it| Failure::from_refusal(self.names().cluster(), it))?;
        let read = self.blocking(move |_| {
            let nothing = Pending::default();
            has_history_until(&Overlay::new(&*view, &nothing), id, until)
                .map_err(|it| it.to_string())
        });
        read.await?.map_err(Failure::internal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasure_covers_only_restricted_copies_and_starts_again_for_a_new_download() {
        let (de, fr) = (Bytes::from("de/1/"), Bytes::from("fr/"));
        let restricted = [v1::SitePrefix {
            keyspace: "users".to_owned(),
            prefix: "de/".into(),
        }];
        let mut stale = StaleCopies::default();
        stale.add("users", [&de, &fr]);
        stale.add("orders", [&de]);
        assert!(stale.begin(&restricted, Hlc(5)) && !stale.begin(&restricted, Hlc(6)));
        assert_eq!(
            stale.erasing(),
            BTreeMap::from([("users".to_owned(), Hlc(5))])
        );

        stale.add("users", [&de]);
        assert!(stale.begin(&restricted, Hlc(9)));
        stale.finish("users", Hlc(5));
        assert_eq!(stale.prefixes().count(), 3);
        stale.finish("users", Hlc(9));
        let left: Vec<_> = stale
            .prefixes()
            .map(|it| (it.keyspace, it.prefix))
            .collect();
        assert_eq!(left, [("users".to_owned(), fr), ("orders".to_owned(), de)]);
    }
}
