//! Counts the copies of a large strong value on each disk, and checks that a vote survives every change of its row.

use std::ops::ControlFlow;
use std::time::Duration;

use hansa_consistency::key::NodeId;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::replica::{BatchSizes, Standing};
use hansa_consistency::request::{Command, Level, Request};

use crate::support::Play;
use crate::support::one_row::{
    A, BYTES, NODES, assert_value_everywhere, cluster, finish, row, run, value, wait,
};

/// The number of values in the votes of all nodes.
fn voted_copies(play: &Play) -> usize {
    let mut copies = 0;
    for machine in play.cluster.machines.values() {
        let scanned = machine.disk.scan(Family::Slot, &[], None, &mut |_, it| {
            copies += it.len() / BYTES;
            ControlFlow::Continue(())
        });
        scanned.unwrap();
    }
    copies
}

fn put(play: &mut Play, node: NodeId, level: Level, number: u8) {
    let deadline = play.cluster.now + Duration::from_secs(5);
    let request = Request::new(Command::Put(row(), value(number)), level, deadline);
    let id = play.cluster.ask(node, request);
    finish(play, id);
    wait(play, Duration::from_secs(1));
}

fn restart(play: &mut Play, node: NodeId) {
    play.cluster.crash(node);
    play.cluster.start(node);
    wait(play, Duration::from_secs(5));
}

fn assert_all_vote(play: &Play) {
    for (node, machine) in &play.cluster.machines {
        let status = machine
            .replica
            .as_ref()
            .unwrap()
            .status(play.cluster.now_at(*node));
        assert_eq!(status.standing, Standing::Voting, "{node:?}");
    }
}

#[test]
fn votes_in_rows_keep_no_value_whichever_region_writes() {
    let mut play = cluster();
    for (number, node) in (0..6).zip(NODES.into_iter().cycle()) {
        put(&mut play, node, Level::Strong, number);
        assert_eq!(voted_copies(&play), 0, "after put {number}");
    }
    assert_value_everywhere(&mut play, &value(5));
    play.run(&format!(
        "a transact : put registers/k {}",
        "t".repeat(BYTES)
    ));
    wait(&mut play, Duration::from_secs(2));
    assert_eq!(voted_copies(&play), 0, "after a transaction");
}

#[test]
fn votes_in_rows_get_their_value_back_when_an_eventual_write_changes_the_row() {
    let mut play = cluster();
    put(&mut play, A, Level::Strong, 1);
    put(&mut play, NODES[2], Level::Eventual, 2);
    assert_eq!(voted_copies(&play), 2);
    // A strong read absorbs the eventual write.
    assert_value_everywhere(&mut play, &value(2));
    assert_all_vote(&play);
}

#[test]
fn votes_in_rows_survive_a_damaged_or_missing_row() {
    for is_missing in [false, true] {
        let mut play = cluster();
        put(&mut play, A, Level::Strong, 1);
        let (disk, key) = (&mut play.cluster.machines.get_mut(&A).unwrap().disk, row());
        match is_missing {
            true => disk.alter_data(key.as_bytes().clone(), None),
            false => disk.damage_data(key.as_bytes().clone()),
        }
        run(&mut play, NODES[1], Command::Get(row()));
        wait(&mut play, Duration::from_secs(5));
        assert_all_vote(&play);
        assert_value_everywhere(&mut play, &value(1));
    }
}

#[test]
fn votes_in_rows_are_copied_to_a_node_that_has_lost_its_disk() {
    let mut play = cluster();
    put(&mut play, A, Level::Strong, 1);
    play.cluster.crash(A);
    play.cluster.wipe_disk(A);
    play.cluster.start(A);
    wait(&mut play, Duration::from_secs(30));
    assert_all_vote(&play);
    assert_eq!(voted_copies(&play), 0);
    assert_value_everywhere(&mut play, &value(1));
}

#[test]
fn votes_in_rows_replace_older_whole_votes_after_a_restart() {
    let mut play = cluster();
    let mut sizes = BatchSizes::default();
    sizes.caps.least_referenced_bytes = usize::MAX;
    NODES.iter().for_each(|it| play.cluster.resize(*it, sizes));
    put(&mut play, A, Level::Strong, 1);
    assert_eq!(voted_copies(&play), 2);
    NODES.iter().for_each(|it| restart(&mut play, *it));
    assert_eq!(voted_copies(&play), 0);
    assert_value_everywhere(&mut play, &value(1));
}

#[test]
fn votes_in_rows_let_an_only_voter_continue_after_it_has_given_up_a_row() {
    let mut play = Play::new();
    play.run("cluster regions=1 keyspaces=1");
    put(&mut play, A, Level::Strong, 1);
    let disk = &mut play.cluster.machines.get_mut(&A).unwrap().disk;
    disk.alter_data(row().as_bytes().clone(), None);
    restart(&mut play, A);
    run(&mut play, A, Command::Get(row()));
    put(&mut play, A, Level::Strong, 2);
    assert_all_vote(&play);
    assert_eq!(voted_copies(&play), 0);
}
