//! Combines the outcomes of a batch's items into one reply, with one session token and one receipt.

use bytes::Bytes;
use hansa_consistency::request::{Answer, Applied, Level, Reason, Receipt, Reply};
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1;

use super::Visible;
use crate::failure::{Failure, FailureKind};
use crate::service::Service;
use crate::service::kv::fence;
use crate::wire::{self, Options};

pub(super) type ItemOutcome = Result<(ItemReply, Visible), Failure>;

/// The parts of a reply that are reported for each item.
pub(super) struct ItemReply {
    answer: Answer,
    level: Level,
}

/// The results of a batch's requests.
pub(super) struct Results {
    /// The result of each request, in order, or `None` if it has not been set.
    pub(super) items: Vec<Option<Result<ItemReply, Failure>>>,
    /// The combined reply of the applied requests.
    pub(super) applied: Option<Reply>,
}

impl Results {
    pub(super) fn new(count: usize) -> Results {
        Results {
            items: std::iter::repeat_with(|| None).take(count).collect(),
            applied: None,
        }
    }

    /// Sets the result of the request at a position.
    pub(super) fn set(&mut self, at: usize, result: Result<Reply, Failure>) {
        if let Ok(reply) = &result {
            self.add_applied(reply);
        }
        let item = |Reply { answer, level, .. }: Reply| ItemReply { answer, level };
        self.items[at] = Some(result.map(item));
    }

    /// Sets the results of the puts at these positions, from the result of the request in which they shared a log entry.
    pub(super) fn set_shared(&mut self, positions: &[usize], result: Result<Reply, Failure>) {
        let reply = match result {
            Ok(reply) => reply,
            Err(failure) => {
                for at in positions {
                    self.items[*at] = Some(Err(failure.clone()));
                }
                return;
            }
        };
        self.add_applied(&reply);
        if let Answer::Page { rows, .. } = reply.answer {
            for (at, row) in positions.iter().zip(rows) {
                let (etag, level) = (row.etag, reply.level);
                let answer = Answer::Written { etag, total: 0 };
                self.items[*at] = Some(Ok(ItemReply { answer, level }));
            }
        }
    }

    fn add_applied(&mut self, reply: &Reply) {
        match &mut self.applied {
            Some(all) => join(all, reply),
            None => self.applied = Some(reply.clone()),
        }
    }
}

const OWN_REQUEST_ID: &str = ". Each item of a batch has its own request ID (`request_session`), which is valid only for that item";

/// Adds an applied item to the combined reply.
fn join(all: &mut Reply, item: &Reply) {
    all.join(item);
    let (all, item) = (&mut all.receipt, &item.receipt);
    // The items ran concurrently.
    all.wan_round_trips = all.wan_round_trips.max(item.wan_round_trips);
    all.durable_regions
        .retain(|it| item.durable_regions.contains(it));
}

/// Fails if all items were rejected, and some for a reason that concerns the node or the request. Clients then retry and fail over as
/// they do for a single write. A failed condition is a result, which such a retry would hide.
pub(super) fn check_common_failure(outcomes: &[ItemOutcome]) -> Result<(), Failure> {
    let is_rejected =
        |it: &Failure| it.applied == Applied::No && !it.has_reason(Reason::ConditionFailed);
    if !outcomes
        .iter()
        .all(|it| it.as_ref().is_err_and(is_rejected))
    {
        return Ok(());
    }
    let concerns_node = [
        Reason::QuorumUnreachable,
        Reason::SessionUnavailable,
        Reason::SessionLost,
        Reason::NotHere,
        Reason::AwaitingReadmission,
        Reason::BacklogFull,
        Reason::StoreFailed,
        Reason::ShuttingDown,
        Reason::Overloaded,
        Reason::ClockOutOfBounds,
    ];
    let is_general = |failure: &&Failure| {
        concerns_node.into_iter().any(|it| failure.has_reason(it))
            || failure.kind() == FailureKind::KeyUnreachable
    };
    let mut failures = outcomes.iter().filter_map(|it| it.as_ref().err());
    failures
        .find(is_general)
        .map_or(Ok(()), |it| Err(it.clone()))
}

impl Service {
    /// `sessions` has the session of each item's request ID, or 0.
    pub(super) fn batch_reply(
        &self,
        options: &Options,
        outcomes: Vec<ItemOutcome>,
        applied: Option<Reply>,
        sessions: &[u64],
    ) -> Result<v1::BatchWriteReply, Failure> {
        let (names, now, hlc) = (self.names(), self.driver.now(), self.hlc());
        // Do not start with the request's context. The items' contexts include it, and a join would keep its older loss mark.
        let mut context = Context::new();
        let mut results = Vec::with_capacity(outcomes.len());
        for (index, outcome) in outcomes.into_iter().enumerate() {
            let mut result = v1::BatchWriteResult::default();
            match outcome {
                Ok((reply, visible)) => {
                    let Answer::Written { etag, total } = reply.answer else {
                        return Err(Failure::internal(
                            "internal error: a write returned an unexpected kind of reply",
                        ));
                    };
                    result.fence = fence(reply.level, &etag);
                    result.total = visible.total.then_some(total);
                    if visible.etag {
                        result.etag = etag;
                    }
                }
                Err(mut failure) => {
                    let token = Bytes::from(std::mem::take(&mut failure.session_token));
                    let seen =
                        SessionToken::decode(names.cluster(), now, &token).map_err(|error| {
                            let mut failure = Failure::token(&error);
                            failure.applied = Applied::Maybe;
                            failure
                        })?;
                    context.join(&seen);
                    if failure.applied == Applied::Maybe && sessions[index] != 0 {
                        failure.message += OWN_REQUEST_ID;
                    }
                    result.error = Some(in_item(failure, index).into_error(hlc));
                    result.request_session = sessions[index];
                }
            }
            results.push(result);
        }
        let (level, hlc, receipt) = match applied {
            Some(all) => {
                context.join(&all.context);
                (all.level, all.hlc, all.receipt)
            }
            None => (options.level, hlc, Receipt::default()),
        };
        let context = if context.is_empty() {
            &options.context
        } else {
            &context
        };
        let header = wire::header(
            &names,
            self.node,
            wire::reached(level, None),
            context,
            hlc,
            &receipt,
        );
        Ok(v1::BatchWriteReply {
            header: Some(header),
            results,
        })
    }
}

/// Converts the field of a single write's failure to the corresponding field of the batch.
fn in_item(failure: Failure, index: usize) -> Failure {
    match failure.field {
        "value" => failure.at("put").in_item(index),
        "element" => failure.at("change").in_item(index),
        "" | "keyspace" => failure,
        field if field.starts_with("options") => failure,
        _ => failure.in_item(index),
    }
}
