//! The result of a run, which is stored as `verdict.json` next to the histories.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use hansa_jepsen_check::checker::Verdict;
use hansa_jepsen_check::checker::availability::{self, Gap};
use hansa_jepsen_check::history::{History, Level, Record, Status};
use hansa_jepsen_check::nemesis::{Layout, Nemesis};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::strikes::InjectedFaults;
use super::{Cell, Options};

/// The largest latency that the histograms record, in microseconds.
const LATENCY_MAX_US: u64 = 60_000_000;

/// The name of the file.
pub const VERDICT: &str = "verdict.json";

/// The number of gaps to keep per round. The longest are kept.
pub const GAPS_KEPT: usize = 8;

/// The minimum number of attempts before a lack of successes counts as a finding.
const FLOOR_ATTEMPTS: u64 = 30;

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The property.
    pub property: String,
    /// The observed behavior, and the guarantee that it violates.
    pub explanation: String,
    /// The history lines that prove the violation, numbered from 1.
    pub lines: Vec<usize>,
}

impl Finding {
    pub(super) fn new(property: &str, explanation: String) -> Finding {
        Finding {
            property: property.to_owned(),
            explanation,
            lines: Vec::new(),
        }
    }
}

/// Statistics for one kind of operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// `LEVEL read` or `LEVEL write`.
    pub kind: String,
    /// The number of successful operations.
    pub ok: u64,
    /// The number of operations that were rejected and not applied.
    pub failed: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The median latency of the successful operations, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of the same latencies.
    pub p99_us: u64,
}

/// One round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    /// Its number in the run, from 0.
    pub number: u32,
    /// The round's workload, levels and faults.
    pub cell: Cell,
    /// The number of regions and of nodes per region.
    pub layout: Layout,
    /// The duration of the load, in milliseconds.
    #[serde(default)]
    pub load_ms: u64,
    /// How often each kind of fault was injected and took effect.
    pub strikes: BTreeMap<Nemesis, u64>,
    /// How often each kind of fault was injected without effect, for example because the process was already dead or a
    /// power cut found no unsynced data.
    #[serde(default)]
    pub vain: BTreeMap<Nemesis, u64>,
    /// The kinds of fault that this machine or engine does not support, each with its missing prerequisite.
    pub not_here: BTreeMap<Nemesis, String>,
    /// The time from healing until the replicas were idle and equal, or `None` if they never were.
    pub settled_ms: Option<u64>,
    /// Client operations, by kind.
    pub figures: Vec<Figures>,
    /// The longest periods in which a level was required to be available but served no request. At most [`GAPS_KEPT`].
    pub gaps: Vec<Gap>,
    /// Properties that were proved to hold.
    pub held: Vec<String>,
    /// The failed checks, including undecided properties.
    pub findings: Vec<Finding>,
}

impl Round {
    pub(super) fn new(number: u32, cell: &Cell, layout: Layout, struck: &InjectedFaults) -> Round {
        let failed = struck.failed.iter();
        Round {
            number,
            cell: cell.clone(),
            layout,
            load_ms: 0,
            strikes: struck.strikes.clone(),
            vain: struck.vain.clone(),
            not_here: struck.not_here.clone(),
            settled_ms: None,
            figures: Vec::new(),
            gaps: Vec::new(),
            held: Vec::new(),
            findings: failed
                .map(|why| Finding::new("harness", why.clone()))
                .collect(),
        }
    }

    /// Adds findings for processes that exited unexpectedly or incorrectly.
    pub(super) fn ended(&mut self, wrong: Vec<String>) {
        let found = wrong.into_iter();
        self.findings
            .extend(found.map(|what| Finding::new("process_ended", what)));
    }

    /// Returns whether the round has no findings.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty()
    }

    /// The name of its history's file.
    #[must_use]
    pub fn history_name(&self) -> String {
        format!("history-{:04}.jsonl", self.number)
    }

    pub(super) fn judged(&mut self, history: &History, verdicts: Vec<(&'static str, Verdict)>) {
        self.figures = figures(&history.records);
        self.findings.extend(idle(&self.figures));
        self.gaps = availability::gaps(history);
        self.gaps.sort_by_key(|gap| Reverse(gap.length_ns()));
        self.gaps.truncate(GAPS_KEPT);
        for (property, verdict) in verdicts {
            match verdict {
                Verdict::Ok => self.held.push(property.to_owned()),
                Verdict::Violation(violation) => self.findings.push(Finding {
                    property: property.to_owned(),
                    explanation: violation.explanation,
                    lines: violation.operations.iter().map(|it| it + 1).collect(),
                }),
                Verdict::Unknown { why } => {
                    let why = format!("undecided, which counts as wrong: {why}");
                    self.findings.push(Finding::new(property, why));
                }
            }
        }
    }
}

/// Reports the kinds of operation that never succeeded despite many attempts. Without this check, a cluster that
/// rejects everything would pass.
fn idle(figures: &[Figures]) -> Vec<Finding> {
    let asked = |it: &Figures| it.ok + it.failed + it.unknown;
    let never = figures
        .iter()
        .filter(|it| it.ok == 0 && asked(it) >= FLOOR_ATTEMPTS);
    never
        .map(|it| {
            Finding::new(
                "floor",
                format!("no {} of {} succeeded", it.kind, asked(it)),
            )
        })
        .collect()
}

/// Figures of all client operations, by level and by whether they write.
fn figures(records: &[Record]) -> Vec<Figures> {
    let mut kinds: BTreeMap<(Level, bool), (Figures, Vec<u64>)> = BTreeMap::new();
    for record in records.iter().filter(|record| record.op.is_client()) {
        let Some(level) = record.level else { continue };
        let kind = kinds.entry((level, record.op.is_write())).or_default();
        let end = record.complete_ns.unwrap_or(record.invoke_ns);
        match record.status {
            Status::Ok => {
                kind.0.ok += 1;
                kind.1.push((end - record.invoke_ns.min(end)) / 1000);
            }
            // A failed condition counts as a served request.
            Status::Fail if record.is_refused() => kind.0.ok += 1,
            Status::Fail => kind.0.failed += 1,
            Status::Info => kind.0.unknown += 1,
        }
    }
    let named = kinds.into_iter().map(|((level, writes), (mut it, took))| {
        let does = if writes { "write" } else { "read" };
        it.kind = format!("{level:?} {does}").to_lowercase();
        (it.p50_us, it.p99_us) = percentiles(&took);
        it
    });
    named.collect()
}

fn percentiles(took_us: &[u64]) -> (u64, u64) {
    let Ok(mut histogram) = Histogram::<u64>::new_with_max(LATENCY_MAX_US, 3) else {
        // The bounds are constants that the crate accepts.
        return (0, 0);
    };
    for us in took_us {
        histogram.saturating_record(*us);
    }
    (
        histogram.value_at_quantile(0.5),
        histogram.value_at_quantile(0.99),
    )
}

/// A whole run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The command-line options by name, except the duration and the output directory.
    #[serde(default)]
    pub asked: BTreeMap<String, String>,
    /// How long it took, seconds.
    pub seconds: f64,
    /// The target number of rounds, or 0 for no target.
    #[serde(default)]
    pub wanted: u32,
    /// Its rounds.
    pub rounds: Vec<Round>,
    /// How often rare paths were taken.
    pub probes: BTreeMap<String, u64>,
    /// Always empty, because every kind of fault is applicable. Kept for programs that read `verdict.json`.
    pub not_applicable: BTreeMap<Nemesis, String>,
}

impl Outcome {
    pub(super) fn new(options: &Options) -> Outcome {
        if let Some(done) = &options.done {
            return Outcome {
                wanted: done.wanted + options.rounds,
                ..done.clone()
            };
        }
        Outcome {
            seed: options.seed,
            asked: options.asked.clone(),
            seconds: 0.0,
            wanted: options.rounds,
            rounds: Vec::new(),
            probes: BTreeMap::new(),
            not_applicable: BTreeMap::new(),
        }
    }

    /// Checks that a run with these options may resume this run. With different options, the verdict would claim
    /// results for configurations that were not tested.
    ///
    /// # Errors
    /// Names every option that differs, and both values.
    pub fn is_continued_by(&self, asked: &BTreeMap<String, String>) -> anyhow::Result<()> {
        let said = |of: &BTreeMap<String, String>, name: &str| match of.get(name) {
            Some(value) if value.is_empty() => "given".to_owned(),
            Some(value) => format!("`{value}`"),
            None => "not given".to_owned(),
        };
        let names: BTreeSet<&String> = self.asked.keys().chain(asked.keys()).collect();
        let differ = names
            .into_iter()
            .filter(|it| self.asked.get(*it) != asked.get(*it));
        let lines = differ.map(|name| {
            let (before, now) = (said(&self.asked, name), said(asked, name));
            format!("--{name} was {before} but is {now}")
        });
        let lines: Vec<String> = lines.collect();
        anyhow::ensure!(
            lines.is_empty(),
            "--resume requires the options that the run started with: {}; use the same options, or choose \
             another directory with --out",
            lines.join(", ")
        );
        Ok(())
    }

    pub(super) fn probes(&mut self, probes: BTreeMap<String, u64>) {
        for (name, count) in probes {
            *self.probes.entry(name).or_default() += count;
        }
    }

    pub(super) fn add(&mut self, round: Round) {
        self.rounds.push(round);
    }

    /// Returns whether the run has at least one round and all its rounds are clean.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        !self.rounds.is_empty() && self.rounds.iter().all(Round::is_clean)
    }

    /// Returns the kinds of fault that this machine does not support, with the reasons.
    #[must_use]
    pub fn not_here(&self) -> BTreeMap<Nemesis, String> {
        let all = self.rounds.iter().flat_map(|round| &round.not_here);
        all.map(|(kind, why)| (*kind, why.clone())).collect()
    }

    /// The longest gap of each level, over all rounds.
    #[must_use]
    pub fn longest_gaps(&self) -> Vec<(u32, &Gap)> {
        let all = self.rounds.iter();
        let all = all.flat_map(|round| round.gaps.iter().map(|gap| (round.number, gap)));
        let mut longest: BTreeMap<Level, (u32, &Gap)> = BTreeMap::new();
        for (round, gap) in all {
            let known = longest.entry(gap.level).or_insert((round, gap));
            if gap.length_ns() > known.1.length_ns() {
                *known = (round, gap);
            }
        }
        longest.into_values().collect()
    }

    /// Returns the numbers of successful, rejected and unknown client operations.
    #[must_use]
    pub fn operations(&self) -> (u64, u64, u64) {
        let all = self.rounds.iter().flat_map(|round| &round.figures);
        all.fold((0, 0, 0), |(ok, failed, unknown), it| {
            (ok + it.ok, failed + it.failed, unknown + it.unknown)
        })
    }

    /// Reads `verdict.json` of an earlier run from a folder; `None` when there is none.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed.
    pub fn read(folder: &Path) -> anyhow::Result<Option<Outcome>> {
        let path = folder.join(VERDICT);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        let outcome = serde_json::from_slice(&text);
        outcome
            .map(Some)
            .with_context(|| format!("{} is not a verdict file", path.display()))
    }

    /// Writes `verdict.json` into a folder.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn write(&self, folder: &Path) -> anyhow::Result<()> {
        let path = folder.join(VERDICT);
        let text = serde_json::to_string_pretty(self)?;
        let failed = || format!("cannot write {}", path.display());
        // Replace the file atomically, because an interrupted run resumes from it.
        let fresh = folder.join("verdict.json.new");
        fs::write(&fresh, text).with_context(failed)?;
        fs::rename(&fresh, &path).with_context(failed)
    }
}
