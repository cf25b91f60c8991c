//! `Kv.BatchWrite`: many independent writes in one request.
//!
//! Each item becomes the single request that has the same effect, and passes the same checks and encryption. The options, the session token
//! and the receipt are paid for once per batch, and the puts to one shard normally share one log entry.
//!
//! # Reading order
//!
//! 1. This file: from items to requests of the core.
//! 2. `batch_write/check.rs`: the rules for a whole batch.
//! 3. `batch_write/permissions.rs`: authorizing each item.
//! 4. `batch_write/admission.rs`: the limits on concurrent batches.
//! 5. `batch_write/sharing.rs`: sending the puts to one shard together.
//! 6. `batch_write/reply.rs`: combining the outcomes.

mod admission;
mod check;
mod permissions;
mod reply;
mod sharing;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::{Command, Level, Reason, Request};
use hansa_proto::batch::{item_session, single_request};
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::task::JoinSet;

pub(super) use self::admission::Admission;
use self::reply::{ItemOutcome, Results};
use super::TransportTimeout;
use super::commands::has_total;
use crate::access::Principal;
use crate::driver::Caller;
use crate::failure::Failure;
use crate::limits::SUBJECTS_AT_ONCE;
use crate::service::Service;
use crate::service::kv::parts::part_for;
use crate::service::security::audited::{OutcomeGuard, outcome};
use crate::settings::Names;
use crate::wire::{self, Options, Target};

const NO_TIME_LEFT: &str = "preparing the batch left no time for this write, so it was not applied; send it again in a smaller batch, or \
    with a longer deadline";

/// The parts of a write's result that the caller may see.
#[derive(Clone, Copy)]
struct Visible {
    pub(in crate::service) etag: bool,
    pub(in crate::service) total: bool,
}

/// The data that all items of a batch share.
struct Batch<'a> {
    principal: &'a Principal,
    names: &'a Names,
    /// The keyspace that the request names.
    target: Target,
    given: Option<v1::RequestOptions>,
    /// The parsed options for the items whose default level is eventual, session and strong.
    parsed: [Options; 3],
}

impl Batch<'_> {
    fn options(&self, default_level: Level) -> &Options {
        let [eventual, session, strong] = &self.parsed;
        match default_level {
            Level::Eventual => eventual,
            Level::Session => session,
            Level::Strong => strong,
        }
    }
}

/// An authorized item.
struct Item<'a> {
    /// The keyspace or part that stores the item's key.
    target: Target,
    options: &'a Options,
    write: RequestBody,
    visible: Visible,
}

impl Service {
    /// The weakest default level for writes among a keyspace and its parts.
    pub(in crate::service) fn weakest_write_level(&self, names: &Names, id: KeyspaceId) -> Level {
        let all = names.parts(id).map(|(part, _)| part).chain([id]);
        let targets = all.filter_map(|it| self.target(names.keyspace_name(it)).ok());
        targets
            .map(|it| it.write_level())
            .min()
            .unwrap_or(Level::Eventual)
    }

    pub(in crate::service) async fn batch_write(
        self: &Arc<Service>,
        principal: &Principal,
        names: &Names,
        request: v1::BatchWriteRequest,
        within: TransportTimeout,
    ) -> Result<v1::BatchWriteReply, Failure> {
        // The items are routed and authorized with `names`, which must therefore know the keyspace.
        let mut target = wire::target(names, &request.keyspace)?;
        target.default_level = self.default_levels().of(target.id);
        let units = check::check_batch(&request)?;
        let parse =
            |default_level| self.write_options(request.options.clone(), default_level, within);
        let parsed = [
            parse(Level::Eventual)?,
            parse(Level::Session)?,
            parse(Level::Strong)?,
        ];
        let batch = Batch {
            principal,
            names,
            target,
            given: request.options,
            parsed,
        };
        let options = batch.options(target.write_level());
        self.check_joined()?;

        let count = request.items.len();
        let (mut parts, mut sessions) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut items = Vec::with_capacity(count);
        for (index, item) in request.items.into_iter().enumerate() {
            parts.push(names.part_for(target.id, &item.key));
            sessions.push(match (options.request_id, item.request_session) {
                (Some(id), 0) => item_session(id.session, index),
                (_, earlier) => earlier,
            });
            items.push(self.authorize_item(&batch, item));
        }
        self.apply_rate_limit(principal, &mut items);
        if self.encrypts(target.id) {
            self.encrypt_items(&mut items, options.deadline).await;
        }

        let (mut requests, mut accepted) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for (item, session) in items.into_iter().zip(&sessions) {
            accepted.push(item.and_then(|mut item| {
                let request = self.item_request(&batch, &mut item, *session)?;
                item.visible.total &= has_total(&request.command);
                requests.push(request);
                Ok(item.visible)
            }));
        }
        // If the caller disconnects, the items have no results, but may still be applied.
        let unfinished = OutcomeGuard::of(|of_call| {
            if of_call != "ok" {
                let of_item = |it: &Result<Visible, Failure>| {
                    it.as_ref().map_or_else(|it| it.reason, |_| of_call)
                };
                self.count_items(principal, &parts, accepted.iter().map(of_item));
            }
        });
        let replies = self.run_batch(requests, units, options.deadline).await;
        unfinished.with(&replies);
        let Results { items, applied } = replies?;
        let mut replies = items.into_iter();
        let mut with_reply =
            |visible| Ok((replies.next().flatten().ok_or_else(lost_reply)??, visible));
        let outcomes: Vec<ItemOutcome> = accepted
            .into_iter()
            .map(|it| it.and_then(&mut with_reply))
            .collect();
        self.count_items(principal, &parts, outcomes.iter().map(outcome));
        reply::check_common_failure(&outcomes)?;
        self.batch_reply(options, outcomes, applied, &sessions)
    }

    /// Counts the items for the audit log and the metrics.
    fn count_items(
        &self,
        principal: &Principal,
        parts: &[KeyspaceId],
        outcomes: impl Iterator<Item = &'static str>,
    ) {
        let outcomes: Vec<&str> = outcomes.collect();
        for (part, outcome) in parts.iter().zip(&outcomes) {
            self.count(principal, "batch_write_item", Some(*part), outcome);
        }
        for alike in outcomes.chunk_by(|one, next| one == next) {
            self.metrics.count_batch_write_items(alike[0], alike.len());
        }
    }

    fn authorize_item<'a>(
        &self,
        batch: &'a Batch<'_>,
        item: v1::BatchWriteItem,
    ) -> Result<Item<'a>, Failure> {
        let target = match part_for(batch.names, batch.target.id, &item.key)? {
            part if part == batch.target.id => batch.target,
            part => self.target(batch.names.keyspace_name(part))?,
        };
        let options = batch.options(match item.expect {
            Some(_) => Level::Strong,
            None => target.write_level(),
        });
        // The later steps take the keyspace from `target`, so its name is not copied.
        let write = single_request(String::new(), item);
        let write = write.map_err(|(field, message)| Failure::invalid(field, message))?;
        let visible = self.permit_batch_item(
            batch.principal,
            batch.names,
            target.id,
            options.level,
            &write,
        )?;
        Ok(Item {
            target,
            options,
            write,
            visible,
        })
    }

    /// Counts each authorized item as a request. The call itself has paid for the first item.
    fn apply_rate_limit(&self, principal: &Principal, items: &mut [Result<Item<'_>, Failure>]) {
        let now = self.driver.monotonic();
        for item in items.iter_mut().filter(|it| it.is_ok()).skip(1) {
            if let Err(denial) = principal.spend(now) {
                *item = Err(denial.into());
            }
        }
    }

    /// Starts no further items after half of the time, so that the encrypted items can still be written.
    async fn encrypt_items(&self, items: &mut [Result<Item<'_>, Failure>], deadline: Duration) {
        let until = (self.driver.monotonic() + deadline) / 2;
        for some in items.chunks_mut(SUBJECTS_AT_ONCE) {
            if self.driver.monotonic() >= until {
                for item in some.iter_mut().filter(|it| it.is_ok()) {
                    *item = Err(Failure::rejected(Reason::Overloaded, NO_TIME_LEFT));
                }
            }
            let mut running = Vec::with_capacity(some.len());
            for slot in some {
                running.push(async move {
                    let Ok(item) = slot else { return };
                    let encrypted = self
                        .encrypt_request(item.target.id, &mut item.write, deadline)
                        .await;
                    if let Err(failure) = encrypted {
                        *slot = Err(failure);
                    }
                });
            }
            join_all(running).await;
        }
    }

    fn item_request(
        &self,
        batch: &Batch<'_>,
        item: &mut Item<'_>,
        session: u64,
    ) -> Result<Request, Failure> {
        let target = item.target;
        let (command, ttl_ms, keep_ttl) = match &mut item.write {
            RequestBody::Put(it) => (target.put_command(it)?, it.ttl_ms, it.keep_ttl),
            RequestBody::Delete(it) => (target.delete_command(it)?, 0, false),
            RequestBody::CompareAndSet(it) => {
                (target.compare_and_set_command(it)?, it.ttl_ms, it.keep_ttl)
            }
            RequestBody::Update(it) => (target.update_command(it)?, 0, false),
            _ => {
                return Err(Failure::internal(
                    "internal error: an item of a batch is not a write",
                ));
            }
        };
        self.kv.hot.note(&command);
        let is_conditional = matches!(command, Command::CompareAndSet(..));
        self.check_default_unchanged(target, is_conditional, batch.given.as_ref())?;
        let mut request = item.options.request(command);
        request.ttl = wire::ttl(ttl_ms)?;
        request.keeps_ttl = keep_ttl;
        if let Some(id) = &mut request.request_id {
            id.session = session;
        }
        Ok(request)
    }

    /// Waits for the batch's turn, and returns the results of its requests in order.
    ///
    /// The batch runs in its own task, which is aborted if this future is dropped. A `Pipe` does not poll its requests while its client
    /// reads no replies, and such a client must not keep the turn from other clients.
    async fn run_batch(
        self: &Arc<Service>,
        requests: Vec<Request>,
        units: usize,
        deadline: Duration,
    ) -> Result<Results, Failure> {
        if requests.is_empty() {
            return Ok(Results::new(0));
        }
        let left = deadline.saturating_sub(self.driver.monotonic());
        if left.is_zero() {
            return Err(Failure::rejected(Reason::DeadlineExceeded, NO_TIME_LEFT));
        }
        let (service, mut task) = (Arc::clone(self), JoinSet::new());
        task.spawn(Caller::current().scope(async move {
            // A batch that started just before its deadline would end with unknown outcomes.
            let _turn = service
                .kv
                .batch_writes
                .wait_for_turn(&requests, units, left / 2)
                .await?;
            Ok(service.execute_batch(requests).await)
        }));
        match task.join_next().await {
            Some(Ok(results)) => results,
            Some(Err(_)) | None => Err(lost_reply()),
        }
    }

    /// Like `Service::execute` for each request. Only sites and strong writes, which a unique index may cover, need separate handling.
    async fn execute_batch(&self, requests: Vec<Request>) -> Results {
        if self.link.get().is_none() && requests.iter().all(|it| it.level != Level::Strong) {
            return self.submit_items(&requests).await;
        }
        let replies = join_all(requests.into_iter().map(|it| self.execute(it))).await;
        let mut results = Results::new(replies.len());
        for (at, reply) in replies.into_iter().enumerate() {
            results.set(at, reply);
        }
        results
    }
}

fn lost_reply() -> Failure {
    Failure::internal("internal error: the results of a batch were lost")
}
