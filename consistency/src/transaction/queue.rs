//! Queues a node's calls for the rows that they write, and forms their groups.
//!
//! Calls that need different quorums are in different *lanes*, which compete for a row like different nodes. A call thus never waits in
//! the queue for a failed region that it does not need.
//!
//! A row belongs to at most one group of a lane. A call that needs such a row waits until that group admits it or ends. No call overtakes
//! an earlier call of its lane that waits for the same row.
//!
//! Rows for which several nodes compete are *hot*. The nodes take turns on them, and each turn takes several round trips. The next group
//! therefore takes all hot rows of the previous group, so that the node's calls keep sharing one turn.
//!
//! Only speed and fairness depend on who waits. Safety depends on the rules in [`Call::may_join`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::contention::{Claims, Reservation, lock};
use super::priorities::{KeptPriorities, KeptPriority};
use super::{Call, Member, Quorums};
use crate::key::Row;
use crate::limits::transactions::{
    GROUP_MEMBERS_MAX, GROUP_ROWS_MAX, HOT_BYTES_MAX, HOT_ROW_BYTES,
};
use crate::record::RequestId;

/// The number of lanes at which a queue forgets the idle ones.
const LANES_KEPT: usize = 32;

/// The hot rows that a lane remembers. It forgets all of them when there are more.
const HOT_ROWS_MAX: usize = 1024;

/// The waiting calls of one node. Clones share them.
pub struct Queue<M>(Arc<Mutex<Lanes<M>>>);

struct Lanes<M> {
    tickets: u64,
    by_quorums: BTreeMap<Quorums, Lane<M>>,
    /// The memory of the hot rows of all lanes and groups.
    hot_bytes: Arc<AtomicUsize>,
}

/// The calls that need the same quorums. The queue shares a lane with its running groups.
struct Lane<M>(Arc<Mutex<State<M>>>);

/// The place of a call in the order of arrival. A group has the ticket of its first member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(u64);

struct State<M> {
    waiting: BTreeMap<Ticket, Waiting<M>>,
    /// For each row, the number of waiting calls that write it.
    wanted: BTreeMap<Row, usize>,
    /// The group of each row.
    held: BTreeMap<Row, Ticket>,
    /// The hot rows that no group has taken yet.
    hot: BTreeMap<Row, Arc<HotRows>>,
    /// The queue's count of the memory of hot rows.
    hot_bytes: Arc<AtomicUsize>,
    priorities: KeptPriorities,
    /// Whether a waiting call may have become free to start.
    has_changed: bool,
}

/// The hot rows of one group.
#[derive(Debug)]
struct HotRows {
    rows: Vec<Row>,
    /// The time at which that group committed.
    at: Duration,
    /// The queue's count, which includes these rows until the last reference to them is dropped.
    hot_bytes: Arc<AtomicUsize>,
}

impl HotRows {
    fn new(rows: &[Row], at: Duration, hot_bytes: &Arc<AtomicUsize>) -> HotRows {
        let hot = HotRows {
            rows: rows.iter().map(Row::detached).collect(),
            at,
            hot_bytes: Arc::clone(hot_bytes),
        };
        hot_bytes.fetch_add(hot.bytes(), Ordering::Relaxed);
        hot
    }

    fn bytes(&self) -> usize {
        let keys = self.rows.iter().map(Row::as_bytes);
        keys.map(|it| it.len() + HOT_ROW_BYTES).sum()
    }
}

impl Drop for HotRows {
    fn drop(&mut self) {
        self.hot_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

struct Waiting<M> {
    member: M,
    call: Arc<Call>,
}

/// The result of adding a call to a queue.
#[derive(Debug)]
#[must_use]
pub enum Queued<M> {
    /// The caller must [coordinate](super::coordinate) this group.
    Started(Group<M>),
    /// The call waits for other groups.
    Waiting(Ticket),
}

/// The calls that one coordinator starts with, and its access to further calls. Dropping it frees its rows, after which the caller must
/// call [`Queue::start`].
pub struct Group<M> {
    lane: Lane<M>,
    id: Ticket,
    /// The call with which all members must be compatible.
    first: Arc<Call>,
    /// The members that the coordinator has not taken yet.
    arrived: Vec<(Ticket, M)>,
    held: Vec<Row>,
    /// The request IDs of the members. Two calls of one transaction would write the same record.
    request_ids: BTreeSet<(u64, u32)>,
    members: usize,
    rows: usize,
    /// The hot rows that the group has taken from earlier groups.
    hot: Vec<Arc<HotRows>>,
    /// Present if the only member is a function that competes by claims, instead of waiting in the queue.
    pub(super) reservation: Option<Arc<Reservation>>,
    /// The claims of that function's previous run.
    pub(super) inherited: Option<Claims>,
}

impl Call {
    fn written_rows(&self) -> impl Iterator<Item = &Row> + Clone {
        self.targets.iter().filter(|it| it.writes).map(|it| &it.row)
    }

    /// Whether this call can commit in one attempt with the first call of a group in its lane.
    fn may_join(&self, first: &Call) -> bool {
        // The stamps of a regional keyspace have no strong versions, which order the writes of one prepare.
        let is_restricted = self.is_restricted || first.is_restricted;
        self.region.is_none()
            && first.region.is_none()
            && self.catalog == first.catalog
            && (!is_restricted || self.keyspaces.keys().eq(first.keyspaces.keys()))
    }
}

impl<M> Default for Queue<M> {
    fn default() -> Queue<M> {
        Queue(Arc::new(Mutex::new(Lanes {
            tickets: 0,
            by_quorums: BTreeMap::new(),
            hot_bytes: Arc::default(),
        })))
    }
}

impl<M> Queue<M> {
    /// Removes a call that is still waiting, and returns it with the position of a target that it waited for. The caller must then call
    /// [`Queue::start`].
    pub fn cancel(&self, ticket: Ticket) -> Option<(M, usize)> {
        let lanes = lock(&self.0);
        lanes.by_quorums.values().find_map(|it| it.cancel(ticket))
    }

    /// Starts a group for each waiting call whose rows have become free.
    #[must_use]
    pub fn start(&self) -> Vec<Group<M>> {
        let lanes = lock(&self.0);
        lanes.by_quorums.values().flat_map(Lane::start).collect()
    }
}

impl<M: Member> Queue<M> {
    /// Adds a call.
    pub fn push(&self, member: M) -> Queued<M> {
        let lanes = &mut *lock(&self.0);
        lanes.limit_hot_rows();
        lanes.tickets += 1;
        let (ticket, call) = (Ticket(lanes.tickets), Arc::clone(member.call()));
        let reserved = call.kept_claims.as_ref().and_then(|it| it.reserve(&call));
        let lane = lanes.of(&call);
        let Some((reservation, inherited)) = reserved else {
            return lane.push(ticket, Waiting { member, call });
        };
        let mut group = lane.group(ticket, call);
        group.arrived.push((ticket, member));
        (group.reservation, group.inherited) = (Some(reservation), inherited);
        Queued::Started(group)
    }
}

impl<M> Lanes<M> {
    /// Forgets the hot rows of all lanes if they take too much memory. An idle lane would otherwise keep its rows forever.
    fn limit_hot_rows(&self) {
        if self.hot_bytes.load(Ordering::Relaxed) > HOT_BYTES_MAX {
            for lane in self.by_quorums.values() {
                lock(&lane.0).hot.clear();
            }
        }
    }

    fn of(&mut self, call: &Call) -> &Lane<M> {
        let quorums = &call.quorums;
        if !self.by_quorums.contains_key(quorums) {
            if self.by_quorums.len() >= LANES_KEPT {
                self.by_quorums.retain(|_, it| !it.is_idle());
            }
            let lane = Lane::new(Arc::clone(&self.hot_bytes));
            self.by_quorums.insert(quorums.clone(), lane);
        }
        &self.by_quorums[quorums]
    }
}

impl<M> Lane<M> {
    fn new(hot_bytes: Arc<AtomicUsize>) -> Lane<M> {
        Lane(Arc::new(Mutex::new(State {
            waiting: BTreeMap::new(),
            wanted: BTreeMap::new(),
            held: BTreeMap::new(),
            hot: BTreeMap::new(),
            hot_bytes,
            priorities: KeptPriorities::default(),
            has_changed: false,
        })))
    }

    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.0) == 1 && lock(&self.0).waiting.is_empty()
    }

    fn push(&self, ticket: Ticket, waiting: Waiting<M>) -> Queued<M> {
        let state = &mut *lock(&self.0);
        if waiting.call.written_rows().any(|it| state.is_busy(it)) {
            state.insert(ticket, waiting);
            return Queued::Waiting(ticket);
        }
        let mut group = self.group(ticket, Arc::clone(&waiting.call));
        group.add(state, ticket, waiting);
        group.take_hot_rows(state, |state, row| state.wanted.contains_key(row));
        Queued::Started(group)
    }

    fn cancel(&self, ticket: Ticket) -> Option<(M, usize)> {
        let mut state = lock(&self.0);
        let Waiting { member, call } = state.remove(ticket)?;
        state.has_changed |= call.written_rows().any(|it| !state.held.contains_key(it));
        let busy = call
            .targets
            .iter()
            .position(|it| it.writes && state.is_busy(&it.row));
        Some((member, busy.unwrap_or(0)))
    }

    fn start(&self) -> Vec<Group<M>> {
        let state = &mut *lock(&self.0);
        if !std::mem::take(&mut state.has_changed) {
            return Vec::new();
        }
        let (mut groups, mut passed) = (Vec::new(), BTreeSet::new());
        for (ticket, call) in state.calls() {
            let is_free = |it: &Row| !state.held.contains_key(it) && !passed.contains(it);
            if !state.waiting.contains_key(&ticket) {
                continue;
            } else if call.written_rows().all(is_free) {
                let mut group = self.group(ticket, call);
                group.take(state, ticket);
                group.take_hot_rows(state, |_, row| passed.contains(row));
                group.take_joining(state);
                groups.push(group);
            } else {
                passed.extend(call.written_rows().cloned());
            }
        }
        groups
    }

    fn group(&self, id: Ticket, first: Arc<Call>) -> Group<M> {
        Group {
            lane: Lane(Arc::clone(&self.0)),
            id,
            first,
            arrived: Vec::new(),
            held: Vec::new(),
            request_ids: BTreeSet::new(),
            members: 0,
            rows: 0,
            hot: Vec::new(),
            reservation: None,
            inherited: None,
        }
    }
}

impl<M> State<M> {
    fn is_busy(&self, row: &Row) -> bool {
        self.held.contains_key(row) || self.wanted.contains_key(row)
    }

    /// The waiting calls in the order of their arrival.
    fn calls(&self) -> Vec<(Ticket, Arc<Call>)> {
        let waiting = self.waiting.iter();
        waiting
            .map(|(ticket, it)| (*ticket, Arc::clone(&it.call)))
            .collect()
    }

    fn insert(&mut self, ticket: Ticket, waiting: Waiting<M>) {
        for row in waiting.call.written_rows() {
            *self.wanted.entry(row.clone()).or_default() += 1;
        }
        self.waiting.insert(ticket, waiting);
    }

    fn insert_hot(&mut self, rows: &[Row], at: Duration) {
        if self.hot.len() >= HOT_ROWS_MAX {
            self.hot.clear();
        }
        let hot = Arc::new(HotRows::new(rows, at, &self.hot_bytes));
        for row in &hot.rows {
            // `insert` would keep the previous copy of the key, which is no longer counted.
            self.hot.remove(row);
            self.hot.insert(row.clone(), Arc::clone(&hot));
        }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Waiting<M>> {
        let waiting = self.waiting.remove(&ticket)?;
        for row in waiting.call.written_rows() {
            match self.wanted.get_mut(row) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.wanted.remove(row)),
            }
        }
        Some(waiting)
    }
}

impl<M> Group<M> {
    /// The member that has started the group.
    pub fn first(&self) -> Option<&M> {
        self.arrived.first().map(|it| &it.1)
    }

    /// Returns the members that have not been returned before. `may_grow` admits further waiting calls.
    pub(super) fn arrivals(&mut self, may_grow: bool) -> Vec<(Ticket, M)> {
        if may_grow {
            let state = Arc::clone(&self.lane.0);
            self.take_joining(&mut lock(&state));
        }
        std::mem::take(&mut self.arrived)
    }

    /// Returns a member to its place in the queue, because the group is full.
    pub(super) fn give_back(&mut self, ticket: Ticket, member: M, call: Arc<Call>) {
        self.members = GROUP_MEMBERS_MAX;
        lock(&self.lane.0).insert(ticket, Waiting { member, call });
    }

    /// Whether the group has taken hot rows from an earlier group.
    pub(super) fn is_hot(&self) -> bool {
        !self.hot.is_empty()
    }

    /// The hot rows that the group holds, unless they were last written before `since`.
    pub(super) fn hot_rows(&self, since: Duration) -> Vec<Row> {
        let recent = self.hot.iter().filter(|it| it.at >= since);
        let rows: BTreeSet<&Row> = recent.flat_map(|it| &it.rows).collect();
        let held = rows.into_iter().filter(|it| self.held.contains(it));
        held.cloned().collect()
    }

    /// Leaves hot rows to the next group that writes one of them.
    pub(super) fn pass_on(&mut self, rows: Vec<Row>, at: Duration) {
        if rows.is_empty() {
            return;
        }
        lock(&self.lane.0).insert_hot(&rows, at);
    }

    /// Takes the priority that a failed group has left on a row of this group.
    pub(super) fn take_priority(&mut self) -> Option<KeptPriority> {
        lock(&self.lane.0).priorities.take(&self.held)
    }

    /// Leaves a priority to the next group that writes one of this group's rows, if possible one of the `awaited` rows.
    pub(super) fn keep_priority(&mut self, kept: KeptPriority, awaited: &BTreeSet<Row>) {
        let contended = self.held.iter().find(|it| awaited.contains(it));
        if let Some(row) = contended.or(self.held.first()) {
            lock(&self.lane.0).priorities.keep(row, kept);
        }
    }

    /// Takes the hot rows that were written together with a row of the first call, unless an earlier call waits for them.
    fn take_hot_rows(
        &mut self,
        state: &mut State<M>,
        is_awaited: impl Fn(&State<M>, &Row) -> bool,
    ) {
        for row in self.first.written_rows() {
            let Some(hot) = state.hot.remove(row) else {
                continue;
            };
            for other in &hot.rows {
                if !state.held.contains_key(other) && !is_awaited(state, other) {
                    state.hot.remove(other);
                    state.held.insert(other.clone(), self.id);
                    self.held.push(other.clone());
                }
            }
            self.hot.push(hot);
        }
    }

    /// Admits the waiting calls that write a row of this group, and that need no row of another group or of an earlier call.
    fn take_joining(&mut self, state: &mut State<M>) {
        if !self.held.iter().any(|it| state.wanted.contains_key(it)) {
            return;
        }
        let mut passed = BTreeSet::new();
        for (ticket, call) in state.calls() {
            if self.members >= GROUP_MEMBERS_MAX {
                return;
            }
            let is_own = |it: &Row| state.held.get(it) == Some(&self.id);
            let is_free =
                |it: &Row| !passed.contains(it) && (is_own(it) || !state.held.contains_key(it));
            let is_twin = |it: RequestId| self.request_ids.contains(&(it.session, it.seq));
            let joins = call.written_rows().any(is_own)
                && call.written_rows().all(is_free)
                && call.may_join(&self.first)
                && !call.request_id.is_some_and(is_twin)
                && self.rows + call.targets.len() < GROUP_ROWS_MAX;
            match joins {
                true => self.take(state, ticket),
                false => passed.extend(call.written_rows().cloned()),
            }
        }
    }

    fn take(&mut self, state: &mut State<M>, ticket: Ticket) {
        if let Some(waiting) = state.remove(ticket) {
            self.add(state, ticket, waiting);
        }
    }

    fn add(&mut self, state: &mut State<M>, ticket: Ticket, Waiting { member, call }: Waiting<M>) {
        for row in call.written_rows() {
            if state.held.insert(row.clone(), self.id).is_none() {
                self.held.push(row.clone());
            }
        }
        let request_id = call.request_id.map(|it| (it.session, it.seq));
        self.request_ids.extend(request_id);
        self.members += 1;
        self.rows += call.targets.len() + 1;
        self.arrived.push((ticket, member));
    }
}

impl<M> Drop for Group<M> {
    fn drop(&mut self) {
        let mut state = lock(&self.lane.0);
        for row in self.held.drain(..) {
            state.held.remove(&row);
            state.has_changed |= state.wanted.contains_key(&row);
        }
    }
}

impl<M> Clone for Queue<M> {
    fn clone(&self) -> Queue<M> {
        Queue(Arc::clone(&self.0))
    }
}

impl<M> std::fmt::Debug for Queue<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

impl<M> std::fmt::Debug for Group<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes on `count` pairs of hot rows in one lane, and returns the number of rows that the lane then remembers.
    fn remembered(count: usize, key_bytes: usize) -> usize {
        let queue = Queue::<()>::default();
        let lanes = &mut *lock(&queue.0);
        let lane = Lane::new(Arc::clone(&lanes.hot_bytes));
        let state = Arc::clone(&lane.0);
        lanes.by_quorums.insert(Quorums::new(), lane);
        for pair in 0..count {
            let rows = [2 * pair, 2 * pair + 1].map(|it| Row::numbered(it, key_bytes));
            lock(&state).insert_hot(&rows, Duration::ZERO);
            lock(&state).insert_hot(&rows[..1], Duration::ZERO);
        }
        // The second row of a pair keeps the first one allocated, although that row has a newer entry.
        let counted = lanes.hot_bytes.load(Ordering::Relaxed);
        assert_eq!(counted, 3 * count * (key_bytes + HOT_ROW_BYTES));
        lanes.limit_hot_rows();
        let rows = lock(&state).hot.len();
        assert_eq!(lanes.hot_bytes.load(Ordering::Relaxed) == 0, rows == 0);
        rows
    }

    #[test]
    fn hot_rows_are_forgotten_when_their_keys_exceed_the_limit() {
        assert_eq!(remembered(400, 256), 800);
        assert_eq!(remembered(400, 4096), 0);
    }
}
