//! Reads with ranked consistency preferences (*wishes*). The node serves the highest-ranked preference that it can
//! meet.
//!
//! The idea comes from the consistency-based SLAs of Pileus (Terry et al., SOSP 2013), but the node decides instead of the client. The
//! node skips a preference that the measured round-trip times rule out. It starts strong and session reads concurrently, because they may
//! have to wait. It starts a read at any other level only after all higher-ranked preferences have been missed, because a later read
//! returns fresher data.
//!
//! A preference is a consistency level with an optional latency limit.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hansa_consistency::key::{RegionId, Row};
use hansa_consistency::quorum::majority_time;
use hansa_consistency::replica::Status;
use hansa_consistency::request::Level;
use hansa_consistency::unstable::{Command, Reply};
use hansa_proto::v1;

use crate::failure::Failure;
use crate::service::Edge;
use crate::wire::{self, Options, Wish};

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

impl Edge {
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
        let (keyspace, command) = (row.shard().keyspace, Command::Get(row));
        self.kv.hot.note(&command);
        if !options.wishes.is_empty() {
            let voting: Vec<RegionId> = self.names().topology().voting_regions(keyspace).collect();
            // Box this large future, so that it does not enlarge the future of every request.
            return Box::pin(self.read_best(options, &voting, command)).await;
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
        regions: &[RegionId],
        command: Command,
    ) -> Result<ServedRead, Failure> {
        let start_read = |rank: usize| {
            let request = options.wished(rank).request(command.clone());
            async move { (rank, self.execute(request).await) }
        };
        let nearest = quorum_time(&self.driver.status(), regions);
        let lane = |wish: &Wish| match too_far(wish, nearest) {
            Some(failure) => WishState::Missed(failure),
            None if wish.races() => WishState::InFlight,
            None => WishState::Later,
        };
        let mut lanes: Vec<WishState> = options.wishes.iter().map(lane).collect();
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
            let Some((rank, outcome)) = in_flight.next().await else {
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
            last
        }
        None => {
            Failure::internal("internal error: a read at level sla has no consistency preferences")
        }
    }
}

/// The round-trip time to a majority of these regions, or `None` if it has not been measured.
fn quorum_time(status: &Status, regions: &[RegionId]) -> Option<Duration> {
    nearest_majority(regions, |region| {
        if region == status.region {
            return Some(Duration::ZERO);
        }
        let peers = status.peers.iter().filter(|peer| peer.region == region);
        peers.filter_map(|peer| peer.round_trip).min()
    })
}

fn nearest_majority(
    regions: &[RegionId],
    round_trip: impl Fn(RegionId) -> Option<Duration>,
) -> Option<Duration> {
    let times = regions.iter().filter_map(|region| round_trip(*region));
    let mut times: Vec<Duration> = times.collect();
    times.sort_unstable();
    majority_time(&times, regions.len())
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

    const REGIONS: [RegionId; 3] = [RegionId(0), RegionId(1), RegionId(2)];

    /// The round-trip time to the nearest majority, given these measurements.
    fn nearest(measured: [Option<u64>; 3]) -> Option<Duration> {
        let time = |region: RegionId| measured[usize::from(region.0)].map(Duration::from_millis);
        nearest_majority(&REGIONS, time)
    }

    #[test]
    fn quorum_time_is_the_round_trip_to_the_farthest_region_of_the_nearest_majority() {
        let ms = Duration::from_millis;
        assert_eq!(nearest([Some(0), Some(150), Some(90)]), Some(ms(90)));
        assert_eq!(nearest([Some(0), Some(150), None]), Some(ms(150)));
        assert_eq!(nearest([Some(0), None, None]), None);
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
