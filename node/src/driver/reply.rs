//! Sends the outcome of a request to its caller, and charges the result of a read to the memory budget.

use std::sync::Arc;

use hansa_consistency::key::Row;
use hansa_consistency::request::{Answer, Command, Reason, Refusal, Reply, ScannedRow};
use tokio::sync::oneshot;

use super::budget::{GroupMemory, RequestMemory};
use super::window::Running;

type Outcome = Result<Reply, Refusal>;

#[derive(Debug)]
pub(super) struct ReplySender {
    pub(super) sender: oneshot::Sender<Outcome>,
    /// The payer of a read's result, until the result has been charged.
    payer: Option<Payer>,
    /// Counts a strong request as running until it is answered or cancelled.
    running: Option<Running>,
}

#[derive(Debug)]
enum Payer {
    Request(Arc<RequestMemory>),
    Group(Arc<GroupMemory>, Row),
}

impl Payer {
    fn add_result(&self, bytes: usize) -> bool {
        match self {
            Payer::Request(memory) => memory.add_result(bytes),
            Payer::Group(memory, row) => memory.add_value(row, bytes),
        }
    }
}

impl From<oneshot::Sender<Outcome>> for ReplySender {
    fn from(sender: oneshot::Sender<Outcome>) -> ReplySender {
        ReplySender {
            sender,
            payer: None,
            running: None,
        }
    }
}

impl ReplySender {
    /// Charges the result to a client request, if there is one.
    pub(super) fn for_request(
        sender: oneshot::Sender<Outcome>,
        memory: Option<Arc<RequestMemory>>,
    ) -> ReplySender {
        let payer = memory.map(Payer::Request);
        ReplySender {
            sender,
            payer,
            running: None,
        }
    }

    /// Charges the result to a group of transactions, if there is one and the step returns a value.
    pub(super) fn for_step(
        sender: oneshot::Sender<Outcome>,
        group: Option<&Arc<GroupMemory>>,
        step: &Command,
    ) -> ReplySender {
        let read = group.zip(GroupMemory::row_read_by(step));
        let payer = read.map(|(group, row)| Payer::Group(Arc::clone(group), row.clone()));
        ReplySender {
            sender,
            payer,
            running: None,
        }
    }

    pub(super) fn count_as(&mut self, running: Running) {
        self.running = Some(running);
    }

    /// Charges the result, or replaces it with an error. A caller that does not poll its requests therefore cannot pile up results.
    pub(super) fn charge(&mut self, outcome: &mut Outcome) {
        if let Some(payer) = self.payer.take()
            && outcome
                .as_ref()
                .is_ok_and(|it| !payer.add_result(size_of_answer(&it.answer)))
        {
            let message = "this node has no memory left for the result of the read; retry later";
            *outcome = Err(Refusal::not_applied(Reason::Overloaded, message));
        }
    }

    /// Sends the outcome, and returns whether the caller was still waiting.
    pub(super) fn send(mut self, mut outcome: Outcome) -> bool {
        self.charge(&mut outcome);
        drop(self.running.take());
        self.sender.send(outcome).is_ok()
    }
}

fn size_of_answer(answer: &Answer) -> usize {
    let size_of_row = |it: &ScannedRow| {
        size_of::<ScannedRow>() + it.row.as_bytes().len() + it.found.size() + it.etag.len()
    };
    match answer {
        Answer::Read { found, etag, .. } => found.size() + etag.len(),
        Answer::Page { rows, .. } => rows.iter().map(size_of_row).sum(),
        Answer::IndexPage(page) => page
            .rows
            .iter()
            .map(|it| it.position.len() + size_of_row(&it.row))
            .sum(),
        // Writes are never discarded, so their results are charged only in the encoded reply.
        _ => 0,
    }
}
