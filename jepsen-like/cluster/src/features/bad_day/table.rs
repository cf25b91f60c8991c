//! Compares the results of the cases with the expected failures, and prints them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::path::Path;

use hansa_consistency::availability::Feature;

use super::case::Case;
use super::expected::{self, EXPECTED, Expected};
use crate::features::runner::{Report, Subject};

/// Each feature, with its name on the command line and its description in the manual.
pub(crate) const FEATURES: [(Feature, &str, &str); 24] = [
    (Feature::EventualRead, "eventual-read", "`eventual` reads"),
    (
        Feature::EventualWrite,
        "eventual-write",
        "`eventual` writes",
    ),
    (
        Feature::ReplicatedWrite,
        "ack-regions",
        "Writes with `--ack-regions 1`",
    ),
    (
        Feature::Session,
        "session",
        "`session` requests, also on shared rows",
    ),
    (Feature::BoundedRead, "bounded", "`bounded` reads"),
    (Feature::Regional, "regional", "`regional` requests"),
    (Feature::Strong, "strong", "`strong` requests"),
    (
        Feature::StrongInSession,
        "strong-in-session",
        "`strong` requests and transactions in a session",
    ),
    (Feature::Lock, "lock", "Locks"),
    (Feature::Transaction, "transaction", "Transactions"),
    (
        Feature::IndexQuery,
        "index-query",
        "`eventual` index queries",
    ),
    (
        Feature::UniqueWrite,
        "unique-write",
        "Writes under a unique index",
    ),
    (Feature::Stream, "stream", "`eventual` change streams"),
    (
        Feature::StableStream,
        "stable-stream",
        "`stable` change streams",
    ),
    (Feature::Consumer, "consumer", "Consumers"),
    (Feature::Sink, "sink", "Webhook and Kafka sinks"),
    (Feature::ContinuousBackup, "backup", "Continuous backups"),
    (Feature::TableRead, "table-read", "DynamoDB: ordinary reads"),
    (
        Feature::TableWrite,
        "table-write",
        "DynamoDB: writes, consistent reads and transactions",
    ),
    (Feature::TableStream, "table-stream", "DynamoDB: streams"),
    (
        Feature::TableExpiry,
        "table-expiry",
        "DynamoDB: time to live",
    ),
    (Feature::SiteRequest, "site", "Requests at an edge site"),
    (Feature::SiteLink, "site-link", "Downloads of an edge site"),
    (
        Feature::SiteUpload,
        "site-upload",
        "Uploads of an edge site",
    ),
];

/// The longest part of a finding that the line of an expected failure shows.
const EVIDENCE_CHARS: usize = 240;

fn name(subject: Subject) -> String {
    match subject {
        Subject::Check(name) => format!("check: {name}"),
        Subject::Feature(feature) => {
            let known = FEATURES.iter().find(|it| it.0 == feature);
            known.map_or_else(|| format!("{feature:?}"), |it| it.1.to_owned())
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cell {
    Passed,
    /// The cell has failed, and the entry at this position explains it.
    Expected(usize),
    Failed,
    /// The cell has passed, although the entry at this position says that it must fail.
    Fixed(usize),
}

pub(super) struct Table {
    expected: &'static [Expected],
    /// A cell is missing if its rule did not hold, or its check did not run.
    cases: Vec<(Case, BTreeMap<Subject, Cell>)>,
}

impl Default for Table {
    fn default() -> Table {
        Table {
            expected: EXPECTED,
            cases: Vec::new(),
        }
    }
}

impl Table {
    /// Adds the results of a case, whose logs are in `folder`. Returns the lines to print.
    pub(super) fn add(
        &mut self,
        case: &Case,
        report: Report,
        seconds: f64,
        folder: &Path,
    ) -> String {
        let mut cells = BTreeMap::from_iter(report.checked.iter().map(|it| (*it, Cell::Passed)));
        let mut lines = String::new();
        for finding in &report.findings {
            let entry = expected::find(
                self.expected,
                case,
                finding.subject,
                finding.is_during_fault,
            );
            let cell = cells.entry(finding.subject).or_insert(Cell::Passed);
            let is_first = *cell == Cell::Passed;
            if is_first || entry.is_none() {
                *cell = entry.map_or(Cell::Failed, Cell::Expected);
            }
            let (name, evidence) = (name(finding.subject), &finding.evidence);
            // Writing to a String does not fail, here and below.
            let _ = match entry {
                Some(_) if !is_first => Ok(()),
                Some(entry) => writeln!(
                    lines,
                    "  expected ({}) {name}: {:.EVIDENCE_CHARS$}",
                    entry + 1,
                    evidence.replace('\n', " ")
                ),
                None => writeln!(lines, "  FAILED {name}: {evidence}"),
            };
        }
        for (position, entry) in self.expected.iter().enumerate() {
            let subject = entry.features.first().map(|it| Subject::Feature(*it));
            if entry.certain_with.iter().any(|it| case.has(*it))
                && !case.is_pair()
                && entry.occurs_in(case)
                && let Some(subject) = subject
                && let Some(cell @ Cell::Passed) = cells.get_mut(&subject)
            {
                *cell = Cell::Fixed(position);
                let _ = writeln!(
                    lines,
                    "  FIXED {}: remove it from expected failure {}",
                    name(subject),
                    position + 1
                );
            }
        }
        let verdict = if has_passed(&cells) { "ok" } else { "FAILED" };
        if !has_passed(&cells) {
            let _ = writeln!(
                lines,
                "  logs in {}; to replay, pass {case} --replace",
                folder.display()
            );
        }
        self.cases.push((case.clone(), cells));
        format!("{verdict} {seconds:>6.1} s  {case}\n{lines}")
    }

    pub(super) fn has_passed(&self) -> bool {
        self.cases.iter().all(|it| has_passed(&it.1))
    }
}

fn has_passed(cells: &BTreeMap<Subject, Cell>) -> bool {
    cells
        .values()
        .all(|it| matches!(it, Cell::Passed | Cell::Expected(_)))
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subjects = BTreeSet::from_iter(self.cases.iter().flat_map(|it| it.1.keys().copied()));
        let mut entries = BTreeSet::new();
        for cases in self.cases.chunk_by(|a, b| a.0.replicas == b.0.replicas) {
            writeln!(f, "replicas = {}", cases[0].0.replicas)?;
            for (column, (case, _)) in cases.iter().enumerate() {
                writeln!(f, "{:24}{}{}", "", "|    ".repeat(column), case.conditions)?;
            }
            for subject in &subjects {
                let mut line = format!("{:24}", name(*subject));
                for (_, cells) in cases {
                    let text = match cells.get(subject) {
                        None => "-".to_owned(),
                        Some(Cell::Passed) => "ok".to_owned(),
                        Some(Cell::Failed) => "FAIL".to_owned(),
                        Some(Cell::Fixed(_)) => "FIX".to_owned(),
                        Some(Cell::Expected(entry)) => {
                            entries.insert(*entry);
                            format!("({})", entry + 1)
                        }
                    };
                    write!(line, "{text:5}")?;
                }
                writeln!(f, "{}", line.trim_end())?;
            }
            writeln!(f)?;
        }
        writeln!(
            f,
            "-    The feature is impossible in this case, or an earlier failure has prevented the check."
        )?;
        for entry in entries {
            writeln!(
                f,
                "{:5}Expected: {}",
                format!("({})", entry + 1),
                self.expected[entry].cause
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::bad_day::case::{Condition, Conditions};
    use crate::features::runner::Finding;

    const LIST: &[Expected] = &[Expected {
        features: &[Feature::Session],
        checks: &[],
        cases: &[(&[1], &[Condition::NodeDown])],
        is_lasting: false,
        certain_with: &[Condition::NodeDown],
        cause: "Tokens are too coarse.",
    }];

    /// Returns the table of one case in which sessions and locks had to work.
    fn table(replicas: usize, conditions: &str, stalled: Option<Feature>) -> Table {
        let mut report = Report::default();
        report
            .checked
            .extend([Feature::Session, Feature::Lock].map(Subject::Feature));
        report.findings.extend(stalled.map(|it| Finding {
            subject: Subject::Feature(it),
            is_during_fault: true,
            evidence: String::new(),
        }));
        let (conditions, cases) = (Conditions::parse(conditions).unwrap(), Vec::new());
        let mut table = Table {
            expected: LIST,
            cases,
        };
        table.add(
            &Case {
                replicas,
                conditions,
            },
            report,
            0.0,
            Path::new("logs"),
        );
        table
    }

    #[test]
    fn table_passes_only_if_the_results_agree_with_the_expected_failures() {
        let (session, lock) = (Some(Feature::Session), Some(Feature::Lock));
        for (replicas, conditions, stalled, passes) in [
            (1, "node-down", session, true),
            (1, "node-down+slow-link@2", session, true),
            (1, "node-down+slow-link@2", None, true),
            (3, "node-down", None, true),
            (1, "node-down", None, false),
            (1, "node-down+slow-link", lock, false),
            (3, "node-down", session, false),
            (1, "zone-down", session, false),
        ] {
            let table = table(replicas, conditions, stalled);
            assert_eq!(table.has_passed(), passes, "{table}");
        }
    }

    #[test]
    fn expected_stall_does_not_excuse_a_failure_to_recover() {
        let conditions = Conditions::parse("node-down").unwrap();
        let case = Case {
            replicas: 1,
            conditions,
        };
        let find = |is_during_fault| {
            expected::find(
                LIST,
                &case,
                Subject::Feature(Feature::Session),
                is_during_fault,
            )
        };
        assert_eq!([true, false].map(find), [Some(0), None]);
    }

    #[test]
    fn table_shows_each_cell_and_the_causes() {
        let text = table(1, "node-down", Some(Feature::Session)).to_string();
        assert!(
            text.contains("session                 (1)\nlock                    ok\n"),
            "{text}"
        );
        assert!(
            text.ends_with("(1)  Expected: Tokens are too coarse.\n"),
            "{text}"
        );
    }
}
