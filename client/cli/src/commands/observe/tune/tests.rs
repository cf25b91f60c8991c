//! Tests of the estimates and the rehearsal, on replies that describe a small cluster.

use std::sync::Arc;

use clap::Parser;
use hansa_client::admin::{
    ClusterPlacement, KeyspacePlacement, NodeReport, PeerStatus, PlacedNode, RequestLatency,
    ShardGroup, ShardLayout,
};

use super::effects::Rehearsal;
use super::feature::Outcome;
use super::operation::Level::{Eventual, Regional, Session, Strong};
use super::operation::Operation::{self, Read, Transaction, Write};
use super::*;

const REGIONS: [&str; 3] = ["us", "eu", "ap"];

/// Three regions that are 90, 150 and 220 ms apart, and whose syncs take 4 ms. Each has three replicas: two in zone `a`, and one in `b`.
fn seen() -> ClusterMeasurements {
    seen_with(|_| {})
}

fn seen_with(change: fn(&mut PlacedNode)) -> ClusterMeasurements {
    let mut seen = ClusterMeasurements::default();
    let keyspace = KeyspaceInfo {
        name: "k".to_owned(),
        r#type: "register".to_owned(),
        regions: REGIONS.map(str::to_owned).into(),
        replicas: 3,
        ..KeyspaceInfo::default()
    };
    let metrics = "hansa_operations_total{keyspace=\"k\",command=\"put\",outcome=\"ok\"} 10\nhansa_conflicts_total{keyspace=\"k\"} 9\n";
    for (region, times) in REGIONS
        .into_iter()
        .zip([[0, 90, 150], [90, 0, 220], [150, 220, 0]])
    {
        let peer = |(region, ms): (&str, u64)| PeerStatus {
            region: region.to_owned(),
            reachable: true,
            rtt_us: Some(ms * 1000),
            ..PeerStatus::default()
        };
        let status = StatusReply {
            region: region.to_owned(),
            peers: REGIONS.into_iter().zip(times).map(peer).collect(),
            ..StatusReply::default()
        };
        let topology = TopologyReply {
            keyspaces: vec![keyspace.clone()],
            ..TopologyReply::default()
        };
        seen.add(&status, topology, &Samples::parse(metrics));
    }
    let node = |number: u32| PlacedNode {
        number,
        name: format!("n{number}"),
        region: REGIONS[number as usize / 3].to_owned(),
        zone: ["a", "a", "b"][number as usize % 3].to_owned(),
        ..PlacedNode::default()
    };
    let mut nodes: Vec<_> = (0..9).map(node).collect();
    nodes.iter_mut().for_each(change);
    let group = ShardGroup {
        shards: 8,
        layouts: vec![ShardLayout {
            replicas: (0..9).collect(),
            voters: (0..9).collect(),
        }],
    };
    let report = |region: &str| NodeReport {
        region: region.to_owned(),
        latencies: Some(RecentLatencies {
            sync_us: Some(4000),
            ..RecentLatencies::default()
        }),
        ..NodeReport::default()
    };
    seen.complete(CheckReply {
        reports: REGIONS.map(report).into(),
        placement: Some(ClusterPlacement {
            nodes,
            needs_all_voters: false,
            keyspaces: vec![KeyspacePlacement {
                keyspace: "k".to_owned(),
                groups: vec![group.clone()],
            }],
            system: Some(group),
            configuration_voters: (0..9).collect(),
        }),
        ..CheckReply::default()
    });
    seen
}

/// The same nodes with one replica per region. Each node holds a third of the shards.
fn seen_with_one_replica() -> ClusterMeasurements {
    let mut seen = seen();
    let group = |first: u32| ShardGroup {
        shards: 2,
        layouts: vec![ShardLayout {
            replicas: vec![first, first + 3, first + 6],
            voters: vec![first, first + 3, first + 6],
        }],
    };
    let placement = &mut seen.then.outage.placement;
    Arc::make_mut(placement).keyspaces[0].groups = (0..3).map(group).collect();
    seen
}

fn assuming(mut seen: ClusterMeasurements, changes: &[&str]) -> ClusterMeasurements {
    for change in changes {
        seen.change(&change.parse().unwrap()).unwrap();
    }
    seen
}

/// The estimate in each region, in whole milliseconds.
fn ms(seen: &ClusterMeasurements, operation: Operation) -> String {
    let estimates = seen.estimates(&seen.topology.keyspaces[0]).into_iter();
    let each = estimates.map(|it| {
        format!(
            "{} {}",
            it.region,
            it.of(operation)
                .map_or("-".to_owned(), |it| it.as_millis().to_string())
        )
    });
    each.collect::<Vec<_>>().join(", ")
}

/// The features that have an outcome, each with the region of its clients.
fn features(changes: &[&str], outcome: Outcome) -> String {
    features_of(seen(), changes, outcome)
}

fn features_of(seen: ClusterMeasurements, changes: &[&str], outcome: Outcome) -> String {
    let seen = &assuming(seen, changes);
    let rehearsal = Rehearsal {
        seen,
        outage: &seen.then.outage,
    };
    let effects = rehearsal
        .effects(&[&seen.topology.keyspaces[0]])
        .into_iter()
        .filter(|it| it.outcome == outcome);
    let names = effects
        .map(|it| it.feature.name() + &it.region.map_or(String::new(), |it| format!("@{it}")));
    names.collect::<Vec<_>>().join(" ")
}

#[test]
fn estimates_add_syncs_to_writes_and_transactions() {
    assert_eq!(ms(&seen(), Read(Eventual)), "ap 0, eu 0, us 0");
    assert_eq!(ms(&seen(), Write(Session)), "ap 4, eu 4, us 4");
    assert_eq!(ms(&seen(), Read(Strong)), "ap 150, eu 90, us 90");
    assert_eq!(ms(&seen(), Write(Strong)), "ap 158, eu 98, us 98");
    assert_eq!(ms(&seen(), Transaction), "ap 162, eu 102, us 102");
}

#[test]
fn estimates_use_the_nearest_majority_that_is_left() {
    let after = |changes: &[&str], operation| ms(&assuming(seen(), changes), operation);
    assert_eq!(after(&["lose n0"], Read(Strong)), "ap 150, eu 90, us 90");
    assert_eq!(after(&["lose us"], Read(Strong)), "ap 220, eu 220");
    assert_eq!(
        after(&["lose us/a"], Write(Strong)),
        "ap 228, eu 228, us 318"
    );
    assert_eq!(after(&["lose us", "lose eu"], Read(Strong)), "ap -");
}

#[test]
fn fourth_region_enlarges_majorities_and_doubles_the_round_trips_of_writes() {
    let mut seen = assuming(seen(), &["add-region sa=120,200,280"]);
    assert_eq!(ms(&seen, Read(Strong)), "ap 220, eu 200, sa 200, us 120");
    assert_eq!(ms(&seen, Write(Strong)), "ap 448, eu 408, sa 408, us 248");
    for wrong in ["add-region af=1", "add-region sa=1,1,1,1"] {
        assert!(seen.change(&wrong.parse().unwrap()).is_err());
    }
    assert!("add-region af=1e22,1,1,1".parse::<WhatIf>().is_err());
    assert_eq!(
        ms(&assuming(seen, &["lose us"]), Read(Strong)),
        "ap 280, eu 220, sa 280"
    );
}

#[test]
fn recent_contention_counts_as_further_round_trips() {
    let mut seen = seen();
    for (region, count) in [("us", 50), ("ap", 2)] {
        let [keyspace, command, level] = ["k", "put", "strong"].map(str::to_owned);
        let requests = &mut seen.recent.get_mut(region).unwrap()[0].requests;
        requests.push(RequestLatency {
            keyspace,
            command,
            level,
            count,
            median_us: 188_400,
        });
    }
    assert_eq!(ms(&seen, Write(Strong)), "ap 158, eu 98, us 188");
    assert_eq!(ms(&seen, Read(Strong)), "ap 150, eu 90, us 90");
    assert_eq!(
        ms(&assuming(seen, &["lose eu"]), Write(Strong)),
        "ap 158, us 308"
    );
}

#[test]
fn regional_keyspace_needs_no_other_region_and_refuses_strong() {
    let mut seen = seen();
    seen.topology.keyspaces[0].regional = true;
    assert_eq!(ms(&seen, Read(Strong)), "ap -, eu -, us -");
    let seen = assuming(seen, &["lose us", "lose eu"]);
    assert_eq!(ms(&seen, Write(Regional)), "ap 8");
    let keyspace = &seen.topology.keyspaces[0];
    assert_eq!(advice::of(keyspace, seen.used(keyspace)).level, "regional");
}

#[test]
fn a_conflict_counts_once_though_every_node_finds_it() {
    let seen = seen();
    let used = seen.used(&seen.topology.keyspaces[0]);
    assert_eq!((used.reads, used.writes, used.lost), (0.0, 30.0, 3.0));
}

#[test]
fn rehearsal_rejects_unknown_and_ambiguous_names() {
    let error = |target: &str| seen().then.lose(target).unwrap_err().to_string();
    assert!(error("a").contains("'lose zone ap/a' or 'lose zone eu/a'"));
    for unknown in ["mars", "", "us/", "node us", "us eu"] {
        assert!(
            error(unknown).contains("no such region, zone or node"),
            "{unknown}"
        );
    }
}

#[test]
fn rehearsal_distinguishes_a_node_a_crowded_zone_and_a_region() {
    assert_eq!(
        features(&["lose node n0"], Outcome::Unavailable)
            + &features(&["lose n0"], Outcome::AtRisk),
        ""
    );
    assert_eq!(
        features(&["lose us"], Outcome::Unavailable),
        "bounded-reads stable-streams"
    );
    assert_eq!(
        features(&["lose us"], Outcome::AtRisk),
        "recent-writes session-tokens continuous-backups"
    );
    assert_eq!(
        features(&["lose zone us/a"], Outcome::Unavailable),
        "bounded-reads stream-delivery stable-streams"
    );
    assert_eq!(
        features(&["lose zone us/a"], Outcome::AtRisk),
        "recent-writes session-tokens continuous-backups"
    );
    assert_eq!(features(&["lose us", "lose eu"], Outcome::Lost), "");
    assert_eq!(
        features(&["lose us", "lose eu", "lose ap"], Outcome::Lost),
        "data system-data"
    );
}

#[test]
fn streams_stop_only_if_no_region_has_a_replica() {
    let stopped =
        |changes: &[&str]| features_of(seen_with_one_replica(), changes, Outcome::Unavailable);
    assert_eq!(
        stopped(&["lose n0"]),
        "bounded-reads stream-delivery stable-streams"
    );
    assert!(!stopped(&["lose n0", "lose n3"]).contains("streams@"));
    assert!(
        stopped(&["lose n0", "lose n3", "lose n6"]).contains("streams@ap streams@eu streams@us")
    );
}

#[test]
fn lost_node_puts_sessions_at_risk() {
    let found = features_of(seen_with_one_replica(), &["lose n0"], Outcome::AtRisk);
    assert!(found.contains("session-tokens"), "{found}");
}

#[test]
fn continuous_backup_stops_if_every_region_lacks_a_majority_of_some_shard() {
    let stops = |seen, changes: &[&str]| {
        features_of(seen, changes, Outcome::Unavailable).contains("continuous-backups")
    };
    let nodes = ["lose n0", "lose n4", "lose n8"];
    assert!(!stops(seen_with_one_replica(), &nodes[..2]));
    assert!(stops(seen_with_one_replica(), &nodes));
    assert!(!stops(seen(), &nodes));
    assert!(stops(seen(), &["lose us/a", "lose eu/a", "lose ap/a"]));
}

#[test]
fn hot_keys_are_summed_over_regions_and_limited_to_the_keyspaces() {
    let key = |region: &str, keyspace: &str, key: &'static str, per_second| {
        (
            region.to_owned(),
            HotKey {
                keyspace: keyspace.to_owned(),
                key: key.into(),
                per_second,
                ..HotKey::default()
            },
        )
    };
    let keys = [
        key("us", "k", "a", 5.0),
        key("us", "k", "b", 3.0),
        key("eu", "k", "b", 4.0),
        key("eu", "other", "c", 9.0),
    ];
    let rows: Vec<_> = hot::hottest(&keys, &[&seen().topology.keyspaces[0]])
        .iter()
        .map(|it| it.row().join("|"))
        .collect();
    assert_eq!(rows, ["k|b||7|eu, us", "k|a||5|us"]);
}

#[test]
fn rehearsal_includes_broken_links() {
    let cut = || {
        seen_with(|it| {
            it.unreachable = match &*it.region {
                "us" => vec![6, 7, 8],
                "ap" => vec![0, 1, 2],
                _ => Vec::new(),
            }
        })
    };
    assert_eq!(
        features_of(cut(), &[], Outcome::Unavailable),
        "bounded-reads@ap bounded-reads@us"
    );
    assert!(
        features_of(cut(), &["lose eu"], Outcome::Unavailable)
            .contains("strong-writes@ap strong-writes@us")
    );
    assert_eq!(features_of(cut(), &["lose eu"], Outcome::Lost), "");
}

#[test]
fn drained_nodes_vote_but_take_no_clients() {
    let drained = || {
        let mut seen = seen();
        seen.then.outage.drained = (0..6).map(|it| format!("n{it}")).collect();
        seen
    };
    assert_eq!(ms(&drained(), Read(Strong)), "ap 150");
    assert_eq!(features_of(drained(), &[], Outcome::Unavailable), "");
    assert!(
        features_of(drained(), &["lose ap"], Outcome::Unavailable)
            .starts_with("eventual-reads eventual-writes")
    );
}

#[test]
fn evicted_region_holds_back_neither_stable_streams_nor_collection() {
    let evicted = || seen_with(|it| it.evicted = it.region == "us");
    assert_eq!(
        features_of(evicted(), &["lose us"], Outcome::Unavailable),
        "bounded-reads"
    );
    assert_eq!(
        features_of(evicted(), &["lose us"], Outcome::Delayed),
        "rebalancing"
    );
}

#[test]
fn encrypted_keyspace_is_served_only_where_its_keys_are() {
    let mut seen = seen();
    seen.topology.keyspaces[0].encrypted_by = "people".to_owned();
    seen.topology.keyspaces.push(KeyspaceInfo {
        name: "people".to_owned(),
        regions: vec!["eu".to_owned()],
        ..KeyspaceInfo::default()
    });
    assert_eq!(ms(&seen, Read(Eventual)), "ap -, eu 0, us -");
    assert!(
        features_of(seen, &["lose eu"], Outcome::Unavailable)
            .starts_with("eventual-reads eventual-writes")
    );
}

#[test]
fn check_fails_if_the_placement_lacks_a_keyspace_or_its_keys() {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: TuneArgs,
    }
    let args = Line::try_parse_from(["tune", "--check"]).unwrap().args;
    let seen = seen();
    let error = |name: &str, encrypted_by: &str| {
        let keyspace = KeyspaceInfo {
            name: name.to_owned(),
            encrypted_by: encrypted_by.to_owned(),
            ..seen.topology.keyspaces[0].clone()
        };
        let failure = Verdict::of(&seen, &[&keyspace], &args).err();
        failure.map(|it| it.to_string())
    };
    assert_eq!(error("k", ""), None);
    assert!(error("new", "").unwrap().contains("keyspace `new`"));
    assert!(error("k", "people").unwrap().contains("keyspace `people`"));
}
