//! A node's membership in a consumer. While workers pull from the node, the node is a *member*: it renews its lease, reads the changes of
//! its slices, and saves its progress. A *slice* is a subset of the keyspace's shards. Each slice has a *window*, which holds the changes
//! that are read but not yet done. The leases and the progress of all members are stored in one *register* per consumer. `state.rs`
//! describes the protocol.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use hansa_consistency::clock::Now;
use hansa_consistency::limits::DEADLINE_DEFAULT_MS;
use hansa_consistency::request::Reason;
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::state::{IDLE_RENEWAL_AFTER, SaveTime, Spec, Stored, Window, pause_between_saves};
use crate::access::grant::KeyPrefixes;
use crate::failure::Failure;
use crate::limits::{CONSUMER_LEASE, CONSUMER_RENEWED_EVERY, CONSUMER_SAVED_EVERY};
use crate::lock::lock;
use crate::service::Service;

/// How many times a slice retries a read that fails with `NOT_HERE`. After that, this node leaves the consumer to other nodes.
const NOT_HERE_RETRIES: u32 = 3;

/// A consumer's keyspace and name. The keyspace is part of the key because a pull is authorized only for the keyspace that it names. A
/// pull that names another keyspace must therefore not reach the consumer's member.
pub(super) type ConsumerKey = (String, String);

/// The state that the calls and tasks of one member share. Each modification wakes them.
pub(super) type Member = Arc<watch::Sender<MemberState>>;

/// This node's members of all consumers.
#[derive(Default)]
pub(crate) struct Members {
    all: Mutex<BTreeMap<ConsumerKey, Member>>,
    /// The members whose task has not started yet. `has_new` signals additions.
    new: Mutex<Vec<(ConsumerKey, Member)>>,
    has_new: Notify,
}

/// The effect of a save on a member's lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LeaseStep {
    Renew,
    /// The lease ends, so any node with pulls takes the slices. Until then, the member keeps its windows for late acknowledgements.
    Suspend,
    Leave,
}

/// The state of one member. Times are on the monotonic clock.
#[derive(Default)]
pub(super) struct MemberState {
    /// The windows by slice number.
    pub(super) windows: BTreeMap<u32, Window>,
    /// The consumer's definition, once it has been read from the register.
    pub(super) spec: Option<Spec>,
    /// No changes are delivered after this time.
    pub(super) lease_until: Duration,
    saved_at: Duration,
    save_time: SaveTime,
    /// The random number that changes when the consumer is rewound ([`Stored::run`]).
    pub(super) run: u64,
    /// The number of requests to retry the dead letters ([`Stored::retries`]).
    pub(super) retries: u64,
    /// Whether an acknowledgement has arrived since the last save.
    pub(super) is_busy: bool,
    /// The number of open pulls, and the time at which the last call ended.
    pub(super) pulls: usize,
    pub(super) last_call_at: Duration,
    /// Maps the ID of each open pull to its latest attempt, because a retried pull keeps its ID. Canceled pulls are removed.
    pub(super) waiting: HashMap<u64, u64>,
    /// The number of lone deliveries that go before the next batch. It starts at the size of the last batch, so that neither kind of
    /// change starves the other.
    pub(super) lone_turns: usize,
    /// A session context that covers all changes read so far.
    pub(super) seen: Context,
    /// Set when the membership has ended. Waiting pulls return an `Err` to their workers, and start a new member after an `Ok`.
    pub(super) ended: Option<Result<(), Failure>>,
}

impl Members {
    pub(super) fn known(&self, name: &ConsumerKey) -> Option<Member> {
        lock(&self.all).get(name).cloned()
    }

    /// Returns the member for a consumer, and starts it if necessary.
    pub(super) fn of(&self, name: &ConsumerKey) -> Member {
        let begin = || {
            let member = Member::default();
            lock(&self.new).push((name.clone(), Arc::clone(&member)));
            self.has_new.notify_one();
            member
        };
        Arc::clone(lock(&self.all).entry(name.clone()).or_insert_with(begin))
    }
}

/// A slice that this node holds, for the lifetime of one window.
#[derive(Clone, Copy)]
pub(super) struct HeldSlice<'a> {
    pub(super) member: &'a Member,
    pub(super) name: &'a str,
    pub(super) spec: &'a Spec,
    pub(super) slice: u32,
    window: u64,
}

impl HeldSlice<'_> {
    fn window<'s>(&self, state: &'s MemberState) -> Option<&'s Window> {
        let window = state.windows.get(&self.slice);
        window.filter(|it| it.id == self.window)
    }

    /// Waits until `find` returns a value. Never completes if the window was removed; the slice's tasks are then dropped.
    pub(super) async fn until<T>(&self, find: impl Fn(&MemberState, &Window) -> Option<T>) -> T {
        until(self.member, |state| find(state, self.window(state)?)).await
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Window)) {
        self.member.send_modify(|state| {
            let window = state.windows.get_mut(&self.slice);
            window.filter(|it| it.id == self.window).map(change);
        });
    }
}

pub(super) async fn until<T>(member: &Member, find: impl Fn(&MemberState) -> Option<T>) -> T {
    let mut changes = member.subscribe();
    loop {
        if let Some(found) = find(&changes.borrow_and_update()) {
            return found;
        }
        // This cannot fail, because the sender is borrowed.
        let _ = changes.changed().await;
    }
}

/// Converts the failure that ended a member into the error for its workers.
fn for_workers(mut failure: Failure, name: &str, is_rebalancing: bool) -> Failure {
    // Workers treat the next two errors as permanent. Both are temporary here, so convert them to errors that workers retry.
    if failure.has_reason(Reason::UnknownOutcome) {
        let why = "this node could not confirm its lease on the consumer; pull again";
        return Failure::rejected(Reason::QuorumUnreachable, why);
    }
    if failure.is_cursor_too_old() && !failure.is_cursor_before_restore() && is_rebalancing {
        let why = "this node does not have the change history for the consumer's position while \
                   shards are being rebalanced; pull again, or send the request to another node";
        return Failure::rejected(Reason::NotHere, why);
    }
    if failure.reason.starts_with("CURSOR_") {
        failure.message += &format!(
            ". To restart this consumer from the existing rows, run `hansa consumer rewind \
             {name} --to rows`. If its keyspace is restricted or its level is strong, use \
             `--to now` instead"
        );
    }
    failure
}

/// Whether the failure is temporary, so that a retry may succeed.
fn passes(failure: &Failure) -> bool {
    let passing = [
        Reason::Overloaded,
        Reason::TooStale,
        Reason::QuorumUnreachable,
        Reason::DeadlineExceeded,
        Reason::Contended,
    ];
    passing.into_iter().any(|it| failure.has_reason(it))
}

impl Service {
    /// Runs a task for each member, until the future is dropped.
    pub(crate) async fn run_members(self: Arc<Service>) {
        let mut tasks = JoinSet::new();
        loop {
            self.streams.members.has_new.notified().await;
            while tasks.try_join_next().is_some() {}
            for (name, member) in std::mem::take(&mut *lock(&self.streams.members.new)) {
                let service = Arc::clone(&self);
                tasks.spawn(async move {
                    let outcome = service.run_member(&name, &member).await;
                    let is_rebalancing = service.names().under_way().is_some();
                    let outcome = outcome.map_err(|it| for_workers(it, &name.1, is_rebalancing));
                    lock(&service.streams.members.all).remove(&name);
                    member.send_modify(|it| it.ended = Some(outcome));
                });
            }
        }
    }

    pub(super) fn soon(&self) -> Duration {
        self.after(Duration::from_millis(DEADLINE_DEFAULT_MS))
    }

    async fn run_member(
        &self,
        (keyspace, name): &ConsumerKey,
        member: &Member,
    ) -> Result<(), Failure> {
        let stored = self.known_consumer(name, self.soon()).await?;
        let (spec, run) = (&stored.spec, stored.run);
        if spec.keyspace != *keyspace {
            return Err(Failure::unknown_consumer());
        }
        // Read once from each slice's saved position before taking any slice. A node whose change history is too short then fails at
        // once, and does not take a slice from a node that can serve it.
        let first_pages = (0..).zip(&stored.slices).map(|(number, slice)| {
            let mut request = spec.changes(number, Some(&slice.progress.place));
            request.keys_only = true;
            async { self.changes(request, None).await.map(drop) }
        });
        try_join_all(first_pages).await?;
        member.send_modify(|it| (it.spec, it.run) = (Some(spec.clone()), run));
        let slices = (0..spec.slices).map(|it| Box::pin(self.run_slice(member, name, spec, it)));
        let outcome = tokio::select! {
            outcome = self.maintain_lease(name, member, run) => outcome,
            (failure, ..) = select_all(slices) => Err(failure),
        };
        member.send_modify(|it| it.lease_until = Duration::ZERO);
        // Save the progress and leave, unless no quorum is reachable. If that is skipped or fails, the lease simply expires.
        if !matches!(&outcome, Err(it) if it.has_reason(Reason::QuorumUnreachable)) {
            let _ = self.save(name, member, run, LeaseStep::Leave).await;
        }
        outcome
    }

    /// Saves progress and renews the lease. Returns when workers have stopped pulling or the consumer is rewound.
    async fn maintain_lease(&self, name: &str, member: &Member, run: u64) -> Result<(), Failure> {
        let (mut pause, mut step) = (CONSUMER_SAVED_EVERY, LeaseStep::Renew);
        loop {
            let began = self.driver.monotonic();
            let saved = self.save(name, member, run, step).await;
            let took = self.driver.monotonic().saturating_sub(began);
            member.send_if_modified(|state| {
                state.save_time.record(took);
                false
            });
            match saved {
                Ok(Some(next)) => pause = next,
                Ok(None) => return Ok(()),
                Err(failure) if self.ends_membership(member, &failure) => return Err(failure),
                Err(Failure { message, .. }) => tracing::debug!(
                    message,
                    name,
                    "cannot save the consumer's position and lease; retrying"
                ),
            }
            sleep(pause.mul_f64(0.75 + rand::random::<f64>() / 4.0)).await;
            let now = self.driver.monotonic();
            member.send_if_modified(|state| {
                let any_late = state.expire(now);
                step = state.next_lease_step(now);
                if step != LeaseStep::Renew {
                    state.lease_until = Duration::ZERO;
                }
                any_late
            });
            if step == LeaseStep::Leave {
                return Ok(());
            }
        }
    }

    /// Whether a failed save ends the membership. A node that is cut off or cannot write sends its workers to other nodes as soon as its
    /// lease ends. A node that is only slow keeps its windows for longer, because it may still hold its slices at the next save.
    fn ends_membership(&self, member: &Member, failure: &Failure) -> bool {
        let cannot_save = failure.has_reason(Reason::QuorumUnreachable)
            || failure.has_reason(Reason::StoreFailed)
            || !self.disk_answers();
        let state = member.borrow();
        let end = match cannot_save || state.lease_until.is_zero() {
            true => state.lease_until,
            false => state.saved_at + CONSUMER_LEASE - CONSUMER_SAVED_EVERY,
        };
        self.driver.monotonic() >= end
    }

    /// Saves the progress, and updates the lease. Returns the pause before the next save, or `None` if the consumer was rewound or deleted.
    async fn save(
        &self,
        name: &str,
        member: &Member,
        run: u64,
        step: LeaseStep,
    ) -> Result<Option<Duration>, Failure> {
        let (me, deadline) = (self.names().node_name(self.node).to_owned(), self.soon());
        let (began, save_time) = (self.driver.monotonic(), member.borrow().save_time);
        loop {
            let found = self.consumer(name, deadline).await?;
            let Some((before, expect)) = found.filter(|it| it.0.run == run) else {
                return Ok(None);
            };
            let (mut stored, now, mut is_due) = (before.clone(), self.driver.now(), false);
            member.send_if_modified(|state| {
                // Drop the windows of slices that this node no longer holds. Do so before the compare-and-set below, which may give such
                // a slice back to this node even if the call fails with an unknown outcome. A leftover window would then overwrite the
                // progress that other holders have saved in the meantime.
                let (held, count) = (before.held_by(&me), state.windows.len());
                state
                    .windows
                    .retain(|number, _| held.iter().any(|it| it.0 == *number));
                for (number, it) in &state.windows {
                    let gives_back = it.is_surplus && it.is_settled(now.monotonic);
                    stored.save(&me, *number, it.progress(), gives_back);
                }
                let is_old = now.monotonic >= state.saved_at + IDLE_RENEWAL_AFTER;
                is_due =
                    std::mem::take(&mut state.is_busy) || is_old || state.lease_until.is_zero();
                state.windows.len() < count
            });
            match step {
                LeaseStep::Renew => stored.renew(&me, now.wall_ms),
                LeaseStep::Suspend => stored.shorten_lease(&me, Duration::ZERO),
                LeaseStep::Leave => stored.leave(&me),
            }
            let lease = save_time.lease(stored.members(), now.monotonic.saturating_sub(began));
            if step == LeaseStep::Renew {
                stored.shorten_lease(&me, lease);
            }
            is_due |= stored.held_by(&me) != before.held_by(&me);
            if is_due && stored != before {
                let write = self.store_consumer(name, expect, Some(&stored), deadline);
                if !write.await? {
                    member.send_modify(|it| it.is_busy = true);
                    continue;
                }
            }
            member.send_modify(|state| {
                state.hold(&me, &stored, now);
                if is_due && step == LeaseStep::Renew {
                    // Shorten the local lease by a margin, so that this node stops delivering before other nodes consider the lease
                    // expired. This holds unless the clock skew exceeds the margin.
                    let lease = lease - CONSUMER_SAVED_EVERY;
                    (state.saved_at, state.lease_until) = (now.monotonic, now.monotonic + lease);
                }
            });
            // Save again as soon as the lease of another member ends, to take over its slices.
            let pause = pause_between_saves(stored.members());
            let expiry = stored.until_next_expiry(&me, self.driver.now().wall_ms);
            return Ok(Some(
                expiry.map_or(pause, |it| it.clamp(CONSUMER_SAVED_EVERY, pause)),
            ));
        }
    }

    /// Runs the tasks of a slice whenever this node holds it. Returns only after a permanent failure.
    async fn run_slice(&self, member: &Member, name: &str, spec: &Spec, slice: u32) -> Failure {
        loop {
            let window = until(member, |it| Some(it.windows.get(&slice)?.id)).await;
            let held = HeldSlice {
                member,
                name,
                spec,
                slice,
                window,
            };
            tokio::select! {
                () = until(member, |it| held.window(it).is_none().then_some(())) => {}
                failure = self.read_slice(held) => return failure,
                () = self.write_dead_letters(held) => {}
                () = self.retry_dead_letters(held) => {}
                () = self.park_failing_changes(held) => {}
            }
        }
    }

    async fn read_slice(&self, held: HeldSlice<'_>) -> Failure {
        let (mut wait, mut misses) = (Duration::ZERO, 0);
        loop {
            let place = held.until(|_, it| it.has_room().then(|| it.read.place.clone()));
            let mut request = held.spec.changes(held.slice, Some(&place.await));
            request.wait_ms = wait.as_millis() as u32;
            let page = match self.changes(request, None).await {
                Ok(page) => page,
                Err(failure) if passes(&failure) => {
                    sleep(CONSUMER_SAVED_EVERY).await;
                    continue;
                }
                // Rebalancing causes this error briefly, so retry. Ending the member would redeliver all unacknowledged changes.
                Err(failure)
                    if failure.has_reason(Reason::NotHere) && misses < NOT_HERE_RETRIES =>
                {
                    misses += 1;
                    sleep(CONSUMER_SAVED_EVERY).await;
                    continue;
                }
                Err(failure) => return failure,
            };
            misses = 0;
            for lost in &page.lost {
                let (consumer, region) = (held.name, &lost.region);
                tracing::warn!(
                    consumer,
                    region,
                    "changes that were already delivered to the consumer may have been lost"
                );
            }
            let now = self.driver.now();
            self.note_seen(held, page.header.as_ref());
            let is_whole = !page.more && page.waits_for.is_empty();
            wait = CONSUMER_SAVED_EVERY * u32::from(!page.more);
            held.change(|it| it.add_page(page, is_whole.then_some(now.wall_ms)));
        }
    }

    /// Makes the session token of later pulls cover the changes that came with this header.
    pub(super) fn note_seen(&self, held: HeldSlice<'_>, header: Option<&v1::ReplyHeader>) {
        let (cluster, now) = (self.names().cluster(), self.driver.now());
        let seen = header.and_then(|it| SessionToken::decode(cluster, now, &it.session_token).ok());
        held.member.send_if_modified(|state| {
            seen.iter().for_each(|it| state.seen.join(it));
            false
        });
    }
}

impl MemberState {
    /// Whether a caller who may scan these prefixes may use the member. The definition never changes once it is set.
    pub(super) fn is_within(&self, prefixes: &KeyPrefixes) -> bool {
        prefixes.cover(self.spec.as_ref().map_or(&b""[..], |it| &it.key_prefix[..]))
    }

    fn next_lease_step(&self, now: Duration) -> LeaseStep {
        let is_settled = self.windows.values().all(|it| it.is_settled(now));
        if self.pulls > 0 || !is_settled || now <= self.last_call_at + CONSUMER_RENEWED_EVERY {
            LeaseStep::Renew
        } else if self.windows.values().any(|it| it.expects_late_answer(now)) {
            LeaseStep::Suspend
        } else {
            LeaseStep::Leave
        }
    }

    /// Marks the deliveries that were not acknowledged in time. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Duration) -> bool {
        let windows = self.windows.values_mut();
        windows.fold(false, |any, it| it.expire(now) | any)
    }

    /// Keeps or creates a window for each slice that this node holds, and drops the other windows.
    fn hold(&mut self, me: &str, stored: &Stored, now: Now) {
        let mut old = std::mem::take(&mut self.windows);
        let tries = Some(stored.spec.tries).filter(|_| !stored.spec.dead_letters.is_empty());
        for (number, is_surplus) in stored.held_by(me) {
            let saved = &stored.slices[number as usize].progress;
            let new = || Window::new(rand::random(), saved.clone(), tries);
            let mut window = old.remove(&number).unwrap_or_else(new);
            (window.is_surplus, window.clock) = (is_surplus, now);
            self.windows.insert(number, window);
        }
        (self.run, self.retries) = (stored.run, stored.retries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_of_a_restored_keyspace_get_the_command_that_rewinds_their_consumer() {
        for is_rebalancing in [false, true] {
            let failure = Failure::cursor_before_restore("restored".to_owned(), 1);
            let failure = for_workers(failure, "mails", is_rebalancing);
            assert!(failure.is_cursor_before_restore());
            assert!(failure.message.contains("consumer rewind mails --to rows"));
        }
    }
}
