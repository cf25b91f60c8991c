//! The rows, values and index definitions of a run, and the place that each value must have in each index.
//!
//! The oracle parses nothing. It remembers the fields from which it has built each value, and has the encoded numbers as constants.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::index::{FieldKind, Index, IndexField, IndexId, Source, StoredIndex};
use hansa_consistency::key::{self, FieldType, KeyspaceId, Row};
use hansa_jepsen_check::random::Random;

pub(super) const REGISTERS: KeyspaceId = KeyspaceId(0);
pub(super) const MAPS: KeyspaceId = KeyspaceId(1);

/// The keys of the rows. The other clients of a run use other partition keys.
const PARTITIONS: [&str; 6] = ["eu-1", "eu-2", "us-1", "eu", "de-1", "us-2"];
const SORT_KEYS: [&str; 2] = ["", "s"];
/// The number of partition keys that also have a map.
const MAP_PARTITIONS: usize = 3;
/// The indexed field of a map, which transactions also write, and another field.
const MAP_FIELDS: [&str; 2] = ["value", "other"];

/// A value of a JSON field.
struct Constant {
    /// The bytes by which an index sorts it.
    sortable: &'static [u8],
    /// The value in a query.
    text: &'static str,
    /// Equal ways to write it in JSON.
    spellings: &'static [&'static str],
}

const fn constant(
    sortable: &'static [u8],
    text: &'static str,
    spellings: &'static [&'static str],
) -> Constant {
    Constant {
        sortable,
        text,
        spellings,
    }
}

static STATUSES: [Constant; 2] = [
    constant(b"op", "op", &[r#""op""#]),
    constant(b"open", "open", &[r#""open""#, r#""op\u0065n""#]),
];

static NUMBERS: [Constant; 5] = [
    constant(&[1, 125, 229, 255], "-2.5", &["-2.5", "-25e-1"]),
    constant(&[2], "0", &["0", "-0", "0.0e3"]),
    constant(&[3, 130, 71, 0], "7", &["7", r#""7""#, "70e-1"]),
    constant(&[3, 131, 11, 0], "10", &["10", "1e1", "10.00"]),
    constant(&[3, 131, 11, 51, 0], "10.5", &["10.5", "1.05E+1"]),
];

/// A field of an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Field {
    Status,
    Placed,
    Key,
    Sort,
}

impl Field {
    /// The values that a query can give for this field, each as its text and its sortable bytes.
    pub(super) fn operands(self) -> Vec<(&'static str, &'static [u8])> {
        let of_constant = |it: &Constant| (it.text, it.sortable);
        let of_name = |it: &'static str| (it, it.as_bytes());
        match self {
            Field::Status => STATUSES.iter().map(of_constant).collect(),
            Field::Placed => NUMBERS.iter().map(of_constant).collect(),
            Field::Key => PARTITIONS.map(of_name).into(),
            Field::Sort => SORT_KEYS.map(of_name).into(),
        }
    }

    fn in_core(self) -> IndexField {
        let (source, kind) = match self {
            Field::Status => (Source::Json("/status".into()), FieldKind::String),
            Field::Placed => (Source::Json("/placed".into()), FieldKind::Number),
            Field::Key => (Source::Key, FieldKind::String),
            Field::Sort => (Source::Sort, FieldKind::Bytes),
        };
        IndexField { source, kind }
    }
}

/// The definition of an index.
#[derive(Debug)]
pub(super) struct Definition {
    keyspace: KeyspaceId,
    key_prefix: &'static str,
    pub(super) matched: &'static [Field],
    pub(super) ordered: &'static [Field],
}

const fn definition(
    keyspace: KeyspaceId,
    key_prefix: &'static str,
    matched: &'static [Field],
    ordered: &'static [Field],
) -> Definition {
    Definition {
        keyspace,
        key_prefix,
        matched,
        ordered,
    }
}

/// The indexes that are ordered by key also cover malformed values, and the rows of the other clients.
pub(super) static DEFINITIONS: [Definition; 6] = [
    definition(REGISTERS, "", &[Field::Status], &[Field::Placed]),
    definition(REGISTERS, "eu-", &[], &[Field::Placed]),
    definition(
        REGISTERS,
        "",
        &[Field::Key],
        &[Field::Status, Field::Placed],
    ),
    definition(REGISTERS, "", &[], &[Field::Key, Field::Sort]),
    definition(MAPS, "", &[Field::Status], &[]),
    definition(MAPS, "", &[], &[Field::Key]),
];

impl Definition {
    /// The position in [`DEFINITIONS`] of an index with this number.
    pub(super) fn kind_of(number: u32) -> usize {
        number as usize % DEFINITIONS.len()
    }

    pub(super) fn of(id: IndexId) -> &'static Definition {
        &DEFINITIONS[Definition::kind_of(id.number)]
    }

    /// The index with this number, as the core defines it.
    pub(super) fn index(number: u32) -> Index {
        let definition = &DEFINITIONS[Definition::kind_of(number)];
        let keyspace = definition.keyspace;
        let fields = |fields: &[Field]| fields.iter().map(|it| it.in_core()).collect();
        Index {
            id: IndexId { keyspace, number },
            key_prefix: definition.key_prefix.into(),
            map_field: (keyspace == MAPS).then(|| MAP_FIELDS[0].into()),
            matched: fields(definition.matched),
            ordered: fields(definition.ordered),
        }
    }
}

/// The sortable bytes of a row's fields in one index.
pub(super) struct Place {
    pub(super) matched: Vec<Bytes>,
    pub(super) ordered: Vec<Bytes>,
}

impl Place {
    pub(super) fn position(&self, row: &Row) -> Bytes {
        let mut position = vec![1];
        for field in &self.ordered {
            for byte in field {
                position.push(*byte);
                position.extend((*byte == 0).then_some(0xff));
            }
            position.extend([0, 1]);
        }
        position.extend_from_slice(row.as_bytes());
        position.into()
    }
}

/// A value that was built for a row. A field is `None` if an index must not find it.
#[derive(Debug)]
struct Written {
    row: Row,
    status: Option<&'static [u8]>,
    placed: Option<&'static [u8]>,
}

/// The rows of this module's clients, and all values that were built for them.
#[derive(Debug)]
pub(super) struct Oracle {
    pub(super) rows: Vec<Row>,
    values: BTreeMap<Bytes, Written>,
}

impl Oracle {
    pub(super) fn new(shards: u16) -> Oracle {
        let mut rows = Vec::new();
        for (number, partition) in PARTITIONS.map(str::as_bytes).into_iter().enumerate() {
            for sort in SORT_KEYS {
                rows.extend(Row::new(REGISTERS, shards, partition, sort.as_bytes(), None).ok());
            }
            for name in MAP_FIELDS.into_iter().filter(|_| number < MAP_PARTITIONS) {
                let field = key::Field {
                    name: name.into(),
                    field_type: FieldType::Register,
                    element: Bytes::new(),
                };
                rows.extend(Row::new(MAPS, shards, partition, b"", Some(&field.encode())).ok());
            }
        }
        Oracle {
            rows,
            values: BTreeMap::new(),
        }
    }

    /// Builds a unique value for a row.
    pub(super) fn new_value(&mut self, row: &Row, random: &mut Random) -> Bytes {
        let mut draw = |constants: &'static [Constant]| {
            let constant = &constants[random.below(constants.len() as u64) as usize];
            let spelling = random.pick(constant.spellings).copied();
            (Some(constant.sortable), spelling.unwrap_or_default())
        };
        let ((status, s), (placed, p)) = (draw(&STATUSES), draw(&NUMBERS));
        let (members, status, placed) = match random.below(30) {
            0 => (format!(r#""status":{s},"placed":{p},"#), None, None),
            1 => (format!(r#""status":{s}"#), status, None),
            2 => (format!(r#""status":5,"placed":{p}"#), None, placed),
            3 => (format!(r#""status":{s},"placed":"soon""#), status, None),
            4 => (
                format!(r#""a":{{"status":{s}}},"placed":{p}"#),
                None,
                placed,
            ),
            5 => (
                format!(r#""status":"x", "placed" : {p},"status":{s}"#),
                status,
                placed,
            ),
            _ => (format!(r#""status":{s},"placed":{p}"#), status, placed),
        };
        let value = Bytes::from(format!(r#"{{"n":{},{members}}}"#, self.values.len()));
        let written = Written {
            row: row.clone(),
            status,
            placed,
        };
        self.values.insert(value.clone(), written);
        value
    }

    /// Whether a client may have written this value to this row.
    pub(super) fn is_written(&self, row: &Row, value: &Bytes) -> bool {
        match self.values.get(value) {
            Some(written) => written.row == *row,
            None => !self.rows.contains(row),
        }
    }

    /// The place of a row with this value, or `None` if the index must not include it. The values of other clients have no JSON fields.
    pub(super) fn place(&self, id: IndexId, row: &Row, value: &Bytes) -> Option<Place> {
        let (definition, parts) = (Definition::of(id), row.parts()?);
        let is_covered = row.shard().keyspace == id.keyspace
            && parts
                .partition
                .starts_with(definition.key_prefix.as_bytes())
            && row.field().is_none_or(|it| it.name == MAP_FIELDS[0]);
        let written = self.values.get(value);
        let sortable = |field: &Field| match field {
            Field::Status => written?.status.map(Bytes::from_static),
            Field::Placed => written?.placed.map(Bytes::from_static),
            Field::Key => Some(parts.partition.clone()),
            Field::Sort => Some(parts.sort.clone()),
        };
        let all = |fields: &[Field]| fields.iter().map(sortable).collect::<Option<Vec<_>>>();
        is_covered.then_some(Place {
            matched: all(definition.matched)?,
            ordered: all(definition.ordered)?,
        })
    }

    /// The storage key of the entry that a row with this value must have.
    pub(super) fn entry(&self, stored: &StoredIndex, row: &Row, value: &Bytes) -> Option<Bytes> {
        let id = stored.index.id;
        let place = self.place(id, row, value).filter(|_| !stored.is_dropped)?;
        // Only the store knows the key of the hash, so take the hash from the entry of the simplest value with the same `match` fields.
        let status = self.values.get(value).and_then(|it| it.status);
        let status = status.unwrap_or_default().escape_ascii();
        let simplest = format!(r#"{{"status":"{status}","placed":0}}"#);
        let entry = stored.entry_of(row, simplest.as_bytes());
        let parts: [&[u8]; 5] = [
            &id.keyspace.0.to_be_bytes(),
            &[0xff, 0xff],
            &id.number.to_be_bytes(),
            entry.as_ref().map_or(&[], |it| &it[8..16]),
            &place.position(row),
        ];
        Some(parts.concat().into())
    }
}
