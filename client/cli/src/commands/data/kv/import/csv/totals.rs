//! Recognizes the totals rows of a spreadsheet.
//!
//! One sign is rarely enough, because a company can be called Total, and 30 can follow 10 and 20. The signs are a label, a cell that is
//! the sum of its column, and an *odd* cell: a blank cell in a column that is always filled, or text in a column of numbers.

use super::header::Columns;
use super::rows::Row;

/// The labels that spreadsheets give to the last row of a pivot table. Records do not have such names.
const GRAND_TOTALS: [&str; 10] = [
    "grand total",
    "gesamtergebnis",
    "gesamtsumme",
    "total g\u{e9}n\u{e9}ral",
    "total general",
    "total geral",
    "totale complessivo",
    "eindtotaal",
    "\u{603b}\u{8ba1}",
    "\u{7dcf}\u{8a08}",
];

/// The words for a total in common languages.
const TOTALS: [&str; 18] = [
    "total",
    "totals",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "ergebnis",
    "somme",
    "totale",
    "totaal",
    "totalt",
    "suma",
    "summa",
    "razem",
    "toplam",
    "\u{438}\u{442}\u{43e}\u{433}\u{43e}",
    "\u{5408}\u{8ba1}",
    "\u{5408}\u{8a08}",
];

/// The share by which a labeled total may differ from its column's sum, because a spreadsheet saves rounded numbers.
const ROUNDING: f64 = 0.01;

/// The share by which an exact total may differ from a sum of floating-point numbers.
const PRECISION: f64 = 1e-9;

/// Without a label, a sum of fewer numbers than this can be a coincidence. The second limit applies to a row with an odd cell.
const ADDENDS_MIN: u64 = 8;
const ADDENDS_OF_ODD_ROW_MIN: u64 = 3;

/// How clearly a cell names a total, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Label {
    Absent,
    /// A cell starts or ends with a word for a total, as in `Total 2026`.
    Mention,
    /// The first filled cell is a word for a total.
    Total,
    GrandTotal,
}

impl Label {
    fn of(text: &str, is_first: bool) -> Label {
        let text = text.to_lowercase();
        let words = text.split(|it: char| !it.is_alphanumeric());
        let words: Vec<&str> = words.filter(|it| !it.is_empty()).collect();
        let is_total = |word: &str| TOTALS.contains(&word);
        match words[..] {
            _ if GRAND_TOTALS.contains(&words.join(" ").as_str()) => Label::GrandTotal,
            [word] if is_first && is_total(word) => Label::Total,
            [word, ..] if is_total(word) => Label::Mention,
            [.., word] if is_total(word) => Label::Mention,
            _ => Label::Absent,
        }
    }
}

/// The numbers of a column in one number format.
#[derive(Clone, Copy, Default)]
struct Sum {
    total: f64,
    /// The largest absolute value.
    largest: f64,
    /// How many numbers are not zero.
    addends: u64,
}

impl Sum {
    fn add(&mut self, number: f64) {
        self.total += number;
        self.largest = self.largest.max(number.abs());
        self.addends += u64::from(number.abs() > 0.0);
    }

    fn is_within(self, share: f64, number: f64) -> bool {
        (number - self.total).abs() <= share * self.total.abs().max(self.largest)
    }

    /// The number of addends if `number` is their exact sum, and otherwise 0. Numbers that cancel each other out do not count, because
    /// their sum is often an ordinary value.
    fn addends_of(self, number: f64) -> u64 {
        let stands_out = self.addends == 1 || number.abs() > self.largest;
        match stands_out && self.is_within(PRECISION, number) {
            true => self.addends,
            false => 0,
        }
    }
}

#[derive(Clone, Default)]
struct Column {
    is_key: bool,
    filled_cells: u64,
    number_cells: u64,
    /// With a decimal point, and with a decimal comma.
    sums: [Sum; 2],
}

/// A summary of the rows that have been read.
pub(super) struct Totals {
    columns: Vec<Column>,
    rows: u64,
}

impl Totals {
    pub(super) fn new(width: usize, selected: &Columns) -> Totals {
        let column = |at: usize| Column {
            is_key: at == selected.key || Some(at) == selected.sort,
            ..Column::default()
        };
        Totals {
            columns: (0..width).map(column).collect(),
            rows: 0,
        }
    }

    pub(super) fn add(&mut self, row: &Row) {
        self.rows += 1;
        for (column, cell) in self.columns.iter_mut().zip(&row.cells) {
            let numbers = cell.numbers();
            column.filled_cells += u64::from(!cell.is_blank());
            column.number_cells += u64::from(numbers.iter().any(Option::is_some));
            for (sum, number) in column.sums.iter_mut().zip(numbers) {
                sum.add(number.unwrap_or_default());
            }
        }
    }

    /// Whether `row` looks like the totals of the added rows. A row above the last needs a label and a sum, because a long file has many
    /// chances for a coincidence.
    pub(super) fn is_totals_row(&self, row: &Row, is_last: bool) -> bool {
        let first = row.cells.iter().position(|it| !it.is_blank());
        if !is_last && first.is_none_or(|at| Label::of(&row.cells[at].text, true) < Label::Total) {
            return false;
        }
        let (mut label, mut addends) = (Label::Absent, 0_u64);
        let (mut is_odd, mut has_number, mut has_rounded_sum) = (false, false, false);
        for (at, column) in self.columns.iter().enumerate() {
            let Some(cell) = row.cells.get(at).filter(|it| !it.is_blank()) else {
                is_odd |= column.filled_cells == self.rows;
                continue;
            };
            let numbers = cell.numbers();
            if numbers.iter().all(Option::is_none) {
                is_odd |= column.number_cells == self.rows;
                label = label.max(Label::of(&cell.text, first == Some(at)));
            }
            for (sum, number) in column.sums.iter().zip(numbers) {
                if let Some(number) = number.filter(|_| !column.is_key) {
                    has_number = true;
                    has_rounded_sum |= sum.addends > 1 && sum.is_within(ROUNDING, number);
                    addends = addends.max(sum.addends_of(number));
                }
            }
        }
        let is_labeled_total = match label {
            Label::Absent => false,
            _ if !is_last => has_rounded_sum,
            Label::Mention => has_rounded_sum,
            Label::Total => has_rounded_sum || addends > 0 || (has_number && is_odd),
            Label::GrandTotal => has_number,
        };
        let addends_min = match is_odd {
            true => ADDENDS_OF_ODD_ROW_MIN,
            false => ADDENDS_MIN,
        };
        self.rows > 0 && (is_labeled_total || addends >= addends_min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::data::kv::import::csv::cell::Cell;
    use crate::commands::data::kv::import::csv::header::RowAction;

    /// Slashes separate the rows, and semicolons separate the cells. The first column is the key.
    fn ends_with_totals(table: &str) -> bool {
        let cell = |text: &str| Cell {
            text: text.to_owned(),
            quoted: false,
        };
        let row = |text: &str| Row {
            line: 1,
            line_count: 1,
            cells: text.split(';').map(cell).collect(),
            spaced_separators: 0,
        };
        let rows: Vec<Row> = table.split(" / ").map(row).collect();
        let selected = Columns {
            key: 0,
            sort: None,
            action: RowAction::Whole,
            converted: Vec::new(),
        };
        let mut totals = Totals::new(rows[0].cells.len(), &selected);
        let (last, above) = rows.split_last().unwrap();
        for row in above {
            totals.add(row);
        }
        totals.is_totals_row(last, true)
    }

    #[test]
    fn import_recognizes_totals_rows() {
        for table in [
            "a;5 / b;7 / Total;12",
            "a;5 / TOTAL:;5",
            "a;1.200,50 / b;7,25 / Summe;1.207,75",
            "a;$1,200.50 / b;$7.25 / Total 2026;$1,207.75",
            "a;33.3 / b;33.3 / c;33.3 / Total;100.0",
            "a;5 / b;-5 / Total;0",
            "a;Oslo;5 / b;Lyon;7 / Total;;2",
            "1;5 / 2;7 / Total;6",
            "a;5 / a Total;5 / b;7 / b Total;7 / Grand Total;12",
            "a;Oslo;5 / b;Lyon;7 / ;Total;12",
            "a;Oslo;5 / b;Lyon;7 / c;Bonn;1 / Kaikki;;13",
            "a;1 / b;2 / c;3 / d;4 / e;5 / f;6 / g;7 / h;8 / Kaikki;36",
        ] {
            assert!(ends_with_totals(table), "{table}");
        }
    }

    #[test]
    fn import_accepts_ordinary_last_rows() {
        for table in [
            "Total;12",
            "a;10 / b;20 / c;30",
            "a;10;x / b;20;y / c;30;",
            "a;1 / b;2 / c;3 / d;6",
            "1;x / 2;y / 3;z / 6;",
            "Shell;380 / BP;240 / Total;260",
            "Shell;1907 / Total;1924",
            "Alien;Scott;1979 / Heat;Mann;1995 / Total Recall;;1990",
            "min;least / max;most / sum;all together",
            "a;0;x / b;0;y / c;0;z / d;0;",
            "a;1 / b;-1 / c;1 / d;-1 / e;1 / f;-1 / g;1 / h;-1 / i;1 / j;1",
        ] {
            assert!(!ends_with_totals(table), "{table}");
        }
    }
}
