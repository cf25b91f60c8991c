//! Converts the rows of a CSV or TSV file to writes. The file must have a header, because columns are selected by name.
//!
//! Reading order:
//!
//! 1. `lines.rs`: reads the text line by line.
//! 2. `rows.rs`: splits lines into rows and cells, with or without quoting.
//! 3. `header.rs`: finds the header, the separator and the selected columns.
//! 4. `cell.rs`: interprets numbers, whose spelling depends on the locale.
//! 5. `totals.rs`: recognizes totals rows.
//! 6. This file: builds a write from each row.

mod cell;
mod header;
mod lines;
mod rows;
mod totals;

use std::collections::BTreeMap;

use hansa_client::{Bytes, Key};

use self::header::{Columns, Header, RowAction};
use self::lines::Lines;
use self::rows::{Row, Rows};
use self::totals::Totals;
use super::args::{Cells, LastRow, RecordArgs};
use super::file::{Item, Parser};
use super::text::{Text, without_zero_fraction};
use super::warnings::{WarningKind, Warnings};
use crate::commands::data::kv::line::{Change, Write};

/// How many characters of a totals row an error shows.
const SHOWN_CHARS_MAX: usize = 80;

/// An iterator that converts the rows of a table to writes.
pub(super) struct CsvReader {
    rows: Rows,
    header: Header,
    columns: Columns,
    keyspace: String,
    cells: Option<Cells>,
    warnings: Warnings,
    last_row: Option<LastRow>,
    totals: Totals,
    /// The next row or syntax error. It is read early, to recognize the last row.
    ahead: Option<Result<Row, (u64, String)>>,
    is_stuck: bool,
}

impl CsvReader {
    /// Reads the header.
    ///
    /// # Errors
    /// The line number and the problem, if the header does not match the options.
    pub(super) fn new(
        text: Text,
        args: &RecordArgs,
        warnings: &Warnings,
    ) -> Result<CsvReader, (u64, String)> {
        let mut lines = Lines::new(text);
        let (header, columns) = header::find(&mut lines, args, warnings)?;
        let (separator, width) = (header.separator, header.names.len());
        let mut rows = Rows::new(lines, separator, width, args.quotes);
        rows.next()?;
        let mut reader = CsvReader {
            totals: Totals::new(width, &columns),
            rows,
            header,
            columns,
            keyspace: args.keyspace.clone(),
            cells: args.cells,
            warnings: warnings.clone(),
            last_row: args.last_row,
            ahead: None,
            is_stuck: false,
        };
        reader.ahead = reader.read_row().transpose();
        Ok(reader)
    }

    fn read_row(&mut self) -> Result<Option<Row>, (u64, String)> {
        while let Some(mut row) = self.rows.next()? {
            // Skip a row that equals the header, because concatenated files repeat their header.
            let texts = row.cells.iter().map(|cell| cell.text.trim());
            if texts.eq(&self.header.names) {
                continue;
            }
            if self.header.is_spaced && self.cells != Some(Cells::Text) {
                for cell in row.cells.iter_mut().skip(1).filter(|cell| !cell.quoted) {
                    cell.text = cell.text.trim_start_matches(' ').to_owned();
                }
            }
            return Ok(Some(row));
        }
        Ok(None)
    }

    /// Converts a row, unless it appears to hold the totals of the earlier rows.
    fn write_unless_totals(&self, row: &Row, is_last: bool) -> Result<Write, String> {
        if self.totals.is_totals_row(row, is_last) {
            let texts: Vec<&str> = row.cells.iter().map(|cell| cell.text.as_str()).collect();
            let text = texts.join(char::from(self.header.separator).to_string().as_str());
            let shown: String = text.chars().take(SHOWN_CHARS_MAX).collect();
            return Err(match is_last {
                true => format!(
                    "the last row, `{shown}`, looks like a totals row: use --last-row skip to leave it out, or --last-row import if it \
                     is a record"
                ),
                false => format!(
                    "the row `{shown}` looks like a totals row: select the lines of the records with --lines, or use --last-row import \
                     if it is a record"
                ),
            });
        }
        if !is_last {
            return self.write(row);
        }
        let key = row.cells.get(self.columns.key);
        self.write(row).map_err(|what| match key {
            Some(key) if !key.is_blank() => what,
            _ => format!("{what}; if this is a totals row, use --last-row skip"),
        })
    }

    fn write(&self, row: &Row) -> Result<Write, String> {
        let width = self.header.names.len();
        if !row.has_width(width) {
            return Err(format!(
                "the row has {} cells, but the header has {width}: {}",
                row.cells.len(),
                self.rows.width_advice()
            ));
        }
        let key = self.required(row, self.columns.key, "key")?;
        let sort = self.columns.sort.map(|column| self.cell(row, column));
        let sort = sort.transpose()?.unwrap_or_default();
        let change = match self.columns.action {
            RowAction::Whole => Change::Put(Bytes::from(self.whole(row)?)),
            RowAction::Put(column) => Change::Put(Bytes::from(self.cell(row, column)?)),
            RowAction::Increment(column) => Change::Increment(self.amount(row, column)?),
            RowAction::Add(column) => {
                Change::Add(Bytes::from(self.required(row, column, "element")?))
            }
        };
        Ok(Write {
            keyspace: self.keyspace.clone(),
            key: Key::from((key, sort)),
            change,
            field: None,
            expires_at: None,
        })
    }

    /// Returns the text to store for a cell.
    fn cell(&self, row: &Row, column: usize) -> Result<String, String> {
        let (cell, columns) = (&row.cells[column], &self.columns);
        let is_listed = columns.converted.contains(&column);
        // Do not convert keys or set elements, because two different values could become equal.
        let is_identifier = column == columns.key
            || Some(column) == columns.sort
            || (columns.action == RowAction::Add(column) && !is_listed);
        if is_identifier && !cell.quoted && cell.text.trim() != cell.text {
            self.warnings.add_once(WarningKind::PaddedKey, || {
                format!(
                    "keys or elements were stored with their leading or trailing whitespace, \
                     first `{}` in line {}",
                    cell.text, row.line
                )
            });
        }
        // Convert the amount of an increment even if `--convert` does not list its column. Otherwise, with `--cells comma`, 1.000 would
        // add 1 instead of 1000.
        let is_selected = columns.converted.is_empty()
            || is_listed
            || columns.action == RowAction::Increment(column);
        let text = if !is_selected || self.cells == Some(Cells::Text) {
            Ok(cell.text.clone())
        } else if column == columns.key || Some(column) == columns.sort {
            cell.key()
        } else if is_identifier {
            cell.element()
        } else {
            cell.value(self.cells, self.header.separator == b',')
        };
        text.map_err(|what| format!("column `{}`: {what}", self.header.names[column]))
    }

    fn required(&self, row: &Row, column: usize, role: &str) -> Result<String, String> {
        let cell = &row.cells[column];
        if cell.text.is_empty() || (cell.is_blank() && !cell.quoted) {
            let name = &self.header.names[column];
            return Err(format!("the {role} is missing: column `{name}` is empty"));
        }
        self.cell(row, column)
    }

    fn amount(&self, row: &Row, column: usize) -> Result<i64, String> {
        let text = self.cell(row, column)?;
        without_zero_fraction(text.trim()).parse().map_err(|_| {
            let name = &self.header.names[column];
            format!("column `{name}`: `{text}` is not a 64-bit integer")
        })
    }

    /// Returns all cells as a JSON object of strings. The members are sorted by name, so column order does not matter.
    fn whole(&self, row: &Row) -> Result<String, String> {
        let mut object = BTreeMap::new();
        for (column, name) in self.header.names.iter().enumerate() {
            if name.is_empty() && row.cells[column].is_blank() {
                continue;
            }
            if name.is_empty() {
                return Err(format!("column {} has no name in the header", column + 1));
            }
            object.insert(name, self.cell(row, column)?);
        }
        serde_json::to_string(&object).map_err(|error| error.to_string())
    }
}

impl Iterator for CsvReader {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        let row = match self.ahead.take()? {
            Ok(row) => row,
            Err((line, what)) => {
                self.is_stuck = true;
                return Some((line, Err(what)));
            }
        };
        self.ahead = self.read_row().transpose();
        let write = match (self.last_row, self.ahead.is_none()) {
            (Some(LastRow::Skip), true) => return None,
            (Some(LastRow::Import), _) => self.write(&row),
            (_, is_last) => self.write_unless_totals(&row, is_last),
        };
        self.totals.add(&row);
        Some((row.line, write))
    }
}

impl Parser for CsvReader {
    fn is_stuck(&self) -> bool {
        self.is_stuck
    }
}
