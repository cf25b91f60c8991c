//! Interprets the cells of a CSV file.
//!
//! Spreadsheets format numbers according to the user's locale, so the same table can be saved in several ways. An
//! ambiguous number is rejected unless `--cells` selects an interpretation. Keys are never converted.

use std::net::Ipv4Addr;

use crate::commands::data::kv::import::args::Cells;

/// The thousands separators other than the comma and the point: no-break spaces and apostrophes.
const GROUP_MARKS: [char; 4] = ['\u{a0}', '\u{202f}', '\'', '\u{2019}'];

/// The error values that spreadsheets write when a formula has no result.
const ERRORS: [&str; 8] = [
    "#DIV/0!", "#N/A", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!", "#SPILL!",
];

/// The signs that spreadsheets add to a formatted number.
const UNITS: [char; 5] = ['$', '\u{20ac}', '\u{a3}', '\u{a5}', '%'];

/// How to import a rejected cell anyway.
const UNCHANGED: &str = "import it unchanged: use --cells text, or use --convert to name only the columns that \
     --cells should convert";

/// A cell as it appears in the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cell {
    pub(super) text: String,
    /// Whether the cell was enclosed in quotes. The leading and trailing spaces of a quoted cell are significant.
    pub(super) quoted: bool,
}

impl Cell {
    /// Whether the cell is empty or contains only whitespace.
    pub(super) fn is_blank(&self) -> bool {
        self.text.trim().is_empty()
    }

    /// Returns the cell's approximate number if it is read with a decimal point, and if it is read with a decimal comma.
    pub(super) fn numbers(&self) -> [Option<f64>; 2] {
        if !self.text.bytes().any(|it| it.is_ascii_digit()) {
            return [None; 2];
        }
        let text = self.text.replace(UNITS, "");
        let text = text.trim();
        [with_point(text), with_comma(text)].map(|it| it?.parse().ok())
    }

    /// Returns the text of a set element, which is never converted.
    ///
    /// # Errors
    /// If a spreadsheet appears to have changed the original text.
    pub(super) fn element(&self) -> Result<String, String> {
        check_intact(self.text.trim()).map(|()| self.text.clone())
    }

    /// Returns the text of a key, which is never converted.
    ///
    /// # Errors
    /// If a spreadsheet or a data frame library appears to have changed the original text.
    pub(super) fn key(&self) -> Result<String, String> {
        let bare = self.text.trim();
        check_intact(bare)?;
        match bare.strip_suffix(".0") {
            Some(whole) if whole.parse::<i64>().is_ok() => Err(format!(
                "`{bare}` may be {whole} formatted as a decimal number: correct the cell, or \
                 {UNCHANGED}"
            )),
            _ => Ok(self.text.clone()),
        }
    }

    /// Returns the text of a cell that is not a key or a set element. `cells` is the value of `--cells`. `points` is true if commas
    /// separate the file's cells, which implies that its numbers use decimal points.
    ///
    /// # Errors
    /// If the cell is ambiguous, does not match `--cells`, or was damaged by a spreadsheet. The message names the option that resolves
    /// this.
    pub(super) fn value(&self, cells: Option<Cells>, points: bool) -> Result<String, String> {
        if cells == Some(Cells::Text) {
            return Ok(self.text.clone());
        }
        let bare = self.text.trim();
        if cells == Some(Cells::Comma) || !is_ordinary_exponent_form(bare) {
            check_intact(bare)?;
        }
        let Some(cells) = cells else {
            return unambiguous(bare, points).map(|()| self.text.clone());
        };
        let text = if self.quoted { &self.text } else { bare };
        Ok(tidied(bare, cells)?.unwrap_or_else(|| text.to_owned()))
    }
}

/// Rejects text that a spreadsheet writes in place of a cell's real content.
fn check_intact(text: &str) -> Result<(), String> {
    if ERRORS.contains(&text) {
        return Err(format!(
            "`{text}` is a spreadsheet error value: correct the cell, or {UNCHANGED}"
        ));
    }
    if is_shortened(text) {
        return Err(format!(
            "`{text}` is in scientific notation and may have lost digits: format the column as a \
             number or as text in the spreadsheet and save it again, or {UNCHANGED}"
        ));
    }
    Ok(())
}

/// Normalizes a number or a boolean. Returns `None` for any other text.
fn tidied(text: &str, cells: Cells) -> Result<Option<String>, String> {
    if matches!(text, "TRUE" | "FALSE") {
        return Ok(Some(text.to_lowercase()));
    }
    let (number, other, name) = match cells {
        Cells::Comma => (with_comma(text), with_point(text), "comma"),
        Cells::Point | Cells::Text => (with_point(text), with_comma(text), "point"),
    };
    match other {
        // Reject a number that is valid only in the other format. The exception is a number that needs no conversion, such as 12.5 with
        // `--cells comma`.
        Some(other) if number.is_none() && other != text => Err(format!(
            "`{text}` is not a number with a decimal {name}: correct the cell, or {UNCHANGED}"
        )),
        _ => Ok(number),
    }
}

fn unambiguous(text: &str, points: bool) -> Result<(), String> {
    let (point, comma) = (with_point(text), with_comma(text));
    let is_plain = |number: &Option<String>| number.as_deref().is_none_or(|number| number == text);
    if !is_plain(&point) || !(points && point.is_some() || is_plain(&comma)) {
        let ways = [(point, "point"), (comma, "comma")];
        let ways = ways.map(|(number, name)| Some(format!("{} with --cells {name}", number?)));
        let ways: Vec<String> = ways.into_iter().flatten().collect();
        return Err(format!(
            "`{text}` looks like a number in a regional format: import it as {}, or \
             unchanged with --cells text",
            ways.join(", ")
        ));
    }
    Ok(())
}

/// Normalizes a number that uses a decimal point, by removing its thousands separators.
fn with_point(text: &str) -> Option<String> {
    number(text, '.', ',')
}

/// Normalizes a number that uses a decimal comma.
fn with_comma(text: &str) -> Option<String> {
    // An IPv4 address can look like a number with points as thousands separators.
    match text.parse::<Ipv4Addr>() {
        Ok(_) => None,
        Err(_) => number(text, ',', '.'),
    }
}

fn number(text: &str, decimal: char, group: char) -> Option<String> {
    let (sign, digits) = signed(text);
    let (whole, fraction) = match digits.split_once(decimal) {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (digits, None),
    };
    let all_digits = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_digit());
    let is_mark = |letter: &char| *letter == group || GROUP_MARKS.contains(letter);
    let whole = match whole.chars().find(is_mark) {
        None => whole.to_owned(),
        Some(mark) => {
            let mut groups = whole.split(mark);
            let first = groups
                .next()
                .filter(|it| it.len() <= 3 && !it.starts_with('0'))?;
            let rest: Vec<&str> = groups.collect();
            let threes = rest.iter().all(|it| it.len() == 3);
            threes.then(|| first.to_owned() + &rest.concat())?
        }
    };
    let good = all_digits(&whole) && fraction.is_none_or(all_digits);
    let fraction = fraction.map(|it| format!(".{it}")).unwrap_or_default();
    good.then(|| format!("{sign}{whole}{fraction}"))
}

/// Splits a number into its sign and digits. Accepts `-5`, `5-`, `(5)` and the Unicode minus sign.
fn signed(text: &str) -> (&'static str, &str) {
    let bracketed = || text.strip_prefix('(')?.strip_suffix(')');
    let negative = text
        .strip_prefix(['-', '\u{2212}'])
        .or_else(|| text.strip_suffix('-'))
        .or_else(bracketed);
    negative.map_or(("", text), |digits| ("-", digits))
}

/// Whether this is a number in scientific notation with an exponent below 11, such as `1e-05` or `1.25E+01`. Spreadsheets round long
/// numbers to scientific notation and lose digits, but only for numbers of twelve or more digits. A smaller exponent is therefore not a
/// sign of such damage.
fn is_ordinary_exponent_form(text: &str) -> bool {
    text.split_once(['E', 'e'])
        .is_some_and(|(digits, exponent)| {
            with_point(digits).as_deref() == Some(digits)
                && exponent.parse().is_ok_and(|it: i32| it < 11)
        })
}

/// Whether a spreadsheet has shortened a long number. Spreadsheets display such numbers as 4.00638E+12, and save them that way.
fn is_shortened(text: &str) -> bool {
    let Some((number, exponent)) = text.split_once(['E', 'e']) else {
        return false;
    };
    let digits = exponent.strip_prefix(['+', '-']).unwrap_or_default();
    let is_number = with_point(number).or_else(|| with_comma(number)).is_some();
    is_number && !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(text: &str, quoted: bool) -> Cell {
        Cell {
            text: text.to_owned(),
            quoted,
        }
    }

    #[test]
    fn unambiguous_cells_are_unchanged() {
        for text in [
            "",
            "Anna",
            "12.5",
            "0.125",
            "-3",
            "007",
            "1234",
            "2024-01-31",
            "1.2.3",
            "10.0.0.1",
            "192.168.100.200",
            "+49 151 2345678",
            "1,2,3",
            "12:30",
            "true",
            "a,b",
            "#1",
            "E+5",
            "1E5",
            "1e-05",
            "1.25E+01",
            "-",
            "(a)",
            "50 %",
            "2024",
            "TRUE",
            " Anna",
            "31.01.2024",
            "1/31/24 12:30",
            "2024/01/31",
        ] {
            for points in [false, true] {
                assert_eq!(cell(text, false).value(None, points).as_deref(), Ok(text));
            }
        }
        assert_eq!(
            cell("1.250", false).value(None, true).as_deref(),
            Ok("1.250")
        );
        assert_eq!(cell(" a ", true).value(None, true).as_deref(), Ok(" a "));
    }

    #[test]
    fn ambiguous_numbers_are_rejected_without_the_cells_option() {
        for (text, point, comma) in [
            ("12,5", "", "12.5"),
            ("1,234.5", "1234.5", ""),
            ("1.234,5", "", "1234.5"),
            ("1.250", "1.250", "1250"),
            ("1.234.567", "", "1234567"),
            ("1\u{a0}234,5", "", "1234.5"),
            ("\u{2212}5", "-5", "-5"),
            ("(12)", "-12", "-12"),
            ("12-", "-12", "-12"),
        ] {
            let read = |cells| cell(text, false).value(cells, false);
            let refused = read(None).unwrap_err();
            assert!(refused.contains("--cells text"), "{refused}");
            assert_eq!(read(Some(Cells::Text)).as_deref(), Ok(text));
            // An empty string means that the cell is rejected.
            assert_eq!(read(Some(Cells::Point)).unwrap_or_default(), point);
            assert_eq!(read(Some(Cells::Comma)).unwrap_or_default(), comma);
        }
    }

    #[test]
    fn cells_comma_option_also_trims_cells_and_lowercases_booleans() {
        for (text, stored) in [
            ("TRUE", "true"),
            (" Anna", "Anna"),
            ("1.2.2024", "1.2.2024"),
        ] {
            let value = cell(text, false).value(Some(Cells::Comma), false);
            assert_eq!(value.as_deref(), Ok(stored));
        }
    }

    #[test]
    fn a_key_cell_is_never_converted() {
        for text in ["1.100", "12,5", "(12)", "12-", "TRUE", " a"] {
            assert_eq!(cell(text, false).key().as_deref(), Ok(text));
        }
        for damaged in ["1.0", "4.00638E+12", "#N/A"] {
            assert!(cell(damaged, false).key().is_err(), "{damaged}");
        }
    }

    #[test]
    fn cells_damaged_by_a_spreadsheet_are_accepted_only_as_text() {
        for text in ["4.00638E+12", "4,00638E+12", "1,5E-05", "#N/A"] {
            for cells in [None, Some(Cells::Point), Some(Cells::Comma)] {
                assert!(cell(text, true).value(cells, true).is_err(), "{text}");
            }
            assert!(cell(text, false).value(Some(Cells::Text), true).is_ok());
        }
    }
}
