//! Measurements between regions: replication lag, the bytes that cross each region boundary, and contention between
//! *strong* (consensus-based) requests.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_client::admin::StatusReply;
use serde_json::{Value as Json, json};

use super::ClusterMeasurements;
use crate::commands::observe::top::ms;
use crate::connect::samples::Samples;
use crate::terminal::exit::Failure;
use crate::terminal::output::{self, Output};
use crate::terminal::text::micros;

/// The values of the label `note` in `hansa_notes_total` that indicate contention. A strong request was either rejected because of a
/// competing ballot (`nacked`), or combined into another request's proposal (`combined`).
const CONTENDED: [&str; 2] = ["nacked", "combined"];

/// The link from one region to another, as the first region's nodes measure it.
struct RegionLink {
    to: String,
    round_trip: Option<Duration>,
    /// The replication lag of the first region behind region `to`.
    staleness: Option<Duration>,
    /// The bytes sent since the nodes started.
    sent: f64,
}

/// Records in `late` how far a node's replication lags behind each other region. Keeps the highest lag for each region.
pub(super) fn add_staleness(late: &mut BTreeMap<String, Duration>, status: &StatusReply) {
    for peer in status.peers.iter().filter(|it| it.region != status.region) {
        if let Some(ms) = peer.staleness_ms {
            let known = late.entry(peer.region.clone()).or_insert(Duration::ZERO);
            *known = Duration::from_millis(ms).max(*known);
        }
    }
}

fn ways(seen: &ClusterMeasurements, from: &str, samples: &Samples) -> Vec<RegionLink> {
    let others = seen.then.matrix.regions.iter().filter(|to| *to != from);
    let way = |to: &String| RegionLink {
        to: to.clone(),
        round_trip: seen.then.matrix.between(from, to),
        staleness: seen.late.get(from).and_then(|late| late.get(to)).copied(),
        sent: samples.count(
            "hansa_peer_bytes_total",
            &[("peer_region", to), ("direction", "sent")],
        ),
    };
    others.map(way).collect()
}

/// The number of strong requests, and how many of them contended with another request for the same key.
fn contention(samples: &Samples) -> (f64, f64) {
    let met = CONTENDED.map(|note| samples.count("hansa_notes_total", &[("note", note)]));
    let strong = samples.count("hansa_operations_total", &[("level", "strong")]);
    (strong, met.iter().sum())
}

pub(super) fn json(seen: &ClusterMeasurements) -> Vec<Json> {
    let way = |it: RegionLink| {
        json!({
            "region": it.to, "rtt_us": micros(it.round_trip),
            "staleness_ms": it.staleness.map(|late| late.as_millis() as u64), "sent_bytes": it.sent as u64,
        })
    };
    let region = |(name, samples): (&String, &Samples)| {
        let (strong, contended) = contention(samples);
        let others: Vec<Json> = ways(seen, name, samples).into_iter().map(way).collect();
        json!({"region": name, "strong": strong as u64, "contended": contended as u64, "others": others})
    };
    seen.regions.iter().map(region).collect()
}

pub(super) fn print(seen: &ClusterMeasurements, output: Output) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (from, samples) in &seen.regions {
        for way in ways(seen, from, samples) {
            let sent = format!("{:.1}", way.sent / f64::from(1 << 20));
            rows.push(vec![
                from.clone(),
                way.to,
                ms(way.round_trip),
                ms(way.staleness),
                sent,
            ]);
        }
    }
    output::bytes(b"\n")?;
    let head = ["from", "to", "round trip ms", "behind by ms", "sent MiB"];
    output.report(&head, &rows)?;
    let row = |(region, samples): (&String, &Samples)| {
        let (strong, contended) = contention(samples);
        vec![
            region.clone(),
            format!("{strong:.0}"),
            format!("{contended:.0}"),
        ]
    };
    output::bytes(b"\n")?;
    let rows: Vec<_> = seen.regions.iter().map(row).collect();
    output.report(
        &["region", "strong requests", "met others on their key"],
        &rows,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_region_traffic_and_contention_are_counted_by_region() {
        let text = "hansa_peer_bytes_total{peer_region=\"eu\",direction=\"sent\"} 700\n\
                    hansa_peer_bytes_total{peer_region=\"eu\",direction=\"received\"} 9\n\
                    hansa_notes_total{note=\"nacked\"} 2\n\
                    hansa_notes_total{note=\"combined\"} 3\n\
                    hansa_operations_total{level=\"strong\",outcome=\"ok\"} 40\n";
        let samples = Samples::parse(text);
        assert_eq!(contention(&samples), (40.0, 5.0));
        let mut seen = ClusterMeasurements::default();
        seen.then.matrix.regions = vec!["us".to_owned(), "eu".to_owned()];
        let late = BTreeMap::from([("eu".to_owned(), Duration::from_millis(80))]);
        seen.late.insert("us".to_owned(), late);
        let ways = ways(&seen, "us", &samples);
        assert_eq!(ways.len(), 1);
        assert_eq!(
            (ways[0].sent, ways[0].staleness),
            (700.0, Some(Duration::from_millis(80)))
        );
    }
}
