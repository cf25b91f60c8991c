//! Replaces the keys of changes with pseudonyms, so that a destination can group rows without learning their keys.
//!
//! A *pseudonym* is an HMAC-SHA256 in hexadecimal. The keys are replaced as soon as a change arrives, in `follow.rs` and
//! `member.rs`, so no later code can send or log a real key. The event ID is a hash of the replaced keys, so it cannot
//! be computed from a guessed key either.

#[cfg(feature = "delta")]
mod cursor;

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use aws_lc_rs::hmac;
use hansa_client::{Bytes, Change, Key};

use crate::file::read_text;

/// The minimum length of a secret in bytes. Anyone who has one key and its pseudonym can test guesses of the secret.
const SECRET_BYTES_MIN: usize = 32;

/// The secret from which a sink derives its pseudonyms.
pub(crate) struct Pseudonyms {
    secret: hmac::Key,
}

impl Pseudonyms {
    pub(crate) fn read(file: &Path) -> anyhow::Result<Pseudonyms> {
        // The error omits the path, because a user may have entered the secret itself instead of a path.
        let pseudonyms = read_text(file).and_then(|it| Pseudonyms::parse(&it));
        pseudonyms.context("`pseudonym_secret_file`")
    }

    fn parse(text: &str) -> anyhow::Result<Pseudonyms> {
        let text = text.trim();
        ensure!(
            text.len() >= SECRET_BYTES_MIN && !text.contains('\n'),
            "the secret must be one line of at least {SECRET_BYTES_MIN} bytes: create it with \
             `openssl rand -hex 32`"
        );
        let secret = hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes());
        Ok(Pseudonyms { secret })
    }

    /// Each use has its own label, so that no key has the same HMAC as a value of another use.
    fn digest(&self, label: &str, bytes: &[u8]) -> String {
        let tag = hmac::sign(&self.secret, &[label.as_bytes(), bytes].concat());
        let mut text = String::new();
        for byte in tag.as_ref() {
            let _ = write!(text, "{byte:02x}");
        }
        text
    }

    /// Replaces the partition key and all sort keys of a change.
    pub(crate) fn apply(&self, change: &mut Change) {
        self.replace(&mut change.key, &mut change.registers);
    }

    fn replace(&self, key: &mut Key, registers: &mut [(Bytes, Bytes)]) {
        let partition = self.digest("key:", &key.partition);
        // Sort keys are often dates or small numbers. Their frequencies would reveal them if all partition keys shared
        // their pseudonyms.
        let label = format!("sort:{partition}:");
        let sorts = registers.iter_mut().map(|it| &mut it.0);
        for sort in sorts.chain([&mut key.sort]) {
            if !sort.is_empty() {
                *sort = Bytes::from(self.digest(&label, &sort[..]));
            }
        }
        // The original order would reveal the order of the sort keys.
        registers.sort();
        key.partition = Bytes::from(partition);
    }

    /// Identifies the combination of this secret and a key prefix, without revealing the secret.
    pub(crate) fn scope(&self, key_prefix: &str) -> String {
        self.digest("scope:", key_prefix.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn pseudonyms(letter: &str) -> Pseudonyms {
        Pseudonyms::parse(&format!("{}\r\n", letter.repeat(32))).unwrap()
    }

    fn replaced(letter: &str, partition: &'static str, sort: &'static str) -> Key {
        let mut key = Key {
            partition: partition.into(),
            sort: sort.into(),
        };
        pseudonyms(letter).replace(&mut key, &mut []);
        key
    }

    /// The expected values come from Python's `hmac` module. Destinations store them, so they must never change.
    #[test]
    fn pseudonyms_match_the_documented_formula() {
        let key = replaced("a", "ada", "2026");
        assert_eq!(
            key.partition,
            "ddebfa7b9dc9e1e5ea9bf07bb89b34c8a1fc85edbcfd1162cb44244761d273d7"
        );
        assert_eq!(
            key.sort,
            "bb9ba069fe7bc8a9ae5356e58f64bfcd026fd857807eb0424c9d0d9ef4a658e9"
        );
        assert!(replaced("a", "ada", "").sort.is_empty());
        assert_ne!(replaced("a", "bob", "2026").sort, key.sort);
        assert_ne!(replaced("b", "ada", "2026").partition, key.partition);
    }

    #[test]
    fn pseudonyms_replace_the_sort_keys_of_a_bundle() {
        let mut key = Key::from("ada");
        let mut registers = [(Bytes::from("2026"), Bytes::from("value"))];
        pseudonyms("a").replace(&mut key, &mut registers);
        assert_eq!(registers[0].0, replaced("a", "ada", "2026").sort);
        assert_eq!(registers[0].1, "value");
    }

    #[test]
    fn secret_must_be_one_long_line() {
        let long = "a".repeat(32);
        for text in [
            String::new(),
            "a".repeat(31) + "\n",
            format!("{long}\n{long}"),
        ] {
            assert!(Pseudonyms::parse(&text).is_err(), "{text:?}");
        }
    }
}
