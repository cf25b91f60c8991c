//! Finds the line of each value in a TOML file, for error messages.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::problem::{Place, Problem};
use crate::limits::FIELD_PATH_BYTES_MAX;

/// The line number of each value in a file, by path, such as `regions[0].name`. A table has the line of its
/// header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Lines {
    file: PathBuf,
    lines: BTreeMap<String, usize>,
}

impl Lines {
    /// The location of a value. For a missing value, the location of the nearest enclosing table, or else
    /// the file's first line.
    pub(crate) fn place(&self, field: &str) -> Place {
        self.at(self.line(field))
    }

    /// The line number of a value, starting at 1. For a missing value, the line of the nearest enclosing table, or else 1.
    pub(super) fn line(&self, field: &str) -> usize {
        let parents = field.rmatch_indices(['.', '[']);
        let nearest = std::iter::once(field).chain(parents.map(|(end, _)| &field[..end]));
        let mut found = nearest.filter_map(|path| self.lines.get(path));
        found.next().copied().unwrap_or(1)
    }

    fn at(&self, line: usize) -> Place {
        Place::File {
            path: self.file.clone(),
            line,
        }
    }
}

/// Parses a file, and returns its contents and the line numbers of its values.
///
/// # Errors
/// The parser's first error, with its line.
pub(crate) fn read<T: DeserializeOwned>(file: &Path, text: &str) -> Result<(T, Lines), Problem> {
    let mut lines = Lines {
        file: file.to_owned(),
        lines: BTreeMap::new(),
    };
    let mut spans = BTreeMap::new();
    // Find the line ends once. Counting them for each value would take quadratic time.
    let line_ends: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
    let line_of = |byte: usize| line_ends.partition_point(|end| *end < byte) + 1;
    let complaint = |lines: &Lines, field: &str, error: &toml::de::Error| {
        let line = error.span().map_or(1, |span| line_of(span.start));
        let what = error.message().trim().replace('\n', ", ");
        let advice = "correct this line (`hansa config init --print` shows a complete example)";
        Problem::new(field, what, advice).at(lines.at(line))
    };
    let table = DeTable::parse(text).map_err(|error| complaint(&lines, "", &error))?;
    walk("", table.get_ref(), &mut |path, span| {
        let line = line_of(span.start);
        lines.lines.entry(path.to_owned()).or_insert(line);
        // A header such as `[a.b]` defines both an outer and an inner table, so the two can have the same byte range. The inner table is
        // visited later, so its path is the one that is kept for that range.
        spans.insert((span.start, span.end), path.to_owned());
    });
    // The deserializer builds its own tree.
    drop(table);
    let value = toml::from_str(text).map_err(|error| {
        let span = error.span().map(|span| (span.start, span.end));
        let field = span.and_then(|span| spans.get(&span));
        complaint(&lines, field.map_or("", String::as_str), &error)
    })?;
    Ok((value, lines))
}

/// Calls `found` with the path and the byte range of every value and every key, outer values first. Skips paths that are too long.
fn walk(path: &str, table: &DeTable<'_>, found: &mut impl FnMut(&str, Range<usize>)) {
    for (key, value) in table {
        let path = match path {
            "" => key.get_ref().to_string(),
            _ => format!("{path}.{}", key.get_ref()),
        };
        if path.len() <= FIELD_PATH_BYTES_MAX {
            walk_value(&path, value, found);
            found(&path, key.span());
        }
    }
}

fn walk_value(
    path: &str,
    value: &Spanned<DeValue<'_>>,
    found: &mut impl FnMut(&str, Range<usize>),
) {
    found(path, value.span());
    match value.get_ref() {
        _ if path.len() > FIELD_PATH_BYTES_MAX => {}
        DeValue::Table(table) => walk(path, table, found),
        DeValue::Array(array) => {
            for (at, value) in array.iter().enumerate() {
                walk_value(&format!("{path}[{at}]"), value, found);
            }
        }
        _ => {}
    }
}

/// Reads a file as text. `unreadable` builds the problem from the message of an I/O error.
///
/// # Errors
/// If the file cannot be read or is not UTF-8.
pub(crate) fn text_of(
    file: &Path,
    unreadable: impl FnOnce(String) -> Problem,
) -> Result<String, Problem> {
    let bytes = std::fs::read(file)
        .map_err(|error| unreadable(format!("cannot read {}: {error}", file.display())))?;
    String::from_utf8(bytes).map_err(|error| {
        let good = error.utf8_error().valid_up_to();
        let line = error.as_bytes()[..good]
            .split(|byte| *byte == b'\n')
            .count();
        Problem::new("", "the file is not valid UTF-8", "save the file as UTF-8").at(Place::File {
            path: file.to_owned(),
            line,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_key_is_not_copied_for_each_of_its_values() {
        let text = format!(
            "{} = [1, 2]\nshort = [3]",
            "k".repeat(FIELD_PATH_BYTES_MAX + 1)
        );
        let (_, lines) = read::<toml::Table>(Path::new("t"), &text).unwrap();
        assert_eq!(
            Vec::from_iter(lines.lines.into_keys()),
            ["short", "short[0]"]
        );
    }
}
