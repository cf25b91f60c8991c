//! Checks keys and items against a table's schema, and converts them to rows.

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use bytes::Bytes;
use hansa_consistency::index::MATCH_BYTES_MAX;
use hansa_node::endpoint::Address;

use super::{Index, KeyAttribute, KeySchema, Table};
use crate::error::{Error, Result, ensure, invalid, invalid_parameter};
use crate::item::{self, Item, Scalar, Value};
use crate::limits::{
    ATTRIBUTE_NAME_BYTES_MAX, ITEM_BYTES_MAX, NESTING_MAX, PARTITION_KEY_BYTES_MAX,
    SORT_KEY_BYTES_MAX, STORED_BYTES_MAX,
};

/// The stored form of an item.
pub(crate) fn encode(item: &Item) -> Result<Bytes> {
    let json = serde_json::to_vec(item).map_err(Error::internal)?;
    ensure!(
        json.len() <= STORED_BYTES_MAX,
        invalid(format!(
            "Item size has exceeded the maximum allowed size: its JSON has {} bytes, but Hansa stores at most {STORED_BYTES_MAX}",
            json.len()
        ))
    );
    Ok(json.into_boxed_slice().into())
}

pub(crate) fn decode(stored: &[u8]) -> Result<Item> {
    let message = "A requested item is invalid, because another API has written it; replace it with PutItem or remove it with DeleteItem, without a condition";
    item::parse(stored).map_err(|_| invalid(message))
}

fn empty_key(value: &Scalar) -> String {
    let kind = if value.type_name() == "B" {
        "binary"
    } else {
        "string"
    };
    format!("The AttributeValue for a key attribute cannot contain an empty {kind} value.")
}

fn size_limit(schema: &KeySchema, attribute: &KeyAttribute) -> usize {
    if schema.partition.contains(attribute) {
        PARTITION_KEY_BYTES_MAX
    } else {
        SORT_KEY_BYTES_MAX
    }
}

/// Checks the size of a key value that has the right type.
pub(crate) fn check_key_value(
    schema: &KeySchema,
    attribute: &KeyAttribute,
    value: &Scalar,
) -> Result<()> {
    match (value.size(), size_limit(schema, attribute)) {
        (0, _) => Err(invalid(format!(
            "One or more parameter values are not valid. {} Key: {}",
            empty_key(value),
            attribute.name
        ))),
        (size, limit) if size <= limit => Ok(()),
        (_, PARTITION_KEY_BYTES_MAX) => Err(invalid_parameter(
            "Size of hashkey has exceeded the maximum size limit of2048 bytes",
        )),
        _ => Err(invalid_parameter(
            "Aggregated size of all range keys has exceeded the size limit of 1024 bytes",
        )),
    }
}

impl KeyAttribute {
    /// This attribute's value, if the item has it with the right type.
    pub(crate) fn of<'a>(&self, item: &'a Item) -> Option<&'a Scalar> {
        item.get(&self.name)?
            .as_scalar()
            .filter(|it| it.type_name() == self.type_name)
    }
}

impl KeySchema {
    /// The key attributes of an item.
    pub(crate) fn key_of(&self, item: &Item) -> Item {
        let values = self
            .attributes()
            .filter_map(|it| item.get_key_value(&it.name));
        values
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Whether the item has a valid value for each attribute.
    pub(crate) fn covers(&self, item: &Item) -> bool {
        self.attributes().all(|it| {
            it.of(item)
                .is_some_and(|value| (1..=size_limit(self, it)).contains(&value.size()))
        })
    }
}

impl Table {
    /// The partition key of the rows with this value. A local index can match only on a key of limited length, so the end of a longer key
    /// is replaced by a hash of the key.
    pub(crate) fn partition_key(&self, value: &Scalar) -> Bytes {
        let (name, generation) = (self.name.as_bytes(), self.generation.as_bytes());
        let parts: [&[u8]; 5] = [name, b"/", generation, b"/", &value.to_key()];
        let mut key = parts.concat();
        if key.len() >= MATCH_BYTES_MAX {
            let hash = digest(&SHA256, &key);
            key.truncate(MATCH_BYTES_MAX - SHA256_OUTPUT_LEN);
            key.extend(hash.as_ref());
        }
        key.into()
    }

    /// The row of the parameter `Key`.
    pub(crate) fn address_of_key(&self, key: &Item) -> Result<Address> {
        let is_exact = key.len() == self.keys.attributes().count()
            && self.keys.attributes().all(|it| it.of(key).is_some());
        ensure!(
            is_exact,
            invalid("The provided key element does not match the schema").of_schema()
        );
        self.address_of_item(key)
    }

    pub(crate) fn address_of_item(&self, item: &Item) -> Result<Address> {
        let mut address = Address::new(&self.keyspace, Bytes::new(), Bytes::new());
        for attribute in self.keys.attributes() {
            let KeyAttribute { name, type_name } = attribute;
            let value = attribute.of(item).ok_or_else(|| match item.get(name) {
                None => {
                    invalid_parameter(format!("Missing the key {name} in the item")).of_schema()
                }
                Some(it) => invalid_parameter(format!(
                    "Type mismatch for key {name} expected: {type_name} actual: {}",
                    it.type_name()
                ))
                .of_schema(),
            })?;
            check_key_value(&self.keys, attribute, value)?;
            match address.key.is_empty() {
                true => address.key = self.partition_key(value),
                false => address.sort = value.to_key().into(),
            }
        }
        Ok(address)
    }

    /// The row for the records of an item in a logged stream, if the table has a stream.
    pub(crate) fn stream_address(&self, item: &Address, cluster: &str) -> Option<Address> {
        let prefix = self.stream_prefix(self.enabled_stream()?, cluster);
        let key = [prefix.as_bytes(), &item.key[self.item_prefix().len()..]].concat();
        Some(Address::new(&item.keyspace, key.into(), item.sort.clone()))
    }

    /// Checks a whole item, except for its primary key.
    pub(crate) fn check_item(&self, item: &Item) -> Result<()> {
        ensure!(
            item::size_of(item) <= ITEM_BYTES_MAX,
            invalid("Item size has exceeded the maximum allowed size")
        );
        item.iter()
            .try_for_each(|(name, value)| self.check_attribute(name, value))
    }

    /// Checks the new value of a top-level attribute.
    pub(crate) fn check_attribute(&self, name: &str, value: &Value) -> Result<()> {
        ensure!(!name.is_empty(), invalid_parameter("Empty attribute name"));
        ensure!(
            name.len() <= ATTRIBUTE_NAME_BYTES_MAX,
            invalid_parameter("Attribute name is too large, must be less than 65536 bytes")
        );
        ensure!(value.depth() <= NESTING_MAX, item::too_deep());
        for Index {
            name: index, keys, ..
        } in self.live_indexes()
        {
            let Some(attribute) = keys.attributes().find(|it| it.name == name) else {
                continue;
            };
            let (expected, actual) = (&attribute.type_name, value.type_name());
            let Some(value) = value.as_scalar().filter(|_| expected == actual) else {
                return Err(invalid_parameter(format!("Type mismatch for Index Key {name} Expected: {expected} Actual: {actual} IndexName: {index}")).of_schema());
            };
            let (size, limit) = (value.size(), size_limit(keys, attribute));
            ensure!(
                size > 0,
                invalid(format!(
                    "One or more parameter values are not valid. A value specified for a secondary index key is not supported. {} IndexName: {index}, IndexKey: {name}",
                    empty_key(value)
                ))
            );
            ensure!(
                size <= limit,
                invalid_parameter(format!(
                    "Size limit exceeded for Index Key {name} Actual Size: {size} bytes Max Size: {limit} bytes IndexName: {index}"
                ))
            );
        }
        Ok(())
    }

    pub(crate) fn is_projected(&self, index: &Index, name: &str) -> bool {
        index
            .included
            .as_ref()
            .is_none_or(|it| it.iter().any(|it| it == name))
            || self.keys.has(name)
            || index.keys.has(name)
    }

    /// The attributes that an index has of an item, or `None` if the item is not in the index.
    pub(crate) fn index_entry<'a>(
        &self,
        index: &Index,
        item: &'a Item,
    ) -> Option<Vec<(&'a String, &'a Value)>> {
        index.keys.covers(item).then(|| {
            item.iter()
                .filter(|it| self.is_projected(index, it.0))
                .collect()
        })
    }

    /// The size of that entry, or 0.
    pub(crate) fn index_entry_size(&self, index: &Index, item: &Item) -> usize {
        let entry = self.index_entry(index, item).unwrap_or_default();
        entry
            .iter()
            .map(|(name, value)| name.len() + value.size())
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{Scalar, Table};

    #[test]
    fn partition_key_is_the_item_prefix_and_the_value() {
        let table = Table {
            name: "Orders".to_owned(),
            generation: "7f".to_owned(),
            ..Table::default()
        };
        let key = table.partition_key(&Scalar::String("ada".to_owned()));
        assert_eq!(key, table.item_prefix() + "ada");
    }
}
