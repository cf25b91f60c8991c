//! Conditions and filters. Evaluation cannot fail: a missing attribute or a wrong type makes a comparison false.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::Path;
use crate::item::{Item, Scalar, Value};

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Operand {
    Path(Path),
    /// The value is shared, because an expression can refer to a large value hundreds of times.
    Value(Arc<Value>),
    Size(Box<Operand>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    BeginsWith,
    Contains,
    HasType,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Condition {
    Compare(Operand, Comparator, Operand),
    Between(Operand, Operand, Operand),
    In(Operand, Vec<Operand>),
    Exists(Path, bool),
    Not(Box<Condition>),
    And(Vec<Condition>),
    Or(Vec<Condition>),
}

impl Operand {
    fn resolve<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, Value>> {
        match self {
            Operand::Path(path) => path.get(item).map(Cow::Borrowed),
            Operand::Value(value) => Some(Cow::Borrowed(value)),
            Operand::Size(operand) => {
                let size = match &*operand.resolve(item)? {
                    Value::Scalar(Scalar::String(it)) => it.encode_utf16().count(),
                    Value::Scalar(Scalar::Binary(it)) => it.len(),
                    Value::List(it) => it.len(),
                    Value::Map(it) => it.len(),
                    Value::Set(it) => it.len(),
                    _ => return None,
                };
                Some(Cow::Owned(Value::number((size as u64).into())))
            }
        }
    }

    fn path(&self) -> Option<&Path> {
        match self {
            Operand::Path(path) => Some(path),
            Operand::Value(_) => None,
            Operand::Size(operand) => operand.path(),
        }
    }
}

impl Comparator {
    pub(super) const ALL: [Comparator; 9] = {
        use Comparator::*;
        [
            Equal,
            NotEqual,
            Less,
            LessOrEqual,
            Greater,
            GreaterOrEqual,
            BeginsWith,
            Contains,
            HasType,
        ]
    };

    pub(crate) fn name(self) -> &'static str {
        [
            "=",
            "<>",
            "<",
            "<=",
            ">",
            ">=",
            "begins_with",
            "contains",
            "attribute_type",
        ][self as usize]
    }

    fn holds(self, left: &Value, right: &Value) -> bool {
        let is_ordered = |test: fn(Ordering) -> bool| left.compare(right).is_some_and(test);
        let bytes = || {
            left.as_bytes()
                .zip(right.as_bytes())
                .filter(|_| left.type_name() == right.type_name())
        };
        match (self, left) {
            (Comparator::Equal, _) => left == right,
            (Comparator::NotEqual, _) => left != right,
            (Comparator::Less, _) => is_ordered(Ordering::is_lt),
            (Comparator::LessOrEqual, _) => is_ordered(Ordering::is_le),
            (Comparator::Greater, _) => is_ordered(Ordering::is_gt),
            (Comparator::GreaterOrEqual, _) => is_ordered(Ordering::is_ge),
            (Comparator::BeginsWith, _) => {
                bytes().is_some_and(|(whole, part)| whole.starts_with(part))
            }
            (Comparator::Contains, Value::Set(set)) => {
                right.as_scalar().is_some_and(|it| set.contains(it))
            }
            (Comparator::Contains, Value::List(list)) => list.contains(right),
            (Comparator::Contains, _) => {
                bytes().is_some_and(|(whole, part)| memchr::memmem::find(whole, part).is_some())
            }
            (Comparator::HasType, _) => {
                matches!(right.as_scalar(), Some(Scalar::String(name)) if name == left.type_name())
            }
        }
    }
}

impl Condition {
    pub(crate) fn holds(&self, item: &Item) -> bool {
        let compare = |left: &Operand, comparator: Comparator, right: &Operand| match (
            left.resolve(item),
            right.resolve(item),
        ) {
            (Some(left), Some(right)) => comparator.holds(&left, &right),
            _ => comparator == Comparator::NotEqual,
        };
        match self {
            Condition::Compare(left, comparator, right) => compare(left, *comparator, right),
            Condition::Between(it, low, high) => {
                compare(it, Comparator::GreaterOrEqual, low)
                    && compare(it, Comparator::LessOrEqual, high)
            }
            Condition::In(it, choices) => choices
                .iter()
                .any(|choice| compare(it, Comparator::Equal, choice)),
            Condition::Exists(path, wanted) => path.get(item).is_some() == *wanted,
            Condition::Not(inner) => !inner.holds(item),
            Condition::And(all) => all.iter().all(|it| it.holds(item)),
            Condition::Or(all) => all.iter().any(|it| it.holds(item)),
        }
    }

    /// The paths that the condition reads.
    pub(crate) fn paths(&self) -> Vec<&Path> {
        let operands = match self {
            Condition::Compare(left, _, right) => vec![left, right],
            Condition::Between(it, low, high) => vec![it, low, high],
            Condition::In(it, choices) => choices.iter().chain([it]).collect(),
            Condition::Exists(path, _) => return vec![path],
            Condition::Not(inner) => return inner.paths(),
            Condition::And(all) | Condition::Or(all) => {
                return all.iter().flat_map(Condition::paths).collect();
            }
        };
        operands.into_iter().filter_map(Operand::path).collect()
    }
}
