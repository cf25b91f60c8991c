//! Decides which events go into the audit log and when they are written. Also serves `Security.Audit`, which reads the
//! log.

use std::sync::Arc;
use std::time::Instant;

use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::request::{Applied, Reason};
use hansa_proto::v1;
use tokio::time::sleep;

use crate::access::Principal;
use crate::audit::subject::AuditSubject;
use crate::audit::{Call, Event, Head, timestamp};
use crate::cipher::{fingerprint, sha256};
use crate::failure::Failure;
use crate::limits::{AUDIT_INTERVAL, WITNESS_INTERVAL};
use crate::mutant::{DiskMutant, DiskRules};
use crate::service::Service;

/// Returns `ok`, or the reason of the error.
pub(crate) fn outcome<T>(result: &Result<T, Failure>) -> &'static str {
    result
        .as_ref()
        .map_or_else(|failure| failure.reason, |_| "ok")
}

/// Reports the outcome of a request exactly once. If the caller disconnects first, the outcome is `abandoned`, although a write may
/// still be applied.
pub(crate) struct OutcomeGuard<F: Fn(&'static str)> {
    tell: F,
    outcome: &'static str,
}

impl<F: Fn(&'static str)> OutcomeGuard<F> {
    pub(crate) fn of(tell: F) -> OutcomeGuard<F> {
        OutcomeGuard {
            tell,
            outcome: "abandoned",
        }
    }

    pub(crate) fn with<T>(mut self, result: &Result<T, Failure>) {
        self.outcome = outcome(result);
    }
}

impl<F: Fn(&'static str)> Drop for OutcomeGuard<F> {
    fn drop(&mut self) {
        (self.tell)(self.outcome);
    }
}

fn call(
    principal: &Principal,
    did: &'static str,
    keyspace: Option<KeyspaceId>,
    subject: Option<&AuditSubject>,
    outcome: &'static str,
) -> Call {
    Call {
        who: Arc::clone(&principal.name),
        purpose: principal.purpose.clone(),
        from: principal.region,
        did,
        keyspace,
        subject: subject.cloned(),
        outcome,
    }
}

impl Service {
    /// Counts a call for the audit log.
    pub(crate) fn count(
        &self,
        principal: &Principal,
        did: &'static str,
        keyspace: Option<KeyspaceId>,
        outcome: &'static str,
    ) {
        self.count_with(principal, did, keyspace, None, outcome);
    }

    /// Like [`Service::count`], for a call that may be an operation of an endpoint.
    pub(in crate::service) fn count_with(
        &self,
        principal: &Principal,
        did: &'static str,
        keyspace: Option<KeyspaceId>,
        subject: Option<&AuditSubject>,
        outcome: &'static str,
    ) {
        if let Some(audit) = &self.security.audit {
            audit.count(call(principal, did, keyspace, subject, outcome));
        }
    }

    /// Runs an operator's action between two durable audit lines. The log therefore records every action, even if the node stops
    /// midway or the caller disconnects. `about` must not contain text that a client chose.
    pub(in crate::service) async fn recorded<T>(
        self: &Arc<Service>,
        principal: &Principal,
        did: &'static str,
        keyspace: Option<KeyspaceId>,
        about: String,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.recorded_as(principal, did, keyspace, None, about, work, outcome)
            .await?
    }

    /// Like [`Service::recorded`], for work with any result. Fails only if the log cannot be written.
    pub(in crate::service) async fn recorded_as<T>(
        self: &Arc<Service>,
        principal: &Principal,
        did: &'static str,
        keyspace: Option<KeyspaceId>,
        subject: Option<&AuditSubject>,
        about: String,
        work: impl Future<Output = T>,
        outcome: fn(&T) -> &'static str,
    ) -> Result<T, Failure> {
        let Some(audit) = &self.security.audit else {
            return Ok(work.await);
        };
        let line = |outcome| {
            vec![Event {
                about: Some(about.clone()),
                ..audit.event(&call(principal, did, keyspace, subject, outcome))
            }]
        };
        let begun = self.write_audit(line("begun")).await;
        if !DiskRules::of_process().broken(DiskMutant::AuditNotAwaited) {
            begun?;
        }
        let result = work.await;
        self.write_audit(line(outcome(&result)))
            .await
            .map_err(|mut failure| {
                failure.applied = Applied::Maybe;
                failure
            })?;
        Ok(result)
    }

    async fn write_audit(self: &Arc<Service>, events: Vec<Event>) -> Result<(), Failure> {
        let written = self.blocking(|service| {
            service
                .security
                .audit
                .as_ref()
                .map_or(Ok(()), |it| it.write(events))
        });
        written.await?.map_err(|error| {
            let message = format!(
                "cannot write this node's audit log: {error}; free disk space on this node, or \
                 send the request to another node"
            );
            Failure::rejected(Reason::StoreFailed, message)
        })
    }

    /// Periodically writes the call counts and any changes of the node's state (see `facts`) to the audit log, until the future is
    /// dropped.
    pub(in crate::service) async fn write_audit_periodically(self: Arc<Service>) {
        let (mut written, mut witnessed) = (Vec::new(), Instant::now());
        while self.security.audit.is_some() {
            let facts = self.facts();
            let news = facts.iter().filter(|it| !written.contains(*it));
            let mut events: Vec<Event> = news
                .map(|(did, about)| Event::new(did, Some(about.clone())))
                .collect();
            if witnessed.elapsed() >= WITNESS_INTERVAL {
                witnessed = Instant::now();
                events.extend(self.witnessed());
            }
            // A failure is logged and counted, and the facts are written again in the next round.
            if self.write_audit(events).await.is_ok() {
                written = facts;
            }
            sleep(AUDIT_INTERVAL).await;
        }
    }

    /// Writes the last audit lines before the node stops.
    pub(crate) async fn finish_audit(self: &Arc<Service>) {
        let mut events = self.witnessed();
        events.push(Event::new("stop", None));
        // Ignore a failure, which the audit log has already logged and counted.
        let _ = self.write_audit(events).await;
    }

    /// The properties of the node that get an audit line whenever they change, such as its certificate and the version of its access
    /// rules.
    fn facts(&self) -> Vec<(&'static str, String)> {
        let refused = Some(self.border().refused()).filter(|it| *it > 0);
        let identity = self
            .security
            .safeguards
            .certs
            .as_ref()
            .and_then(|it| it.identity());
        let certificate = identity.and_then(|it| {
            let until = timestamp(it.ends_at.unsigned_abs());
            Some(format!("{}, until {until}", fingerprint(it.certificate())?))
        });
        let names = self.names();
        let configuration = names.configuration().map(|it| {
            let sum = sha256(&it.description);
            format!("epoch {}, sha256 {sum}", names.epoch())
        });
        let facts = [
            (
                "start",
                Some(format!("version {}", env!("CARGO_PKG_VERSION"))),
            ),
            ("use_certificate", certificate),
            ("use_configuration", configuration),
            (
                "use_access",
                self.security
                    .access
                    .version()
                    .map(|it| format!("version {it}")),
            ),
            (
                "refuse_at_border",
                refused.map(|it| format!("{it} messages since the start")),
            ),
        ];
        facts
            .into_iter()
            .filter_map(|(did, about)| Some((did, about?)))
            .collect()
    }

    /// Returns events that record the head (the last line's number and hash) of other nodes' audit logs, so that truncating those logs
    /// can be detected. They cover the nodes of this region, and nodes that are alone in their region. An audit log must stay in its
    /// region, but its head may be recorded in another region, because a hash does not reveal the log's contents.
    fn witnessed(&self) -> Vec<Event> {
        let names = self.names();
        let regions = names.topology().regions.iter();
        let near = regions.filter(|(region, nodes)| **region == self.region() || nodes.len() == 1);
        near.flat_map(|(_, nodes)| nodes)
            .filter_map(|node: &NodeId| {
                let known = self
                    .security
                    .heard
                    .of(*node)
                    .filter(|it| it.audit_line > 0)?;
                Some(Event::witness(
                    names.node_name(*node),
                    Head {
                        n: known.audit_line,
                        hash: known.audit_hash,
                    },
                ))
            })
            .collect()
    }

    pub(crate) async fn audit_page(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::AuditRequest,
    ) -> Result<v1::AuditReply, Failure> {
        if principal.region != self.region() {
            let refused = Failure::residency(
                "this node's audit log",
                vec![self.names().region_name(self.region()).to_owned()],
            );
            self.count(principal, "audit", None, refused.reason);
            return Err(refused);
        }
        if request.file == 0 {
            // Flush the pending counts, so that the reply includes them. Ignore errors, so that a full disk does not prevent
            // reading.
            let _ = self.write_audit(Vec::new()).await;
        }
        let from = (request.file, request.offset_bytes);
        let page = self
            .blocking(move |service| service.security.audit.as_ref().map(|it| it.page(from)))
            .await?;
        let page = page.ok_or_else(|| {
            Failure::not_served(
                "this node has no audit log because it runs without certificates; see `hansa \
                 certs --help` to set them up",
            )
        })?;
        let (lines, (file, offset_bytes)) = page.map_err(|error| {
            Failure::rejected(
                Reason::StoreFailed,
                format!("cannot read the audit log: {error}"),
            )
        })?;
        Ok(v1::AuditReply {
            lines: lines.into(),
            file,
            offset_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::Audit;
    use crate::defaults::DefaultLevels;
    use crate::grpc::tests::{ALONE, anybody, run};
    use crate::traces::Traces;

    #[test]
    fn request_is_counted_once_even_if_its_caller_disconnects() {
        let told = std::cell::RefCell::new(Vec::new());
        let ending = || OutcomeGuard::of(|outcome| told.borrow_mut().push(outcome));
        ending().with(&Ok(()));
        drop(ending());
        assert_eq!(*told.borrow(), ["ok", "abandoned"]);
    }

    #[test]
    fn operator_action_does_not_run_if_it_cannot_be_audited() {
        let is_left_undone = async || {
            let (node, no_folder) = (run(ALONE).await, tempfile::NamedTempFile::new().unwrap());
            let names = &node.service.names();
            let Service {
                node,
                opened,
                driver,
                metrics,
                ..
            } = &*node.service;
            let defaults = DefaultLevels::open(
                Arc::clone(names),
                no_folder.path().join("x"),
                Default::default,
            );
            let service = Service::new(
                Arc::clone(names).into(),
                *node,
                *opened,
                driver.clone(),
                Arc::clone(metrics),
                defaults,
                Traces::default(),
                std::time::Duration::from_secs(1),
                crate::service::security::Safeguards::default(),
                crate::service::Awaited::Nothing,
            );
            let mut service = Arc::into_inner(service).unwrap();
            service.security.audit = Some(Audit::new(
                no_folder.path(),
                crate::settings::LiveNames::new(Arc::clone(names)),
                *node,
                Arc::clone(metrics),
            ));
            let service = Arc::new(service);
            let (principal, mut is_done) = (
                service.security.access.identify(&anybody(), driver.now()),
                false,
            );
            let work = async {
                is_done = true;
                Ok(())
            };
            let refused = service
                .recorded(&principal, "drain", None, String::new(), work)
                .await
                .unwrap_err();
            refused.applied == Applied::No && !is_done
        };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        crate::mutant::holds_unless(DiskMutant::AuditNotAwaited, || {
            runtime.block_on(is_left_undone())
        });
    }
}
