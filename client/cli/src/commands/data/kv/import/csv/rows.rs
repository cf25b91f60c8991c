//! Splits lines into rows and cells.
//!
//! There are two standards. In CSV (RFC 4180), double quotes enclose a cell that contains a separator, a line break or a
//! quote. In TSV (the IANA type `text/tab-separated-values`), each line is a row and a quote is an ordinary character.
//! Spreadsheets apply the CSV rules to tab-separated files too. Without `--quotes`, the first row that contains a quote
//! therefore decides how a tab-separated file is read, and a later row that contradicts it is an error. A row that is
//! plausible under both standards, with different contents, is an error too.

use std::mem::take;

use super::cell::Cell;
use super::lines::Lines;
use crate::commands::data::kv::import::args::Quotes;
use crate::commands::data::kv::import::file::{TEXT_ADVICE, TOO_LONG};
use crate::commands::data::kv::import::json::BYTES_MAX;

const QUOTING_ADVICE: &str = "enclose the whole cell in double quotes and double each quote inside it, or use --quotes none if \
     the file does not use quoting";

const AMBIGUOUS_QUOTES: &str = "a cell is in double quotes: use --quotes csv to remove them, as for a file from a spreadsheet, or \
     --quotes none if they are part of the text, as in a database dump";

/// One row of the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Row {
    /// The number of its first line.
    pub(super) line: u64,
    /// The number of lines that it spans.
    pub(super) line_count: usize,
    pub(super) cells: Vec<Cell>,
    /// How many of its separators are followed by a space.
    pub(super) spaced_separators: usize,
}

impl Row {
    /// Whether the row has `width` cells, apart from blank cells after those.
    pub(super) fn has_width(&self, width: usize) -> bool {
        let extra = self.cells.get(width..);
        extra.is_some_and(|extra| extra.iter().all(Cell::is_blank))
    }

    /// Whether an unquoted cell contains a quote. A program that uses CSV quoting never writes such a cell.
    fn has_stray_quote(&self) -> bool {
        let mut cells = self.cells.iter();
        cells.any(|cell| !cell.quoted && cell.text.contains('"'))
    }
}

/// The parser's position in a cell.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Before any character other than a space.
    Start,
    Unquoted,
    Quoted,
    /// After a quote in a quoted cell. The quote closes the cell unless another quote follows.
    AfterQuote,
    /// In the spaces after a closing quote.
    Closed,
}

/// Parses the row that starts `offset` lines below the next line, without consuming it.
pub(super) fn peek_row(
    lines: &mut Lines,
    offset: usize,
    separator: u8,
    quotes: Quotes,
) -> Result<Option<Row>, String> {
    let mut row = Row {
        line: lines.number() + offset as u64,
        line_count: 0,
        cells: Vec::new(),
        spaced_separators: 0,
    };
    // Handwritten CSV often has spaces around a quoted cell.
    let allows_padding = separator != b'\t';
    let (mut text, mut state, mut size) = (Vec::new(), State::Start, 0);
    while let Some(line) = lines.peek(offset + row.line_count)? {
        row.line_count += 1;
        size += line.content.len() + line.ending.len();
        if size > BYTES_MAX {
            return Err(format!("{TOO_LONG}; check for a quote that is not closed"));
        }
        for &byte in &line.content {
            state = match (state, byte) {
                (State::Quoted, b'"') => State::AfterQuote,
                (State::Quoted, _) | (State::AfterQuote, b'"') => {
                    text.push(byte);
                    State::Quoted
                }
                _ if byte == separator => {
                    row.cells.push(cell(take(&mut text), state)?);
                    State::Start
                }
                (State::Start, b'"') if quotes == Quotes::Csv => {
                    text.clear();
                    State::Quoted
                }
                (State::Start, b' ') if allows_padding => {
                    row.spaced_separators += usize::from(text.is_empty() && !row.cells.is_empty());
                    text.push(byte);
                    State::Start
                }
                (State::Start | State::Unquoted, _) => {
                    text.push(byte);
                    State::Unquoted
                }
                (State::AfterQuote | State::Closed, b' ') if allows_padding => State::Closed,
                (State::AfterQuote | State::Closed, _) => {
                    return Err(format!(
                        "unexpected text after the closing quote of cell {}; {QUOTING_ADVICE}",
                        row.cells.len() + 1
                    ));
                }
            };
        }
        if state != State::Quoted {
            row.cells.push(cell(text, state)?);
            return Ok(Some(row));
        }
        text.extend_from_slice(line.ending);
    }
    match row.line_count {
        0 => Ok(None),
        _ => Err(format!("a quote is not closed; {QUOTING_ADVICE}")),
    }
}

fn cell(text: Vec<u8>, end: State) -> Result<Cell, String> {
    Ok(Cell {
        text: String::from_utf8(text).map_err(|_| TEXT_ADVICE.to_owned())?,
        quoted: matches!(end, State::AfterQuote | State::Closed),
    })
}

/// What is known about the quoting of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Quoting {
    /// Set with `--quotes`.
    Given(Quotes),
    /// CSV quoting, because the separator is not a tab.
    Standard,
    /// Tab-separated, and no row has contained a quote yet.
    Unknown,
    /// The file is tab-separated, and its quoting was inferred from the row at the given line number.
    Inferred(Quotes, u64),
}

/// The rows that are left, starting with the header.
pub(super) struct Rows {
    lines: Lines,
    separator: u8,
    /// The number of cells in the header.
    width: usize,
    header_line: u64,
    quoting: Quoting,
}

impl Rows {
    pub(super) fn new(lines: Lines, separator: u8, width: usize, quotes: Option<Quotes>) -> Rows {
        let quoting = match quotes {
            Some(quotes) => Quoting::Given(quotes),
            None if separator == b'\t' => Quoting::Unknown,
            None => Quoting::Standard,
        };
        Rows {
            header_line: lines.number(),
            lines,
            separator,
            width,
            quoting,
        }
    }

    /// Returns the next row that is not blank, or `None` after the last row. An error includes its line number.
    pub(super) fn next(&mut self) -> Result<Option<Row>, (u64, String)> {
        loop {
            let line = self.lines.number();
            let Some(row) = self.peek().map_err(|what| (line, what))? else {
                return Ok(None);
            };
            self.lines.consume(row.line_count);
            if !row.cells.iter().all(Cell::is_blank) {
                return Ok(Some(row));
            }
        }
    }

    /// Explains how to fix a row that does not have as many cells as the header.
    pub(super) fn width_advice(&self) -> String {
        match self.quoting {
            Quoting::Inferred(Quotes::None, line) => format!(
                "line {line} shows that the file does not use quoting; if it does, use --quotes csv"
            ),
            Quoting::Given(Quotes::None) => {
                "with --quotes none, a cell cannot contain a separator or a line break".to_owned()
            }
            _ => "put quotes around cells that contain a separator or a line break".to_owned(),
        }
    }

    fn parse(&mut self, offset: usize, quotes: Quotes) -> Result<Option<Row>, String> {
        peek_row(&mut self.lines, offset, self.separator, quotes)
    }

    fn peek(&mut self) -> Result<Option<Row>, String> {
        match self.quoting {
            Quoting::Given(quotes) | Quoting::Inferred(quotes @ Quotes::None, _) => {
                self.parse(0, quotes)
            }
            Quoting::Standard => {
                let row = self.parse(0, Quotes::Csv)?;
                if let Some(row) = row.as_ref().filter(|row| self.splits_into_rows(row)) {
                    let (first, last) = (row.line, row.line + row.line_count as u64 - 1);
                    return Err(format!(
                        "quotes join lines {first} to {last} into one row, but each line is also a \
                         complete row: use --quotes csv if they are one row, or --quotes none if \
                         they are separate rows"
                    ));
                }
                Ok(row)
            }
            Quoting::Unknown | Quoting::Inferred(Quotes::Csv, _) => self.peek_tab_separated(),
        }
    }

    /// Parses a row of a tab-separated file that may use quoting.
    fn peek_tab_separated(&mut self) -> Result<Option<Row>, String> {
        let Some(literal) = self.parse(0, Quotes::None)? else {
            return Ok(None);
        };
        if !literal.has_stray_quote() {
            return Ok(Some(literal));
        }
        let (line, is_literal_valid) = (literal.line, literal.has_width(self.width));
        let quoted = match self.parse(0, Quotes::Csv) {
            quoted if !is_literal_valid => quoted?,
            quoted => quoted.ok().flatten().filter(|row| {
                row.has_width(self.width) && !row.has_stray_quote() && !self.may_hide_rows(row)
            }),
        };
        match (quoted, self.quoting) {
            (None, Quoting::Inferred(_, earlier)) => Err(format!(
                "this line has a quote that does not enclose a cell, but line {earlier} has a \
                 quoted cell: use --quotes none if all quotes are part of the text, or --quotes \
                 csv if quotes enclose cells"
            )),
            (None, _) => {
                self.quoting = Quoting::Inferred(Quotes::None, line);
                Ok(Some(literal))
            }
            (Some(row), Quoting::Unknown) => {
                // Only a program that uses CSV quoting doubles a quote, or quotes the names of the columns.
                let has_doubled_quote = row.cells.iter().any(|cell| cell.text.contains('"'));
                let is_certain = has_doubled_quote || line == self.header_line;
                if is_literal_valid && row.line_count == 1 && !is_certain {
                    return Err(AMBIGUOUS_QUOTES.to_owned());
                }
                self.quoting = Quoting::Inferred(Quotes::Csv, line);
                Ok(Some(row))
            }
            (row, _) => Ok(row),
        }
    }

    /// Whether quotes may have joined several rows into `row` by accident. This is suspected if its first line and at least one
    /// other line are complete rows when quotes are read as ordinary characters.
    fn may_hide_rows(&mut self, row: &Row) -> bool {
        let width = self.width;
        let mut is_complete = |offset| {
            let literal = self.parse(offset, Quotes::None);
            matches!(literal, Ok(Some(literal)) if literal.has_width(width))
        };
        width > 1 && row.line_count > 1 && is_complete(0) && (1..row.line_count).any(is_complete)
    }

    /// Whether the lines of `row` are several valid rows when quotes are read as ordinary characters.
    fn splits_into_rows(&mut self, row: &Row) -> bool {
        let width = self.width;
        let is_valid = |it: &Row| it.has_width(width) || it.cells.iter().all(Cell::is_blank);
        self.may_hide_rows(row)
            && (1..row.line_count).all(|offset| {
                let literal = self.parse(offset, Quotes::None);
                matches!(literal, Ok(Some(literal)) if is_valid(&literal))
            })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    /// The line of a row, and its cells joined with `|`.
    type Parsed = (u64, String);

    /// Parses rows of two cells.
    fn parse(
        text: &str,
        separator: u8,
        quotes: Option<Quotes>,
    ) -> Result<Vec<Parsed>, (u64, String)> {
        let lines = Lines::new(Box::new(Cursor::new(text.as_bytes().to_vec())));
        let mut rows = Rows::new(lines, separator, 2, quotes);
        let mut all = Vec::new();
        while let Some(row) = rows.next()? {
            let texts: Vec<String> = row.cells.into_iter().map(|cell| cell.text).collect();
            all.push((row.line, texts.join("|")));
        }
        Ok(all)
    }

    fn cells(text: &str, separator: u8, quotes: Option<Quotes>) -> Vec<String> {
        let rows = parse(text, separator, quotes).unwrap();
        rows.into_iter().map(|(_, cells)| cells).collect()
    }

    #[test]
    fn rows_have_the_same_cells_and_line_numbers_with_every_line_ending() {
        let text = "a,b\n\n1,\"x\ny\"\n,\n2,\"say \"\"hi\"\"\"";
        for end in ["\n", "\r\n", "\r"] {
            let rows = vec![
                (1, "a|b".to_owned()),
                (3, format!("1|x{end}y")),
                (6, "2|say \"hi\"".to_owned()),
            ];
            let expected = Ok(rows);
            let text = text.replace('\n', end);
            assert_eq!(parse(&text, b',', None), expected, "{end:?}");
            assert_eq!(parse(&(text + end + end), b',', None), expected, "{end:?}");
        }
    }

    #[test]
    fn csv_rejects_malformed_quoted_cells() {
        for (cell, part) in [
            ("\"x\n2,y", "a quote is not closed"),
            ("\"x\"y", "after the closing quote of cell 2"),
            ("\"a\"b\"c\"", "after the closing quote of cell 2"),
            ("\"a\" \"c\"", "after the closing quote of cell 2"),
        ] {
            let (line, error) = parse(&format!("a,b\n1,{cell}\n"), b',', None).unwrap_err();
            assert!(line == 2 && error.contains(part), "{line}: {error}");
        }
        let endless = format!("a,b\n1,\"{}", ("x".repeat(1 << 20) + "\n").repeat(8));
        let (_, error) = parse(&endless, b',', None).unwrap_err();
        assert!(error.contains("longer than 8 MiB"), "{error}");
    }

    #[test]
    fn csv_accepts_inch_signs_and_spaces_around_quoted_cells() {
        let text = "5\" pipe, x \n1, \"x,y\" \n";
        assert_eq!(cells(text, b',', None), ["5\" pipe| x ", "1|x,y"]);
    }

    #[test]
    fn csv_needs_the_option_if_quotes_join_complete_rows() {
        let text = "1,\"Big sale\n2,Tea\n3,Screen 12\"\n";
        let (_, error) = parse(text, b',', None).unwrap_err();
        assert!(error.contains("lines 1 to 3"), "{error}");
        let letter = "1,\"Dear Ada\nyes, gladly\nBert\"\n";
        assert_eq!(cells(letter, b',', None).len(), 1);
        assert_eq!(cells(text, b',', Some(Quotes::Csv)).len(), 1);
        assert_eq!(cells(text, b',', Some(Quotes::None)).len(), 3);
    }

    #[test]
    fn tsv_without_quoting_keeps_every_row_and_every_quote() {
        for text in [
            "1\t\"Big sale\n2\tTea\n3\tScreen 12\"\n4\tRice",
            "1\t\"Big sale\n\n3\tScreen 12\"",
            "1\t\"Big sale\n2\"\t",
            "1\t\"Big sale\n2\tTea",
            "1\t\"a\"b\"c\"\n2\t\"Hamlet\"",
            "1\tScreen 12\"\n2\t\"Hamlet\"",
            "\"1\tScreen 12\"",
        ] {
            let lines = text.lines().filter(|line| !line.is_empty());
            let expected: Vec<String> = lines.map(|line| line.replace('\t', "|")).collect();
            assert_eq!(cells(text, b'\t', None), expected);
        }
    }

    #[test]
    fn tsv_from_a_spreadsheet_is_parsed_with_csv_quoting() {
        let text = "1\t\"x\ny\"\n\"2\t3\"\tz\n4\t\"12\"\"\"\n";
        assert_eq!(cells(text, b'\t', None), ["1|x\ny", "2\t3|z", "4|12\""]);
    }

    #[test]
    fn tsv_with_ambiguous_quotes_needs_the_option() {
        let text = "id\tv\n1\t\"Hamlet\"\n";
        let (line, error) = parse(text, b'\t', None).unwrap_err();
        assert!(line == 2 && error.contains("--quotes none"), "{error}");
        assert_eq!(cells(text, b'\t', Some(Quotes::Csv))[1], "1|Hamlet");
        let quoted_header = text.replace("id", "\"id\"");
        assert_eq!(cells(&quoted_header, b'\t', None)[1], "1|Hamlet");

        let mixed = "1\t\"Hamlet\"\n2\t\"Big sale\n3\tScreen 12\"\n";
        let (line, error) = parse(mixed, b'\t', None).unwrap_err();
        assert!(line == 2 && error.contains("line 1 has"), "{error}");
        assert_eq!(cells(mixed, b'\t', Some(Quotes::None)).len(), 3);
        assert_eq!(cells(mixed, b'\t', Some(Quotes::Csv)).len(), 2);
    }
}
