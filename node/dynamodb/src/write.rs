//! Writes. A [`Mutation`] is a pure function of an item.
//!
//! | File | Contents |
//! | --- | --- |
//! | `write/single.rs` | Committing one item without a transaction |
//! | `write/markers.rs` | The rows that record the outcomes of requests |
//! | `write/earlier.rs` | Finding the outcome of a request's earlier attempts |
//! | `write/sequence.rs` | Committing the mutations of one item by a transaction |
//! | `write/batches.rs` | Hot items in regional tables |
//! | `write/writers.rs` | The choice among these ways |
//! | `write/tokens.rs`, `write/transaction.rs` | Committing several items together |
//! | `write/migration.rs` | The markers of stored format 4 |

mod batches;
mod earlier;
mod markers;
mod migration;
mod sequence;
mod single;
mod tokens;
pub(crate) mod transaction;
mod writers;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::Write;
use hansa_node::endpoint::{Address, LocalNode};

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
use crate::table::{Table, decode, encode};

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
    pub(crate) key: Item,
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
    pub(crate) encoded: Option<Bytes>,
}

/// The stored form of an item before and after a mutation. The trees exist only while [`Mutation::apply`] runs.
#[derive(Clone, Default)]
pub(crate) struct Images {
    /// Can be missing unless the mutation has `needs_old`.
    pub(crate) old: Option<Bytes>,
    pub(crate) new: Option<Bytes>,
}

/// The writes that a mutation needs.
struct Effect {
    /// The new value of the item's row.
    value: Option<Bytes>,
    /// The size of the new item by DynamoDB's rules.
    item_size: usize,
    /// The JSON of the stream records, which is empty if the table has no stream.
    records: Vec<u8>,
    /// Whether the item is unchanged, so that the write only overrides other regions.
    is_silent: bool,
}

impl Images {
    /// The images for the response to a retry. `image` is empty if there is none.
    fn replayed(image: Bytes) -> Images {
        let image = Some(image).filter(|it| !it.is_empty());
        Images {
            old: image.clone(),
            new: image,
        }
    }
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
            item_size: self.item_size,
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
            key: table.keys.key_of(&given),
            table,
            address,
            change,
            condition,
            reports_item: false,
            needs_old: false,
            returned: Returned::Nothing,
            id: None,
            encoded,
        })
    }

    /// Decodes the stored item, and also returns its image. A put or a delete without a condition accepts an invalid row, so that it can
    /// repair the row.
    fn image_of(&self, value: Option<&Bytes>) -> Result<Option<(Item, Bytes)>> {
        let Some(value) = value else { return Ok(None) };
        let repairs =
            matches!(self.change, Change::Put | Change::Delete) && self.condition.is_none();
        match self
            .table
            .item_in(&self.address.key, &self.address.sort, value)
        {
            Err(_) if repairs => {
                let item = substitute(self.key.clone());
                let image = encode(&item)?;
                Ok(Some((item, image)))
            }
            decoded => Ok(Some((decoded?, value.clone()))),
        }
    }

    /// The marker that a transaction with this mutation needs.
    fn marker(&self, node: &LocalNode) -> Result<Option<(Claimant, Address)>> {
        let Some(id) = self.id else { return Ok(None) };
        let Address { keyspace, key, .. } = &self.address;
        let row = markers::row(keyspace, node.shard_of(keyspace, key)?, id.digest);
        Ok(Some((Claimant::of_write(node, id), row)))
    }

    /// The image that the response needs.
    pub(crate) fn returned_image<'a>(&self, images: &'a Images) -> Option<&'a [u8]> {
        match self.returned {
            Returned::Nothing => None,
            Returned::Old => images.old.as_deref(),
            Returned::New => images.new.as_deref(),
        }
    }

    /// Whether the mutation can be committed without reading the item.
    fn is_blind(&self) -> bool {
        matches!(self.change, Change::Put | Change::Delete)
            && self.condition.is_none()
            && !self.needs_old
            && self.table.enabled_stream().is_none()
    }

    /// Whether a mutation that changes nothing here must still win over the earlier writes that have not arrived from other regions.
    fn overrides_other_regions(&self, new: Option<&Item>) -> bool {
        self.table.is_regional
            && match self.change {
                Change::Put | Change::Delete => true,
                Change::Update(_) => new.is_some(),
                Change::Expire | Change::Check => false,
            }
    }

    /// Returns the images, and the writes if any are needed. `stored` is the value of the item's row.
    fn apply(&self, stored: Option<&Bytes>) -> Result<(Images, Option<Effect>)> {
        let (old, old_image) = self.image_of(stored)?.unzip();
        if self
            .condition
            .as_ref()
            .is_some_and(|it| !it.holds(old.as_ref().unwrap_or(&Item::new())))
        {
            let error = Error::new(CONDITION_FAILED, "The conditional request failed")
                .because(Reason::ConditionFailed);
            return Err(match old.filter(|_| self.reports_item) {
                Some(item) => {
                    error.with("Item", serde_json::to_vec(&item).map_err(Error::internal)?)
                }
                None => error,
            });
        }
        let mut images = Images {
            old: old_image.clone(),
            new: old_image,
        };
        let new = match &self.change {
            Change::Put => self.encoded.as_deref().map(decode).transpose()?,
            Change::Update(update) if old.is_some() || update.creates_item() => {
                Some(self.updated(update, old.as_ref().unwrap_or(&self.key))?)
            }
            Change::Update(_) | Change::Delete | Change::Expire => None,
            Change::Check => return Ok((images, None)),
        };
        let (old, new) = (old.as_ref(), new.as_ref());
        let is_unchanged = old == new;
        if is_unchanged && !self.overrides_other_regions(new) {
            return Ok((images, None));
        }
        images.new = match &self.encoded {
            Some(encoded) => Some(encoded.clone()),
            None => new.map(encode).transpose()?,
        };
        let effect = Effect {
            value: images.new.clone(),
            item_size: new.map_or(0, size_of),
            records: self.record(old, new)?,
            is_silent: is_unchanged,
        };
        Ok((images, Some(effect)))
    }

    fn updated(&self, update: &Update, old: &Item) -> Result<Item> {
        let new = update.apply(old)?;
        Update::check_size(size_of(&new))?;
        // Other attributes may violate an index that is newer than the item.
        let mut changed = new
            .iter()
            .filter(|(name, value)| old.get(*name) != Some(value));
        changed.try_for_each(|(name, value)| self.table.check_attribute(name, value))?;
        Ok(new)
    }

    fn record(&self, old: Option<&Item>, new: Option<&Item>) -> Result<Vec<u8>> {
        let Some(stream) = self.table.enabled_stream() else {
            return Ok(Vec::new());
        };
        // In a regional table, the new image can be the old image of a concurrent write's record.
        let may_become_old =
            self.table.is_regional && stream.paged_from_ms.is_some() && stream.view.contains("OLD");
        let record = Record {
            event: Cow::Borrowed(match (old, new) {
                (_, None) => "REMOVE",
                (None, _) => "INSERT",
                _ => "MODIFY",
            }),
            keys: &self.key,
            old: old.filter(|_| stream.view.contains("OLD")),
            new: new.filter(|_| stream.view.contains("NEW") || may_become_old),
            is_expiry: matches!(self.change, Change::Expire),
        };
        serde_json::to_vec(&record).map_err(Error::internal)
    }
}
