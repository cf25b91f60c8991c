//! Finds strings and numbers in a JSON value (RFC 8259).
//!
//! The result is part of the stored format, so it must not change with the version of a library. The whole value must be valid JSON in
//! UTF-8. If an object repeats a name, the last member counts, as in JavaScript and Python.

use std::borrow::Cow;

use crate::limits::indexes::JSON_DEPTH_MAX;

/// A string without its quotes and escapes, or the text of a number.
pub(super) enum Scalar<'a> {
    String(Cow<'a, [u8]>),
    Number(&'a [u8]),
}

/// A parsed value: all values in it, in the order in which they start.
pub(super) struct Document<'a>(Vec<Node<'a>>);

struct Node<'a> {
    /// The escaped name of an object's member. Empty for other values.
    name: &'a [u8],
    text: &'a [u8],
    /// The index of the first node after this value and its contents.
    end: usize,
}

impl<'a> Document<'a> {
    /// Returns `None` if the text is not valid JSON, or is nested too deeply.
    pub(super) fn parse(text: &'a [u8]) -> Option<Document<'a>> {
        str::from_utf8(text).ok()?;
        let mut parser = Parser {
            rest: text,
            nodes: Vec::with_capacity(32),
        };
        parser.value(b"", 0)?;
        parser.skip_space();
        parser.rest.is_empty().then_some(Document(parser.nodes))
    }

    /// Whether the value at a JSON pointer is a string with half of a surrogate pair, which is not Unicode text.
    pub(super) fn has_invalid_string_at(&self, pointer: &str) -> bool {
        matches!(self.text_at(pointer), Some([b'"', inner @ .., b'"']) if unescape(inner).is_none())
    }

    /// Whether a value other than `null` exists at a JSON pointer.
    pub(super) fn has_value_at(&self, pointer: &str) -> bool {
        self.text_at(pointer).is_some_and(|it| it != b"null")
    }

    fn text_at(&self, pointer: &str) -> Option<&'a [u8]> {
        let mut at = 0;
        for token in pointer.split('/').skip(1) {
            at = self.child(at, token)?;
        }
        Some(self.0[at].text)
    }

    /// The string or number at a JSON pointer.
    pub(super) fn scalar_at(&self, pointer: &str) -> Option<Scalar<'a>> {
        match self.text_at(pointer)? {
            [b'"', inner @ .., b'"'] => unescape(inner).map(Scalar::String),
            number @ [b'-' | b'0'..=b'9', ..] => Some(Scalar::Number(number)),
            _ => None,
        }
    }

    fn child(&self, parent: usize, token: &str) -> Option<usize> {
        let Node { text, end, .. } = self.0[parent];
        let inside = |at: usize| (at < end).then_some(at);
        let mut children = std::iter::successors(inside(parent + 1), |at| inside(self.0[*at].end));
        if text.starts_with(b"[") {
            let index: usize = token.parse().ok()?;
            return children.nth(index).filter(|_| index.to_string() == token);
        }
        let name = match token.contains('~') {
            true => Cow::Owned(token.replace("~1", "/").replace("~0", "~")),
            false => Cow::Borrowed(token),
        };
        children
            .filter(|at| spells(self.0[*at].name, name.as_bytes()))
            .last()
    }
}

/// Whether an escaped string stands for `name`. Most names differ before any escape, and need not be unescaped.
fn spells(escaped: &[u8], name: &[u8]) -> bool {
    let is_equal = |(byte, other): &(&u8, &u8)| byte == other && **byte != b'\\';
    let equal = escaped.iter().zip(name).take_while(is_equal).count();
    match escaped.get(equal) {
        None => equal == name.len(),
        Some(b'\\') => unescape(escaped).is_some_and(|it| *it == *name),
        Some(_) => false,
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    nodes: Vec<Node<'a>>,
}

impl<'a> Parser<'a> {
    fn value(&mut self, name: &'a [u8], depth: usize) -> Option<()> {
        self.skip_space();
        let (at, text) = (self.nodes.len(), self.rest);
        self.nodes.push(Node {
            name,
            text,
            end: at,
        });
        match text.first()? {
            b'{' => self.contents(b'}', depth)?,
            b'[' => self.contents(b']', depth)?,
            b'"' => self.string().map(drop)?,
            b't' => self.rest = text.strip_prefix(b"true")?,
            b'f' => self.rest = text.strip_prefix(b"false")?,
            b'n' => self.rest = text.strip_prefix(b"null")?,
            _ => self.number()?,
        }
        self.nodes[at].text = &text[..text.len() - self.rest.len()];
        self.nodes[at].end = self.nodes.len();
        Some(())
    }

    /// Parses an object or an array, which ends with the byte `close`.
    fn contents(&mut self, close: u8, depth: usize) -> Option<()> {
        if depth == JSON_DEPTH_MAX {
            return None;
        }
        self.rest = &self.rest[1..];
        if self.punctuation(close) {
            return Some(());
        }
        loop {
            let mut name = &b""[..];
            if close == b'}' {
                self.skip_space();
                name = self.string()?;
                self.punctuation(b':').then_some(())?;
            }
            self.value(name, depth + 1)?;
            if !self.punctuation(b',') {
                return self.punctuation(close).then_some(());
            }
        }
    }

    /// Parses a string, and returns the text between its quotes.
    fn string(&mut self) -> Option<&'a [u8]> {
        let text = self.rest.strip_prefix(b"\"")?;
        let mut at = 0;
        loop {
            at += plain_length(&text[at..]);
            match text[at..] {
                [b'"', ..] => break,
                [
                    b'\\',
                    b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
                    ..,
                ] => at += 2,
                [b'\\', b'u', ..] if code_unit(&text[at..]).is_some() => at += 6,
                _ => return None,
            }
        }
        self.rest = &text[at + 1..];
        Some(&text[..at])
    }

    fn number(&mut self) -> Option<()> {
        self.skip_one_of(b"-");
        if !self.skip_one_of(b"0") {
            self.digits()?;
        }
        if self.skip_one_of(b".") {
            self.digits()?;
        }
        if self.skip_one_of(b"eE") {
            self.skip_one_of(b"+-");
            self.digits()?;
        }
        Some(())
    }

    fn digits(&mut self) -> Option<()> {
        let count = self
            .rest
            .iter()
            .take_while(|it| it.is_ascii_digit())
            .count();
        self.rest = &self.rest[count..];
        (count > 0).then_some(())
    }

    fn punctuation(&mut self, byte: u8) -> bool {
        self.skip_space();
        self.skip_one_of(&[byte])
    }

    fn skip_space(&mut self) {
        while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = self.rest {
            self.rest = rest;
        }
    }

    fn skip_one_of(&mut self, bytes: &[u8]) -> bool {
        let is_next = self
            .rest
            .first()
            .is_some_and(|next| bytes.iter().any(|it| it == next));
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }
}

/// The number of bytes before the first quote, backslash or control character.
fn plain_length(text: &[u8]) -> usize {
    let is_special = |byte: &u8| (*byte == b'"') | (*byte == b'\\') | (*byte < b' ');
    // A block without an early exit compiles to vector instructions.
    let is_plain = |block: &&[u8; 16]| !block.iter().fold(false, |any, it| any | is_special(it));
    let skipped = 16 * text.as_chunks::<16>().0.iter().take_while(is_plain).count();
    skipped
        + text[skipped..]
            .iter()
            .take_while(|it| !is_special(it))
            .count()
}

/// The UTF-16 code unit of the `\u` escape at the start of `text`.
fn code_unit(text: &[u8]) -> Option<u16> {
    let mut digits = text.strip_prefix(b"\\u")?.get(..4)?.iter();
    digits.try_fold(0, |unit, it| {
        Some(unit << 4 | char::from(*it).to_digit(16)? as u16)
    })
}

/// Replaces the escapes in a parsed string. Returns `None` if it has an unpaired surrogate.
fn unescape(mut text: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !text.contains(&b'\\') {
        return Some(Cow::Borrowed(text));
    }
    let mut bytes = Vec::with_capacity(text.len());
    loop {
        let (byte, used) = match text {
            [] => return Some(Cow::Owned(bytes)),
            [b'\\', b'u', ..] => {
                let units = text.chunks(6).map_while(code_unit);
                let character = char::decode_utf16(units).next()?.ok()?;
                bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                text = &text[6 * character.len_utf16()..];
                continue;
            }
            [b'\\', b'b', ..] => (0x08, 2),
            [b'\\', b'f', ..] => (0x0c, 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', other, ..] => (*other, 2),
            [other, ..] => (*other, 1),
        };
        bytes.push(byte);
        text = &text[used..];
    }
}
