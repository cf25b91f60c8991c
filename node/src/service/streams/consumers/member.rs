//! A node's membership in a consumer. While workers pull from the node, it renews its lease, reads the changes of its
//! slices, and saves its progress.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use hansa_consistency::limits::DEADLINE_DEFAULT_MS;
use hansa_consistency::request::Reason;
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::state::{Spec, Stored, Window};
use crate::failure::Failure;
use crate::limits::{CONSUMER_LEASE, CONSUMER_RENEWED_EVERY, CONSUMER_SAVED_EVERY};
use crate::lock::lock;
use crate::service::Edge;

/// How often a slice repeats a read that fails with `NOT_HERE` before the node leaves the consumer to other nodes.
const NOT_HERE_RETRIES: u32 = 3;

/// A consumer's keyspace and name. Who pulls is permitted for the keyspace, so with another one it makes no member of the consumer.
pub(super) type ConsumerKey = (String, String);

/// What the calls and the tasks of one member share; each change of it wakes them.
pub(super) type Member = Arc<watch::Sender<MemberState>>;

/// Of all consumers at this node.
#[derive(Default)]
pub(crate) struct Members {
    all: Mutex<BTreeMap<ConsumerKey, Member>>,
    /// Those whose task is still to be started, and what says so.
    new: Mutex<Vec<(ConsumerKey, Member)>>,
    has_new: Notify,
}

/// Times are those of the monotonic clock.
#[derive(Default)]
pub(super) struct MemberState {
    /// By the numbers of their slices.
    pub(super) windows: BTreeMap<u32, Window>,
    /// Known once the consumer is read.
    pub(super) spec: Option<Spec>,
    /// Nothing is handed out from then on.
    pub(super) lease_until: Duration,
    saved_at: Duration,
    /// As [`Stored::run`].
    pub(super) run: u64,
    /// As [`Stored::retries`].
    pub(super) retries: u64,
    /// Whether an answer has come since the last save.
    pub(super) is_busy: bool,
    /// Pulls that are open, and when the last call ended.
    pub(super) pulls: usize,
    pub(super) asked_at: Duration,
    /// The IDs of the open pulls that are not canceled. A retried pull keeps its ID, so the value identifies the latest attempt.
    pub(super) waiting: HashMap<u64, u64>,
    /// What a session has seen that was told all that is read.
    pub(super) seen: Context,
    /// It is a member no more: by a failure, or so that the next pull begins anew.
    pub(super) ended: Option<Result<(), Failure>>,
}

impl Members {
    pub(super) fn known(&self, name: &ConsumerKey) -> Option<Member> {
        lock(&self.all).get(name).cloned()
    }

    /// It is begun if there is none.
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

/// One slice, for as long as one window of it lasts.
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

    /// Waits until something is found. Where the window is gone that is never: its work is dropped then.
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

async fn until<T>(member: &Member, find: impl Fn(&MemberState) -> Option<T>) -> T {
    let mut changes = member.subscribe();
    loop {
        if let Some(found) = find(&changes.borrow_and_update()) {
            return found;
        }
        // The sender is borrowed, and so lives.
        let _ = changes.changed().await;
    }
}

/// Converts the failure that ended a member into the error for its workers.
fn for_workers(mut failure: Failure, name: &str, is_rebalancing: bool) -> Failure {
    // Workers stop at both of these errors, but neither is permanent here.
    if failure.is(Reason::UnknownOutcome) {
        let why = "this node could not confirm its lease on the consumer; pull again";
        return Failure::refused(Reason::QuorumUnreachable, why);
    }
    if failure.is_cursor_too_old() && is_rebalancing {
        let why = "this node does not have the change history for the consumer's position while \
                   shards are being rebalanced; pull again, or send the request to another node";
        return Failure::refused(Reason::NotHere, why);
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

/// Whether the same call may do better in a moment.
fn passes(failure: &Failure) -> bool {
    let passing = [
        Reason::Overloaded,
        Reason::TooStale,
        Reason::QuorumUnreachable,
        Reason::DeadlineExceeded,
    ];
    passing.into_iter().any(|it| failure.is(it))
}

impl Edge {
    /// Runs the members, until the future is dropped.
    pub(crate) async fn keep_members(self: Arc<Edge>) {
        let mut tasks = JoinSet::new();
        loop {
            self.streams.members.has_new.notified().await;
            while tasks.try_join_next().is_some() {}
            for (name, member) in std::mem::take(&mut *lock(&self.streams.members.new)) {
                let edge = Arc::clone(&self);
                tasks.spawn(async move {
                    let outcome = edge.be_member(&name, &member).await;
                    let is_rebalancing = edge.names().under_way().is_some();
                    let outcome = outcome.map_err(|it| for_workers(it, &name.1, is_rebalancing));
                    lock(&edge.streams.members.all).remove(&name);
                    member.send_modify(|it| it.ended = Some(outcome));
                });
            }
        }
    }

    pub(super) fn soon(&self) -> Duration {
        self.after(Duration::from_millis(DEADLINE_DEFAULT_MS))
    }

    async fn be_member(
        &self,
        (keyspace, name): &ConsumerKey,
        member: &Member,
    ) -> Result<(), Failure> {
        let stored = self.known_consumer(name, self.soon()).await?;
        let (spec, run) = (&stored.spec, stored.run);
        if spec.keyspace != *keyspace {
            return Err(Failure::unknown_consumer());
        }
        // A node whose history is too short says so at once, and takes no slice from one that can serve it.
        let first_pages = (0..).zip(&stored.slices).map(|(number, slice)| {
            let mut request = spec.changes(number, Some(&slice.progress.place));
            request.keys_only = true;
            async { self.changes(request, None).await.map(drop) }
        });
        try_join_all(first_pages).await?;
        member.send_modify(|it| (it.spec, it.run) = (Some(spec.clone()), run));
        let slices = (0..spec.slices).map(|it| Box::pin(self.keep_slice(member, name, spec, it)));
        let outcome = tokio::select! {
            outcome = self.keep_lease(name, member, run) => outcome,
            (failure, ..) = select_all(slices) => Err(failure),
        };
        member.send_modify(|it| it.lease_until = Duration::ZERO);
        // Where that fails, the lease ends by itself.
        if !matches!(&outcome, Err(it) if it.is(Reason::QuorumUnreachable)) {
            let _ = self.save(name, member, run, false).await;
        }
        outcome
    }

    /// Ends when nobody pulls any more, or the consumer is rewound.
    async fn keep_lease(&self, name: &str, member: &Member, run: u64) -> Result<(), Failure> {
        let mut members = 1;
        loop {
            match self.save(name, member, run, true).await {
                Ok(Some(count)) => members = count.max(1),
                Ok(None) => return Ok(()),
                Err(failure) if self.driver.monotonic() >= member.borrow().lease_until => {
                    return Err(failure);
                }
                Err(Failure { message, .. }) => tracing::debug!(
                    message,
                    name,
                    "cannot save the consumer's position and lease; retrying"
                ),
            }
            // All members write one register: so it is written about once a second, and seldom by two at once.
            let pause = (CONSUMER_SAVED_EVERY * members as u32).min(CONSUMER_RENEWED_EVERY);
            sleep(pause.mul_f64(0.75 + rand::random::<f64>() / 4.0)).await;
            let now = self.driver.monotonic();
            member.send_if_modified(|state| state.expire(now));
            let state = member.borrow();
            let is_out = state.windows.values().any(Window::is_out);
            if state.pulls == 0 && !is_out && now > state.asked_at + CONSUMER_RENEWED_EVERY {
                return Ok(());
            }
        }
    }

    /// Saves what is done, and renews the lease or leaves. How many members there are; `None` where the run is over.
    async fn save(
        &self,
        name: &str,
        member: &Member,
        run: u64,
        stays: bool,
    ) -> Result<Option<usize>, Failure> {
        let (me, deadline) = (self.names().node_name(self.node).to_owned(), self.soon());
        loop {
            let found = self.consumer(name, deadline).await?;
            let Some((before, expect)) = found.filter(|it| it.0.run == run) else {
                return Ok(None);
            };
            let (mut stored, now, mut is_due) = (before.clone(), self.driver.now(), false);
            member.send_if_modified(|state| {
                // Before the write, whose outcome may be unknown: if it takes a slice back, the old window must not overwrite the
                // progress of the holders in between.
                let (held, count) = (before.held_by(&me), state.windows.len());
                state
                    .windows
                    .retain(|number, _| held.iter().any(|it| it.0 == *number));
                for (number, it) in &state.windows {
                    stored.save(&me, *number, it.progress(), it.is_surplus && !it.is_out());
                }
                let is_old = now.monotonic >= state.saved_at + CONSUMER_RENEWED_EVERY;
                is_due =
                    std::mem::take(&mut state.is_busy) || is_old || state.lease_until.is_zero();
                state.windows.len() < count
            });
            match stays {
                true => stored.renew(&me, now.wall_ms),
                false => stored.leave(&me),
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
                state.hold(&me, &stored);
                if is_due && stays {
                    // It ends here before another node can think so, unless their clocks are further apart.
                    let lease = CONSUMER_LEASE - CONSUMER_SAVED_EVERY;
                    (state.saved_at, state.lease_until) = (now.monotonic, now.monotonic + lease);
                }
            });
            return Ok(Some(stored.members()));
        }
    }

    /// Works for a slice whenever it is held; ends only by a failure that does not pass.
    async fn keep_slice(&self, member: &Member, name: &str, spec: &Spec, slice: u32) -> Failure {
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
                // Rebalancing causes this for a moment. Ending the member would redeliver all unacknowledged changes.
                Err(failure) if failure.is(Reason::NotHere) && misses < NOT_HERE_RETRIES => {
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
    /// Takes back what was not answered in time; whether there was any.
    pub(super) fn expire(&mut self, now: Duration) -> bool {
        let windows = self.windows.values_mut();
        windows.fold(false, |any, it| it.expire(now) | any)
    }

    /// Keeps or creates a window for each slice that this node holds, and drops the other windows.
    fn hold(&mut self, me: &str, stored: &Stored) {
        let mut old = std::mem::take(&mut self.windows);
        let tries = Some(stored.spec.tries).filter(|_| !stored.spec.dead_letters.is_empty());
        for (number, is_surplus) in stored.held_by(me) {
            let saved = &stored.slices[number as usize].progress;
            let new = || Window::new(rand::random(), saved.clone(), tries);
            let mut window = old.remove(&number).unwrap_or_else(new);
            window.is_surplus = is_surplus;
            self.windows.insert(number, window);
        }
        (self.run, self.retries) = (stored.run, stored.retries);
    }
}
