//! Runs both commands against `tests/server.rs`, in paused time.

mod server;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Parser as _;
use futures::future::join;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::compare::compare;
use super::mirror;
use super::table::Description;
use crate::Command;
use crate::clock::{format_time, now_ms};
use crate::health::{Dependency, Health};
use server::{Server, URL};

const HOUR_MS: u64 = 3_600_000;

struct World {
    source: Server,
    target: Server,
    health: Arc<Health>,
    folder: TempDir,
}

async fn pause(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

impl World {
    fn new(source_items: u64, target_items: u64) -> World {
        World {
            source: Server::new("source", source_items),
            target: Server::new("target", target_items),
            health: Health::new("Orders"),
            folder: TempDir::new().unwrap(),
        }
    }

    fn exchange(&mut self) {
        std::mem::swap(&mut self.source, &mut self.target);
    }

    /// Runs a mirror, and kills it after this time. Returns `None` if it was still running.
    async fn mirror_for(&self, seconds: u64, flags: &str) -> Option<anyhow::Result<()>> {
        let state = self.folder.path().join("state");
        let head = [
            "hansa-sink",
            "mirror",
            URL,
            URL,
            "--state",
            state.to_str().unwrap(),
        ];
        let Command::Mirror(options) =
            Command::parse_from(head.into_iter().chain(flags.split_whitespace()))
        else {
            panic!("another command");
        };
        let source = self.source.api(&self.health, Dependency::Cluster);
        let target = self.target.api(&self.health, Dependency::Destination);
        timeout(
            Duration::from_secs(seconds),
            mirror(&options, source, target),
        )
        .await
        .ok()
    }

    async fn follow_for(&self, seconds: u64, flags: &str) {
        let outcome = self.mirror_for(seconds, flags).await;
        assert!(outcome.is_none(), "{outcome:?}");
    }

    async fn finish(&self, flags: &str) {
        let outcome = self.mirror_for(300, &format!("--finish {flags}")).await;
        outcome.expect("the mirror did not finish").unwrap();
        assert_eq!(self.source.items(), self.target.items());
    }

    async fn fails(&self, flags: &str, words: &str) {
        let error = self.mirror_for(300, flags).await.unwrap().unwrap_err();
        assert!(format!("{error:#}").contains(words), "{error:#}");
    }

    /// Returns the number of remaining differences, and the sorted output.
    async fn compare(&self, flags: &str) -> anyhow::Result<(u64, Vec<String>)> {
        let head = ["hansa-sink", "compare", URL, URL];
        let Command::Compare(options) =
            Command::parse_from(head.into_iter().chain(flags.split_whitespace()))
        else {
            panic!("another command");
        };
        let source = self.source.api(&self.health, Dependency::Cluster);
        let target = self.target.api(&self.health, Dependency::Destination);
        let output = Mutex::new(Vec::<u8>::new());
        let count = compare(&options, source, target, &output).await?;
        let text = String::from_utf8(output.into_inner().unwrap()).unwrap();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        Ok((count, lines))
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_follows_child_shards_and_expired_iterators_in_every_view() {
    for view in ["KEYS_ONLY", "NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES"] {
        let world = World::new(40, 0);
        view.clone_into(&mut world.source.data().view);
        let application = async {
            for round in 0..12 {
                pause(1).await;
                let mut data = world.source.data();
                data.put("hot", round);
                data.put(&format!("new{round}"), round);
                data.write(&round.to_string(), None);
                data.expire(&(20 + round).to_string());
                match round % 4 {
                    1 => data.start_child(),
                    3 => data.epoch += 1,
                    _ => {}
                }
            }
        };
        join(world.finish(""), application).await;
        assert_eq!(world.health.mirror().gaps, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_keeps_its_rate_and_resumes_a_copy_after_a_kill() {
    let world = World::new(100, 0);
    world.follow_for(12, "--rate 5 --segments 2").await;
    let copied = world.target.items().len();
    assert!((20..=60).contains(&copied), "{copied}");
    world.source.data().scanned = 0;
    world.source.data().put("0", 7);
    world.finish("").await;
    assert!(world.source.data().scanned < 100);
}

#[tokio::test(start_paused = true)]
async fn mirror_repairs_the_target_after_each_kind_of_gap() {
    let world = World::new(5, 0);
    world.follow_for(5, "").await;
    for gaps in 1..=3 {
        world.source.data().put("seen", gaps);
        world.follow_for(10, "").await;
        {
            let mut data = world.source.data();
            data.put("unseen", gaps);
            data.write(&gaps.to_string(), None);
            data.trim();
            match gaps {
                1 => {}
                2 => data.epoch += 1,
                _ => data.stream_label += 1,
            }
        }
        world.follow_for(15, "").await;
        assert_eq!(world.health.mirror().gaps, gaps);
        assert_eq!(world.source.items(), world.target.items());
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_keeps_the_target_if_the_source_is_restored() {
    // The restore ends an outage between two rounds, or within a round.
    for is_within_round in [false, true] {
        let world = World::new(5, 0);
        let backup = world.source.items();
        let operator = async {
            pause(5).await;
            world.source.data().put("0", 7);
            pause(10).await;
            world.source.data().is_down = !is_within_round;
            world.source.data().are_gets_down = true;
            world.source.data().put("0", 8);
            pause(10).await;
            let mut data = world.source.data();
            data.restore(backup);
            (data.is_down, data.are_gets_down) = (false, false);
        };
        let advice = "the target may have newer items";
        join(world.fails("", advice), operator).await;
        for flags in ["", "--finish", "--overwrite"] {
            world.fails(flags, advice).await;
        }
        assert_eq!(world.target.items()["0"], json!({"N": "7"}));
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_keeps_the_target_if_the_source_has_lost_its_items() {
    for (is_trimmed, words) in [(true, "lacks"), (false, "without a record")] {
        for rewritten in [0, 1, 15] {
            let world = World::new(20, 0);
            world.follow_for(10, "").await;
            {
                let mut data = world.source.data();
                data.items.clear();
                data.put("after the loss", 1);
                (0..rewritten).for_each(|it| data.put(&it.to_string(), 7));
                if is_trimmed {
                    data.trim();
                }
            }
            for flags in ["", "--finish", "--overwrite"] {
                world.fails(flags, words).await;
            }
            let kept = world.target.items();
            assert!((0..20).all(|it| kept.contains_key(&it.to_string())));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_copy_follows_deletes_but_not_a_loss() {
    for is_lost in [true, false] {
        let world = World::new(100, 0);
        world.follow_for(12, "--rate 5 --segments 2").await;
        let copied = world.target.items();
        assert!((1..100).contains(&copied.len()));
        if is_lost {
            world.source.data().items.clear();
            world.fails("--overwrite", "without a record").await;
            assert_eq!(world.target.items(), copied);
        } else {
            (0..100).for_each(|it| world.source.data().write(&it.to_string(), None));
            world.finish("").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_keeps_the_target_if_the_tables_were_not_equal_at_the_given_time() {
    for (source_items, is_changed) in [(5, true), (20, true), (2, false)] {
        let world = World::new(source_items, 20);
        if is_changed {
            world.target.data().put("1", 7);
        }
        let before = world.target.items();
        for flags in ["--since now", "--finish"] {
            world.fails(flags, "without a record").await;
        }
        assert_eq!(world.target.items(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_resumes_overwriting_a_target_with_other_items() {
    let world = World::new(0, 30);
    world.source.data().put("only in the source", 1);
    // The rate does not allow the whole scan of the target.
    world
        .follow_for(25, "--overwrite --rate 1 --segments 1")
        .await;
    assert!((1..30).contains(&world.target.items().len()));
    assert!(!world.target.items().contains_key("only in the source"));
    world.finish("").await;
}

#[tokio::test(start_paused = true)]
async fn mirror_repairs_a_target_whose_items_have_all_expired_during_a_gap() {
    let world = World::new(0, 0);
    world.source.data().put("old", now_ms() / 1000 - 60);
    world.follow_for(10, "").await;
    assert!(world.target.items().contains_key("old"));
    {
        let mut data = world.source.data();
        data.expire("old");
        data.put("new", 1);
        data.trim();
    }
    world.finish("").await;
    assert_eq!(world.health.mirror().gaps, 1);
}

#[tokio::test(start_paused = true)]
async fn mirror_continues_only_after_a_repair_if_the_target_has_lost_writes() {
    for is_emptied in [true, false] {
        let world = World::new(10, 0);
        world.follow_for(20, "").await;
        let mut backup = world.target.items();
        world.source.data().put("after the backup", 1);
        world.follow_for(20, "").await;
        if is_emptied {
            backup.clear();
        }
        world.target.data().items = backup;
        // The evidence outlasts a run that writes other keys and is killed.
        world.source.data().put("later", 1);
        world.follow_for(8, "").await;
        world.fails("--finish", "without a record").await;
        assert_eq!(world.compare("--repair --overwrite").await.unwrap().0, 0);
        world.finish("").await;
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_resumes_without_a_scan_if_items_changed_or_expired() {
    let world = World::new(10, 0);
    world.source.data().put("0", now_ms() / 1000 - 60);
    world.follow_for(20, "").await;
    world.target.data().expire("0");
    world.source.data().put("1", 7);
    world.source.data().write("2", None);
    world.mirror_for(300, "--finish").await.unwrap().unwrap();
    assert_eq!(world.health.mirror().gaps, 0);
    world.source.data().expire("0");
    assert_eq!(world.source.items(), world.target.items());
}

#[tokio::test(start_paused = true)]
async fn mirror_suggests_creating_a_missing_target() {
    let world = World::new(1, 0);
    world.target.data().is_missing = true;
    world.fails("", "pass --create").await;
}

#[tokio::test(start_paused = true)]
async fn large_repair_writes_nothing_without_consent() {
    let world = World::new(48, 200);
    world.source.data().put("0", 7);
    let before = world.target.items();
    let error = world.compare("--repair").await.unwrap_err().to_string();
    assert!(error.contains("the 153 listed items"), "{error}");
    assert_eq!(world.target.items(), before);

    let world = World::new(198, 200);
    assert_eq!(world.compare("--repair").await.unwrap().0, 0);
    assert_eq!(world.source.items(), world.target.items());
}

#[tokio::test(start_paused = true)]
async fn restored_copy_can_be_compared_but_not_mirrored() {
    let world = World::new(5, 4);
    world.target.data().id = "source".to_owned();
    let error = world.compare("").await.unwrap_err().to_string();
    assert!(error.contains("the same table"), "{error}");
    world.target.data().host = 1;
    assert_eq!(world.compare("").await.unwrap().0, 1);
    world.fails("--overwrite", "restored copy").await;
}

#[test]
fn description_shows_missing_indexes_and_eventual_replicas() {
    let index =
        |name: &str, key: &str| json!({"IndexName": name, "KeySchema": [{"AttributeName": key}]});
    let mut source = Description {
        json: json!({"GlobalSecondaryIndexes": [index("a", "x"), index("b", "x")], "LocalSecondaryIndexes": [index("c", "x")]}),
    };
    let target = Description {
        json: json!({"GlobalSecondaryIndexes": [index("a", "x"), index("b", "y")]}),
    };
    assert_eq!(source.indexes_missing_in(&target), ["b", "c"]);
    assert!(!source.has_eventual_replicas());
    source.json["Replicas"] = json!([{"RegionName": "eu-west-1"}]);
    assert!(source.has_eventual_replicas());
    source.json["MultiRegionConsistency"] = json!("STRONG");
    assert!(!source.has_eventual_replicas());
}

#[tokio::test(start_paused = true)]
async fn mirror_scans_after_an_export_only_if_the_stream_does_not_cover_it() {
    for (hours, gaps) in [(1, 0), (30, 1), (30 * 24, 1)] {
        let world = World::new(5, 5);
        world.source.data().write("3", None);
        let time = format_time(now_ms() - hours * HOUR_MS);
        world.finish(&format!("--since {time}")).await;
        let gauges = world.health.mirror();
        assert_eq!((gauges.gaps, gauges.scanned > 0), (gaps, gaps > 0));
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_goes_back_without_a_scan_and_in_one_direction_at_a_time() {
    let mut world = World::new(10, 0);
    let second = async {
        pause(1).await;
        world.fails("", "another mirror is using").await;
    };
    join(world.follow_for(10, ""), second).await;
    world.exchange();
    world.fails("", "opposite direction").await;
    world.exchange();
    world.finish("").await;
    world.target.data().put("after the switch", 1);
    world.fails("", "opposite direction").await;
    world.exchange();
    let scanned = world.health.mirror().scanned;
    world.finish("").await;
    assert_eq!(world.health.mirror().scanned, scanned);
    assert!(world.target.items().contains_key("after the switch"));
}

#[tokio::test(start_paused = true)]
async fn mirror_catches_up_despite_expirations_but_not_during_an_outage() {
    let world = World::new(100, 0);
    let application = async {
        for number in 0..40 {
            pause(1).await;
            world.source.data().expire(&number.to_string());
        }
        assert!(world.health.mirror().is_caught_up);
        world.source.data().is_down = true;
        pause(20).await;
        world.source.data().is_down = false;
        pause(10).await;
        assert!(!world.health.mirror().is_caught_up);
        pause(15).await;
        assert!(world.health.mirror().is_caught_up);
    };
    join(world.follow_for(90, ""), application).await;
}

#[tokio::test(start_paused = true)]
async fn mirror_reads_a_disabled_stream_to_its_end() {
    let world = World::new(5, 0);
    world.follow_for(5, "").await;
    world.source.data().put("last", 1);
    world.source.data().close_shard();
    world.source.data().is_disabled = true;
    world.fails("", "stream is disabled").await;
    world.finish("--quiet-for 1h").await;
}

#[tokio::test(start_paused = true)]
async fn mirror_rejects_tables_that_it_could_damage() {
    World::new(5, 1).fails("", "the target has items").await;
    World::new(0, 1)
        .fails("--overwrite", "the source is empty")
        .await;
    World::new(5, 0)
        .fails("--since now", "the target is empty")
        .await;
    World::new(5, 9).finish("--overwrite").await;

    let world = World::new(5, 0);
    world.follow_for(5, "").await;
    world.source.data().id = "target".to_owned();
    world.fails("", "the same table").await;
    world.source.data().id = "recreated".to_owned();
    world.fails("", "use a new state file").await;
    world.source.data().id = "source".to_owned();
    let recreate = async {
        pause(3).await;
        world.target.data().id = "recreated".to_owned();
    };
    join(world.fails("", "was replaced"), recreate).await;
    std::fs::write(world.folder.path().join("state"), "notes").unwrap();
    world.fails("", "is not a state file").await;
}

#[tokio::test(start_paused = true)]
async fn mirror_names_a_rejected_item_and_continues_when_it_is_fixed() {
    let world = World::new(30, 0);
    world
        .source
        .data()
        .write("17", Some(json!({"S": "invalid"})));
    world
        .fails("", r#"rejected the item {"k":{"S":"17"}}"#)
        .await;
    world.source.data().put("17", 17);
    world.finish("").await;
}

#[tokio::test(start_paused = true)]
async fn compare_reports_and_repairs_only_lasting_differences() {
    let world = World::new(10, 10);
    for (name, value) in [
        ("1", 0),
        ("lagging", 1),
        ("missing", 1),
        ("hot", 0),
        ("expired", now_ms() / 1000 - 60),
    ] {
        world.source.data().put(name, value);
    }
    world.target.data().put("extra", 1);
    world.target.data().put("hot", 1);
    world.target.data().write("5", Some(json!({"N": "5.0"})));
    let writers = async {
        let began = Instant::now();
        for round in 1..40 {
            pause(1).await;
            world.source.data().put("hot", 2 * round);
            world.target.data().put("hot", 2 * round + 1);
            // The scan of the target takes the first ten seconds.
            if began.elapsed() >= Duration::from_secs(16) {
                world.target.data().put("lagging", 1);
            }
        }
    };
    let (outcome, ()) = join(world.compare(""), writers).await;
    let expected = [
        ("changing", "hot"),
        ("different", "1"),
        ("extra", "extra"),
        ("missing", "missing"),
    ];
    let lines = expected.map(|(word, name)| format!("{word} {}", json!({"k": {"S": name}})));
    assert_eq!(outcome.unwrap(), (3, lines.to_vec()));

    assert_eq!(world.compare("--repair --overwrite").await.unwrap().0, 0);
    assert_eq!(world.compare("").await.unwrap(), (0, Vec::new()));
    let error = World::new(0, 3).compare("--repair").await.unwrap_err();
    assert!(error.to_string().contains("the source is empty"));
}
