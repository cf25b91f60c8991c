//! `Kv.Pull`, which delivers changes to a worker, and `Kv.Ack`, with which the worker reports their outcomes.
//!
//! The node's state for one consumer is a *member* (`member.rs`). It has a *window* of unfinished changes for each *slice* (a subset of
//! the keyspace's shards) that the node holds. *Releasing* a delivery makes its change due again without counting an attempt.

use std::time::Duration;

use hansa_consistency::session::Context;
use hansa_proto::v1;
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::member::{self, ConsumerKey, Member, MemberState};
use super::state::{Handle, Spec, Window};
use crate::access::Denial;
use crate::access::grant::KeyPrefixes;
use crate::failure::Failure;
use crate::limits::{
    CHANGES_WAIT_MAX_MS, CONSUMER_ANSWER_MS, CONSUMER_OPEN_MAX, CONSUMER_WHY_BYTES, PAGE_BYTES_MAX,
    PULLED_DEFAULT,
};
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::service::streams::changes;
use crate::wire;

/// Registers a pull as open until it completes or is dropped.
struct Pulling<'a> {
    service: &'a Service,
    member: Member,
    /// The ID that the client chose, or 0.
    id: u64,
    /// Distinguishes this attempt from other attempts with the same ID.
    attempt: u64,
}

impl<'a> Pulling<'a> {
    fn begin(service: &'a Service, member: Member, id: u64) -> Pulling<'a> {
        let attempt = rand::random();
        member.send_modify(|state| {
            state.pulls += 1;
            if id != 0 {
                // A client repeats an ID only if it did not receive the earlier reply, so cancel the earlier attempt and release its
                // deliveries.
                state.cancel(id);
                state.waiting.insert(id, attempt);
            }
        });
        Pulling {
            service,
            member,
            id,
            attempt,
        }
    }

    fn is_canceled(&self, state: &MemberState) -> bool {
        self.id != 0 && state.waiting.get(&self.id) != Some(&self.attempt)
    }
}

impl Drop for Pulling<'_> {
    fn drop(&mut self) {
        self.member.send_if_modified(|state| {
            (state.pulls, state.last_call_at) = (state.pulls - 1, self.service.driver.monotonic());
            if !self.is_canceled(state) {
                state.waiting.remove(&self.id);
            }
            false
        });
    }
}

/// The deliveries of a reply that is still being prepared. Dropping the guard releases them.
pub(crate) struct Unsent {
    member: Option<Member>,
    handles: Vec<Handle>,
}

impl Unsent {
    /// Disarms the guard, so that the deliveries are not released and count as attempts.
    pub(crate) fn keep(mut self) {
        self.member = None;
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if let Some(member) = &self.member {
            member.send_modify(|state| state.release(&self.handles));
        }
    }
}

/// A validated pull request. Times are on the monotonic clock.
struct PullOptions {
    id: u64,
    most: usize,
    most_per_key: usize,
    answer: Duration,
    /// The two deadlines: for a change to arrive, and for this node to start its member.
    waits_until: Duration,
    deadline: Duration,
}

/// Checks that a field is in range. 0 selects the default.
fn bounded(
    field: &'static str,
    given: u32,
    [least, default, most]: [u32; 3],
) -> Result<u32, Failure> {
    match given {
        0 => Ok(default),
        _ if (least..=most).contains(&given) => Ok(given),
        _ => Err(Failure::invalid(
            field,
            format!("{given} is out of range; the value must be between {least} and {most}"),
        )),
    }
}

impl Service {
    /// Serves a caller who may scan these prefixes. Also returns the definition of the consumer from which the deliveries come.
    pub(in crate::service) async fn pull(
        &self,
        request: v1::PullRequest,
        prefixes: &KeyPrefixes,
        within: TransportTimeout,
    ) -> Result<(v1::PullReply, Spec), Failure> {
        self.target(&request.keyspace)?;
        super::row(&request.consumer)?;
        let wanted = self.parse_pull_request(&request, within)?;
        let name = (request.keyspace, request.consumer);
        loop {
            let member = self.member_within(&name, prefixes, wanted.deadline).await?;
            let pulling = Pulling::begin(self, member, wanted.id);
            if let Some(reply) = self.pull_from(&pulling, &wanted).await? {
                // The definition is missing only if the pull was canceled before the member had started.
                let spec = pulling.member.borrow().spec.clone();
                return Ok((reply, spec.unwrap_or_default()));
            }
        }
    }

    /// Returns the consumer's member, if the consumer's keys are within the prefixes. Otherwise, the call neither starts a member nor
    /// affects one, and fails as it does for a missing consumer.
    async fn member_within(
        &self,
        name: &ConsumerKey,
        prefixes: &KeyPrefixes,
        deadline: Duration,
    ) -> Result<Member, Failure> {
        let members = &self.streams.members;
        if prefixes.cover(b"") {
            return Ok(members.of(name));
        }
        let mut startup_failure: Option<Failure> = None;
        loop {
            let running = members.known(name);
            if let Some(member) = running.filter(|it| it.borrow().is_within(prefixes)) {
                return Ok(member);
            }
            let found = self.consumer(&name.1, deadline).await?;
            let spec = found.map(|it| it.0.spec);
            if !spec.is_some_and(|it| it.keyspace == name.0 && prefixes.cover(&it.key_prefix)) {
                let message = "the consumer does not exist in this keyspace, or the user has no \
                               grant that allows `scan` on its key prefix; check the consumer with \
                               `hansa consumer list`, and the grants with `hansa access test`";
                return Err(Denial::NotGranted(message.to_owned()).into());
            }
            // The failure is returned only after the check above, because the consumer may have been replaced during the startup.
            if let Some(failure) = startup_failure {
                return Err(failure);
            }
            // This can be the member of an earlier consumer with the same name, which ends when it next reads the register.
            let member = members.of(name);
            let settled = member::until(&member, |state: &MemberState| {
                (state.is_within(prefixes) || state.ended.is_some()).then_some(())
            });
            let left = deadline.saturating_sub(self.driver.monotonic());
            timeout(left, settled).await.map_err(|_| changes::late())?;
            if member.borrow().is_within(prefixes) {
                return Ok(member);
            }
            startup_failure = member.borrow().startup_failure();
        }
    }

    /// Returns a guard that releases the deliveries of a pull if the call is dropped or fails before its reply is sent.
    pub(in crate::service) fn unsent(
        &self,
        request: &v1::PullRequest,
        reply: &v1::PullReply,
    ) -> Unsent {
        let name = (request.keyspace.clone(), request.consumer.clone());
        let handles = reply
            .deliveries
            .iter()
            .filter_map(|it| it.handle.parse().ok());
        Unsent {
            member: self.streams.members.known(&name),
            handles: handles.collect(),
        }
    }

    fn parse_pull_request(
        &self,
        request: &v1::PullRequest,
        within: TransportTimeout,
    ) -> Result<PullOptions, Failure> {
        let options = request.options.clone().unwrap_or_default();
        if options.level != 0 {
            let message = "a pull cannot set a level, because a consumer always uses the level \
                           it was created with; omit the level";
            return Err(Failure::level_not_supported(message));
        }
        let ms = |it: u32| Duration::from_millis(it.into());
        let most = [1, PULLED_DEFAULT, CONSUMER_OPEN_MAX as u32];
        let most_per_key = [1, 1, CONSUMER_OPEN_MAX as u32];
        let wait = bounded("wait_ms", request.wait_ms, [0, 0, CHANGES_WAIT_MAX_MS])?;
        let budget = wire::budget(options.deadline_ms, within)?;
        // Reserve time to decrypt the changes that arrive at the end of the wait.
        let budget = budget - budget / 8;
        Ok(PullOptions {
            id: request.pull_id,
            most: bounded("max", request.max, most)? as usize,
            most_per_key: bounded("max_per_key", request.max_per_key, most_per_key)? as usize,
            answer: ms(bounded("answer_ms", request.answer_ms, CONSUMER_ANSWER_MS)?),
            waits_until: self.after(ms(wait).min(budget)),
            deadline: self.after(budget),
        })
    }

    /// Waits for deliveries from this node's member. Returns `None` if the member has ended and the caller must start a new one.
    async fn pull_from(
        &self,
        pulling: &Pulling<'_>,
        wanted: &PullOptions,
    ) -> Result<Option<v1::PullReply>, Failure> {
        let member = &pulling.member;
        let mut news = member.subscribe();
        loop {
            let closing = self.streams.changes.closing.notified();
            self.check_accepts_clients()?;
            let (now, mut deliveries) = (self.driver.monotonic(), Vec::new());
            news.mark_unchanged();
            member.send_if_modified(|state| {
                let any_late = state.expire(now);
                if !pulling.is_canceled(state) {
                    deliveries = state.hand_out(now, wanted);
                }
                any_late || !deliveries.is_empty()
            });
            let until = {
                let state = member.borrow();
                let generation = state.run;
                if deliveries.is_empty() && pulling.is_canceled(&state) {
                    let header = Some(self.own_header(v1::Level::Eventual, &Context::new(), None));
                    return Ok(Some(v1::PullReply {
                        header,
                        deliveries,
                        generation,
                    }));
                }
                if let Some(ended) = state.ended.clone().filter(|_| deliveries.is_empty()) {
                    return ended.map(|()| None);
                }
                // Even a pull without a wait time waits until the member has read the consumer's definition, so that it can report an
                // unknown consumer.
                let (spec, turns) = (state.spec.as_ref(), state.windows.values());
                let until = spec.map_or(wanted.deadline, |_| wanted.waits_until);
                if !deliveries.is_empty() || now >= until {
                    let level = spec.ok_or_else(changes::late)?.level;
                    let level = v1::Level::try_from(level).unwrap_or(v1::Level::Eventual);
                    let header = Some(self.own_header(level, &state.seen, None));
                    return Ok(Some(v1::PullReply {
                        header,
                        deliveries,
                        generation,
                    }));
                }
                let turns = turns.filter_map(Window::next_turn);
                turns.filter(|it| *it > now).fold(until, Duration::min)
            };
            tokio::select! {
                _ = news.changed() => {}
                () = closing => {}
                () = sleep(until - now) => {}
            }
        }
    }

    /// Serves a caller who may scan these prefixes. A consumer outside them is treated as missing, so all handles are reported as lost.
    pub(in crate::service) fn ack(
        &self,
        request: v1::AckRequest,
        prefixes: &KeyPrefixes,
    ) -> Result<v1::AckReply, Failure> {
        self.target(&request.keyspace)?;
        super::row(&request.consumer)?;
        let answered = request.done.len() + request.failed.len() + request.released.len();
        if answered + request.extensions.len() > CONSUMER_OPEN_MAX {
            let message = format!(
                "the request has more than {CONSUMER_OPEN_MAX} handles; split it into several \
                 requests"
            );
            return Err(Failure::invalid("done", message));
        }
        let failed = request.failed.iter().map(|it| {
            let pause = it.after_ms.map(|ms| Duration::from_millis(ms.into()));
            let why = &it.why[..it.why.floor_char_boundary(CONSUMER_WHY_BYTES)];
            (&it.handle, Some((pause, why)))
        });
        let answers = request.done.iter().map(|it| (it, None)).chain(failed);
        let answers = answers.map(|(text, failed)| Ok((text.parse::<Handle>()?, failed)));
        let answers = answers.collect::<Result<_, ()>>();
        let mut answers: Vec<_> = answers.map_err(|()| invalid_handle("done"))?;
        let released = request.released.iter().map(|it| it.parse::<Handle>());
        let released = released.collect::<Result<Vec<_>, ()>>();
        let released = released.map_err(|()| invalid_handle("released"))?;
        let now = self.driver.monotonic();
        let mut extensions = Vec::new();
        for it in &request.extensions {
            let handle = it.handle.parse::<Handle>();
            let handle = handle.map_err(|()| invalid_handle("extensions"))?;
            let ms = bounded("extensions.answer_ms", it.answer_ms, CONSUMER_ANSWER_MS)?;
            extensions.push((handle, now + Duration::from_millis(ms.into())));
        }
        let name = (request.keyspace.clone(), request.consumer.clone());
        let running = self.streams.members.known(&name);
        if let Some(member) = running.filter(|it| it.borrow().is_within(prefixes)) {
            member.send_modify(|state| {
                (state.is_busy, state.last_call_at) = (true, now);
                extensions.retain(|(handle, until)| {
                    let window = state.window_of(*handle);
                    !window.is_some_and(|it| it.extend(*handle, *until))
                });
                answers.retain(|(handle, failed)| {
                    let window = state.window_of(*handle);
                    !window.is_some_and(|it| it.answer(*handle, now, *failed))
                });
                state.release(&released);
                if request.cancel_pull != 0 {
                    state.cancel(request.cancel_pull);
                }
            });
        }
        let lost = answers.iter().map(|it| it.0);
        let lost = lost.chain(extensions.iter().map(|it| it.0));
        Ok(v1::AckReply {
            header: Some(self.own_header(v1::Level::Eventual, &Context::new(), None)),
            lost: lost.map(|it| it.to_string()).collect(),
            extended: (request.extensions.len() - extensions.len()) as u32,
        })
    }
}

fn invalid_handle(field: &'static str) -> Failure {
    Failure::invalid(
        field,
        "a handle is invalid, so none of the acknowledgments were applied; send the handles \
         exactly as the pull returned them",
    )
}

impl MemberState {
    /// The error with which the member has ended before it could serve a pull.
    fn startup_failure(&self) -> Option<Failure> {
        match (&self.spec, &self.ended) {
            (None, Some(Err(failure))) => Some(failure.clone()),
            _ => None,
        }
    }

    fn window_of(&mut self, handle: Handle) -> Option<&mut Window> {
        self.windows.values_mut().find(|it| it.id == handle.window)
    }

    fn release(&mut self, handles: &[Handle]) {
        for handle in handles {
            if let Some(window) = self.window_of(*handle) {
                window.release(*handle);
            }
        }
    }

    /// Ends the pull with this ID if it is waiting, and releases the changes that it has taken.
    fn cancel(&mut self, pull: u64) {
        self.waiting.remove(&pull);
        for window in self.windows.values_mut() {
            window.release_pull(pull);
        }
    }

    /// Takes either one change that must be delivered alone, or a batch of other changes.
    fn hand_out(&mut self, now: Duration, wanted: &PullOptions) -> Vec<v1::Delivery> {
        if now >= self.lease_until {
            return Vec::new();
        }
        if self.lone_turns == 0 {
            let batch = self.hand_out_batch(now, wanted);
            if !batch.is_empty() {
                return batch;
            }
        }
        match self.hand_out_alone(now, wanted) {
            Some(delivery) => vec![delivery],
            None if self.lone_turns == 0 => Vec::new(),
            None => self.hand_out_batch(now, wanted),
        }
    }

    /// The choice is random, so that a change that workers keep releasing does not hold back the others.
    fn hand_out_alone(&mut self, now: Duration, wanted: &PullOptions) -> Option<v1::Delivery> {
        let mut due = Vec::new();
        for (slice, window) in &self.windows {
            due.extend(window.due_alone(now).map(|it| (*slice, it.0)));
        }
        let (slice, number) = due.into_iter().min_by_key(|_| rand::random::<u64>())?;
        self.lone_turns = self.lone_turns.saturating_sub(1);
        let window = self.windows.get_mut(&slice)?;
        window.hand_out(number, wanted.id, now, now + wanted.answer)
    }

    /// Takes the oldest change of each key, oldest first across all slices, so that no key starves. Later changes of those
    /// keys fill the remaining capacity.
    fn hand_out_batch(&mut self, now: Duration, wanted: &PullOptions) -> Vec<v1::Delivery> {
        let mut due = Vec::new();
        for (slice, window) in &self.windows {
            let oldest = window.due(now).take(wanted.most);
            due.extend(oldest.map(|(number, it)| (it.hlc, *slice, number, it.encoded_len())));
        }
        due.sort_unstable();
        let (mut deliveries, mut heads, mut bytes) = (Vec::new(), Vec::new(), 0);
        let until = now + wanted.answer;
        for (_, slice, number, size) in due.into_iter().take(wanted.most) {
            bytes += size;
            if bytes > PAGE_BYTES_MAX && !deliveries.is_empty() {
                break;
            }
            let window = self.windows.get_mut(&slice);
            deliveries.extend(window.and_then(|it| it.hand_out(number, wanted.id, now, until)));
            heads.push((slice, number));
        }
        for (slice, head) in heads {
            let Some(window) = self.windows.get_mut(&slice) else {
                continue;
            };
            let room = (wanted.most_per_key - 1).min(wanted.most - deliveries.len());
            let fitting = window
                .followers(head)
                .take(room)
                .map_while(|(number, change)| {
                    bytes += change.encoded_len();
                    (bytes <= PAGE_BYTES_MAX).then_some(number)
                });
            let followers: Vec<u64> = fitting.collect();
            for number in followers {
                deliveries.extend(window.hand_out(number, wanted.id, now, until));
            }
        }
        self.lone_turns = deliveries.len();
        deliveries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::streams::consumers::state::{ResumePoint, Stored};

    #[test]
    fn lone_deliveries_and_batches_get_equal_shares() {
        let spec = Spec {
            slices: 1,
            ..Spec::default()
        };
        let mut stored = Stored::new(spec, &ResumePoint::Time(0), 1, 0);
        let mut window = Window::new(7, stored.slices.remove(0).progress, None);
        let change = |key: u8| v1::Change {
            key: vec![key].into(),
            ..v1::Change::default()
        };
        let page = v1::ChangesReply {
            changes: (0..9).map(change).collect(),
            ..v1::ChangesReply::default()
        };
        window.add_page(page, None);
        for _ in 0..2 {
            for number in 1..=5 {
                window.hand_out(number, 0, Duration::ZERO, Duration::ZERO);
            }
            assert!(window.expire(Duration::ZERO));
        }
        let mut state = MemberState::default();
        state.lease_until = Duration::MAX;
        state.windows.insert(0, window);
        let wanted = PullOptions {
            id: 0,
            most: 2,
            most_per_key: 1,
            answer: Duration::from_secs(1),
            waits_until: Duration::ZERO,
            deadline: Duration::ZERO,
        };
        let pulls = [(); 8].map(|()| state.hand_out(Duration::ZERO, &wanted));
        assert_eq!(pulls.each_ref().map(Vec::len), [2, 1, 1, 2, 1, 1, 1, 0]);
        for pull in &pulls {
            assert!(pull.iter().all(|it| it.alone == (pull.len() == 1)));
        }
    }
}
