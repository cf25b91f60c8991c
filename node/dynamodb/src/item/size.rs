//! Measures the stored form of an item without building its tree.

use std::fmt;

use serde::Deserializer;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::json::Tag;
use super::{CONTAINER_BYTES, Number};

/// The result of [`size_of`](super::size_of) for the JSON of an item. It does not validate the item.
pub(crate) fn size_of_json(json: &str) -> serde_json::Result<usize> {
    Part::Item.deserialize(&mut serde_json::Deserializer::from_str(json))
}

/// The meaning of a JSON value. Visiting it gives its size.
#[derive(Clone, Copy)]
enum Part {
    Item,
    Name,
    /// An object whose member names a type.
    Value,
    /// The value of that member, or an element of a set.
    Content(Tag),
}

impl<'de> DeserializeSeed<'de> for Part {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<usize, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Part {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a part of an item")
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<usize, E> {
        Ok(1)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<usize, E> {
        match self {
            Part::Content(Tag::N | Tag::Ns) => match text.parse::<Number>() {
                Ok(number) => Ok(number.size()),
                Err(error) => Err(E::custom(error.message)),
            },
            Part::Content(Tag::B | Tag::Bs) => Ok(text.trim_end_matches('=').len() * 3 / 4),
            _ => Ok(text.len()),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<usize, A::Error> {
        let (mut bytes, element, overhead) = match self {
            Part::Content(Tag::L) => (CONTAINER_BYTES, Part::Value, 1),
            set => (0, set, 0),
        };
        while let Some(size) = list.next_element_seed(element)? {
            bytes += overhead + size;
        }
        Ok(bytes)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<usize, A::Error> {
        let (mut bytes, overhead) = match self {
            Part::Content(Tag::M) => (CONTAINER_BYTES, 1),
            _ => (0, 0),
        };
        if matches!(self, Part::Value) {
            while let Some(tag) = map.next_key::<Tag>()? {
                bytes += map.next_value_seed(Part::Content(tag))?;
            }
        } else {
            while let Some((name, value)) = map.next_entry_seed(Part::Name, Part::Value)? {
                bytes += overhead + name + value;
            }
        }
        Ok(bytes)
    }
}
