//! Tests that the Paxos messages of strong operations leave a node before its next disk sync, unless they depend on a write that is not
//! synced.
//!
//! A *frozen* node does not sync its disk. A node's *clock bound* is a stored upper limit for its clock, and must be synced above a ballot
//! before that ballot is sent. A *delegation* asks another region to execute a write for the proposer. A *reserved ballot* was promised
//! during the proposer's previous write, so that its next write can skip the prepare phase. A proposal *absorbs* an eventual write by
//! merging it into the proposed value.
//!
//! A *shard epoch* is the version of a shard's set of voters.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::effect::Note;
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, OpId, Row};
use hansa_consistency::message::Message;
use hansa_consistency::request::{Command, Level, Path, Request};
use hansa_consistency::version::ShardEpoch;

use crate::support::cluster::Cluster;
use crate::support::post::Pattern;

const A: NodeId = NodeId(0);
const B: NodeId = NodeId(1);
const C: NodeId = NodeId(2);

fn row(key: &str) -> Row {
    Row::new(KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap()
}

fn cluster_of(regions: u8, replicas: u16) -> Cluster {
    let mut cluster = Cluster::new(regions, replicas);
    cluster.sends_early = true;
    wait(&mut cluster, 3000);
    cluster
}

fn wait(cluster: &mut Cluster, ms: u64) {
    cluster.run_until(cluster.now + Duration::from_millis(ms));
}

fn ask(cluster: &mut Cluster, node: NodeId, command: Command, level: Level) -> OpId {
    let deadline = cluster.now + Duration::from_secs(5);
    cluster.ask(node, Request::new(command, level, deadline))
}

fn put(cluster: &mut Cluster, node: NodeId, key: &str, level: Level) -> OpId {
    let command = Command::Put(row(key), Bytes::from_static(b"value"));
    ask(cluster, node, command, level)
}

fn path(cluster: &Cluster, id: OpId) -> Option<Path> {
    let (_, result) = cluster.outcomes.get(&id)?;
    result.as_ref().unwrap().receipt.path
}

/// Freezes a node. The first write makes the node sync a new clock bound. The second write stays unsynced, so the node has a pending write
/// that is unrelated to the tested row.
fn freeze(cluster: &mut Cluster, node: NodeId) {
    put(cluster, node, "other", Level::Eventual);
    cluster.machines.get_mut(&node).unwrap().frozen = true;
    put(cluster, node, "other", Level::Eventual);
}

fn thaw(cluster: &mut Cluster, node: NodeId) {
    cluster.machines.get_mut(&node).unwrap().frozen = false;
    cluster.sync(node);
}

/// Holds all messages of one kind back, so that `post.held` shows whether any has left its node.
fn watch(cluster: &mut Cluster, kind: &str) {
    cluster.post.hold(Pattern {
        kinds: vec![kind.to_owned()],
        from: cluster.machines.keys().copied().collect(),
        to: cluster.machines.keys().copied().collect(),
    });
}

/// Starts a strong write at node A, whose syncs are suspended. Returns whether A sends its messages of this kind before it syncs.
fn leaves_before_sync(cluster: &mut Cluster, kind: &str, expected: usize) -> bool {
    watch(cluster, kind);
    put(cluster, A, "key", Level::Strong);
    let has_left = !cluster.post.held.is_empty();
    cluster.sync(A);
    assert_eq!(cluster.post.held.len(), expected, "`{kind}` messages");
    has_left
}

/// A cluster of five regions, in which node A is frozen and has a reserved ballot for the row.
fn cluster_with_reserved_ballot() -> Cluster {
    let mut cluster = cluster_of(5, 1);
    put(&mut cluster, A, "key", Level::Strong);
    wait(&mut cluster, 1000);
    freeze(&mut cluster, A);
    cluster
}

#[test]
fn a_proposal_waits_for_an_earlier_acceptance_of_its_row_to_sync() {
    let cluster = &mut cluster_with_reserved_ballot();
    // The other regions choose a value while A's own acceptance stays unsynced. The messages are held and then released, which delivers
    // them without latency, so that A's clock does not pass its synced bound.
    watch(cluster, "accept");
    put(cluster, A, "key", Level::Strong);
    cluster.post.release(cluster.now);
    watch(cluster, "accepted");
    wait(cluster, 1);
    cluster.post.release(cluster.now);
    wait(cluster, 1);
    assert!(!leaves_before_sync(cluster, "accept", 4));
}

#[test]
fn a_delegation_does_not_wait_for_promises_to_sync() {
    for replicas in [1, 3] {
        let cluster = &mut cluster_of(3, replicas);
        for node in 0..replicas {
            freeze(cluster, NodeId(node));
        }
        watch(cluster, "delegated");
        put(cluster, A, "key", Level::Strong);
        wait(cluster, 60);
        assert!(!cluster.post.held.is_empty(), "{replicas} replicas");
    }
}

#[test]
fn a_write_with_a_prepare_phase_waits_only_for_its_acceptances_and_its_log_entry_to_sync() {
    let cluster = &mut cluster_of(5, 1);
    for node in 0..5 {
        freeze(cluster, NodeId(node));
    }
    watch(cluster, "accept");
    let write = put(cluster, A, "key", Level::Strong);
    // The round trip to the nearest majority takes 76 ms.
    wait(cluster, 76);
    assert_eq!(cluster.post.held.len(), 4);

    cluster.post.release(cluster.now);
    watch(cluster, "accepted");
    wait(cluster, 10);
    assert!(cluster.post.held.is_empty());

    // Two other regions and the proposer are a quorum, but the proposer's own acceptance counts only after the first `sync(A)` below.
    cluster.post.release(cluster.now);
    thaw(cluster, NodeId(3));
    thaw(cluster, NodeId(4));
    wait(cluster, 40);
    cluster.sync(A);
    assert_eq!(path(cluster, write), None, "the log entry is not synced");
    cluster.sync(A);
    assert_eq!(path(cluster, write), Some(Path::Prepared));
}

#[test]
fn a_proposal_waits_for_the_eventual_write_that_it_absorbs_to_sync() {
    let cluster = &mut cluster_with_reserved_ballot();
    assert!(leaves_before_sync(cluster, "accept", 4));

    let cluster = &mut cluster_with_reserved_ballot();
    put(cluster, A, "key", Level::Eventual);
    assert!(!leaves_before_sync(cluster, "accept", 4));
}

#[test]
fn a_read_waits_only_for_writes_to_its_own_row() {
    let cluster = &mut cluster_of(3, 1);
    put(cluster, A, "key", Level::Strong);
    wait(cluster, 1000);
    for node in [A, B, C] {
        freeze(cluster, node);
    }
    let read = ask(cluster, A, Command::Get(row("key")), Level::Strong);
    let pending = ask(cluster, A, Command::Get(row("pending")), Level::Strong);
    put(cluster, B, "pending", Level::Eventual);
    wait(cluster, 90);
    assert_eq!(path(cluster, read), Some(Path::Proven));
    assert_eq!(path(cluster, pending), None);
}

#[test]
fn a_delegation_waits_for_a_new_shard_epoch_to_sync() {
    let cluster = &mut cluster_of(3, 1);
    freeze(cluster, A);
    let (shard, epoch) = (row("key").shard(), ShardEpoch { n: 1, proposer: 0 });
    cluster.feed(A, Event::AdoptEpoch { shard, epoch });
    assert!(!leaves_before_sync(cluster, "delegate", 1));
}

#[test]
fn a_promise_still_holds_after_a_crash_loses_its_unsynced_record() {
    let cluster = &mut cluster_of(3, 1);
    freeze(cluster, A);
    watch(cluster, "delegate");
    put(cluster, A, "key", Level::Strong);
    let Message::Delegate(sent) = cluster.post.held[0].envelope.message.clone() else {
        panic!("only delegations are held");
    };
    cluster.crash(A);
    cluster.start(A);
    let machine = &cluster.machines[&A];
    let replica = machine.replica.as_ref().unwrap();
    assert!(replica.promised(&row("key"), &machine.disk).unwrap() > sent.ballot);
}

#[test]
fn a_restarted_acceptor_does_not_cause_a_reserved_ballot_to_be_rejected() {
    let cluster = &mut cluster_of(5, 1);
    put(cluster, A, "key", Level::Strong);
    wait(cluster, 1000);
    cluster.crash(NodeId(3));
    cluster.start(NodeId(3));
    wait(cluster, 3000);
    let write = put(cluster, A, "key", Level::Strong);
    wait(cluster, 152);
    assert_eq!(path(cluster, write), Some(Path::Prepared));
    assert!(!cluster.notes.contains_key(&Note::Nacked));
}
