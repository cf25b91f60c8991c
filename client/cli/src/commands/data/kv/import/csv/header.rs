//! Finds the header row, its separator and the columns that the options name.

use std::cmp::Reverse;

use super::lines::Lines;
use super::rows::{Row, peek_row};
use crate::commands::data::kv::import::args::{Quotes, RecordArgs};
use crate::commands::data::kv::import::warnings::{WarningKind, Warnings};

/// The separators that are detected, in order of preference.
const SEPARATORS: &[u8] = b",;\t|";

/// The maximum number of *title lines*, such as a report's name and date, that are skipped automatically above the header.
const TITLE_LINES_MAX: usize = 20;

/// The write that a row describes, with the index of the column that holds its operand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RowAction {
    /// Puts the whole row as a JSON object.
    Whole,
    Put(usize),
    Increment(usize),
    Add(usize),
}

/// The indexes of the columns that the options name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Columns {
    pub(super) key: usize,
    pub(super) sort: Option<usize>,
    pub(super) action: RowAction,
    pub(super) converted: Vec<usize>,
}

/// A header or a candidate for it: one row, split into column names with one of the possible separators.
pub(super) struct Header {
    pub(super) separator: u8,
    pub(super) names: Vec<String>,
    /// Whether a space follows every separator, as in `id, name, town`.
    pub(super) is_spaced: bool,
}

impl Header {
    fn new(row: &Row, separator: u8) -> Header {
        let names = row.cells.iter().map(|cell| cell.text.trim().to_owned());
        let names: Vec<String> = names.collect();
        let separators = names.iter().rposition(|name| !name.is_empty());
        Header {
            separator,
            names,
            is_spaced: separators.is_some_and(|it| (1..=row.spaced_separators).contains(&it)),
        }
    }

    fn filled_cells(&self) -> usize {
        self.names.iter().filter(|name| !name.is_empty()).count()
    }
}

/// Consumes the lines above the header, but not the header itself. An error includes its line number.
pub(super) fn find(
    lines: &mut Lines,
    args: &RecordArgs,
    warnings: &Warnings,
) -> Result<(Header, Columns), (u64, String)> {
    let declared = skip_preamble(lines, args).map_err(|what| (lines.number(), what))?;
    let separator = args.separator.map(|it| it as u8).or(declared);
    let separators = separator.map_or(SEPARATORS.to_vec(), |it| vec![it]);
    let first = lines.number();
    let title_lines_max = args.skip_lines.map_or(TITLE_LINES_MAX, |_| 0);
    // The error to report if no line has the requested columns, as (whether the line has several cells, line number, message). It
    // describes the first line that has several cells, or else the first line.
    let mut closest: Option<(bool, u64, String)> = None;
    for offset in 0..=title_lines_max {
        let mut candidates = Vec::new();
        for &separator in &separators {
            candidates.extend(split(lines, offset, separator, args).ok().flatten());
        }
        candidates.sort_by_key(|it| Reverse(it.names.len()));
        for header in candidates {
            let is_table = header.filled_cells() > 1;
            match columns(&header.names, args) {
                Ok(columns) => {
                    skip_titles(lines, offset, &header, args, warnings)?;
                    return Ok((header, columns));
                }
                Err(what) if closest.as_ref().is_none_or(|it| is_table && !it.0) => {
                    closest = Some((is_table, first + offset as u64, what));
                }
                Err(_) => {}
            }
        }
    }
    // No header was found. If the first line cannot be parsed with any separator, report that error as the likely cause.
    let parsed = separators.iter().map(|it| split(lines, 0, *it, args));
    let errors: Option<Vec<String>> = parsed.map(Result::err).collect();
    Err(match (errors.and_then(|mut it| it.pop()), closest) {
        (Some(what), _) => (first, what),
        (None, Some((_, line, what))) => (line, what),
        (None, None) => (first, "the header row is missing".to_owned()),
    })
}

/// Consumes the lines of `--skip-lines`, blank lines, and Excel's `sep=;` line. Returns the separator that the `sep=` line declares, if
/// there is such a line.
fn skip_preamble(lines: &mut Lines, args: &RecordArgs) -> Result<Option<u8>, String> {
    let mut declared = None;
    loop {
        let is_skipped = lines.number() <= args.skip_lines.unwrap_or(0);
        let Some(line) = lines.peek(0)? else {
            return Ok(declared);
        };
        let is_blank = |byte: &u8| byte.is_ascii_whitespace() || SEPARATORS.contains(byte);
        match line.content.strip_prefix(b"sep=") {
            Some([separator]) if separator.is_ascii() => declared = Some(*separator),
            _ if is_skipped || line.content.iter().all(is_blank) => {}
            _ => return Ok(declared),
        }
        lines.consume(1);
    }
}

/// Splits the row that starts `offset` lines below the next line.
fn split(
    lines: &mut Lines,
    offset: usize,
    separator: u8,
    args: &RecordArgs,
) -> Result<Option<Header>, String> {
    let row = match peek_row(lines, offset, separator, args.quotes.unwrap_or(Quotes::Csv)) {
        Err(error) if separator == b'\t' && args.quotes.is_none() => {
            let literal = peek_row(lines, offset, separator, Quotes::None)?;
            Some(literal.filter(|row| row.cells.len() > 1).ok_or(error)?)
        }
        row => row?,
    };
    Ok(row.map(|row| Header::new(&row, separator)))
}

/// Consumes the `count` title lines above the header. Fails if a line has more than half as many filled cells as the header,
/// because that line could be the real header.
fn skip_titles(
    lines: &mut Lines,
    count: usize,
    header: &Header,
    args: &RecordArgs,
    warnings: &Warnings,
) -> Result<(), (u64, String)> {
    let (first, header_line) = (lines.number(), lines.number() + count as u64);
    for offset in 0..count {
        let title = split(lines, offset, header.separator, args).ok().flatten();
        if let Some(title) = title.filter(|it| 2 * it.filled_cells() > header.filled_cells()) {
            let what = format!(
                "the options do not match the columns of this line, `{}`: correct the options, or \
                 if the header is in line {header_line}, use --skip-lines {}",
                title.names.join("`, `"),
                header_line - 1
            );
            return Err((first + offset as u64, what));
        }
    }
    if count > 0 {
        warnings.add_once(WarningKind::SkippedTitle, || {
            format!("the header is in line {header_line}; the lines above it were skipped")
        });
    }
    lines.consume(count);
    Ok(())
}

fn columns(names: &[String], args: &RecordArgs) -> Result<Columns, String> {
    let find = |wanted: &str| column(names, wanted);
    let key = find(&args.key)?;
    let sort = args.sort.as_deref().map(find).transpose()?;
    let action = match (&args.value, &args.amount, &args.element) {
        (Some(value), ..) => RowAction::Put(find(value)?),
        (_, Some(amount), _) => RowAction::Increment(find(amount)?),
        (_, _, Some(element)) => RowAction::Add(find(element)?),
        _ => RowAction::Whole,
    };
    if action == RowAction::Whole {
        // The column names become the field names of a JSON object, so they must be unique. `find` rejects a duplicate name.
        for name in names.iter().filter(|name| !name.is_empty()) {
            find(name)?;
        }
    }
    let mut converted = Vec::new();
    for list in &args.convert {
        // Try the whole argument as one column name before splitting it at commas, because a name may contain a comma.
        let listed: Result<Vec<usize>, String> = match find(list) {
            Ok(column) => Ok(vec![column]),
            Err(_) => list.split(',').map(find).collect(),
        };
        converted.extend(listed?);
    }
    let is_key = |column: &&usize| **column == key || Some(**column) == sort;
    if let Some(column) = converted.iter().find(is_key) {
        return Err(format!(
            "column `{}` is a key, and keys are never converted: remove it from --convert",
            names[*column]
        ));
    }
    Ok(Columns {
        key,
        sort,
        action,
        converted,
    })
}

/// Returns the index of the column with this name. Case is ignored unless a column has exactly this name.
fn column(names: &[String], wanted: &str) -> Result<usize, String> {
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
            "there is no column `{wanted}`: this line has the columns `{}`; if the header is \
             further down, use --skip-lines",
            names.join("`, `")
        )),
        _ => Err(format!(
            "{} columns are called `{wanted}`: give each column a unique name",
            found.len()
        )),
    }
}
