//! Tests that a sink finishes its backlog despite a slow receiver, a harmful event, a kill or a purge.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::node::Node;
use crate::receiver::{Receiver, Request, status};
use crate::world::{SECRET, World, until};

/// A sink for the keys under `job/`, including the existing rows.
fn hook(keyspace: &str, receiver: &Receiver, more: &str) -> String {
    format!(
        "[[sink]]\nname = 'jobs'\nto = 'http://{}/'\nsecret_file = 'secret'\n\
         from = {{ keyspace = '{keyspace}', key_prefix = 'job/', start = 'rows', slices = 1 }}\n{more}\n",
        receiver.address
    )
}

async fn node_with_jobs(count: usize) -> Node {
    let node = Node::start(&[]).await;
    fs::write(node.folder.path().join("secret"), SECRET).unwrap();
    for number in 0..count {
        let key = format!("job/{number:02}");
        node.client.put("data", key, "").await.unwrap();
    }
    node
}

fn has_job(request: &Request, key: &str) -> bool {
    request.events.iter().any(|it| it["subject"] == key)
}

fn subjects(requests: &[Request]) -> BTreeSet<String> {
    let events = requests.iter().flat_map(|it| &it.events);
    events.map(|it| it["subject"].to_string()).collect()
}

async fn dead_letters(node: &Node) -> usize {
    let page = node.client.scan_key("alerts", "jobs").await.unwrap();
    page.rows.len()
}

#[tokio::test]
async fn batches_shrink_until_a_slow_receiver_answers_in_time() {
    let node = node_with_jobs(30).await;
    // A receiver that needs 0.4 s for each event cannot answer more than four within the timeout.
    let fits = |request: &Request| request.events.len() <= 4;
    let receiver =
        Receiver::start(move |request, _| status("204 No Content").filter(|_| fits(request)));
    let settings = "timeout = '2s'\ndead_letters = 'alerts'\ntries = 1";
    let _running = node.run(&hook("data", &receiver, settings), &[]);
    until("all jobs", async || {
        let mut requests = receiver.requests("/");
        requests.retain(fits);
        subjects(&requests).len() == 30
    })
    .await;
    assert!(node.log().contains("batches now have at most"));
    assert_eq!(dead_letters(&node).await, 0);
}

#[tokio::test]
async fn event_that_crashes_the_receiver_becomes_a_dead_letter_without_its_neighbors() {
    let node = node_with_jobs(12).await;
    let receiver = Receiver::start(|request, _| match has_job(request, "job/00") {
        true => status("502 Bad Gateway"),
        false => status("204 No Content"),
    });
    let settings = "dead_letters = 'alerts'\ntries = 1";
    let _running = node.run(&hook("data", &receiver, settings), &[]);
    // The sink blames an event only while other requests succeed.
    until("the dead letter", async || {
        node.client.put("data", "job/more", "").await.unwrap();
        dead_letters(&node).await > 0
    })
    .await;
    until("the neighbors", async || {
        let mut requests = receiver.requests("/");
        requests.retain(|it| !has_job(it, "job/00"));
        (1..12).all(|number| {
            let key = format!("job/{number:02}");
            requests.iter().any(|it| has_job(it, &key))
        })
    })
    .await;
    assert_eq!(dead_letters(&node).await, 1);
}

#[tokio::test]
async fn changes_of_a_killed_sink_are_delivered_in_batches() {
    let node = node_with_jobs(200).await;
    let is_hung = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&is_hung);
    let receiver = Receiver::start(move |_, _| {
        status("204 No Content").filter(|_| !shared.load(Ordering::SeqCst))
    });
    let sink = hook("data", &receiver, "batch = 200\ntimeout = '5s'");
    let killed = node.run(&sink, &[]);
    until("the requests", async || {
        subjects(&receiver.requests("/")).len() == 200
    })
    .await;
    drop(killed);
    is_hung.store(false, Ordering::SeqCst);
    let before = receiver.requests("/").len();
    let _running = node.run(&sink, &[]);
    until("the second deliveries", async || {
        subjects(&receiver.requests("/")[before..]).len() == 200
    })
    .await;
    assert!(receiver.requests("/")[before..].len() < 150);
}

#[tokio::test]
async fn sink_delivers_from_a_keyspace_that_was_purged_and_created_again() {
    let world = World::start(false).await;
    fs::write(world.folder.path().join("secret"), SECRET).unwrap();
    let receiver = Receiver::start(|_, _| status("204 No Content"));
    let sink = hook("queue", &receiver, "");
    let deliver = async |key: &'static str| {
        world.shell("hansa keyspace create queue --type register");
        until("the keyspace", async || {
            world.client.put("queue", key, "").await.is_ok()
        })
        .await;
        let running = world.run(&sink);
        until(key, async || {
            receiver.requests("/").iter().any(|it| has_job(it, key))
        })
        .await;
        running
    };
    let first = deliver("job/first").await;
    world.shell("hansa keyspace drop queue --purge");
    assert_eq!(first.code().await, Some(1));
    let _second = deliver("job/second").await;
}
