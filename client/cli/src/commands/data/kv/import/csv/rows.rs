//! Splits delimiter-separated text, as saved by spreadsheets and databases, into rows and cells.

use std::io::BufRead as _;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::cell::Cell;
use crate::commands::data::kv::import::file::{TEXT_ADVICE, TOO_LONG};
use crate::commands::data::kv::import::json::BYTES_MAX;
use crate::commands::data::kv::import::text::Text;

/// A row, and the line where it begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Row {
    pub(super) line: u64,
    pub(super) cells: Vec<Cell>,
}

/// The rows that are left.
pub(super) struct Rows {
    text: Text,
    reader: Reader,
    /// The line of what is read next, from 1.
    line: u64,
    /// The last byte ended a line of its own kind: a line feed behind it ends none.
    after_return: bool,
}

/// One field as it stands in the file, with its quotes and what ends it.
struct Field {
    raw: Vec<u8>,
    text: Vec<u8>,
    /// What ended it was read, too.
    ended: bool,
    last: bool,
}

impl Rows {
    pub(super) fn new(text: Text, separator: u8, line: u64) -> Rows {
        Rows {
            text,
            reader: ReaderBuilder::new().delimiter(separator).build(),
            line,
            after_return: false,
        }
    }

    /// The next row in which something stands; `None` after the last.
    pub(super) fn next(&mut self) -> Result<Option<Row>, (u64, String)> {
        loop {
            let Some(row) = self.row()? else {
                return Ok(None);
            };
            if !row.cells.iter().all(Cell::is_blank) {
                return Ok(Some(row));
            }
        }
    }

    fn row(&mut self) -> Result<Option<Row>, (u64, String)> {
        let mut row = Row {
            line: self.line,
            cells: Vec::new(),
        };
        loop {
            let field = self.field().map_err(|what| (self.line, what))?;
            let Some(field) = field else {
                return Ok(None);
            };
            let mut raw = &field.raw[..];
            if row.cells.is_empty() {
                // The end of the line before, and empty lines.
                let ends = raw.iter().take_while(|byte| b"\r\n".contains(byte)).count();
                self.count(&raw[..ends]);
                raw = &raw[ends..];
                row.line = self.line;
            }
            self.count(raw);
            if field.ended {
                raw = &raw[..raw.len().saturating_sub(1)];
            }
            let cell = cell(raw, field.text).map_err(|what| (row.line, what))?;
            row.cells.push(cell);
            if field.last {
                return Ok(Some(row));
            }
        }
    }

    fn field(&mut self) -> Result<Option<Field>, String> {
        let (mut raw, mut text, mut piece) = (Vec::new(), Vec::new(), [0; 1024]);
        loop {
            let ready = self.text.fill_buf().map_err(|error| error.to_string())?;
            let at_end = ready.is_empty();
            let (result, read, written) = self.reader.read_field(ready, &mut piece);
            raw.extend_from_slice(&ready[..read]);
            text.extend_from_slice(&piece[..written]);
            self.text.consume(read);
            match result {
                ReadFieldResult::End => return Ok(None),
                ReadFieldResult::Field { record_end: last } => {
                    return Ok(Some(Field {
                        raw,
                        text,
                        ended: !at_end,
                        last,
                    }));
                }
                _ if raw.len() > BYTES_MAX => {
                    return Err(format!("{TOO_LONG}; check for a quote that is not closed"));
                }
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
            }
        }
    }

    fn count(&mut self, bytes: &[u8]) {
        for byte in bytes {
            let ends = *byte == b'\r' || (*byte == b'\n' && !self.after_return);
            self.line += u64::from(ends);
            self.after_return = *byte == b'\r';
        }
    }
}

/// A cell from how it stands in the file and what that means, if its quotes are in order: else its text may be that of several cells.
fn cell(raw: &[u8], text: Vec<u8>) -> Result<Cell, String> {
    let quotes = raw.iter().filter(|byte| **byte == b'"').count();
    let text = String::from_utf8(text).map_err(|_| TEXT_ADVICE.to_owned())?;
    let quoted = raw.starts_with(b"\"");
    let advice = "enclose the whole cell in double quotes, and double each quote inside it";
    if quoted && quotes % 2 == 1 {
        return Err(format!("a quote is not closed; {advice}"));
    }
    if quoted && !raw.ends_with(b"\"") {
        return Err(format!(
            "unexpected text after the closing quote in `{text}`; {advice}"
        ));
    }
    if !quoted && text.trim_start().starts_with('"') {
        return Err(format!(
            "there is whitespace before the opening quote of `{}`: remove the whitespace",
            text.trim()
        ));
    }
    Ok(Cell { text, quoted })
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    /// The line of a row, and the texts of its cells.
    type Texts = (u64, Vec<String>);

    fn rows(text: &str) -> Result<Vec<Texts>, (u64, String)> {
        let mut rows = Rows::new(Box::new(Cursor::new(text.to_owned().into_bytes())), b',', 1);
        let mut all = Vec::new();
        while let Some(row) = rows.next()? {
            all.push((
                row.line,
                row.cells.into_iter().map(|cell| cell.text).collect(),
            ));
        }
        Ok(all)
    }

    #[test]
    fn rows_are_the_same_with_every_line_end_and_know_their_lines() {
        let text = "a,b\n\n1,\"x\ny\"\n,\n2,\"say \"\"hi\"\"\"";
        let row = |line, cells: [&str; 2]| (line, cells.map(str::to_owned).to_vec());
        for end in ["\n", "\r\n", "\r"] {
            let wanted = vec![
                row(1, ["a", "b"]),
                row(3, ["1", &format!("x{end}y")]),
                row(6, ["2", "say \"hi\""]),
            ];
            let text = text.replace('\n', end);
            assert_eq!(rows(&text), Ok(wanted.clone()), "{end:?}");
            assert_eq!(rows(&(text + end + end)), Ok(wanted), "{end:?}");
        }
    }

    #[test]
    fn quotes_that_are_out_of_order_are_named() {
        for (text, line, part) in [
            ("a,b\n1,\"x\n2,y\n", 2, "a quote is not closed"),
            ("a,b\n1,\"x\"y\n", 2, "after the closing quote"),
            (
                "a,b\n1, \"x,y\"\n",
                2,
                "whitespace before the opening quote",
            ),
        ] {
            let (at, error) = rows(text).unwrap_err();
            assert!(at == line && error.contains(part), "{at}: {error}");
        }
        assert_eq!(rows("5\" pipe,x").unwrap()[0].1[0], "5\" pipe");
        let endless = format!("a\n\"{}", "x".repeat(BYTES_MAX + 1));
        assert!(rows(&endless).unwrap_err().1.contains("not closed"));
    }
}
