//! The admission of a request for data, which the native APIs and the DynamoDB endpoint share.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;
use tokio::time::timeout;

use super::command::Command;
use super::description::level_name;
use crate::access::Principal;
use crate::audit::subject::AuditSubject;
use crate::driver::DriverHandle;
use crate::failure::Failure;
use crate::limits::MEET_WITHIN;
use crate::service::Service;
use crate::settings::Names;
use crate::wire::request_ids::has_attempt_number;

/// A request in progress. Dropping it records the request in the audit log, with the outcome `abandoned` unless [`Admission::end`] was
/// called. It can own or borrow the node and the caller.
pub(super) struct Admission<E: Deref<Target = Service>, P: Borrow<Principal>> {
    service: E,
    principal: P,
    command: &'static str,
    keyspace: Option<KeyspaceId>,
    /// The operation and the table, for a request to an endpoint.
    pub(super) subject: Option<AuditSubject>,
    /// The level that labels the request in the metrics.
    pub(super) level: v1::Level,
    outcome: &'static str,
    began: Instant,
}

impl<E: Deref<Target = Service>, P: Borrow<Principal>> Admission<E, P> {
    /// Counts the request as in progress. This precedes [`Admission::check_open`], so if an operator drains the node concurrently, either
    /// the drain counts the request, or the request is rejected.
    pub(super) fn begin(
        service: E,
        principal: P,
        command: &'static str,
        keyspace: Option<KeyspaceId>,
        level: v1::Level,
    ) -> Admission<E, P> {
        service.requests.serving.fetch_add(1, Ordering::SeqCst);
        Admission {
            service,
            principal,
            command,
            keyspace,
            subject: None,
            level,
            outcome: "abandoned",
            began: Instant::now(),
        }
    }

    /// Fails if the node does not serve clients. A stopping or drained node still accepts a retry whose first attempt it received,
    /// because no other node may know the outcome of that attempt.
    pub(super) fn check_open(
        &self,
        names: &Names,
        options: Option<&v1::RequestOptions>,
    ) -> Result<(), Failure> {
        match self.service.check_accepts_clients() {
            Err(closed) if !self.service.is_retry_of_local_attempt(options) => Err(closed),
            _ => self.service.check_not_witness(names),
        }
    }

    /// Records the outcome, which is `ok` or the reason of an error. Returns the duration of the request.
    pub(super) fn end(mut self, outcome: &'static str) -> Duration {
        self.outcome = outcome;
        let (labels, took) = ((self.command, level_name(self.level)), self.began.elapsed());
        self.service
            .metrics
            .operation(self.keyspace, labels, outcome, took);
        took
    }
}

impl<E: Deref<Target = Service>, P: Borrow<Principal>> Drop for Admission<E, P> {
    fn drop(&mut self) {
        let principal: &Principal = self.principal.borrow();
        self.service.requests.serving.fetch_sub(1, Ordering::SeqCst);
        self.service.count_with(
            principal,
            self.command,
            self.keyspace,
            self.subject.as_ref(),
            self.outcome,
        );
    }
}

impl Service {
    /// Records a request for data that a transport has rejected before decoding it, and returns its error. `keyspace` may be empty.
    pub(crate) fn reject_undecoded(
        &self,
        principal: &Principal,
        command: Command,
        keyspace: &str,
        failure: Failure,
    ) -> Failure {
        let names = self.names();
        let id = names.keyspace(keyspace).map(|it| it.0);
        let admission =
            Admission::begin(self, principal, command.name(), id, v1::Level::Unspecified);
        let failure = admission.check_open(&names, None).err().unwrap_or(failure);
        admission.end(failure.reason);
        failure
    }

    fn is_retry_of_local_attempt(&self, options: Option<&v1::RequestOptions>) -> bool {
        let id = options.and_then(|it| it.request_id.as_ref());
        id.filter(|id| id.attempt > 0 && has_attempt_number(id))
            .is_some_and(|id| id.first_node == self.names().node_name(self.node))
    }

    /// Delays a request for at most `most`, until a node that has just started is ready. Returns the delay, or `None` once the time for
    /// startup has passed. After a timeout, the request is served anyway, and the core reports what it lacks.
    pub(super) async fn wait_after_startup(
        &self,
        most: Duration,
        is_ready: fn(&DriverHandle) -> bool,
    ) -> Option<Duration> {
        let left = MEET_WITHIN.checked_sub(self.started.elapsed())?;
        let (mut driver, began) = (self.driver.clone(), Instant::now());
        let ready = async move { while !is_ready(&driver) && driver.next_status().await {} };
        let _ = Box::pin(timeout(left.min(most), ready)).await;
        Some(began.elapsed())
    }
}
