//! Reads the intact records of a store that cannot be opened, without changing it. Only the engine `fjall` supports this.

use std::path::Path;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::layout;
use hansa_consistency::port::Family;

use super::damage::LostRange;
use super::directory::db_of;
use super::keyring::Keyring;
use super::lsm::salvage::Records;
use super::{StoreError, record};

/// Reads [`agreed_format`](super::agreed_format) from the closed store in `dir`. Returns `None` if the record is missing or unreadable.
pub(crate) fn peek_agreed_format(dir: &Path, keys: Option<&Keyring>) -> Option<u64> {
    let mut records = Records::of_metadata(&db_of(dir), keys).ok()?;
    let mut all = std::iter::from_fn(|| records.next_record().ok()?);
    let (key, stored) = all.find(|it| it.0 == layout::FORMAT)?;
    u64::from_record(&record::unwrap(keys, Family::Meta, &key, stored).ok()?).ok()
}

/// Reads the records of each family in the order of their keys.
pub(crate) struct SalvageReader<'a> {
    families: [Records; Family::ALL.len()],
    keys: Option<&'a Keyring>,
    /// The keys of the records that failed their own checksum.
    damaged: Vec<LostRange>,
}

/// The damage of a store.
pub(crate) struct Losses {
    pub(crate) ranges: Vec<LostRange>,
    /// Descriptions of damage that is not limited to a key range, so any record may be lost.
    pub(crate) problems: Vec<String>,
}

impl<'a> SalvageReader<'a> {
    /// Opens the closed store in `dir`. Holds the contents of its journals in memory.
    pub(crate) fn open(dir: &Path, keys: Option<&'a Keyring>) -> Result<Self, StoreError> {
        Ok(SalvageReader {
            families: Records::open(&db_of(dir), keys)?,
            keys,
            damaged: Vec::new(),
        })
    }

    /// The key and the value of a family's next intact record. The family must not be `Log`.
    pub(crate) fn next(&mut self, family: Family) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        while let Some((key, stored)) = self.families[family as usize].next_record()? {
            match record::unwrap(self.keys, family, &key, stored) {
                Ok(value) => return Ok(Some((key, value))),
                Err(StoreError::Damaged(_)) => self.reject(family, key),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Counts a record as lost.
    pub(crate) fn reject(&mut self, family: Family, key: Bytes) {
        self.damaged.push(LostRange {
            family,
            from: Some(key.clone()),
            to: Some(key),
        });
    }

    /// Reads the remaining records, and returns all damage.
    pub(crate) fn finish(mut self) -> Result<Losses, StoreError> {
        for records in &mut self.families {
            while records.next_record()?.is_some() {}
        }
        let blocks = self.families.iter().flat_map(Records::lost);
        Ok(Losses {
            ranges: blocks.chain(self.damaged).collect(),
            problems: Records::problems(&self.families),
        })
    }
}
