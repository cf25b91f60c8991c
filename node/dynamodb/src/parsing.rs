//! Parses a request within a small multiple of its size.
//!
//! The lists and maps here stop growing at their limits. The large parts of a batch or a transaction stay JSON, and become trees one at a time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::error::{Result, ensure, invalid};
use crate::item::{self, pass};
use crate::limits::{KEPT_PART_BYTES_MAX, STRING_BYTES_MAX};
use crate::lock::lock;

/// Longer JSON is processed while another thread takes over the runtime's tasks.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Runs work that parses or writes this much JSON. Long work on a thread of the runtime would delay the messages of the node's peers, and
/// the node would then reject strong requests for lack of a quorum.
pub(crate) fn process_json<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    match bytes <= INLINE_BYTES_MAX {
        true => work(),
        false => tokio::task::block_in_place(work),
    }
}

fn parse_with<T>(json: &[u8], parser: fn(&[u8]) -> Result<T>) -> Result<T> {
    process_json(json.len(), || parser(json))
}

/// Parses the body of a request.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    parse_with(body, |json| {
        ensure!(
            json.len() <= STRING_BYTES_MAX || longest_string(json) <= STRING_BYTES_MAX,
            invalid(format!(
                "Item size has exceeded the maximum allowed size: a string can have at most {STRING_BYTES_MAX} bytes"
            ))
        );
        item::parse::<T>(json)
    })
}

/// The length of the longest complete string, in which each escape counts as one byte.
fn longest_string(json: &[u8]) -> usize {
    // `start` moves forward with each escape, and `escaped` is the position of the byte after its backslash.
    let (mut longest, mut start, mut escaped) = (0, None::<usize>, None);
    for at in memchr::memchr2_iter(b'"', b'\\', json) {
        match (json[at], start) {
            _ if escaped == Some(at) => {}
            (b'"', None) => start = Some(at + 1),
            (b'"', Some(from)) => {
                longest = at.saturating_sub(from).max(longest);
                start = None;
            }
            _ => {
                let saved = if json.get(at + 1) == Some(&b'u') {
                    5
                } else {
                    1
                };
                start = start.map(|it| it + saved);
                escaped = Some(at + 1);
            }
        }
    }
    longest
}

fn is_small(json: &RawValue) -> bool {
    json.get().len() <= KEPT_PART_BYTES_MAX
}

/// The JSON of a `T`. It is checked with the rest of its request, so its errors take precedence over those of the handler.
pub(crate) struct Deferred<T> {
    json: Box<RawValue>,
    /// The tree of a small part, until the first call of [`Deferred::decode`] takes it.
    tree: Mutex<Option<T>>,
}

impl<T: DeserializeOwned> Deferred<T> {
    pub(crate) fn decode(&self) -> Result<T> {
        let kept = lock(&self.tree).take();
        match kept {
            Some(tree) => Ok(tree),
            None => parse_with(self.json.get().as_bytes(), item::parse_part::<T>),
        }
    }

    /// Whether a request may keep the trees of all such parts.
    pub(crate) fn is_small(&self) -> bool {
        is_small(&self.json)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Deferred<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?;
        let tree = item::parse_part::<T>(json.get().as_bytes()).map_err(pass::<D::Error>)?;
        Ok(Deferred {
            json: json.to_owned(),
            tree: Mutex::new(is_small(json).then_some(tree)),
        })
    }
}

/// A list that keeps its first `MAX` members, and counts the others. Reject it unless its length is at most `MAX`.
pub(crate) struct List<T, const MAX: usize> {
    pub(crate) members: Vec<T>,
    pub(crate) length: usize,
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for List<T, MAX> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> std::result::Result<Self, A::Error> {
        while self.length < MAX {
            let Some(member) = list.next_element::<T>()? else {
                return Ok(self);
            };
            self.members.push(member);
            self.length += 1;
        }
        while list.next_element::<IgnoredAny>()?.is_some() {
            self.length += 1;
        }
        Ok(self)
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_seq(Self {
            members: Vec::new(),
            length: 0,
        })
    }
}

/// A map that skips the rest of its entries once it has more than `MAX`. Reject it unless it has at most `MAX`.
#[derive(Serialize)]
pub(crate) struct Entries<T, const MAX: usize>(pub(crate) BTreeMap<String, T>);

impl<T, const MAX: usize> Default for Entries<T, MAX> {
    fn default() -> Self {
        Entries(BTreeMap::new())
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Entries<T, MAX> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> std::result::Result<Self, A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            if self.0.len() <= MAX {
                self.0.insert(name, map.next_value::<T>()?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(self)
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Entries<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::item::Item;

    thread_local! {
        /// The number of `Counted` values that exist, and its peak.
        static ALIVE: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
    }

    struct Counted;

    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: Deserializer<'de>>(
            deserializer: D,
        ) -> std::result::Result<Self, D::Error> {
            IgnoredAny::deserialize(deserializer)?;
            let (alive, peak) = ALIVE.get();
            ALIVE.set((alive + 1, peak.max(alive + 1)));
            Ok(Counted)
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            let (alive, peak) = ALIVE.get();
            ALIVE.set((alive - 1, peak));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_long_json_is_processed() {
        let processing = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send("heartbeat") });
            process_json(INLINE_BYTES_MAX + 1, || receiver.recv())
        });
        assert_eq!(processing.await.unwrap(), Ok("heartbeat"));
    }

    #[test]
    fn list_counts_the_members_that_it_does_not_keep() {
        for (length, kept) in [(0, 0), (2, 2), (3, 3), (1000, 3)] {
            let json = serde_json::to_string(&Vec::from_iter(0..length)).unwrap();
            let list: List<usize, 3> = serde_json::from_str(&json).unwrap();
            assert_eq!(
                (list.length, list.members),
                (length, Vec::from_iter(0..kept))
            );
        }
    }

    #[test]
    fn escapes_count_once_in_the_length_of_a_string() {
        assert_eq!(longest_string(br#"{"a":"\"\\\u0041b",     "cd":"\\"}"#), 4);
    }

    #[test]
    fn oversized_string_is_rejected_before_serde_quotes_it() {
        let json = format!(r#"{{"a":"{}"}}"#, "\x7f".repeat(STRING_BYTES_MAX + 1));
        let error = parse::<BTreeMap<String, bool>>(json.as_bytes()).unwrap_err();
        assert!(
            error.message.contains("a string can have at most"),
            "{}",
            error.message
        );
    }

    #[test]
    fn map_keeps_one_entry_more_than_its_limit() {
        let entries: Entries<u8, 2> = parse(br#"{"a":1,"a":2,"b":3,"c":4,"d":5}"#).unwrap();
        assert_eq!(
            serde_json::to_string(&entries).unwrap(),
            r#"{"a":2,"b":3,"c":4}"#
        );
    }

    #[test]
    fn large_deferred_parts_are_decoded_one_at_a_time() {
        ALIVE.set((0, 0));
        let part = format!("{{{}}}", " ".repeat(KEPT_PART_BYTES_MAX));
        let json = format!("[{part}, {part}, {part}]");
        let list: List<Deferred<Counted>, 3> = serde_json::from_str(&json).unwrap();
        assert_eq!((list.members.len(), ALIVE.get()), (3, (0, 1)));
    }

    #[test]
    fn small_deferred_part_is_parsed_again_only_for_a_second_use() {
        ALIVE.set((0, 0));
        let part: Deferred<Counted> = serde_json::from_str("{}").unwrap();
        assert_eq!(ALIVE.get(), (1, 1));
        let _first = part.decode().unwrap();
        assert_eq!(ALIVE.get(), (1, 1));
        let _second = part.decode().unwrap();
        assert_eq!(ALIVE.get(), (2, 2));
    }

    #[test]
    fn deferred_part_has_the_value_or_the_error_of_its_tree() {
        for value in [
            r#"{"N":"1.0"}"#,
            r#"{"N":"x"}"#,
            r#"{"SS":["a","a"]}"#,
            "{}",
        ] {
            let json = format!(r#"{{"part": {{"a": {value}}}}}"#);
            let direct =
                parse::<BTreeMap<String, Item>>(json.as_bytes()).map(|it| it["part"].clone());
            let deferred = parse::<BTreeMap<String, Deferred<Item>>>(json.as_bytes());
            assert_eq!(deferred.map(|it| it["part"].decode().unwrap()), direct);
        }
    }
}
