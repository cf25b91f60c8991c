//! The grammar of updates. Each clause can appear once, in any order, and has a list of actions that commas separate.
//!
//! ```text
//! SET path = operand [("+" | "-") operand]
//! REMOVE path
//! ADD path value
//! DELETE path value
//! ```

use super::parser::{Atom, Parser, substitute};
use super::path::find_clash;
use super::update::{Action, Term};
use super::{Path, Placeholders, Update};
use crate::error::Result;

impl Update {
    pub(crate) fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Update> {
        Parser::run("UpdateExpression", text, placeholders, Parser::update)
    }
}

impl Parser<'_> {
    fn update(&mut self) -> Result<Update> {
        let (mut update, mut seen) = (Update::default(), Vec::new());
        while seen.is_empty() || !self.peek(0).is_empty() {
            let clause = ["SET", "REMOVE", "ADD", "DELETE"]
                .into_iter()
                .find(|it| self.accept(it));
            let clause = clause.ok_or_else(|| self.syntax_error())?;
            if seen.contains(&clause) {
                self.note(format_args!(
                    "The \"{clause}\" section can only be used once in an update expression;"
                ));
            }
            seen.push(clause);
            update
                .actions
                .extend(self.separated(",", |it| it.action(clause))?);
        }
        if let Some(clash) = find_clash(update.paths()) {
            self.note(clash);
        }
        Ok(update)
    }

    fn action(&mut self, clause: &str) -> Result<(Path, Action)> {
        let path = self.path()?;
        let value = match clause {
            "REMOVE" => return Ok((path, Action::Remove)),
            "SET" => {
                self.expect("=")?;
                return Ok((path, Action::Set(self.sum()?)));
            }
            _ => self.value()?,
        };
        let wrong = match (clause, value.type_name()) {
            ("ADD", "N" | "SS" | "NS" | "BS") => return Ok((path, Action::Add(value))),
            (_, "SS" | "NS" | "BS") => return Ok((path, Action::Delete(value))),
            (_, "S") => "STRING",
            (_, "N") => "NUMBER",
            (_, "B") => "BINARY",
            (_, "L") => "LIST",
            (_, "M") => "MAP",
            (_, "BOOL") => "BOOLEAN",
            (_, other) => other,
        };
        self.note(format_args!(
            "Incorrect operand type for operator or function; operator: {clause}, operand type: {wrong}, typeSet: ALLOWED_FOR_{clause}_OPERAND"
        ));
        Ok((path, Action::Remove))
    }

    fn sum(&mut self) -> Result<Term> {
        if self
            .closing(0)
            .is_some_and(|it| !["+", "-"].contains(&self.peek(it + 1)))
        {
            return self.parenthesized(Self::sum);
        }
        let (left, operator) = (self.atom()?, self.peek(0));
        if !self.accept("+") && !self.accept("-") {
            return Ok(self.term_of(left));
        }
        self.operators += 1;
        let right = self.atom()?;
        let operands = self.typed_terms(operator, [left, right], "N");
        Ok(if operator == "+" {
            Term::Plus(operands)
        } else {
            Term::Minus(operands)
        })
    }

    fn term_of(&mut self, atom: Atom<'_>) -> Term {
        match atom {
            Atom::Path(path) => Term::Path(path),
            Atom::Value(value) => Term::Value(value),
            Atom::Call(name @ "if_not_exists", path, Some(other)) => Term::IfNotExists(
                self.path_operand(name, *path),
                Box::new(self.term_of(*other)),
            ),
            Atom::Call(name @ "list_append", left, Some(right)) => {
                Term::ListAppend(self.typed_terms(name, [*left, *right], "L"))
            }
            Atom::Call(name, ..) => {
                self.note(format_args!(
                    "The function is not allowed in an update expression; function: {name}"
                ));
                Term::Path(substitute())
            }
        }
    }

    fn typed_terms(
        &mut self,
        operator: &str,
        [left, right]: [Atom<'_>; 2],
        wanted: &str,
    ) -> Box<[Term; 2]> {
        let terms = Box::new([self.term_of(left), self.term_of(right)]);
        for term in terms.iter() {
            match term {
                Term::Value(value) if value.type_name() != wanted => {
                    self.note_type(operator, value.type_name())
                }
                Term::ListAppend(_) if wanted != "L" => self.note_type(operator, "L"),
                _ => {}
            }
        }
        terms
    }
}
