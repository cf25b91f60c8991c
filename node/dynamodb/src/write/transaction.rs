//! Commits the mutations of several items together.
//!
//! The rows of the native transaction are the items, then the rows of their streams, and then the markers of the client's token.

use std::sync::Arc;

use hansa_consistency::request::Reason;
use hansa_consistency::transaction::{Observed, Write};
use hansa_node::endpoint::{Access, Address, Failure, LocalNode};
use hansa_proto::v1::{Level, ReplyHeader};

use super::{Change, Effect, Images, Mutation, Token, Writers};
use crate::error::{Error, Result, ensure, invalid};
use crate::item::Item;
use crate::limits::{TRANSACTION_BYTES_MAX, WRITE_COPIES};
use crate::native::{Native, at};
use crate::streams::recording::Recording;
use crate::table::Table;

pub(crate) type Rebuild = Box<dyn Fn(Arc<Table>) -> Result<Mutation> + Send + Sync>;

enum Source {
    Kept(Box<Mutation>),
    /// A large mutation is built again for each evaluation, so that only one of them has its values as trees.
    Rebuilt(Rebuild),
}

/// One item of a transaction.
pub(crate) struct Step {
    pub(crate) table: Arc<Table>,
    pub(crate) address: Address,
    pub(crate) key: Item,
    access: Access,
    source: Source,
}

impl Step {
    /// `rebuild` must return the same mutation, given its table. Without it, the step keeps the mutation.
    pub(crate) fn new(mutation: Mutation, rebuild: Option<Rebuild>) -> Step {
        Step {
            access: match mutation.change {
                Change::Check => Access::Read,
                _ => Access::Update,
            },
            table: Arc::clone(&mutation.table),
            address: mutation.address.clone(),
            key: mutation.key.clone(),
            source: rebuild.map_or_else(|| Source::Kept(Box::new(mutation)), Source::Rebuilt),
        }
    }

    fn apply(&self, row: &Observed) -> Result<(Images, Option<Effect>)> {
        match &self.source {
            Source::Kept(mutation) => mutation.apply(row.value.as_ref()),
            Source::Rebuilt(rebuild) => rebuild(Arc::clone(&self.table))?.apply(row.value.as_ref()),
        }
    }
}

pub(crate) struct Transaction {
    pub(crate) steps: Vec<Step>,
    /// One for each step.
    recordings: Vec<Recording>,
    token: Option<Token>,
    /// Whether an earlier attempt of the request may have committed.
    is_in_doubt: bool,
}

pub(crate) struct Outcome {
    pub(crate) images: Vec<Images>,
    /// Whether an earlier request with the same token has committed. The images are then those of the current items.
    pub(crate) is_replay: bool,
}

/// The images, or `None` if an earlier request has committed, and the writes to all rows.
type Evaluation = (Result<Option<Vec<Images>>>, Vec<Option<Write>>);

pub(crate) fn check_size(bytes: usize) -> Result<()> {
    ensure!(
        bytes <= TRANSACTION_BYTES_MAX,
        invalid("Transaction request cannot be larger than 4 MB")
    );
    Ok(())
}

/// Returns the results of all items, or cancels the transaction with the reason of each item.
pub(crate) fn unless_canceled<T>(results: Vec<Result<T>>) -> Result<Vec<T>> {
    let Some(first) = results.iter().find_map(|it| it.as_ref().err()) else {
        return results.into_iter().collect();
    };
    let (mut codes, mut reasons, reason) = (Vec::new(), Vec::new(), first.reason);
    for result in results {
        reasons.push(if codes.is_empty() { b'[' } else { b',' });
        match result {
            Ok(_) => {
                codes.push("None");
                reasons.extend_from_slice(br#"{"Code":"None"}"#);
            }
            Err(error) => {
                codes.push(error.cancellation_code());
                reasons.extend(error.to_cancellation_reason());
            }
        }
    }
    reasons.push(b']');
    let message = format!(
        "Transaction cancelled, please refer cancellation reasons for specific reasons [{}]",
        codes.join(", ")
    );
    Err(Error::new("TransactionCanceledException", message)
        .because(reason)
        .with("CancellationReasons", reasons))
}

/// Converts the failure of a native transaction whose first rows are items of these tables.
pub(crate) fn error_of(failure: Failure, tables: &[Arc<Table>]) -> Error {
    let count = tables.len();
    let is_mixed = tables
        .windows(2)
        .any(|it| it[0].is_regional != it[1].is_regional);
    if is_mixed && failure.has_reason(Reason::LevelNotSupported) {
        return invalid("A transaction cannot combine regional tables with other tables");
    }
    let locked: Vec<usize> = failure
        .failed_items()
        .iter()
        .map(|it| it.index as usize)
        .filter(|it| *it < count)
        .collect();
    let error = Error::from(failure);
    if !error.has_reason(Reason::Contended) || error.may_have_applied() {
        return error;
    }
    let result = |index| match locked.is_empty() || locked.contains(&index) {
        true => Err(Error::transaction_conflict()),
        false => Ok(()),
    };
    unless_canceled((0..count).map(result).collect())
        .err()
        .unwrap_or(error)
}

impl Transaction {
    pub(crate) fn new(
        node: &LocalNode,
        steps: Vec<Step>,
        token: Option<Token>,
        is_in_doubt: bool,
    ) -> Result<Arc<Transaction>> {
        let recordings = steps.iter().map(|it| match it.access {
            Access::Read => Ok(Recording::default()),
            _ => Recording::new(node, &it.table, &it.address),
        });
        Ok(Arc::new(Transaction {
            recordings: recordings.collect::<Result<_>>()?,
            steps,
            token,
            is_in_doubt,
        }))
    }

    /// An error writes at most the markers, which confirms the values that caused it.
    fn evaluate(&self, values: &[Observed]) -> Evaluation {
        let (token, nothing) = (self.token.as_ref(), vec![None; values.len()]);
        let (rows, markers) = values.split_at(values.len() - token.map_or(0, |it| it.rows.len()));
        if let Some(earlier) = token.and_then(|it| it.claimant.check(markers).transpose()) {
            return (earlier.map(|_| None), nothing);
        }
        let error = match self.apply(rows) {
            Ok((images, mut writes)) => {
                writes.extend(token.map(Token::applied).unwrap_or_default());
                return (Ok(Some(images)), writes);
            }
            Err(error) => error,
        };
        match token.filter(|_| self.is_in_doubt).map(|it| it.rejected(0)) {
            Some(Ok(marks)) => (Err(error), [vec![None; rows.len()], marks].concat()),
            Some(Err(other)) => (Err(other), nothing),
            None => (Err(error), nothing),
        }
    }

    /// Returns the images, and the writes to the items and to the rows of their streams.
    fn apply(&self, values: &[Observed]) -> Result<(Vec<Images>, Vec<Option<Write>>)> {
        let (items, mut of_streams) = values.split_at(self.steps.len());
        let (mut results, mut bytes) = (Vec::new(), 0);
        for (step, row) in self.steps.iter().zip(items) {
            let result = step.apply(row);
            if let Ok((_, Some(effect))) = &result {
                bytes += effect.item_size;
            }
            // Beyond the limit, only the reasons for a cancellation matter.
            results.push(result.map(|it| (bytes <= TRANSACTION_BYTES_MAX).then_some(it)));
        }
        let applied = unless_canceled(results)?;
        check_size(bytes)?;
        let (images, effects): (Vec<_>, Vec<_>) = applied.into_iter().flatten().unzip();
        let mut writes: Vec<_> = effects
            .iter()
            .map(|it| it.as_ref().map(Effect::write))
            .collect();
        for ((recording, mut effect), item) in self.recordings.iter().zip(effects).zip(items) {
            let (own, rest) = of_streams.split_at(recording.len());
            let recorded = effect
                .as_mut()
                .and_then(|it| it.recorded(item.value.as_ref()));
            writes.extend(recording.writes(own, recorded)?);
            of_streams = rest;
        }
        Ok((images, writes))
    }

    /// `bytes` is the size of the request.
    pub(crate) async fn commit(
        self: &Arc<Transaction>,
        writers: &Writers,
        native: &Native,
        bytes: usize,
    ) -> Result<(Outcome, ReplyHeader)> {
        if let Some(token) = self.token.as_ref().filter(|it| it.is_used) {
            let settled = token.settle(native, false).await.map_err(in_progress)?;
            if let Some(header) = settled {
                return Ok((self.replayed(native).await, header));
            }
        }
        let _writers: Vec<_> = self
            .steps
            .iter()
            .filter(|it| it.access != Access::Read)
            .map(|it| writers.enter(&it.address))
            .collect();
        let items = self.steps.iter().map(|it| (it.address.clone(), it.access));
        let rows = items
            .chain(self.recordings.iter().flat_map(Recording::rows))
            .chain(self.token.iter().flat_map(|it| it.rows.clone()))
            .collect();
        let this = Arc::clone(self);
        let evaluate = move |values: &[Observed]| this.evaluate(values);
        let (result, header) = match native.transact_for(rows, bytes, evaluate).await {
            Ok(committed) => committed,
            Err(failure) => return self.after_failure(native, failure).await,
        };
        let outcome = match result? {
            Some(images) => Outcome {
                images,
                is_replay: false,
            },
            None => self.replayed(native).await,
        };
        Ok((outcome, header))
    }

    /// A cancellation tells the application to start over, so no request with the same token may have committed or commit later.
    async fn after_failure(
        &self,
        native: &Native,
        failure: Failure,
    ) -> Result<(Outcome, ReplyHeader)> {
        let tables: Vec<_> = self.steps.iter().map(|it| Arc::clone(&it.table)).collect();
        let error = error_of(failure, &tables);
        if !error.has_reason(Reason::Contended) || error.may_have_applied() {
            return Err(error);
        }
        if let Some(token) = &self.token
            && let Some(header) = token.settle(native, true).await.map_err(in_progress)?
        {
            return Ok((self.replayed(native).await, header));
        }
        match self.is_in_doubt && self.token.is_none() {
            true => Err(Error::earlier_attempt_unknown(error.reason)),
            false => Err(error),
        }
    }

    /// The outcome of a repeated request. The items only decide its consumed capacity, so one that cannot be read counts as absent.
    async fn replayed(&self, native: &Native) -> Outcome {
        let mut images = Vec::new();
        for Step { table, address, .. } in &self.steps {
            let read = native.get(address, at(Level::Eventual)).await;
            let value = read
                .ok()
                .and_then(|(it, _)| it.value)
                .filter(|it| native.hold(WRITE_COPIES).try_cover(it.len()));
            let item = value.filter(|it| table.item_in(&address.key, &address.sort, it).is_ok());
            images.push(Images::replayed(item.unwrap_or_default()));
        }
        Outcome {
            images,
            is_replay: true,
        }
    }
}

/// Converts an error that has kept a request from learning the outcome of its token.
fn in_progress(error: Error) -> Error {
    match error.is_temporary() {
        true => Error::transaction_in_progress(error.reason),
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::error::CONDITION_FAILED;

    #[test]
    fn cancellation_has_the_reason_and_the_item_of_each_step() {
        let item = json!({"p": {"S": "a"}});
        let failed =
            Error::new(CONDITION_FAILED, "failed").with("Item", item.to_string().into_bytes());
        let error = unless_canceled(vec![Ok(()), Err(failed), Err(invalid("wrong"))]).unwrap_err();
        assert!(
            error
                .message
                .ends_with("[None, ConditionalCheckFailed, ValidationError]")
        );
        let body: Json = serde_json::from_slice(&error.to_json()).unwrap();
        assert_eq!(
            body["CancellationReasons"],
            json!([
                {"Code": "None"},
                {"Code": "ConditionalCheckFailed", "Message": "failed", "Item": item},
                {"Code": "ValidationError", "Message": "wrong"},
            ])
        );
    }
}
