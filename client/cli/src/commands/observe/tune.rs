//! `hansa tune`: estimates the latency and staleness of each consistency level in each region, from the nodes'
//! measurements.
//!
//! A keyspace's *default level* applies to requests that do not select a level. The command recommends a default level
//! for each keyspace. It changes the cluster only when it is run as `hansa tune apply --yes`.
//!
//! Reading order:
//!
//! 1. `args.rs`: the options, including hypothetical changes such as the loss of a region.
//! 2. This file: collects the measurements, estimates latencies and prints the report.
//! 3. `borders.rs`: staleness, traffic and contention between regions.
//! 4. `advice.rs`: recommends a default level.
//! 5. `apply.rs`: previews and changes a default level.

mod advice;
mod apply;
pub(crate) mod args;
mod borders;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_client::admin::{KeyspaceInfo, StatusReply, TopologyReply};
use serde_json::{Value as Json, json};

use self::advice::{Advice, KeyspaceUsage};
use self::args::{TuneArgs, TuneCommand, WhatIf};
use super::latency::RoundTripMatrix;
use super::top::ms;
use crate::connect::options::ConnectionOptions;
use crate::connect::samples::Samples;
use crate::connect::{answered, query_all};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{self, Output};
use crate::terminal::text::micros;

const READS: [&str; 5] = ["get", "batch_get", "scan", "members", "query_index"];
const WRITES: [&str; 7] = [
    "put",
    "delete",
    "clear",
    "update",
    "compare_and_set",
    "atomic",
    "batch_write",
];
/// The assumed latency of a region-local request, if none has been measured.
const LOCAL: Duration = Duration::from_millis(1);

/// The combined measurements of all responding nodes.
#[derive(Debug, Default)]
struct ClusterMeasurements {
    topology: TopologyReply,
    matrix: RoundTripMatrix,
    /// The summed metrics of each region's nodes.
    regions: BTreeMap<String, Samples>,
    /// The regions for which latencies are estimated.
    priced: BTreeSet<String>,
    /// `late[a][b]` is the replication lag of region `a` behind region `b`.
    late: BTreeMap<String, BTreeMap<String, Duration>>,
    /// The default level to assume, from `--what-if level=LEVEL`.
    level: Option<String>,
}

/// The median latency of each level in one region.
#[derive(Clone, PartialEq, Debug)]
struct LevelLatencies {
    region: String,
    /// `None` if no region that holds the keyspace is reachable.
    eventual: Option<Duration>,
    session: Option<Duration>,
    /// `None` if a majority of the keyspace's regions is not reachable.
    strong: Option<Duration>,
    /// `None` unless the keyspace is regional and this region holds it.
    regional: Option<Duration>,
    /// The measured latency of the keyspace's requests in this region, over all levels.
    now: Option<Duration>,
}

impl LevelLatencies {
    /// The latency of this level.
    fn at(&self, level: &str) -> Option<Duration> {
        match level {
            "eventual" => self.eventual,
            "session" => self.session,
            _ => self.strong,
        }
    }
}

/// Queries all endpoints concurrently.
async fn look(reach: &ConnectionOptions) -> Result<ClusterMeasurements, Failure> {
    let answers = query_all(reach, |admin| async move {
        Ok((
            admin.status().await?,
            admin.topology().await?,
            admin.metrics().await?,
        ))
    });
    let mut seen = ClusterMeasurements::default();
    for (status, topology, metrics) in answered(answers.await)? {
        seen.add(&status, topology, &Samples::parse(&metrics));
    }
    Ok(seen)
}

/// Prints the estimated cost of each level, or changes a default level.
pub(crate) async fn run(args: &TuneArgs, command: Option<&TuneCommand>) -> Result<Code, Failure> {
    let mut seen = look(&args.reach).await?;
    for change in &args.what_if {
        seen.change(change)?;
    }
    let output = Output::new(args.printing.format);
    if let Some(command) = command {
        return apply::run(&args.reach, output, &seen, command).await;
    }
    let wanted = |it: &&KeyspaceInfo| args.keyspace.as_ref().is_none_or(|name| *name == it.name);
    let keyspaces: Vec<&KeyspaceInfo> = seen.topology.keyspaces.iter().filter(wanted).collect();
    if keyspaces.is_empty() {
        return Err(unknown(&seen.topology));
    }
    code_after_printing(seen.print(&keyspaces, output), Code::Ok)
}

impl ClusterMeasurements {
    fn add(&mut self, status: &StatusReply, topology: TopologyReply, samples: &Samples) {
        self.matrix.add(status);
        let known = self.regions.remove(&status.region).unwrap_or_default();
        let region = status.region.clone();
        self.regions.insert(region.clone(), known.and(samples));
        borders::add_staleness(self.late.entry(region.clone()).or_default(), status);
        self.priced.insert(region);
        // Keep the reply with the newest version of the default levels, because some nodes may not have received a recent change yet.
        if topology.default_levels_version >= self.topology.default_levels_version {
            self.topology = topology;
        }
    }

    fn change(&mut self, change: &WhatIf) -> Result<(), Failure> {
        let regions = self.matrix.regions.clone();
        match change {
            WhatIf::Lose(region) if regions.contains(region) => {
                self.matrix.lose(region);
                self.priced.remove(region);
                Ok(())
            }
            WhatIf::Lose(region) => {
                let known = regions.join(", ");
                let what = format!(
                    "cannot simulate the loss of unknown region `{region}`; the regions are \
                     {known}"
                );
                Err(Failure::local(what))
            }
            WhatIf::Level(level) => {
                self.level = Some(level.clone());
                Ok(())
            }
            WhatIf::Add(region, _) if regions.contains(region) => Err(Failure::local(format!(
                "cannot simulate adding region `{region}`: it already exists"
            ))),
            WhatIf::Add(region, times) if times.len() == regions.len() => {
                self.matrix.found(region, times);
                self.priced.insert(region.clone());
                // The new region would hold the keyspaces that every region holds.
                let everywhere = |it: &&mut KeyspaceInfo| it.regions.len() == regions.len();
                let keyspaces = self.topology.keyspaces.iter_mut().filter(everywhere);
                keyspaces.for_each(|it| it.regions.push(region.clone()));
                Ok(())
            }
            WhatIf::Add(region, _) => {
                let known = regions.join(", ");
                let what = format!(
                    "to simulate adding {region}, give one round-trip time for each existing \
                     region, in this order: {known}"
                );
                Err(Failure::local(what))
            }
        }
    }

    /// Estimates the latencies of a keyspace's requests in each reachable region.
    fn prices(&self, keyspace: &KeyspaceInfo) -> Vec<LevelLatencies> {
        let name = "hansa_operation_seconds";
        let mut voting = keyspace.regions.clone();
        voting.retain(|it| !keyspace.read_only.contains(it));
        let price = |region: &String| {
            let took = |label| self.regions.get(region)?.quantile(0.5, name, &[label]);
            let (eventual, session) = (took(("level", "eventual")), took(("level", "session")));
            // Estimate the latency of a request that stays within its region. Eventual and session requests do the same local work, and
            // load only adds to their measured latencies, so the lower of the two is the better estimate.
            let local = eventual.into_iter().chain(session).min().unwrap_or(LOCAL);
            // A region that does not hold the keyspace forwards requests to the nearest region that does.
            let away = self.matrix.nearest(region, &keyspace.regions);
            let away = away.map(|(_, time)| time);
            let strong = self.matrix.strong_read(region, &voting);
            LevelLatencies {
                region: region.clone(),
                eventual: away.map(|away| away + local),
                session: away.map(|away| away + local),
                strong: strong
                    .filter(|_| !keyspace.regional)
                    .map(|trip| trip + local),
                regional: (keyspace.regional && keyspace.regions.contains(region))
                    .then(|| took(("level", "regional")).unwrap_or(local)),
                now: took(("keyspace", &keyspace.name)),
            }
        };
        self.priced.iter().map(price).collect()
    }

    /// The usage statistics of a keyspace.
    fn used(&self, keyspace: &KeyspaceInfo) -> KeyspaceUsage {
        let name = keyspace.name.as_str();
        let count = |commands: &[&str]| -> f64 {
            let of = |samples: &Samples, command: &&str| {
                let labels = [("keyspace", name), ("command", *command), ("outcome", "ok")];
                samples.count("hansa_operations_total", &labels)
            };
            let each = self.regions.values();
            each.flat_map(|it| commands.iter().map(move |command| of(it, command)))
                .sum()
        };
        // Every replica counts the same write conflicts. To count each conflict once, take the highest sum of any one region, and
        // divide it by the number of replicas per region.
        let lost = |it: &Samples| it.count("hansa_conflicts_total", &[("keyspace", name)]);
        let lost = self.regions.values().map(lost).fold(0.0, f64::max);
        KeyspaceUsage {
            reads: count(&READS),
            writes: count(&WRITES),
            lost: lost / f64::from(keyspace.replicas.max(1)),
        }
    }

    fn print(&self, keyspaces: &[&KeyspaceInfo], output: Output) -> Result<(), Failure> {
        let all = keyspaces.iter().map(|it| {
            let used = self.used(it);
            (*it, self.prices(it), used, advice::of(it, used))
        });
        let all: Vec<(&KeyspaceInfo, Vec<LevelLatencies>, KeyspaceUsage, Advice)> = all.collect();
        if output.is_json() {
            let keyspaces: Vec<Json> = all.iter().map(shown).collect();
            return output.json(&json!({"keyspaces": keyspaces, "regions": borders::json(self)}));
        }
        let mut head = vec![
            "keyspace",
            "region",
            "now ms",
            "eventual ms",
            "session ms",
            "strong ms",
        ];
        let has_regional = keyspaces.iter().any(|it| it.regional);
        head.extend(has_regional.then_some("regional ms"));
        let then = self.level.as_ref().map(|level| format!("as {level}"));
        head.extend(then.as_deref());
        let rows = all.iter().flat_map(|(keyspace, prices, ..)| {
            prices.iter().map(|it| {
                let mut row = vec![keyspace.name.clone(), it.region.clone(), ms(it.now)];
                row.extend([it.eventual, it.session, it.strong].map(shown_price));
                row.extend(has_regional.then(|| shown_price(it.regional)));
                row.extend(self.level.as_ref().map(|level| {
                    let (now, then) = (it.at(&keyspace.default_level), it.at(level));
                    difference(now, then)
                }));
                row
            })
        });
        output.report(&head, &rows.collect::<Vec<_>>())?;
        output::bytes(b"\n")?;
        let rows = all.iter().map(|(keyspace, _, used, advice)| {
            vec![
                keyspace.name.clone(),
                format!("{:.0}", used.reads),
                format!("{:.0}", used.writes),
                format!("{:.0}", used.lost),
                keyspace.default_level.clone(),
                advice.level.to_owned(),
                advice.why.clone(),
            ]
        });
        let head = [
            "keyspace", "reads", "writes", "lost", "default", "advice", "because",
        ];
        output.report(&head, &rows.collect::<Vec<_>>())?;
        borders::print(self, output)
    }
}

/// The error for an unknown keyspace name.
fn unknown(topology: &TopologyReply) -> Failure {
    let known: Vec<&str> = topology
        .keyspaces
        .iter()
        .map(|it| it.name.as_str())
        .collect();
    Failure::local(format!(
        "unknown keyspace; the cluster's keyspaces are {}",
        known.join(", ")
    ))
}

/// Formats a latency in milliseconds, for a table.
fn shown_price(time: Option<Duration>) -> String {
    match time {
        None => "refused".to_owned(),
        time => ms(time),
    }
}

/// Describes the change from one latency to another.
fn difference(now: Option<Duration>, then: Option<Duration>) -> String {
    match (now, then) {
        (_, None) => "refused".to_owned(),
        (None, Some(_)) => "served".to_owned(),
        (Some(now), Some(then)) if then >= now => format!("+{} ms", ms(Some(then - now))),
        (Some(now), Some(then)) => format!("-{} ms", ms(Some(now - then))),
    }
}

fn shown(
    (keyspace, prices, used, advice): &(&KeyspaceInfo, Vec<LevelLatencies>, KeyspaceUsage, Advice),
) -> Json {
    let price = |it: &LevelLatencies| {
        json!({
            "region": it.region, "now_us": micros(it.now), "eventual_us": micros(it.eventual),
            "session_us": micros(it.session), "strong_us": micros(it.strong),
            "regional_us": micros(it.regional),
        })
    };
    json!({
        "keyspace": keyspace.name,
        "type": keyspace.r#type,
        "default_level": keyspace.default_level,
        "reads": used.reads as u64,
        "writes": used.writes as u64,
        "lost": used.lost as u64,
        "prices": prices.iter().map(price).collect::<Vec<_>>(),
        "advice": {"level": advice.level, "why": advice.why},
    })
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::PeerStatus;

    use super::*;

    /// Three regions, 90, 150 and 220 ms from each other, whose eventual requests take 1 ms.
    fn seen() -> ClusterMeasurements {
        let far = |region: &str, ms: u64| PeerStatus {
            region: region.to_owned(),
            reachable: true,
            rtt_us: Some(ms * 1000),
            ..PeerStatus::default()
        };
        let mut seen = ClusterMeasurements::default();
        for (region, peers) in [
            ("us", [far("eu", 90), far("ap", 150)]),
            ("eu", [far("us", 90), far("ap", 220)]),
            ("ap", [far("us", 150), far("eu", 220)]),
        ] {
            let status = StatusReply {
                region: region.to_owned(),
                peers: peers.to_vec(),
                ..StatusReply::default()
            };
            let text = "hansa_operation_seconds_bucket{le=\"0.002\",level=\"eventual\",keyspace=\"a\"} 10\n\
                        hansa_operations_total{keyspace=\"a\",command=\"put\",level=\"eventual\",outcome=\"ok\"} 10\n\
                        hansa_conflicts_total{keyspace=\"a\"} 3\n";
            let topology = TopologyReply {
                keyspaces: vec![keyspace(&["us", "eu", "ap"])],
                ..TopologyReply::default()
            };
            seen.add(&status, topology, &Samples::parse(text));
        }
        seen
    }

    fn keyspace(regions: &[&str]) -> KeyspaceInfo {
        KeyspaceInfo {
            name: "a".to_owned(),
            regions: regions.iter().map(|it| (*it).to_owned()).collect(),
            replicas: 1,
            ..KeyspaceInfo::default()
        }
    }

    fn strong(seen: &ClusterMeasurements) -> Vec<(String, Option<u128>)> {
        let prices = seen.prices(&seen.topology.keyspaces[0]).into_iter();
        let each = prices.map(|it| (it.region, it.strong.map(|time| time.as_millis())));
        each.collect()
    }

    fn expected(of: &[(&str, Option<u128>)]) -> Vec<(String, Option<u128>)> {
        of.iter()
            .map(|(region, ms)| ((*region).to_owned(), *ms))
            .collect()
    }

    #[test]
    fn regional_keyspace_needs_no_other_region_and_refuses_strong() {
        let mut seen = seen();
        seen.topology.keyspaces[0].regional = true;
        assert!(strong(&seen).iter().all(|it| it.1.is_none()));
        for region in ["us", "eu"] {
            seen.change(&WhatIf::Lose(region.to_owned())).unwrap();
        }
        let keyspace = &seen.topology.keyspaces[0];
        assert_eq!(
            seen.prices(keyspace)[0].regional.map(|it| it.as_millis()),
            Some(1)
        );
        assert_eq!(advice::of(keyspace, seen.used(keyspace)).level, "session");
    }

    #[test]
    fn strong_latency_is_the_round_trip_to_the_nearest_majority() {
        let mut seen = seen();
        let now = [("ap", Some(151)), ("eu", Some(91)), ("us", Some(91))];
        assert_eq!(strong(&seen), expected(&now));
        seen.change(&WhatIf::Lose("us".to_owned())).unwrap();
        let then = [("ap", Some(221)), ("eu", Some(221))];
        assert_eq!(strong(&seen), expected(&then));
        seen.change(&WhatIf::Lose("eu".to_owned())).unwrap();
        assert_eq!(strong(&seen), expected(&[("ap", None)]));
        assert!(seen.change(&WhatIf::Lose("mars".to_owned())).is_err());
    }

    #[test]
    fn a_level_change_is_reported_as_slower_faster_or_unavailable() {
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(difference(ms(1), ms(91)), "+90 ms");
        assert_eq!(difference(ms(91), ms(1)), "-90 ms");
        assert_eq!(difference(ms(1), None), "refused");
        assert_eq!(difference(None, ms(1)), "served");
    }

    #[test]
    fn one_more_region_makes_majorities_larger() {
        let mut seen = seen();
        let ms = Duration::from_millis;
        let times = vec![ms(120), ms(200), ms(280)];
        seen.change(&WhatIf::Add("sa".to_owned(), times)).unwrap();
        let then = [
            ("ap", Some(221)),
            ("eu", Some(201)),
            ("sa", Some(201)),
            ("us", Some(121)),
        ];
        assert_eq!(strong(&seen), expected(&then));
        for wrong in [("af", vec![]), ("sa", vec![ms(1); 4])] {
            assert!(
                seen.change(&WhatIf::Add(wrong.0.to_owned(), wrong.1))
                    .is_err()
            );
        }
        // A lost region cannot be part of the new region's majority.
        seen.change(&WhatIf::Lose("us".to_owned())).unwrap();
        let then = [("ap", Some(281)), ("eu", Some(221)), ("sa", Some(281))];
        assert_eq!(strong(&seen), expected(&then));
    }

    #[test]
    fn a_conflict_counts_once_though_every_node_finds_it() {
        let used = seen().used(&keyspace(&[]));
        assert_eq!((used.reads, used.writes, used.lost), (0.0, 30.0, 3.0));
    }
}
