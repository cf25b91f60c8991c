//! The conditions and changes of the `Transact` API.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Observed, Target, Verdict, Write};
use crate::key::Row;
use crate::request::Reason;

/// A condition on a row before the transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The row has a value, or does not have one.
    Found(bool),
    /// The row has this version.
    Etag(Bytes),
    /// The row has this version, and expires at this [rounded](crate::clock::Hlc::ms_rounded_up) time.
    EtagAndExpiry(Bytes, u64),
    /// The row has this value.
    Value(Bytes),
    /// The value is a decimal integer that is not below this number. An absent value counts as 0.
    AtLeast(i64),
}

/// A change of a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ItemChange {
    /// Writes this value.
    Put(Bytes),
    /// Deletes the value.
    Delete,
    /// Adds to a decimal integer. An absent value counts as 0.
    Add(i64),
}

/// One row of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// The row.
    pub row: Row,
    /// The condition, if any.
    pub condition: Option<Condition>,
    /// The change, if any.
    pub change: Option<ItemChange>,
    /// The time to live of the new value, or `None` for the keyspace's default.
    pub ttl: Option<Duration>,
    /// Whether the new value takes the expiry of the current value. `ttl` then applies only if the row is absent.
    pub keeps_ttl: bool,
    /// Whether the client wants the row's value.
    pub read: bool,
}

impl Item {
    /// The item's row, and how the item uses it.
    pub fn target(&self) -> Target {
        let adds = matches!(self.change, Some(ItemChange::Add(_)));
        Target {
            row: self.row.clone(),
            reads: self.read || self.condition.is_some() || adds || self.keeps_ttl,
            reads_expiry: self.read || matches!(self.condition, Some(Condition::EtagAndExpiry(..))),
            writes: self.change.is_some(),
        }
    }

    /// Whether the condition repeats an earlier read. If it fails, the client usually computes the transaction again.
    pub fn is_optimistic(&self) -> bool {
        matches!(
            self.condition,
            Some(Condition::Etag(_) | Condition::EtagAndExpiry(..) | Condition::Value(_))
        )
    }

    /// Two digests of the row, the condition and the change. The second only recognizes records from before stored format 6. It can be
    /// equal for different items with values of three bytes, because nearby seeds only permute such inputs.
    pub fn digests(&self) -> [u64; 2] {
        let hash = |bytes: &[u8], kind: u64| [kind, xxh3_64_with_seed(bytes, kind)];
        let condition = match &self.condition {
            None => [0; 2],
            Some(Condition::Found(found)) => hash(&[u8::from(*found)], 1),
            // A retry can reach a node of version 0.5.0, which ignores the expiry.
            Some(Condition::Etag(etag) | Condition::EtagAndExpiry(etag, _)) => hash(etag, 2),
            Some(Condition::Value(value)) => hash(value, 3),
            Some(Condition::AtLeast(least)) => hash(&least.to_le_bytes(), 4),
        };
        let change = match &self.change {
            None => [0; 2],
            Some(ItemChange::Put(value)) => hash(value, 5),
            Some(ItemChange::Delete) => hash(&[], 6),
            Some(ItemChange::Add(amount)) => hash(&amount.to_le_bytes(), 7),
        };
        let parts = [condition, change].map(|it| it.map(u64::to_le_bytes));
        let both = xxh3_64(parts.as_flattened().as_flattened());
        [both, condition[1] ^ change[1]].map(|seed| xxh3_64_with_seed(self.row.as_bytes(), seed))
    }

    /// The sums of the digests of several items, which do not depend on their order.
    pub fn sum_of_digests<'a>(items: impl IntoIterator<Item = &'a Item>) -> [u64; 2] {
        let add = |sums: [u64; 2], it: [u64; 2]| [0, 1].map(|at| sums[at].wrapping_add(it[at]));
        items.into_iter().map(Item::digests).fold([0; 2], add)
    }

    fn evaluate(&self, current: &Observed) -> Result<Option<Write>, Reason> {
        let holds = match &self.condition {
            None => true,
            Some(Condition::Found(found)) => current.value.is_some() == *found,
            Some(Condition::Etag(etag)) => current.etag == *etag,
            Some(Condition::EtagAndExpiry(etag, ms)) => {
                current.etag == *etag && current.expires_at.ms_rounded_up() == *ms
            }
            Some(Condition::Value(value)) => current.value.as_ref() == Some(value),
            Some(Condition::AtLeast(least)) => integer(current)? >= *least,
        };
        let value = match &self.change {
            _ if !holds => return Err(Reason::ConditionFailed),
            None => return Ok(None),
            Some(ItemChange::Put(value)) => Some(value.clone()),
            Some(ItemChange::Delete) => None,
            Some(ItemChange::Add(amount)) => {
                let sum = integer(current)?.checked_add(*amount);
                Some(sum.ok_or(Reason::Overflow)?.to_string().into())
            }
        };
        Ok(Some(Write {
            value,
            ttl: self.ttl,
            keeps_ttl: self.keeps_ttl,
        }))
    }
}

fn integer(current: &Observed) -> Result<i64, Reason> {
    let text = str::from_utf8(current.value.as_deref().unwrap_or(b"0")).ok();
    text.and_then(|it| it.parse().ok()).ok_or(Reason::WrongType)
}

/// Evaluates items on the values of their rows.
pub fn evaluate(items: &[Item], values: &[Observed]) -> Verdict {
    let (mut writes, mut failed) = (Vec::new(), Vec::new());
    for (index, (item, current)) in items.iter().zip(values).enumerate() {
        match item.evaluate(current) {
            Ok(write) => writes.push(write),
            Err(reason) => failed.push((index, reason)),
        }
    }
    match failed.is_empty() {
        true => Verdict::Commit(writes),
        false => Verdict::Fail(failed),
    }
}
