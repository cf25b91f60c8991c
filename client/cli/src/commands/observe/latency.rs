//! `hansa latency`: shows the measured round-trip times between regions, and the resulting latency of a *strong*
//! (linearizable) read, which needs a reply from a majority of regions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use hansa_client::admin::StatusReply;
use hansa_consistency::quorum::majority_time;
use serde_json::{Value as Json, json};

use crate::connect::options::ConnectionOptions;
use crate::connect::{answered, query_statuses};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, Style};
use crate::terminal::text::micros;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The last column is the round-trip time to the nearest majority of regions. This is the latency of a strong read of a key \
with no write in progress; `hansa tune` also predicts writes. One endpoint is enough, because nodes share their \
measurements.

Examples:
  hansa latency
  hansa latency -o json")]
pub(crate) struct LatencyArgs {
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

/// The round-trip times between regions, each measured between the closest pair of nodes. It is zero within a region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RoundTripMatrix {
    pub(crate) regions: Vec<String>,
    times: BTreeMap<(String, String), Duration>,
    /// The regions that are treated as unreachable. They still count toward the size of a majority.
    lost: BTreeSet<String>,
}

/// Queries all endpoints concurrently, and prints the matrix.
pub(crate) async fn run(args: &LatencyArgs) -> Result<Code, Failure> {
    let mut matrix = RoundTripMatrix::default();
    // One reply is enough, because each node knows the round-trip times to all other regions.
    for reply in answered(query_statuses(&args.reach).await)? {
        matrix.add(&reply);
    }
    code_after_printing(matrix.print(Output::new(args.printing.format)), Code::Ok)
}

impl RoundTripMatrix {
    pub(crate) fn add(&mut self, reply: &StatusReply) {
        let others = reply.peers.iter().map(|peer| &peer.region);
        for region in std::iter::once(&reply.region).chain(others) {
            if !self.regions.contains(region) {
                self.regions.push(region.clone());
            }
        }
        let others = reply.peers.iter().filter(|it| it.region != reply.region);
        // Skip unreachable peers, because a node keeps reporting its last measurement for them.
        for peer in others.filter(|it| it.reachable) {
            if let Some(time) = peer.rtt_us.map(Duration::from_micros) {
                let way = (reply.region.clone(), peer.region.clone());
                let known = self.times.entry(way).or_insert(time);
                *known = (*known).min(time);
            }
        }
        // Add the times that this node has learned from other regions.
        for trip in &reply.trips {
            let way = (trip.from.clone(), trip.to.clone());
            let time = Duration::from_micros(trip.rtt_us);
            self.times.entry(way).or_insert(time);
        }
    }

    /// The round-trip time as measured by either region. `None` if it is unknown, or if `lose` has marked one of the regions as
    /// unreachable.
    pub(crate) fn between(&self, from: &str, to: &str) -> Option<Duration> {
        if self.lost.contains(from) || self.lost.contains(to) {
            return None;
        }
        if from == to {
            return Some(Duration::ZERO);
        }
        let way = |from: &str, to: &str| self.times.get(&(from.to_owned(), to.to_owned()));
        way(from, to).or_else(|| way(to, from)).copied()
    }

    /// Treats a region as unreachable.
    pub(crate) fn lose(&mut self, region: &str) {
        self.lost.insert(region.to_owned());
    }

    /// Adds a hypothetical region. `times` has its round-trip times to the existing regions, in their order.
    pub(crate) fn found(&mut self, region: &str, times: &[Duration]) {
        for (to, time) in self.regions.iter().zip(times) {
            self.times.insert((region.to_owned(), to.clone()), *time);
        }
        self.regions.push(region.to_owned());
    }

    /// The region in `of` that is nearest to `from`, and the round-trip time to it.
    pub(crate) fn nearest(&self, from: &str, of: &[String]) -> Option<(&str, Duration)> {
        let of = self.regions.iter().filter(|it| of.contains(it));
        let ways = of.filter_map(|to| Some((to.as_str(), self.between(from, to)?)));
        ways.min_by_key(|(_, time)| *time)
    }

    /// The latency of an uncontended strong read from region `from`, for data that the regions in `of` store. It is the round-trip time
    /// to the nearest majority of `of`. If `from` is not in `of`, the request first travels to the nearest region that is.
    pub(crate) fn strong_read(&self, from: &str, of: &[String]) -> Option<Duration> {
        let (at, there) = self.nearest(from, of)?;
        let mut times: Vec<Duration> = of.iter().filter_map(|to| self.between(at, to)).collect();
        times.sort_unstable();
        Some(there + majority_time(&times, of.len())?)
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        if output.is_json() {
            return self.print_json(output);
        }
        let shown = |time: Option<Duration>| match time {
            Some(time) => format!("{:.1}", time.as_secs_f64() * 1000.0),
            None => "-".to_owned(),
        };
        if output.style == Style::Table {
            output
                .value(b"Round-trip times between regions in ms, as measured by the nodes\n\n")?;
        }
        let mut head = vec!["from"];
        head.extend(self.regions.iter().map(String::as_str));
        head.push("strong read");
        let row = |from: &String| {
            let to = self.regions.iter().map(|to| match to == from {
                true => "0".to_owned(),
                false => shown(self.between(from, to)),
            });
            let mut row = vec![from.clone()];
            row.extend(to);
            row.push(shown(self.strong_read(from, &self.regions)));
            row
        };
        let rows: Vec<Vec<String>> = self.regions.iter().map(row).collect();
        output.report(&head, &rows)
    }

    fn print_json(&self, output: Output) -> Result<(), Failure> {
        let region = |from: &String| {
            let others = self.regions.iter().filter(|to| *to != from);
            let to = others.map(|to| (to.clone(), json!(micros(self.between(from, to)))));
            json!({
                "region": from,
                "rtt_us": to.collect::<serde_json::Map<String, Json>>(),
                "strong_read_us": micros(self.strong_read(from, &self.regions)),
            })
        };
        let regions: Vec<Json> = self.regions.iter().map(region).collect();
        output.json(&json!({"regions": regions}))
    }
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::{PeerStatus, RegionTrip};

    use super::*;

    fn says(region: &str, to: &[(&str, Option<u64>)]) -> StatusReply {
        let peer = |(region, ms): &(&str, Option<u64>)| PeerStatus {
            region: (*region).to_owned(),
            reachable: true,
            rtt_us: ms.map(|ms| ms * 1000),
            ..PeerStatus::default()
        };
        StatusReply {
            region: region.to_owned(),
            peers: to.iter().map(peer).collect(),
            ..StatusReply::default()
        }
    }

    #[test]
    fn matrix_uses_the_closest_nodes_and_measurements_from_either_side() {
        let mut matrix = RoundTripMatrix::default();
        matrix.add(&says(
            "us",
            &[
                ("us", Some(1)),
                ("eu", Some(95)),
                ("eu", Some(90)),
                ("ap", Some(150)),
            ],
        ));
        matrix.add(&says("eu", &[("us", Some(91)), ("ap", None)]));
        let ms = Duration::from_millis;
        assert_eq!(matrix.regions, ["us", "eu", "ap"]);
        assert_eq!(matrix.between("us", "eu"), Some(ms(90)));
        assert_eq!(matrix.between("ap", "us"), Some(ms(150)));
        assert_eq!(matrix.between("eu", "ap"), None);
        let all = matrix.regions.clone();
        assert_eq!(matrix.strong_read("us", &all), Some(ms(90)));
        assert_eq!(matrix.strong_read("ap", &all), Some(ms(150)));
        // Read a keyspace that only eu holds. There is no estimate from ap, because the time from ap to eu is unknown.
        assert_eq!(matrix.strong_read("us", &all[1..2]), Some(ms(90)));
        assert_eq!(matrix.strong_read("ap", &all[1..2]), None);
        // The time becomes known when another node reports it.
        let trip = |from: &str, to: &str, ms: u64| RegionTrip {
            from: from.to_owned(),
            to: to.to_owned(),
            rtt_us: ms * 1000,
        };
        matrix.add(&StatusReply {
            trips: vec![trip("eu", "ap", 220), trip("eu", "us", 5)],
            ..says("us", &[])
        });
        assert_eq!(matrix.between("eu", "ap"), Some(ms(220)));
        assert_eq!(matrix.between("eu", "us"), Some(ms(91)), "measured");
    }
}
