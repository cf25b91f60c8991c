//! Parses JSON in which a member must not be repeated. `serde_json` silently keeps the last of such members.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Builds a [`Value`], and fails at the first repeated member. The string then holds that member's path, such as `items[0].add`.
pub(super) struct UniqueMembers<'a>(pub(super) &'a mut String);

impl<'de> DeserializeSeed<'de> for UniqueMembers<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for UniqueMembers<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let path = self.0;
        let (start, mut object) = (path.len(), Map::new());
        while let Some(name) = members.next_key::<String>()? {
            if start > 0 {
                path.push('.');
            }
            path.push_str(&name);
            if object.contains_key(&name) {
                return Err(Error::custom("repeated member"));
            }
            object.insert(name, members.next_value_seed(UniqueMembers(path))?);
            path.truncate(start);
        }
        Ok(Value::Object(object))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let path = self.0;
        let (start, mut list) = (path.len(), Vec::new());
        loop {
            path.push_str(&format!("[{}]", list.len()));
            let element = elements.next_element_seed(UniqueMembers(path))?;
            path.truncate(start);
            match element {
                Some(element) => list.push(element),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }
}
