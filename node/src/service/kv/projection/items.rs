//! Limits the items of a transaction to some fields. Each item has the fields of its own keyspace and key.

use hansa_consistency::topology::ValueType;
use hansa_consistency::transaction::TRANSACTION_ITEMS_MAX;
use hansa_proto::v1;
use hansa_proto::v1::transact_item::{Change, Expect};

use super::{OPTION, Projection, Replaces, Reported, object, project_content};
use crate::access::fields::Fields;
use crate::access::grant::Verb;
use crate::failure::Failure;
use crate::service::security::needs::item_verbs;

impl<'a> Projection<'a> {
    /// The projection of one item. `RequestOptions.fields` applies only to items with `read`.
    fn of_item(&self, item: &v1::TransactItem) -> Projection<'a> {
        let keyspace = self.names.keyspace(&item.keyspace);
        Projection {
            keyspace: keyspace.map(|it| it.0),
            is_map: keyspace.is_some_and(|it| it.1.value_type == ValueType::Map),
            levels: self.levels.clone(),
            requested: if item.read {
                self.requested.clone()
            } else {
                Fields::All
            },
            ..*self
        }
    }

    pub(super) fn check_items(&self, items: &[v1::TransactItem]) -> Result<(), Failure> {
        let mut items = items.iter().take(TRANSACTION_ITEMS_MAX).enumerate();
        items.try_for_each(|(index, item)| {
            self.of_item(item).check_item(item).map_err(|mut failure| {
                if failure.field != OPTION {
                    return failure.in_item(index);
                }
                // The option belongs to the request, not to the item.
                failure.message = format!("for items[{index}], {}", failure.message);
                failure
            })
        })
    }

    fn check_item(&self, item: &v1::TransactItem) -> Result<(), Failure> {
        let key = &item.key;
        if self.keyspace.is_none() {
            return Err(Failure::unknown_keyspace());
        }
        if self.is_map {
            return item_verbs(item)
                .try_for_each(|verb| self.check_field(verb, key, item.field.as_ref()));
        }
        if matches!(item.expect, Some(Expect::Value(_) | Expect::AtLeast(_))) {
            self.check_value_condition(key)?;
        }
        match &item.change {
            None => Ok(()),
            Some(Change::Put(value)) => {
                let replaces = Replaces::unless(item.expect == Some(Expect::Found(false)));
                self.check_put(key, None, value, replaces)
                    .map_err(|it| it.at("put"))
            }
            Some(Change::Delete(_)) => self.check_delete(key, None),
            Some(Change::Add(_)) => {
                match item_verbs(item).find(|verb| self.granted(*verb, key).is_limited()) {
                    Some(verb) => Err(self
                        .denied(verb, "so it cannot add to a register; use a field of a map")
                        .at("add")),
                    None => Ok(()),
                }
            }
        }
    }

    /// The positions of the items whose value is returned in part, and so must be a JSON object.
    pub(in crate::service) fn projected_reads(&self, items: &[v1::TransactItem]) -> Vec<usize> {
        let is_projected = |item: &v1::TransactItem| {
            let own = self.of_item(item);
            item.read && !own.is_map && own.returned(Verb::Get, &item.key).is_limited()
        };
        (0..items.len())
            .filter(|at| is_projected(&items[*at]))
            .collect()
    }

    /// Projects an item's row. Returns `false` if the value is not a JSON object and was removed.
    fn project_item(
        &self,
        item: &v1::TransactItem,
        row: &mut v1::BatchRow,
        reported: &mut Reported<'a>,
    ) -> bool {
        let own = self.of_item(item);
        let fields = own.returned(Verb::Get, &item.key);
        reported.add(&fields);
        project_content!(own, batch_row, row, fields)
    }

    /// Projects the rows of a committed transaction, which has checked its [`Self::projected_reads`].
    pub(super) fn project_items(&self, items: &[v1::TransactItem], reply: &mut v1::TransactReply) {
        let mut reported = Reported::default();
        for (item, row) in items.iter().zip(&mut reply.rows).filter(|it| it.0.read) {
            self.project_item(item, row, &mut reported);
        }
        reported.write_to(&mut reply.header);
    }

    /// Projects the current values of failed items, and removes those that cannot be projected.
    pub(super) fn project_failed_items(&self, items: &[v1::TransactItem], failure: &mut Failure) {
        for failed in failure.failed_items_mut() {
            let item = items.get(failed.index as usize);
            failed.current.take_if(|row| {
                !item.is_some_and(|it| self.project_item(it, row, &mut Reported::default()))
            });
        }
    }
}
