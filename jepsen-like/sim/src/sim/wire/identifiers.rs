//! An identifier always names the same content: W13 to W17. W4 and W8 say the same of ballots and log positions.
//!
//! A receiver that knows an identifier skips the work, or takes a reply for the answer to its request. If the identifier had a second
//! content, clients would notice only when the two messages meet at one node in the right order.
//!
//! | Exception | Rules | Reason |
//! | --- | --- | --- |
//! | The node that chose the identifier has lost data in between. | W13 to W15 | It can have lost its clock bound and its start number. |
//! | A barrier has voided the operation. | W13 | The batch keeps its number, so that an earlier attempt still returns its outcomes. |
//! | The prepare only requests an earlier outcome, or was voided. | W16 | It has the attempt's ID, but cannot add an intent. |

use bytes::Bytes;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::message::{Message, Vote};
use hansa_consistency::register::{Action, Batch, Expect, Operation, StrongValue};
use hansa_consistency::request::Command;
use hansa_consistency::transaction::{IntentStep, Owner, Prepare, TransactionId};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Origin, Stamp};

use super::proposers::Values;
use super::register::value_in;
use super::{Check, Rule};

/// A number that a node has chosen, with that node's losses.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Number {
    node: NodeId,
    losses: u64,
    number: u64,
}

impl Number {
    fn of(check: &Check<'_>, node: NodeId, number: u64) -> Number {
        Number {
            node,
            losses: check.senders.losses(node),
            number,
        }
    }
}

/// The kind of request in a round. A read and the accept requests of its write-back share a round.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Round {
    Prepare,
    Accept,
    Read,
    Delegate,
    Combine,
}

/// The owner of an intent, and the values that it writes.
type AttemptContent = (Owner, Vec<Option<Bytes>>);

/// The first content of each identifier.
#[derive(Debug, Default)]
pub(super) struct Identifiers {
    batches: Values<(Row, Origin, Number), Vec<Operation>>,
    rounds: Values<(Round, Number), (Row, Option<Ballot>)>,
    forwards: Values<Number, Command>,
    records: Values<TransactionId, Row>,
    prepares: Values<(TransactionId, Row), AttemptContent>,
    versions: Values<(Row, Stamp), Option<Bytes>>,
}

fn is_void(operation: &Operation) -> bool {
    match &operation.action {
        Action::CompareAndSet(expect, None) => *expect == Expect::never(),
        Action::Intent(IntentStep::Prepare(prepare)) => cannot_succeed(prepare),
        _ => false,
    }
}

fn cannot_succeed(prepare: &Prepare) -> bool {
    prepare.expect.clone().map(Expect::Etag) == Some(Expect::never())
}

impl Identifiers {
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        self.check_round(check, message);
        if let Some((row, _, value)) = value_in(message) {
            self.check_value(check, row, value);
        }
        match message {
            Message::Combine { vote, errand } => self.check_batch(check, &vote.row, errand),
            Message::Delegate(it) => {
                for batch in &it.errands {
                    self.check_batch(check, &it.vote.row, batch);
                }
            }
            Message::Forward { id, request, .. } if !request.command.is_read() => {
                let key = Number::of(check, check.sent.node, *id);
                self.forwards
                    .check(check, Rule::Forward, key, &request.command, PartialEq::eq);
                if let Command::Intent(row, IntentStep::Prepare(prepare)) = &request.command {
                    self.check_prepare(check, row, prepare);
                }
            }
            _ => {}
        }
    }

    /// Checks W14. A response has the round of its receiver.
    fn check_round(&mut self, check: &mut Check<'_>, message: &Message) {
        let (from, to) = (check.sent.node, check.sent.to);
        let (kind, requester, vote, ballot): (Round, NodeId, &Vote, Option<Ballot>) = match message
        {
            Message::Prepare { vote, ballot } => (Round::Prepare, from, vote, Some(*ballot)),
            Message::Promised { vote, ballot, .. } => (Round::Prepare, to, vote, Some(*ballot)),
            Message::Accept { vote, ballot, .. } => (Round::Accept, from, vote, Some(*ballot)),
            Message::Accepted { vote, ballot, .. } => (Round::Accept, to, vote, Some(*ballot)),
            Message::Read { vote, .. } => (Round::Read, from, vote, None),
            Message::ReadAnswer { vote, .. } => (Round::Read, to, vote, None),
            Message::Delegate(it) => (
                Round::Delegate,
                it.ballot.origin.node,
                &it.vote,
                Some(it.ballot),
            ),
            Message::Delegated(it) => (
                Round::Delegate,
                it.ballot.origin.node,
                &it.vote,
                Some(it.ballot),
            ),
            Message::Combine { vote, errand } => {
                // A batch's ID has the form of a ballot.
                let (n, origin) = (errand.group, errand.proposer);
                (Round::Combine, from, vote, Some(Ballot { n, origin }))
            }
            _ => return,
        };
        // No node waits for the responses in round 0.
        if vote.round != 0 {
            let key = (kind, Number::of(check, requester, vote.round));
            let subject = (vote.row.clone(), ballot);
            self.rounds
                .check(check, Rule::Round, key, &subject, PartialEq::eq);
        }
    }

    /// Checks W13.
    fn check_batch(&mut self, check: &mut Check<'_>, row: &Row, batch: &Batch) {
        let number = Number::of(check, batch.proposer.node, batch.group);
        let key = (row.clone(), batch.proposer, number);
        self.batches
            .check(check, Rule::Batch, key, &batch.operations, |known, sent| {
                let is_same = |(a, b): (&Operation, &Operation)| a == b || is_void(a) || is_void(b);
                known.len() == sent.len() && known.iter().zip(sent).all(is_same)
            });
        for operation in &batch.operations {
            if let Action::Intent(IntentStep::Prepare(prepare)) = &operation.action {
                self.check_prepare(check, row, prepare);
            }
        }
        if let Some(eventual) = &batch.eventual {
            self.check_version(check, row, &eventual.state);
        }
    }

    fn check_prepare(&mut self, check: &mut Check<'_>, row: &Row, prepare: &Prepare) {
        if !cannot_succeed(prepare) {
            let only = prepare.write.iter().filter(|_| prepare.versions.is_empty());
            let values = only.chain(prepare.versions.iter().map(|it| &it.value));
            self.check_attempt(check, row, &prepare.owner, values.cloned().collect());
        }
    }

    fn check_value(&mut self, check: &mut Check<'_>, row: &Row, value: &StrongValue) {
        if let Some(state) = &value.state {
            self.check_version(check, row, state);
        }
        for intent in value.intents() {
            let values = intent.states().map(|it| it.1.bytes().cloned());
            self.check_attempt(check, row, &intent.owner, values.collect());
            for (_, state) in intent.states() {
                self.check_version(check, row, state);
            }
        }
    }

    /// Checks W16 for a prepare or an intent with these writes.
    fn check_attempt(
        &mut self,
        check: &mut Check<'_>,
        row: &Row,
        owner: &Owner,
        values: Vec<Option<Bytes>>,
    ) {
        let id = owner.tag.id;
        self.records
            .check(check, Rule::Attempt, id, &owner.record, PartialEq::eq);
        let content = (owner.clone(), values);
        self.prepares.check(
            check,
            Rule::Attempt,
            (id, row.clone()),
            &content,
            PartialEq::eq,
        );
    }

    /// Checks W17. A touch changes only the expiry of a version.
    fn check_version(&mut self, check: &mut Check<'_>, row: &Row, state: &State) {
        if let Some(stamp) = state.stamp() {
            let (key, value) = ((row.clone(), *stamp), state.bytes().cloned());
            self.versions
                .check(check, Rule::Version, key, &value, PartialEq::eq);
        }
    }
}
