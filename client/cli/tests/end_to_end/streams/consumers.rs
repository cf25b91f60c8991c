//! Named consumers, tested against real nodes in this process.
//!
//! A *consumer* reads a change stream, and the cluster stores its position. *Workers* pull its changes and acknowledge them. A consumer
//! divides the keyspace's shards into *slices*, each of which one node serves at a time. A change that keeps failing is *parked*: it is
//! copied out of the log and retried. If the consumer limits its attempts, the change is finally set aside as a *dead letter*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hansa_client::{Bytes, Client, Consumer, ConsumerSpec, Delivery, Failed, Start, Value};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value as Json;
use tokio::time::timeout;

use super::run;
use crate::nodes::{Cluster, PATIENCE, Shape, code, err};

const SHAPE: Shape = Shape {
    id: "consumers",
    regions: 3,
    shards: 4,
    keyspaces: &[
        ("locks", "register", "strong_wins"),
        ("orders", "register", "strong_wins"),
        ("dead", "register", "strong_wins"),
        ("stock", "counter", "strong_wins"),
    ],
};

const ALONE: Shape = Shape {
    regions: 1,
    ..SHAPE
};

const WAIT: Duration = Duration::from_millis(200);

fn text(delivery: &Delivery) -> (String, String) {
    let text = |it: &Bytes| String::from_utf8(it.to_vec()).unwrap();
    let Some(Value::Bytes(value)) = &delivery.change.value else {
        panic!("{delivery:?}");
    };
    (text(&delivery.change.key.partition), text(value))
}

/// Pulls once, and acknowledges the deliveries that `takes` accepts. Returns those deliveries.
async fn work(worker: &mut Consumer, mut takes: impl FnMut(&Delivery) -> bool) -> Vec<Delivery> {
    let pulled = worker.pull(1000, WAIT).await.unwrap();
    let (done, failed): (Vec<_>, Vec<_>) = pulled.into_iter().partition(&mut takes);
    let failed = failed.into_iter().map(|it| Failed {
        handle: it.handle,
        after: Some(Duration::from_millis(10)),
        why: "refused".into(),
    });
    let handles = done.iter().map(|it| it.handle.clone()).collect();
    worker.ack(handles, failed.collect()).await.unwrap();
    done
}

/// Pulls and acknowledges at least `count` changes.
pub(crate) async fn take(worker: &mut Consumer, count: usize) -> Vec<Delivery> {
    let (begun, mut done) = (Instant::now(), Vec::new());
    while done.len() < count {
        assert!(begun.elapsed() < PATIENCE, "{} of {count}", done.len());
        done.extend(work(worker, |_| true).await);
    }
    done
}

/// Reads the saved state of the first consumer. Returns the number of nodes that hold its slices, and its number of dead letters.
async fn saved(client: &Client) -> (usize, u64) {
    let slices = client.consumers().await.unwrap().remove(0).slices;
    let nodes: BTreeSet<_> = slices.iter().map(|it| &it.node).collect();
    let nodes = nodes.iter().filter(|it| !it.is_empty()).count();
    (nodes, slices.iter().map(|it| it.dead).sum())
}

#[test]
fn workers_of_two_regions_share_the_changes_and_keep_the_order_of_each_key() {
    const KEYS: usize = 40;
    const WRITES: usize = 5;
    let cluster = Cluster::start(SHAPE);
    run(
        &cluster,
        "consumer create mails orders --dead-letters dead --tries 30",
    );
    let clients = [0, 1].map(|it| cluster.client(it));
    let mut workers = [0, 1].map(|it| clients[it].consumer("orders", "mails"));
    let (begun, mut done, mut calls) = (Instant::now(), BTreeMap::new(), 0);
    cluster.runtime.block_on(async {
        while saved(&clients[0]).await.0 < 2 {
            assert!(begun.elapsed() < PATIENCE);
            for worker in &mut workers {
                assert!(work(worker, |_| true).await.is_empty());
            }
        }
        for number in 0..KEYS * WRITES {
            let (key, value) = ((number % KEYS).to_string(), (number / KEYS).to_string());
            clients[0].put("orders", key, value).await.unwrap();
        }
        let mut by_worker = [0, 0];
        while done.len() < KEYS * WRITES - 1 || saved(&clients[0]).await.1 == 0 {
            assert!(begun.elapsed() < 2 * PATIENCE, "{} done", done.len());
            for (worker, count) in workers.iter_mut().zip(&mut by_worker) {
                let takes = |it: &Delivery| {
                    calls += 1;
                    text(it) != ("7".into(), "2".into()) && (calls % 3 != 0 || it.attempt > 5)
                };
                for delivery in work(worker, takes).await {
                    let place = done.len();
                    done.entry(text(&delivery)).or_insert(place);
                    *count += 1;
                }
            }
        }
        assert!(by_worker.iter().all(|it| *it > 0), "{by_worker:?}");
    });
    let done: Vec<_> = done.into_iter().collect();
    assert!((done.windows(2)).all(|it| it[0].0.0 != it[1].0.0 || it[0].1 < it[1].1));

    let letter = cluster.json(&["kv", "scan", "dead", "mails"]);
    let letter: Json = serde_json::from_str(letter["value"].as_str().unwrap()).unwrap();
    let said = [
        &letter["change"]["key"],
        &letter["change"]["value"],
        &letter["why"],
    ];
    assert_eq!(said, ["7", "2", "refused"]);
    assert_eq!(letter["attempts"], 30);
    run(&cluster, "consumer retry mails");
    let mut again = Vec::new();
    while !run(&cluster, "kv scan dead mails").is_empty() {
        assert!(begun.elapsed() < 3 * PATIENCE);
        for worker in &mut workers {
            again.extend(cluster.runtime.block_on(work(worker, |_| true)));
        }
    }
    let again: Vec<_> = again
        .iter()
        .map(|it| (text(it), it.change.current))
        .collect();
    assert!(
        again.contains(&(("7".into(), "2".into()), false)),
        "{again:?}"
    );
}

#[test]
fn a_consumer_starts_from_rows_rewinds_and_redelivers_unacknowledged_changes() {
    const ROWS: usize = 12_000;
    let cluster = Cluster::start(ALONE);
    let client = cluster.client(0);
    let put = |number: usize| client.put("orders", number.to_string(), vec![b'x'; 500]);
    let puts: Vec<_> = (0..ROWS)
        .map(|it| cluster.runtime.spawn(put(it).into_future()))
        .collect();
    cluster.runtime.block_on(async {
        for put in puts {
            put.await.unwrap().unwrap();
        }
        let spec = ConsumerSpec::new("orders").from(Start::Rows).slices(1);
        client.create_consumer("copy", &spec).await.unwrap();
        let mut worker = client.consumer("orders", "copy");
        let keys = |done: Vec<Delivery>| BTreeSet::from_iter(done.iter().map(|it| text(it).0));
        assert_eq!(keys(take(&mut worker, ROWS).await).len(), ROWS);

        client.put("orders", "late", "1").await.unwrap();
        let mut hasty = (client.consumer("orders", "copy")).answer_within(Duration::from_secs(1));
        let first = hasty.pull(1, PATIENCE / 2).await.unwrap().remove(0);
        let second = worker.pull(1, PATIENCE / 2).await.unwrap().remove(0);
        assert_eq!((second.attempt, &second.change), (2, &first.change));
        let both = vec![first.handle.clone(), second.handle];
        assert_eq!(worker.ack(both, Vec::new()).await.unwrap(), [first.handle]);

        let generation = worker.generation().unwrap();
        assert_eq!(hasty.generation(), Some(generation));
        let begin = Start::Time(std::time::UNIX_EPOCH);
        client.rewind_consumer("copy", &begin).await.unwrap();
        assert_eq!(keys(take(&mut worker, ROWS + 1).await).len(), ROWS + 1);
        assert_ne!(worker.generation(), Some(generation));

        for value in ["1", "2", "3", "4"] {
            client.put("orders", "hot", value).await.unwrap();
        }
        let (mut worker, begun) = (worker.max_per_key(3), Instant::now());
        let mut values = Vec::new();
        while values.len() < 3 {
            assert!(begun.elapsed() < PATIENCE);
            let pulled = worker.pull(10, WAIT).await.unwrap();
            assert!(pulled.iter().all(|it| it.attempt == 1), "{pulled:?}");
            values = pulled.iter().map(|it| text(it).1).collect();
            let handles = pulled.into_iter().map(|it| it.handle).collect();
            worker.release(handles).await.unwrap();
        }
        assert_eq!(values, ["1", "2", "3"]);
        assert_eq!(take(&mut worker, 4).await.len(), 4);
        client.delete_consumer("copy").await.unwrap();
        let gone = worker.pull(1, PATIENCE / 2).await.unwrap_err();
        assert_eq!(gone.reason(), "UNKNOWN_CONSUMER");
    });
}

#[test]
fn a_consumer_older_than_the_history_gets_recovery_advice() {
    let cluster = Cluster::start_with(SHAPE, |it| it.history = Duration::from_secs(1));
    // Start from a past time. If the consumer started from the current position, the node would keep the later changes in memory
    // for a while, and could still serve them.
    run(&cluster, "consumer create mails orders --from 1");
    run(&cluster, "kv put orders ada Lyon --ack-regions 2");
    for endpoint in &cluster.endpoints {
        let replay = "changes orders --from 1 --no-follow --level stable --endpoint";
        let line = format!("{replay} {endpoint}");
        cluster.until(&line.split(' ').collect::<Vec<_>>(), 3);
    }
    let mut worker = cluster.client(0).consumer("orders", "mails");
    let refused = cluster.runtime.block_on(worker.pull(1, PATIENCE / 2));
    let refused = refused.unwrap_err();
    assert_eq!(refused.reason(), "CURSOR_TOO_OLD");
    assert!(
        refused
            .message()
            .contains("consumer rewind mails --to rows")
    );
    run(&cluster, "consumer rewind mails --to rows");
    let rows = cluster.runtime.block_on(take(&mut worker, 1));
    assert_eq!(text(&rows[0]), ("ada".into(), "Lyon".into()));
}

#[test]
fn consumer_errors_are_specific_and_output_matches_the_schema() {
    let cluster = Cluster::start(ALONE);
    let mut schema: Json = serde_json::from_str(&run(&cluster, "config schema")).unwrap();
    for (definition, line) in [
        ("change", "create mails orders --key-prefix eu/"),
        ("change", "create mails orders --key-prefix eu/ --from rows"),
        ("list", "list"),
    ] {
        schema["$ref"] = format!("#/$defs/consumer%20{definition}").into();
        let words: Vec<_> = ["consumer"].into_iter().chain(line.split(' ')).collect();
        jsonschema::validate(&schema, &cluster.json(&words)).unwrap();
    }
    assert_eq!(run(&cluster, "consumer list").matches("mails").count(), 4);
    for (line, says) in [
        ("create mails orders", "different settings"),
        ("create a/b orders", "letters, digits"),
        ("create new nowhere", "no such keyspace"),
        ("create new orders --slices 5", "allows 4"),
        (
            "create new orders --dead-letters orders",
            "that the consumer follows",
        ),
        ("create new orders --dead-letters stock", "of registers"),
        ("create new stock --level strong", "only registers"),
        (
            "create new orders --level strong --from rows",
            "one row at a time",
        ),
        (
            "create new orders --from 99999999999999",
            "is in the future",
        ),
        ("retry mails", "no dead-letter keyspace"),
        ("rewind other --to now", "no such consumer"),
        ("delete other", "no such consumer"),
    ] {
        let words: Vec<_> = ["consumer"].into_iter().chain(line.split(' ')).collect();
        let output = cluster.hansa(&words);
        let said = err(&output);
        assert!(code(&output) == 3 && said.contains(says), "{line}: {said}");
    }
    let client = cluster.client(0);
    cluster.runtime.block_on(async {
        let other = client.consumer("locks", "mails").pull(1, WAIT).await;
        assert_eq!(other.unwrap_err().reason(), "UNKNOWN_CONSUMER");
        let spec = ConsumerSpec::new("orders");
        for number in 1..256 {
            let name = number.to_string();
            client.create_consumer(&name, &spec).await.unwrap();
        }
        let refused = client.create_consumer("more", &spec).await.unwrap_err();
        assert!(refused.message().contains("256 consumers"), "{refused}");
    });
}

/// If a node takes over a consumer during the initial row scan, it resumes at a saved position. The previous node may already have
/// delivered rows beyond that position, so their deletions must be delivered too.
#[test]
fn a_consumer_receives_the_deletion_of_a_row_that_it_has_not_scanned_yet() {
    let cluster = Cluster::start(ALONE);
    run(&cluster, "kv put orders ada Lyon");
    run(&cluster, "consumer create copy orders --from rows");
    run(&cluster, "kv delete orders ada");
    let mut worker = cluster.client(0).consumer("orders", "copy");
    let told = cluster.runtime.block_on(take(&mut worker, 1));
    assert_eq!(told[0].change.kind, hansa_client::ChangeKind::Delete);
}

#[test]
fn consumer_retries_a_failing_change_in_key_order_after_the_change_history_has_expired() {
    let cluster = Cluster::start_with(ALONE, |it| {
        it.history = Duration::from_secs(2);
        let protection = it.protections.entry("orders".to_owned()).or_default();
        protection.restricted = true;
    });
    run(&cluster, "consumer create mails orders --slices 1");
    let client = cluster.client(0);
    let (mut worker, begun) = (client.consumer("orders", "mails"), Instant::now());
    // The value is large enough that storing it as a parked change takes several rows.
    let large = "x".repeat(600_000);
    cluster.runtime.block_on(async {
        while saved(&client).await.0 == 0 {
            assert!(begun.elapsed() < PATIENCE);
            work(&mut worker, |_| true).await;
        }
        for (key, value) in [("bad", large.as_str()), ("bad", "2"), ("good", "1")] {
            client.put("orders", key, value.to_owned()).await.unwrap();
        }
        while work(&mut worker, |it| text(it).0 != "bad").await.is_empty() {
            assert!(begun.elapsed() < PATIENCE);
        }
    });
    let replay = "changes orders --from 1 --no-follow --level stable";
    cluster.until(&replay.split(' ').collect::<Vec<_>>(), 3);
    cluster.runtime.block_on(async {
        // When pulls stop, the node releases the slice and keeps nothing in memory.
        let mut polls = tokio::time::interval(WAIT);
        while saved(&client).await.0 > 0 {
            assert!(begun.elapsed() < 2 * PATIENCE);
            polls.tick().await;
        }
    });
    // The parked changes are stored in the keyspace, but scans and backups omit them.
    let rows = run(&cluster, "watch orders --no-follow -o jsonl");
    assert_eq!(rows.matches(r#""key":"#).count(), 2);
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup").display().to_string();
    cluster.ok(&["backup", "create", &backup]);
    cluster.runtime.block_on(async {
        client.put("orders", "bad", "3").await.unwrap();
        let done = take(&mut worker, 3).await;
        let values: Vec<String> = done.iter().map(|it| text(it).1).collect();
        assert!(
            values == [large.as_str(), "2", "3"],
            "{} done",
            values.len()
        );
    });
}

/// Polls a future at least once, and drops it after a random time unless it has completed.
async fn maybe<T>(random: &mut StdRng, future: impl Future<Output = T>) -> Option<T> {
    let time = Duration::from_micros(random.random_range(0..3000));
    let mut future = std::pin::pin!(future);
    match random.random_bool(0.5) {
        true => timeout(time, future).await.ok(),
        false => tokio::select! {
            biased;
            output = &mut future => Some(output),
            () = tokio::task::yield_now() => None,
        },
    }
}

/// Each change gets one delivery attempt and ten minutes to be acknowledged. If dropping a future lost a delivery or an acknowledgment,
/// all later changes of that key would be blocked, and the test would time out.
#[test]
fn consumer_calls_can_be_dropped_at_random_points() {
    const KEYS: usize = 5;
    const CHANGES: usize = 60;
    let cluster = Cluster::start(ALONE);
    let (client, mut random) = (cluster.client(0), StdRng::seed_from_u64(7));
    let spec = ConsumerSpec::new("orders").dead_letters("dead").tries(1);
    let new_worker = || {
        let worker = client.consumer("orders", "mails");
        worker.answer_within(Duration::from_secs(600))
    };
    cluster.runtime.block_on(async {
        for _ in 0..5 {
            maybe(&mut random, client.create_consumer("other", &spec)).await;
            maybe(&mut random, client.rewind_consumer("other", &Start::Now)).await;
            maybe(&mut random, client.retry_consumer("other")).await;
            maybe(&mut random, client.consumers()).await;
            maybe(&mut random, client.delete_consumer("other")).await;
        }
        client.create_consumer("other", &spec).await.unwrap();
        client.create_consumer("mails", &spec).await.unwrap();
        let (mut worker, begun) = (new_worker(), Instant::now());
        let (mut written, mut received, mut next) = (0, 0, [0; KEYS]);
        while received < CHANGES {
            assert!(begun.elapsed() < PATIENCE, "{received} of {CHANGES}");
            if written < CHANGES && random.random_bool(0.3) {
                let (key, value) = ((written % KEYS).to_string(), (written / KEYS).to_string());
                client.put("orders", key, value).await.unwrap();
                written += 1;
            }
            if random.random_bool(0.1) {
                worker = new_worker();
            }
            let max = random.random_range(1..4);
            let Some(pulled) = maybe(&mut random, worker.pull(max, 50 * WAIT)).await else {
                continue;
            };
            let pulled = pulled.unwrap();
            assert!(pulled.len() <= max as usize);
            for delivery in &pulled {
                let (key, value) = text(delivery);
                let next = &mut next[key.parse::<usize>().unwrap()];
                assert_eq!((delivery.attempt, value), (1, format!("{next}")));
                *next += 1;
                received += 1;
            }
            let handles = pulled.into_iter().map(|it| it.handle).collect();
            maybe(&mut random, worker.ack(handles, Vec::new())).await;
        }
    });
}

#[test]
fn consumer_gives_the_changes_of_an_abandoned_pull_to_another_worker() {
    let cluster = Cluster::start(ALONE);
    run(
        &cluster,
        "consumer create mails orders --dead-letters dead --tries 1",
    );
    let client = cluster.client(0);
    let [mut idle, mut other] = [1, 30].map(|seconds| {
        let worker = client.consumer("orders", "mails");
        worker.answer_within(Duration::from_secs(seconds))
    });
    cluster.runtime.block_on(async {
        assert!(timeout(WAIT, idle.pull(1, 50 * WAIT)).await.is_err());
        client.put("orders", "ada", "Lyon").await.unwrap();
        assert_eq!(take(&mut other, 1).await[0].attempt, 1);
    });
}

/// A worker whose deliveries time out after one second.
fn hasty_worker(client: &Client) -> Consumer {
    let worker = client.consumer("orders", "mails");
    worker.answer_within(Duration::from_secs(1))
}

/// Pulls until there are `count` deliveries, and acknowledges none.
async fn hold(worker: &mut Consumer, count: usize) -> Vec<Delivery> {
    let (begun, mut held) = (Instant::now(), Vec::new());
    while held.len() < count {
        assert!(begun.elapsed() < PATIENCE, "{} of {count}", held.len());
        held.extend(worker.pull(1000, WAIT).await.unwrap());
    }
    held
}

/// Waits until no node has a lease on the first consumer.
async fn until_idle(client: &Client) {
    let (begun, mut polls) = (Instant::now(), tokio::time::interval(WAIT));
    while saved(client).await.0 > 0 {
        assert!(begun.elapsed() < PATIENCE);
        polls.tick().await;
    }
}

#[test]
fn consumer_accepts_a_late_acknowledgment_after_pulls_have_stopped() {
    let cluster = Cluster::start(ALONE);
    run(
        &cluster,
        "consumer create mails orders --slices 1 --dead-letters dead --tries 1",
    );
    run(&cluster, "kv put orders ada 1");
    let client = cluster.client(0);
    let mut worker = hasty_worker(&client);
    cluster.runtime.block_on(async {
        let first = hold(&mut worker, 1).await.remove(0);
        until_idle(&client).await;
        let lost = worker.ack(vec![first.handle], Vec::new()).await.unwrap();
        assert!(lost.is_empty());
        client.put("orders", "ada", "2").await.unwrap();
        let mut worker = client.consumer("orders", "mails");
        assert_eq!(text(&take(&mut worker, 1).await[0]).1, "2");
    });
    let slice = &cluster.json(&["consumer", "list"])["consumers"][0]["slices"][0];
    assert_eq!([&slice["late"], &slice["dead"]], [1, 0]);
}

#[test]
fn consumer_makes_a_dead_letter_of_a_change_that_crashes_a_worker_on_each_node() {
    let cluster = Cluster::start(SHAPE);
    run(
        &cluster,
        "consumer create mails orders --slices 1 --dead-letters dead --tries 2",
    );
    let clients = [0, 1, 2].map(|it| cluster.client(it));
    cluster.runtime.block_on(async {
        for key in ["ada", "crash", "bob"] {
            clients[0].put("orders", key, "1").await.unwrap();
        }
        let (mut done, mut attempts) = (BTreeSet::new(), Vec::new());
        for client in clients.iter().cycle().take(4) {
            let (mut worker, begun) = (hasty_worker(client), Instant::now());
            // The worker crashes when it gets that change, and acknowledges nothing of its last pull.
            loop {
                assert!(begun.elapsed() < PATIENCE, "{attempts:?}");
                let pulled = worker.pull(1000, WAIT).await.unwrap();
                if let Some(crash) = pulled.iter().find(|it| text(it).0 == "crash") {
                    assert_eq!(crash.alone, crash.attempt > 2);
                    assert!(!crash.alone || pulled.len() == 1);
                    attempts.push(crash.attempt);
                    break;
                }
                done.extend(pulled.iter().map(|it| text(it).0));
                let handles = pulled.into_iter().map(|it| it.handle).collect();
                worker.ack(handles, Vec::new()).await.unwrap();
            }
        }
        assert_eq!(attempts, [1, 2, 3, 4]);
        let (mut worker, begun) = (clients[0].consumer("orders", "mails"), Instant::now());
        while done.len() < 2 || saved(&clients[0]).await.1 == 0 {
            assert!(begun.elapsed() < PATIENCE, "{done:?}");
            let taken = work(&mut worker, |_| true).await;
            done.extend(taken.iter().map(|it| text(it).0));
        }
        assert_eq!(Vec::from_iter(done), ["ada", "bob"]);
    });
    let letter = cluster.json(&["kv", "scan", "dead", "mails"]);
    let letter: Json = serde_json::from_str(letter["value"].as_str().unwrap()).unwrap();
    assert_eq!(letter["change"]["key"], "crash");
}

#[test]
fn consumer_does_not_repeat_finished_changes_when_a_worker_moves_to_another_region() {
    let cluster = Cluster::start(SHAPE);
    run(&cluster, "consumer create mails orders --slices 1");
    let clients = [0, 1].map(|it| cluster.client(it));
    cluster.runtime.block_on(async {
        // The job must be late only after the node has noticed that the pulls have stopped.
        let killed = clients[0].consumer("orders", "mails");
        let mut killed = killed.answer_within(Duration::from_secs(8));
        clients[0].put("orders", "long", "1").await.unwrap();
        hold(&mut killed, 1).await;
        clients[0].put("orders", "short", "1").await.unwrap();
        take(&mut killed, 1).await;
        clients[0].put("orders", "short", "2").await.unwrap();
        let taken = take(&mut clients[1].consumer("orders", "mails"), 2).await;
        let taken: BTreeSet<_> = taken.iter().map(text).collect();
        let wanted = [("long", "1"), ("short", "2")].map(|it| (it.0.to_owned(), it.1.to_owned()));
        assert_eq!(taken, BTreeSet::from(wanted));
    });
}

#[test]
fn consumer_of_a_purged_keyspace_is_reported_until_it_is_created_again() {
    let cluster = Cluster::start(ALONE);
    let create_keyspace = "keyspace create jobs --type register";
    let until_check_says = |wanted: &str, is_said: bool| {
        let begun = Instant::now();
        loop {
            let output = cluster.hansa(&["check"]).stdout;
            let said = String::from_utf8(output).unwrap();
            if said.contains(wanted) == is_said {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "{said}");
        }
    };
    run(&cluster, create_keyspace);
    run(&cluster, "consumer create mailer jobs");
    run(&cluster, "keyspace drop jobs --purge");
    until_check_says("hansa consumer delete mailer", true);
    run(&cluster, create_keyspace);
    until_check_says("hansa consumer rewind mailer", true);

    run(&cluster, "consumer create mailer jobs");
    run(&cluster, "kv put jobs ada 1");
    // The new consumer has a valid position, which a repeated definition keeps.
    run(&cluster, "consumer create mailer jobs");
    let mut worker = cluster.client(0).consumer("jobs", "mailer");
    let taken = cluster.runtime.block_on(take(&mut worker, 1));
    assert_eq!(text(&taken[0]).0, "ada");
    until_check_says("mailer", false);
}
