//! `PutItem`, `UpdateItem` and `DeleteItem`, and the parts of them that batches and transactions share.

use std::sync::Arc;

use hansa_node::access::Verb;
use hansa_node::endpoint::Admitted;
use hansa_proto::v1::Level;
use serde::{Deserialize, Serialize};

use super::capacity::{Consumed, collection, wants_collections};
use crate::call::{Call, Response, end};
use crate::constraints::{Constraints, table_name};
use crate::error::{Result, ensure, invalid};
use crate::expression::parameters::{self, AttributeUpdates, Comparisons};
use crate::expression::{
    Condition, Names, Placeholders, Update, bounded_names, bounded_values, check_styles,
};
use crate::item::{self, Item, size_of};
use crate::table::{Table, decode};
use crate::write::{Change, Images, Mutation, Returned};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Update,
    Delete,
    Check,
}

/// The parameters of all kinds of writes. The digest of a transaction covers their JSON, so a new field must be skipped if it is absent.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WriteRequest {
    pub(super) table_name: Option<String>,
    #[serde(default, deserialize_with = "item::bounded")]
    item: Option<Item>,
    #[serde(default, deserialize_with = "item::bounded")]
    key: Option<Item>,
    pub(super) condition_expression: Option<String>,
    pub(super) update_expression: Option<String>,
    #[serde(default, deserialize_with = "bounded_names")]
    expression_attribute_names: Option<Names>,
    #[serde(default, deserialize_with = "bounded_values")]
    expression_attribute_values: Option<Item>,
    expected: Option<Comparisons>,
    conditional_operator: Option<String>,
    attribute_updates: Option<AttributeUpdates>,
    return_values: Option<String>,
    return_values_on_condition_check_failure: Option<String>,
    return_consumed_capacity: Option<String>,
    return_item_collection_metrics: Option<String>,
}

/// A write that is valid as far as that does not depend on its table.
pub(super) struct ParsedWrite {
    pub(super) table_name: String,
    given: Item,
    change: Change,
    condition: Option<Condition>,
    reports_item: bool,
    pub(super) bytes: usize,
    /// The length of the expressions' text.
    pub(super) expression_bytes: usize,
}

impl WriteRequest {
    /// `at` is the prefix of the parameters' paths in messages.
    pub(super) fn check(&self, check: &mut Constraints, kind: Kind, at: &str) {
        match kind {
            Kind::Put => check.required(&format!("{at}item"), &self.item),
            _ => check.required(&format!("{at}key"), &self.key),
        }
        check.one_of(
            &format!("{at}returnValuesOnConditionCheckFailure"),
            &self.return_values_on_condition_check_failure,
            &["ALL_OLD", "NONE"],
        );
    }

    pub(super) fn parse(self, kind: Kind) -> Result<ParsedWrite> {
        let legacy = [
            ("AttributeUpdates", self.attribute_updates.is_some()),
            ("Expected", self.expected.is_some()),
            ("ConditionalOperator", self.conditional_operator.is_some()),
        ];
        let expressions = [
            ("UpdateExpression", self.update_expression.is_some()),
            ("ConditionExpression", self.condition_expression.is_some()),
        ];
        let first = usize::from(kind != Kind::Update);
        check_styles(&legacy[first..], &expressions[first..])?;
        let mut placeholders = Placeholders::new(
            self.expression_attribute_names,
            self.expression_attribute_values,
            &expressions[first..],
        )?;
        let change = match (kind, &self.update_expression) {
            (Kind::Put, _) => Change::Put,
            (Kind::Update, Some(text)) => Change::Update(Update::parse(text, &mut placeholders)?),
            (Kind::Update, None) => Change::Update(parameters::update(
                self.attribute_updates.unwrap_or_default(),
            )?),
            (Kind::Delete, _) => Change::Delete,
            (Kind::Check, _) => Change::Check,
        };
        let condition = match &self.condition_expression {
            Some(text) => Some(Condition::parse(
                "ConditionExpression",
                text,
                &mut placeholders,
            )?),
            None => parameters::condition("expected", self.expected, &self.conditional_operator)?,
        };
        placeholders.check_all_used()?;
        let given = if kind == Kind::Put {
            self.item
        } else {
            self.key
        }
        .unwrap_or_default();
        let texts = [&self.update_expression, &self.condition_expression];
        Ok(ParsedWrite {
            expression_bytes: texts.into_iter().flatten().map(String::len).sum(),
            table_name: table_name(self.table_name.as_deref())?.to_owned(),
            bytes: size_of(&given) + placeholders.bytes,
            reports_item: self.return_values_on_condition_check_failure.as_deref()
                == Some("ALL_OLD"),
            given,
            change,
            condition,
        })
    }
}

impl ParsedWrite {
    pub(super) fn into_mutation(self, table: Arc<Table>) -> Result<Mutation> {
        let mut mutation = Mutation::new(table, self.given, self.change, self.condition)?;
        mutation.reports_item = self.reports_item;
        Ok(mutation)
    }
}

/// A condition and returned values reveal the item, so they also need the permission `get`.
pub(super) fn permissions(mutation: &Mutation, returns_values: bool) -> Vec<Verb> {
    let write = match mutation.change {
        Change::Put | Change::Update(_) => Some(Verb::Put),
        Change::Delete | Change::Expire => Some(Verb::Delete),
        Change::Check => None,
    };
    write
        .into_iter()
        .chain((returns_values || mutation.condition.is_some()).then_some(Verb::Get))
        .collect()
}

pub(super) fn admit(
    call: &Call<'_>,
    mutation: &Mutation,
    returns_values: bool,
) -> Result<Admitted> {
    let command = if matches!(mutation.change, Change::Delete) {
        "delete"
    } else {
        "put"
    };
    call.admit(
        &mutation.table,
        command,
        Level::Strong,
        &permissions(mutation, returns_values),
    )
}

pub(super) async fn commit(
    call: &Call<'_>,
    admitted: Result<Admitted>,
    mutation: &Arc<Mutation>,
) -> Result<Images> {
    let (images, header) = end(
        admitted?,
        call.service
            .writers
            .write(&call.native, Arc::clone(mutation))
            .await,
    )?;
    call.note(&header);
    Ok(images)
}

pub(super) async fn write_item(
    call: &Call<'_>,
    request: WriteRequest,
    kind: Kind,
) -> Result<Response> {
    table_name(request.table_name.as_deref())?;
    let mut check = Constraints::default();
    let mut consumed = Consumed::new(&mut check, &request.return_consumed_capacity);
    let wants_collection = wants_collections(&mut check, &request.return_item_collection_metrics);
    check.one_of(
        "returnValues",
        &request.return_values,
        &["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"],
    );
    request.check(&mut check, kind, "");
    check.finish()?;
    let returned = request.return_values.clone().filter(|it| it != "NONE");
    ensure!(
        kind == Kind::Update || returned.as_ref().is_none_or(|it| it == "ALL_OLD"),
        invalid("ReturnValues can only be ALL_OLD or NONE")
    );
    let write = request.parse(kind)?;
    let table = call.table(Some(&write.table_name), true).await?;
    let mut mutation = write.into_mutation(table)?;
    mutation.needs_old = returned.is_some() || consumed.is_wanted;
    mutation.returned = match &returned {
        Some(name) if name.ends_with("OLD") => Returned::Old,
        Some(_) => Returned::New,
        None => Returned::Nothing,
    };
    mutation.id = call.id;
    let mutation = Arc::new(mutation);
    let images = commit(call, admit(call, &mutation, returned.is_some()), &mutation).await?;
    consumed.write(&mutation.table, &images)?;
    let image = mutation.returned_image(&images).map(decode).transpose()?;
    let attributes = match (returned.as_deref(), &mutation.change) {
        (Some("UPDATED_OLD" | "UPDATED_NEW"), Change::Update(update)) => {
            image.map(|it| update.changed_parts(&it))
        }
        _ => image,
    };
    Ok(Response::default()
        .with("Attributes", attributes.filter(|it| !it.is_empty()))
        .with("ConsumedCapacity", consumed.single())
        .with(
            "ItemCollectionMetrics",
            wants_collection
                .then(|| collection(&mutation.table, &mutation.key))
                .flatten(),
        ))
}
