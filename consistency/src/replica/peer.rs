//! The state that a replica keeps for one peer: its reachability, its round-trip time, and its closed timestamp, the
//! time up to which this replica has all of the peer's writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::clock::Hlc;
use crate::configuration::StoreName;
use crate::eviction::Renewed;
use crate::key::{RegionId, ShardId};
use crate::limits::{
    DELEGATE_MISSES_MAX, DELEGATE_SHUNNED_MS, EARLY_PUSHES_MAX, EXCHANGE_GROUPS, HEARTBEAT_BUSY_MS,
    LAGS_PER_PEER_MAX, PEER_SILENT_MS, PULLS_PER_PEER_MAX, REPLICA_GONE_MS, REPLICA_SILENT_MS,
    ROUND_TRIP_UNKNOWN_MS, SESSION_PULLS_PER_PEER_MAX,
};
use crate::message::{Echo, Place, Seen};
use crate::roster::Version;
use crate::version::{Origin, Seq};

use super::tally::{StatementCursor, since};
use super::trips::Trips;

/// Forwarded requests whose numbers are remembered, so that a repeated message is not served twice.
const SERVED_KEPT: usize = 4096;

/// A pull not answered for this long may be asked again.
const PULL_PATIENCE: Duration = Duration::from_secs(2);

/// Heartbeats whose sending time is remembered, to measure echoes.
const PINGS_KEPT: usize = 256;

/// Up to when a peer's writes are known here.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PeerClosedTimestamp {
    /// Everything it wrote with a clock up to this is applied.
    pub(crate) hlc: Hlc,
    /// Everything it had at this local time is applied; `None` before the first echo.
    pub(crate) fresh_at: Option<Duration>,
}

/// A shard in which entries the peer stated are still missing here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LaggingShard {
    pub(crate) stated: BTreeMap<Origin, Seq>,
    /// The roster of its region without which that is not to be believed.
    pub(crate) roster: Version,
    /// What was known before those were stated.
    pub(crate) known: PeerClosedTimestamp,
}

/// What a peer knows of our own logs, as its echoes prove.
#[derive(Clone, Copy, Debug)]
struct StatementProgress {
    /// Everything before this place.
    upto: StatementCursor,
    /// Heartbeats from this one on brought it up to that place, if they stated a part only.
    part: Option<(u64, StatementCursor)>,
    /// The newest heartbeat that stated a part only.
    newest_part: u64,
}

impl Default for StatementProgress {
    fn default() -> StatementProgress {
        StatementProgress {
            upto: since(0),
            part: None,
            newest_part: 0,
        }
    }
}

impl StatementProgress {
    /// It may know nothing. An echo that is under way may still be of a heartbeat that stated a part.
    fn forget(&mut self) {
        *self = StatementProgress {
            newest_part: self.newest_part,
            ..StatementProgress::default()
        };
    }

    fn sent_part(&mut self, ping: u64, next: StatementCursor) {
        self.newest_part = ping;
        // Until one of them is echoed they all begin at the same place, and none ends before the first did.
        self.part.get_or_insert((ping, next));
    }

    fn echoed(&mut self, ping: u64) {
        if ping > self.newest_part {
            // It stated all that had changed when it was made.
            self.upto = self.upto.max(since(ping));
        } else if let Some((_, next)) = self.part.take_if(|(first, _)| ping >= *first) {
            self.upto = self.upto.max(next);
        }
    }
}

/// What a pull is for; each purpose has its own allowance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PullPurpose {
    /// To catch up.
    Repair,
    /// A session waits.
    Session,
}

/// A pull under way.
#[derive(Clone, Copy, Debug)]
struct Pull {
    /// Which of ours to this peer it is.
    number: u64,
    /// Since when its answer is waited for: when it was asked for, or when one that was asked for before it was answered.
    since: Duration,
    purpose: PullPurpose,
}

/// One peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) region: RegionId,
    /// Shards both hold.
    pub(crate) shared: Vec<ShardId>,
    pub(crate) up: bool,
    /// When its stream broke.
    pub(crate) gone_at: Duration,
    pub(crate) heard_at: Option<Duration>,
    /// When the newest heartbeat of ours was sent that it echoed: proof that both directions work.
    pub(crate) answered_at: Option<Duration>,
    pub(crate) trips: Trips,
    /// Its round trip to its nearest majority of regions, as it says.
    pub(crate) quorum: Option<Duration>,
    /// The peer's start and incarnation its newest message came from; 0 before the first.
    pub(crate) start: u64,
    pub(crate) incarnation: u32,
    /// The lowest start whose messages are taken.
    pub(crate) fence: u64,
    /// The highest store sequence seen in starts before this one.
    pub(crate) seen_before: u64,
    /// The highest store sequence seen at all, and whether that is written down.
    pub(crate) seen_sequence: u64,
    pub(crate) seen_stored: bool,
    /// Whether it told of its store in its present start.
    pub(crate) told: bool,
    pub(crate) votes: bool,
    pub(crate) lost: bool,
    /// It saw no more of this node than its store holds.
    pub(crate) has_answered: bool,
    /// When it was asked for that last.
    pub(crate) asked_at: Duration,
    /// It had lost data itself when it said so.
    pub(crate) answered_lost: bool,
    /// Though it lost data, what its region decided about logs it knows.
    pub(crate) remembers: bool,
    /// Whether it has merged in what it had written before its region's last eviction was known there.
    pub(crate) merged: bool,
    /// The evicted nodes that its last heartbeat called settled (`membership/rejoin/stores/settled.rs`).
    pub(crate) settled: Vec<Renewed>,
    /// The newest stage of a move that it has done, and the name of its store, as it says.
    pub(crate) stage_done: u64,
    /// Up to when it has applied everything, as its last heartbeat said.
    pub(crate) applied: Option<Hlc>,
    pub(crate) store: StoreName,
    /// The number and arrival of its newest heartbeat.
    pub(crate) last_ping: Option<(u64, Duration)>,
    /// Our heartbeats under way: number and sending time.
    pub(crate) pings: VecDeque<(u64, Duration)>,
    /// Our newest heartbeat it echoed in its present start.
    pub(crate) echoed: u64,
    /// Which of our own logs it knows.
    stated: StatementProgress,
    /// Whether it understands heartbeats that state a part of the logs.
    pub(crate) takes_more: bool,
    /// Our newest heartbeat sent to it.
    pub(crate) pinged: u64,
    pub(crate) heartbeat_at: Duration,
    pub(crate) heartbeat_sent_at: Duration,
    pub(crate) digest_sent_at: Option<Duration>,
    pub(crate) busy_until: Duration,
    /// Pushes to it since our newest heartbeat, also those that could not be sent.
    pub(crate) pushed: u64,
    /// Whether its newest heartbeat stated all its logs: else no push says more of them.
    whole: bool,
    /// Its pushes taken since its newest heartbeat, without a gap.
    followed: u64,
    /// Those taken behind a gap, with what they complete: pushes that came over different neighbours pass each other.
    early: BTreeMap<u64, Hlc>,
    pub(crate) known: PeerClosedTimestamp,
    pub(crate) behind: BTreeMap<ShardId, LaggingShard>,
    /// Delegations in a row on whose way it was and that were not answered in time.
    pub(crate) missed: u8,
    /// Until when no group is delegated to it.
    pub(crate) shunned_until: Duration,
    /// When one of the two last did not believe the other's clock.
    pub(crate) clock_disputed_at: Option<Duration>,
    pub(crate) exchange_at: Duration,
    /// Digests of the logs' ends in the shards both hold, by groups of shards.
    pub(crate) digests: [u64; EXCHANGE_GROUPS],
    /// Shards in which a log moved here since both had applied the same.
    pub(crate) not_agreed: BTreeSet<ShardId>,
    pulls: BTreeMap<ShardId, Pull>,
    /// Pulls begun so far.
    pulled: u64,
    /// Shards in which it is ahead and that are not pulled yet, with by how much.
    lags: BTreeMap<ShardId, Seq>,
    /// The last shard whose vectors it was shown in an exchange.
    pub(crate) shown: Option<ShardId>,
    /// The newest requests it forwarded in its present start.
    served: BTreeSet<u64>,
    /// Whether it has reported a shutdown since its latest startup.
    pub(crate) is_stopping: bool,
}

impl Peer {
    pub(crate) fn new(region: RegionId, shared: Vec<ShardId>) -> Peer {
        Peer {
            region,
            shared,
            up: false,
            gone_at: Duration::ZERO,
            heard_at: None,
            answered_at: None,
            trips: Trips::default(),
            quorum: None,
            start: 0,
            incarnation: 0,
            fence: 0,
            seen_before: 0,
            seen_sequence: 0,
            seen_stored: true,
            told: false,
            votes: false,
            lost: false,
            has_answered: false,
            asked_at: Duration::ZERO,
            answered_lost: false,
            remembers: false,
            merged: false,
            settled: Vec::new(),
            stage_done: 0,
            applied: None,
            store: 0,
            last_ping: None,
            pings: VecDeque::new(),
            echoed: 0,
            stated: StatementProgress::default(),
            takes_more: false,
            pinged: 0,
            heartbeat_at: Duration::ZERO,
            heartbeat_sent_at: Duration::ZERO,
            digest_sent_at: None,
            busy_until: Duration::ZERO,
            pushed: 0,
            whole: false,
            followed: 0,
            early: BTreeMap::new(),
            known: PeerClosedTimestamp::default(),
            behind: BTreeMap::new(),
            missed: 0,
            shunned_until: Duration::ZERO,
            clock_disputed_at: None,
            exchange_at: Duration::ZERO,
            digests: [0; EXCHANGE_GROUPS],
            not_agreed: BTreeSet::new(),
            pulls: BTreeMap::new(),
            pulled: 0,
            lags: BTreeMap::new(),
            shown: None,
            served: BTreeSet::new(),
            is_stopping: false,
        }
    }

    /// Both hold these shards from now on. Their digests are to be counted anew.
    pub(crate) fn share(&mut self, shared: Vec<ShardId>) {
        let is_shared = |shard: &ShardId| shared.binary_search(shard).is_ok();
        self.behind.retain(|shard, _| is_shared(shard));
        self.lags.retain(|shard, _| is_shared(shard));
        self.not_agreed.clear();
        self.digests = [0; EXCHANGE_GROUPS];
        self.shared = shared;
    }

    /// It did not answer a delegation in time; whether it is shunned for that from now on.
    pub(crate) fn miss(&mut self, now: Duration) -> bool {
        self.missed = self.missed.saturating_add(1);
        let shunned = self.missed >= DELEGATE_MISSES_MAX;
        if shunned {
            self.shunned_until = now + Duration::from_millis(DELEGATE_SHUNNED_MS);
        }
        shunned
    }

    /// It answered a delegation, however late.
    pub(crate) fn answers(&mut self) {
        self.missed = 0;
        self.shunned_until = Duration::ZERO;
    }

    /// Whether a forwarded request is new; older ones than are remembered count as known.
    pub(crate) fn first_forward(&mut self, number: u64) -> bool {
        let full = self.served.len() >= SERVED_KEPT;
        if full && self.served.first().is_some_and(|oldest| number < *oldest) {
            return false;
        }
        let first = self.served.insert(number);
        if self.served.len() > SERVED_KEPT {
            self.served.pop_first();
        }
        first
    }

    /// A new start of the peer: its numbers and our conversation begin again.
    pub(crate) fn begin_start(&mut self, start: u64) {
        self.seen_before = self.seen_before.max(self.seen_sequence);
        self.start = start;
        self.told = false;
        self.votes = false;
        self.served.clear();
        self.is_stopping = false;
        self.forget_conversation();
    }

    /// What was seen of its starts and stores.
    pub(crate) fn seen(&self) -> Seen {
        Seen {
            fence: self.fence,
            start: self.start,
            before: self.seen_before,
            sequence: self.seen_sequence,
        }
    }

    /// Another node has seen this of it; whether that is news.
    pub(crate) fn see(&mut self, told: Seen) -> bool {
        let before = self.seen();
        if told.start > self.start {
            self.begin_start(told.start);
        }
        self.seen_before = self.seen_before.max(match told.start == self.start {
            true => told.before,
            false => told.sequence,
        });
        self.seen_sequence = self.seen_sequence.max(told.sequence);
        self.fence = self.fence.max(told.fence);
        self.seen() != before
    }

    /// Whether messages are believed to get through both ways.
    pub(crate) fn reachable(&self, now: Duration) -> bool {
        let silent = Duration::from_millis(PEER_SILENT_MS);
        let recent = |at: Option<Duration>| at.is_some_and(|at| now <= at + silent);
        self.up && recent(self.heard_at) && recent(self.answered_at)
    }

    /// Whether its votes may be counted on: it answers, votes, and agrees on the time.
    pub(crate) fn is_voting(&self, now: Duration) -> bool {
        self.reachable(now) && self.votes && !self.clock_disputed(now)
    }

    /// Whether nothing was heard of it for so long that it is taken for dead.
    pub(crate) fn is_gone(&self, now: Duration) -> bool {
        let ms = Duration::from_millis;
        match self.up {
            true => !self.was_heard(now, ms(REPLICA_SILENT_MS)),
            false => now >= self.gone_at + ms(REPLICA_GONE_MS),
        }
    }

    /// Whether it said something within this time, over a stream that stands.
    pub(crate) fn was_heard(&self, now: Duration, within: Duration) -> bool {
        self.up && self.heard_at.is_some_and(|at| now < at + within)
    }

    /// Whether the peer disputes our clock, or we its.
    pub(crate) fn clock_disputed(&self, now: Duration) -> bool {
        let silent = Duration::from_millis(PEER_SILENT_MS);
        self.clock_disputed_at.is_some_and(|at| now < at + silent)
    }

    /// The round trip, measured or assumed.
    pub(crate) fn round_trip(&self) -> Duration {
        self.trips
            .average()
            .unwrap_or(Duration::from_millis(ROUND_TRIP_UNKNOWN_MS))
    }

    /// Up to when the peer's writes to a shard are known here.
    pub(crate) fn known(&self, shard: ShardId) -> PeerClosedTimestamp {
        match self.behind.get(&shard) {
            Some(behind) => behind.known,
            None => self.known,
        }
    }

    /// What it stated of a shard and is missing here; `before` was known when it did.
    pub(crate) fn behind_in(
        &mut self,
        shard: ShardId,
        before: PeerClosedTimestamp,
    ) -> &mut LaggingShard {
        self.behind.entry(shard).or_insert_with(|| LaggingShard {
            stated: BTreeMap::new(),
            roster: 0,
            known: before,
        })
    }

    /// Up to when its writes to every shard are known here.
    pub(crate) fn known_everywhere(&self) -> Hlc {
        let behind = self.behind.values().map(|behind| behind.known.hlc);
        behind.fold(self.known.hlc, Ord::min)
    }

    /// Its writes to every shard are known up to this and no further, until its next heartbeat.
    pub(crate) fn know_only(&mut self, hlc: Hlc) {
        let fresh_at = None;
        (self.known, self.whole) = (PeerClosedTimestamp { hlc, fresh_at }, false);
        for behind in self.behind.values_mut() {
            behind.known = self.known;
        }
    }

    /// Its writes to no shard are known beyond this.
    pub(crate) fn know_at_most(&mut self, hlc: Hlc) {
        let behind = self.behind.values_mut().map(|it| &mut it.known);
        for known in behind.chain([&mut self.known]).filter(|it| it.hlc > hlc) {
            *known = PeerClosedTimestamp {
                hlc,
                fresh_at: None,
            };
        }
    }

    /// What it has stated of its logs counts no more: it is to state them all again.
    pub(crate) fn forget_stated(&mut self) {
        self.know_only(self.known_everywhere());
        self.behind.clear();
        self.last_ping = None;
    }

    /// From where on our logs are to be stated to it.
    pub(crate) fn stated(&self) -> StatementCursor {
        self.stated.upto
    }

    /// It knows nothing of our heartbeats.
    pub(crate) fn forget_echo(&mut self) {
        self.echoed = 0;
        self.stated.forget();
    }

    /// Remembers a heartbeat as sent, and where the next one has to go on if this one does not state all our logs.
    pub(crate) fn sent_ping(&mut self, ping: u64, goes_on: Option<StatementCursor>, now: Duration) {
        self.pinged = ping;
        if let Some(next) = goes_on {
            self.stated.sent_part(ping, next);
        }
        self.pushed = 0;
        self.pings.push_back((ping, now));
        if self.pings.len() > PINGS_KEPT {
            self.pings.pop_front();
        }
        self.heartbeat_sent_at = now;
    }

    /// The place of the next push.
    pub(crate) fn next_place(&mut self, complete: Hlc) -> Place {
        self.pushed += 1;
        Place {
            after: self.pinged,
            number: self.pushed,
            complete,
        }
    }

    /// Something that was to be pushed is left out: what is pushed later shows a gap.
    pub(crate) fn skip_push(&mut self) {
        self.pushed += 1;
    }

    /// Its heartbeat was processed: what it states is known to be missing here, or here.
    pub(crate) fn believe(&mut self, ping: u64, whole: bool, now: Duration) {
        self.last_ping = Some((ping, now));
        self.whole = whole;
        self.followed = 0;
        self.early.clear();
    }

    /// A push of its was applied. If nothing is missing between its newest heartbeat and the push, its
    /// entries of all shards are here up to what the push says; `true` when that is news.
    pub(crate) fn follow(&mut self, place: Place, over_gaps: bool) -> bool {
        let heard = self.whole && self.last_ping.map(|(ping, _)| ping) == Some(place.after);
        if !self.votes || !(heard || over_gaps) || place.number <= self.followed {
            return false;
        }
        if place.number > self.followed + 1 && !over_gaps {
            if self.early.len() < EARLY_PUSHES_MAX {
                self.early.insert(place.number, place.complete);
            }
            return false;
        }
        self.followed = place.number;
        let mut complete = place.complete;
        while let Some(next) = self.early.remove(&(self.followed + 1)) {
            self.followed += 1;
            complete = complete.max(next);
        }
        let news = complete > self.known.hlc;
        self.known.hlc = self.known.hlc.max(complete);
        news
    }

    /// Takes an echo: when that heartbeat was sent. What an earlier start of ours sent is none of ours: what changed since it is
    /// not known.
    pub(crate) fn take_echo(
        &mut self,
        ping: u64,
        held: Duration,
        now: Duration,
    ) -> Option<Duration> {
        if !same_start(ping, self.pinged) {
            return None;
        }
        // Its link broke, and a late heartbeat was the first that it read then: it takes none that builds on a later one.
        if ping < self.echoed {
            self.forget_echo();
        }
        self.echoed = ping;
        self.stated.echoed(ping);
        while self.pings.front().is_some_and(|(p, _)| *p < ping) {
            self.pings.pop_front();
        }
        let (_, sent_at) = *self.pings.front().filter(|(p, _)| *p == ping)?;
        self.answered_at = self.answered_at.max(Some(sent_at));
        // It took what was sent since, and this came from it.
        self.clock_disputed_at = self.clock_disputed_at.filter(|at| *at >= sent_at);
        let trip = (now - sent_at).saturating_sub(held);
        self.trips.take(sent_at, now, trip);
        Some(sent_at)
    }

    /// How long ago a heartbeat with this echo left it at most; assumed where it echoes nothing.
    pub(crate) fn trip_of(&self, echo: Option<Echo>, now: Duration) -> Duration {
        let sent = |echo: Echo| {
            let (_, sent_at) = self.pings.iter().find(|(ping, _)| *ping == echo.ping)?;
            Some((now - *sent_at).saturating_sub(Duration::from_micros(echo.held_us)))
        };
        let assumed = Duration::from_millis(ROUND_TRIP_UNKNOWN_MS);
        echo.and_then(sent).unwrap_or(assumed)
    }

    /// A new life of the peer, or of the link: what was relative to its memory starts over.
    pub(crate) fn forget_conversation(&mut self) {
        self.last_ping = None;
        self.forget_echo();
        self.takes_more = false;
        self.pings.clear();
        self.stop_pulling();
    }

    /// The peer is ahead in a shard: it is pulled when its turn comes.
    pub(crate) fn lags_in(&mut self, shard: ShardId, lag: Seq) {
        if self.lags.len() < LAGS_PER_PEER_MAX || self.lags.contains_key(&shard) {
            self.lags.insert(shard, lag);
        }
    }

    /// Whether it is ahead in a shard that is not pulled from it yet.
    pub(crate) fn is_ahead_in(&self, shard: ShardId) -> bool {
        self.lags.contains_key(&shard)
    }

    /// The shards that it was just asked for, to catch up. Half as long as it has for the answer: if none comes, others have their turn
    /// before it is asked again.
    pub(crate) fn repairing(&self, now: Duration) -> impl Iterator<Item = ShardId> {
        let pulls = self.pulls.iter().filter(move |(_, pull)| {
            pull.purpose == PullPurpose::Repair && now < pull.since + PULL_PATIENCE / 2
        });
        pulls.map(|(shard, _)| *shard)
    }

    /// The shard with the largest lag that is not one of these, if one more pull may be under way.
    pub(crate) fn next_lag(&mut self, now: Duration, but: &BTreeSet<ShardId>) -> Option<ShardId> {
        if !self.may_pull(now, PullPurpose::Repair) {
            return None;
        }
        let lags = self.lags.iter().filter(|(shard, _)| !but.contains(shard));
        let (shard, _) = lags.max_by_key(|(_, lag)| **lag)?;
        let shard = *shard;
        self.lags.remove(&shard);
        Some(shard)
    }

    fn may_pull(&mut self, now: Duration, purpose: PullPurpose) -> bool {
        self.pulls
            .retain(|_, pull| now < pull.since + PULL_PATIENCE);
        let same = self.pulls.values().filter(|it| it.purpose == purpose);
        let same = same.count();
        same < match purpose {
            PullPurpose::Repair => PULLS_PER_PEER_MAX,
            PullPurpose::Session => SESSION_PULLS_PER_PEER_MAX,
        }
    }

    /// Counts a pull as under way; `false` when it must not begin now, or has begun.
    pub(crate) fn begin_pull(
        &mut self,
        shard: ShardId,
        now: Duration,
        purpose: PullPurpose,
    ) -> bool {
        if !self.may_pull(now, purpose) || self.pulls.contains_key(&shard) {
            return false;
        }
        self.pulled += 1;
        let pull = Pull {
            number: self.pulled,
            since: now,
            purpose,
        };
        self.pulls.insert(shard, pull);
        true
    }

    /// A pull was answered: what it was for. Answers come in the order of the questions, so that those to what was asked for
    /// later are still on their way, however long this one took.
    pub(crate) fn end_pull(&mut self, shard: ShardId, now: Duration) -> Option<PullPurpose> {
        let ended = self.pulls.remove(&shard)?;
        for pull in self.pulls.values_mut() {
            if pull.number > ended.number {
                pull.since = now;
            }
        }
        Some(ended.purpose)
    }

    /// Nothing asked for will be answered any more.
    pub(crate) fn stop_pulling(&mut self) {
        self.pulls.clear();
        self.lags.clear();
    }

    /// Whether a heartbeat was sent so recently that an urgent one need not be answered yet.
    pub(crate) fn just_sent(&self, now: Duration) -> bool {
        now < self.heartbeat_sent_at + Duration::from_millis(HEARTBEAT_BUSY_MS / 4)
    }
}

/// Bits of a conversation's number that count within one start: enough for a million a second over
/// twelve days. The 24 bits above name the start.
const NUMBER_BITS: u32 = 40;

/// Where a start begins to number its conversations and requests, so that an answer to an earlier start
/// fits none of this one. The lowest 24 bits of start numbers are as good as random: that two starts between
/// which an answer was under way have the same is one chance in 16 million.
pub(crate) fn first_number(start: u64) -> u64 {
    // Shifting drops the start's higher bits.
    start << NUMBER_BITS
}

/// Whether two numbers of conversations are of one start.
fn same_start(one: u64, other: u64) -> bool {
    one >> NUMBER_BITS == other >> NUMBER_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    #[test]
    fn a_peer_that_echoes_an_older_heartbeat_is_told_what_changed_since_that_one() {
        let (mut peer, now) = (Peer::new(RegionId(0), Vec::new()), Duration::ZERO);
        for ping in [1, 2] {
            peer.sent_ping(ping, None, now);
        }
        peer.take_echo(2, now, now);
        peer.take_echo(1, now, now);
        assert_eq!(peer.echoed, 1);
    }

    #[test]
    fn only_an_echo_of_a_whole_heartbeat_proves_that_all_logs_were_stated() {
        let mark = |index| {
            let keyspace = KeyspaceId(0);
            (0, ShardId { keyspace, index })
        };
        let mut stated = StatementProgress::default();
        stated.sent_part(4, mark(7));
        stated.sent_part(5, mark(8));
        stated.echoed(3);
        assert_eq!(stated.upto, since(0), "it was sent before");
        stated.echoed(5);
        assert_eq!(stated.upto, mark(7), "both stated at least that");
        stated.sent_part(6, mark(9));
        // The link breaks, and the echo comes over the next one.
        stated.forget();
        stated.echoed(6);
        assert_eq!(stated.upto, since(0), "it stated a part only");
        stated.echoed(7);
        assert_eq!(stated.upto, since(7));
    }
}
