//! Reads with ranked consistency preferences. The node serves the highest-ranked preference that it can meet.
//!
//! The idea comes from the consistency-based SLAs of Pileus (Terry et al., SOSP 2013), but the node decides instead of the client. The
//! node skips a preference that an outage or the round-trip times rule out. It starts strong and session reads concurrently, because they may
//! have to wait. It starts a read at any other level only after all higher-ranked preferences have been missed, because a later read
//! returns fresher data.
//!
//! A preference is a consistency level with an optional latency limit.

use std::pin::pin;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hansa_consistency::configuration::{Moves, Placement};
use hansa_consistency::key::{NodeId, RegionId, Row, ShardId};
use hansa_consistency::quorum::Voters;
use hansa_consistency::replica::Status;
use hansa_consistency::request::{Command, Level, Reason, Reply};
use hansa_proto::v1;
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::service::Service;
use crate::wire::{self, Options, Wish};

/// The time that a session read may take, beyond an eventual read, before it counts as waiting.
const GRACE: Duration = Duration::from_millis(10);

/// The preference that was met.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Granted {
    rank: usize,
    /// The error reason for each higher-ranked preference.
    missed: Vec<&'static str>,
}

/// A completed read.
#[derive(Clone, Debug)]
pub(crate) struct ServedRead {
    pub(crate) reply: Reply,
    /// The level that the read achieved, as it is reported to clients.
    level: v1::Level,
    granted: Option<Granted>,
}

impl ServedRead {
    /// Adds another read of the same request. The combined guarantee is the weaker of the two.
    pub(crate) fn join(&mut self, other: &ServedRead) {
        // The reads ran concurrently, so report the larger number of round trips instead of their sum.
        let trips = &mut self.reply.receipt.wan_round_trips;
        *trips = (*trips).max(other.reply.receipt.wan_round_trips);
        self.reply.join(&other.reply);
        let rank = |served: &ServedRead| served.granted.as_ref().map(|it| it.rank);
        if rank(other) > rank(self) {
            (self.level, self.granted) = (other.level, other.granted.clone());
        }
    }
}

/// The state of the read for one preference.
enum WishState {
    /// The read has not started yet.
    Later,
    InFlight,
    /// The reply, and the time of its arrival.
    Answered(Box<Reply>, Duration),
    Missed(Failure),
}

impl Service {
    /// The reply header of a completed read.
    pub(super) fn read_header(&self, served: &ServedRead) -> v1::ReplyHeader {
        let mut header = self.header_at(served.level, &served.reply);
        if let (Some(granted), Some(receipt)) = (&served.granted, &mut header.receipt) {
            receipt.wish = Some(granted.rank as u32);
            receipt.missed_wishes = granted.missed.iter().map(|it| (*it).to_owned()).collect();
        }
        header
    }

    /// Reads a row at the level, or with the preferences, in `options`.
    pub(in crate::service) async fn read(
        &self,
        options: &Options,
        row: Row,
    ) -> Result<ServedRead, Failure> {
        let (shard, command) = (row.shard(), Command::Get(row));
        self.kv.hot.note(&command);
        if !options.wishes.is_empty() {
            // Box this large future, so that it does not enlarge the future of every request.
            return Box::pin(self.read_best(options, shard, command)).await;
        }
        let reply = self.execute(options.request(command)).await?;
        Ok(ServedRead {
            level: wire::reached(reply.level, options.max_staleness),
            reply,
            granted: None,
        })
    }

    async fn read_best(
        &self,
        options: &Options,
        shard: ShardId,
        command: Command,
    ) -> Result<ServedRead, Failure> {
        let start_read = |rank: usize| {
            let request = options.wished(rank).request(command.clone());
            async move { (rank, self.execute(request).await) }
        };
        let (names, status) = (self.names(), self.driver.status());
        let placement = Placement::seen_by(
            self.node,
            names.topology(),
            names.moves().unwrap_or(&Moves::default()),
            shard,
        );
        let nearest = quorum_time(placement.voters(), |node| time_to_voter(&status, node));
        let lane = |wish: &Wish| match too_far(wish, nearest) {
            Some(failure) => WishState::Missed(failure),
            None if wish.races() => WishState::InFlight,
            None => WishState::Later,
        };
        let mut lanes: Vec<WishState> = options.wishes.iter().map(lane).collect();
        let mut stranded = pin!(
            self.is_stranded(options, &status, &placement, &command)
                .fuse()
        );
        let races = |rank: &usize| matches!(lanes[*rank], WishState::InFlight);
        let mut in_flight: FuturesUnordered<_> =
            (0..lanes.len()).filter(races).map(&start_read).collect();
        loop {
            let best = lanes
                .iter()
                .position(|lane| !matches!(lane, WishState::Missed(_)));
            let Some(best) = best else {
                return Err(no_preference_met(lanes));
            };
            if matches!(lanes[best], WishState::Answered(..)) {
                return self.granted(options, lanes, best);
            }
            if matches!(lanes[best], WishState::Later) {
                lanes[best] = WishState::InFlight;
                in_flight.push(start_read(best));
            }
            let next = tokio::select! {
            biased;
            next = in_flight.next() => next,
            true = &mut stranded => {
                skip_stranded(&mut lanes, &options.wishes, names.topology().is_regional(shard.keyspace));
                continue;
            }
            };
            let Some((rank, outcome)) = next else {
                return Err(Failure::internal(
                    "internal error: no read was started for a consistency preference",
                ));
            };
            lanes[rank] = match outcome {
                Ok(reply) => WishState::Answered(Box::new(reply), self.driver.monotonic()),
                Err(failure) => WishState::Missed(failure),
            };
        }
    }

    /// Whether the session waits for writes that would have to come from a region that is down.
    ///
    /// A read that depends only on such regions either needs no wait, or waits until they return. A concurrent eventual read shows how long
    /// no wait takes, whatever the load, the disk or the distance to a replica.
    async fn is_stranded(
        &self,
        options: &Options,
        status: &Status,
        placement: &Placement,
        command: &Command,
    ) -> bool {
        let is_up = |node| {
            node == self.node
                || status
                    .peers
                    .iter()
                    .any(|it| it.node == node && it.reachable)
        };
        let writers = placement.writers();
        let is_down = |region: RegionId| {
            writers.regions().contains_key(&region) && !writers.region_reached(region, is_up)
        };
        let seen = options.context.in_regions(is_down);
        if seen.is_empty() {
            return false;
        }
        let read = |level| {
            let mut options = options.clone();
            (options.level, options.context) = (level, seen.clone());
            self.execute(options.request(command.clone()))
        };
        let outlasted = async {
            let began = Instant::now();
            let is_served = read(Level::Eventual).await.is_ok();
            sleep(began.elapsed() + GRACE).await;
            is_served
        };
        // Most reads end before this, and cause no further reads.
        sleep(GRACE).await;
        tokio::select! {
        biased;
        _ = read(Level::Session) => false,
        is_stranded = outlasted => is_stranded,
        }
    }

    /// Returns the reply for the highest-ranked preference that was met.
    fn granted(
        &self,
        options: &Options,
        lanes: Vec<WishState>,
        rank: usize,
    ) -> Result<ServedRead, Failure> {
        let mut missed = Vec::with_capacity(rank);
        for lane in lanes {
            match lane {
                WishState::Missed(failure) => missed.push(failure.reason),
                WishState::Answered(mut reply, at) => {
                    // The reply may have aged while the node waited for a higher-ranked preference.
                    let kept = self.driver.monotonic().saturating_sub(at);
                    if reply.level != Level::Strong {
                        reply.receipt.staleness = reply.receipt.staleness.map(|it| it + kept);
                    }
                    return Ok(ServedRead {
                        level: wire::reached(reply.level, options.wishes[rank].max_staleness),
                        reply: *reply,
                        granted: Some(Granted { rank, missed }),
                    });
                }
                WishState::Later | WishState::InFlight => break,
            }
        }
        Err(Failure::internal(
            "internal error: a consistency preference was selected without a reply",
        ))
    }
}

/// Marks the preferences that wait for the session's token as missed. The last preference has no alternative, so it keeps waiting.
fn skip_stranded(lanes: &mut [WishState], wishes: &[Wish], is_regional: bool) {
    for (lane, wish) in lanes.iter_mut().zip(wishes).rev().skip(1) {
        let needs_token =
            wish.level == Level::Session || (wish.level == Level::Strong && !is_regional);
        if needs_token && matches!(lane, WishState::InFlight) {
            let why = "the session has seen writes from a region that is down";
            *lane = WishState::Missed(Failure::rejected(Reason::SessionUnavailable, why));
        }
    }
}

/// The error of a read that met none of its preferences. It is based on the error of the last and least demanding preference.
fn no_preference_met(lanes: Vec<WishState>) -> Failure {
    let failures: Vec<Failure> = lanes
        .into_iter()
        .filter_map(|lane| match lane {
            WishState::Missed(failure) => Some(failure),
            WishState::Later | WishState::InFlight | WishState::Answered(..) => None,
        })
        .collect();
    let reasons: Vec<&str> = failures.iter().map(|failure| failure.reason).collect();
    let reasons = reasons.join(", ");
    match failures.into_iter().next_back() {
        Some(mut last) => {
            last.message = format!(
                "none of the consistency preferences could be met ({reasons}): {}",
                last.message
            );
            last.without_internal_cause()
        }
        None => {
            Failure::internal("internal error: a read at level sla has no consistency preferences")
        }
    }
}

/// The round-trip time to a node, or `None` if it cannot vote. An unmeasured time counts as zero, so that it rules nothing out.
fn time_to_voter(status: &Status, node: NodeId) -> Option<Duration> {
    if node == status.node {
        return Some(Duration::ZERO);
    }
    let peer = status.peers.iter().find(|it| it.node == node)?;
    (peer.reachable && peer.votes).then(|| peer.round_trip.unwrap_or_default())
}

/// The round-trip time to the nearest quorum. Returns `None` if there is no quorum, in which case the core rejects the read immediately.
fn quorum_time(voters: &Voters, time_to: impl Fn(NodeId) -> Option<Duration>) -> Option<Duration> {
    let mut times: Vec<_> = voters
        .nodes()
        .filter_map(|node| Some((time_to(node)?, node)))
        .collect();
    times.sort_unstable();
    let last = (0..times.len())
        .find(|last| voters.reached(|node| times[..=*last].iter().any(|it| it.1 == node)))?;
    Some(times[last].0)
}

/// Returns an error if a strong preference cannot be met, because its time limit is shorter than one round trip to a quorum.
fn too_far(wish: &Wish, quorum: Option<Duration>) -> Option<Failure> {
    let (within, quorum) = (wish.within?, quorum?);
    let far = wish.level == Level::Strong && quorum > within;
    far.then(|| Failure::too_far(within, quorum))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time to the nearest quorum of three regions of equal size, in milliseconds.
    fn nearest(times: &[Option<u64>]) -> Option<u128> {
        let nodes: Vec<NodeId> = (0..times.len() as u16).map(NodeId).collect();
        let regions = (0..)
            .map(RegionId)
            .zip(nodes.chunks(times.len() / 3).map(<[_]>::to_vec));
        let time_to = |node: NodeId| times[usize::from(node.0)].map(Duration::from_millis);
        quorum_time(&Voters::new(regions.collect()), time_to).map(|it| it.as_millis())
    }

    #[test]
    fn quorum_time_counts_only_regions_with_a_majority_of_their_replicas() {
        assert_eq!(nearest(&[Some(0), Some(150), Some(90)]), Some(90));
        assert_eq!(nearest(&[Some(0), Some(150), None]), Some(150));
        assert_eq!(nearest(&[Some(0), None, None]), None);
        assert_eq!(
            nearest(&[Some(0), Some(1), Some(90), None, Some(150), Some(151)]),
            Some(151)
        );
    }

    #[test]
    fn preference_is_skipped_only_if_it_cannot_be_met() {
        let wish = |level, within: Option<u64>| Wish {
            level,
            max_staleness: None,
            within: within.map(Duration::from_millis),
        };
        let quorum = Some(Duration::from_millis(90));
        let far = |wish, quorum| too_far(&wish, quorum).map(|it| it.reason);
        assert_eq!(far(wish(Level::Strong, Some(80)), quorum), Some("TOO_FAR"));
        assert_eq!(far(wish(Level::Strong, Some(80)), None), None);
        assert_eq!(far(wish(Level::Strong, Some(90)), quorum), None);
        assert_eq!(far(wish(Level::Strong, None), quorum), None);
        assert_eq!(far(wish(Level::Session, Some(1)), quorum), None);
    }
}
