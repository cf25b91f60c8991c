//! An *actor* is a client of the smoke test. It runs one operation at a time, and detects when its session reads a
//! state older than one it has seen. It records every operation in the *history*, which is a Jepsen-style log. It also
//! enters its writes in the *ledger*, against which the final state is checked.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hansa_client::{
    Applied, Bytes, Call, Client, Consistency, Error, Etag, Expect, Receipt, Session,
};
use hansa_client::{Contained, Got, Written};
use serde_json::{Value as Json, json};

use super::super::board::Board;
use super::super::board::LEVELS;
use super::super::history::{History, Line, Op, Status};
use super::super::shape::REGIONS;
use super::ledger::{Ledger, STRONG_UNIT, WriteOutcome, split};
use crate::terminal::output;

/// The keyspace for registers.
pub(crate) const REGISTERS: &str = "profiles";
/// The keyspace for counters.
pub(crate) const COUNTERS: &str = "counters";
/// The keyspace for sets.
pub(crate) const SETS: &str = "carts";

/// The state that all actors of a run share.
#[derive(Debug)]
pub(crate) struct SharedRunState {
    /// Where operations are recorded.
    pub(crate) history: History,
    /// The acknowledged writes.
    pub(crate) ledger: Ledger,
    /// The latency statistics.
    pub(crate) board: Board,
    /// One client per region. These clients do not fail over to other regions.
    pub(crate) clients: Vec<Client>,
    /// Descriptions of the violated guarantees.
    broken: Mutex<Vec<String>>,
    numbers: AtomicU64,
}

impl SharedRunState {
    pub(crate) fn new(history: History, clients: Vec<Client>) -> SharedRunState {
        SharedRunState {
            history,
            ledger: Ledger::default(),
            board: Board::default(),
            clients,
            broken: Mutex::default(),
            numbers: AtomicU64::new(1),
        }
    }

    /// Returns a number that is unique within this run, for client IDs and written values.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Records a violated guarantee.
    pub(crate) fn broke(&self, what: String) {
        self.broken
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(what);
    }

    /// The guarantees that have been violated so far.
    pub(crate) fn broken(&self) -> Vec<String> {
        self.broken
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// The newest state that an actor's session has seen.
#[derive(Default, Debug)]
struct SessionObservations {
    registers: BTreeMap<String, String>,
    totals: BTreeMap<String, (i64, i64)>,
}

impl SessionObservations {
    /// Records an observed version. Returns a violation if the session has already seen a newer version.
    fn version(&mut self, key: &str, etag: &str) -> Option<String> {
        let newest = self.registers.entry(key.to_owned()).or_default();
        if etag < newest.as_str() {
            return Some(format!(
                "profiles {key}: a session read version {newest} and then the older version {etag}"
            ));
        }
        etag.clone_into(newest);
        None
    }

    /// Records an observed total. Returns a violation if it lacks an increment that the session has already seen.
    fn total(&mut self, key: &str, total: i64) -> Option<String> {
        let (weak, strong) = split(total);
        let seen = self.totals.entry(key.to_owned()).or_default();
        let back = seen.0 & !weak != 0 || strong < seen.1;
        let fault = back.then(|| {
            let (before, units) = (seen.0, seen.1 / STRONG_UNIT);
            format!(
                "counters {key}: a session read the eventual and session increments {before:#x} \
                 and {units} strong increments, then the total {total:#x}, which lacks some of \
                 them"
            )
        });
        *seen = (seen.0 | weak, seen.1.max(strong));
        fault
    }

    /// Records an acknowledged increment that this session made.
    fn incremented(&mut self, key: &str, by: i64) {
        let seen = self.totals.entry(key.to_owned()).or_default();
        match split(by) {
            (weak, 0) => seen.0 |= weak,
            // Each eventual or session increment sets its own bit of the total, but all strong increments add the same amount (see
            // `ledger.rs`). Record only that later totals must include at least one strong increment.
            (_, strong) => seen.1 = seen.1.max(strong),
        }
    }
}

/// The parts of a reply that the history records.
struct RecordedReply {
    value: Option<Json>,
    etag: Option<String>,
    receipt: Receipt,
}

/// One logical client.
#[derive(Debug)]
pub(crate) struct Actor {
    run_state: Arc<SharedRunState>,
    process: u64,
    region: usize,
    client: Client,
    /// Used for operations at the levels `session` and `strong`.
    session: Session,
    session_name: String,
    seen: SessionObservations,
    last_ns: u64,
    deadline: Duration,
    /// Whether its operations count toward the latency statistics.
    counted: bool,
}

/// Makes a call through the actor's session. At the consistency level `eventual`, calls the client directly, without the session.
macro_rules! call {
    ($actor:expr, $level:expr, $operation:ident ( $($argument:expr),* )) => {
        match $level {
            Consistency::Eventual => $actor.client.$operation($($argument),*),
            _ => $actor.session.$operation($($argument),*),
        }
    };
}

impl Actor {
    /// Creates an actor with a new session in a region. Its calls time out after `deadline`.
    pub(crate) fn new(run_state: &Arc<SharedRunState>, region: usize, deadline: Duration) -> Actor {
        let client = run_state.clients[region].clone();
        let process = run_state.number();
        Actor {
            run_state: run_state.clone(),
            process,
            region,
            session: client.session(),
            session_name: format!("s{process}"),
            client,
            seen: SessionObservations::default(),
            last_ns: 0,
            deadline,
            counted: true,
        }
    }

    /// Excludes this actor from the latency statistics, which a large group of actors would otherwise dominate.
    pub(crate) fn uncounted(self) -> Actor {
        Actor {
            counted: false,
            ..self
        }
    }

    /// The actor's current region.
    pub(crate) fn region(&self) -> usize {
        self.region
    }

    /// Moves to another region, by exporting the session and resuming it there.
    pub(crate) async fn hop(&mut self, region: usize) -> Result<(), Error> {
        let exported = self.session.export().await;
        self.client = self.run_state.clients[region].clone();
        self.session = self.client.resume(&exported)?;
        self.region = region;
        Ok(())
    }

    /// Writes a unique value, and returns it.
    pub(crate) async fn put(
        &mut self,
        level: Consistency,
        key: &str,
    ) -> Result<(String, Receipt), Error> {
        let value = format!("{}-{}", REGIONS[self.region], self.run_state.number());
        let call = call!(self, level, put(REGISTERS, key, value.clone()));
        let argument = Some(value.clone().into());
        let outcome = self
            .act(Op::Put, REGISTERS, key, level, argument, call, written)
            .await;
        self.wrote(level, key, &outcome);
        Ok((value, outcome?.receipt))
    }

    /// Deletes a register.
    pub(crate) async fn delete(&mut self, level: Consistency, key: &str) -> Result<Receipt, Error> {
        let call = call!(self, level, delete(REGISTERS, key));
        let outcome = self
            .act(Op::Delete, REGISTERS, key, level, None, call, written)
            .await;
        self.wrote(level, key, &outcome);
        Ok(outcome?.receipt)
    }

    /// Writes a unique value if the register has the `expected` version, or is absent for `None`. Returns the value.
    pub(crate) async fn cas(&mut self, key: &str, expected: Option<Etag>) -> Result<String, Error> {
        let value = format!("{}-{}", REGIONS[self.region], self.run_state.number());
        let words = match &expected {
            None => json!("absent"),
            Some(etag) => json!({"etag": etag.to_string()}),
        };
        let expect = expected.map_or(Expect::Absent, Expect::Etag);
        let level = Consistency::Strong;
        let call = self
            .session
            .cas(REGISTERS, key, expect, Some(Bytes::from(value.clone())));
        let argument = Some(json!({"expect": words, "new": value}));
        let outcome = self
            .act(Op::Cas, REGISTERS, key, level, argument, call, written)
            .await;
        self.wrote(level, key, &outcome);
        outcome.map(|_| value)
    }

    fn wrote(&mut self, level: Consistency, key: &str, outcome: &Result<Written, Error>) {
        let ledger = &self.run_state.ledger;
        match outcome {
            Ok(written) => {
                let etag = written.etag.to_string();
                ledger.wrote(key, Some(&etag), WriteOutcome::Acked);
                if level != Consistency::Eventual {
                    self.check(|seen| seen.version(key, &etag));
                }
            }
            Err(error) if error.applied() == Applied::Maybe => {
                ledger.wrote(key, None, WriteOutcome::Maybe)
            }
            Err(_) => {}
        }
    }

    /// Reads a register.
    pub(crate) async fn get(&mut self, level: Consistency, key: &str) -> Result<Got, Error> {
        let call = call!(self, level, get(REGISTERS, key));
        let got = self
            .act(Op::Get, REGISTERS, key, level, None, call, got)
            .await?;
        if level != Consistency::Eventual {
            let etag = got.found.etag.to_string();
            self.check(|seen| seen.version(key, &etag));
        }
        Ok(got)
    }

    /// Increments a counter by an amount that can be recognized in the counter's total (see `ledger.rs`). Returns the counter's key.
    pub(crate) async fn increment(
        &mut self,
        level: Consistency,
    ) -> Result<(String, Receipt), Error> {
        let run = self.run_state.history.run();
        let (key, by) = match level {
            Consistency::Strong => (self.run_state.ledger.counter(run), STRONG_UNIT),
            _ => self.run_state.ledger.next_weak(run),
        };
        let call = call!(self, level, increment(COUNTERS, key.as_str(), by));
        let argument = Some(by.into());
        let outcome = self
            .act(
                Op::Incr,
                COUNTERS,
                key.as_str(),
                level,
                argument,
                call,
                counted,
            )
            .await;
        match &outcome {
            Ok(_) => {
                self.run_state
                    .ledger
                    .incremented(&key, by, WriteOutcome::Acked);
                if level != Consistency::Eventual {
                    self.seen.incremented(&key, by);
                }
            }
            Err(error) if error.applied() == Applied::Maybe => {
                self.run_state
                    .ledger
                    .incremented(&key, by, WriteOutcome::Maybe);
            }
            Err(_) => {}
        }
        Ok((key, outcome?.receipt))
    }

    /// Reads a counter.
    pub(crate) async fn read(&mut self, level: Consistency, key: &str) -> Result<i64, Error> {
        let call = call!(self, level, get(COUNTERS, key));
        let outcome = self
            .act(Op::Read, COUNTERS, key, level, None, call, total)
            .await?;
        let total = outcome.total().unwrap_or(0);
        if level != Consistency::Eventual {
            self.check(|seen| seen.total(key, total));
        }
        Ok(total)
    }

    /// Adds a unique element, and returns it.
    pub(crate) async fn add(&mut self, level: Consistency, key: &str) -> Result<String, Error> {
        let element = format!("e{}", self.run_state.number());
        let call = call!(self, level, add(SETS, key, element.clone()));
        let argument = Some(element.clone().into());
        let outcome = self
            .act(Op::Add, SETS, key, level, argument, call, counted)
            .await;
        match &outcome {
            Ok(_) => self
                .run_state
                .ledger
                .added(key, &element, WriteOutcome::Acked),
            Err(error) if error.applied() == Applied::Maybe => {
                self.run_state
                    .ledger
                    .added(key, &element, WriteOutcome::Maybe);
            }
            Err(_) => {}
        }
        outcome.map(|_| element)
    }

    /// Removes an element.
    pub(crate) async fn remove(
        &mut self,
        level: Consistency,
        key: &str,
        element: &str,
    ) -> Result<(), Error> {
        self.run_state.ledger.removing(key, element);
        let call = call!(self, level, remove(SETS, key, element.to_owned()));
        let argument = Some(element.into());
        let outcome = self
            .act(Op::Remove, SETS, key, level, argument, call, counted)
            .await;
        outcome.map(drop)
    }

    /// Whether an element is in a set.
    pub(crate) async fn contains(
        &mut self,
        level: Consistency,
        key: &str,
        element: &str,
    ) -> Result<bool, Error> {
        let call = call!(self, level, contains(SETS, key, element.to_owned()));
        let queried = element.to_owned();
        let answer = move |it: &Contained| RecordedReply {
            value: Some(json!({"element": queried, "present": it.member})),
            etag: None,
            receipt: it.receipt.clone(),
        };
        let argument = Some(json!({"element": element}));
        let outcome = self
            .act(Op::Contains, SETS, key, level, argument, call, answer)
            .await;
        Ok(outcome?.member)
    }

    fn check(&mut self, look: impl FnOnce(&mut SessionObservations) -> Option<String>) {
        if let Some(fault) = look(&mut self.seen) {
            self.run_state.broke(format!(
                "session {} read older data than it had already seen: {fault}",
                self.session_name
            ));
        }
    }

    /// Makes one call, and records it in the history and the latency statistics.
    async fn act<R: 'static>(
        &mut self,
        op: Op,
        keyspace: &str,
        key: &str,
        level: Consistency,
        argument: Option<Json>,
        call: Call<R>,
        answer: impl Fn(&R) -> RecordedReply,
    ) -> Result<R, Error> {
        let in_session = level != Consistency::Eventual;
        let token_in = self.token(in_session).await;
        // The history format requires each operation of a client to start strictly after its previous operation completed.
        let invoke_ns = self.run_state.history.now_ns().max(self.last_ns + 1);
        let outcome = call.level(level).deadline(self.deadline).await;
        let complete_ns = self.run_state.history.now_ns().max(invoke_ns);
        self.last_ns = complete_ns;
        let mut line = Line {
            process: self.process,
            session: in_session.then(|| self.session_name.clone()),
            region: Some(REGIONS[self.region]),
            key: Some(format!("{keyspace}/{key}")),
            value: argument,
            level: Some(level.name()),
            invoke_ns,
            complete_ns,
            token_in,
            token_out: self.token(in_session).await,
            ..Line::event(op, invoke_ns)
        };
        let counted = match &outcome {
            Ok(reply) => {
                let answer = answer(reply);
                line.value = line.value.filter(|_| op != Op::Contains).or(answer.value);
                line.etag = answer.etag;
                line.node = Some(answer.receipt.served_by.clone());
                line.receipt = Some(output::receipt(&answer.receipt));
                Ok(answer.receipt)
            }
            Err(error) => {
                line.status = match error.applied() {
                    Applied::No => Status::Fail,
                    Applied::Maybe => Status::Info,
                };
                line.error = Some(error.reason().to_owned());
                line.etag = error.etag().map(ToString::to_string);
                Err(error.clone())
            }
        };
        let level = LEVELS.iter().position(|it| *it == level);
        if let Some(level) = level.filter(|_| self.counted) {
            self.run_state.board.count(self.region, level, &counted);
        }
        self.run_state.history.write(&line);
        outcome
    }

    async fn token(&self, in_session: bool) -> Option<String> {
        if !in_session {
            return None;
        }
        let token = self.session.token().await;
        (!token.is_empty()).then(|| STANDARD_NO_PAD.encode(token))
    }
}

fn written(it: &Written) -> RecordedReply {
    RecordedReply {
        value: None,
        etag: Some(it.etag.to_string()),
        receipt: it.receipt.clone(),
    }
}

/// Converts the reply to a counter or set write. It omits the etag, because the history does not record versions for these types.
fn counted(it: &Written) -> RecordedReply {
    RecordedReply {
        etag: None,
        ..written(it)
    }
}

fn got(it: &Got) -> RecordedReply {
    RecordedReply {
        value: it
            .bytes()
            .map(|bytes| String::from_utf8_lossy(bytes).into()),
        etag: (!it.found.etag.is_empty()).then(|| it.found.etag.to_string()),
        receipt: it.receipt.clone(),
    }
}

fn total(it: &Got) -> RecordedReply {
    RecordedReply {
        value: Some(it.total().unwrap_or(0).into()),
        etag: None,
        receipt: it.receipt.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_an_older_version_is_a_violation() {
        let mut seen = SessionObservations::default();
        for (etag, back) in [("03", false), ("05", false), ("05", false), ("04", true)] {
            assert_eq!(seen.version("k", etag).is_some(), back, "{etag}");
        }
        assert!(seen.version("k", "").is_some(), "nothing there any more");
        assert!(seen.version("other", "").is_none());
    }

    #[test]
    fn a_total_that_lacks_a_seen_increment_is_a_violation() {
        let mut seen = SessionObservations::default();
        seen.incremented("k", 4);
        assert!(seen.total("k", 1 + 4).is_none());
        assert!(seen.total("k", 4).is_some(), "the increment of 1 is gone");
        assert!(seen.total("k", 5 + 2 * STRONG_UNIT).is_none());
        assert!(seen.total("k", 5 + STRONG_UNIT).is_some());
    }
}
