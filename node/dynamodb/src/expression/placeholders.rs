//! The `#names` and `:values` of a request. The request's expressions must use all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserializer;

use crate::error::{Error, Result, ensure, invalid};
use crate::item::{Item, Members, Optional, Value, size_of};
use crate::limits::{
    ATTRIBUTE_NAME_BYTES_MAX, EXPRESSION_BYTES_MAX, PLACEHOLDER_BYTES_MAX, SUBSTITUTIONS_BYTES_MAX,
};

const NAMES: &str = "ExpressionAttributeNames";
const VALUES: &str = "ExpressionAttributeValues";

/// The size that a placeholder counts while it is parsed, which limits their number. A request has at most three expressions, and each use
/// of a placeholder takes two of their bytes, so a valid request stays below the limit.
const ENTRY_BYTES: usize = SUBSTITUTIONS_BYTES_MAX / (2 * EXPRESSION_BYTES_MAX);

pub(crate) type Names = BTreeMap<String, String>;

/// The names of some parameters, each with whether the request has it.
type Presence<'a> = &'a [(&'a str, bool)];

pub(crate) struct Placeholders {
    names: BTreeMap<String, Arc<str>>,
    values: BTreeMap<String, Arc<Value>>,
    used: BTreeSet<String>,
    /// The size of all names and values.
    pub(crate) bytes: usize,
}

fn too_large() -> Error {
    invalid(format!(
        "{NAMES} and {VALUES} have exceeded the maximum allowed size of 2 MB"
    ))
}

/// Stops parsing at twice the limit, so that [`Placeholders::new`] can report the other errors of a slightly larger parameter first.
fn members<T>(size: fn(&str, &T) -> usize) -> Optional<T> {
    Optional(Members {
        size,
        bytes_max: 2 * SUBSTITUTIONS_BYTES_MAX,
        too_large,
    })
}

/// Deserializes the parameter `ExpressionAttributeNames`.
pub(crate) fn bounded_names<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<Names>, D::Error> {
    deserializer.deserialize_option(members::<String>(|_, name| ENTRY_BYTES + name.len()))
}

/// Deserializes the parameter `ExpressionAttributeValues`.
pub(crate) fn bounded_values<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<Item>, D::Error> {
    deserializer.deserialize_option(members::<Value>(|_, value| ENTRY_BYTES + value.size()))
}

/// Rejects a request that has both legacy parameters and expressions.
pub(crate) fn check_styles(legacy: Presence<'_>, expressions: Presence<'_>) -> Result<()> {
    let given = |all: Presence<'_>| {
        all.iter()
            .filter(|it| it.1)
            .map(|it| it.0)
            .collect::<Vec<_>>()
            .join(", ")
    };
    ensure!(
        !legacy.iter().any(|it| it.1) || !expressions.iter().any(|it| it.1),
        invalid(format!(
            "Can not use both expression and non-expression parameters in the same request: Non-expression parameters: {{{}}} Expression parameters: {{{}}}",
            given(legacy),
            given(expressions)
        ))
    );
    Ok(())
}

pub(super) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn check_keys<T>(parameter: &str, sign: char, map: &BTreeMap<String, T>) -> Result<()> {
    ensure!(
        !map.is_empty(),
        invalid(format!("{parameter} must not be empty"))
    );
    for key in map.keys() {
        ensure!(
            key.len() <= PLACEHOLDER_BYTES_MAX,
            invalid(format!(
                "{parameter} contains invalid key: The expression attribute map contains a key that is too long; size of key: {}",
                key.len()
            ))
        );
        let is_valid = key
            .strip_prefix(sign)
            .is_some_and(|it| !it.is_empty() && it.bytes().all(is_word_byte));
        ensure!(
            is_valid,
            invalid(format!(
                "{parameter} contains invalid key: Syntax error; key: \"{key}\""
            ))
        );
    }
    Ok(())
}

impl Placeholders {
    /// `expressions` lists the expressions that the operation accepts.
    pub(crate) fn new(
        names: Option<Names>,
        values: Option<Item>,
        expressions: Presence<'_>,
    ) -> Result<Placeholders> {
        if let Some(names) = &names {
            ensure!(
                expressions.iter().any(|it| it.1),
                invalid(format!(
                    "{NAMES} can only be specified when using expressions"
                ))
            );
            check_keys(NAMES, '#', names)?;
            for (key, name) in names {
                ensure!(
                    !name.is_empty(),
                    invalid(format!(
                        "{NAMES} contains invalid value: Empty attribute name for key {key}"
                    ))
                );
                ensure!(
                    name.len() <= ATTRIBUTE_NAME_BYTES_MAX,
                    invalid(format!(
                        "{NAMES} contains invalid value: Attribute name is too large for key {key}"
                    ))
                );
            }
        }
        if let Some(values) = &values {
            let (users, given): (Vec<&str>, Vec<bool>) = expressions
                .iter()
                .copied()
                .filter(|it| it.0 != "ProjectionExpression")
                .unzip();
            let verb = if users.len() == 1 { "is" } else { "are" };
            ensure!(
                given.contains(&true),
                invalid(format!(
                    "{VALUES} can only be specified when using expressions: {} {verb} null",
                    users.join(" and ")
                ))
            );
            check_keys(VALUES, ':', values)?;
        }
        let (names, values) = (names.unwrap_or_default(), values.unwrap_or_default());
        let bytes = size_of(&values)
            + names
                .iter()
                .map(|it| it.0.len() + it.1.len())
                .sum::<usize>();
        ensure!(bytes <= SUBSTITUTIONS_BYTES_MAX, too_large());
        Ok(Placeholders {
            names: names
                .into_iter()
                .map(|(key, name)| (key, name.into()))
                .collect(),
            values: values
                .into_iter()
                .map(|(key, value)| (key, value.into()))
                .collect(),
            used: BTreeSet::new(),
            bytes,
        })
    }

    pub(super) fn name(&mut self, key: &str) -> Option<Arc<str>> {
        self.used.insert(key.to_owned());
        self.names.get(key).cloned()
    }

    pub(super) fn value(&mut self, key: &str) -> Option<Arc<Value>> {
        self.used.insert(key.to_owned());
        self.values.get(key).cloned()
    }

    pub(crate) fn check_all_used(&self) -> Result<()> {
        let check = |parameter: &str, keys: &mut dyn Iterator<Item = &String>| {
            let unused: Vec<&str> = keys
                .filter(|it| !self.used.contains(*it))
                .map(String::as_str)
                .collect();
            ensure!(
                unused.is_empty(),
                invalid(format!(
                    "Value provided in {parameter} unused in expressions: keys: {{{}}}",
                    unused.join(", ")
                ))
            );
            Ok(())
        };
        check(NAMES, &mut self.names.keys())?;
        check(VALUES, &mut self.values.keys())
    }
}
