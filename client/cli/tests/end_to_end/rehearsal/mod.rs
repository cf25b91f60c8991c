//! Compares the predictions of `hansa tune --what-if` with what works after the nodes are really killed.

mod cluster;
mod probes;

use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::future::join_all;
use hansa_client::{Bytes, Consistency, Wish};
use hansa_consistency::clock::Now;
use hansa_consistency::key::ClusterId;
use hansa_consistency::session::{Context, SessionToken};
use serde_json::Value as Json;

use self::cluster::{Cluster, eventually};
use self::probes::{Outage, Probe};

const LOCAL: [&str; 6] = [
    "eventual-reads",
    "eventual-writes",
    "session-reads",
    "session-writes",
    "transactions",
    "streams",
];

fn keyspaces(replicas: u8, more: &str) -> String {
    format!(
        r#"{{ name = "plain", type = "register", default_level = "eventual", shards = 2, replicas = {replicas} }},
        {{ name = "regional", type = "register", default_level = "eventual", shards = 2, replicas = {replicas}, quorum = "region", regions = ["a", "b"] }},
        {{ name = "stock", type = "quota", shards = 2, replicas = {replicas} }},
        {{ name = "single", type = "register", default_level = "eventual", shards = 4, replicas = 1 }}, {more}"#
    )
}

/// The probes of these keyspaces, at one node of each region that still serves clients.
async fn all_probes(cluster: &Cluster, keyspaces: &[&'static str]) -> Vec<Probe> {
    let (mut nodes, mut probes) = (cluster.servers().await, Vec::new());
    nodes.dedup_by_key(|it| &it[..1]);
    let mut add = |features: &[&'static str], keyspace, node| {
        probes.extend(features.iter().map(|&feature| Probe {
            feature,
            keyspace,
            node,
        }))
    };
    for &node in &nodes {
        for &keyspace in keyspaces {
            match keyspace {
                "regional" if node.starts_with('c') => {}
                "regional" => add(
                    &["regional-reads", "regional-writes", "transactions"],
                    keyspace,
                    node,
                ),
                // No surviving region stores it, and so none offers its stream.
                "remote" => add(
                    &["eventual-reads", "eventual-writes", "strong-reads"],
                    keyspace,
                    node,
                ),
                _ => add(
                    &[&LOCAL[..], &["strong-reads", "strong-writes"]].concat(),
                    keyspace,
                    node,
                ),
            }
        }
        add(&["consumers"], "plain", node);
    }
    keyspaces
        .iter()
        .for_each(|it| add(&["bounded-reads", "backups"], it, "b1"));
    add(
        &["stable-streams", "stream-delivery", "session-tokens"],
        "plain",
        "b1",
    );
    add(&["topology-changes"], "", "b1");
    probes
}

/// Predicts a loss, kills the nodes, and requires each probe to agree with the prediction. Returns the features that fail the check.
async fn rehearse(
    cluster: &Cluster,
    target: &str,
    killed: &[&str],
    keyspaces: &[&'static str],
) -> Vec<String> {
    let marker = &format!("without-{}", killed.join("-"));
    let total = probes::fund(cluster, marker).await;
    let tune = async |options: &str| {
        let output = cluster
            .hansa("b1", &format!("tune --check -o json {options}"))
            .await;
        let rehearsal = serde_json::from_slice::<Json>(&output.stdout)
            .map_err(|_| format!("{output:?}"))?["rehearsal"]
            .take();
        assert_eq!(
            output.status.code(),
            Some((rehearsal["passed"] == false).into())
        );
        (rehearsal["down"] == serde_json::json!(killed))
            .then(|| rehearsal["effects"].as_array().unwrap().clone())
            .ok_or(rehearsal.to_string())
    };
    let effects = eventually(async || tune(&format!("--what-if lose+{target}")).await).await;
    for node in killed {
        cluster.kill(node).await;
    }
    let outage = &Outage {
        marker,
        killed,
        began: Instant::now(),
    };
    eventually(async || tune("").await).await;
    let effect_on = |probe: Probe| {
        let is_about = |it: &&Json| {
            let is = |field: &str, value: &str| it[field].is_null() || it[field] == value;
            // A consumer also needs the stream of its keyspace.
            let is_needed = is("feature", probe.feature)
                || (probe.feature == "consumers" && is("feature", "streams"));
            is_needed && is("keyspace", probe.keyspace) && is("region", &probe.node[..1])
        };
        effects.iter().find(is_about)
    };
    let agree = async |probe: Probe| {
        let effect = effect_on(probe);
        let is_at_risk = effect.is_some_and(|it| it["outcome"] == "at-risk");
        // Some requests fail only at their deadline. The others get enough time for a busy machine.
        let deadline = Duration::from_secs(if effect.is_some() { 4 } else { 40 });
        // A busy machine can add failures of any kind, so those are retried. It cannot add successes.
        eventually(async || {
            let context = format!("{marker}, {probe:?}: predicted {effect:?}");
            let results = probe.run(cluster, outage, deadline).await;
            let results = results.map_err(|why| format!("{context}, but {why}"))?;
            let problem = format!("{context}, but got {results:?}");
            let errors: Vec<&String> = results.iter().filter_map(|it| it.as_ref().err()).collect();
            let all_fail = errors.len() == results.len();
            let agrees = match effect {
                None => errors.is_empty(),
                Some(_) if is_at_risk => true,
                Some(it) if it["shards"] == it["all_shards"] || results.len() == 1 => {
                    assert!(all_fail || !probe.stops_at_once(), "{problem}");
                    all_fail
                }
                Some(_) => !errors.is_empty() && !all_fail,
            };
            let are_explained = errors
                .iter()
                .all(|it| probe.is_caused_by_outage(it, is_at_risk));
            (agrees && are_explained).then_some(()).ok_or(problem)
        })
        .await;
    };
    let mut all = all_probes(cluster, keyspaces).await;
    // A region that cannot commit any write forwards them all, and so has no change to deliver. Its `regional-writes` probe verifies
    // that prediction.
    let source = Probe {
        feature: "regional-writes",
        keyspace: "regional",
        node: cluster.servers().await[0],
    };
    if effect_on(source).is_some_and(|it| it["shards"] == it["all_shards"]) {
        all.retain(|it| it.feature != "stream-delivery");
    }
    for probes in all.chunks(16) {
        join_all(probes.iter().copied().map(agree)).await;
    }
    let unreachable = probes::unreachable_shares(&cluster.client("b1").await, marker, total).await;
    assert_eq!(
        unreachable > 0,
        effects.iter().any(|it| it["feature"] == "quota-shares"),
        "{marker}"
    );
    let failing = effects
        .iter()
        .filter(|it| it["allowed"] == false && it["keyspace"] != "single");
    let mut features: Vec<String> = failing
        .map(|it| it["feature"].as_str().unwrap().to_owned())
        .collect();
    features.dedup();
    features
}

/// Converts a session token to the form from before stored format 5, in which a write covers all nodes of its region.
fn without_nodes(token: &Bytes) -> Bytes {
    let cluster = ClusterId::of(cluster::ID);
    let now = Now {
        wall_ms: UNIX_EPOCH.elapsed().unwrap().as_millis() as u64,
        ..Now::default()
    };
    let named = SessionToken::decode(cluster, now, token).unwrap();
    let mut context = Context::new();
    for (region, time) in named.iter() {
        context.raise(region, time);
    }
    context.set_stage(named.stage());
    SessionToken::encode(cluster, &context)
}

async fn await_check(cluster: &Cluster, expected: &[&str]) {
    eventually(async || {
        let text = String::from_utf8(cluster.hansa("b1", "check").await.stdout).unwrap();
        expected
            .iter()
            .all(|it| text.contains(it))
            .then_some(())
            .ok_or(text)
    })
    .await;
}

#[tokio::test]
async fn loss_of_a_home_region_and_then_of_the_majority_is_predicted() {
    let more = r#"{ name = "remote", type = "register", shards = 2, regions = ["c"] },
        { name = "home", type = "register", shards = 2, regions = ["c", { name = "a", read_only = true }, { name = "b", read_only = true }] }"#;
    let cluster = Cluster::start(
        &[("a1", "x"), ("b1", "x"), ("c1", "x")],
        &keyspaces(1, more),
    )
    .await;
    let stopped = rehearse(
        &cluster,
        "c",
        &["c1"],
        &["plain", "regional", "home", "remote"],
    )
    .await;
    assert_eq!(stopped[0], "data");
    await_check(
        &cluster,
        &[
            "2 of 3 regions are up, including 0 of the 1",
            "region c is down",
            "keyspace home has shards without a quorum",
        ],
    )
    .await;
    let stopped = rehearse(&cluster, "a1", &["a1", "c1"], &["plain", "regional"]).await;
    assert!(stopped.contains(&"consumers".to_owned()));
    await_check(&cluster, &["CRITICAL - 1 of 3 regions are up"]).await;
}

#[tokio::test]
async fn loss_of_a_node_without_a_second_replica_is_predicted() {
    let cluster = Cluster::start(
        &[("a1", "x"), ("a2", "y"), ("b1", "x"), ("w1", "x")],
        &keyspaces(1, ""),
    )
    .await;

    let stopped = rehearse(&cluster, "node+a2", &["a2"], &["plain", "regional"]).await;
    assert!(
        stopped.contains(&"session-tokens".to_owned())
            && !stopped.contains(&"strong-writes".to_owned()),
        "{stopped:?}"
    );

    // The session is only at risk, and this one has not seen the last writes of `a2`.
    let token =
        eventually(async || probes::write_in_region(&cluster, "a1", "single", "v").await).await;
    for node in ["a1", "b1"] {
        let client = cluster.client_with(node, Duration::from_secs(40)).await;
        for key in 0..8 {
            let session = client.session_from_text(&token).unwrap();
            let read = session.get("plain", format!("k{key}"));
            read.level(Consistency::Session).await.unwrap();
        }
    }

    // A ranked read must skip a stranded session. The time limit is longer than the call may take.
    let client = cluster.client("b1").await;
    let token = without_nodes(&client.session_from_text(&token).unwrap().token().await);
    let limit = Duration::from_secs(50);
    let wishes = [
        Wish::new(Consistency::Session).within(limit),
        Wish::new(Consistency::Eventual),
    ];
    let reads = (0..8).map(async |key| {
        let read = client
            .session_from(token.clone())
            .unwrap()
            .get("plain", format!("k{key}"))
            .wishes(wishes);
        read.deadline(limit + Duration::from_secs(10))
            .await
            .unwrap()
            .receipt
            .missed_wishes
    });
    let missed = tokio::time::timeout(limit / 2, join_all(reads))
        .await
        .unwrap()
        .concat();
    assert!(
        missed.contains(&"SESSION_UNAVAILABLE".to_owned()),
        "{missed:?}"
    );
}

#[tokio::test]
async fn loss_of_a_node_and_then_of_its_crowded_zone_is_predicted() {
    let cluster = Cluster::start(
        &[
            ("a1", "x"),
            ("a2", "x"),
            ("a3", "y"),
            ("b1", "x"),
            ("b2", "y"),
            ("b3", "z"),
            ("w1", "x"),
        ],
        &keyspaces(3, ""),
    )
    .await;

    await_check(
        &cluster,
        &["region a has fewer zones (2) than replicas of plain"],
    )
    .await;
    cluster
        .succeed("tune --what-if lose+a1 --keyspace stock --check --allow quota-shares")
        .await;
    assert_eq!(
        rehearse(&cluster, "a1", &["a1"], &["plain", "regional"]).await,
        ["quota-shares"]
    );
    let stopped = rehearse(&cluster, "a/x", &["a1", "a2"], &["plain", "regional"]).await;
    assert!(stopped.contains(&"regional-writes".to_owned()));
    assert!(!stopped.contains(&"eventual-writes".to_owned()));
    await_check(
        &cluster,
        &["2 of 3 regions are up", "zone x of region a is down"],
    )
    .await;
}
