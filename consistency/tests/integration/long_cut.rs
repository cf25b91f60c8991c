//! A region is isolated for up to three days of virtual time. The data that each side retains for the other stays bounded.

use crate::support::{Play, is_full_size};

const HOURS: u32 = 72;
/// Unless the test has its full size, the isolation ends after this many rejected writes, which is four hours with a full log.
const ENOUGH_REJECTIONS: usize = 32;
/// The size limit of the logs, in bytes.
const LOG_BYTES: usize = 6000;
/// An upper bound on the bytes written in one hour, and on the size of all rows and tombstones.
const ROWS_BYTES: usize = 6000;

/// The stored bytes of a node's log entries, and of all its other records.
fn stored(play: &mut Play, node: &str) -> [usize; 2] {
    let said = play.run(&format!("stored {node}"));
    let numbers = said.split(' ').map(|it| it.split_once('=').unwrap().1);
    let numbers: Vec<usize> = numbers.map(|it| it.parse().unwrap()).collect();
    numbers.try_into().unwrap()
}

#[test]
fn disks_stay_small_while_a_region_is_away_for_a_long_time() {
    let mut play = Play::new();
    play.run(&format!("cluster bytes={LOG_BYTES}"));
    play.run("isolate c");
    assert!(
        play.run("c put registers/alone first")
            .starts_with("written")
    );
    let (mut refused, mut last_hour) = (0, 0);
    for hour in 0..HOURS {
        if refused >= ENOUGH_REJECTIONS && !is_full_size() {
            break;
        }
        last_hour = hour;
        for row in 0..8 {
            let value = format!("{hour}-{row}");
            let written = play.run(&format!("a put registers/{row} {value}"));
            assert!(written.starts_with("written"), "{written}");
            play.run(&format!("b add sets/cart {}", hour % 8));
            play.run(&format!("a remove sets/cart {}", (hour + 4) % 8));
            let alone = play.run(&format!("c put registers/c{row} {value}"));
            refused += usize::from(alone.contains("BACKLOG_FULL"));
        }
        play.run("tick 3600s");
        for node in ["a", "b", "c"] {
            let [entries, rest] = stored(&mut play, node);
            assert!(
                entries < LOG_BYTES + ROWS_BYTES,
                "{node}, {hour}: {entries}"
            );
            assert!(rest < 4 * ROWS_BYTES, "{node}, {hour}: {rest}");
        }
    }
    assert!(refused > 0, "c would have kept its writes for ever");
    play.run("heal");
    play.run("tick 90s");
    for node in ["a", "b", "c"] {
        let first = play.run(&format!("{node} get registers/alone"));
        assert!(first.starts_with("value first"), "{node}: {first}");
        let last = play.run(&format!("{node} get registers/7"));
        let expected = format!("value {last_hour}-7");
        assert!(last.starts_with(&expected), "{node}: {last}");
    }
    assert_eq!(play.run("digests"), "equal");
}
