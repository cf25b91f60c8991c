//! `GetItem`, and the parts of it that batches and transactions share.

use bytes::Bytes;
use hansa_node::access::Verb;
use hansa_node::endpoint::Address;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::capacity::Consumed;
use crate::call::{Call, Response, end};
use crate::constraints::{Constraints, table_name};
use crate::error::Result;
use crate::expression::{Names, Placeholders, Projection, bounded_names, check_styles, parameters};
use crate::item::{self, Item, size_of};
use crate::limits::BATCH_GET_KEYS_MAX;
use crate::parsing::List;
use crate::table::{Table, decode};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct GetRequest {
    pub(super) table_name: Option<String>,
    #[serde(default, deserialize_with = "item::bounded")]
    pub(super) key: Option<Item>,
    /// Replaces `table_name` and `key` in a batch.
    pub(super) keys: Option<List<Item, BATCH_GET_KEYS_MAX>>,
    pub(super) consistent_read: Option<bool>,
    pub(super) attributes_to_get: Option<parameters::AttributeNames>,
    pub(super) projection_expression: Option<String>,
    #[serde(default, deserialize_with = "bounded_names")]
    pub(super) expression_attribute_names: Option<Names>,
    return_consumed_capacity: Option<String>,
}

impl GetRequest {
    pub(super) fn is_consistent(&self) -> bool {
        self.consistent_read == Some(true)
    }

    /// The keys of a batch.
    pub(super) fn keys(&self) -> &[Item] {
        self.keys.as_ref().map_or(&[], |it| it.members.as_slice())
    }

    pub(super) fn projection(&self) -> Result<Option<Projection>> {
        let expressions = [("ProjectionExpression", self.projection_expression.is_some())];
        check_styles(
            &[("AttributesToGet", self.attributes_to_get.is_some())],
            &expressions,
        )?;
        let mut placeholders =
            Placeholders::new(self.expression_attribute_names.clone(), None, &expressions)?;
        let projection = match &self.projection_expression {
            Some(text) => Some(Projection::parse(text, &mut placeholders)?),
            None => parameters::projection(self.attributes_to_get.as_ref())?,
        };
        placeholders.check_all_used().map(|()| projection)
    }
}

/// Decodes a stored item. Returns the selected attributes, and the size of all attributes.
pub(super) fn select(
    stored: Option<&Bytes>,
    projection: Option<&Projection>,
) -> Result<(Option<Item>, usize)> {
    let Some(item) = stored.map(|it| decode(it)).transpose()? else {
        return Ok((None, 0));
    };
    let size = size_of(&item);
    Ok((
        Some(projection.map(|it| it.apply(&item)).unwrap_or(item)),
        size,
    ))
}

async fn read(
    call: &Call<'_>,
    table: &Table,
    address: &Address,
    is_consistent: bool,
) -> Result<Option<Bytes>> {
    let options = call.read_options(is_consistent);
    let admitted = call.admit(table, "get", options.level(), &[Verb::Get])?;
    let read = call.native.get(address, options).await;
    let (version, header) = end(admitted, read)?;
    call.note(&header);
    Ok(version.value)
}

pub(super) async fn get_item(call: &Call<'_>, request: GetRequest) -> Result<Response> {
    let (name, mut check) = (
        table_name(request.table_name.as_deref())?,
        Constraints::default(),
    );
    let mut consumed = Consumed::new(&mut check, &request.return_consumed_capacity);
    check.required("key", &request.key);
    check.finish()?;
    let (projection, is_consistent) = (request.projection()?, request.is_consistent());
    let table = call.table(Some(name), is_consistent).await?;
    let address = table.address_of_key(&request.key.unwrap_or_default())?;
    let stored = read(call, &table, &address, is_consistent).await?;
    if projection.is_none()
        && !consumed.is_wanted
        && let Some(json) = stored
            .as_ref()
            .filter(|it| item::parse::<IgnoredAny>(it).is_ok())
    {
        return Ok(Response::of_json("Item", json));
    }
    let (item, size) = select(stored.as_ref(), projection.as_ref())?;
    consumed.read(&table, None, size, is_consistent);
    Ok(Response::default()
        .with("Item", item)
        .with("ConsumedCapacity", consumed.single()))
}
