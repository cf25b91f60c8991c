//! Converts a key condition to a native range query or index query.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_node::endpoint::Query;
use hansa_proto::v1;
use hansa_proto::v1::range::{Lower, Upper};

use crate::error::{Error, Result, ensure, invalid, invalid_parameter};
use crate::expression::Comparator::{
    self, BeginsWith, Equal, Greater, GreaterOrEqual, Less, LessOrEqual,
};
use crate::expression::{Condition, Operand};
use crate::item::{Scalar, Value};
use crate::table::{Index, KeyAttribute, KeySchema, Table, check_key_value};

/// The comparisons of each attribute. Only `BETWEEN` gives an attribute two.
pub(super) struct KeyCondition<'a>(BTreeMap<&'a str, Vec<(Comparator, &'a Value)>>);

/// A key condition that fits a key schema.
#[derive(Default)]
pub(super) struct KeyRange<'a> {
    pub(super) partition: Vec<&'a Scalar>,
    /// The values of the leading sort attributes.
    fixed: Vec<&'a Scalar>,
    /// The comparisons of the next sort attribute.
    bounds: Vec<(Comparator, &'a Scalar)>,
}

fn wrong_operator(name: &str) -> Error {
    invalid(format!(
        "Invalid operator used in KeyConditionExpression: {name}"
    ))
}

fn unsupported() -> Error {
    invalid("Query key condition not supported")
}

impl<'a> KeyCondition<'a> {
    pub(super) fn new(condition: &'a Condition) -> Result<KeyCondition<'a>> {
        let mut terms = KeyCondition(BTreeMap::new());
        terms.add(condition).map(|()| terms)
    }

    fn add(&mut self, condition: &'a Condition) -> Result<()> {
        let (subject, operands) = match condition {
            Condition::And(all) => return all.iter().try_for_each(|it| self.add(it)),
            Condition::Or(_) => return Err(wrong_operator("OR")),
            Condition::Not(_) => return Err(wrong_operator("NOT")),
            Condition::In(..) => return Err(wrong_operator("IN")),
            Condition::Exists(_, true) => return Err(wrong_operator("attribute_exists")),
            Condition::Exists(_, false) => return Err(wrong_operator("attribute_not_exists")),
            Condition::Between(it, low, high) => {
                (it, vec![(GreaterOrEqual, low), (LessOrEqual, high)])
            }
            Condition::Compare(left, comparator, right) => {
                let mirrored = match comparator {
                    Equal | BeginsWith => *comparator,
                    Less => Greater,
                    LessOrEqual => GreaterOrEqual,
                    Greater => Less,
                    GreaterOrEqual => LessOrEqual,
                    other => return Err(wrong_operator(other.name())),
                };
                match left {
                    Operand::Value(_) if mirrored != BeginsWith => (right, vec![(mirrored, left)]),
                    _ => (left, vec![(*comparator, right)]),
                }
            }
        };
        let nested = || invalid("KeyConditionExpressions cannot contain nested operations");
        let path = match subject {
            Operand::Path(path) => path,
            Operand::Size(_) => return Err(nested()),
            Operand::Value(_) => {
                return Err(invalid(
                    "Invalid condition in KeyConditionExpression: No key attribute specified",
                ));
            }
        };
        ensure!(
            !path.is_nested(),
            invalid("KeyConditionExpressions cannot have conditions on nested attributes")
        );
        let values = operands.into_iter().map(|(comparator, operand)| match operand {
            Operand::Value(value) => Ok((comparator, &**value)),
            Operand::Size(_) => Err(nested()),
            Operand::Path(_) => Err(invalid("Invalid condition in KeyConditionExpression: Multiple attribute names used in one condition")),
        });
        let earlier = self
            .0
            .insert(&path.attribute, values.collect::<Result<_>>()?);
        ensure!(
            earlier.is_none(),
            invalid("KeyConditionExpressions must only contain one condition per key")
        );
        Ok(())
    }

    fn take(
        &mut self,
        schema: &KeySchema,
        attribute: &KeyAttribute,
    ) -> Result<Vec<(Comparator, &'a Scalar)>> {
        let terms = self.0.remove(attribute.name.as_str());
        let terms = terms.ok_or_else(|| {
            invalid(format!(
                "Query condition missed key schema element: {}",
                attribute.name
            ))
        })?;
        let typed = |(comparator, value): (Comparator, &'a Value)| {
            let value = value
                .as_scalar()
                .filter(|it| it.type_name() == attribute.type_name);
            let value = value.ok_or_else(|| {
                invalid_parameter("Condition parameter type does not match schema type")
            })?;
            check_key_value(schema, attribute, value).map(|()| (comparator, value))
        };
        terms.into_iter().map(typed).collect()
    }

    pub(super) fn resolve(mut self, schema: &KeySchema) -> Result<KeyRange<'a>> {
        ensure!(
            self.0.len() <= schema.attributes().count().max(2),
            invalid("Conditions can be of length 1 or 2 only")
        );
        let (mut range, mut sort) = (KeyRange::default(), schema.sort.iter());
        for attribute in &schema.partition {
            range
                .partition
                .push(equal_value(&self.take(schema, attribute)?)?);
        }
        while !self.0.is_empty() {
            if !range.bounds.is_empty() {
                range.fixed.push(equal_value(&range.bounds)?);
            }
            range.bounds = self.take(schema, sort.next().ok_or_else(unsupported)?)?;
        }
        Ok(range)
    }
}

fn equal_value<'a>(terms: &[(Comparator, &'a Scalar)]) -> Result<&'a Scalar> {
    match terms {
        [(Equal, value)] => Ok(value),
        _ => Err(unsupported()),
    }
}

impl KeyRange<'_> {
    pub(super) fn to_native(
        &self,
        table: &Table,
        index: Option<&Index>,
        descending: bool,
        start_after: Option<v1::StartAfter>,
    ) -> Query {
        let encode = |value: &&Scalar| -> Bytes {
            if index.is_some() {
                value.to_string().into()
            } else {
                value.to_key().into()
            }
        };
        let (mut range, mut prefix) = (
            v1::Range {
                descending,
                ..Default::default()
            },
            Bytes::new(),
        );
        for (comparator, value) in &self.bounds {
            let value = encode(value);
            match comparator {
                Less => range.upper = Some(Upper::Lt(value)),
                LessOrEqual => range.upper = Some(Upper::Lte(value)),
                Greater => range.lower = Some(Lower::Gt(value)),
                GreaterOrEqual => range.lower = Some(Lower::Gte(value)),
                BeginsWith => prefix = value,
                _ => {
                    (range.lower, range.upper) =
                        (Some(Lower::Gte(value.clone())), Some(Upper::Lte(value)))
                }
            }
        }
        let (keyspace, key, range) = (
            table.keyspace.clone(),
            table.partition_key(self.partition[0]),
            Some(range),
        );
        let Some(index) = index else {
            return Query::Scan(v1::ScanRequest {
                keyspace,
                key,
                sort_prefix: prefix,
                range,
                start_after,
                ..Default::default()
            });
        };
        Query::Index(v1::QueryIndexRequest {
            keyspace,
            index: index.native_name.clone(),
            r#match: if index.is_local {
                vec![key]
            } else {
                self.partition.iter().map(encode).collect()
            },
            order: self.fixed.iter().map(encode).collect(),
            prefix,
            range,
            start_after,
            ..Default::default()
        })
    }
}
