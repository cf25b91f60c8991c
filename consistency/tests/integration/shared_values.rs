//! Counts the copies of a large strong value that cross between three regions.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::message::{Message, ValueVisitor};
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::request::Command;

use crate::support::Play;
use crate::support::one_row::{
    A, BYTES, NODES, assert_value_everywhere, cluster, finish, row, run, start, value, wait,
};

/// The time after which no node has a value in its cache.
const COLD: Duration = Duration::from_secs(30);

#[derive(PartialEq, Debug, Default)]
struct Cost {
    copies: usize,
    returned: usize,
}

impl ValueVisitor for Cost {
    fn wants(&self, _: u32, bytes: usize) -> bool {
        bytes >= BYTES
    }

    fn visit(&mut self, _: u32, _: &Row, _: &Bytes) -> Option<Bytes> {
        self.copies += 1;
        None
    }
}

const fn copies(copies: usize) -> Cost {
    Cost {
        copies,
        returned: 0,
    }
}

/// The values that the nodes send during an action and the next second. A pull would add to them.
fn cost(play: &mut Play, action: impl FnOnce(&mut Play)) -> Cost {
    play.cluster.post.recorded = Some(Vec::new());
    action(play);
    wait(play, Duration::from_secs(1));
    let mut cost = Cost::default();
    for mut mail in play.cluster.post.recorded.take().unwrap() {
        match &mut mail.envelope.message {
            Message::Returned(_) => cost.returned += 1,
            Message::Entries { runs, .. } => {
                let entries = runs.iter().flat_map(|it| &it.entries);
                cost.copies += entries.filter(|it| it.len() >= BYTES).count();
            }
            message => message.visit_values(&mut cost),
        }
    }
    cost
}

#[test]
fn shared_values_put_sends_one_copy_to_each_other_region_in_one_round_trip() {
    let mut play = cluster();
    for (number, pause) in [Duration::ZERO, Duration::ZERO, COLD]
        .into_iter()
        .enumerate()
    {
        wait(&mut play, pause);
        let put = |play: &mut Play| {
            let reply = run(play, A, Command::Put(row(), value(number as u8)));
            assert_eq!(reply.receipt.wan_round_trips, 1);
        };
        assert_eq!(cost(&mut play, put), copies(2), "put {number}");
        assert_value_everywhere(&mut play, &value(number as u8));
    }
}

#[test]
fn shared_values_puts_in_quick_succession_send_two_copies_each() {
    let mut play = cluster();
    let puts = |play: &mut Play| {
        let ids = Vec::from_iter((0..20).map(|it| {
            wait(play, Duration::from_millis(30));
            start(play, A, Command::Put(row(), value(it)))
        }));
        ids.into_iter().for_each(|it| _ = finish(play, it));
    };
    let cost = cost(&mut play, puts);
    assert!(cost.copies <= 40 && cost.returned == 0, "{cost:?}");
    assert_value_everywhere(&mut play, &value(19));
}

#[test]
fn shared_values_get_and_touch_of_an_unchanged_row_send_no_copy() {
    let mut play = cluster();
    // One voter keeps the first value in its slot.
    for (number, node) in [(1, NODES[2]), (2, A)] {
        run(&mut play, node, Command::Put(row(), value(number)));
    }
    for node in NODES {
        wait(&mut play, COLD);
        let get = |play: &mut Play| _ = run(play, node, Command::Get(row()));
        assert_eq!(cost(&mut play, get), copies(0), "{node:?}");
    }
    wait(&mut play, COLD);
    let touch = |play: &mut Play| _ = run(play, A, Command::Touch(row()));
    assert_eq!(cost(&mut play, touch), copies(0));
    assert_value_everywhere(&mut play, &value(2));
}

#[test]
fn shared_values_transaction_sends_one_copy_to_each_other_region() {
    let mut play = cluster();
    for letter in ["a", "b"] {
        wait(&mut play, COLD);
        let line = format!("a transact : put registers/k {}", letter.repeat(BYTES));
        assert_eq!(cost(&mut play, |it| _ = it.run(&line)), copies(2));
        assert_value_everywhere(&mut play, &letter.repeat(BYTES).into());
    }
}

#[test]
fn shared_values_contended_transactions_of_all_regions_return_no_message() {
    let mut play = cluster();
    let transactions = |play: &mut Play| {
        for number in 0..36 {
            let [x, y] = ["x", "y"].map(|it| format!("{it}{number:03}").repeat(BYTES / 4));
            let node = ["a", "b", "c"][number % 3];
            play.run(&format!(
                "{node} transact : put registers/x {x} : put registers/y {y} within=50s &t{number}"
            ));
            wait(play, Duration::from_millis(150));
        }
        wait(play, Duration::from_secs(20));
    };
    let cost = cost(&mut play, transactions);
    assert!(cost.returned == 0 && cost.copies <= 4 * 2 * 36, "{cost:?}");
}

#[test]
fn shared_values_writes_succeed_and_stop_omitting_if_a_peer_keeps_no_values() {
    let mut play = cluster();
    let mut sizes = BatchSizes::default();
    sizes.caps.kept_value_bytes = 1;
    play.cluster.resize(A, sizes);
    let puts = |play: &mut Play| {
        for round in 0..30 {
            let row = |it: u8| Row::new(KeyspaceId(0), 1, &[round, it], b"", None).unwrap();
            let ids = [0, 1, 2, 3].map(|it| start(play, A, Command::Put(row(it), value(it))));
            ids.into_iter().for_each(|it| _ = finish(play, it));
        }
    };
    let returned = cost(&mut play, puts).returned;
    assert!((1..8).contains(&returned), "{returned}");
}

#[test]
fn shared_values_large_row_is_replaced_in_one_round_trip_from_every_region() {
    let mut play = cluster();
    for (number, node) in NODES.into_iter().cycle().take(6).enumerate() {
        let put = Command::Put(row(), vec![number as u8; 200_000].into());
        assert_eq!(run(&mut play, node, put).receipt.wan_round_trips, 1);
        wait(&mut play, Duration::from_secs(1));
    }
}
