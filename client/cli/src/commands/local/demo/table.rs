//! The demo's live statistics. On a terminal, the table is redrawn in place. If the output is redirected, each update
//! is printed as one line. The tests are in `table/tests.rs`.

use std::fmt::Write as _;
use std::time::Duration;

use hansa_client::admin::StatusReply;

use super::board::{Cell, Cells, LEVELS};
use super::shape::REGIONS;

/// A region's replication lag, according to the node that is furthest behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Lag {
    /// Nodes that did not answer.
    pub(crate) silent: usize,
    /// The number of shards in which the node is missing replication log entries that a peer has announced.
    pub(crate) shards_behind: u64,
}

impl Lag {
    /// Combines the status replies of a region's nodes.
    pub(crate) fn of(answers: &[Option<StatusReply>]) -> Lag {
        let behind =
            |status: &StatusReply| status.peers.iter().map(|peer| peer.shards_behind).max();
        Lag {
            silent: answers.iter().filter(|answer| answer.is_none()).count(),
            shards_behind: answers
                .iter()
                .flatten()
                .filter_map(behind)
                .max()
                .unwrap_or(0),
        }
    }
}

/// Explains the `stale` and `lag` columns.
pub(crate) const LEGEND: &str =
    "stale: worst staleness bound in ms   lag: shards that are missing updates\n";

/// The data for one redraw of the table.
pub(crate) struct View<'a> {
    /// Time since the demo was ready.
    pub(crate) up: Duration,
    /// The time since the previous redraw.
    pub(crate) period: Duration,
    /// The statistics since the previous redraw.
    pub(crate) cells: &'a Cells,
    /// The lag of each region.
    pub(crate) lags: [Lag; REGIONS.len()],
    /// Descriptions of the active *cuts* (simulated network partitions), such as `us-east (inbound)`.
    pub(crate) cut: Vec<String>,
    /// The names of the nodes that do not answer.
    pub(crate) silent: Vec<String>,
}

impl View<'_> {
    /// The table, with a line end after each line.
    pub(crate) fn table(&self) -> String {
        let mut out = String::new();
        // Writing to a String does not fail, here and below.
        let _ = writeln!(
            out,
            "up {}   {}{}",
            clock(self.up),
            self.links(),
            self.down()
        );
        let _ = writeln!(
            out,
            "{:<13} {:<8} {:>6} {:>8} {:>8} {:>6} {:>8} {:>6} {:>6}",
            "region", "level", "ops/s", "p50 ms", "p99 ms", "failed", "stale ms", "merges", "lag"
        );
        for (region, name) in REGIONS.iter().enumerate() {
            for (level, cell) in LEVELS.iter().zip(&self.cells[region]) {
                // The lag applies to the whole region, so it appears only in the region's first row.
                let lag = match *level == LEVELS[0] {
                    true => lag_word(self.lags[region]),
                    false => String::new(),
                };
                let row = self.row(name, level.name(), cell);
                let _ = writeln!(out, "{}", format!("{row} {lag:>6}").trim_end());
            }
        }
        out + LEGEND
    }

    fn row(&self, region: &str, level: &str, cell: &Cell) -> String {
        format!(
            "{region:<13} {level:<8} {:>6.1} {:>8} {:>8} {:>6} {:>8} {:>6}",
            self.rate(cell),
            milliseconds(cell.quantile(0.5)),
            milliseconds(cell.quantile(0.99)),
            cell.failed(),
            cell.staleness()
                .map_or("-".to_owned(), |time| time.as_millis().to_string()),
            cell.merges(),
        )
    }

    /// The same data as a single line, with a line break.
    pub(crate) fn line(&self) -> String {
        let mut out = format!("up={}s cut={}", self.up.as_secs(), comma(&self.cut));
        if !self.silent.is_empty() {
            let _ = write!(out, " no-answer={}", comma(&self.silent));
        }
        for (region, name) in REGIONS.iter().enumerate() {
            let lag = self.lags[region];
            let _ = write!(out, " | {name} lag={}", lag.shards_behind);
            if lag.silent > 0 {
                let _ = write!(out, " silent={}", lag.silent);
            }
            for (level, cell) in LEVELS.iter().zip(&self.cells[region]) {
                let _ = write!(
                    out,
                    " {level}={:.1}/s p50={} p99={} failed={} stale={} merges={}",
                    self.rate(cell),
                    milliseconds(cell.quantile(0.5)),
                    milliseconds(cell.quantile(0.99)),
                    cell.failed(),
                    cell.staleness()
                        .map_or("-".to_owned(), |time| time.as_millis().to_string()),
                    cell.merges(),
                );
            }
        }
        out.push('\n');
        out
    }

    fn links(&self) -> String {
        match self.cut.is_empty() {
            true => "all links open".to_owned(),
            false => format!("CUT: {}", self.cut.join(", ")),
        }
    }

    fn down(&self) -> String {
        match self.silent.is_empty() {
            true => String::new(),
            false => format!("   NO ANSWER: {}", self.silent.join(", ")),
        }
    }

    fn rate(&self, cell: &Cell) -> f64 {
        cell.operations() as f64 / self.period.as_secs_f64()
    }
}

/// Formats the number of lagging shards, or a note that a node is not responding.
fn lag_word(lag: Lag) -> String {
    match lag.silent {
        0 => lag.shards_behind.to_string(),
        _ => "silent".to_owned(),
    }
}

fn comma(words: &[String]) -> String {
    match words {
        [] => "none".to_owned(),
        words => words.join(",").replace(' ', ""),
    }
}

/// Formats a time as minutes and seconds.
fn clock(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{:02}:{:02}", seconds / 60, seconds % 60)
}

fn milliseconds(time: Option<Duration>) -> String {
    time.map_or("-".to_owned(), |time| {
        format!("{:.2}", time.as_secs_f64() * 1000.0)
    })
}

/// The output on which the table is drawn.
pub(crate) struct Screen {
    terminal: bool,
    /// The height of the previous table, which the next table overwrites.
    drawn: usize,
}

impl Screen {
    /// Creates a screen that redraws the table in place if `terminal` is true, and otherwise appends one line for each view.
    pub(crate) fn new(terminal: bool) -> Screen {
        Screen { terminal, drawn: 0 }
    }

    /// Returns the text to print for this view, including any escape codes that erase the previous table.
    pub(crate) fn draw(&mut self, view: &View<'_>) -> String {
        if !self.terminal {
            return view.line();
        }
        let table = view.table();
        // Move the cursor to the first line of the previous table, and clear to the end of the screen.
        let over = match self.drawn {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\x1b[J"),
        };
        self.drawn = table.lines().count();
        over + &table
    }

    /// Formats a message. The next table is drawn below the message instead of overwriting it.
    pub(crate) fn news(&mut self, text: &str) -> String {
        self.drawn = 0;
        format!("{text}\n")
    }
}

#[cfg(test)]
mod tests;
