//! Reads the rows of a call, and validates that their values are a snapshot.
//!
//! The nearest replicas may return outdated values. The prepares of an attempt detect those values. A transaction without writes needs no
//! attempt, and compares its values with strong reads instead.

use std::ops::Range;

use super::Coordinator;
use super::errors::not_applied;
use crate::key::Row;
use crate::mutants::Mutant;
use crate::register::fence::fence_of;
use crate::request::{Found, Level};
use crate::unstable::transaction::steps::unexpected_answer;
use crate::unstable::transaction::{Host, IntentAnswer, IntentStep, Observed};
use crate::unstable::{Answer, Command, Reason, Refusal, Reply, Request};

impl<H: Host> Coordinator<'_, H> {
    /// Reads the rows at these positions from the nearest replicas. A target that is not read appears as absent.
    pub(super) async fn read(&mut self, positions: Range<usize>) -> Result<Vec<Observed>, Refusal> {
        let (first, mut values) = (positions.start, vec![Observed::default(); positions.len()]);
        let is_read = |at: &usize| self.targets.get(*at).is_none_or(|it| it.reads);
        let mut read: Vec<usize> = positions.filter(is_read).collect();
        // A session read can wait for another region.
        let level = if self.call.region.is_some() {
            Level::Eventual
        } else {
            Level::Session
        };
        let get = |at: &usize| {
            let command = Command::Get(self.row(*at).clone());
            self.in_session(Request::new(command, level, self.call.deadline))
        };
        let requests = read.iter().map(get).collect();
        let results = self.steps.send(requests).await;
        for (at, result) in read.iter().zip(results) {
            values[at - first] = observed(result?)?;
        }
        // The replica that finds a newer version logs it, but a read-only region may not receive that entry for a long time.
        read.retain(|&at| {
            let (row, value) = (self.row(at), &mut values[at - first]);
            let is_outdated =
                |it: &Observed| self.outdated.contains(&(row.clone(), it.etag.clone()));
            if is_outdated(value)
                && let Some(confirmed) = self.confirmed.get(row)
            {
                *value = confirmed.clone();
            }
            is_outdated(value)
        });
        let strong = self.read_strong(&read).await?;
        for (at, value) in read.into_iter().zip(strong) {
            if let Some(value) = value {
                values[at - first] = value;
            }
        }
        Ok(values)
    }

    /// Reads the rows at these positions at level strong. A locked row gives `None`.
    async fn read_strong(&mut self, positions: &[usize]) -> Result<Vec<Option<Observed>>, Refusal> {
        let request =
            |at: &usize| self.in_session(self.steps.request(self.row(*at), IntentStep::Read));
        let requests = positions.iter().map(request).collect();
        let results = self.steps.send(requests).await;
        let value = |reply: Reply| match reply.answer {
            Answer::Intent(IntentAnswer::Locked { .. }) => Ok(None),
            _ => observed(reply).map(Some),
        };
        results.into_iter().map(|it| it.and_then(value)).collect()
    }

    /// Returns whether strong reads prove that the values are a snapshot. A strong write took effect before it could be read locally, so
    /// if it is still current, it was current when this round began.
    pub(super) async fn validate(&mut self, values: &mut [Observed]) -> Result<bool, Refusal> {
        let read = self.read_targets();
        let results = self.read_strong(&read).await?;
        self.contended.clear();
        let mut is_ordered = true;
        for (at, strong) in read.into_iter().zip(results) {
            if let Some(strong) = strong
                .as_ref()
                .filter(|_| self.steps.broken(Mutant::ReadsNotValidated))
            {
                values[at] = strong.clone();
            }
            let (row, etag) = (self.row(at).clone(), &values[at].etag);
            if strong.as_ref().is_none_or(|it| it.etag != *etag) {
                self.contended.push(at);
                self.outdated
                    .extend(strong.is_some().then(|| (row.clone(), etag.clone())));
            }
            // An eventual write or an expiry takes effect only when a strong operation returns it, so it needs two rounds. So does a
            // regional write, which may come from another region.
            let is_weak = !etag.is_empty() && fence_of(etag).is_none();
            is_ordered &= !is_weak
                || self.confirmed.get(&row) == strong.as_ref()
                || self.steps.broken(Mutant::WeakValueTrusted);
            match strong {
                Some(strong) => self.confirmed.insert(row, strong),
                None => self.confirmed.remove(&row),
            };
        }
        Ok(is_ordered && self.contended.is_empty())
    }

    /// Makes younger writes wait, so that the rows stop changing once the older writes have ended.
    pub(super) async fn claim_read_rows(&mut self) -> Result<(), Refusal> {
        let priority = self.priority(self.start_time());
        let positions = self.read_targets().into_iter();
        let rows: Vec<Row> = positions.map(|at| self.row(at).clone()).collect();
        self.remember_claims(priority, rows.clone());
        let claimed = self.steps.each(&rows, IntentStep::Claim(priority)).await;
        claimed.map(drop).map_err(not_applied)
    }

    /// The positions of the targets that are read.
    fn read_targets(&self) -> Vec<usize> {
        let targets = &self.targets;
        (0..targets.len()).filter(|at| targets[*at].reads).collect()
    }
}

pub(super) fn observed(reply: Reply) -> Result<Observed, Refusal> {
    let Answer::Read {
        found,
        etag,
        expires_at,
    } = reply.answer
    else {
        return Err(unexpected_answer());
    };
    let value = match found {
        Found::Nothing => None,
        Found::Value(value) => Some(value),
        _ => {
            let message = "a transaction can use only registers and the register fields of maps";
            return Err(Refusal::not_applied(Reason::WrongType, message));
        }
    };
    Ok(Observed {
        value,
        etag,
        expires_at,
    })
}
