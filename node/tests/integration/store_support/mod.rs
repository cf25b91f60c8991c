//! The cases and helpers of the storage conformance suite.

pub(crate) mod cases;
pub(crate) mod crash;
pub(crate) mod disk;
pub(crate) mod full;
pub(crate) mod groups;
pub(crate) mod mounts;
pub(crate) mod rot;
mod say;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use hansa_consistency::port::{Family, Write};
use hansa_node::store::verify::{Counts, Unverified, verify};
use hansa_node::store::{Engine, Options, Store, StoreError, View};

use self::say::say;

/// A small cache, and a reserve of free disk space that is small enough for the tests' file systems.
pub(crate) const OPTIONS: Options = Options {
    cache_bytes: 4 << 20,
    reserve_bytes: 1 << 20,
};

/// Opens a store that writes the newest format.
pub(crate) fn open(
    engine: Engine,
    dir: &Path,
    options: Options,
) -> Result<Arc<dyn Store>, StoreError> {
    hansa_node::store::open(engine, dir, options)
        .inspect(|it| it.write_format(hansa_node::format::CURRENT))
}

/// A write of `value` under `key`.
pub(crate) fn put(family: Family, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Write {
    Write {
        family,
        key: Bytes::copy_from_slice(key.as_ref()),
        value: Some(Bytes::copy_from_slice(value.as_ref())),
    }
}

/// A delete of `key`.
pub(crate) fn delete(family: Family, key: impl AsRef<[u8]>) -> Write {
    Write {
        family,
        key: Bytes::copy_from_slice(key.as_ref()),
        value: None,
    }
}

/// The pairs of a range.
pub(crate) fn pairs(
    view: &(impl View + ?Sized),
    family: Family,
    from: &[u8],
    to: Option<&[u8]>,
) -> Vec<(Vec<u8>, Bytes)> {
    let mut pairs = Vec::new();
    view.scan(family, from, to, &mut |key, value| {
        pairs.push((key.to_vec(), value));
        ControlFlow::Continue(())
    })
    .expect("a healthy store is scanned");
    pairs
}

/// Verifies all records of a store, without interpreting their values.
pub(crate) fn verify_all(view: &dyn View) -> Result<Counts, Unverified> {
    verify(view, &AtomicBool::new(false), &|_, _| Ok(()))
}
