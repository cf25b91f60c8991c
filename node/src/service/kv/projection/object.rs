//! Splits a JSON object into its top-level members.
//!
//! Members are copied and never decoded, so numbers of any size and escapes stay unchanged. The whole value is still checked against
//! [RFC 8259](https://www.rfc-editor.org/rfc/rfc8259), because a lenient parser could take hidden members for a part of a visible member.
//! A byte order mark and trailing data are invalid. The scanner does not recurse, so any depth is accepted.
//!
//! Names are compared after unescaping. Members with the same name are all kept or all removed.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::access::fields::Fields;

/// Returns the object with only the members in `fields`, or `None` if the value is not a valid JSON object.
pub(in crate::service) fn project(value: &[u8], fields: &Fields<'_>) -> Option<Bytes> {
    let mut kept = vec![b'{'];
    each_member(value, |name, member| {
        if is_listed(name, fields) {
            if kept.len() > 1 {
                kept.push(b',');
            }
            kept.extend_from_slice(member);
        }
    })?;
    kept.push(b'}');
    Some(kept.into())
}

/// Returns whether all members are in `fields`, or `None` if the value is not a valid JSON object.
pub(super) fn has_only(value: &[u8], fields: &Fields<'_>) -> Option<bool> {
    let mut are_listed = true;
    each_member(value, |name, _| are_listed &= is_listed(name, fields))?;
    Some(are_listed)
}

/// Whether `fields` includes the name in a valid JSON string. A name with an unpaired surrogate matches no field.
fn is_listed(quoted: &[u8], fields: &Fields<'_>) -> bool {
    let name = if quoted.contains(&b'\\') {
        let name = serde_json::from_slice::<String>(quoted).ok();
        name.map(|it| Cow::Owned(it.into_bytes()))
    } else {
        Some(Cow::Borrowed(&quoted[1..quoted.len() - 1]))
    };
    name.is_some_and(|it: Cow<'_, [u8]>| fields.includes(&it))
}

/// Calls `each` with the quoted name and the whole text of each member. Returns `None` if the value is not a valid JSON object, possibly
/// after some calls.
fn each_member(value: &[u8], mut each: impl FnMut(&[u8], &[u8])) -> Option<()> {
    str::from_utf8(value).ok()?;
    let mut scanner = Scanner {
        text: value,
        at: 0,
        open: Vec::new(),
    };
    scanner.punctuation(b'{').then_some(())?;
    if !scanner.punctuation(b'}') {
        loop {
            let name = scanner.name()?;
            scanner.value()?;
            let member = &value[name.start..scanner.at];
            each(&value[name], member);
            if !scanner.punctuation(b',') {
                break;
            }
        }
        scanner.punctuation(b'}').then_some(())?;
    }
    scanner.skip_space();
    (scanner.at == value.len()).then_some(())
}

/// A position in JSON text. Each method that returns an `Option` passes one element of the grammar, or returns `None` for invalid text.
struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
    /// The closing brackets of the nested arrays and objects around the position, innermost last.
    open: Vec<u8>,
}

impl Scanner<'_> {
    fn next_byte(&mut self) -> Option<u8> {
        let byte = *self.text.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    /// Passes the next byte if it is one of `bytes`.
    fn accept(&mut self, bytes: &[u8]) -> bool {
        let is_next = self.text.get(self.at).is_some_and(|it| bytes.contains(it));
        self.at += usize::from(is_next);
        is_next
    }

    fn skip_space(&mut self) {
        while self.accept(b" \t\n\r") {}
    }

    /// Passes whitespace, and then `byte` if it follows.
    fn punctuation(&mut self, byte: u8) -> bool {
        self.skip_space();
        self.accept(&[byte])
    }

    /// Passes a member's name and its colon. Returns the position of the quoted name.
    fn name(&mut self) -> Option<Range<usize>> {
        self.skip_space();
        let start = self.at;
        self.string()?;
        let end = self.at;
        self.punctuation(b':').then_some(start..end)
    }

    fn value(&mut self) -> Option<()> {
        loop {
            let opened = if self.punctuation(b'{') {
                Some(b'}')
            } else if self.punctuation(b'[') {
                Some(b']')
            } else {
                self.scalar()?;
                None
            };
            match opened.filter(|close| !self.punctuation(*close)) {
                Some(close) => self.open.push(close),
                // A value has ended. Close brackets until a comma starts the next value.
                None => loop {
                    let Some(&close) = self.open.last() else {
                        return Some(());
                    };
                    if self.punctuation(b',') {
                        break;
                    }
                    self.punctuation(close).then_some(())?;
                    self.open.pop();
                },
            }
            if self.open.last() == Some(&b'}') {
                self.name()?;
            }
        }
    }

    fn scalar(&mut self) -> Option<()> {
        let word = match *self.text.get(self.at)? {
            b'"' => return self.string(),
            b't' => "true",
            b'f' => "false",
            b'n' => "null",
            _ => return self.number(),
        };
        let is_word = self.text[self.at..].starts_with(word.as_bytes());
        is_word.then(|| self.at += word.len())
    }

    fn string(&mut self) -> Option<()> {
        self.accept(b"\"").then_some(())?;
        loop {
            match self.next_byte()? {
                b'"' => return Some(()),
                b'\\' => self.escape()?,
                0..=0x1f => return None,
                _ => {}
            }
        }
    }

    /// Passes the rest of an escape, after its backslash.
    fn escape(&mut self) -> Option<()> {
        if !self.accept(b"u") {
            return self.accept(b"\"\\/bfnrt").then_some(());
        }
        for _ in 0..4 {
            self.next_byte().filter(u8::is_ascii_hexdigit)?;
        }
        Some(())
    }

    fn number(&mut self) -> Option<()> {
        self.accept(b"-");
        if !self.accept(b"0") {
            self.digits()?;
        }
        if self.accept(b".") {
            self.digits()?;
        }
        if self.accept(b"eE") {
            self.accept(b"+-");
            self.digits()?;
        }
        Some(())
    }

    fn digits(&mut self) -> Option<()> {
        let start = self.at;
        while self.accept(b"0123456789") {}
        (self.at > start).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::{Map, Value};

    use super::*;

    fn visible() -> Fields<'static> {
        Fields::Only(["a", "b\n", "\u{1f600}"].into_iter().collect())
    }

    #[test]
    fn kept_members_are_copied_byte_for_byte() {
        for (value, expected) in [
            (" { } ", "{}"),
            (r#"{"x":1}"#, "{}"),
            (r#"{"a" : 1.50e+999 ,"x":2}"#, r#"{"a" : 1.50e+999}"#),
            (
                r#"{"a":123456789012345678901234567890}"#,
                r#"{"a":123456789012345678901234567890}"#,
            ),
            (
                r#"{"\u0061":"\u00e4\/","\u0078":0}"#,
                r#"{"\u0061":"\u00e4\/"}"#,
            ),
            (r#"{"a":1,"x":2,"a":3,"x":4}"#, r#"{"a":1,"a":3}"#),
            (r#"{"x":{"a":1},"a":{"x":[]}}"#, r#"{"a":{"x":[]}}"#),
            (r#"{"a":"\\","x":"\",\"a\":1"}"#, r#"{"a":"\\"}"#),
            (
                r#"{"\ud83d":1,"\ud83d\ude00":2,"A":3}"#,
                r#"{"\ud83d\ude00":2}"#,
            ),
        ] {
            let projected = project(value.as_bytes(), &visible());
            assert_eq!(projected, Some(Bytes::from(expected)), "{value}");
        }
    }

    #[test]
    fn values_that_are_not_json_objects_are_not_projected_or_accepted() {
        let invalid: [&[u8]; 14] = [
            b"",
            b"[]",
            b"\"a\"",
            b"\xef\xbb\xbf{}",
            b"{}{}",
            b"{}\0",
            b"{\"a\":1,}",
            b"{\"a\":01}",
            b"{\"a\":[1}}",
            b"{\"a\":\"\xff\"}",
            b"{\"a\":\"\n\"}",
            b"{\"a\":\"\\x\"}",
            b"{\"a\":1/*,\"x\":2*/}",
            b"{\"a\":NaN}",
        ];
        for value in invalid {
            assert_eq!(project(value, &visible()), None, "{value:?}");
            assert_eq!(has_only(value, &visible()), None, "{value:?}");
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let (open, close) = ("[{\"x\":".repeat(100_000), "}]".repeat(100_000));
        let value = format!("{{\"x\":{open}0{close},\"a\":1}}");
        let projected = project(value.as_bytes(), &visible());
        assert_eq!(projected, Some(Bytes::from("{\"a\":1}")));
        assert_eq!(
            project(format!("{{\"a\":{open}").as_bytes(), &visible()),
            None
        );
    }

    fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
        let index: usize = random.random_range(0..choices.len());
        choices[index]
    }

    fn random_object(random: &mut StdRng, depth: u8) -> String {
        let names = [
            r#""a""#,
            r#""\u0061""#,
            r#""b\n""#,
            r#""x""#,
            r#""""#,
            r#" "a\"" "#,
        ];
        let mut members = Vec::new();
        for _ in 0..random.random_range(0..4_u8) {
            let name = pick(random, &names);
            members.push(format!("{name}:{}", random_value(random, depth)));
        }
        format!("{{{}}}", members.join(","))
    }

    fn random_value(random: &mut StdRng, depth: u8) -> String {
        let scalars = [
            "0",
            " -1.5E-2 ",
            "true",
            "false",
            "null",
            "[ ]",
            r#""}\\""#,
            r#""\",""#,
        ];
        match random.random_range(0..4_u8) {
            0 if depth > 0 => random_object(random, depth - 1),
            1 if depth > 0 => {
                let first = random_value(random, depth - 1);
                format!("[{first},{}]", random_value(random, depth - 1))
            }
            _ => pick(random, &scalars).to_owned(),
        }
    }

    /// Half of the objects have one changed byte. No change can produce a surrogate or a number out of range, which `serde_json` would
    /// reject although the grammar allows them.
    #[test]
    fn random_objects_are_projected_as_serde_json_parses_them() {
        let (mut random, fields) = (StdRng::seed_from_u64(1), visible());
        for _ in 0..4096 {
            let mut value = random_object(&mut random, 3).into_bytes();
            if random.random::<bool>() {
                let at: usize = random.random_range(0..value.len());
                value[at] = pick(&mut random, &b"{}[],:\"\\ 0-.e\n\xff"[..]);
            }
            let whole = serde_json::from_slice::<Map<String, Value>>(&value).ok();
            let mut expected = whole.clone();
            if let Some(members) = &mut expected {
                members.retain(|name, _| fields.includes(name.as_bytes()));
            }
            let projected = project(&value, &fields);
            let projected =
                projected.map(|it| serde_json::from_slice::<Map<String, Value>>(&it).unwrap());
            let text = String::from_utf8_lossy(&value);
            assert_eq!(projected, expected, "{text}");
            let is_unchanged = whole.is_some().then_some(whole == expected);
            assert_eq!(has_only(&value, &fields), is_unchanged, "{text}");
        }
    }
}
