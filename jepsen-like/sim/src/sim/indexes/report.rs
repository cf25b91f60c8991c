//! The events of runs with indexes. A core that rejects every query would pass the safety checks, so events are counted.

use std::collections::BTreeMap;
use std::fmt;

use hansa_consistency::request::{Level, Receipt};

use super::history::Call;
use super::query::{Page, Query};

/// The number of runs from which the counts must reach their minimums. Faults can dominate fewer runs.
const JUDGED_FROM_RUNS: u64 = 20;

/// An event that is counted. `EVENTS` describes each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "`EVENTS` describes each variant")]
pub enum Count {
    Run,
    Finished,
    Written,
    EventualPage,
    BoundedPage,
    SessionPage,
    StrongPage,
    IndexPageWithRows,
    MergedPage,
    StrongPageWithReads,
    Cleared,
    IndexBuilding,
    Failed,
    VersionChecked,
    OmissionChecked,
    OmissionCovered,
    Damaged,
}

/// Each event, its description, and its minimum in 100 runs of any shape.
const EVENTS: [(Count, &str, u64); 17] = [
    (Count::Run, "runs", 0),
    (Count::Finished, "runs with final comparisons", 50),
    (Count::Written, "writes", 100),
    (Count::EventualPage, "eventual pages", 100),
    (Count::BoundedPage, "bounded pages", 20),
    (Count::SessionPage, "session pages", 100),
    (Count::StrongPage, "strong pages", 100),
    (Count::IndexPageWithRows, "index pages with rows", 100),
    (Count::MergedPage, "weaker pages from several nodes", 0),
    (
        Count::StrongPageWithReads,
        "strong pages that needed reads or retries",
        20,
    ),
    (Count::Cleared, "strong clears", 0),
    (Count::IndexBuilding, "INDEX_BUILDING errors", 0),
    (Count::Failed, "other errors and timeouts", 0),
    (Count::VersionChecked, "checked versions", 100),
    (Count::OmissionChecked, "checked omissions", 20),
    (Count::OmissionCovered, "omissions in tokens", 100),
    (Count::Damaged, "damaged records", 0),
];

/// The events of one or more runs.
#[derive(Debug, Default)]
pub struct Counts(BTreeMap<Count, u64>);

impl Counts {
    pub(super) fn add(&mut self, event: Count) {
        *self.0.entry(event).or_default() += 1;
    }

    pub(super) fn add_page(&mut self, call: &Call, query: &Query, page: &Page, receipt: &Receipt) {
        self.add(match call.level {
            Level::Eventual if call.max_staleness.is_some() => Count::BoundedPage,
            Level::Eventual => Count::EventualPage,
            Level::Session => Count::SessionPage,
            Level::Strong => Count::StrongPage,
        });
        if query.is_indexed() && !page.rows.is_empty() {
            self.add(Count::IndexPageWithRows);
        }
        // The receipt of a strong page names all voters, so it does not show the parts.
        match call.level {
            Level::Strong if receipt.wan_round_trips > 1 => self.add(Count::StrongPageWithReads),
            Level::Eventual | Level::Session if receipt.replicas.len() > 1 => {
                self.add(Count::MergedPage);
            }
            _ => {}
        }
    }

    /// Returns one count.
    pub fn get(&self, event: Count) -> u64 {
        self.0.get(&event).copied().unwrap_or(0)
    }

    /// Adds the counts of other runs.
    pub fn merge(&mut self, other: &Counts) {
        for (event, count) in &other.0 {
            *self.0.entry(*event).or_default() += count;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Describes the events that were too rare.
    pub(crate) fn shortfalls(&self) -> Vec<String> {
        let runs = self.get(Count::Run);
        let rare = EVENTS.iter().filter(|(event, _, least)| {
            runs >= JUDGED_FROM_RUNS && self.get(*event) * 100 < least * runs
        });
        rare.map(|(event, name, _)| {
            format!(
                "{runs} runs with indexes had only {} {name}",
                self.get(*event)
            )
        })
        .collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = EVENTS.map(|(event, name, _)| format!("{} {name}", self.get(event)));
        f.write_str(&counts.join(", "))
    }
}
