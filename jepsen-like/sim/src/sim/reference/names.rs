//! The rows of a run.
//!
//! All parts of their keys come from a few words over a tiny alphabet, and each word extends another word. Keys are therefore often
//! empty, prefixes of each other, or equal to the separators of the storage key.

use std::collections::BTreeSet;

use bytes::Bytes;
use hansa_consistency::key::{Field, FieldType, KeyspaceId, Row, shard_of};
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::keyspaces;

/// `00 ff` is an escaped zero, `00 01` ends a part of a storage key, `00 02` follows that end, and `e` introduces an element.
const ALPHABET: [u8; 7] = [0x00, 0x00, 0x01, 0x02, b'e', 0xff, 0xff];
const WORDS: usize = 8;
const ROWS_PER_TYPE: usize = 14;

/// The types that support a time to live.
pub(super) const EXPIRING_TYPES: [ValueType; 4] = [
    ValueType::Register,
    ValueType::Counter,
    ValueType::Set,
    ValueType::Map,
];

/// The kinds of a map's rows. A set field needs several rows.
const FIELD_KINDS: [Kind; 6] = [
    Kind::Counter,
    Kind::Flag,
    Kind::Register,
    Kind::Element,
    Kind::Element,
    Kind::Element,
];

/// The rules that apply to a row. Fields with the same name are listed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A counter, or a counter field of a map.
    Counter,
    /// A flag field of a map.
    Flag,
    /// A register, or a register field of a map.
    Register,
    /// An element of a set.
    Element,
    /// A multi-value register.
    Siblings,
    /// A counter that never goes below zero.
    Quota,
    /// An estimate of the number of distinct items.
    Distinct,
}

/// The key of a row, or of one register of a bundle. Unused parts are empty. The derived order is the order of listings.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Name {
    pub(super) value_type: ValueType,
    pub(super) shard: u16,
    pub(super) partition: Bytes,
    pub(super) sort: Bytes,
    pub(super) field: Bytes,
    pub(super) kind: Kind,
    pub(super) element: Bytes,
}

impl Name {
    /// The stored row. All registers of a bundle have the same row.
    pub(super) fn row(&self, shards: u16) -> Option<Row> {
        let field = Field {
            name: self.field.clone(),
            field_type: match self.kind {
                Kind::Counter => FieldType::Counter,
                Kind::Flag => FieldType::Flag,
                Kind::Element => FieldType::Set,
                _ => FieldType::Register,
            },
            element: self.element.clone(),
        };
        match self.value_type {
            ValueType::Set => self.row_with(shards, Some(&self.element[..])),
            ValueType::Map => self.row_with(shards, Some(&field.encode()[..])),
            _ => self.row_with(shards, None),
        }
    }

    /// The row with this name's partition key and sort key, and the given element.
    pub(super) fn row_with(&self, shards: u16, element: Option<&[u8]>) -> Option<Row> {
        let sort: &[u8] = match self.value_type {
            ValueType::Bundle => &[],
            _ => &self.sort[..],
        };
        let keyspace = keyspace_of(self.value_type);
        Row::new(keyspace, shards, &self.partition, sort, element).ok()
    }
}

/// All rows of a run. Other files identify a row by its index here.
pub(super) struct Names {
    /// The names in ascending order.
    pub(super) all: Vec<Name>,
    /// The stored row of each name.
    pub(super) rows: Vec<Row>,
    /// The words from which the names are made.
    pub(super) words: Vec<Bytes>,
    pub(super) shards: u16,
}

impl Names {
    pub(super) fn new(names: BTreeSet<Name>, words: Vec<Bytes>, shards: u16) -> Names {
        let with_row = |name: Name| name.row(shards).map(|row| (name, row));
        let (all, rows) = names.into_iter().filter_map(with_row).unzip();
        Names {
            all,
            rows,
            words,
            shards,
        }
    }

    pub(super) fn draw(types: &[ValueType], shards: u16, random: &mut Random) -> Names {
        let mut words = vec![Bytes::new()];
        while words.len() < WORDS {
            let stem = random.pick(&words).cloned().unwrap_or_default();
            let word = extended(&stem, random);
            if !words.contains(&word) {
                words.push(word);
            }
        }
        let mut names = BTreeSet::new();
        for value_type in types {
            let before = names.len();
            while names.len() < before + ROWS_PER_TYPE {
                let kind = kind_of(*value_type, names.len());
                names.insert(draw_name(*value_type, kind, &words, shards, random));
            }
        }
        Names::new(names, words, shards)
    }

    /// The indexes of the names that are stored in a row.
    pub(super) fn stored_in(&self, row: &Row) -> Vec<usize> {
        let indexes = 0..self.rows.len();
        indexes.filter(|it| self.rows[*it] == *row).collect()
    }
}

/// The simulated cluster's keyspace of a type.
pub(super) fn keyspace_of(value_type: ValueType) -> KeyspaceId {
    let position = keyspaces::ALL.iter().position(|it| it.2 == value_type);
    KeyspaceId(position.unwrap_or_default() as u16)
}

/// Appends random letters to a word: usually one, and rarely so many that the length needs two bytes in a message.
pub(super) fn extended(word: &[u8], random: &mut Random) -> Bytes {
    let count = match random.below(50) {
        0 => 130,
        1..12 => 2,
        _ => 1,
    };
    let mut longer = word.to_vec();
    for _ in 0..count {
        longer.push(ALPHABET[random.below(ALPHABET.len() as u64) as usize]);
    }
    longer.into()
}

/// The kind of a row in a keyspace of this type. In a map, consecutive numbers cycle through all kinds.
fn kind_of(value_type: ValueType, number: usize) -> Kind {
    match value_type {
        ValueType::Register | ValueType::Bundle => Kind::Register,
        ValueType::Counter => Kind::Counter,
        ValueType::Set => Kind::Element,
        ValueType::Multi => Kind::Siblings,
        ValueType::Quota => Kind::Quota,
        ValueType::Distinct => Kind::Distinct,
        ValueType::Map => FIELD_KINDS[number % FIELD_KINDS.len()],
    }
}

/// Draws a name. Its outer parts have few values, so that partition keys, sets and maps have several rows.
fn draw_name(
    value_type: ValueType,
    kind: Kind,
    words: &[Bytes],
    shards: u16,
    random: &mut Random,
) -> Name {
    let mut draw = |choices: &[Bytes]| {
        let index = random.first_or_any(choices.len());
        index.map(|it| choices[it].clone()).unwrap_or_default()
    };
    // Sets and maps are few, so that each has enough rows for several pages.
    let (partitions, sorts, fields) = match value_type {
        ValueType::Map => (2, 2, 5),
        ValueType::Set => (2, 2, 0),
        _ => (3, WORDS, 0),
    };
    // Only the first word is empty, which a partition key must not be.
    let partition = draw(&words[1..=partitions]);
    let elements = if kind == Kind::Element { WORDS } else { 0 };
    Name {
        value_type,
        shard: shard_of(keyspace_of(value_type), shards, &partition).index,
        partition,
        sort: draw(&words[..sorts]),
        field: draw(&words[..fields]),
        kind,
        element: draw(&words[..elements]),
    }
}
