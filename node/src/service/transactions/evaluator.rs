//! Runs a transaction's function for the coordinator, which sees only ciphertext and only the core's errors.

use std::time::Duration;

use futures_util::future::try_join_all;
use hansa_consistency::unstable::transaction::{
    Call, Committed, Evaluator, Failed, Observed, Verdict,
};
use hansa_consistency::unstable::{Reason, Refusal};
use hansa_proto::v1;
use tokio::sync::oneshot;

use super::items::row_to_wire;
use crate::failure::Failure;
use crate::service::Edge;
use crate::service::security::encrypted::RowCipher;

pub(super) struct NodeEvaluator<'a, F> {
    edge: &'a Edge,
    deadline: Duration,
    reply_to: &'a oneshot::Sender<Result<Committed, Failure>>,
    function: F,
    /// One entry for each target, which is `None` unless the row is encrypted by subject.
    ciphers: Vec<Option<RowCipher>>,
    /// The error that ended the evaluation.
    failure: Option<Failure>,
}

impl<'a, F: FnMut(&[Observed]) -> Result<Verdict, Failure> + Send> NodeEvaluator<'a, F> {
    pub(super) fn new(
        edge: &'a Edge,
        call: &Call,
        reply_to: &'a oneshot::Sender<Result<Committed, Failure>>,
        function: F,
    ) -> Self {
        let names = edge.names();
        NodeEvaluator {
            edge,
            deadline: call.deadline,
            reply_to,
            function,
            ciphers: call
                .targets
                .iter()
                .map(|it| RowCipher::of(&names, &it.row))
                .collect(),
            failure: None,
        }
    }

    async fn evaluate_encrypted(&mut self, stored: &[Observed]) -> Result<Verdict, Failure> {
        let (edge, deadline, mut values) = (self.edge, self.deadline, stored.to_vec());
        let mut decryptions = Vec::new();
        for (cipher, row) in self.ciphers.iter_mut().zip(&mut values) {
            if let Some(cipher) = cipher {
                decryptions.push(cipher.decrypt(edge, &mut row.value, deadline));
            }
        }
        try_join_all(decryptions).await?;
        let mut verdict = (self.function)(&values)?;
        if let Verdict::Commit(writes) = &mut verdict {
            let mut encryptions = Vec::new();
            for (cipher, write) in self.ciphers.iter_mut().zip(writes) {
                if let (Some(cipher), Some(write)) = (cipher, write) {
                    encryptions.push(cipher.encrypt(edge, &mut write.value, deadline));
                }
            }
            try_join_all(encryptions).await?;
        }
        Ok(verdict)
    }

    /// Decrypts the coordinator's result, and converts its error.
    pub(super) fn into_result(
        self,
        result: Result<Committed, Failed>,
        attempts: u32,
    ) -> Result<Committed, Failure> {
        let mut committed = match result {
            Ok(committed) => committed,
            Err(failed) => return Err(self.into_failure(failed, attempts)),
        };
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

    fn into_failure(self, failed: Failed, attempts: u32) -> Failure {
        if let Some(mut failure) = self.failure {
            if attempts > 0 {
                (failure.applied, failure.message) =
                    (failed.refusal.applied, failed.refusal.message);
            }
            return failure;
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
        Failure::from_refusal(self.edge.names().cluster(), failed.refusal).with_failed_items(items)
    }
}

impl<F: FnMut(&[Observed]) -> Result<Verdict, Failure> + Send> Evaluator for NodeEvaluator<'_, F> {
    async fn evaluate(&mut self, values: &[Observed]) -> Result<Verdict, Refusal> {
        // Each attempt starts with an evaluation, so a cancelled call makes no further attempt.
        if self.reply_to.is_closed() {
            return Err(Refusal::not_applied(
                Reason::DeadlineExceeded,
                "the client has stopped waiting",
            ));
        }
        let verdict = match self.ciphers.iter().any(Option::is_some) {
            true => Box::pin(self.evaluate_encrypted(values)).await,
            false => (self.function)(values),
        };
        // The client gets the reason of the stored failure, which the core may not have.
        verdict.map_err(|it| {
            Refusal::not_applied(Reason::Invalid, self.failure.insert(it).message.clone())
        })
    }
}
