//! The arguments of `hansa kv import`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use crate::terminal::numbers::NumberRanges;

#[derive(Args, Clone, Debug)]
pub(crate) struct ImportArgs {
    /// File to import; `-` reads standard input
    pub(crate) file: PathBuf,
    /// Import only these lines, or these entries of a JSON array, such as 4,7-9,1301-
    #[arg(long, value_name = "LIST")]
    pub(crate) lines: Option<NumberRanges>,
    /// Maximum number of writes in flight [default: 4000 in batches, or 64 without batches]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4000))]
    pub(crate) concurrency: Option<u16>,
    /// Character encoding of a file that is not UTF-8 or UTF-16, such as windows-1252, shift_jis or gbk
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(crate) encoding: Option<&'static Encoding>,
    /// Keyspace to import into. Without --key, the file must be an export of one keyspace [default: the keyspace that each
    /// line names]
    #[arg(long)]
    pub(crate) keyspace: Option<String>,
    /// Column or JSON field that contains the partition key. With this option, the file contains CSV, TSV or plain JSON
    /// records
    #[arg(long, value_name = "COLUMN", requires = "keyspace")]
    key: Option<String>,
    /// Column or JSON field that contains the sort key
    #[arg(long, value_name = "COLUMN", requires = "key")]
    sort: Option<String>,
    /// Column or JSON field to store as the value [default: the whole record as a JSON object]
    #[arg(long, value_name = "COLUMN", requires = "key", conflicts_with_all = ["amount", "element"])]
    value: Option<String>,
    /// Column or JSON field that contains the amount to add to a counter
    #[arg(
        long,
        value_name = "COLUMN",
        requires = "key",
        conflicts_with = "element"
    )]
    amount: Option<String>,
    /// Column or JSON field that contains the element to add to a set
    #[arg(long, value_name = "COLUMN", requires = "key")]
    element: Option<String>,
    /// If several records have the same key, import only the last one [default: reject the file]
    #[arg(long, requires = "keyspace", conflicts_with_all = ["amount", "element"])]
    pub(crate) last_wins: bool,
    /// CSV and TSV: cell separator, as one character or `tab` [default: comma, semicolon, tab or vertical bar, detected
    /// from the header]
    #[arg(long, value_name = "SIGN", requires = "key", value_parser = separator)]
    separator: Option<char>,
    /// CSV and TSV: meaning of double quotes [default: csv; in a tab-separated file, detected from the first row that
    /// contains a quote]
    #[arg(long, value_name = "HOW", requires = "key", value_enum)]
    quotes: Option<Quotes>,
    /// CSV and TSV: number of lines above the header [default: title lines are detected and skipped]
    #[arg(long, value_name = "N", requires = "key")]
    skip_lines: Option<u64>,
    /// CSV and TSV: treatment of the last row [default: import it, but reject the file if it looks like a totals row]
    #[arg(long, value_name = "HOW", requires = "key", value_enum)]
    last_row: Option<LastRow>,
    /// CSV and TSV: interpretation of ambiguous numbers; keys are never converted
    #[arg(long, value_name = "HOW", requires = "key", value_enum)]
    cells: Option<Cells>,
    /// CSV and TSV: apply --cells only to this column and to --amount, and import the other columns unchanged. Repeat the
    /// option or separate columns with commas
    #[arg(long, value_name = "COLUMN", requires = "cells")]
    convert: Vec<String>,
}

/// The meaning of double quotes in a table.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Quotes {
    /// Quotes enclose a cell, and a quote inside a cell is doubled, as in RFC 4180
    Csv,
    /// Quotes are ordinary characters, and each line is one row
    None,
}

/// The treatment of a table's last row.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LastRow {
    /// The last row is a record
    Import,
    /// The last row is not a record, and is left out
    Skip,
}

/// The number format of a table's cells.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cells {
    /// Import every cell unchanged
    Text,
    /// Numbers use a decimal point; 1,234.5 is stored as 1234.5
    Point,
    /// Numbers use a decimal comma; 1.234,5 is stored as 1234.5
    Comma,
}

/// The options that turn plain records, which are rows of a table or JSON objects, into writes.
#[derive(Clone, Debug)]
pub(crate) struct RecordArgs {
    pub(crate) keyspace: String,
    pub(crate) key: String,
    pub(crate) sort: Option<String>,
    pub(crate) value: Option<String>,
    pub(crate) amount: Option<String>,
    pub(crate) element: Option<String>,
    pub(crate) separator: Option<char>,
    pub(crate) quotes: Option<Quotes>,
    pub(crate) skip_lines: Option<u64>,
    pub(crate) last_row: Option<LastRow>,
    pub(crate) cells: Option<Cells>,
    pub(crate) convert: Vec<String>,
}

impl ImportArgs {
    /// The keyspace that replaces the keyspace of each line of an export.
    pub(crate) fn copy_target(&self) -> Option<&str> {
        self.keyspace.as_deref().filter(|_| self.key.is_none())
    }

    /// Returns `None` if the file contains writes in the format of `hansa kv export` instead of plain records.
    pub(crate) fn records(&self) -> Option<RecordArgs> {
        Some(RecordArgs {
            keyspace: self.keyspace.clone()?,
            key: self.key.clone()?,
            sort: self.sort.clone(),
            value: self.value.clone(),
            amount: self.amount.clone(),
            element: self.element.clone(),
            separator: self.separator,
            quotes: self.quotes,
            skip_lines: self.skip_lines,
            last_row: self.last_row,
            cells: self.cells,
            convert: self.convert.clone(),
        })
    }
}

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let advice = "unknown encoding; use a standard web encoding name, such as windows-1252, iso-8859-2 or \
         shift_jis";
    Encoding::for_label(name.as_bytes()).ok_or_else(|| advice.to_owned())
}

fn separator(text: &str) -> Result<char, String> {
    let sign = match text {
        "tab" | "\\t" => Some('\t'),
        _ => text
            .chars()
            .next()
            .filter(|sign| text.len() == sign.len_utf8()),
    };
    let fits = |sign: &char| *sign == '\t' || (sign.is_ascii_punctuation() && *sign != '"');
    sign.filter(fits).ok_or_else(|| {
        "expected one ASCII punctuation character other than a double quote, such as `;`, or \
             the word `tab`"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separator_must_be_one_character() {
        assert_eq!(separator("tab"), Ok('\t'));
        assert_eq!(separator(";"), Ok(';'));
        for wrong in ["", ";;", "a", "\"", "\u{a7}"] {
            assert!(separator(wrong).is_err(), "{wrong}");
        }
    }
}
