//! Checks the history of a run with queues: Q1 to Q6, and Q10.
//!
//! An etag starts with a *stamp*, and the stamps order the versions of a row. The checker knows the versions in replies and in log entries.
//! It lacks a version only if its writer got no reply and the same ballot overwrote it. The strong versions then have a gap.
//!
//! A version is *confirmed* if it is a strong write, a strong operation has shown it, or it was logged as chosen. Every later write builds on
//! a confirmed version. Any other version is a weak write, which a strong write may or may not have absorbed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::record::Change;
use hansa_consistency::transaction::{Condition, Observed, Write};
use hansa_consistency::version::{Ballot, STAMP_BYTES, Stamp};

use crate::sim::node::EPOCH_MS;
use crate::sim::rare::{Case, Counts};
use crate::sim::transactions::options::meets;

/// The most that a node's clock differs from the true time, including the lead after restarts, in milliseconds.
const CLOCK_ERROR_MS: u64 = 3_000;
/// The number of steps that can take effect within one microsecond.
const STEPS_PER_US: u64 = 1 << 20;

/// The result of a strong operation on one row.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    /// A get, a scan or a transaction has found this version, with its expiry.
    Read(Observed),
    /// A transaction has found the version with this etag.
    Version(Bytes),
    /// A touch or a scan has found no value.
    Absent,
    Touch {
        etag: Bytes,
        expires_at: Hlc,
        ttl: Duration,
    },
    /// A condition has failed on the version with this etag.
    Failure(Bytes, Condition),
    Write {
        etag: Bytes,
        write: Write,
        conditions: Vec<Condition>,
    },
}

impl Effect {
    pub(super) fn etag(&self) -> Option<&Bytes> {
        match self {
            Effect::Read(Observed { etag, .. })
            | Effect::Version(etag)
            | Effect::Touch { etag, .. }
            | Effect::Failure(etag, _)
            | Effect::Write { etag, .. } => Some(etag),
            Effect::Absent => None,
        }
    }

    /// The expiry of the value that the operation has found.
    fn expiry(&self) -> Option<Hlc> {
        match self {
            Effect::Read(read) => read.value.is_some().then_some(read.expires_at),
            Effect::Touch { expires_at, .. } => Some(*expires_at),
            _ => None,
        }
    }
}

/// A strong operation or a transaction, which takes effect at one moment between its first call and its reply.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) request: usize,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    pub(super) effects: Vec<(Row, Effect)>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) steps: Vec<Step>,
    /// The values that requests of any level have read.
    pub(super) shown: Vec<(usize, Row, Observed)>,
    /// The strong writes that may have made a version, and are not in `steps`.
    pub(super) unknown_writes: Vec<(Row, Write)>,
    /// The weak writes that were not rejected.
    pub(super) weak_writes: Vec<(Row, Write)>,
    /// The version in each chosen intent, and a time by which that intent was chosen, in microseconds.
    pub(super) locks: Vec<(Row, Bytes, u64)>,
    /// The rows that can skip strong versions.
    pub(super) rows_with_gaps: BTreeSet<Row>,
    /// The versions in log entries, and whether each was logged as chosen.
    logged: Vec<(Row, Observed, bool)>,
}

/// An etag without the suffix of an expired value. The stamp of a row that was never written is empty.
pub(super) fn stamp_of(etag: &Bytes) -> Bytes {
    etag.slice(..etag.len().min(STAMP_BYTES))
}

fn strong_version(stamp: &[u8]) -> u32 {
    Stamp::version_and_time(stamp).map_or(0, |it| it.0)
}

fn is_strong(stamp: &[u8]) -> bool {
    Stamp::of_chosen(stamp).is_some()
}

/// Whether a version can have this expiry if its write has not kept an expiry. A touch can have extended it.
fn fits_own_ttl(stamp: &[u8], write: &Write, expiry: Hlc) -> bool {
    let written = Stamp::version_and_time(stamp).map_or(Hlc::ZERO, |it| it.1);
    match write.ttl {
        Some(ttl) => expiry >= written.plus_ms(ttl.as_millis() as u64),
        None => expiry == Hlc::ZERO,
    }
}

/// What is known about one version.
#[derive(Debug, Default)]
struct Version {
    /// `Some(None)` for a delete.
    value: Option<Option<Bytes>>,
    /// The earliest expiry in any reply or entry.
    expiry: Option<Hlc>,
    /// The latest expiry that a strong operation has returned.
    confirmed_expiry: Hlc,
    is_confirmed: bool,
    writer: Option<usize>,
}

impl Version {
    fn may_be_absent(&self, by_us: u64) -> bool {
        let is_due =
            |it: Hlc| it != Hlc::ZERO && it.ms() <= EPOCH_MS + by_us / 1000 + CLOCK_ERROR_MS;
        !matches!(self.value, Some(Some(_))) || self.expiry.is_none_or(is_due)
    }

    fn may_meet(&self, stamp: &Bytes, condition: &Condition, by_us: u64) -> bool {
        match (condition, &self.value) {
            (Condition::Etag(etag), _) => {
                stamp_of(etag) == *stamp && (etag == stamp || self.may_be_absent(by_us))
            }
            (Condition::Found(false), _) => self.may_be_absent(by_us),
            (_, None) => true,
            (_, Some(value)) => {
                let found = Observed {
                    value: value.clone(),
                    ..Observed::default()
                };
                meets(&found, condition)
            }
        }
    }
}

/// The check of one row.
struct RowCheck<'a> {
    history: &'a History,
    row: &'a Row,
    effects: Vec<(&'a Step, &'a Effect)>,
    /// By stamp.
    versions: BTreeMap<Bytes, Version>,
    unknown_writes: Vec<&'a Write>,
    /// Each problem, with the requests that show it.
    problems: &'a mut Vec<(String, Vec<usize>)>,
}

impl History {
    /// Notes a change in a log entry.
    pub(super) fn note_logged(&mut self, Change { row, state, chosen }: &Change) {
        let version = Observed {
            value: state.bytes().cloned(),
            etag: state.etag(),
            expires_at: state.expires_at(),
        };
        self.logged
            .push((row.clone(), version, *chosen != Ballot::ZERO));
    }

    /// Whether a step has the version that a request has written to a row.
    pub(super) fn has_write(&self, request: usize, row: &Row) -> bool {
        let own = self.steps.iter().filter(|it| it.request == request);
        own.flat_map(|it| &it.effects)
            .any(|it| it.0 == *row && matches!(it.1, Effect::Write { .. }))
    }

    /// Returns the violations. `describe` describes a request.
    pub(super) fn check(
        &self,
        describe: &dyn Fn(usize) -> String,
        counts: &mut Counts,
    ) -> Vec<String> {
        let mut problems = Vec::from_iter(self.check_order());
        let rows: BTreeSet<&Row> = self
            .steps
            .iter()
            .flat_map(|it| &it.effects)
            .map(|it| &it.0)
            .collect();
        for row in rows {
            let of_step = |step| Step::effects_on(step, row);
            let unknown = self.unknown_writes.iter().filter(|it| it.0 == *row);
            let mut check = RowCheck {
                history: self,
                row,
                effects: self.steps.iter().flat_map(of_step).collect(),
                versions: BTreeMap::new(),
                unknown_writes: unknown.map(|it| &it.1).collect(),
                problems: &mut problems,
            };
            check.collect_versions();
            check.check_writers(counts);
            check.check_effects(counts);
            check.check_locks();
        }
        let render = |(problem, requests): (String, Vec<usize>)| {
            let lines = [problem]
                .into_iter()
                .chain(requests.into_iter().map(describe));
            lines.collect::<Vec<_>>().join("\n")
        };
        problems.into_iter().take(3).map(render).collect()
    }

    /// Checks Q1. Each step gets the earliest moment that is after its first call, and after the steps that precede it on any row.
    fn check_order(&self) -> Option<(String, Vec<usize>)> {
        // The write of a version precedes the steps that find it.
        let mut places: BTreeMap<&Row, BTreeMap<(Bytes, bool), Vec<usize>>> = BTreeMap::new();
        for (at, step) in self.steps.iter().enumerate() {
            for (row, effect) in &step.effects {
                if let Some(etag) = effect.etag() {
                    let place = (stamp_of(etag), !matches!(effect, Effect::Write { .. }));
                    places
                        .entry(row)
                        .or_default()
                        .entry(place)
                        .or_default()
                        .push(at);
                }
            }
        }
        let mut moments: Vec<u64> = self
            .steps
            .iter()
            .map(|it| it.began_us * STEPS_PER_US)
            .collect();
        let mut last_moved = None;
        // A pass follows each order along one row, so without a cycle only a step with several rows needs another pass.
        for _ in 0..self.steps.iter().filter(|it| it.effects.len() > 1).count() + 2 {
            last_moved = None;
            for of_row in places.values() {
                let mut before: Option<usize> = None;
                for steps in of_row.values() {
                    for &at in steps {
                        let Some(earlier) = before.filter(|it| moments[*it] >= moments[at]) else {
                            continue;
                        };
                        moments[at] = moments[earlier] + 1;
                        last_moved = Some((earlier, at));
                        if moments[at] / STEPS_PER_US > self.steps[at].ended_us {
                            return Some(self.misordered(
                                "a step ended before an earlier step could take effect",
                                earlier,
                                at,
                            ));
                        }
                    }
                    before = steps.iter().copied().max_by_key(|it| moments[*it]);
                }
            }
            last_moved?;
        }
        last_moved.map(|(earlier, at)| {
            self.misordered("the orders of the rows form a cycle", earlier, at)
        })
    }

    fn misordered(&self, problem: &str, earlier: usize, later: usize) -> (String, Vec<usize>) {
        let (earlier, later) = (&self.steps[earlier], &self.steps[later]);
        let text = format!("Q1: {problem}\nearlier: {earlier:?}\nlater: {later:?}");
        (text, vec![earlier.request, later.request])
    }
}

impl Step {
    fn effects_on<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = (&'a Step, &'a Effect)> {
        let effects = self.effects.iter().filter(move |it| it.0 == *row);
        effects.map(move |it| (self, &it.1))
    }
}

impl RowCheck<'_> {
    fn report(&mut self, problem: String, requests: Vec<usize>) {
        self.problems
            .push((format!("{problem}\nrow: {:?}", self.row), requests));
    }

    fn version(&mut self, etag: &Bytes) -> &mut Version {
        let stamp = stamp_of(etag);
        let is_confirmed = stamp.is_empty() || is_strong(&stamp);
        let version = self.versions.entry(stamp).or_default();
        version.is_confirmed |= is_confirmed;
        version
    }

    /// Records the value of a version, and its expiry if that is known (Q2).
    fn learn(
        &mut self,
        etag: &Bytes,
        value: &Option<Bytes>,
        expiry: Option<Hlc>,
        request: Option<usize>,
    ) {
        // An expired version does not show its value.
        if etag.len() > STAMP_BYTES && value.is_none() {
            return;
        }
        let version = self.version(etag);
        version.expiry = version.expiry.into_iter().chain(expiry).min();
        let known = version.value.get_or_insert_with(|| value.clone()).clone();
        if known != *value || etag.len() > STAMP_BYTES {
            let problem =
                format!("Q2: version {etag:x} has the value {value:?}, and elsewhere {known:?}");
            self.report(problem, Vec::from_iter(request));
        }
    }

    fn collect_versions(&mut self) {
        let (history, row) = (self.history, self.row);
        self.learn(&Bytes::new(), &None, None, None);
        for (_, it, is_chosen) in history.logged.iter().filter(|it| it.0 == *row) {
            self.version(&it.etag).is_confirmed |= is_chosen;
            self.learn(&it.etag, &it.value, Some(it.expires_at), None);
        }
        for (request, _, it) in history.shown.iter().filter(|it| it.1 == *row) {
            self.learn(&it.etag, &it.value, None, Some(*request));
        }
        for (step, effect) in self.effects.clone() {
            let Some(etag) = effect.etag() else {
                continue;
            };
            let version = self.version(etag);
            version.is_confirmed = true;
            if let Some(expiry) = effect.expiry() {
                version.confirmed_expiry = version.confirmed_expiry.max(expiry);
            }
            if let Effect::Write { write, .. } = effect {
                if let Some(other) = version.writer.replace(step.request) {
                    self.report(
                        format!("Q2: two requests wrote version {etag:x}"),
                        vec![other, step.request],
                    );
                }
                // Most versions are overwritten under their own ballot, so only the request shows their expiry.
                let written = Stamp::version_and_time(etag).map_or(Hlc::ZERO, |it| it.1);
                let own = write
                    .ttl
                    .map_or(Hlc::ZERO, |it| written.plus_ms(it.as_millis() as u64));
                let known = self.version(etag).expiry.filter(|_| write.value.is_some());
                if !write.keeps_ttl && known.is_some_and(|it| !fits_own_ttl(etag, write, it)) {
                    self.report(
                        format!("Q5: version {etag:x} expires at {known:?}, not at {own:?}"),
                        vec![step.request],
                    );
                }
                self.learn(
                    etag,
                    &write.value,
                    (!write.keeps_ttl).then_some(own),
                    Some(step.request),
                );
            }
        }
    }

    /// Checks that every version has its own writer (Q2, Q3).
    fn check_writers(&mut self, counts: &mut Counts) {
        let mut unused = self.unknown_writes.clone();
        let weak_writes = self
            .history
            .weak_writes
            .iter()
            .filter(|it| it.0 == *self.row);
        let weak_values: BTreeSet<&Option<Bytes>> = weak_writes.map(|it| &it.1.value).collect();
        let (mut problems, mut highest, mut unexplained) = (Vec::new(), 0, 0);
        for (stamp, version) in self.versions.iter().filter(|it| !it.0.is_empty()) {
            let has_writer = if is_strong(stamp) {
                match strong_version(stamp).checked_sub(highest + 1) {
                    Some(gap) => unexplained += gap as usize,
                    None => problems.push(format!(
                        "Q2: version {stamp:x} repeats the strong version {highest}"
                    )),
                }
                highest = strong_version(stamp);
                match (version.writer, &version.value) {
                    (Some(_), _) => true,
                    (None, Some(value)) => {
                        let at = unused.iter().position(|it| it.value == *value);
                        at.map(|at| unused.swap_remove(at)).is_some()
                    }
                    (None, None) => {
                        unexplained += 1;
                        true
                    }
                }
            } else {
                counts.add_if(Case::AbsorbedWrite, version.is_confirmed);
                version
                    .value
                    .as_ref()
                    .is_some_and(|it| weak_values.contains(it))
            };
            if !has_writer {
                problems.push(format!(
                    "Q3: no request explains version {stamp:x}: {version:?}"
                ));
            }
        }
        if unexplained > unused.len() && !self.history.rows_with_gaps.contains(self.row) {
            let unknown = unused.len();
            problems.push(format!("Q3: {unexplained} strong versions have no writer, but only {unknown} writes have an unknown outcome"));
        }
        for problem in problems {
            self.report(problem, Vec::new());
        }
    }

    fn check_effects(&mut self, counts: &mut Counts) {
        for (step, effect) in self.effects.clone() {
            let problem = match effect {
                Effect::Write {
                    etag,
                    write,
                    conditions,
                } => self.check_write(step, etag, write, conditions, counts),
                Effect::Failure(etag, condition) => self.check_failure(etag, condition),
                Effect::Absent => self.check_absence(step),
                Effect::Touch {
                    etag,
                    expires_at,
                    ttl,
                } => {
                    counts.add_if(Case::Extension, *expires_at != Hlc::ZERO);
                    self.check_touch(step, etag, *expires_at, *ttl)
                }
                Effect::Read(_) | Effect::Version(_) => None,
            };
            if let Some(problem) = problem.or_else(|| self.check_expiry(step, effect)) {
                self.report(format!("{problem}\nstep: {step:?}"), vec![step.request]);
            }
        }
    }

    /// Checks Q10. Q1 notices an ignored lock only if another request has already seen the transaction.
    fn check_locks(&mut self) {
        let (history, row) = (self.history, self.row);
        for (_, etag, locked_us) in history.locks.iter().filter(|it| it.0 == *row) {
            let is_older = |it: &(&Step, &Effect)| {
                it.0.began_us >= *locked_us && it.1.etag().is_some_and(|it| stamp_of(it) < *etag)
            };
            let older = self.effects.iter().copied().find(is_older);
            if let Some((step, _)) = older.filter(|_| self.versions.contains_key(etag)) {
                let problem =
                    format!("Q10: version {etag:x} was locked by {locked_us} us\nstep: {step:?}");
                self.report(problem, vec![step.request]);
            }
        }
    }

    /// Checks that one version can have been the predecessor of a write (Q4, Q5).
    fn check_write(
        &self,
        step: &Step,
        etag: &Bytes,
        write: &Write,
        conditions: &[Condition],
        counts: &mut Counts,
    ) -> Option<String> {
        let mut candidates: Vec<(&Bytes, &Version)> = Vec::new();
        for candidate in self.versions.range(..etag.clone()).rev() {
            candidates.push(candidate);
            if candidate.1.is_confirmed {
                break;
            }
        }
        let Some(&(confirmed, before)) = candidates.last().filter(|_| is_strong(etag)) else {
            return Some("Q2: a strong write has no strong version".to_owned());
        };
        counts.add_if(Case::ConditionalWrite, !conditions.is_empty());
        counts.add_if(
            Case::EqualValues,
            write.value.is_some() && before.value.as_ref() == Some(&write.value),
        );
        let has_gap =
            strong_version(etag) > strong_version(confirmed) + 1 && !self.unknown_writes.is_empty();
        // No client knows the etag of a version in a gap.
        if has_gap && !conditions.iter().any(|it| matches!(it, Condition::Etag(_))) {
            return None;
        }
        let meets_all = |it: &&(&Bytes, &Version)| {
            conditions
                .iter()
                .all(|condition| it.1.may_meet(it.0, condition, step.ended_us))
        };
        let replaced: Vec<&Version> = candidates.iter().filter(meets_all).map(|it| it.1).collect();
        if replaced.is_empty() {
            return Some(format!(
                "Q4: a write has replaced a version that violates its condition: {candidates:?}"
            ));
        }
        let expiry = self
            .versions
            .get(etag)?
            .expiry
            .filter(|_| write.keeps_ttl && write.value.is_some())?;
        counts.add(Case::KeptExpiry);
        let explains = |before: &&Version| {
            let is_kept = match before.expiry {
                _ if before.value == Some(None) => false,
                Some(Hlc::ZERO) => expiry == Hlc::ZERO,
                Some(_) => expiry != Hlc::ZERO && expiry >= before.confirmed_expiry,
                None => expiry >= before.confirmed_expiry,
            };
            is_kept || (before.may_be_absent(step.ended_us) && fits_own_ttl(etag, write, expiry))
        };
        (!replaced.iter().any(explains)).then(|| {
            format!("Q5: the expiry {expiry:?} is not that of a replaced version: {candidates:?}")
        })
    }

    /// Checks Q4.
    fn check_failure(&self, etag: &Bytes, condition: &Condition) -> Option<String> {
        let value = match self.versions.get(&stamp_of(etag))?.value.clone() {
            _ if etag.len() > STAMP_BYTES => None,
            Some(value) => value,
            None if matches!(condition, Condition::Etag(_)) => None,
            None => return None,
        };
        let found = Observed {
            value,
            etag: etag.clone(),
            ..Observed::default()
        };
        meets(&found, condition).then(|| format!("Q4: a condition has failed on {found:?}"))
    }

    /// Checks Q5.
    fn check_touch(
        &self,
        step: &Step,
        etag: &Bytes,
        expires_at: Hlc,
        ttl: Duration,
    ) -> Option<String> {
        let version = self.versions.get(&stamp_of(etag))?;
        let least_ms = EPOCH_MS + step.began_us / 1000 + ttl.as_millis() as u64 - CLOCK_ERROR_MS;
        let is_right = version.value != Some(None)
            && version
                .expiry
                .is_none_or(|it| (it == Hlc::ZERO) == (expires_at == Hlc::ZERO))
            && (expires_at == Hlc::ZERO || expires_at.ms() >= least_ms);
        (!is_right).then(|| format!("Q5: a touch has a wrong result for {version:?}"))
    }

    /// Checks that a version has not expired too early, and that its expiry has not gone back (Q5).
    fn check_expiry(&self, step: &Step, effect: &Effect) -> Option<String> {
        let etag = effect.etag()?;
        let version = self.versions.get(&stamp_of(etag))?;
        if etag.len() > STAMP_BYTES && !version.may_be_absent(step.ended_us) {
            return Some(format!("Q5: {version:?} has expired too early"));
        }
        let expiry = effect
            .expiry()
            .filter(|it| *it < version.confirmed_expiry)?;
        let is_later = |it: &&(&Step, &Effect)| {
            it.0.ended_us < step.began_us
                && it.1.etag() == Some(etag)
                && it.1.expiry() > Some(expiry)
        };
        let (earlier, _) = self.effects.iter().find(is_later)?;
        Some(format!("Q5: an expiry has gone back since {earlier:?}"))
    }

    /// Checks Q6.
    fn check_absence(&self, step: &Step) -> Option<String> {
        let stamps = |is_wanted: &dyn Fn(&Step) -> bool| -> Vec<Bytes> {
            let effects = self.effects.iter().filter(|it| is_wanted(it.0));
            effects.filter_map(|it| it.1.etag()).map(stamp_of).collect()
        };
        let first = stamps(&|it| it.ended_us < step.began_us)
            .into_iter()
            .max()
            .unwrap_or_default();
        let last = stamps(&|it| it.began_us > step.ended_us).into_iter().min();
        let later = self.versions.range(first..);
        let mut possible = later.take_while(|it| last.as_ref().is_none_or(|last| it.0 <= last));
        let may_remove = |it: &&Write| it.value.is_none() || it.ttl.is_some() || it.keeps_ttl;
        let is_possible = possible.any(|it| it.1.may_be_absent(step.ended_us))
            || self.unknown_writes.iter().any(may_remove);
        (!is_possible).then(|| "Q6: the row had a value throughout".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::KeyspaceId;
    use hansa_consistency::version::Tag;

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn row(name: &str) -> Row {
        Row::new(KeyspaceId(0), 1, name.as_bytes(), b"", None).unwrap()
    }

    fn after_days(days: u64) -> Hlc {
        Hlc::from_ms(EPOCH_MS).plus_ms(days * DAY.as_millis() as u64)
    }

    fn etag(strong_version: u32) -> Bytes {
        let stamp = Stamp {
            strong_version,
            hlc: after_days(0),
            tag: Tag::Strong(Ballot::ZERO, 0),
        };
        Bytes::copy_from_slice(&stamp.ordered_bytes())
    }

    fn put_if(version: u32, conditions: Vec<Condition>, keeps_ttl: bool) -> Effect {
        let write = Write {
            value: Some(Bytes::from("a")),
            ttl: Some(DAY),
            keeps_ttl,
        };
        Effect::Write {
            etag: etag(version),
            write,
            conditions,
        }
    }

    fn put(version: u32) -> Effect {
        put_if(version, Vec::new(), false)
    }

    fn found(version: u32, days: u64) -> Observed {
        Observed {
            value: Some(Bytes::from("a")),
            etag: etag(version),
            expires_at: after_days(days),
        }
    }

    fn touch(version: u32, days: u32) -> Effect {
        Effect::Touch {
            etag: etag(version),
            expires_at: after_days(days.into()),
            ttl: DAY * days,
        }
    }

    /// A history in which each effect ends before the next begins.
    fn in_turn(effects: Vec<Effect>) -> History {
        let step = |(request, effect): (usize, Effect)| Step {
            request,
            began_us: 10 * request as u64,
            ended_us: 10 * request as u64 + 5,
            effects: vec![(row("x"), effect)],
        };
        History {
            steps: effects.into_iter().enumerate().map(step).collect(),
            ..History::default()
        }
    }

    fn violated(history: &History) -> String {
        let violations = history.check(&|it| it.to_string(), &mut Counts::default());
        let rules: Vec<&str> = violations
            .iter()
            .filter_map(|it| it.split(':').next())
            .collect();
        rules.join(" ")
    }

    #[test]
    fn checker_names_the_rule_that_a_history_violates() {
        let swap = |version: u32, expected: u32| {
            put_if(version, vec![Condition::Etag(etag(expected))], false)
        };
        let read = |version: u32, days: u64| Effect::Read(found(version, days));
        for (effects, rules) in [
            (vec![put(1), touch(1, 2), read(1, 2), swap(2, 1)], ""),
            (vec![put(1), put(2), read(1, 1)], "Q1"),
            (vec![put(1), put(1)], "Q2"),
            (vec![put(1), put(3)], "Q3"),
            (vec![put(1), put(2), swap(3, 1)], "Q4"),
            (
                vec![
                    put(1),
                    Effect::Failure(etag(1), Condition::Value("a".into())),
                ],
                "Q4",
            ),
            (vec![put(1), touch(1, 2), read(1, 1)], "Q5"),
            (vec![put(1), Effect::Absent], "Q6"),
        ] {
            let history = in_turn(effects);
            assert_eq!(violated(&history), rules, "{history:?}");
        }
    }

    #[test]
    fn checker_accepts_a_gap_for_each_write_with_an_unknown_outcome() {
        for (version, rules) in [(3, ""), (4, "Q3")] {
            let mut history = in_turn(vec![
                put(1),
                put_if(version, vec![Condition::Found(false)], false),
            ]);
            history
                .unknown_writes
                .push((row("x"), Write::new(None, None)));
            assert_eq!(violated(&history), rules);
        }
    }

    #[test]
    fn checker_requires_a_kept_expiry_to_include_an_earlier_touch() {
        for (days, rules) in [(2, ""), (1, "Q5")] {
            let mut history = in_turn(vec![put(1), touch(1, 2), put_if(2, Vec::new(), true)]);
            history.logged.push((row("x"), found(2, days), true));
            assert_eq!(violated(&history), rules);
        }
    }

    #[test]
    fn checker_rejects_a_read_that_passes_the_lock_of_a_committed_write() {
        for (version, locked_us, is_violated) in [(2, 10, true), (2, 11, false), (3, 10, false)] {
            let mut history = in_turn(vec![put(1), Effect::Read(found(1, 1)), put(2)]);
            history.locks.push((row("x"), etag(version), locked_us));
            assert_eq!(violated(&history), if is_violated { "Q10" } else { "" });
        }
    }

    #[test]
    fn checker_finds_write_skew_between_concurrent_transactions() {
        let transaction = |request: usize, read: &str, written: &str| Step {
            request,
            began_us: 0,
            ended_us: 10,
            effects: vec![
                (row(read), Effect::Version(Bytes::new())),
                (row(written), put(1)),
            ],
        };
        let history = History {
            steps: vec![transaction(0, "x", "y"), transaction(1, "y", "x")],
            ..History::default()
        };
        assert_eq!(violated(&history), "Q1");
    }
}
