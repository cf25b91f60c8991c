//! Runs a transaction's function for the coordinator, which sees only ciphertext and only the core's errors, and passes on its reply.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::try_join_all;
use hansa_consistency::key::Row;
use hansa_consistency::request::{Applied, Reason, Refusal};
use hansa_consistency::transaction::{
    Call, Committed, Failed, Member, Observed, TransactionId, Verdict,
};
use hansa_proto::v1;
use tokio::sync::oneshot;

use super::admission::Admitted;
use super::capacity::Running;
use super::items::row_to_wire;
use crate::driver::{Caller, GroupMemory};
use crate::failure::Failure;
use crate::limits::TRANSACTION_GROUP_READ_BYTES_MAX;
use crate::lock::lock;
use crate::service::Service;
use crate::service::security::encrypted::RowCipher;

type Function = Box<dyn FnMut(&[Observed]) -> Result<Verdict, Failure> + Send>;
type Outcome = Result<Committed, Failure>;

/// A transaction that has passed the node's limits, and counts toward them until it is dropped.
pub(super) struct Accepted {
    caller: Caller,
    _admitted: Admitted,
    _running: Running,
    function: Mutex<Function>,
}

impl Accepted {
    pub(super) fn new(
        caller: Caller,
        admitted: Admitted,
        running: Running,
        function: impl FnMut(&[Observed]) -> Result<Verdict, Failure> + Send + 'static,
    ) -> Arc<Accepted> {
        Arc::new(Accepted {
            caller,
            _admitted: admitted,
            _running: running,
            function: Mutex::new(Box::new(function)),
        })
    }

    /// Runs the function, unless the values exceed the limit.
    fn evaluate(&self, values: &[Observed], limit: usize) -> Result<Verdict, Failure> {
        let bytes = Observed::total_bytes(values);
        if bytes > limit {
            return Err(too_many_bytes(bytes, limit));
        }
        lock(&self.function)(values)
    }
}

fn too_many_bytes(bytes: usize, limit: usize) -> Failure {
    let message = format!(
        "the rows with a condition, `add`, `read`, `keep_ttl` or a unique index hold {bytes} bytes, but a transaction can read at most \
         {limit}, so nothing was written; use fewer or smaller rows"
    );
    Failure::invalid("items", message)
}

/// One call of an accepted transaction.
pub(super) struct NodeMember {
    /// Weak, because the service's queue holds the waiting members.
    service: Weak<Service>,
    call: Arc<Call>,
    accepted: Arc<Accepted>,
    /// `None` after the reply.
    reply_to: Option<oneshot::Sender<Outcome>>,
    /// One entry for each target, which is `None` unless the row is encrypted by subject.
    ciphers: Vec<Option<RowCipher>>,
    /// The error that ended the evaluation.
    failure: Option<Failure>,
    has_attempts: bool,
    /// The sizes of the large values that the call's groups have read. With them, a later group does not read more than it can keep.
    large_values: BTreeMap<Row, usize>,
}

impl NodeMember {
    pub(super) fn new(
        service: &Arc<Service>,
        call: Arc<Call>,
        accepted: Arc<Accepted>,
    ) -> (NodeMember, oneshot::Receiver<Outcome>) {
        let (names, (reply_to, reply)) = (service.names(), oneshot::channel());
        let ciphers = call.targets.iter().map(|it| RowCipher::of(&names, &it.row));
        let member = NodeMember {
            service: Arc::downgrade(service),
            ciphers: ciphers.collect(),
            call,
            accepted,
            reply_to: Some(reply_to),
            failure: None,
            has_attempts: false,
            large_values: BTreeMap::new(),
        };
        (member, reply)
    }

    pub(super) fn caller(&self) -> Caller {
        self.accepted.caller
    }

    async fn evaluate_encrypted(
        &mut self,
        service: &Service,
        stored: &[Observed],
    ) -> Result<Verdict, Failure> {
        let (deadline, mut values) = (self.call.deadline, stored.to_vec());
        let mut decryptions = Vec::new();
        for (cipher, row) in self.ciphers.iter_mut().zip(&mut values) {
            if let Some(cipher) = cipher {
                decryptions.push(cipher.decrypt(service, &mut row.value, deadline));
            }
        }
        try_join_all(decryptions).await?;
        let mut verdict = self.accepted.evaluate(&values, self.call.read_bytes_max)?;
        if let Verdict::Commit(writes) = &mut verdict {
            let mut encryptions = Vec::new();
            for (cipher, write) in self.ciphers.iter_mut().zip(writes) {
                if let (Some(cipher), Some(write)) = (cipher, write) {
                    encryptions.push(cipher.encrypt(service, &mut write.value, deadline));
                }
            }
            try_join_all(encryptions).await?;
        }
        Ok(verdict)
    }

    /// Decrypts the coordinator's result, and converts its error.
    fn outcome(&mut self, service: &Service, result: Result<Committed, Failed>) -> Outcome {
        let mut committed = result.map_err(|it| self.failure(service, it))?;
        let rows = committed.read.iter_mut().zip(&mut committed.written);
        for (cipher, (read, written)) in self.ciphers.iter().zip(rows) {
            let Some(cipher) = cipher else { continue };
            cipher.decrypt_again(&mut read.value);
            if let Some(written) = written {
                cipher.decrypt_again(&mut written.value);
            }
        }
        Ok(committed)
    }

    fn failure(&mut self, service: &Service, failed: Failed) -> Failure {
        if let Some(mut failure) = self.failure.take() {
            if self.has_attempts {
                (failure.applied, failure.message) =
                    (failed.refusal.applied, failed.refusal.message);
            }
            return failure;
        }
        if failed.refusal.reason == Reason::Overloaded
            && let Some(memory) = GroupMemory::current()
        {
            let read = self.call.targets.iter().filter(|it| it.reads);
            let bytes: usize = read.map(|it| memory.bytes_of(&it.row)).sum();
            // If the call's own values can never fit, a retry would not help.
            if bytes > TRANSACTION_GROUP_READ_BYTES_MAX && failed.refusal.applied == Applied::No {
                return too_many_bytes(bytes, self.call.read_bytes_max);
            }
            if self.call.targets.iter().any(|it| memory.lacks(&it.row)) {
                service.metrics.memory_rejections.inc();
            }
        }
        let mut items = Vec::new();
        for mut item in failed.items {
            if let (Some(Some(cipher)), Some(row)) =
                (self.ciphers.get(item.index), &mut item.current)
            {
                cipher.decrypt_again(&mut row.value);
            }
            items.push(v1::FailedItem {
                index: item.index as u32,
                reason: item.reason.name().to_owned(),
                current: item.current.map(row_to_wire),
            });
        }
        Failure::from_refusal(service.names().cluster(), failed.refusal).with_failed_items(items)
    }
}

impl Member for NodeMember {
    fn call(&self) -> &Arc<Call> {
        &self.call
    }

    async fn evaluate(&mut self, values: &[Observed]) -> Result<Verdict, Refusal> {
        // Each attempt starts with an evaluation, so a cancelled call takes part in no further attempt.
        let is_awaited = self.reply_to.as_ref().is_some_and(|it| !it.is_closed());
        let Some(service) = self.service.upgrade().filter(|_| is_awaited) else {
            let message = "the client has stopped waiting";
            return Err(Refusal::not_applied(Reason::DeadlineExceeded, message));
        };
        let verdict = match self.ciphers.iter().any(Option::is_some) {
            true => Box::pin(self.evaluate_encrypted(&service, values)).await,
            false => self.accepted.evaluate(values, self.call.read_bytes_max),
        };
        // The client gets the reason of the stored failure, which the core may not have.
        verdict.map_err(|it| {
            Refusal::not_applied(Reason::Invalid, self.failure.insert(it).message.clone())
        })
    }

    fn large_values(&mut self) -> Vec<(Row, usize)> {
        if let Some(memory) = GroupMemory::current() {
            for target in &self.call.targets {
                let bytes = memory.bytes_of(&target.row);
                if bytes > 0 {
                    self.large_values.insert(target.row.clone(), bytes);
                }
            }
        }
        self.large_values.clone().into_iter().collect()
    }

    fn note_attempt(&mut self, _: TransactionId) {
        self.has_attempts = true;
        if let Some(service) = self.service.upgrade() {
            service.metrics.transactions.count_attempt();
        }
    }

    fn reply(&mut self, result: Result<Committed, Failed>) -> bool {
        let (Some(service), Some(reply_to)) = (self.service.upgrade(), self.reply_to.take()) else {
            return false;
        };
        let (outcome, metrics) = (
            self.outcome(&service, result),
            &service.metrics.transactions,
        );
        match &outcome {
            Ok(committed) if committed.replayed => metrics.count_call("replayed"),
            Ok(_) => metrics.count_call("committed"),
            // The call is planned again.
            Err(failure) if failure.is_outdated_plan() => {}
            Err(failure) => metrics.count_call(failure.reason),
        }
        reply_to.send(outcome).is_ok()
    }
}
