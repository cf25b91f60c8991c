//! Tests the detection sink against a secure cluster.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_client::Atomic;
use serde_json::Value as Json;

use crate::world::{World, recipe, until};

#[tokio::test]
async fn a_burst_raises_one_alert_even_if_the_sink_is_killed_during_it() {
    // The manual's example uses windows of one hour, and the test must run within one window.
    let left = 3600
        - SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs()
            % 3600;
    if left < 60 {
        tokio::time::sleep(Duration::from_secs(left + 1)).await;
    }
    let world = World::start(true).await;
    let by_key = recipe("toml", "\"bursts\"");
    let by_field = by_key
        .replace("bursts", "towns")
        .replace("by = \"key\"", "by = \"value.town\"");
    let sinks = by_key + &by_field;
    let logins = async |user: &str, value: &str, count| {
        for _ in 0..count {
            world.put(&format!("logins/{user}"), value).await;
        }
    };
    let there = async |key: &str| until(key, async || world.get(key).await.is_some()).await;
    let printed = || fs::read_to_string(world.folder.path().join("printed")).unwrap();

    let running = world.run(&sinks);
    there("bursts").await;
    there("towns").await;
    logins("ada", "no JSON", 3).await;
    logins("bob", r#"{"town":"Visby"}"#, 5).await;
    logins("eve", "{}", 9).await;
    until("the first alert", async || printed().contains("eve")).await;
    drop(running);

    logins("cem", r#"{"town":"Visby"}"#, 1).await;
    logins("ada", "no JSON", 3).await;
    let _running = world.run(&sinks);
    until("the other alerts", async || {
        printed().contains("ada") && printed().contains("Visby")
    })
    .await;
    let alerts: Vec<Json> = printed()
        .lines()
        .map(|it| serde_json::from_str(it).unwrap())
        .collect();
    let mut subjects: Vec<&str> = alerts
        .iter()
        .map(|it| it["subject"].as_str().unwrap())
        .collect();
    subjects.sort_unstable();
    assert_eq!(subjects, ["Visby", "logins/ada", "logins/eve"]);
    // The sink may write its alerts in another region than the one that the test reads from.
    there("towns/Visby").await;
    there("bursts/logins/ada").await;
    let row = world
        .client
        .get("profiles", "bursts/logins/ada")
        .await
        .unwrap();
    assert!(row.found.expires_at.is_some());
}

#[tokio::test]
async fn writes_of_different_windows_are_not_added_up() {
    let world = World::start(false).await;
    let _running = world.run(&recipe("toml", "\"bursts\"").replace("1h", "1s"));
    until("the cursor", async || world.get("bursts").await.is_some()).await;
    // The changes of an atomic write have one timestamp, so they share a window however slow the machine is.
    let logins = async |key: &str, count: u8| {
        let writes = (0..count).fold(Atomic::of(key), |it, sort| it.put([sort], ""));
        world.client.atomic("profiles", writes).await.unwrap();
    };
    logins("logins/slow", 5).await;
    // More than one window passes. A longer delay does not change the outcome.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    logins("logins/slow", 5).await;
    logins("logins/fast", 6).await;
    until("an alert", async || {
        world.get("bursts/logins/fast").await.is_some()
    })
    .await;
    assert_eq!(world.get("bursts/logins/slow").await, None);
}
