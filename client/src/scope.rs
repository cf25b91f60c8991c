//! The arguments that limit a call to some rows.
//!
//! A node takes an empty key, prefix or lower bound as "all rows". In an application, such a value usually comes from a missing
//! variable, so the SDK rejects it. Only omitting the argument covers all rows.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::range::Lower;

use crate::error::Error;
use crate::key::Key;

/// The rows of one partition key that a [`query`](crate::Client::query) or a
/// [stream](crate::Changes::key) covers.
///
/// A partition key, such as `"ada"`, covers all of its rows. A pair, such as `("ada", "2026-")`,
/// covers the rows whose sort key starts with the second part. The call fails as
/// [`Invalid`](crate::ErrorKind::Invalid) if a part is empty. A [`Key`] counts as a pair if it has
/// a sort key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyScope {
    pub(crate) key: Key,
    /// Whether the caller has passed a prefix of the sort keys.
    has_prefix: bool,
}

impl KeyScope {
    pub(crate) fn check(&self) -> Result<(), Error> {
        check_key(&self.key.partition)?;
        match self.has_prefix {
            true => check_prefix("sort_prefix", &self.key.sort),
            false => Ok(()),
        }
    }
}

impl From<Key> for KeyScope {
    fn from(key: Key) -> KeyScope {
        let has_prefix = !key.sort.is_empty();
        KeyScope { key, has_prefix }
    }
}

macro_rules! from_partition_key {
    ($($type:ty),*) => {$(
        impl From<$type> for KeyScope {
            fn from(partition: $type) -> KeyScope {
                KeyScope::from(Key::from(partition))
            }
        }
    )*};
}

from_partition_key!(&str, String, &[u8], Vec<u8>, Bytes);

impl<const N: usize> From<&[u8; N]> for KeyScope {
    fn from(partition: &[u8; N]) -> KeyScope {
        KeyScope::from(Key::from(partition))
    }
}

impl<P: AsRef<[u8]>, S: AsRef<[u8]>> From<(P, S)> for KeyScope {
    fn from(pair: (P, S)) -> KeyScope {
        KeyScope {
            key: Key::from(pair),
            has_prefix: true,
        }
    }
}

pub(crate) fn check_key(partition: &[u8]) -> Result<(), Error> {
    let advice = "pass a partition key; only `scan` and a stream without `key` cover all keys";
    require("key", partition, advice)
}

pub(crate) fn check_prefix(field: &str, prefix: &[u8]) -> Result<(), Error> {
    require(field, prefix, "pass a prefix, or omit it to cover all rows")
}

/// An empty upper bound is valid, because it excludes rows.
pub(crate) fn check_range(range: Option<&v1::Range>) -> Result<(), Error> {
    let advice = "pass a bound, or omit it to start at the lowest value";
    match range.and_then(|it| it.lower.as_ref()) {
        Some(Lower::Gte(bound)) => require("range.gte", bound, advice),
        Some(Lower::Gt(bound)) => require("range.gt", bound, advice),
        None => Ok(()),
    }
}

pub(crate) fn require(field: &str, value: &[u8], advice: &str) -> Result<(), Error> {
    match value.is_empty() {
        true => Err(Error::invalid(format!("`{field}` is empty: {advice}")).with_field(field)),
        false => Ok(()),
    }
}
