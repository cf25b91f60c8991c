//! The shared implementation of the four session guarantees (Terry and others 1994).
//!
//! The checker keeps a log for each session of what the session has learned: its acknowledged writes and the results of
//! its reads. Each write records the lengths of the logs that its session knew at its invocation. A session that reads
//! the write then knows those log prefixes too. A read must therefore include, for the cell that it reads:
//!
//! - the session's own writes (read your writes) and earlier read results (monotonic reads);
//! - for each write that the session has observed, the writer's earlier writes (monotonic writes), the writer's earlier
//!   read results, and everything that the writer knew in turn (writes follow reads).
//!
//! For example, session A writes `x` and then `y`. If session B reads A's `y`, then B's next read of `x` must return
//! A's version or a newer version.
//!
//! By the same rules, a session or strong write must get a higher version than any that its session knows for the key.
//! Eventual operations are not checked and create no dependencies, except that a session must see its own eventual
//! write if the write returned a token. A write with an unknown outcome counts from the moment that a read observes it.
//!
//! A *cell* is a register, a counter or one element of a set. `causality/cells.rs` compares their states:
//!
//! - Registers are compared by version.
//! - Counters are compared by the bit mask of their non-strong increments. If no strong increment is negative, a lower
//!   bound on the strong part is also checked. Strong increments create no dependencies, because a sum does not
//!   identify them.
//! - A missing set element is a violation only if no removal can explain it. An element that is present after a removal
//!   is a violation only if the remover's session knew every add that could explain it, because a removal affects only
//!   the adds that its replica has seen.
//!
//! Absence is a read result too, although a scan or a listing returns no version for a row that it omits. If a session
//! knows a value and then reads nothing, it has observed a delete:
//!
//! - For a register, the session learns the lowest version that this delete can have.
//! - For a set element, the session learns that every add that it knew is removed.
//!
//! A session that knew no value learns nothing from absence, because the replica may not have received any write.

use std::collections::BTreeMap;
use std::rc::Rc;

use self::cells::{Cells, Covered, Observation};
use super::index::{self, KeyIndex, Outcome};
use super::spread::Spread;
use super::{Verdict, Violation};
use crate::history::{History, Level, Record, Status};

mod cells;
#[cfg(test)]
mod tests;

/// The maximum number of clock entries in memory (sessions times writes).
const MAX_CLOCKS: usize = 400_000_000;

/// One of the four session guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guarantee {
    ReadYourWrites,
    MonotonicReads,
    MonotonicWrites,
    WritesFollowReads,
}

/// How much of each session's log is known: entry `s` is a length.
type Clock = Vec<u32>;

/// A session's knowledge at one moment.
#[derive(Clone)]
struct Knowledge {
    /// Length of its own log.
    own: u32,
    /// Logs known because a write that follows them was read here.
    direct: Rc<Clock>,
    /// Logs known in any way, `direct` included.
    full: Rc<Clock>,
}

/// Finds the first operation, by completion, that breaks `guarantee`.
pub(super) fn check(history: &History, name: &'static str, guarantee: Guarantee) -> Verdict {
    Spread::judge(history, |history| of_keys(history, name, guarantee))
}

fn of_keys(history: &History, name: &'static str, guarantee: Guarantee) -> Verdict {
    let keys = index::by_key(history);
    let cells = match Cells::of(history, &keys) {
        Ok(cells) => cells,
        Err(why) => return Verdict::Unknown { why },
    };
    let mut engine = Engine::new(history, &keys, cells, guarantee);
    if engine.sessions.len().saturating_mul(engine.writes) > MAX_CLOCKS {
        let why = format!(
            "{} sessions with {} writes are too many to check",
            engine.sessions.len(),
            engine.writes
        );
        return Verdict::Unknown { why };
    }
    match engine.run() {
        None => Verdict::Ok,
        Some((explanation, operations)) => {
            Violation::verdict(history, name, explanation, operations)
        }
    }
}

/// Finds a final read that shows an element although a removal had seen every add. Returns the explanation and both
/// lines.
///
/// # Errors
/// When the sessions' knowledge cannot be tracked.
pub(super) fn undone_removal(history: &History) -> Result<Option<(String, Vec<usize>)>, String> {
    let keys = index::by_key(history);
    let cells = Cells::of(history, &keys)?;
    let mut engine = Engine::new(history, &keys, cells, Guarantee::ReadYourWrites);
    // Only the engine's logs are needed here. Its violations are reported by their own checkers.
    engine.run();
    let finals = keys.iter().flat_map(|key| key.finals.iter().copied());
    let mut undone = finals.filter_map(|last| {
        let (what, removal) = engine.cells.undone(last)?;
        Some((what, vec![removal, last]))
    });
    Ok(undone.next())
}

/// Whether the operation carried its session's token and promises the guarantees.
fn is_judged(record: &Record) -> bool {
    record.session.is_some() && matches!(record.level, Some(Level::Session | Level::Strong))
}

/// Whether the session must see this operation later.
fn is_learned(record: &Record) -> bool {
    is_judged(record)
        || (record.session.is_some() && record.op.is_write() && record.token_out.is_some())
}

struct Engine<'h> {
    history: &'h History,
    guarantee: Guarantee,
    cells: Cells<'h>,
    sessions: BTreeMap<&'h str, usize>,
    /// The current knowledge of each session.
    now: Vec<Knowledge>,
    /// For each operation in flight and each completed write, the knowledge of its session at the invocation.
    then: BTreeMap<usize, Knowledge>,
    /// Session writes in the history.
    writes: usize,
}

/// The reason why a state must be visible: `session` learned it at a position of its log below `upto`.
struct Reason {
    session: usize,
    /// The first log position that counts.
    from: u32,
    upto: u32,
    /// Whether the writes of the log count, or its reads.
    writes: bool,
}

impl<'h> Engine<'h> {
    fn new(
        history: &'h History,
        keys: &[KeyIndex<'h>],
        cells: Cells<'h>,
        guarantee: Guarantee,
    ) -> Self {
        let mut sessions = BTreeMap::new();
        let mut writes = 0;
        for operation in keys.iter().flat_map(|key| &key.operations) {
            for &line in &operation.lines {
                let record = &history.records[line];
                if let Some(session) = record.session.as_deref() {
                    sessions.insert(session, 0);
                    writes += usize::from(record.op.is_write());
                }
            }
        }
        for (number, session) in sessions.values_mut().enumerate() {
            *session = number;
        }
        let clock = Rc::new(vec![0; sessions.len()]);
        let nothing = Knowledge {
            own: 0,
            direct: Rc::clone(&clock),
            full: clock,
        };
        Self {
            now: vec![nothing; sessions.len()],
            then: BTreeMap::new(),
            history,
            guarantee,
            cells,
            sessions,
            writes,
        }
    }

    /// Processes the history in time order.
    fn run(&mut self) -> Option<(String, Vec<usize>)> {
        let mut moments = Vec::new();
        for (line, record) in self.history.records.iter().enumerate() {
            if record.session.is_none() || record.key.is_none() || !record.op.is_client() {
                continue;
            }
            moments.push((record.invoke_ns, 1, line));
            if let Some(end) = record.complete_ns
                && (record.status == Status::Ok || record.is_refused())
            {
                // Well-formed histories never use one moment twice in a process; between processes, a completion
                // at the moment of an invocation is not before it.
                moments.push((end, 2, line));
            }
        }
        moments.sort_unstable();
        for (_, what, line) in moments {
            let record = &self.history.records[line];
            let session = record.session.as_deref().and_then(|s| self.sessions.get(s));
            let Some(&session) = session else { continue };
            if what == 1 {
                self.then.insert(line, self.now[session].clone());
                continue;
            }
            let Some(known) = self.then.get(&line).cloned() else {
                continue;
            };
            if let Some(violation) = self.complete(session, &known, line) {
                return Some(violation);
            }
            if !record.op.is_write() {
                self.then.remove(&line);
            }
        }
        None
    }

    fn complete(
        &mut self,
        session: usize,
        known: &Knowledge,
        line: usize,
    ) -> Option<(String, Vec<usize>)> {
        let record = &self.history.records[line];
        if is_judged(record) {
            if let Some(violation) = self.judge_read(session, known, line) {
                return Some(violation);
            }
            if let Some(violation) = self.judge_write(session, known, line) {
                return Some(violation);
            }
            self.inherit(session, line);
        }
        if is_learned(record) {
            let own = self.now[session].own;
            let upto = |learner: usize| match learner == session {
                true => known.own,
                false => known.full[learner],
            };
            let covered = is_judged(record).then_some(&upto as Covered<'_>);
            self.cells.learn(session, own, line, covered);
            self.now[session].own += 1;
        }
        None
    }

    fn judge_read(
        &self,
        session: usize,
        known: &Knowledge,
        line: usize,
    ) -> Option<(String, Vec<usize>)> {
        for shown in self.cells.shown(line) {
            for learner in self.cells.learners(shown.cell) {
                for reason in self.reasons(session, known, learner) {
                    if let Some((what, proof)) = self.missing(&shown, &reason) {
                        return Some(self.explain(line, &what, proof, session == learner));
                    }
                }
            }
        }
        None
    }

    /// Checks that a session or strong write is ordered after the versions of the register that its session knows.
    fn judge_write(
        &self,
        session: usize,
        known: &Knowledge,
        line: usize,
    ) -> Option<(String, Vec<usize>)> {
        let shown = self.cells.written(line)?;
        for learner in self.cells.learners(shown.cell) {
            for reason in self.write_reasons(session, known, learner) {
                if let Some((what, proof)) = self.missing(&shown, &reason) {
                    return Some(self.explain(line, &what, proof, session == learner));
                }
            }
        }
        None
    }

    fn missing(&self, shown: &Observation<'h>, reason: &Reason) -> Option<(String, usize)> {
        self.cells.missing(
            shown,
            reason.session,
            reason.from..reason.upto,
            reason.writes,
        )
    }

    /// Which parts of `learner`'s log a read by `session` must cover under the guarantee.
    fn reasons(&self, session: usize, known: &Knowledge, learner: usize) -> Vec<Reason> {
        let part = |from, upto, writes| Reason {
            session: learner,
            from,
            upto,
            writes,
        };
        let (direct, full) = (known.direct[learner], known.full[learner]);
        let own = session == learner;
        let reasons = match self.guarantee {
            Guarantee::ReadYourWrites if own => vec![part(0, known.own, true)],
            Guarantee::MonotonicReads if own => vec![part(0, known.own, false)],
            Guarantee::MonotonicWrites if !own => vec![part(0, direct, true)],
            Guarantee::WritesFollowReads if !own => {
                vec![part(0, full, false), part(direct, full, true)]
            }
            _ => Vec::new(),
        };
        reasons
            .into_iter()
            .filter(|reason| reason.from < reason.upto)
            .collect()
    }

    /// The parts of `learner`'s log that a write by `session` must be ordered after under the guarantee.
    fn write_reasons(&self, session: usize, known: &Knowledge, learner: usize) -> Vec<Reason> {
        let part = |upto, writes| Reason {
            session: learner,
            from: 0,
            upto,
            writes,
        };
        let full = known.full[learner];
        match self.guarantee {
            Guarantee::MonotonicWrites if session == learner => vec![part(known.own, true)],
            Guarantee::WritesFollowReads if session == learner => vec![part(known.own, false)],
            Guarantee::WritesFollowReads => vec![part(full, true), part(full, false)],
            _ => Vec::new(),
        }
    }

    /// Adds the knowledge of the writers that a read observed to the reader's session.
    fn inherit(&mut self, session: usize, line: usize) {
        for write in self.cells.observed(line) {
            let record = &self.history.records[write];
            let Some(writer) = record.session.as_deref().filter(|_| is_judged(record)) else {
                continue;
            };
            let (Some(&writer), Some(theirs)) =
                (self.sessions.get(writer), self.then.get(&write).cloned())
            else {
                continue;
            };
            if writer == session {
                continue;
            }
            let ours = &mut self.now[session];
            if ours.direct[writer] < theirs.own {
                Rc::make_mut(&mut ours.direct)[writer] = theirs.own;
            }
            if ours.full[writer] < theirs.own {
                Rc::make_mut(&mut ours.full)[writer] = theirs.own;
            }
            if ours
                .full
                .iter()
                .zip(theirs.full.iter())
                .any(|(our, their)| our < their)
            {
                let full = Rc::make_mut(&mut ours.full);
                for (our, their) in full.iter_mut().zip(theirs.full.iter()) {
                    *our = (*our).max(*their);
                }
            }
        }
    }

    fn explain(&self, line: usize, what: &str, proof: usize, own: bool) -> (String, Vec<usize>) {
        let record = &self.history.records[line];
        let session = record.session.as_deref().unwrap_or_default();
        let theirs = self.history.records[proof].session.as_deref();
        let origin = match own {
            true => "the session itself".to_owned(),
            false => format!("session {}", theirs.unwrap_or_default()),
        };
        let verb = match self.history.records[proof].op.is_write() {
            true => "wrote",
            false => "read",
        };
        let mut text = format!("session {session}: {what}, which {origin} {verb} before");
        if !own {
            text += " a write that this session knew of";
        }
        (text, vec![proof, line])
    }
}

/// Whether the line's outcome proves that the operation wrote or read something.
fn is_known(record: &Record) -> bool {
    matches!(Outcome::of(record), Outcome::Ok | Outcome::Refused)
}
