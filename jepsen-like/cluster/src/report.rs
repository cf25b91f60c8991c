//! The HTML report of a run: one file, written next to `verdict.json` and the histories.
//!
//! The report is self-contained: it loads no scripts, fonts or network resources. Its size is bounded for any run.
//! Charts are downsampled, and the report names omitted items, which remain in the histories. All text from a run must
//! be escaped, because keys and values can contain anything.
//!
//! The files in `report/`, in reading order:
//!
//! - `page.rs`: the order of the sections.
//! - `findings.rs` and `timeline.rs`: violations, and the operations that prove them.
//! - `figures.rs`: the summary tables.
//! - `coverage.rs`: the grid of workloads and faults.
//! - `rounds.rs`, `chart.rs` and `faults.rs`: each round, its chart and its fault periods.
//! - `shown.rs`: selects the rounds and findings that fit on the page.
//!
//! The benchmark report shares the helpers [`escape`], [`frame`], [`plot`], [`table`] and [`words`], and the test
//! helper `markup.rs`.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;

use anyhow::Context;
use hansa_jepsen_check::history::{History, Level};

use crate::run::{Outcome, Round};

mod chart;
mod coverage;
pub mod escape;
mod faults;
mod figures;
mod findings;
pub mod frame;
pub mod markup;
mod page;
pub mod plot;
mod rounds;
mod shown;
pub mod table;
#[cfg(test)]
mod tests;
mod timeline;
pub mod words;

/// The name of the report in the folder of a run.
pub const FILE: &str = "report.html";

/// A period in which a region completed no operation at a level that was required to be available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The number of the round.
    pub round: u32,
    /// The level that was unavailable.
    pub level: Level,
    /// The region, as named in histories.
    pub region: String,
    /// When the last operation before the gap completed, in nanoseconds since the round began.
    pub begin_ns: u64,
    /// When the next operation completed. Never before `begin_ns`.
    pub end_ns: u64,
    /// The conditions during the gap: `isolated`, `majority`, or the kinds of fault.
    pub during: String,
}

impl Gap {
    fn length_ns(&self) -> u64 {
        self.end_ns.saturating_sub(self.begin_ns)
    }
}

/// Loads the history of a round.
pub type Histories<'a> = dyn Fn(&Round) -> anyhow::Result<History> + 'a;

/// Returns a loader for the histories in a run's output directory.
pub fn in_folder(folder: &Path) -> impl Fn(&Round) -> anyhow::Result<History> + '_ {
    move |round| {
        let path = folder.join(round.history_name());
        let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
        History::read(BufReader::new(file))
            .with_context(|| format!("cannot read {}", path.display()))
    }
}

/// Writes the report of a run. `replay` is the command that repeats it. Links in it lead to `verdict.json` and to the
/// histories in the folder of `path`.
///
/// If a history cannot be loaded, the report says so and omits that round's figures.
///
/// # Errors
/// When `path` cannot be written.
pub fn write(
    outcome: &Outcome,
    replay: &str,
    gaps: &[Gap],
    histories: &Histories<'_>,
    path: &Path,
) -> anyhow::Result<()> {
    let page = render(outcome, replay, gaps, histories);
    fs::write(path, page).with_context(|| format!("cannot write {}", path.display()))
}

/// The report as text: see [`write()`].
#[must_use]
pub fn render(outcome: &Outcome, replay: &str, gaps: &[Gap], histories: &Histories<'_>) -> String {
    page::render(outcome, replay, gaps, histories)
}
