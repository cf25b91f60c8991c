//! The parameters `Expected`, `KeyConditions`, `QueryFilter`, `ScanFilter`, `AttributeUpdates` and `AttributesToGet`, which DynamoDB
//! calls *legacy* parameters. Their attribute names are never paths.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::update::{Action, Term};
use super::{Comparator, Condition, Operand, Path, Projection, Update};
use crate::constraints::Constraints;
use crate::error::{Result, ensure, invalid, invalid_parameter};
use crate::item::Value;
use crate::limits::{ATTRIBUTE_NAME_BYTES_MAX, EXPRESSION_BYTES_MAX};
use crate::parsing::{Entries, List};

const OPERATORS: [&str; 13] = [
    "IN",
    "NULL",
    "BETWEEN",
    "LT",
    "NOT_CONTAINS",
    "EQ",
    "GT",
    "NOT_NULL",
    "NE",
    "LE",
    "BEGINS_WITH",
    "GE",
    "CONTAINS",
];

/// The names and values in one parameter. A scan evaluates them for every item, and no expression can have more.
const OPERANDS_MAX: usize = EXPRESSION_BYTES_MAX;

/// More valid members of `AttributeUpdates` than fit in the body of an `UpdateItem`.
const UPDATES_MAX: usize = 200_000;

pub(crate) type Comparisons = Entries<Comparison, OPERANDS_MAX>;
pub(crate) type AttributeUpdates = Entries<AttributeUpdate, UPDATES_MAX>;
pub(crate) type AttributeNames = List<String, OPERANDS_MAX>;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Comparison {
    comparison_operator: Option<String>,
    attribute_value_list: Option<Vec<Value>>,
    /// Only in `Expected`, like `exists`.
    value: Option<Value>,
    exists: Option<bool>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AttributeUpdate {
    action: Option<String>,
    value: Option<Value>,
}

fn path(name: &str) -> Result<Path> {
    ensure!(!name.is_empty(), invalid_parameter("Empty attribute name"));
    ensure!(
        name.len() <= ATTRIBUTE_NAME_BYTES_MAX,
        invalid_parameter("Attribute name is too large, must be less than 65536 bytes")
    );
    Ok(Path::of(name))
}

/// Converts the parameter with this name, in camel case, and the request's `ConditionalOperator`.
pub(crate) fn condition(
    parameter: &str,
    comparisons: Option<Comparisons>,
    joiner: &Option<String>,
) -> Result<Option<Condition>> {
    let (comparisons, mut check) = (comparisons.unwrap_or_default().0, Constraints::default());
    let values = comparisons
        .values()
        .flat_map(|it| &it.attribute_value_list)
        .flatten();
    check.length(
        parameter,
        None,
        comparisons.len() + values.count(),
        0..=OPERANDS_MAX,
    );
    check.one_of("conditionalOperator", joiner, &["OR", "AND"]);
    for (name, it) in &comparisons {
        let at = format!("{parameter}.{name}.member.comparisonOperator");
        check.one_of(&at, &it.comparison_operator, &OPERATORS);
        if parameter != "expected" {
            check.required(&at, &it.comparison_operator);
        }
    }
    check.finish()?;
    if comparisons.is_empty() {
        ensure!(
            joiner.is_none(),
            invalid("ConditionalOperator cannot be used without Filter or Expected")
        );
        return Ok(None);
    }
    ensure!(
        joiner.is_none() || comparisons.len() > 1,
        invalid(
            "ConditionalOperator can only be used when Filter or Expected has two or more elements"
        )
    );
    let all = comparisons
        .into_iter()
        .map(|(name, it)| it.into_condition(&name))
        .collect::<Result<_>>()?;
    Ok(Some(if joiner.as_deref() == Some("OR") {
        Condition::Or(all)
    } else {
        Condition::And(all)
    }))
}

impl Comparison {
    fn into_condition(self, name: &str) -> Result<Condition> {
        let problem = match (
            self.comparison_operator,
            self.attribute_value_list,
            self.value,
            self.exists,
        ) {
            (_, Some(_), Some(_), _) => "Value and AttributeValueList cannot be used together",
            (Some(_), .., Some(_)) => "Exists and ComparisonOperator cannot be used together",
            (Some(operator), list, value, None) => {
                return compare(
                    name,
                    &operator,
                    list.unwrap_or_else(|| value.into_iter().collect()),
                );
            }
            (None, Some(_), ..) => "AttributeValueList can only be used with a ComparisonOperator",
            (None, None, None, None) => "Value must be provided when Exists is null",
            (None, None, None, Some(true)) => "Value must be provided when Exists is true",
            (None, None, Some(_), Some(false)) => "Value cannot be used when Exists is false",
            (None, None, None, Some(false)) => return compare(name, "NULL", Vec::new()),
            (None, None, Some(value), _) => return compare(name, "EQ", vec![value]),
        };
        Err(invalid_parameter(format!(
            "{problem} for Attribute: {name}"
        )))
    }
}

fn compare(name: &str, operator: &str, values: Vec<Value>) -> Result<Condition> {
    let path = path(name)?;
    let operands: Vec<Operand> = values
        .iter()
        .cloned()
        .map(|it| Operand::Value(Arc::new(it)))
        .collect();
    let left = Operand::Path(path.clone());
    let with =
        |comparator, right: &Operand| Condition::Compare(left.clone(), comparator, right.clone());
    let condition = match (operator, &operands[..]) {
        ("NULL", []) => Condition::Exists(path, false),
        ("NOT_NULL", []) => Condition::Exists(path, true),
        ("EQ", [it]) => with(Comparator::Equal, it),
        ("NE", [it]) => with(Comparator::NotEqual, it),
        ("LT", [it]) => with(Comparator::Less, it),
        ("LE", [it]) => with(Comparator::LessOrEqual, it),
        ("GT", [it]) => with(Comparator::Greater, it),
        ("GE", [it]) => with(Comparator::GreaterOrEqual, it),
        ("BEGINS_WITH", [it]) => with(Comparator::BeginsWith, it),
        ("CONTAINS", [it]) => with(Comparator::Contains, it),
        ("NOT_CONTAINS", [it]) => Condition::And(vec![
            Condition::Exists(path, true),
            Condition::Not(Box::new(with(Comparator::Contains, it))),
        ]),
        ("BETWEEN", [low, high]) => Condition::Between(left, low.clone(), high.clone()),
        ("IN", [_, ..]) => Condition::In(left, operands),
        _ => {
            return Err(invalid_parameter(format!(
                "Invalid number of argument(s) for the {operator} ComparisonOperator"
            )));
        }
    };
    for type_name in values.iter().map(Value::type_name) {
        let is_valid = match (operator, type_name) {
            ("EQ" | "NE", _) | (_, "S" | "B") | ("CONTAINS" | "NOT_CONTAINS", "BOOL" | "NULL") => {
                true
            }
            _ => type_name == "N" && operator != "BEGINS_WITH",
        };
        ensure!(
            is_valid,
            invalid_parameter(format!(
                "ComparisonOperator {operator} is not valid for {type_name} AttributeValue type"
            ))
        );
        ensure!(
            type_name == values[0].type_name(),
            invalid_parameter("AttributeValues inside AttributeValueList must be of same type")
        );
    }
    ensure!(
        operator != "BETWEEN" || values.is_sorted(),
        invalid(
            "The BETWEEN condition was provided a range where the lower bound is greater than the upper bound"
        )
    );
    Ok(condition)
}

pub(crate) fn update(updates: AttributeUpdates) -> Result<Update> {
    let (mut actions, mut check) = (Vec::new(), Constraints::default());
    check.length("attributeUpdates", None, updates.0.len(), 0..=UPDATES_MAX);
    check.finish()?;
    for (name, it) in updates.0 {
        let mut check = Constraints::default();
        check.one_of(
            &format!("attributeUpdates.{name}.member.action"),
            &it.action,
            &["ADD", "DELETE", "PUT"],
        );
        check.finish()?;
        let action = match (
            it.action.as_deref().unwrap_or("PUT"),
            it.value.map(|it| (it.type_name(), Arc::new(it))),
        ) {
            ("DELETE", None) => Action::Remove,
            (_, None) => {
                return Err(invalid_parameter(
                    "Only DELETE action is allowed when no attribute value is specified",
                ));
            }
            ("PUT", Some((_, value))) => Action::Set(Term::Value(value)),
            ("ADD", Some(("N" | "L" | "SS" | "NS" | "BS", value))) => Action::Add(value),
            ("ADD", Some((wrong, _))) => {
                return Err(invalid_parameter(format!(
                    "ADD action is not supported for the type {wrong}"
                )));
            }
            (_, Some(("SS" | "NS" | "BS", value))) => Action::Delete(value),
            (_, Some((wrong, _))) => {
                return Err(invalid_parameter(format!(
                    "DELETE action with value is not supported for the type {wrong}"
                )));
            }
        };
        actions.push((path(&name)?, action));
    }
    Ok(Update {
        actions,
        is_legacy: true,
    })
}

pub(crate) fn projection(names: Option<&AttributeNames>) -> Result<Option<Projection>> {
    let Some(names) = names else { return Ok(None) };
    let (mut check, mut paths) = (Constraints::default(), BTreeSet::new());
    check.list_length("attributesToGet", names.length, 1..=OPERANDS_MAX);
    check.finish()?;
    for name in &names.members {
        ensure!(
            paths.insert(path(name)?),
            invalid_parameter(format!("Duplicate value in attribute name: {name}"))
        );
    }
    Ok(Some(Projection::of(paths.iter())))
}
