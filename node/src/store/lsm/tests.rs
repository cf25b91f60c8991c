//! Helpers for the tests of the engine.

mod buffer;
mod expiry;
mod frozen;
mod reads;
mod recovery;
mod trees;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use hansa_consistency::port::Write;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use super::*;
use crate::format::CURRENT;
use crate::store::directory::db_of;
use crate::store::record;

const MIB: u64 = 1 << 20;

pub(super) const OPTIONS: Options = Options {
    cache_bytes: 16 * MIB,
    reserve_bytes: 0,
};

fn open_with(dir: &Path, keys: Option<&Arc<Keyring>>) -> Result<LsmStore, StoreError> {
    if !db_of(dir).exists() {
        create(&db_of(dir), OPTIONS).unwrap();
    }
    LsmStore::open(&db_of(dir), OPTIONS, keys)
}

pub(super) fn open(dir: &Path) -> LsmStore {
    open_with(dir, None).unwrap()
}

/// The error of a store that is too damaged to open.
pub(super) fn rejection(dir: &Path) -> String {
    let error = open_with(dir, None)
        .err()
        .expect("the damage was not found");
    assert!(error.condemns(), "{error}");
    error.to_string()
}

/// Bytes that do not compress.
pub(super) fn noise(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(seed).fill(&mut bytes[..]);
    bytes.into()
}

pub(super) fn put(family: Family, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Write {
    Write {
        family,
        key: key.into(),
        value: Some(value.into()),
    }
}

pub(super) fn apply(store: &LsmStore, writes: &[Write]) {
    let encode = |family: Family, key: &[u8], value: &[u8], out: &mut Vec<u8>| {
        record::wrap_into(store.db.keys.as_deref(), CURRENT, family, key, value, out);
    };
    store.apply(&RawBatch::new(writes, &encode)).unwrap();
}

pub(super) fn commit(store: &LsmStore, writes: &[Write]) {
    apply(store, writes);
    store.sync().unwrap();
}

/// All records of a family. Gets and a descending scan must agree with them.
fn contents_of(
    view: &dyn RawView,
    keys: Option<&Keyring>,
    family: Family,
) -> BTreeMap<Bytes, Bytes> {
    let [ascending, descending] = [Order::Ascending, Order::Descending].map(|order| {
        let mut found = BTreeMap::new();
        let mut visit = |key: &[u8], stored: Bytes| {
            assert_eq!(view.get(family, key).unwrap().as_ref(), Some(&stored));
            found.insert(
                Bytes::copy_from_slice(key),
                record::unwrap(keys, family, key, stored).unwrap(),
            );
            ControlFlow::Continue(())
        };
        view.scan(family, &[], None, order, &mut visit).unwrap();
        found
    });
    assert!(ascending == descending);
    ascending
}

pub(super) fn contents(store: &LsmStore, family: Family) -> BTreeMap<Bytes, Bytes> {
    contents_of(&LsmView::of(&store.db), store.db.keys.as_deref(), family)
}

/// The paths and the contents of all files below a directory.
pub(super) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    paths
        .flat_map(|it| {
            if it.is_dir() {
                files(&it)
            } else {
                [(it.clone(), fs::read(it).unwrap())].into()
            }
        })
        .collect()
}

/// Copies the files of `from` that `to` lacks.
pub(super) fn copy_missing(from: &Path, to: &Path) {
    for (path, content) in files(from) {
        let path = to.join(path.strip_prefix(from).unwrap());
        if !path.exists() {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }
}

pub(super) fn copy(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_missing(dir, copy.path());
    copy
}

pub(super) fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = fs::read(path).unwrap();
    change(&mut content);
    fs::write(path, content).unwrap();
}

fn segment_path(dir: &TempDir, number: u32) -> PathBuf {
    segment::path(&db_of(dir.path()), number)
}
