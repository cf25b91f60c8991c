//! The grammar of conditions, filters and key conditions.
//!
//! ```text
//! condition = conjunction {"OR" conjunction}
//! conjunction = factor {"AND" factor}
//! factor = "NOT" factor | "(" condition ")" | function
//!        | operand (comparator operand | "BETWEEN" operand "AND" operand | "IN" "(" operand {"," operand} ")")
//! ```

use super::parser::{Atom, Parser, substitute};
use super::{Comparator, Condition, Operand, Placeholders};
use crate::error::Result;
use crate::item::{Scalar, Value};
use crate::limits::IN_OPERANDS_MAX;

const TYPES: [&str; 10] = ["B", "NULL", "SS", "BOOL", "L", "BS", "N", "NS", "S", "M"];
const SCALARS: &[&str] = &["S", "N", "B"];

impl Condition {
    pub(crate) fn parse(
        parameter: &str,
        text: &str,
        placeholders: &mut Placeholders,
    ) -> Result<Condition> {
        Parser::run(parameter, text, placeholders, Parser::condition)
    }
}

fn comparator(name: &str) -> Option<Comparator> {
    Comparator::ALL.into_iter().find(|it| it.name() == name)
}

fn follows_operand(token: &str) -> bool {
    token.starts_with(['=', '<', '>'])
        || ["BETWEEN", "IN"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(token))
}

impl Parser<'_> {
    fn condition(&mut self) -> Result<Condition> {
        self.joined("OR", Condition::Or, |it| {
            it.joined("AND", Condition::And, Self::factor)
        })
    }

    fn joined(
        &mut self,
        word: &str,
        join: fn(Vec<Condition>) -> Condition,
        rule: fn(&mut Self) -> Result<Condition>,
    ) -> Result<Condition> {
        let mut all = self.separated(word, rule)?;
        self.operators += all.len() - 1;
        Ok(if all.len() == 1 {
            all.remove(0)
        } else {
            join(all)
        })
    }

    fn factor(&mut self) -> Result<Condition> {
        if self.accept("NOT") {
            self.operators += 1;
            return self
                .nested(Self::factor)
                .map(|it| Condition::Not(Box::new(it)));
        }
        match self.peek(0) == "("
            && !self
                .closing(0)
                .is_some_and(|it| follows_operand(self.peek(it + 1)))
        {
            true => self.parenthesized(Self::condition),
            false => self.comparison(),
        }
    }

    fn comparison(&mut self) -> Result<Condition> {
        let (atom, operator) = (self.atom()?, self.peek(0));
        if !follows_operand(operator) {
            return self.function(atom);
        }
        let left = self.operand_of(atom);
        self.position += 1;
        self.operators += 1;
        if let Some(comparator) = comparator(operator) {
            let right = self.operand()?;
            return Ok(self.compare(left, comparator, right));
        }
        if operator.eq_ignore_ascii_case("BETWEEN") {
            return self.between(left);
        }
        self.expect("(")?;
        let choices = self.separated(",", Self::operand)?;
        self.expect(")")?;
        if choices.len() > IN_OPERANDS_MAX {
            self.note(format_args!(
                "The IN operator is provided with too many operands; number of operands: {}",
                choices.len()
            ));
        }
        Ok(Condition::In(left, choices))
    }

    fn between(&mut self, left: Operand) -> Result<Condition> {
        let low = self.operand()?;
        self.expect("AND")?;
        let high = self.operand()?;
        self.check_types("BETWEEN", &[&left, &low, &high], SCALARS);
        if let (Some(low), Some(high)) = (scalar_of(&low), scalar_of(&high)) {
            let (low_type, high_type) = (low.type_name(), high.type_name());
            let needed = match low_type == high_type {
                true => {
                    (low > high).then_some("upper bound to be greater than or equal to lower bound")
                }
                false => Some("same data type for lower and upper bounds"),
            };
            if let Some(needed) = needed {
                self.note(format_args!(
                    "The BETWEEN operator requires {needed}; lower bound operand: AttributeValue: {{{low_type}:{low}}}, upper bound operand: AttributeValue: {{{high_type}:{high}}}"
                ));
            }
        }
        Ok(Condition::Between(left, low, high))
    }

    fn function(&mut self, atom: Atom<'_>) -> Result<Condition> {
        let Atom::Call(name, first, second) = atom else {
            return Err(self.syntax_error());
        };
        if let Some((comparator, second)) = comparator(name).zip(second) {
            let (left, right) = (self.operand_of(*first), self.operand_of(*second));
            return Ok(self.compare(left, comparator, right));
        }
        if !["attribute_exists", "attribute_not_exists"].contains(&name) {
            self.note_misused(name);
        }
        Ok(Condition::Exists(
            self.path_operand(name, *first),
            name == "attribute_exists",
        ))
    }

    fn compare(&mut self, left: Operand, comparator: Comparator, right: Operand) -> Condition {
        let name = comparator.name();
        match comparator {
            Comparator::Equal | Comparator::NotEqual | Comparator::Contains => {}
            Comparator::BeginsWith => self.check_types(name, &[&left, &right], &["S", "B"]),
            Comparator::HasType => match scalar_of(&right) {
                Some(Scalar::String(it)) if !TYPES.contains(&it.as_str()) => {
                    self.note(format_args!(
                        "Invalid attribute type name found; type: {it}, valid types: {{{}}}",
                        TYPES.join(",")
                    ));
                }
                _ if matches!(right, Operand::Path(_)) => {
                    self.note_type(name, "{NS,SS,L,BS,N,M,B,BOOL,NULL,S}")
                }
                _ => self.check_types(name, &[&right], &["S"]),
            },
            _ => self.check_types(name, &[&left, &right], SCALARS),
        }
        if let Operand::Path(path) = &left
            && left == right
        {
            self.note(format_args!(
                "The first operand must be distinct from the remaining operands for this operator or function; operator: {name}, first operand: {path}"
            ));
        }
        Condition::Compare(left, comparator, right)
    }

    /// Checks the operands whose types are known without an item.
    fn check_types(&mut self, operator: &str, operands: &[&Operand], allowed: &[&str]) {
        let mut known = operands.iter().filter_map(|operand| match operand {
            Operand::Path(_) => None,
            Operand::Value(value) => Some(value.type_name()),
            Operand::Size(_) => Some("N"),
        });
        if let Some(wrong) = known.find(|it| !allowed.contains(it)) {
            self.note_type(operator, wrong);
        }
    }

    fn operand(&mut self) -> Result<Operand> {
        self.atom().map(|it| self.operand_of(it))
    }

    fn operand_of(&mut self, atom: Atom<'_>) -> Operand {
        match atom {
            Atom::Path(path) => Operand::Path(path),
            Atom::Value(value) => Operand::Value(value),
            Atom::Call("size", inner, _) => {
                let inner = self.operand_of(*inner);
                self.check_types("size", &[&inner], &["S", "B", "L", "M", "SS", "NS", "BS"]);
                Operand::Size(Box::new(inner))
            }
            Atom::Call(name, ..) => {
                self.note_misused(name);
                Operand::Path(substitute())
            }
        }
    }

    fn note_misused(&mut self, function: &str) {
        let place = match function {
            "if_not_exists" | "list_append" => "in a condition expression",
            _ => "to be used this way in an expression",
        };
        self.note(format_args!(
            "The function is not allowed {place}; function: {function}"
        ));
    }
}

fn scalar_of(operand: &Operand) -> Option<&Scalar> {
    match operand {
        Operand::Value(value) => Value::as_scalar(value),
        _ => None,
    }
}
