//! Erases a keyspace from this node's files after the keyspace has moved to other regions, if the keyspace is *restricted*, which means
//! that its data must stay within its own regions.
//!
//! The core deletes the keyspace's records, but the storage engine keeps deleted values in its files. The core also replaces each
//! record of the keyspace's log positions with an empty record. These *markers* show that an erasure is pending: they survive restarts,
//! and the node's residency report counts them as remaining records. They are deleted only after the files are clean, so
//! `hansa residency verify` fails until then.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::codec::Encoder;
use hansa_consistency::key::{KeyspaceId, NodeId, prefix_end};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Write};

use super::{in_conflict_log, permits, records};
use crate::limits::{FOREIGN_RECORDS_COUNTED, MAINTENANCE_INTERVAL};
use crate::settings::LiveNames;
use crate::store::{Store, StoreError, View};

/// The pause before the next attempt while the conflict log still has entries of the keyspace, which the core has yet to drop. Each
/// attempt reads the whole conflict log.
const CONFLICTS_AWAITED: Duration = Duration::from_secs(5);

/// Returns a maintenance task that erases the restricted keyspaces that node `me` must not hold.
pub(crate) fn eraser(names: &LiveNames, me: NodeId) -> impl FnMut(&dyn Store) + Send + use<> {
    let mut eraser = Eraser::new(names.clone(), me);
    move |store: &dyn Store| eraser.run(store)
}

struct Eraser {
    names: LiveNames,
    me: NodeId,
    /// The earliest time of the next attempt.
    next_at: Instant,
}

impl Eraser {
    fn new(names: LiveNames, me: NodeId) -> Eraser {
        Eraser {
            names,
            me,
            next_at: Instant::now(),
        }
    }

    /// Erases whatever is due. Cheap if nothing is due; otherwise blocks while the whole store is compacted.
    fn run(&mut self, store: &dyn Store) {
        if Instant::now() < self.next_at {
            return;
        }
        let Err(error) = self.erase(store) else {
            return;
        };
        self.next_at = Instant::now() + MAINTENANCE_INTERVAL;
        let remedy = match error {
            StoreError::Unsupported { .. } => "restart this node with an empty data directory",
            _ => "the node will try again",
        };
        tracing::warn!(%error, "cannot erase a restricted keyspace that has left this region; {remedy}");
    }

    fn erase(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let mut due = self.due(store)?;
        if due.is_empty() {
            return Ok(());
        }
        let conflicts = in_conflict_log(store)?;
        due.retain(|(keyspace, _)| !conflicts.contains_key(keyspace));
        if due.is_empty() {
            self.next_at = Instant::now() + CONFLICTS_AWAITED;
            return Ok(());
        }
        // Erasing compacts the store, which rewrites all data before it frees any space. So require free space for a second copy.
        store.room_for(store.stats().disk_bytes)?;
        store.erase_deleted()?;
        // The topology may have changed meanwhile.
        let still_due = self.due(store)?;
        for erased in due.iter().filter(|it| still_due.contains(it)) {
            let delete = |key: &Bytes| Write {
                family: Family::Meta,
                key: key.clone(),
                value: None,
            };
            // Delete the markers without a sync. If a crash loses the deletion, the only cost is another erasure.
            store.apply(&erased.1.iter().map(delete).collect::<Vec<_>>())?;
            let names = self.names.get();
            tracing::info!(
                keyspace = names.keyspace_name(erased.0),
                "erased a restricted keyspace from the store's files"
            );
        }
        Ok(())
    }

    /// Returns each keyspace that is not allowed in this region and has no records left except markers, with the keys of its markers.
    fn due(&self, view: &dyn View) -> Result<Vec<(KeyspaceId, Vec<Bytes>)>, StoreError> {
        let (names, mut due) = (self.names.get(), Vec::new());
        // Erase nothing during rebalancing, because a rollback could return a keyspace to this region.
        if names.under_way().is_some() {
            return Ok(due);
        }
        let all = (0..).map(KeyspaceId).take(names.keyspaces().len());
        for keyspace in all.filter(|it| !permits(&names, *it, names.region_of(self.me))) {
            let keys = markers(view, keyspace)?;
            let counted = FOREIGN_RECORDS_COUNTED.min(keys.len() as u64);
            if counted > 0 && records(view, keyspace)? == counted {
                due.push((keyspace, keys));
            }
        }
        Ok(due)
    }
}

/// Returns the keys of a keyspace's markers. The list is empty if any record of a log position still has content.
fn markers(view: &dyn View, keyspace: KeyspaceId) -> Result<Vec<Bytes>, StoreError> {
    let from = [layout::LOGS, &keyspace.0.to_be_bytes()].concat();
    let (empty, mut keys) = (Encoder::record().finish(), Vec::new());
    view.scan(
        Family::Meta,
        &from,
        prefix_end(&from).as_deref(),
        &mut |key, value| {
            if value != empty {
                keys.clear();
                return ControlFlow::Break(());
            }
            keys.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        },
    )?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use hansa_consistency::key::Row;
    use hansa_consistency::version::Origin;

    use super::*;
    use crate::residency::tests::names;
    use crate::store::{Engine, Options, open};

    const RESTRICTED: KeyspaceId = KeyspaceId(1);
    const SECRET: &[u8] = b"7f3a91c4-restricted-value-d05be862";

    fn row(keyspace: KeyspaceId, key: &[u8]) -> Row {
        Row::new(keyspace, 64, key, b"", None).unwrap()
    }

    fn write(store: &dyn Store, family: Family, key: &Bytes, value: Option<&[u8]>) {
        let write = Write {
            family,
            key: key.clone(),
            value: value.map(Bytes::copy_from_slice),
        };
        store.apply(&[write]).unwrap();
        store.sync().unwrap();
    }

    /// Stores a marker, as the core does when it releases the keyspace.
    fn mark(store: &dyn Store) {
        let origin = Origin {
            node: NodeId(0),
            incarnation: 1,
        };
        let shards = layout::shards_with(row(RESTRICTED, b"de/ada").shard());
        let (key, empty) = (
            layout::log_states(&shards, origin),
            Encoder::record().finish(),
        );
        write(store, Family::Meta, &key, Some(&empty[..]));
    }

    fn run(store: &dyn Store, node: u16) -> u64 {
        let mut eraser = Eraser::new(LiveNames::new(names()), NodeId(node));
        eraser.erase(store).unwrap();
        records(store, RESTRICTED).unwrap()
    }

    fn holds_secret(path: &Path) -> bool {
        match fs::read_dir(path) {
            Ok(mut entries) => entries.any(|it| holds_secret(&it.unwrap().path())),
            Err(_) => {
                let bytes = fs::read(path).unwrap_or_default();
                bytes.windows(SECRET.len()).any(|it| it == SECRET)
            }
        }
    }

    #[test]
    fn eraser_keeps_markers_if_the_region_is_allowed_or_rows_remain() {
        let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
        let key = row(RESTRICTED, b"de/ada").as_bytes().clone();
        write(&*store, Family::Data, &key, Some(SECRET));
        mark(&*store);
        assert_eq!(run(&*store, 2), 2);
        write(&*store, Family::Data, &key, None);
        assert_eq!([run(&*store, 0), run(&*store, 2)], [1, 0]);
    }

    #[test]
    fn eraser_removes_deleted_values_from_the_tables_and_the_journal() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(Engine::Fjall, dir.path(), Options::default()).unwrap();
        let key = |keyspace, key: &[u8]| row(keyspace, key).as_bytes().clone();
        let (flushed, recent) = (key(RESTRICTED, b"de/ada"), key(RESTRICTED, b"de/bob"));
        let (before, after) = (key(KeyspaceId(0), b"before"), key(KeyspaceId(0), b"after"));
        write(&*store, Family::Data, &flushed, Some(SECRET));
        store.maintain().unwrap();
        write(&*store, Family::Data, &recent, Some(SECRET));
        write(&*store, Family::Data, &before, Some(&b"kept"[..]));
        write(&*store, Family::Data, &flushed, None);
        write(&*store, Family::Data, &recent, None);
        mark(&*store);
        assert!(holds_secret(dir.path()));

        assert_eq!(run(&*store, 2), 0);
        assert!(!holds_secret(dir.path()));
        write(&*store, Family::Data, &after, Some(&b"kept"[..]));
        drop(store);
        let store = open(Engine::Fjall, dir.path(), Options::default()).unwrap();
        for key in [before, after] {
            assert_eq!(store.get(Family::Data, &key).unwrap().unwrap(), "kept");
        }
        assert_eq!(records(&*store, RESTRICTED).unwrap(), 0);
    }
}
