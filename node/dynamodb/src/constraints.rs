//! The constraints that the API model puts on single parameters. DynamoDB reports all violations of a request in one error.

use std::fmt::Display;
use std::ops::RangeInclusive;

use crate::error::{ACCESS_DENIED, Error, Result, ensure, invalid};

/// The account in ARNs.
pub(crate) const ACCOUNT: &str = "111122223333";

/// Violations beyond this number are counted but not described.
const REPORTED_MAX: usize = 10;
const QUOTED_BYTES_MAX: usize = 1100;

#[derive(Default)]
pub(crate) struct Constraints {
    violations: Vec<String>,
    count: usize,
}

impl Constraints {
    /// Adds a violation. DynamoDB omits the value in some of them.
    pub(crate) fn violated(&mut self, value: Option<&str>, at: &str, constraint: impl Display) {
        let quote = |it: &str| format!(" '{}'", &it[..it.floor_char_boundary(QUOTED_BYTES_MAX)]);
        self.add(&value.map(quote).unwrap_or_default(), at, &constraint);
    }

    fn add(&mut self, value: &str, at: &str, constraint: &dyn Display) {
        self.count += 1;
        if self.count <= REPORTED_MAX {
            self.violations.push(format!(
                "Value{value} at '{at}' failed to satisfy constraint: {constraint}"
            ));
        }
    }

    pub(crate) fn required<T>(&mut self, at: &str, value: &Option<T>) {
        if value.is_none() {
            self.add(" null", at, &"Member must not be null");
        }
    }

    pub(crate) fn one_of(&mut self, at: &str, value: &Option<String>, allowed: &[&str]) {
        if let Some(value) = value.as_deref().filter(|it| !allowed.contains(it)) {
            self.violated(
                Some(value),
                at,
                format!(
                    "Member must satisfy enum value set: [{}]",
                    allowed.join(", ")
                ),
            );
        }
    }

    pub(crate) fn required_one_of(&mut self, at: &str, value: &Option<String>, allowed: &[&str]) {
        self.required(at, value);
        self.one_of(at, value, allowed);
    }

    pub(crate) fn length(
        &mut self,
        at: &str,
        shown: Option<&str>,
        length: usize,
        range: RangeInclusive<usize>,
    ) {
        if length < *range.start() {
            self.violated(
                shown,
                at,
                format!(
                    "Member must have length greater than or equal to {}",
                    range.start()
                ),
            );
        } else if length > *range.end() {
            self.violated(
                shown,
                at,
                format!(
                    "Member must have length less than or equal to {}",
                    range.end()
                ),
            );
        }
    }

    pub(crate) fn text(&mut self, at: &str, value: &Option<String>, range: RangeInclusive<usize>) {
        if let Some(value) = value {
            self.length(at, Some(value), value.chars().count(), range);
        }
    }

    pub(crate) fn required_text(
        &mut self,
        at: &str,
        value: &Option<String>,
        range: RangeInclusive<usize>,
    ) {
        self.required(at, value);
        self.text(at, value, range);
    }

    pub(crate) fn list<T>(
        &mut self,
        at: &str,
        value: &Option<Vec<T>>,
        range: RangeInclusive<usize>,
    ) {
        if let Some(list) = value {
            self.list_length(at, list.len(), range);
        }
    }

    pub(crate) fn list_length(&mut self, at: &str, length: usize, range: RangeInclusive<usize>) {
        if !range.contains(&length) {
            self.length(at, Some(&summary(length)), length, range);
        }
    }

    pub(crate) fn number(&mut self, at: &str, value: Option<i64>, range: RangeInclusive<i64>) {
        let (value, side, bound) = match value {
            Some(it) if it < *range.start() => (it, "greater", range.start()),
            Some(it) if it > *range.end() => (it, "less", range.end()),
            _ => return,
        };
        self.violated(
            Some(&value.to_string()),
            at,
            format!("Member must have value {side} than or equal to {bound}"),
        );
    }

    /// Checks the name of a table or an index.
    pub(crate) fn name(&mut self, at: &str, value: Option<&str>) {
        let Some(name) = value else { return };
        if !name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it))
        {
            self.violated(
                value,
                at,
                "Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+",
            );
        }
        self.length(at, value, name.chars().count(), 3..=255);
    }

    pub(crate) fn finish(self) -> Result<()> {
        let plural = if self.count == 1 { "" } else { "s" };
        ensure!(
            self.count == 0,
            invalid(format!(
                "{} validation error{plural} detected: {}",
                self.count,
                self.violations.join("; ")
            ))
        );
        Ok(())
    }
}

/// Stands for a list in a message, which must not repeat megabytes of items.
pub(crate) fn summary(length: usize) -> String {
    match length {
        0 => "[]".to_owned(),
        _ => format!("[{length} members]"),
    }
}

/// Returns the part of a DynamoDB ARN that follows `table/`. The region is ignored.
pub(crate) fn resource_of(arn: &str) -> Result<Option<&str>> {
    let parts = arn
        .strip_prefix("arn:")
        .map(|it| Vec::from_iter(it.splitn(5, ':')));
    match parts.as_deref() {
        Some(&[_, "dynamodb", _, ACCOUNT, resource]) => Ok(resource.strip_prefix("table/")),
        Some([_, "dynamodb", _, _, _]) => Err(Error::new(
            ACCESS_DENIED,
            format!(
                "Access is denied, because {arn} belongs to another account; use the ARN from DescribeTable"
            ),
        )),
        _ => Ok(None),
    }
}

/// Validates the parameter `TableName`, which is a name or an ARN, and returns the name.
pub(crate) fn table_name(given: Option<&str>) -> Result<&str> {
    let mut check = Constraints::default();
    let name = given.map(resource_of).transpose()?.flatten().or(given);
    check.required("tableName", &name);
    match name {
        Some("") => check.length("tableName", name, 0, 1..=255),
        _ => check.name("tableName", name),
    }
    check.finish().map(|()| name.unwrap_or_default())
}
