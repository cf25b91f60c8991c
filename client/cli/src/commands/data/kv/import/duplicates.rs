//! Finds the records that have the same key, in an input of any size.
//!
//! The digest of each key is appended to one of several parts, which move from memory to temporary files as they grow. Equal keys are in
//! the same part, so the search needs only one part in memory at a time.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use hansa_client::Key;
use tempfile::SpooledTempFile;

/// Each part can need a file descriptor. With this many, the search of 100 million keys needs about 100 MB of memory.
const PARTS: usize = 64;

/// A part of up to this many bytes stays in memory, so that an input of two million keys needs no temporary directory.
const PART_MEMORY_BYTES: usize = 1 << 20;

/// How many duplicates an error lists.
const EXAMPLES_MAX: usize = 10;

/// The keys of the records. Each entry has a key's digest of 128 bits, and the record's line or entry number.
pub(super) struct KeyLog {
    hashers: [RandomState; 2],
    parts: Vec<BufWriter<SpooledTempFile>>,
}

/// The *replaced* records, whose key also occurs in a later record.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// A bit for each line or entry number.
    replaced: Vec<u64>,
    count: u64,
    /// The first pairs of a record's number and the number of the record that it replaces.
    examples: BTreeSet<(u64, u64)>,
}

impl KeyLog {
    pub(super) fn new() -> KeyLog {
        KeyLog::with_part_memory(PART_MEMORY_BYTES)
    }

    fn with_part_memory(bytes: usize) -> KeyLog {
        let part = |_| BufWriter::new(SpooledTempFile::new(bytes));
        KeyLog {
            hashers: [RandomState::new(), RandomState::new()],
            parts: (0..PARTS).map(part).collect(),
        }
    }

    /// Records must be added in the order of their numbers.
    pub(super) fn add(&mut self, number: u64, key: &Key) -> io::Result<()> {
        let [high, low] = self.hashers.each_ref().map(|it| it.hash_one(key));
        let entry = [high, low, number].map(u64::to_le_bytes);
        self.parts[high as usize % PARTS].write_all(entry.as_flattened())
    }

    pub(super) fn into_duplicates(self) -> io::Result<Duplicates> {
        let mut found = Duplicates::default();
        for part in self.parts {
            let mut file = part.into_inner()?;
            file.rewind()?;
            let (mut entries, mut latest) = (BufReader::new(file), HashMap::new());
            while !entries.fill_buf()?.is_empty() {
                let mut entry = [[0_u8; 8]; 3];
                entries.read_exact(entry.as_flattened_mut())?;
                let [high, low, number] = entry.map(u64::from_le_bytes);
                if let Some(earlier) = latest.insert((high, low), number) {
                    found.add(earlier, number);
                }
            }
        }
        Ok(found)
    }
}

/// The index of a number's word in [`Duplicates::replaced`], and the mask of its bit.
fn bit_of(number: u64) -> (usize, u64) {
    ((number / 64) as usize, 1 << (number % 64))
}

impl Duplicates {
    fn add(&mut self, earlier: u64, later: u64) {
        let (word, mask) = bit_of(earlier);
        if word >= self.replaced.len() {
            self.replaced.resize(word + 1, 0);
        }
        self.replaced[word] |= mask;
        self.count += 1;
        self.examples.insert((later, earlier));
        if self.examples.len() > EXAMPLES_MAX {
            self.examples.pop_last();
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn is_replaced(&self, number: u64) -> bool {
        let (word, mask) = bit_of(number);
        self.replaced.get(word).is_some_and(|it| it & mask != 0)
    }

    /// Lists the first duplicates. `unit` is the word that precedes a record's number: "line" or "entry".
    pub(super) fn describe(&self, unit: &str) -> String {
        let describe =
            |(later, earlier): &(u64, u64)| format!("{unit} {later} repeats {unit} {earlier}");
        let mut examples: Vec<String> = self.examples.iter().map(describe).collect();
        if self.count > EXAMPLES_MAX as u64 {
            examples.push(format!("and {} more", self.count - EXAMPLES_MAX as u64));
        }
        examples.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_finds_distant_duplicates_in_memory_and_in_temporary_files() {
        for mut keys in [KeyLog::new(), KeyLog::with_part_memory(100)] {
            for number in 1..=5012_u64 {
                let key = Key::from(("a", (number % 5000).to_string()));
                keys.add(number, &key).unwrap();
            }
            keys.add(5013, &Key::from("a13")).unwrap();
            let found = keys.into_duplicates().unwrap();
            assert_eq!(found.count(), 12);
            assert!((1..=5013).filter(|it| found.is_replaced(*it)).eq(1..=12));
            let text = found.describe("line");
            assert!(text.starts_with("line 5001 repeats line 1, "), "{text}");
            assert!(text.ends_with("repeats line 10, and 2 more"), "{text}");
        }
    }
}
