//! The state that a replica keeps for one peer: its reachability, its round-trip time, and its closed timestamp, the
//! time up to which this replica has all of the peer's writes.
//!
//! A *run* is the lifetime of one process of a node, and is identified by a start number. A peer acknowledges a
//! heartbeat by *echoing* its number. A *push* sends new log entries unasked, and a *pull* requests missing ones. A
//! *roster* records which replicas of a region may write in stored format 1 (`roster.rs`).
//!
//! The *store sequence* is a counter that increases as a node writes. In the *startup check*, a node asks its peers for the highest store
//! sequence that they have seen from it, and so detects whether it has lost data. A node's *incarnation* is a random number that changes
//! when the node may have lost data.

mod applied;
mod clock_samples;
mod lags;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::applied::PeerProgress;
use self::clock_samples::ClockSamples;
use self::lags::LinkLags;
use crate::clock::Hlc;
use crate::configuration::StoreName;
use crate::eviction::Renewed;
use crate::flow::Class;
use crate::key::{RegionId, ShardId};
use crate::limits::{
    DELEGATE_MISSES_MAX, DELEGATE_SHUNNED_MS, EXCHANGE_GROUPS, HEARTBEAT_BUSY_MS, PEER_SILENT_MS,
    REPLICA_GONE_MS, REPLICA_SILENT_MS, ROUND_TRIP_UNKNOWN_MS,
};
use crate::message::{Echo, Place, Prefix, Seen};
use crate::roster::Version;
use crate::version::{Origin, Seq};

use super::tally::{StatementCursor, since};
use super::trips::Trips;
use crate::limits::caps::Caps;

/// The time after which an unanswered pull may be repeated.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of heartbeats whose sending time is remembered, to measure round trips from their echoes.
const PINGS_KEPT: usize = 256;

/// The time up to which this node has all of a peer's writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PeerClosedTimestamp {
    /// All of the peer's writes up to this timestamp are applied.
    pub(crate) hlc: Hlc,
    /// A time on the local monotonic clock. All writes that the peer had made by then are applied here. `None` before the first echo.
    pub(crate) fresh_at: Option<Duration>,
}

/// A shard in which this node lacks entries that the peer has announced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LaggingShard {
    pub(crate) stated: BTreeMap<Origin, Seq>,
    /// The roster version of the peer's region that this node must know before it relies on the announced positions.
    pub(crate) roster: Version,
    /// The peer's closed timestamp from before it announced the missing entries. It applies to this shard until they arrive.
    pub(crate) known: PeerClosedTimestamp,
    /// The positions of an earlier heartbeat, with the closed timestamp that applies once they are reached. Heartbeats pass the entries on
    /// a busy link, so a shard that is written continuously never reaches the newest positions.
    pub(crate) checkpoint: Option<Box<LaggingShard>>,
}

/// Tracks which of this node's log positions a peer has received. A heartbeat lists the positions of the logs that have changed. It is
/// *partial* if that list is too long and continues in later heartbeats.
#[derive(Clone, Copy, Debug)]
struct StatementProgress {
    /// Heartbeats list the shards in the order of their last change. The peer has received the positions of all shards before this cursor.
    upto: StatementCursor,
    /// The number of the first partial heartbeat that the peer has not echoed, and the cursor at which that heartbeat's list ended. An echo
    /// of that heartbeat or of a later partial heartbeat confirms the cursor.
    part: Option<(u64, StatementCursor)>,
    /// The newest partial heartbeat, which listed only some of the changed logs.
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
    /// Resets the progress, so that all log positions are sent again. Keeps `newest_part`, because an echo in flight may belong to a
    /// partial heartbeat, and must not be taken for the echo of a complete one.
    fn forget(&mut self) {
        *self = StatementProgress {
            newest_part: self.newest_part,
            ..StatementProgress::default()
        };
    }

    fn sent_part(&mut self, ping: u64, next: StatementCursor) {
        self.newest_part = ping;
        // Record only the first unconfirmed partial heartbeat. Until the peer echoes one, they all begin at the same cursor, and each
        // reaches at least as far as the first.
        self.part.get_or_insert((ping, next));
    }

    fn echoed(&mut self, ping: u64) {
        if ping > self.newest_part {
            // A complete heartbeat lists all logs that had changed when it was sent.
            self.upto = self.upto.max(since(ping));
        } else if let Some((_, next)) = self.part.take_if(|(first, _)| ping >= *first) {
            self.upto = self.upto.max(next);
        }
    }
}

/// The purpose of a pull. Each purpose has its own limit on pulls in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PullPurpose {
    /// Anti-entropy is catching up.
    Repair,
    /// A session is waiting for the entries.
    Session,
}

/// A pull in flight.
#[derive(Clone, Debug)]
struct Pull {
    /// The sequence number among the pulls sent to this peer.
    number: u64,
    /// The start of the timeout: the time when this pull was sent, or when an earlier pull was answered.
    since: Duration,
    purpose: PullPurpose,
    /// The pull requests the entries beyond these positions.
    have: Vec<Prefix>,
}

/// The state of one peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) region: RegionId,
    /// The shards that both nodes store.
    pub(crate) shared: Vec<ShardId>,
    pub(crate) up: bool,
    /// When the connection was lost.
    pub(crate) gone_at: Duration,
    pub(crate) last_message_at: Option<Duration>,
    /// The sending time of the newest heartbeat that the peer has echoed. An echo proves that both directions work.
    pub(crate) answered_at: Option<Duration>,
    pub(crate) trips: Trips,
    pub(crate) link: LinkLags,
    /// It grows with each message that the peer returns, and shrinks with each value that the peer should have (`shared_values.rs`).
    pub(crate) omission_debt: u32,
    /// The clocks in the heartbeats that the peer sent while its logs were confirmed.
    pub(crate) clock_samples: ClockSamples,
    /// The round-trip time from the peer to its nearest majority of regions, as the peer reports it.
    pub(crate) quorum: Option<Duration>,
    /// The start number and incarnation in the peer's newest message, or 0 before the first message.
    pub(crate) start: u64,
    pub(crate) incarnation: u32,
    /// The lowest start number whose messages are accepted.
    pub(crate) fence: u64,
    /// The highest store sequence seen in the peer's earlier runs.
    pub(crate) seen_before: u64,
    /// The highest store sequence seen in any run of the peer. `seen_stored` is whether this node has written that value to its own store.
    pub(crate) seen_sequence: u64,
    pub(crate) seen_stored: bool,
    /// Whether the peer has reported its store sequence in its current run.
    pub(crate) told: bool,
    pub(crate) votes: bool,
    /// Whether the peer does not vote in all shards yet, but its logs are confirmed in the shared ones (`membership/rejoin/partial.rs`).
    pub(crate) is_partly_confirmed: bool,
    pub(crate) lost: bool,
    /// Whether the peer has answered this node's startup check.
    pub(crate) has_answered: bool,
    /// Whether the peer has reported the highest start number that it knows for this node.
    pub(crate) has_reported_start: bool,
    /// When this node last sent the startup check to the peer.
    pub(crate) start_check_sent_at: Duration,
    /// Whether the peer had itself lost data when it answered.
    pub(crate) answered_lost: bool,
    /// Whether the peer, although it has lost data, still remembers its region's decisions about where logs end.
    pub(crate) remembers: bool,
    /// Whether the peer has merged its *late writes* back into the cluster. These are the writes that no other region had received when the
    /// peer's region was last evicted.
    pub(crate) merged: bool,
    /// The evicted nodes whose entries have reached all replicas, according to the peer's last heartbeat
    /// (`membership/rejoin/stores/settled.rs`).
    pub(crate) settled: Vec<Renewed>,
    /// The newest rebalancing stage that the peer reports as completed.
    pub(crate) stage_done: u64,
    /// The times up to which the peer has applied all writes.
    pub(crate) applied: PeerProgress,
    /// The latest timestamp in the peer's messages.
    pub(crate) heard_until: Hlc,
    /// The configuration version in the peer's newest heartbeat.
    pub(crate) configuration: Option<u64>,
    /// The time of the peer's first heartbeat behind all barriers (`barriers.rs`).
    pub(crate) passed_barriers_at: Option<Hlc>,
    pub(crate) store: StoreName,
    /// The number and arrival time of the peer's newest heartbeat.
    pub(crate) last_ping: Option<(u64, Duration)>,
    /// The start number and heartbeat number of the peer's newest clock report. Unlike `last_ping`, it survives a reconnection.
    pub(crate) newest_clock_report: (u64, u64),
    /// The number and sending time of each heartbeat in flight to the peer.
    pub(crate) pings: VecDeque<(u64, Duration)>,
    /// The newest heartbeat that the peer has echoed in its current run.
    pub(crate) echoed: u64,
    /// The positions of this node's logs that the peer has received.
    stated: StatementProgress,
    /// The newest heartbeat that was sent to the peer.
    pub(crate) pinged: u64,
    pub(crate) heartbeat_at: Duration,
    pub(crate) heartbeat_sent_at: Duration,
    pub(crate) digest_sent_at: Option<Duration>,
    pub(crate) busy_until: Duration,
    /// The number of pushes to the peer since the heartbeat `pinged`, including those that could not be sent.
    pub(crate) pushed: u64,
    /// Whether the peer's newest heartbeat listed all of its changed logs. If it did not, pushes cannot advance the closed timestamp.
    whole: bool,
    /// The number of consecutive pushes received since the peer's newest heartbeat.
    followed: u64,
    /// Pushes that arrived after a gap, with their closed timestamps. Pushes through different relays can overtake each other.
    early: BTreeMap<u64, Hlc>,
    pub(crate) known: PeerClosedTimestamp,
    pub(crate) behind: BTreeMap<ShardId, LaggingShard>,
    /// The number of consecutive strong writes that timed out after this node had *delegated* them, that is, sent them to be executed along
    /// a route through this peer (`strong/delegation.rs`).
    pub(crate) missed: u8,
    /// The time until which no strong write is delegated through the peer.
    pub(crate) avoided_until: Duration,
    /// When one of the two nodes last rejected the other's clock.
    pub(crate) clock_disputed_at: Option<Duration>,
    pub(crate) exchange_at: Duration,
    /// The digests of the version vectors of the shared shards, one per group of shards.
    pub(crate) digests: [u64; EXCHANGE_GROUPS],
    /// The shards whose logs on this node have changed since this node and the peer last had equal digests.
    pub(crate) not_agreed: BTreeSet<ShardId>,
    pulls: BTreeMap<ShardId, Pull>,
    /// The number of pulls sent so far.
    pulled: u64,
    /// Shards in which the peer is ahead and that are not being pulled yet, each with the number of missing entries.
    lags: BTreeMap<ShardId, Seq>,
    /// The last shard whose version vector was sent to the peer in an anti-entropy exchange.
    pub(crate) shown: Option<ShardId>,
    /// The numbers of the newest requests that the peer has forwarded in its current run.
    served: BTreeSet<u64>,
    /// Whether the peer has reported that it is shutting down. Cleared when the peer restarts.
    pub(crate) is_stopping: bool,
}

impl Peer {
    pub(crate) fn new(region: RegionId, shared: Vec<ShardId>) -> Peer {
        Peer {
            region,
            shared,
            up: false,
            gone_at: Duration::ZERO,
            last_message_at: None,
            answered_at: None,
            trips: Trips::default(),
            link: LinkLags::default(),
            omission_debt: 0,
            clock_samples: ClockSamples::default(),
            quorum: None,
            start: 0,
            incarnation: 0,
            fence: 0,
            seen_before: 0,
            seen_sequence: 0,
            seen_stored: true,
            told: false,
            votes: false,
            is_partly_confirmed: false,
            lost: false,
            has_answered: false,
            has_reported_start: false,
            start_check_sent_at: Duration::ZERO,
            answered_lost: false,
            remembers: false,
            merged: false,
            settled: Vec::new(),
            stage_done: 0,
            applied: PeerProgress::default(),
            heard_until: Hlc::ZERO,
            configuration: None,
            passed_barriers_at: None,
            store: 0,
            last_ping: None,
            newest_clock_report: (0, 0),
            pings: VecDeque::new(),
            echoed: 0,
            stated: StatementProgress::default(),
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
            avoided_until: Duration::ZERO,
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

    /// Replaces the list of shared shards. The caller must then recompute the digests.
    pub(crate) fn share(&mut self, shared: Vec<ShardId>) {
        let is_shared = |shard: &ShardId| shared.binary_search(shard).is_ok();
        self.behind.retain(|shard, _| is_shared(shard));
        self.lags.retain(|shard, _| is_shared(shard));
        self.not_agreed.clear();
        self.digests = [0; EXCHANGE_GROUPS];
        self.shared = shared;
    }

    /// Records that a strong write timed out on a route through this peer. Returns whether later strong writes now avoid this peer.
    pub(crate) fn miss(&mut self, now: Duration) -> bool {
        self.missed = self.missed.saturating_add(1);
        let shunned = self.missed >= DELEGATE_MISSES_MAX;
        if shunned {
            self.avoided_until = now + Duration::from_millis(DELEGATE_SHUNNED_MS);
        }
        shunned
    }

    /// Records that the peer responded to a strong write that was routed through it, even if the response was late.
    pub(crate) fn answers(&mut self) {
        self.missed = 0;
        self.avoided_until = Duration::ZERO;
    }

    /// Records a forwarded request, and returns whether it is new. A request that is older than all remembered ones counts as a duplicate.
    pub(crate) fn first_forward(&mut self, number: u64, served_max: usize) -> bool {
        let full = self.served.len() >= served_max;
        if full && self.served.first().is_some_and(|oldest| number < *oldest) {
            return false;
        }
        let first = self.served.insert(number);
        if self.served.len() > served_max {
            self.served.pop_first();
        }
        first
    }

    /// Resets the state that belonged to the peer's previous run, after the peer has restarted.
    pub(crate) fn begin_start(&mut self, start: u64) {
        self.seen_before = self.seen_before.max(self.seen_sequence);
        self.start = start;
        self.told = false;
        self.votes = false;
        self.is_partly_confirmed = false;
        self.served.clear();
        self.is_stopping = false;
        self.reset_connection_state();
    }

    /// The start numbers and store sequences that this node has seen from the peer.
    pub(crate) fn seen(&self) -> Seen {
        Seen {
            fence: self.fence,
            start: self.start,
            before: self.seen_before,
            sequence: self.seen_sequence,
        }
    }

    /// Merges the start numbers and store sequences that another node has seen from this peer. Returns whether the local record changed.
    pub(crate) fn merge_seen(&mut self, told: Seen) -> bool {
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

    /// Whether messages have recently arrived in both directions.
    pub(crate) fn reachable(&self, now: Duration) -> bool {
        let silent = Duration::from_millis(PEER_SILENT_MS);
        let recent = |at: Option<Duration>| at.is_some_and(|at| now <= at + silent);
        let queued = |at| at + self.extension(at, Class::Urgent);
        self.up
            && recent(self.last_message_at)
            && (recent(self.answered_at) || recent(self.answered_at.map(queued)))
    }

    /// The time that busy links add to a timeout that began at `since`, for messages of this class.
    pub(crate) fn extension(&self, since: Duration, class: Class) -> Duration {
        self.link.extension(since, class, self.round_trip())
    }

    /// Whether the peer can contribute to a quorum: it is reachable, it votes, and the clocks agree.
    pub(crate) fn is_voting(&self, now: Duration) -> bool {
        self.reachable(now) && self.votes && !self.clock_disputed(now)
    }

    /// Whether the peer knows where its logs end, so that its heartbeats and pushes advance its closed timestamp.
    pub(crate) fn has_confirmed_logs(&self) -> bool {
        self.votes || (self.is_partly_confirmed && !self.lost)
    }

    /// Whether the peer has been silent or disconnected for so long that it is presumed dead.
    pub(crate) fn is_gone(&self, now: Duration) -> bool {
        let ms = Duration::from_millis;
        match self.up {
            true => !self.has_recent_message(now, ms(REPLICA_SILENT_MS)),
            false => now >= self.gone_at + ms(REPLICA_GONE_MS),
        }
    }

    /// Whether the peer is connected and has sent a message within the given time.
    pub(crate) fn has_recent_message(&self, now: Duration, within: Duration) -> bool {
        self.up && self.last_message_at.is_some_and(|at| now < at + within)
    }

    /// Whether one of the two nodes has recently rejected the other's clock.
    pub(crate) fn clock_disputed(&self, now: Duration) -> bool {
        let silent = Duration::from_millis(PEER_SILENT_MS);
        self.clock_disputed_at.is_some_and(|at| now < at + silent)
    }

    /// The measured round-trip time, or a default before the first measurement.
    pub(crate) fn round_trip(&self) -> Duration {
        self.trips
            .average()
            .unwrap_or(Duration::from_millis(ROUND_TRIP_UNKNOWN_MS))
    }

    /// The peer's closed timestamp for one shard.
    pub(crate) fn known(&self, shard: ShardId) -> PeerClosedTimestamp {
        match self.behind.get(&shard) {
            Some(behind) => behind.known,
            None => self.known,
        }
    }

    /// Returns the record of a lagging shard, and creates it if necessary. A new record holds the shard's closed timestamp at `before`.
    pub(crate) fn behind_in(
        &mut self,
        shard: ShardId,
        before: PeerClosedTimestamp,
    ) -> &mut LaggingShard {
        self.behind.entry(shard).or_insert_with(|| LaggingShard {
            stated: BTreeMap::new(),
            roster: 0,
            known: before,
            checkpoint: None,
        })
    }

    /// Gives each lagging shard a checkpoint, unless it has one. The newest heartbeat must have advanced the closed timestamp.
    pub(crate) fn set_checkpoints(&mut self) {
        for behind in self
            .behind
            .values_mut()
            .filter(|it| it.checkpoint.is_none())
        {
            behind.checkpoint = Some(Box::new(LaggingShard {
                known: self.known,
                ..behind.clone()
            }));
        }
    }

    /// The peer's lowest closed timestamp across all shards.
    pub(crate) fn known_everywhere(&self) -> Hlc {
        let behind = self.behind.values().map(|behind| behind.known.hlc);
        behind.fold(self.known.hlc, Ord::min)
    }

    /// Sets the peer's closed timestamp in all shards, and holds it there until the peer's next heartbeat.
    pub(crate) fn pin_closed_timestamp(&mut self, hlc: Hlc) {
        let fresh_at = None;
        (self.known, self.whole) = (PeerClosedTimestamp { hlc, fresh_at }, false);
        for behind in self.behind.values_mut() {
            (behind.known, behind.checkpoint) = (self.known, None);
        }
    }

    /// Lowers the peer's closed timestamp to at most `hlc` in all shards.
    pub(crate) fn cap_closed_timestamp(&mut self, hlc: Hlc) {
        for behind in self.behind.values_mut() {
            behind.checkpoint.take_if(|it| it.known.hlc > hlc);
        }
        let behind = self.behind.values_mut().map(|it| &mut it.known);
        for known in behind.chain([&mut self.known]).filter(|it| it.hlc > hlc) {
            *known = PeerClosedTimestamp {
                hlc,
                fresh_at: None,
            };
        }
    }

    /// Discards the log positions that the peer has announced, so that it must list all its logs again.
    pub(crate) fn forget_stated(&mut self) {
        self.pin_closed_timestamp(self.known_everywhere());
        self.behind.clear();
        self.last_ping = None;
    }

    /// The cursor from which the next heartbeat to the peer lists this node's logs.
    pub(crate) fn stated(&self) -> StatementCursor {
        self.stated.upto
    }

    /// Assumes that the peer has received none of this node's heartbeats.
    pub(crate) fn forget_echo(&mut self) {
        self.echoed = 0;
        self.stated.forget();
    }

    /// Records a sent heartbeat. For a partial heartbeat, `continues_at` is the cursor at which the next one must continue.
    pub(crate) fn sent_ping(
        &mut self,
        ping: u64,
        continues_at: Option<StatementCursor>,
        now: Duration,
    ) {
        self.pinged = ping;
        if let Some(next) = continues_at {
            self.stated.sent_part(ping, next);
        }
        self.pushed = 0;
        self.pings.push_back((ping, now));
        if self.pings.len() > PINGS_KEPT {
            self.pings.pop_front();
        }
        self.heartbeat_sent_at = now;
    }

    /// Assigns the next position in the sequence of pushes to this peer.
    pub(crate) fn next_place(&mut self, complete: Hlc) -> Place {
        self.pushed += 1;
        Place {
            after: self.pinged,
            number: self.pushed,
            complete,
        }
    }

    /// Skips a push number. The gap shows the peer that entries were omitted, so the peer does not advance this node's closed timestamp
    /// until the next heartbeat.
    pub(crate) fn skip_push(&mut self) {
        self.pushed += 1;
    }

    /// Records a processed heartbeat. Each entry that it announced is now either present or tracked as missing.
    pub(crate) fn record_heartbeat(&mut self, ping: u64, whole: bool, now: Duration) {
        self.last_ping = Some((ping, now));
        self.whole = whole;
        self.followed = 0;
        self.early.clear();
    }

    /// Records an applied push. If no push is missing since the peer's newest heartbeat, this advances the peer's closed
    /// timestamp in all shards. Returns whether it advanced.
    pub(crate) fn follow(&mut self, place: Place, over_gaps: bool, early_max: usize) -> bool {
        let heard = self.whole && self.last_ping.map(|(ping, _)| ping) == Some(place.after);
        if !self.has_confirmed_logs() || !(heard || over_gaps) || place.number <= self.followed {
            return false;
        }
        if place.number > self.followed + 1 && !over_gaps {
            if self.early.len() < early_max {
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

    /// Processes an echo, and returns the sending time of the echoed heartbeat. Ignores a heartbeat from an earlier run of
    /// this node, because the changes since that heartbeat are not known.
    pub(crate) fn take_echo(
        &mut self,
        ping: u64,
        held: Duration,
        now: Duration,
    ) -> Option<Duration> {
        if !same_start(ping, self.pinged) {
            return None;
        }
        // An echo with a lower number than the previous echo means that the peer read a delayed heartbeat after a reconnection. The peer
        // would now ignore a heartbeat that lists only the changes since a newer heartbeat, so list all logs again.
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
        // The peer accepted a heartbeat from after the clock dispute, and this node accepted the echo, so the dispute is over.
        self.clock_disputed_at = self.clock_disputed_at.filter(|at| *at >= sent_at);
        let trip = (now - sent_at).saturating_sub(held);
        self.trips.take(sent_at, now, trip);
        Some(sent_at)
    }

    /// An upper bound for the transit time of a heartbeat with this echo, if the echoed heartbeat is still known.
    pub(crate) fn trip_of(&self, echo: Echo, now: Duration) -> Option<Duration> {
        let (_, sent_at) = self.pings.iter().find(|(ping, _)| *ping == echo.ping)?;
        Some((now - *sent_at).saturating_sub(Duration::from_micros(echo.held_us)))
    }

    /// Resets the state that depends on the peer's memory, after the peer has restarted or reconnected.
    pub(crate) fn reset_connection_state(&mut self) {
        self.last_ping = None;
        self.forget_echo();
        self.pings.clear();
        self.stop_pulling();
    }

    /// Queues a pull of a shard in which the peer is ahead.
    pub(crate) fn lags_in(&mut self, shard: ShardId, lag: Seq, lags_max: usize) {
        if self.lags.len() < lags_max || self.lags.contains_key(&shard) {
            self.lags.insert(shard, lag);
        }
    }

    /// Whether a pull of this shard is queued.
    pub(crate) fn is_ahead_in(&self, shard: ShardId) -> bool {
        self.lags.contains_key(&shard)
    }

    /// The shards that anti-entropy has recently requested from this peer. A pull counts for half of its timeout, so that
    /// other peers are tried before an unresponsive peer is asked again.
    pub(crate) fn repairing(&self, now: Duration) -> impl Iterator<Item = ShardId> {
        let pulls = self.pulls.iter().filter(move |(_, pull)| {
            let ends = pull.since + PULL_TIMEOUT / 2 + self.extension(pull.since, Class::Bulk);
            pull.purpose == PullPurpose::Repair && now < ends
        });
        pulls.map(|(shard, _)| *shard)
    }

    /// Dequeues the shard with the largest lag that is not in `but`, if the limit allows another pull.
    pub(crate) fn next_lag(
        &mut self,
        now: Duration,
        but: &BTreeSet<ShardId>,
        caps: &Caps,
    ) -> Option<ShardId> {
        if !self.may_pull(now, PullPurpose::Repair, caps) {
            return None;
        }
        let lags = self.lags.iter().filter(|(shard, _)| !but.contains(shard));
        let (shard, _) = lags.max_by_key(|(_, lag)| **lag)?;
        let shard = *shard;
        self.lags.remove(&shard);
        Some(shard)
    }

    fn may_pull(&mut self, now: Duration, purpose: PullPurpose, caps: &Caps) -> bool {
        let (link, round_trip) = (&self.link, self.round_trip());
        let ends = |since| since + PULL_TIMEOUT + link.extension(since, Class::Bulk, round_trip);
        self.pulls.retain(|_, pull| now < ends(pull.since));
        let same = self.pulls.values().filter(|it| it.purpose == purpose);
        let same = same.count();
        same < match purpose {
            PullPurpose::Repair => caps.pulls,
            PullPurpose::Session => caps.session_pulls,
        }
    }

    /// Whether a pull of this shard may start: the limit is not reached, and the shard is not being pulled.
    pub(crate) fn may_pull_shard(
        &mut self,
        shard: ShardId,
        now: Duration,
        purpose: PullPurpose,
        caps: &Caps,
    ) -> bool {
        self.may_pull(now, purpose, caps) && !self.pulls.contains_key(&shard)
    }

    /// Records a pull as in flight.
    pub(crate) fn begin_pull(
        &mut self,
        shard: ShardId,
        have: &[Prefix],
        now: Duration,
        purpose: PullPurpose,
    ) {
        self.pulled += 1;
        let pull = Pull {
            number: self.pulled,
            since: now,
            purpose,
            have: have.to_vec(),
        };
        self.pulls.insert(shard, pull);
    }

    /// Whether a pull in flight requests this entry.
    pub(crate) fn is_pulling(&self, shard: ShardId, origin: Origin, seq: Seq) -> bool {
        let covers = |it: &Prefix| it.origin == origin && it.seq >= seq;
        let pull = self.pulls.get(&shard);
        pull.is_some_and(|it| !it.have.iter().any(covers))
    }

    /// Completes a pull, and returns its purpose. Replies arrive in the order of the requests, so the timeouts of later pulls start again.
    pub(crate) fn end_pull(&mut self, shard: ShardId, now: Duration) -> Option<PullPurpose> {
        let ended = self.pulls.remove(&shard)?;
        for pull in self.pulls.values_mut() {
            if pull.number > ended.number {
                pull.since = now;
            }
        }
        Some(ended.purpose)
    }

    /// Starts the timeouts of all pulls again, because their replies were queued behind a reply that has just arrived.
    pub(crate) fn extend_pulls(&mut self, now: Duration) {
        for pull in self.pulls.values_mut() {
            pull.since = now;
        }
    }

    /// Discards all queued pulls and all pulls in flight, because no replies will arrive.
    pub(crate) fn stop_pulling(&mut self) {
        self.pulls.clear();
        self.lags.clear();
    }

    /// Whether this node has sent the peer a heartbeat so recently that it need not send another yet, even on request.
    pub(crate) fn just_sent(&self, now: Duration) -> bool {
        now < self.heartbeat_sent_at + Duration::from_millis(HEARTBEAT_BUSY_MS / 4)
    }
}

/// The width of the counter in a request or heartbeat number, in bits. Requests to peers (*rounds*), client requests (*jobs*) and
/// heartbeats all have such numbers. The low 40 bits are the counter, which lasts twelve days at a million numbers per second. The
/// upper 24 bits identify the node's run.
const NUMBER_BITS: u32 = 40;

/// The first number that a run uses for its requests and heartbeats, chosen so that a reply to an earlier run does not match a current
/// request. The low 24 bits of a start number are effectively random, so two runs collide with a probability of 1 in 16 million.
pub(crate) fn first_number(start: u64) -> u64 {
    // The shift discards the high bits of the start number.
    start << NUMBER_BITS
}

/// Whether two request or heartbeat numbers belong to the same run.
fn same_start(one: u64, other: u64) -> bool {
    one >> NUMBER_BITS == other >> NUMBER_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    #[test]
    fn echo_of_an_older_heartbeat_replaces_a_newer_echo() {
        let (mut peer, now) = (Peer::new(RegionId(0), Vec::new()), Duration::ZERO);
        for ping in [1, 2] {
            peer.sent_ping(ping, None, now);
        }
        peer.take_echo(2, now, now);
        peer.take_echo(1, now, now);
        assert_eq!(peer.echoed, 1);
    }

    #[test]
    fn echo_of_a_partial_heartbeat_does_not_confirm_all_logs() {
        let mark = |index| {
            let keyspace = KeyspaceId(0);
            (0, ShardId { keyspace, index })
        };
        let mut stated = StatementProgress::default();
        stated.sent_part(4, mark(7));
        stated.sent_part(5, mark(8));
        stated.echoed(3);
        assert_eq!(
            stated.upto,
            since(0),
            "heartbeat 3 precedes the partial ones"
        );
        stated.echoed(5);
        assert_eq!(stated.upto, mark(7), "both heartbeats reached this cursor");
        stated.sent_part(6, mark(9));
        // The connection breaks, and the echo arrives on the next connection.
        stated.forget();
        stated.echoed(6);
        assert_eq!(stated.upto, since(0), "heartbeat 6 was partial");
        stated.echoed(7);
        assert_eq!(stated.upto, since(7));
    }

    #[test]
    fn echo_of_a_heartbeat_that_is_no_longer_remembered_measures_no_round_trip() {
        let mut peer = Peer::new(RegionId(0), Vec::new());
        let sent_at = Duration::from_millis;
        for ping in 1..=PINGS_KEPT as u64 + 1 {
            peer.sent_ping(ping, None, sent_at(ping));
        }
        let (held, now) = (Duration::ZERO, Duration::from_secs(1));
        assert_eq!(peer.take_echo(1, held, now), None);
        assert_eq!(peer.take_echo(2, held, now), Some(sent_at(2)));
    }
}
