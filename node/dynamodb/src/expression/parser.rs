//! The parts of a recursive-descent parser that all grammars share, and the grammar of projections.
//!
//! DynamoDB reports a syntax error in preference to any other problem. The parser therefore *notes* the first other problem, continues
//! with a substitute, and fails at the end.

use std::collections::HashSet;
use std::fmt::Display;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use super::path::{Path, Projection, Step, find_clash};
use super::placeholders::{Placeholders, is_word_byte};
use crate::error::{Error, Result, ensure, invalid};
use crate::item::Value;
use crate::limits::{
    EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, EXPRESSION_OPERATORS_MAX, NESTING_MAX,
};

/// The list "Reserved words in DynamoDB" of the developer guide.
static RESERVED: LazyLock<HashSet<&str>> = LazyLock::new(|| {
    include_str!("reserved_words.txt")
        .split_whitespace()
        .collect()
});

/// The words of the grammars, which are a syntax error in the place of a name.
const KEYWORDS: [&str; 9] = [
    "AND", "OR", "NOT", "BETWEEN", "IN", "SET", "REMOVE", "ADD", "DELETE",
];

/// The functions, each with its number of operands.
const FUNCTIONS: [(&str, usize); 8] = [
    ("attribute_exists", 1),
    ("attribute_not_exists", 1),
    ("attribute_type", 2),
    ("begins_with", 2),
    ("contains", 2),
    ("size", 1),
    ("if_not_exists", 2),
    ("list_append", 2),
];

/// An operand, before it is checked against its context.
pub(super) enum Atom<'a> {
    Path(Path),
    Value(Arc<Value>),
    /// A known function with the right number of operands.
    Call(&'a str, Box<Atom<'a>>, Option<Box<Atom<'a>>>),
}

pub(super) struct Parser<'a> {
    parameter: &'a str,
    text: &'a str,
    tokens: Vec<Range<usize>>,
    pub(super) position: usize,
    placeholders: &'a mut Placeholders,
    depth: usize,
    pub(super) operators: usize,
    problem: Option<Error>,
}

fn tokenize(text: &str) -> Vec<Range<usize>> {
    let (mut tokens, mut start) = (Vec::new(), 0);
    while let Some(first) = text[start..].chars().next() {
        let rest = &text.as_bytes()[start + first.len_utf8()..];
        let more = match (first, rest.first()) {
            ('#' | ':' | 'a'..='z' | 'A'..='Z', _) => {
                rest.iter().take_while(|it| is_word_byte(**it)).count()
            }
            ('1'..='9', _) => rest.iter().take_while(|it| it.is_ascii_digit()).count(),
            ('<', Some(b'=' | b'>')) | ('>', Some(b'=')) => 1,
            _ => 0,
        };
        let end = start + first.len_utf8() + more;
        if !first.is_ascii_whitespace() {
            tokens.push(start..end);
        }
        start = end;
    }
    tokens
}

/// Stands for a path that could not be parsed, after its problem was noted.
pub(super) fn substitute() -> Path {
    Path::of("")
}

impl<'a> Parser<'a> {
    /// Parses the whole text of a parameter with the rule `start`.
    pub(super) fn run<T>(
        parameter: &'a str,
        text: &'a str,
        placeholders: &'a mut Placeholders,
        start: fn(&mut Parser<'a>) -> Result<T>,
    ) -> Result<T> {
        let mut parser = Parser {
            parameter,
            text,
            tokens: Vec::new(),
            position: 0,
            placeholders,
            depth: 0,
            operators: 0,
            problem: None,
        };
        ensure!(
            !text.is_empty(),
            parser.error("The expression can not be empty;")
        );
        ensure!(
            text.len() <= EXPRESSION_BYTES_MAX,
            parser.error(format!(
                "Expression size has exceeded the maximum allowed size; expression size: {}",
                text.len()
            ))
        );
        parser.tokens = tokenize(text);
        let parsed = start(&mut parser)?;
        ensure!(parser.peek(0).is_empty(), parser.syntax_error());
        if parser.operators > EXPRESSION_OPERATORS_MAX {
            parser.note(format!(
                "The expression contains too many operators; operator count: {}",
                parser.operators
            ));
        }
        parser.problem.map_or(Ok(parsed), Err)
    }

    fn error(&self, problem: impl Display) -> Error {
        invalid(format!("Invalid {}: {problem}", self.parameter))
    }

    pub(super) fn note(&mut self, problem: impl Display) {
        if self.problem.is_none() {
            self.problem = Some(self.error(problem));
        }
    }

    pub(super) fn note_type(&mut self, operator: &str, type_name: &str) {
        self.note(format_args!("Incorrect operand type for operator or function; operator or function: {operator}, operand type: {type_name}"));
    }

    pub(super) fn syntax_error(&self) -> Error {
        let start = self
            .tokens
            .get(self.position.saturating_sub(1))
            .map_or(0, |it| it.start);
        let end = self
            .tokens
            .get(self.position + 1)
            .map_or(self.text.len(), |it| it.end);
        let token = Some(self.peek(0))
            .filter(|it| !it.is_empty())
            .unwrap_or("<EOF>");
        self.error(format!(
            "Syntax error; token: \"{token}\", near: \"{}\"",
            &self.text[start..end]
        ))
    }

    /// A following token, or an empty string at the end.
    pub(super) fn peek(&self, ahead: usize) -> &'a str {
        self.tokens
            .get(self.position + ahead)
            .map_or("", |it| &self.text[it.clone()])
    }

    /// Consumes the next token if it is this symbol or keyword.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let is_next = self.peek(0).eq_ignore_ascii_case(token);
        self.position += usize::from(is_next);
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        ensure!(self.accept(token), self.syntax_error());
        Ok(())
    }

    pub(super) fn separated<T>(
        &mut self,
        separator: &str,
        mut rule: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut all = vec![rule(self)?];
        while self.accept(separator) {
            all.push(rule(self)?);
        }
        Ok(all)
    }

    pub(super) fn nested<T>(&mut self, rule: fn(&mut Self) -> Result<T>) -> Result<T> {
        ensure!(
            self.depth < EXPRESSION_DEPTH_MAX,
            self.error(format!(
                "The expression has more than {EXPRESSION_DEPTH_MAX} nesting levels;"
            ))
        );
        self.depth += 1;
        let parsed = rule(self);
        self.depth -= 1;
        parsed
    }

    /// If the token at the offset `ahead` opens a parenthesis, returns the offset of the token that closes it.
    pub(super) fn closing(&self, ahead: usize) -> Option<usize> {
        let mut open = 0;
        let end = (ahead..self.tokens.len() - self.position).find(|it| {
            open += i32::from(self.peek(*it) == "(") - i32::from(self.peek(*it) == ")");
            open <= 0
        });
        end.filter(|it| *it > ahead)
    }

    pub(super) fn parenthesized<T>(&mut self, rule: fn(&mut Self) -> Result<T>) -> Result<T> {
        if self.closing(1).is_some_and(|it| self.peek(it + 1) == ")") {
            self.note("The expression has redundant parentheses;");
        }
        self.expect("(")?;
        let parsed = self.nested(rule)?;
        self.expect(")").map(|()| parsed)
    }

    fn is_at_word(&self) -> bool {
        let token = self.peek(0);
        token.starts_with(|it: char| it.is_ascii_alphabetic())
            && !KEYWORDS.iter().any(|it| it.eq_ignore_ascii_case(token))
    }

    fn name(&mut self) -> Result<Arc<str>> {
        let token = self.peek(0);
        let is_placeholder = token.starts_with('#') && token.len() > 1;
        ensure!(is_placeholder || self.is_at_word(), self.syntax_error());
        self.position += 1;
        if is_placeholder {
            match self.placeholders.name(token) {
                Some(name) => return Ok(name),
                None => self.note(format_args!("An expression attribute name used in the document path is not defined; attribute name: {token}")),
            }
        } else if RESERVED.contains(token.to_ascii_uppercase().as_str()) {
            self.note(format_args!(
                "Attribute name is a reserved keyword; reserved keyword: {token}"
            ));
        }
        Ok(token.into())
    }

    pub(super) fn path(&mut self) -> Result<Path> {
        let mut path = Path {
            attribute: self.name()?,
            steps: Vec::new(),
        };
        loop {
            if self.accept(".") {
                path.steps.push(Step::Name(self.name()?));
            } else if self.accept("[") {
                let token = self.peek(0);
                ensure!(
                    token.starts_with(|it: char| it.is_ascii_digit()),
                    self.syntax_error()
                );
                let index = token.parse::<u32>();
                let index = index.map_err(|_| {
                    self.error(format!(
                        "List index is not within the allowable range; index: [{token}]"
                    ))
                })?;
                path.steps.push(Step::Index(index as usize));
                self.position += 1;
                self.expect("]")?;
            } else {
                let levels = path.steps.len() + 1;
                ensure!(
                    levels <= NESTING_MAX,
                    self.error(format!(
                        "The document path has too many nesting levels; nesting levels: {levels}"
                    ))
                );
                return Ok(path);
            }
        }
    }

    pub(super) fn value(&mut self) -> Result<Arc<Value>> {
        let token = self.peek(0);
        ensure!(
            token.starts_with(':') && token.len() > 1,
            self.syntax_error()
        );
        self.position += 1;
        Ok(self.placeholders.value(token).unwrap_or_else(|| {
            self.note(format_args!("An expression attribute value used in expression is not defined; attribute value: {token}"));
            Arc::new(Value::Null)
        }))
    }

    pub(super) fn atom(&mut self) -> Result<Atom<'a>> {
        match self.peek(0) {
            "(" => self.parenthesized(Self::atom),
            token if token.starts_with(':') => self.value().map(Atom::Value),
            _ if self.peek(1) == "(" && self.is_at_word() => self.nested(Self::call),
            _ => self.path().map(Atom::Path),
        }
    }

    fn call(&mut self) -> Result<Atom<'a>> {
        let name = self.peek(0);
        self.position += 2;
        self.operators += 1;
        let mut operands = self.separated(",", Self::atom)?.into_iter().map(Box::new);
        self.expect(")")?;
        match (FUNCTIONS.iter().find(|it| it.0 == name), operands.len(), operands.next()) {
            (Some(function), count, Some(first)) if function.1 == count => return Ok(Atom::Call(name, first, operands.next())),
            (Some(_), count, _) => self.note(format_args!(
                "Incorrect number of operands for operator or function; operator or function: {name}, number of operands: {count}"
            )),
            (None, ..) => self.note(format_args!("Invalid function name; function: {name}")),
        }
        Ok(Atom::Call(name, Box::new(Atom::Path(substitute())), None))
    }

    pub(super) fn path_operand(&mut self, function: &str, atom: Atom<'_>) -> Path {
        let Atom::Path(path) = atom else {
            self.note(format_args!(
                "Operator or function requires a document path; operator or function: {function}"
            ));
            return substitute();
        };
        path
    }
}

impl Projection {
    pub(crate) fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Projection> {
        Parser::run("ProjectionExpression", text, placeholders, |parser| {
            let paths = parser.separated(",", Parser::path)?;
            if let Some(clash) = find_clash(paths.iter()) {
                parser.note(clash);
            }
            Ok(Projection::of(paths.iter()))
        })
    }
}
