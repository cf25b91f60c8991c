//! Writes. A [`Mutation`] is a pure function of an item.
//!
//! | File | Contents |
//! | --- | --- |
//! | `write/single.rs` | Committing one item without a transaction |
//! | `write/markers.rs` | The rows that record the outcomes of requests |
//! | `write/earlier.rs` | Finding the outcome of a request's earlier attempts |
//! | `write/sequence.rs` | Committing the mutations of one item by a transaction |
//! | `write/batches.rs` | Hot items in regional tables, and in stored format 4 |
//! | `write/writers.rs` | The choice among these ways |
//! | `write/tokens.rs`, `write/transaction.rs` | Committing several items together |

mod batches;
mod earlier;
mod markers;
mod sequence;
mod single;
mod tokens;
pub(crate) mod transaction;
mod writers;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::unstable::transaction::Write;
use hansa_node::unstable::endpoint::{InternalRow, LocalNode};
use serde_json::value::to_raw_value;

pub(crate) use self::markers::Claimant;
pub(crate) use self::tokens::Token;
pub(crate) use self::writers::Writers;
use crate::error::{CONDITION_FAILED, Error, Result, ensure, invalid_parameter};
use crate::expression::{Condition, Update};
use crate::invalid_rows::substitute;
use crate::item::{Item, size_of};
use crate::records::Record;
use crate::retries::WriteId;
use crate::streams::recording::Recorded;
use crate::table::{Address, Table, decode, encode};

pub(crate) enum Change {
    Put,
    Update(Update),
    Delete,
    /// A delete because of the item's time to live.
    Expire,
    /// Only checks the condition.
    Check,
}

/// The image from which a response takes its attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Returned {
    Nothing,
    Old,
    New,
}

pub(crate) struct Mutation {
    pub(crate) table: Arc<Table>,
    pub(crate) address: Address,
    /// The new item of a put, and otherwise the key.
    pub(crate) given: Arc<Item>,
    pub(crate) change: Change,
    pub(crate) condition: Option<Condition>,
    /// Whether the error for a failed condition has the item.
    pub(crate) reports_item: bool,
    /// Whether the response depends on the old item.
    pub(crate) needs_old: bool,
    pub(crate) returned: Returned,
    /// Makes the retries of a single write safe.
    pub(crate) id: Option<WriteId>,
    /// The stored form of the new item of a put.
    encoded: Option<Bytes>,
}

/// An item before and after a mutation.
#[derive(Clone, Default)]
pub(crate) struct Images {
    /// Can be missing unless the mutation has `needs_old`.
    pub(crate) old: Option<Arc<Item>>,
    pub(crate) new: Option<Arc<Item>>,
}

/// The writes that a mutation needs.
struct Effect {
    /// The new value of the item's row.
    value: Option<Bytes>,
    /// The JSON of the stream records, which is empty if the table has no stream.
    records: Vec<u8>,
    /// Whether the item is unchanged, so that the write only overrides other regions.
    is_silent: bool,
}

impl Effect {
    fn size(&self) -> usize {
        self.records.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Combines this effect with that of the item's earlier mutations.
    fn after(mut self, earlier: Option<Effect>) -> Effect {
        let Some(mut earlier) = earlier.filter(|it| !it.is_silent) else {
            return self;
        };
        if !self.is_silent {
            earlier.records.append(&mut self.records);
        }
        Effect {
            value: self.value,
            ..earlier
        }
    }

    fn write(&self) -> Write {
        Write::new(self.value.clone(), None)
    }

    /// Takes the stream records. `old` is the item's stored value.
    fn recorded<'a>(&'a mut self, old: Option<&'a Bytes>) -> Option<Recorded<'a>> {
        let json = Some(std::mem::take(&mut self.records)).filter(|it| !it.is_empty())?;
        Some(Recorded {
            old,
            new: self.value.as_ref(),
            json,
            is_silent: self.is_silent,
        })
    }
}

impl Mutation {
    /// Checks everything that does not depend on the stored item.
    pub(crate) fn new(
        table: Arc<Table>,
        given: Item,
        change: Change,
        condition: Option<Condition>,
    ) -> Result<Mutation> {
        let (address, encoded) = match change {
            Change::Put => (
                table.address_of_item(&given)?,
                Some(table.check_item(&given).and_then(|()| encode(&given))?),
            ),
            _ => (table.address_of_key(&given)?, None),
        };
        if let Change::Update(update) = &change {
            for name in update.paths().map(|it| &it.attribute) {
                ensure!(
                    !table.keys.has(name),
                    invalid_parameter(format!(
                        "Cannot update attribute {name}. This attribute is part of the key"
                    ))
                );
            }
            update
                .constants()
                .try_for_each(|(name, value)| table.check_attribute(name, value))?;
        }
        Ok(Mutation {
            table,
            address,
            given: Arc::new(given),
            change,
            condition,
            reports_item: false,
            needs_old: false,
            returned: Returned::Nothing,
            id: None,
            encoded,
        })
    }

    /// Decodes the stored item. A put or a delete without a condition accepts an invalid row, so that it can repair the row.
    fn image_of(&self, value: Option<&Bytes>) -> Result<Option<Arc<Item>>> {
        let Some(value) = value else { return Ok(None) };
        let repairs =
            matches!(self.change, Change::Put | Change::Delete) && self.condition.is_none();
        let item = match self
            .table
            .item_in(&self.address.key, &self.address.sort, value)
        {
            Err(_) if repairs => substitute(self.table.keys.key_of(&self.given)),
            decoded => decoded?,
        };
        Ok(Some(Arc::new(item)))
    }

    /// The marker that a transaction with this mutation needs.
    fn marker(&self, node: &LocalNode) -> Result<Option<(Claimant, InternalRow)>> {
        let Some(id) = self.id else { return Ok(None) };
        let Address { keyspace, key, .. } = &self.address;
        let row = markers::row(keyspace, node.shard_of(keyspace, key)?, id.digest);
        Ok(Some((Claimant::of_write(node, id), row)))
    }

    /// The stored form of the image that the response needs, or nothing.
    fn returned_item(&self, images: &Images) -> Result<Bytes> {
        let image = match self.returned {
            Returned::Nothing => None,
            Returned::Old => images.old.as_deref(),
            Returned::New => images.new.as_deref(),
        };
        image.map_or(Ok(Bytes::new()), encode)
    }

    /// The images for the response to a retry, from the result of [`Mutation::returned_item`].
    fn replayed(&self, item: &[u8]) -> Result<Images> {
        let image = (!item.is_empty())
            .then(|| decode(item).map(Arc::new))
            .transpose()?;
        Ok(Images {
            old: image.clone(),
            new: image,
        })
    }

    /// Whether the mutation can be committed without reading the item.
    fn is_blind(&self) -> bool {
        matches!(self.change, Change::Put | Change::Delete)
            && self.condition.is_none()
            && !self.needs_old
            && self.table.enabled_stream().is_none()
    }

    /// Whether a mutation that changes nothing here must still win over the earlier writes that have not arrived from other regions.
    fn overrides_other_regions(&self, images: &Images) -> bool {
        self.table.is_regional
            && match self.change {
                Change::Put | Change::Delete => true,
                Change::Update(_) => images.new.is_some(),
                Change::Expire | Change::Check => false,
            }
    }

    /// Returns the images, and the writes if any are needed.
    fn apply(&self, old: Option<Arc<Item>>) -> Result<(Images, Option<Effect>)> {
        if self
            .condition
            .as_ref()
            .is_some_and(|it| !it.holds(old.as_deref().unwrap_or(&Item::new())))
        {
            let error = Error::new(CONDITION_FAILED, "The conditional request failed")
                .because("CONDITION_FAILED");
            return Err(match old.filter(|_| self.reports_item) {
                Some(item) => {
                    error.with("Item", serde_json::to_vec(&*item).map_err(Error::internal)?)
                }
                None => error,
            });
        }
        let new = match &self.change {
            Change::Put => Some(Arc::clone(&self.given)),
            Change::Update(update) if old.is_some() || update.creates_item() => {
                Some(self.updated(update, old.as_ref().unwrap_or(&self.given))?)
            }
            Change::Update(_) | Change::Delete | Change::Expire => None,
            Change::Check => old.clone(),
        };
        let images = Images { old, new };
        let is_unchanged = images.old == images.new;
        if is_unchanged && !self.overrides_other_regions(&images) {
            return Ok((images, None));
        }
        let value = match &self.encoded {
            Some(encoded) => Some(encoded.clone()),
            None => images.new.as_deref().map(encode).transpose()?,
        };
        let effect = Effect {
            value,
            records: self.record(&images)?,
            is_silent: is_unchanged,
        };
        Ok((images, Some(effect)))
    }

    fn updated(&self, update: &Update, old: &Item) -> Result<Arc<Item>> {
        let new = update.apply(old)?;
        Update::check_size(size_of(&new))?;
        // Other attributes may violate an index that is newer than the item.
        let mut changed = new
            .iter()
            .filter(|(name, value)| old.get(*name) != Some(value));
        changed.try_for_each(|(name, value)| self.table.check_attribute(name, value))?;
        Ok(Arc::new(new))
    }

    fn record(&self, Images { old, new }: &Images) -> Result<Vec<u8>> {
        let Some(stream) = self.table.enabled_stream() else {
            return Ok(Vec::new());
        };
        // In a regional table, the new image can be the old image of a concurrent write's record.
        let may_become_old =
            self.table.is_regional && stream.paged_from_ms.is_some() && stream.view.contains("OLD");
        let raw = |item: &Item| to_raw_value(item).map_err(Error::internal);
        let record = Record {
            event: Cow::Borrowed(match (old, new) {
                (_, None) => "REMOVE",
                (None, _) => "INSERT",
                _ => "MODIFY",
            }),
            keys: raw(&self.table.keys.key_of(&self.given))?,
            old: old
                .as_deref()
                .filter(|_| stream.view.contains("OLD"))
                .map(raw)
                .transpose()?,
            new: new
                .as_deref()
                .filter(|_| stream.view.contains("NEW") || may_become_old)
                .map(raw)
                .transpose()?,
            is_expiry: matches!(self.change, Change::Expire),
        };
        serde_json::to_vec(&record).map_err(Error::internal)
    }
}
