//! The JSON values that indexes read.
//!
//! A value is an object of [`VALUE_BYTES`] bytes. It has the number `rank`, the name of a *group* in each of the five members `g0` to
//! `g4`, and ten members of random text.

use std::fmt::Write as _;
use std::sync::LazyLock;

use bytes::Bytes;
use hansa_client::{IndexSpec, IndexType};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::keys;

pub(super) const VALUE_BYTES: usize = 1000;
/// The number of members that name the group, each of which can have an index.
pub(super) const GROUP_MEMBERS: usize = 5;
const TEXT_MEMBERS: usize = 10;
/// The text repeats after this many bytes, which is far more than a storage engine compresses at once.
const POOL_BYTES: usize = 8 << 20;

/// Random letters. Values copy their text from here, which costs the generator little CPU time.
static POOL: LazyLock<String> = LazyLock::new(|| {
    let bytes = keys::value(0, POOL_BYTES + VALUE_BYTES);
    bytes.iter().map(|it| char::from(b'a' + it % 26)).collect()
});

/// The index that matches one of the group members, and orders by the rank.
pub(super) fn index(member: usize) -> IndexSpec {
    IndexSpec::new()
        .match_field(format!("/g{member}"), IndexType::String)
        .order_field("/rank", IndexType::Number)
}

pub(super) fn group_name(group: u64) -> String {
    format!("{group:016x}")
}

pub(super) fn value(group: u64, rank: u64) -> Bytes {
    let (name, mut text) = (group_name(group), String::with_capacity(VALUE_BYTES));
    // Writing to a string cannot fail.
    let _ = write!(text, r#"{{"rank":{rank}"#);
    for member in 0..GROUP_MEMBERS {
        let _ = write!(text, r#","g{member}":"{name}""#);
    }
    let mut start = xxh3_64_with_seed(&rank.to_le_bytes(), group) as usize % POOL_BYTES;
    for member in 0..TEXT_MEMBERS {
        let _ = write!(text, r#","t{member}":""#);
        // The last member leaves room only for its quote and the closing brace.
        let length = (VALUE_BYTES - 2 - text.len()) / (TEXT_MEMBERS - member);
        text.push_str(&POOL[start..start + length]);
        text.push('"');
        start += length;
    }
    text.push('}');
    text.into()
}

/// A value in a new group, so that it changes the row's entry in every index, and is unique.
pub(super) fn random() -> Bytes {
    value(rand::random(), rand::random::<u32>().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hansa stores an invalid value without indexing it, which would make indexes look free.
    #[test]
    fn values_are_json_of_a_fixed_size_with_all_indexed_members() {
        for (group, rank) in [(0, 0), (u64::MAX, u64::MAX)] {
            let bytes = value(group, rank);
            assert_eq!(bytes.len(), VALUE_BYTES);
            let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(json["rank"], rank);
            for member in 0..GROUP_MEMBERS {
                assert_eq!(json[format!("g{member}")], group_name(group));
            }
        }
    }
}
