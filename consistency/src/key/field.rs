//! The fields of a map. In a row's storage key, the field takes the place that a set's element has, after the sort key:
//!
//! ```text
//! name | 00 01 | type: r, c, s or f | element, if the field is a set
//! ```
//!
//! The type is part of the key. If two regions use the same name with different types, they create two fields, so
//! values of different types are never merged. Byte order equals the order of (name, type, element).

use bytes::{BufMut, Bytes, BytesMut};

use super::{escape, escaped, unescape};

/// The type of a map field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum FieldType {
    /// A byte string. Of concurrent writes, the one with the highest version (`Stamp`) wins.
    Register,
    /// A sum of increments and decrements.
    Counter,
    /// Elements, each in its own row. A concurrent add wins over a remove.
    Set,
    /// On or off. Turning the flag on wins over turning it off concurrently.
    Flag,
}

impl FieldType {
    /// All variants.
    pub const ALL: [FieldType; 4] = [
        FieldType::Register,
        FieldType::Counter,
        FieldType::Set,
        FieldType::Flag,
    ];

    fn letter(self) -> u8 {
        match self {
            FieldType::Register => b'r',
            FieldType::Counter => b'c',
            FieldType::Set => b's',
            FieldType::Flag => b'f',
        }
    }
}

/// The key of one row within a map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field {
    /// The field's name, which may be empty.
    pub name: Bytes,
    /// The field's type.
    pub field_type: FieldType,
    /// The element of a set field. Empty for other types.
    pub element: Bytes,
}

impl Field {
    /// Encodes the field as the element part of a storage key.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.name.len() + self.element.len() + 3);
        escape(&mut out, &self.name);
        out.put_u8(self.field_type.letter());
        out.put_slice(&self.element);
        out.freeze()
    }

    /// Decodes a field. Returns `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Field> {
        let (name, rest) = escaped(bytes)?;
        let (letter, element) = rest.split_first()?;
        let field_type = FieldType::ALL
            .into_iter()
            .find(|it| it.letter() == *letter)?;
        let fits = field_type == FieldType::Set || element.is_empty();
        fits.then(|| Field {
            name: unescape(name),
            field_type,
            element: Bytes::copy_from_slice(element),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn fields() -> impl Strategy<Value = Field> {
        let bytes = || proptest::collection::vec(0u8..3, 0..4).prop_map(Bytes::from);
        (bytes(), 0..FieldType::ALL.len(), bytes()).prop_map(|(name, at, element)| {
            let field_type = FieldType::ALL[at];
            let set = field_type == FieldType::Set;
            Field {
                name,
                field_type,
                element: if set { element } else { Bytes::new() },
            }
        })
    }

    proptest! {
        #[test]
        fn fields_round_trip_and_sort_by_name(a in fields(), b in fields()) {
            prop_assert_eq!(Field::decode(&a.encode()), Some(a.clone()));
            prop_assert_eq!(a.encode() == b.encode(), a == b);
            if a.name != b.name {
                prop_assert_eq!(a.encode().cmp(&b.encode()), a.name.cmp(&b.name));
            }
        }

        #[test]
        fn random_bytes_are_rejected_or_round_trip(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            if let Some(field) = Field::decode(&bytes) {
                prop_assert_eq!(&field.encode()[..], &bytes[..]);
            }
        }
    }
}
