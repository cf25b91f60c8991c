//! The keyspaces that the workloads use. Every cluster that the harness starts has them.

use hansa_consistency::key::{FieldType, KeyspaceId};
use hansa_consistency::topology::ValueType;

/// The keyspace of registers.
pub const REGISTERS: &str = "registers";
/// The keyspace of counters.
pub const COUNTERS: &str = "counters";
/// The keyspace of sets.
pub const SETS: &str = "sets";
/// The keyspace of quotas.
pub const QUOTAS: &str = "quotas";
/// The keyspace of siblings.
pub const SIBLINGS: &str = "siblings";
/// The keyspace of maps. The part of a key after its slash names the field; see [`field`].
pub const MAPS: &str = "maps";
/// The keyspace of bundles.
pub const BUNDLES: &str = "bundles";
/// The keyspace of distinct counts.
pub const DISTINCTS: &str = "distincts";

/// The name of a keyspace, the word for its type in a topology, and the type.
pub type Keyspace = (&'static str, &'static str, ValueType);

/// All keyspaces. The simulator numbers them in this order.
pub const ALL: [Keyspace; 8] = [
    (REGISTERS, "register", ValueType::Register),
    (COUNTERS, "counter", ValueType::Counter),
    (SETS, "set", ValueType::Set),
    (QUOTAS, "quota", ValueType::Quota),
    (SIBLINGS, "multi", ValueType::Multi),
    (MAPS, "map", ValueType::Map),
    (BUNDLES, "bundle", ValueType::Bundle),
    (DISTINCTS, "distinct", ValueType::Distinct),
];

/// The number of leading keyspaces (registers, counters and sets) that every test cluster has.
pub const FIRST: usize = 3;

/// The field types of a map, by the prefix of their names.
const FIELDS: [(&str, FieldType, ValueType); 3] = [
    ("r:", FieldType::Register, ValueType::Register),
    ("c:", FieldType::Counter, ValueType::Counter),
    ("s:", FieldType::Set, ValueType::Set),
];

/// The keyspace of this number in the simulator.
#[must_use]
pub fn numbered(id: KeyspaceId) -> Option<Keyspace> {
    ALL.get(usize::from(id.0)).copied()
}

/// The value type of a `KEYSPACE/KEY` or of its map field; `None` for an unknown keyspace.
#[must_use]
pub fn holds(key: &str) -> Option<ValueType> {
    let (space, name) = super::split_key(key);
    let (.., holds) = ALL.into_iter().find(|(known, ..)| *known == space)?;
    match holds {
        ValueType::Map => {
            let (_, sort) = super::split_row(name);
            let field = FIELDS.iter().find(|(letter, ..)| sort.starts_with(letter));
            field.map(|(.., holds)| *holds)
        }
        holds => Some(holds),
    }
}

/// The field that a sort key stands for in the keyspace of maps: its type, and its name.
#[must_use]
pub fn field(sort: &str) -> Option<(FieldType, &str)> {
    let mut fields = FIELDS.iter();
    fields.find_map(|(letter, field_type, _)| Some((*field_type, sort.strip_prefix(letter)?)))
}

/// Encodes a field as a sort key: the inverse of [`field`].
#[must_use]
pub fn field_key(field_type: FieldType, name: &str) -> Option<String> {
    let field = FIELDS.iter().find(|(_, known, _)| *known == field_type);
    field.map(|(letter, ..)| format!("{letter}{name}"))
}
