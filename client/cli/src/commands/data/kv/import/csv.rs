//! Converts the rows of a CSV file to writes. The file must have a header, because columns are selected by name.
//!
//! Reading order:
//!
//! 1. `rows.rs`: splits the text into rows and cells.
//! 2. `cell.rs`: interprets numbers, dates and booleans, whose spelling depends on the locale.
//! 3. This file: detects the separator, finds the selected columns, and builds a write from each row.

mod cell;
mod rows;

use std::collections::BTreeMap;
use std::io::{BufRead as _, Cursor, Read as _};

use hansa_client::{Bytes, Key};

use self::rows::{Row, Rows};
use super::args::{Cells, TableArgs};
use super::file::Item;
use super::json::BYTES_MAX;
use super::text::Text;
use crate::commands::data::kv::line::{Change, Write};

/// What separates cells, in the order in which it is tried.
const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// What a row does with the row of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RowAction {
    /// Puts all of it, as JSON.
    Whole,
    Put(usize),
    Increment(usize),
    Add(usize),
}

/// The places of the columns that are wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Columns {
    key: usize,
    sort: Option<usize>,
    what: RowAction,
}

/// The rows that are left.
pub(super) struct CsvReader {
    rows: Rows,
    names: Vec<String>,
    columns: Columns,
    keyspace: String,
    cells: Option<Cells>,
    /// Commas separate the cells, so points are decimal points.
    points: bool,
    ended: bool,
}

impl CsvReader {
    /// Finds the columns in the header.
    ///
    /// # Errors
    /// Says in which line, if the header does not fit.
    pub(super) fn new(mut text: Text, args: &TableArgs) -> Result<CsvReader, (u64, String)> {
        let mut separator = args.separator;
        let (mut line, mut head) = (1, header(&mut text)?);
        if let Some(told) = told_separator(&head) {
            separator = separator.or(Some(told));
            (line, head) = (2, header(&mut text)?);
        }
        let candidates = separator.map_or(SEPARATORS.to_vec(), |it| vec![it]);
        let read = |separator: &char| Some((*separator, names(&head, *separator)?));
        let mut read: Vec<_> = candidates.iter().filter_map(read).collect();
        // Where one cell is all there is, every separator fits: the first of them then.
        read.sort_by_key(|(_, names)| std::cmp::Reverse(names.len()));
        let fits = |(_, names): &&(char, Vec<String>)| columns(names, args).is_ok();
        let (separator, names) = match read.iter().find(fits).or(read.first()) {
            Some(found) => found.clone(),
            None => return Err((line, "the header row is missing".to_owned())),
        };
        let columns = columns(&names, args).map_err(|what| (line, what))?;
        let text = Box::new(Cursor::new(head).chain(text));
        let mut rows = Rows::new(text, separator as u8, line);
        rows.next()?;
        Ok(CsvReader {
            rows,
            names,
            columns,
            keyspace: args.keyspace.clone(),
            cells: args.cells,
            points: separator == ',',
            ended: false,
        })
    }

    fn item(&mut self) -> Option<Item> {
        loop {
            let row = match self.rows.next() {
                Ok(row) => row?,
                Err((line, what)) => return Some((line, Err(what))),
            };
            // It stands there again where files were put together.
            let again = row
                .cells
                .iter()
                .map(|cell| cell.text.trim_matches(is_outside))
                .eq(&self.names);
            if !again {
                return Some((row.line, self.write(&row)));
            }
        }
    }

    fn write(&self, row: &Row) -> Result<Write, String> {
        let (has, wants) = (row.cells.len(), self.names.len());
        if has < wants || row.cells[wants..].iter().any(|cell| !cell.is_blank()) {
            return Err(format!(
                "the row has {has} cells, but the header has {wants}: put quotes around \
                     cells that contain a separator or a line break"
            ));
        }
        let key = self.name(row, self.columns.key)?;
        if key.is_empty() {
            return Err(format!(
                "the key is missing: column `{}` is empty",
                self.names[self.columns.key]
            ));
        }
        let sort = match self.columns.sort {
            Some(column) => self.name(row, column)?,
            None => String::new(),
        };
        let change = match self.columns.what {
            RowAction::Whole => Change::Put(Bytes::from(self.whole(row)?)),
            RowAction::Put(column) => Change::Put(Bytes::from(self.cell(row, column)?)),
            RowAction::Increment(column) => Change::Increment(self.amount(row, column)?),
            RowAction::Add(column) => match self.cell(row, column)? {
                element if element.is_empty() => {
                    return Err(format!(
                        "the element is missing: column `{}` is empty",
                        self.names[column]
                    ));
                }
                element => Change::Add(Bytes::from(element)),
            },
        };
        Ok(Write {
            keyspace: self.keyspace.clone(),
            key: Key::from((key, sort)),
            change,
            field: None,
            expires_at: None,
        })
    }

    fn cell(&self, row: &Row, column: usize) -> Result<String, String> {
        let read = row.cells[column].read(self.cells, self.points);
        read.map_err(|what| format!("column `{}`: {what}", self.names[column]))
    }

    /// A cell that names a row.
    fn name(&self, row: &Row, column: usize) -> Result<String, String> {
        let name = self.cell(row, column)?;
        let whole = name
            .strip_suffix(".0")
            .filter(|it| it.parse::<i64>().is_ok());
        match whole {
            Some(whole) if self.cells != Some(Cells::Text) => Err(format!(
                "column `{}`: `{name}` may be {whole} formatted as a decimal number: correct \
                     the cell, or import it unchanged with --cells text",
                self.names[column]
            )),
            _ => Ok(name),
        }
    }

    fn amount(&self, row: &Row, column: usize) -> Result<i64, String> {
        let text = self.cell(row, column)?;
        let whole = match text.split_once('.') {
            Some((whole, zeros)) if !zeros.is_empty() && zeros.bytes().all(|it| it == b'0') => {
                whole
            }
            _ => &text,
        };
        let amount = whole.parse();
        amount.map_err(|_| {
            format!(
                "column `{}`: `{text}` is not a 64-bit integer",
                self.names[column]
            )
        })
    }

    /// All cells as a JSON object of texts, in the order of their names: the order of the columns says nothing.
    fn whole(&self, row: &Row) -> Result<String, String> {
        let mut object = BTreeMap::new();
        for (column, name) in self.names.iter().enumerate() {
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
        if self.ended {
            return None;
        }
        let item = self.item();
        self.ended = !matches!(item, Some((_, Ok(_))));
        item
    }
}

/// The first lines of a table: as many as its header has.
fn header(text: &mut Text) -> Result<Vec<u8>, (u64, String)> {
    let mut head = Vec::new();
    loop {
        let mut line = text.take((BYTES_MAX - head.len()) as u64);
        let read = line.read_until(b'\n', &mut head);
        let read = read.map_err(|error| (1, error.to_string()))?;
        let quotes = head.iter().filter(|byte| **byte == b'"').count();
        let is_blank = head
            .iter()
            .all(|byte| byte.is_ascii_whitespace() || b",;|".contains(byte));
        if read == 0 || (quotes.is_multiple_of(2) && !is_blank) {
            return Ok(head);
        }
    }
}

/// Of a first line `sep=;`, which tells Excel the separator.
fn told_separator(head: &[u8]) -> Option<char> {
    let line = str::from_utf8(head).ok()?.trim_end_matches(['\r', '\n']);
    let mut told = line.strip_prefix("sep=")?.chars();
    told.next()
        .filter(|it| it.is_ascii() && told.as_str().is_empty())
}

/// A blank, or a byte-order mark.
fn is_outside(letter: char) -> bool {
    letter.is_whitespace() || letter == '\u{feff}'
}

/// The names of the columns if this separates them.
fn names(head: &[u8], separator: char) -> Option<Vec<String>> {
    let row = Rows::new(Box::new(Cursor::new(head.to_vec())), separator as u8, 1).next();
    let cells = row.ok()??.cells.into_iter();
    Some(
        cells
            .map(|cell| cell.text.trim_matches(is_outside).to_owned())
            .collect(),
    )
}

fn columns(names: &[String], args: &TableArgs) -> Result<Columns, String> {
    let find = |wanted: &String| find(names, wanted);
    let what = match (&args.value, &args.amount, &args.element) {
        (Some(value), ..) => RowAction::Put(find(value)?),
        (_, Some(amount), _) => RowAction::Increment(find(amount)?),
        (_, _, Some(element)) => RowAction::Add(find(element)?),
        _ => RowAction::Whole,
    };
    if what == RowAction::Whole {
        let named = names.iter().filter(|name| !name.is_empty());
        for name in named {
            self::find(names, name)?;
        }
    }
    Ok(Columns {
        key: find(&args.key)?,
        sort: args.sort.as_ref().map(find).transpose()?,
        what,
    })
}

/// The column of this name, whatever the case of its letters if no other has it.
fn find(names: &[String], wanted: &str) -> Result<usize, String> {
    let matching = |fits: &dyn Fn(&str) -> bool| -> Vec<usize> {
        let all = names.iter().enumerate();
        all.filter(|(_, name)| fits(name))
            .map(|(at, _)| at)
            .collect()
    };
    let mut found = matching(&|name| name == wanted);
    if found.is_empty() {
        found = matching(&|name| name.to_lowercase() == wanted.trim().to_lowercase());
    }
    match found[..] {
        [column] => Ok(column),
        [] => Err(format!(
            "there is no column `{wanted}`: the first line must be the header, and its \
                 columns are {}",
            names
                .iter()
                .map(|name| format!("`{name}`"))
                .collect::<Vec<_>>()
                .join(", ")
        )),
        _ => Err(format!(
            "{} columns are called `{wanted}`: give each column a unique name",
            found.len()
        )),
    }
}
