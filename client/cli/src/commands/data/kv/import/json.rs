//! Reads writes from JSON. The objects may be one per line, pretty-printed over several lines, or inside an array.
//!
//! Each object is either a write in the export format (`kv/line.rs`) or, with `--key`, a plain record (`record.rs`).

mod record;

use std::io::{self, BufRead as _, Read as _};

use self::record::Record;
use super::args::RecordArgs;
use super::file::{Item, Parser, TEXT_ADVICE, TOO_LONG};
use super::text::Text;
use crate::commands::data::kv::line::{Write, read};

/// The size limit of one object. It fits the largest value and its key, however they are escaped.
pub(super) const BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum JsonLayout {
    Lines,
    Array,
    Ended,
}

/// The text of an object, and the line on which it starts. The line is used in syntax errors. It is `None` for a single-line object
/// outside an array, because every error about such an object already names its line.
type Object = (Vec<u8>, Option<u64>);

/// An iterator that converts JSON objects to writes.
pub(super) struct JsonReader {
    text: Text,
    form: JsonLayout,
    /// The current line number, counted from 1.
    line: u64,
    /// The number of array entries read so far.
    entries: u64,
    /// The options that turn plain records into writes. `None` if the objects are in the export format.
    records: Option<RecordArgs>,
}

/// Tracks the nesting depth in JSON text.
#[derive(Default)]
struct Depth {
    open: u32,
    in_string: bool,
    escaped: bool,
}

impl Depth {
    fn step(&mut self, byte: u8) {
        match byte {
            _ if self.escaped => self.escaped = false,
            b'\\' if self.in_string => self.escaped = true,
            b'"' => self.in_string = !self.in_string,
            b'{' | b'[' if !self.in_string => self.open += 1,
            b'}' | b']' if !self.in_string => self.open = self.open.saturating_sub(1),
            _ => {}
        }
    }
}

impl JsonReader {
    /// Reads just enough of the input to detect whether it is an array.
    pub(super) fn new(text: Text, records: Option<RecordArgs>) -> io::Result<JsonReader> {
        let mut objects = JsonReader {
            text,
            form: JsonLayout::Lines,
            line: 1,
            entries: 0,
            records,
        };
        if objects.peek()? == Some(b'[') {
            objects.text.consume(1);
            objects.form = JsonLayout::Array;
        }
        Ok(objects)
    }

    /// The word with which messages number the objects: "entry" in an array, and "line" otherwise.
    pub(super) fn unit(&self) -> &'static str {
        match self.form {
            JsonLayout::Array => "entry",
            JsonLayout::Lines | JsonLayout::Ended => "line",
        }
    }

    /// Skips whitespace and byte-order marks, and returns the next byte. Concatenated files can have byte-order marks in the
    /// middle, and no byte of a mark can start an object.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            let ready = self.text.fill_buf()?;
            let is_blank = |byte: &u8| byte.is_ascii_whitespace() || b"\xef\xbb\xbf".contains(byte);
            let blanks = ready.iter().take_while(|byte| is_blank(byte)).count();
            let (found, at_end) = (ready.get(blanks).copied(), ready.is_empty());
            self.line += newlines(&ready[..blanks]);
            self.text.consume(blanks);
            if found.is_some() || at_end {
                return Ok(found);
            }
        }
    }

    fn write(&self, text: &str, begins: Option<u64>) -> Result<Write, String> {
        if let Some(args) = &self.records {
            return Record::parse(text, begins)?.into_write(args);
        }
        read(text, begins).map_err(|what| match Record::parse(text, begins) {
            Ok(record) if !record.has("keyspace") && !record.has("op") => {
                "the object has no `keyspace` and no `op`: to import plain records, run `kv import` \
                 with --keyspace and --key FIELD"
                    .to_owned()
            }
            _ => what,
        })
    }

    /// The next object; `None` after the last.
    fn object(&mut self) -> Result<Option<Object>, String> {
        if self.form == JsonLayout::Array {
            return self.entry();
        }
        match self.peek().map_err(|error| error.to_string())? {
            Some(_) => self.lines(),
            None => Ok(None),
        }
    }

    /// Reads the next object, which may span several lines.
    fn lines(&mut self) -> Result<Option<Object>, String> {
        let (mut object, mut depth) = (Vec::new(), Depth::default());
        let mut lines = 0;
        loop {
            let before = object.len();
            let mut rest = (&mut self.text).take((BYTES_MAX - before) as u64);
            let read = rest.read_until(b'\n', &mut object);
            read.map_err(|error| error.to_string())?;
            object[before..].iter().for_each(|byte| depth.step(*byte));
            lines += 1;
            let is_whole = depth.open == 0 || depth.in_string;
            if object.len() == BYTES_MAX && !(is_whole && object.ends_with(b"\n")) {
                return Err(TOO_LONG.to_owned());
            }
            // Look ahead only when necessary, because a pipe may block after a complete line.
            if is_whole {
                break;
            }
            let next = self.text.fill_buf().map_err(|error| error.to_string())?;
            // If the next object starts before this object is closed, this object is truncated.
            if matches!(next, [] | [b'{', ..]) {
                break;
            }
        }
        let begins = (lines > 1).then_some(self.line);
        Ok(Some((object, begins)))
    }

    /// The next entry of an array.
    fn entry(&mut self) -> Result<Option<Object>, String> {
        let failed = |error: io::Error| error.to_string();
        let mut first = self.peek().map_err(failed)?;
        if self.entries > 0 && first == Some(b',') {
            self.text.consume(1);
            first = self.peek().map_err(failed)?;
        } else if self.entries > 0 && first == Some(b'{') {
            return Err("a comma is missing before this entry".to_owned());
        }
        match first {
            Some(b'{') => {}
            Some(b']') => {
                self.text.consume(1);
                return match self.peek().map_err(failed)? {
                    None => Ok(None),
                    Some(_) => Err("unexpected data after the end of the array".to_owned()),
                };
            }
            Some(_) => {
                return Err("expected a JSON object: each array entry must be an object".to_owned());
            }
            None => {
                return Err("the array is not closed: the file appears to be truncated".to_owned());
            }
        }
        let (mut object, mut depth) = (Vec::new(), Depth::default());
        loop {
            let ready = self.text.fill_buf().map_err(failed)?;
            let mut taken = 0;
            for byte in ready {
                depth.step(*byte);
                taken += 1;
                if depth.open == 0 || (depth.in_string && *byte == b'\n') {
                    break;
                }
            }
            object.extend_from_slice(&ready[..taken]);
            self.text.consume(taken);
            if object.len() > BYTES_MAX {
                return Err(TOO_LONG.to_owned());
            }
            if taken == 0 || depth.open == 0 || (depth.in_string && object.ends_with(b"\n")) {
                return Ok(Some((object, Some(self.line))));
            }
        }
    }
}

fn newlines(bytes: &[u8]) -> u64 {
    bytes.iter().filter(|byte| **byte == b'\n').count() as u64
}

impl Iterator for JsonReader {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        if self.form == JsonLayout::Ended {
            return None;
        }
        let object = self.object();
        if self.form == JsonLayout::Array && !matches!(object, Ok(None)) {
            self.entries += 1;
        }
        let number = match self.form {
            JsonLayout::Array => self.entries,
            _ => self.line,
        };
        let (object, begins) = match object {
            Ok(Some(object)) => object,
            Ok(None) => return None,
            Err(what) => {
                self.form = JsonLayout::Ended;
                return Some((number, Err(what)));
            }
        };
        self.line += newlines(&object);
        let text = String::from_utf8(object).map_err(|_| TEXT_ADVICE.to_owned());
        Some((number, text.and_then(|text| self.write(&text, begins))))
    }
}

impl Parser for JsonReader {
    fn is_stuck(&self) -> bool {
        self.form == JsonLayout::Ended
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    const CHANGE: &str = r#"{"keyspace":"p","key":"k}\"{","op":"delete"}"#;

    fn numbers_and_errors(text: impl Into<Vec<u8>>) -> Vec<(u64, Option<String>)> {
        let objects = JsonReader::new(Box::new(Cursor::new(text.into())), None).unwrap();
        objects
            .map(|(number, write)| (number, write.err()))
            .collect()
    }

    fn pretty() -> String {
        let change: serde_json::Value = serde_json::from_str(CHANGE).unwrap();
        format!("{change:#}")
    }

    #[test]
    fn reader_accepts_windows_files_and_concatenated_files() {
        let text = format!("\u{feff}{CHANGE}\r\n\r\n\u{feff}\r\n\u{feff}{CHANGE}");
        assert_eq!(numbers_and_errors(text), [(1, None), (4, None)]);
        assert_eq!(numbers_and_errors(""), []);
    }

    #[test]
    fn an_object_may_span_several_lines() {
        let text = format!("{}\n{CHANGE}\n\n{}", pretty(), pretty());
        assert_eq!(numbers_and_errors(text), [(1, None), (6, None), (8, None)]);
    }

    #[test]
    fn array_entries_are_read_with_any_formatting() {
        let pretty = pretty();
        for text in [
            format!("[{CHANGE},{CHANGE}]"),
            format!("\u{feff}[\n{pretty},\n{pretty}\n]\n"),
            format!("[\r\n  {CHANGE}\r\n, {CHANGE},\r\n]"),
        ] {
            assert_eq!(
                numbers_and_errors(text.clone()),
                [(1, None), (2, None)],
                "{text}"
            );
        }
        assert_eq!(numbers_and_errors(" [ ] "), []);
    }

    #[test]
    fn errors_include_their_position() {
        let many = format!("[{CHANGE},{CHANGE}");
        let wrong = pretty().replace("\"op\"", "\"opp\"");
        for (text, number, part) in [
            (
                format!("{CHANGE}\n{{\"keyspace\":\"p\"\n{CHANGE}"),
                2,
                "EOF while parsing",
            ),
            (
                format!("{CHANGE}\n{{\"keyspace\":\"p,\n{CHANGE}"),
                2,
                "control character",
            ),
            (
                format!("{CHANGE} {CHANGE}"),
                1,
                "trailing characters, column",
            ),
            (
                format!("{CHANGE}\n{wrong}"),
                2,
                "unknown field `opp`, expected",
            ),
            (
                format!("[{CHANGE},\n{wrong}]"),
                2,
                "unknown field `opp`, expected",
            ),
            (many.clone(), 3, "the file appears to be truncated"),
            (format!("{many}] {CHANGE}"), 3, "after the end"),
            (format!("[{CHANGE} {CHANGE}]"), 2, "a comma is missing"),
            (format!("[{CHANGE}, 7]"), 2, "expected a JSON object"),
            ("a;b\n1;2".to_owned(), 1, "expected a JSON object"),
            ("x".repeat(BYTES_MAX + 1), 1, "longer than 8 MiB"),
            (
                format!("[{{\"a\":\"{}", "x".repeat(BYTES_MAX)),
                1,
                "longer than 8 MiB",
            ),
        ] {
            let seen = numbers_and_errors(text);
            let found = seen
                .iter()
                .find_map(|(number, error)| Some((*number, error.as_ref()?)));
            let (at, error) = found.unwrap();
            assert_eq!(at, number, "{error}");
            assert!(error.contains(part), "{error}");
        }
        let seen = numbers_and_errors(format!("[{CHANGE},\n{wrong}]"));
        assert!(
            seen[1].1.as_ref().unwrap().ends_with(", line 5"),
            "{seen:?}"
        );
        assert_eq!(
            numbers_and_errors(b"{\xff}\n".to_vec())[0].1.as_deref(),
            Some(TEXT_ADVICE)
        );
    }
}
