//! Batch markers, which reveal that the engine has recovered without some of its batches.
//!
//! The engine opens a database without an error even if a journal is missing or truncated, or if one tree is in an older state. The *store
//! sequence* (`store/sequence.rs`), a counter that increases as the node writes, misses such a loss if later batches survive. Each column
//! family therefore numbers the batches that write to it. Batch `n` inserts the marker `n` and deletes the marker `n - 1`, and the marker 0
//! is never deleted. The newest marker of the family `meta`, to which every batch writes, lists the numbers of all families.
//!
//! | Lost batches of a family | Evidence |
//! | --- | --- |
//! | The first batches | The marker 0 is missing. |
//! | Batches in the middle | The marker before them was not deleted. |
//! | The last batches | The newest marker differs from the number that `meta` lists. |
//!
//! If all families have lost the same last batches, the markers look correct, but the store sequence detects the loss. The evidence is
//! stored data, so it survives a restart. A marker and its deletion cancel out when they are flushed.
//!
//! ```text
//! key:            0xff 0xff 0xff 0xff "marker/" | number u64 BE
//! value in meta:  1 if all earlier batches were synced, otherwise 0 | per family: number u64 BE
//! ```
//!
//! Older versions would read markers as damaged records, so markers are written only from version 4 of the on-disk format on.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use fjall::{Database, Keyspace, OwnedWriteBatch, PersistMode};
use hansa_consistency::port::Family;

use super::{broken, failure, read_failure};
use crate::store::StoreError;
use crate::store::directory::sync_names;

/// The prefix of all marker keys. Keys of rows and logs begin with the number of a Hansa keyspace, which is never 0xffff, so they cannot
/// collide with a marker.
pub(super) const START: &[u8] = b"\xff\xff\xff\xffmarker/";

/// The first key after the markers.
pub(super) const END: &[u8] = b"\xff\xff\xff\xffmarker0";

/// The name of a flag file in the database directory. It is created when records are dropped knowingly, because a damaged table is
/// replaced. While it exists, the markers are reset instead of checked.
const RESTART: &str = "restart-markers";

const FAMILIES: usize = Family::ALL.len();

pub(super) fn is_marker(key: &[u8]) -> bool {
    key.starts_with(START)
}

/// Whether this key and value are a marker that states that all earlier batches had been synced when its batch was written.
pub(super) fn proves_sync(key: &[u8], value: &[u8]) -> bool {
    is_marker(key) && value.first() == Some(&1)
}

fn key_of(number: u64) -> Vec<u8> {
    [START, &number.to_be_bytes()].concat()
}

/// Makes the next open of a closed database discard its markers instead of checking them.
pub(super) fn request_restart(db: &Path) -> io::Result<()> {
    File::create(db.join(RESTART))?.sync_all()?;
    sync_names(db)
}

/// The keys and values of one family's markers, in order.
pub(super) type Found = Vec<(Vec<u8>, Vec<u8>)>;

/// The number of each family's last batch. All are 0 until the first batch with markers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Markers([u64; FAMILIES]);

impl Markers {
    /// Reads and checks the markers of a database that was just opened in `path`.
    ///
    /// # Errors
    /// [`StoreError::Broken`] if batches are missing.
    pub(super) fn load(
        path: &Path,
        db: &Database,
        families: &[Keyspace],
    ) -> Result<Markers, StoreError> {
        let mut found: [Found; FAMILIES] = Default::default();
        for family in Family::ALL {
            for marker in families[family as usize].range(START..END) {
                let (key, value) = marker.into_inner().map_err(|it| read_failure(family, it))?;
                found[family as usize].push((key.to_vec(), value.to_vec()));
            }
        }
        let restarting = || StoreError::io("restarting the batch markers");
        let request = path.join(RESTART);
        if !request.try_exists().map_err(restarting())? {
            return Markers::check(&found).map_err(|family| {
                broken(format!(
                    "writes to column family {} are missing, because a journal or a manifest is missing, truncated or outdated",
                    family.name()
                ))
            });
        }
        let mut batch = db.batch().durability(Some(PersistMode::SyncAll));
        for (keyspace, markers) in families.iter().zip(found) {
            markers
                .into_iter()
                .for_each(|it| batch.remove(keyspace, it.0));
        }
        batch
            .commit()
            .map_err(|it| failure("deleting the batch markers", it))?;
        fs::remove_file(request)
            .and_then(|()| sync_names(path))
            .map_err(restarting())?;
        Ok(Markers::default())
    }

    /// Checks the markers of all families. The error is the first family that has lost batches.
    pub(super) fn check(found: &[Found; FAMILIES]) -> Result<Markers, Family> {
        if found.iter().all(Vec::is_empty) {
            return Ok(Markers::default());
        }
        let (_, newest) = found[Family::Meta as usize].last().ok_or(Family::Meta)?;
        let (listed, _) = newest.get(1..).unwrap_or_default().as_chunks();
        let numbers: Vec<u64> = listed.iter().copied().map(u64::from_be_bytes).collect();
        let numbers: [u64; FAMILIES] = numbers.try_into().map_err(|_| Family::Meta)?;
        let has_lost = |family: &Family| {
            let keys = found[*family as usize].iter().map(|it| &it.0);
            !keys.eq(&[key_of(0), key_of(numbers[*family as usize])])
        };
        Family::ALL
            .into_iter()
            .find(has_lost)
            .map_or(Ok(Markers(numbers)), Err)
    }

    pub(super) fn have_begun(&self) -> bool {
        *self != Markers::default()
    }

    /// Adds the markers to a batch that writes to the `touched` families.
    pub(super) fn add_to(
        &mut self,
        batch: &mut OwnedWriteBatch,
        families: &[Keyspace],
        touched: &mut [bool; FAMILIES],
        is_synced: bool,
    ) {
        if !self.have_begun() {
            *touched = [true; FAMILIES];
        }
        touched[Family::Meta as usize] = true;
        for (number, is_touched) in self.0.iter_mut().zip(*touched) {
            *number += u64::from(is_touched);
        }
        let numbers = self.0.iter().flat_map(|it| it.to_be_bytes());
        let listed: Vec<u8> = [u8::from(is_synced)].into_iter().chain(numbers).collect();
        for family in Family::ALL.into_iter().filter(|it| touched[*it as usize]) {
            let (keyspace, number) = (&families[family as usize], self.0[family as usize]);
            match number {
                1 => batch.insert(keyspace, key_of(0), &[][..]),
                _ => batch.remove_weak(keyspace, key_of(number - 1)),
            }
            let value = if family == Family::Meta {
                &listed[..]
            } else {
                &[]
            };
            batch.insert(keyspace, key_of(number), value);
        }
    }
}
