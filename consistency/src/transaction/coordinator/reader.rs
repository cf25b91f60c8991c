//! Reads rows from the nearest replicas, which may return outdated values. The prepares of an attempt or a validation detect those values.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::Row;
use crate::request::{Answer, Found, Reason, Refusal, Reply, Request};
use crate::transaction::record::is_record;
use crate::transaction::steps::{Steps, unexpected_answer};
use crate::transaction::{Call, Host, IntentAnswer, IntentStep, Observed};

/// A row, and the call in whose session and by whose deadline it is read.
pub(super) type Wanted<'a> = (&'a Row, &'a Call);

/// A coordinator's steps, and what they have shown about the values of its rows.
pub(super) struct Reader<'a, H> {
    pub(super) steps: Steps<'a, H>,
    /// For each row, the result of its previous strong read.
    pub(super) confirmed: BTreeMap<Row, Observed>,
    /// The rows and etags of the values that a strong operation has found to be replaced. If it has also compared the expiry, a value
    /// with the same etag and another expiry may be current.
    pub(super) outdated: BTreeSet<(Row, Bytes, Option<Hlc>)>,
}

impl<'a, H: Host> Reader<'a, H> {
    pub(super) fn new(steps: Steps<'a, H>) -> Reader<'a, H> {
        Reader {
            steps,
            confirmed: BTreeMap::new(),
            outdated: BTreeSet::new(),
        }
    }

    pub(super) async fn read(&mut self, wanted: &[Wanted<'_>]) -> Vec<Result<Observed, Refusal>> {
        let mut values = self.read_nearest(wanted).await;
        // The replica that finds a newer version logs it, but a read-only region may not receive that entry for a long time.
        let mut outdated: BTreeMap<&Row, Vec<usize>> = BTreeMap::new();
        for (at, ((row, _), value)) in wanted.iter().zip(&mut values).enumerate() {
            let Ok(value) = value else { continue };
            let is_outdated = |it: &Observed| {
                let has = |expiry| {
                    self.outdated
                        .contains(&((*row).clone(), it.etag.clone(), expiry))
                };
                has(None) || has(Some(it.expires_at))
            };
            if is_outdated(value)
                && let Some(confirmed) = self.confirmed.get(*row)
            {
                *value = confirmed.clone();
            }
            if is_outdated(value) {
                outdated.entry(row).or_default().push(at);
            }
        }
        let mut again: Vec<Vec<usize>> = outdated.into_values().collect();
        again.sort_unstable();
        let rows: Vec<Wanted<'_>> = again.iter().map(|it| wanted[it[0]]).collect();
        for (positions, strong) in again.iter().zip(self.read_strong(&rows).await) {
            let Some(strong) = strong.transpose() else {
                continue;
            };
            for at in positions {
                values[*at] = strong.clone();
            }
        }
        values
    }

    /// Calls without a session share one read of each row.
    async fn read_nearest(&mut self, wanted: &[Wanted<'_>]) -> Vec<Result<Observed, Refusal>> {
        let (mut requests, mut shared) = (Vec::<Request>::new(), BTreeMap::new());
        let mut request_for = |(row, call): &Wanted<'_>| {
            let at = match call.context.is_empty() {
                true => *shared.entry((*row).clone()).or_insert(requests.len()),
                false => requests.len(),
            };
            match requests.get_mut(at) {
                Some(request) => request.deadline = request.deadline.max(call.deadline),
                None => requests.push(Request {
                    // An ID from the future must fail its own call here, and not the prepares of its whole group.
                    request_id: call.recorded_id().filter(|_| is_record(row)),
                    ..call.local_read(row)
                }),
            }
            at
        };
        let positions: Vec<usize> = wanted.iter().map(&mut request_for).collect();
        let results = self.steps.send(requests).await.into_iter();
        let values: Vec<_> = results.map(|it| it.and_then(observed)).collect();
        positions.into_iter().map(|at| values[at].clone()).collect()
    }

    /// Reads rows at level strong. A locked row gives `None`.
    pub(super) async fn read_strong(
        &mut self,
        wanted: &[Wanted<'_>],
    ) -> Vec<Result<Option<Observed>, Refusal>> {
        let request = |(row, call): &Wanted<'_>| Request {
            context: call.context.clone(),
            ..self.steps.request(row, IntentStep::Read)
        };
        let requests = wanted.iter().map(request).collect();
        let results = self.steps.send(requests).await;
        let value = |reply: Reply| match reply.answer {
            Answer::Intent(IntentAnswer::Locked { .. }) => Ok(None),
            _ => observed(reply).map(Some),
        };
        results.into_iter().map(|it| it.and_then(value)).collect()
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
