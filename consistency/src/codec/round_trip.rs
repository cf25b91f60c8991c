//! Seeded round-trip property tests for every type that implements [`Encode`].
//!
//! Each file lists its encoded types in a call of `round_trip_tests!`. The types need no generators: [`generate`] builds a random
//! encoding field by field, guided by the decoder's errors. [`check`] then tests two properties:
//!
//! 1. Encoding a value and decoding the result returns the same value.
//! 2. Every field takes more than one value. A field that the encoding omits always decodes to the same value, so the first
//!    property alone cannot detect the omission.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;

use bytes::Bytes;

use super::{DecodeError, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, Row};

/// The fields that encodings omit on purpose, by type and name.
const OMITTED_FIELDS: [(&str, &str); 7] = [
    // Session tokens, cursors and the peer messages of change streams carry the rebalancing stage separately.
    ("Context", "stage"),
    // Only session tokens carry this field, which records the newest data loss that the session was checked against.
    ("Context", "loss_mark"),
    // The enclosing `Configuration` encodes the next two fields.
    ("Moves", "absences"),
    ("Topology", "former"),
    // These fields describe the running process, and are reset at startup.
    ("ClosedTimestamps", "due"),
    ("Origins", "is_fresh"),
    ("RowCopy", "from"),
];

/// Private helper types that need no test of their own, because the tests of `Roster` and `Topology` cover them.
const TESTED_AS_PARTS: [&str; 2] = ["End", "Placed"];

/// The minimum number of values checked per type.
const SAMPLES_MIN: usize = 128;

/// A field that is still constant after this many values fails the test.
const SAMPLES_MAX: usize = 4096;

/// Appended to an incomplete encoding. These bytes are not a valid number or flag, so the decoder's error names the next field.
const PADDING: [u8; 64] = [0xff; 64];

/// Defines a test that runs [`check`] for each of the given types.
macro_rules! round_trip_tests {
    ($($encoded:ty),+ $(,)?) => {
        #[test]
        fn encodings_round_trip() {
            $($crate::codec::round_trip::check::<$encoded>();)+
        }
    };
}
pub(crate) use round_trip_tests;

/// A SplitMix64 generator. It always starts from the same seed, so every run checks the same values.
#[derive(Default)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.number() % bound
    }

    pub(crate) fn bytes(&mut self, length: u64) -> Vec<u8> {
        (0..length).map(|_| self.number() as u8).collect()
    }
}

/// Returns a plausible encoding of the field that decoding errors call `what`.
fn field(random: &mut Random, what: &str, is_first: bool) -> Bytes {
    let mut out = Encoder::default();
    let roll = random.below(100);
    match what {
        "row" if roll < 75 => {
            let (key, element) = (random.bytes(2), (roll < 25).then_some(&b"element"[..]));
            out.put(&Row::new(KeyspaceId(1), 4, &key, b"", element).unwrap());
        }
        "digest" if roll < 75 => out.bytes(&random.bytes(16)),
        // The shortest non-empty `Symbols`: an 8-byte total, followed by one symbol of 17 bytes.
        "symbols" if roll < 75 => out.bytes(&random.bytes(8 + 17)),
        // The highest bits of these versions are flags for optional sections of the encoding, so use all 64 bits.
        "configuration version" | "roster version" => out.number(random.number()),
        // These versions are fields of `Moves`. Avoid 0, because a configuration whose `Moves` has the default value omits its former nodes
        // from the encoding, and would not round-trip.
        "version" => out.number(1 + roll),
        "kind of range query" => out.u8(2 + random.below(2) as u8),
        // Bit 7 marks a regional keyspace.
        "keyspace type" => out.u8((random.below(8) | (random.below(2) << 7)) as u8),
        // Bit 3 announces the context of the rows that a report omits.
        "obstacle and flags" => out.u8((random.below(5) | (random.below(2) << 3)) as u8),
        "action" => out.u8(random.below(15) as u8),
        // Bit 32 is the flag for the locks of a strong value.
        "strong version and flags" => out.number(roll | random.below(2) << 32),
        // The tag that selects the kind of item in a counter's state.
        "counter item" => out.u8(random.below(4) as u8),
        // 0x80 is the tag of `Transfer::Page`.
        "transfer message" if roll < 50 => out.u8(0x80),
        // One region, a weak mark, and a node of that region.
        "context" if roll < 20 => {
            out.list([(1u64, 1 + roll), (257, 1 + roll), (769, 1)].into_iter())
        }
        // In a list of regions, the number 256 is special. In a `Context`, it marks the time at which a session saw a value expire. In
        // a `Topology`, it marks a read-only region.
        "number" if roll < 25 => out.number(256),
        // The first byte of an enum selects the variant.
        _ if is_first && roll < 50 => out.number(random.below(11)),
        // Mostly small numbers, which are also valid as flags, tags and lengths.
        _ => out.number(match random.below(100) {
            0..40 => 0,
            40..75 => 1,
            75..85 => 2,
            85..92 => 3 + random.below(8),
            _ => (random.number() >> random.below(57)) | 0x80,
        }),
    }
    out.finish()
}

/// Tries to build a valid encoding and returns its value. Appends a field while the decoder needs more input, and removes fields
/// when the decoder rejects them.
fn generate<T: Encode>(random: &mut Random) -> Option<T> {
    let (mut bytes, mut starts) = (Vec::<u8>::new(), Vec::<usize>::new());
    for _ in 0..300 {
        let mut input = Decoder::new(&Bytes::from([&bytes[..], &PADDING[..]].concat()));
        let outcome = T::decode(&mut input);
        let what = match (outcome, input.at > bytes.len()) {
            (Ok(value), false) => return Some(value),
            (Err(_), false) => {
                // The invalid field is usually the last one, but a map is validated only at its end.
                let kept = match random.below(8) {
                    0 => random.below(starts.len() as u64) as usize,
                    _ => starts.len() - 1,
                };
                bytes.truncate(starts[kept]);
                starts.truncate(kept);
                continue;
            }
            (Err(DecodeError::Malformed { what }), true) => what,
            (_, true) => "",
        };
        // Sometimes try to decode without the padding. Some records extend to the end of the input, so their decoders always read the
        // padding and would never finish.
        if random.below(2) == 0 {
            let mut unpadded = Decoder::new(&Bytes::copy_from_slice(&bytes));
            if let Ok(value) = T::decode(&mut unpadded) {
                return Some(value);
            }
        }
        starts.push(bytes.len());
        bytes.extend_from_slice(&field(random, what, starts.len() == 1));
    }
    None
}

/// The distinct values seen in each field, by the name of the type or variant and the name of the field.
#[derive(Default)]
struct FieldValues(BTreeMap<(String, String), BTreeSet<String>>);

impl FieldValues {
    /// Records the outermost named fields of a value, as its `Debug` output shows them.
    fn record(&mut self, value: &impl Debug) {
        let text = format!("{value:#?}");
        let indent = |line: &str| line.len() - line.trim_start().len();
        let is_name = |name: &str| name.starts_with(|it: char| it.is_ascii_lowercase());
        let (mut lines, mut owner) = (text.lines().peekable(), "");
        while let Some(line) = lines.next() {
            let named = line.trim_start().split_once(": ");
            let Some((name, start)) = named.filter(|it| is_name(it.0) && !it.0.contains('"'))
            else {
                let header = line.strip_suffix(" {");
                owner = header.and_then(|it| it.rsplit(' ').next()).unwrap_or(owner);
                continue;
            };
            let mut shown = start.to_owned();
            while let Some(inner) = lines.next_if(|it| indent(it) > indent(line)) {
                shown.push_str(inner.trim_start());
            }
            let key = (owner.to_owned(), name.to_owned());
            self.0.entry(key).or_default().insert(shown);
        }
    }

    /// Returns the fields that have had only one value, except those that are omitted on purpose.
    fn constant(&self) -> Vec<String> {
        let constant = self.0.iter().filter(|(_, values)| values.len() < 2);
        constant
            .map(|((owner, name), _)| (owner.as_str(), name.as_str()))
            .filter(|it| !OMITTED_FIELDS.contains(it))
            .map(|(owner, name)| format!("{owner}.{name}"))
            .collect()
    }
}

/// Checks the round trip of random values of one type, and returns the fields that never varied.
fn constant_fields<T: Encode + Debug>() -> Vec<String> {
    let (mut random, mut fields) = (Random::default(), FieldValues::default());
    let name = type_name::<T>();
    for sample in 1..=SAMPLES_MAX {
        let Some(value) = (0..200).find_map(|_| generate::<T>(&mut random)) else {
            panic!("cannot generate a valid {name}; add a rule for its fields to `field`");
        };
        assert_eq!(
            format!("{:?}", T::from_record(&value.to_record())),
            format!("Ok({value:?})"),
            "sample {sample} of {name}"
        );
        fields.record(&value);
        if sample >= SAMPLES_MIN && fields.constant().is_empty() {
            break;
        }
    }
    fields.constant()
}

/// Checks that the values of one type round-trip, and that its encoding omits no field.
pub(crate) fn check<T: Encode + Debug>() {
    let constant = constant_fields::<T>();
    assert!(
        constant.is_empty(),
        "the encoding of {} omits {constant:?}; encode these fields or list them in OMITTED_FIELDS",
        type_name::<T>()
    );
}

/// Returns the types under `folder` that implement [`Encode`] but are not listed in their file's `round_trip_tests!`.
fn untested_types(folder: &Path) -> Vec<String> {
    let mut untested = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            untested.extend(untested_types(&path));
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let call = text.split_once("round_trip_tests!(");
            let listed = call.and_then(|it| it.1.split_once(");"));
            let listed = listed.map_or("", |it| it.0).split(',').map(str::trim);
            let tested: Vec<&str> = listed.chain(TESTED_AS_PARTS).collect();
            let encoded = text
                .lines()
                .filter_map(|it| it.strip_prefix("impl Encode for ")?.strip_suffix(" {"));
            let missing = encoded.filter(|it| !tested.contains(it));
            untested.extend(missing.map(|it| format!("{it} in {}", path.display())));
        }
    }
    untested
}

#[test]
fn every_encoded_type_has_a_round_trip_test() {
    let untested = untested_types(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    assert!(
        untested.is_empty(),
        "add these types to `round_trip_tests!` in their files: {untested:?}"
    );
}

#[test]
fn a_field_that_the_encoding_omits_is_detected() {
    #[derive(Debug)]
    struct Lossy {
        kept: u64,
        omitted: u64,
    }

    impl Encode for Lossy {
        fn encode(&self, out: &mut Encoder) {
            assert_eq!(self.omitted, 0);
            out.number(self.kept);
        }
        fn decode(input: &mut Decoder) -> super::Decoded<Lossy> {
            let kept = input.number("kept")?;
            Ok(Lossy { kept, omitted: 0 })
        }
    }

    assert_eq!(constant_fields::<Lossy>(), ["Lossy.omitted"]);
}
