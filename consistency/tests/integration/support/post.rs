//! The simulated network. It delays each message by its latency, drops the messages on links that a test has *cut*, and holds back the
//! messages that match a test's patterns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Envelope, Message};

use super::Random;

/// A message in flight.
#[derive(Clone)]
pub(crate) struct Mail {
    pub(crate) to: NodeId,
    pub(crate) envelope: Envelope,
}

/// Selects messages by their [`Message::name`](hansa_consistency::message::Message::name), sender and receiver.
#[derive(Clone, PartialEq)]
pub(crate) struct Pattern {
    /// The message names to match. An empty list matches every name.
    pub(crate) kinds: Vec<String>,
    pub(crate) from: BTreeSet<NodeId>,
    pub(crate) to: BTreeSet<NodeId>,
}

impl Pattern {
    fn matches(&self, mail: &Mail) -> bool {
        let name = mail.envelope.message.name();
        (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == name))
            && self.from.contains(&mail.envelope.from)
            && self.to.contains(&mail.to)
    }
}

/// The network between the nodes. A node's messages to itself are never held back.
#[derive(Default)]
pub(crate) struct Post {
    under_way: BTreeMap<(Duration, u64), Mail>,
    sent: u64,
    /// The pairs of sender and receiver whose messages are silently dropped.
    pub(crate) cuts: BTreeSet<(NodeId, NodeId)>,
    holds: Vec<Pattern>,
    /// Messages held back, in order of sending.
    pub(crate) held: Vec<Mail>,
    /// The link whose bytes are counted, if any.
    pub(crate) inlet: Option<Inlet>,
    /// If set, receives a copy of every message between two nodes, in the order of sending.
    pub(crate) recorded: Option<Vec<Mail>>,
    /// For pairs of sender and receiver, the delay of their messages beyond the usual latency.
    pub(crate) slow_links: BTreeMap<(NodeId, NodeId), Duration>,
    /// If set, delays the messages between two nodes beyond their latency.
    pub(crate) overload: Option<Overload>,
    /// The time that a node needs for each message from another node. Further messages wait, so their delay grows with the load.
    pub(crate) service_time: Duration,
    /// When each node will have handled the messages that were sent to it.
    busy_until: BTreeMap<NodeId, Duration>,
}

/// The delays of overloaded nodes. Each link still delivers its messages in order, except that heartbeats can overtake other messages.
pub(crate) struct Overload {
    /// The longest random delay of any message, in milliseconds. It makes the measured round trips long and uneven.
    queueing_ms: u64,
    /// The further delay of all messages except heartbeats, in milliseconds. The measured round trips do not include it.
    processing_ms: u64,
    random: Random,
    /// The latest arrival for each sender and receiver, separately for heartbeats.
    arrivals: BTreeMap<(NodeId, NodeId, bool), Duration>,
}

impl Overload {
    pub(crate) fn new(queueing_ms: u64, processing_ms: u64) -> Overload {
        Overload {
            queueing_ms,
            processing_ms,
            random: Random(0),
            arrivals: BTreeMap::new(),
        }
    }

    fn delay(&mut self, arrival: Duration, mail: &Mail) -> Duration {
        let is_heartbeat = mail.envelope.message.name() == "heartbeat";
        let processing_ms = if is_heartbeat { 0 } else { self.processing_ms };
        let delay_ms = processing_ms + self.random.below(self.queueing_ms + 1);
        let link = (mail.envelope.from, mail.to, is_heartbeat);
        let latest = self.arrivals.entry(link).or_default();
        *latest = (arrival + Duration::from_millis(delay_ms)).max(*latest);
        *latest
    }
}

/// A single link that carries all messages from other nodes to the nodes `behind` it, one message at a time.
pub(crate) struct Inlet {
    pub(crate) behind: BTreeSet<NodeId>,
    pub(crate) bytes_per_second: f64,
    /// The bytes of rows, entries and votes carried, including those lost in flight when the link broke.
    pub(crate) carried: usize,
    pub(crate) busy_until: Duration,
}

impl Inlet {
    fn carries(&self, mail: &Mail) -> bool {
        self.behind.contains(&mail.to) && !self.behind.contains(&mail.envelope.from)
    }

    /// Queues a message, and returns the time at which its last byte is sent.
    fn carry(&mut self, now: Duration, message: &Message) -> Duration {
        let bytes = copied_bytes(message);
        self.carried += bytes;
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        self.busy_until = self.busy_until.max(now) + takes;
        self.busy_until
    }
}

fn copied_bytes(message: &Message) -> usize {
    match message {
        Message::Entries { runs, .. } => runs
            .iter()
            .flat_map(|it| &it.entries)
            .map(|it| it.len())
            .sum(),
        Message::Snapshot(page) => {
            let rows = page.rows.iter();
            rows.map(|(row, record)| row.as_bytes().len() + record.len())
                .sum()
        }
        Message::Transfer(word) => word.to_record().len(),
        Message::Relayed(envelope) => copied_bytes(&envelope.message),
        _ => 0,
    }
}

impl Post {
    /// Sends a message. It arrives after `latency`, unless it is dropped or held back.
    pub(crate) fn send(&mut self, now: Duration, latency: Duration, mail: Mail) {
        let near = mail.envelope.from == mail.to;
        if self.cuts.contains(&(mail.envelope.from, mail.to)) {
            return;
        }
        if !near && self.holds.iter().any(|pattern| pattern.matches(&mail)) {
            self.held.push(mail);
            return;
        }
        let delay = self.slow_links.get(&(mail.envelope.from, mail.to));
        let latency = latency + delay.copied().unwrap_or_default();
        let inlet = self.inlet.as_mut().filter(|it| it.carries(&mail));
        let mut left = inlet.map_or(now, |it| it.carry(now, &mail.envelope.message));
        if !near && !self.service_time.is_zero() {
            let busy_until = self.busy_until.entry(mail.to).or_default();
            left = left.max(*busy_until) + self.service_time;
            *busy_until = left;
        }
        if let Some(recorded) = self.recorded.as_mut().filter(|_| !near) {
            recorded.push(mail.clone());
        }
        let overload = self.overload.as_mut().filter(|_| !near);
        let arrival = overload.map_or(left + latency, |it| it.delay(left + latency, &mail));
        self.sent += 1;
        self.under_way.insert((arrival, self.sent), mail);
    }

    /// Breaks the link in `inlet`, if there is one. Messages in flight are lost, and queued bytes do not count as carried.
    pub(crate) fn break_inlet(&mut self, now: Duration) {
        let Some(inlet) = self.inlet.as_mut() else {
            return;
        };
        self.under_way.retain(|_, mail| !inlet.carries(mail));
        let waiting = std::mem::replace(&mut inlet.busy_until, now).saturating_sub(now);
        inlet.carried -= (waiting.as_secs_f64() * inlet.bytes_per_second) as usize;
    }

    /// When the next message arrives.
    pub(crate) fn next_arrival(&self) -> Option<Duration> {
        self.under_way.first_key_value().map(|((at, _), _)| *at)
    }

    /// The next message that has arrived.
    pub(crate) fn take_arrived(&mut self, now: Duration) -> Option<Mail> {
        let first = self.under_way.first_entry()?;
        if first.key().0 > now {
            return None;
        }
        let mail = first.remove();
        let cut = self.cuts.contains(&(mail.envelope.from, mail.to));
        if cut {
            self.take_arrived(now)
        } else {
            Some(mail)
        }
    }

    /// Drops a node's messages to itself, because its process has ended.
    pub(crate) fn forget_own(&mut self, node: NodeId) {
        let own = |mail: &Mail| mail.to == node && mail.envelope.from == node;
        self.under_way.retain(|_, mail| !own(mail));
    }

    /// Holds back matching messages from now on.
    pub(crate) fn hold(&mut self, pattern: Pattern) {
        self.holds.push(pattern);
    }

    /// Removes all holds, and delivers the held messages now.
    pub(crate) fn release(&mut self, now: Duration) {
        self.holds.clear();
        for mail in std::mem::take(&mut self.held) {
            self.send(now, Duration::ZERO, mail);
        }
    }

    /// Removes one hold, and delivers its messages now.
    pub(crate) fn release_only(&mut self, now: Duration, pattern: &Pattern) {
        assert!(self.holds.contains(pattern), "this pattern is not held");
        self.holds.retain(|it| it != pattern);
        for mail in self.take_held(pattern) {
            self.send(now, Duration::ZERO, mail);
        }
    }

    /// Takes the held messages that match.
    pub(crate) fn take_held(&mut self, pattern: &Pattern) -> Vec<Mail> {
        let (taken, rest) = std::mem::take(&mut self.held)
            .into_iter()
            .partition(|mail| pattern.matches(mail));
        self.held = rest;
        taken
    }

    /// Delivers a message now, regardless of holds.
    pub(crate) fn deliver(&mut self, now: Duration, mail: Mail) {
        self.sent += 1;
        self.under_way.insert((now, self.sent), mail);
    }
}
