//! The parameters of `Query` and `Scan`.

use serde::Deserialize;

use crate::constraints::{Constraints, table_name};
use crate::error::{Result, ensure, invalid};
use crate::expression::parameters::{self, AttributeNames, Comparisons};
use crate::expression::{
    Condition, Names, Placeholders, Projection, bounded_names, bounded_values, check_styles,
};
use crate::item::{self, Item};
use crate::operations::capacity::Consumed;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::operations) struct PageRequest {
    table_name: Option<String>,
    index_name: Option<String>,
    select: Option<String>,
    limit: Option<i32>,
    consistent_read: Option<bool>,
    #[serde(default, deserialize_with = "item::bounded")]
    exclusive_start_key: Option<Item>,
    projection_expression: Option<String>,
    filter_expression: Option<String>,
    key_condition_expression: Option<String>,
    #[serde(default, deserialize_with = "bounded_names")]
    expression_attribute_names: Option<Names>,
    #[serde(default, deserialize_with = "bounded_values")]
    expression_attribute_values: Option<Item>,
    attributes_to_get: Option<AttributeNames>,
    pub(super) query_filter: Option<Comparisons>,
    scan_filter: Option<Comparisons>,
    conditional_operator: Option<String>,
    key_conditions: Option<Comparisons>,
    pub(super) scan_index_forward: Option<bool>,
    segment: Option<i64>,
    total_segments: Option<i64>,
    return_consumed_capacity: Option<String>,
}

pub(super) struct PageOptions {
    pub(super) table: String,
    pub(super) index: Option<String>,
    pub(super) is_consistent: bool,
    pub(super) limit: usize,
    pub(super) start: Option<Item>,
    pub(super) filter: Option<Condition>,
    pub(super) projection: Option<Projection>,
    pub(super) counts: bool,
    /// Whether the request has selected `ALL_ATTRIBUTES`.
    pub(super) selects_all: bool,
    pub(super) segment: u32,
    pub(super) total_segments: u32,
    pub(super) consumed: Consumed,
}

impl PageRequest {
    fn check(&self, is_query: bool) -> Result<Consumed> {
        let mut check = Constraints::default();
        let consumed = Consumed::new(&mut check, &self.return_consumed_capacity);
        check.one_of(
            "select",
            &self.select,
            &[
                "SPECIFIC_ATTRIBUTES",
                "COUNT",
                "ALL_ATTRIBUTES",
                "ALL_PROJECTED_ATTRIBUTES",
            ],
        );
        check.name("indexName", self.index_name.as_deref());
        check.number("totalSegments", self.total_segments, 1..=1_000_000);
        check.number("segment", self.segment, 0..=999_999);
        match self.limit {
            Some(..1) if is_query => check.violated(
                None,
                "Limit",
                "Member must have value greater than or equal to 1",
            ),
            limit => check.number("limit", limit.map(i64::from), 1..=i64::MAX),
        }
        check.finish()?;
        let listed = self
            .projection_expression
            .as_ref()
            .map(|_| "ProjectionExpression");
        match (
            self.select.as_deref(),
            listed.or(self.attributes_to_get.as_ref().map(|_| "AttributesToGet")),
        ) {
            (Some("SPECIFIC_ATTRIBUTES"), None) => Err(invalid(
                "Must specify the AttributesToGet or ProjectionExpression when choosing to get SPECIFIC_ATTRIBUTES",
            )),
            (Some("COUNT"), Some(listed)) => Err(invalid(format!(
                "Cannot specify the {listed} when choosing to get only the Count"
            ))),
            (Some(all @ ("ALL_ATTRIBUTES" | "ALL_PROJECTED_ATTRIBUTES")), Some(listed)) => {
                Err(invalid(format!(
                    "Cannot specify the {listed} when choosing to get {all}"
                )))
            }
            (Some("ALL_PROJECTED_ATTRIBUTES"), _) if self.index_name.is_none() => Err(invalid(
                "ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName",
            )),
            _ => Ok(consumed),
        }
    }

    fn segments(&self) -> Result<(u32, u32)> {
        match (self.segment, self.total_segments) {
            (None, None) => Ok((0, 1)),
            (Some(_), None) => Err(invalid(
                "The TotalSegments parameter is required but was not present in the request when Segment parameter is present",
            )),
            (None, Some(_)) => Err(invalid(
                "The Segment parameter is required but was not present in the request when parameter TotalSegments is present",
            )),
            (Some(segment), Some(total)) => {
                ensure!(
                    segment < total,
                    invalid(format!(
                        "The Segment parameter is zero-based and must be less than parameter TotalSegments: Segment: {segment} is not less than TotalSegments: {total}"
                    ))
                );
                Ok((segment as u32, total as u32))
            }
        }
    }

    /// Also returns the key condition of a query.
    pub(super) fn parse(self, is_query: bool) -> Result<(PageOptions, Option<Condition>)> {
        let table = table_name(self.table_name.as_deref())?.to_owned();
        let (consumed, (segment, total_segments)) = (self.check(is_query)?, self.segments()?);
        let (filter_name, filter_path, legacy_filter) = match is_query {
            true => ("QueryFilter", "queryFilter", self.query_filter),
            false => ("ScanFilter", "scanFilter", self.scan_filter),
        };
        let legacy = [
            ("AttributesToGet", self.attributes_to_get.is_some()),
            (filter_name, legacy_filter.is_some()),
            ("ConditionalOperator", self.conditional_operator.is_some()),
            // `KeyConditions` can be combined with the other expressions, which are older than `KeyConditionExpression`.
            (
                "KeyConditions",
                self.key_conditions.is_some() && self.key_condition_expression.is_some(),
            ),
        ];
        let expressions = [
            ("ProjectionExpression", self.projection_expression.is_some()),
            ("FilterExpression", self.filter_expression.is_some()),
            (
                "KeyConditionExpression",
                self.key_condition_expression.is_some(),
            ),
        ];
        let expressions = &expressions[..2 + usize::from(is_query)];
        check_styles(&legacy, expressions)?;
        let mut placeholders = Placeholders::new(
            self.expression_attribute_names,
            self.expression_attribute_values,
            expressions,
        )?;
        let key_condition = match &self.key_condition_expression {
            _ if !is_query => None,
            Some(text) => Some(Condition::parse(
                "KeyConditionExpression",
                text,
                &mut placeholders,
            )?),
            None => parameters::condition("keyConditions", self.key_conditions, &None)?,
        };
        let filter = match &self.filter_expression {
            Some(text) => Some(Condition::parse(
                "FilterExpression",
                text,
                &mut placeholders,
            )?),
            None => parameters::condition(filter_path, legacy_filter, &self.conditional_operator)?,
        };
        let projection = match &self.projection_expression {
            Some(text) => Some(Projection::parse(text, &mut placeholders)?),
            None => parameters::projection(self.attributes_to_get.as_ref())?,
        };
        placeholders.check_all_used()?;
        let options = PageOptions {
            table,
            index: self.index_name,
            is_consistent: self.consistent_read == Some(true),
            limit: self.limit.unwrap_or(i32::MAX) as usize,
            start: self.exclusive_start_key,
            filter,
            projection,
            counts: self.select.as_deref() == Some("COUNT"),
            selects_all: self.select.as_deref() == Some("ALL_ATTRIBUTES"),
            segment,
            total_segments,
            consumed,
        };
        Ok((options, key_condition))
    }
}
