//! The choice of the node that runs a transaction, given the status of real replicas. Node 0 ranks first, and node 2 last.

use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::record::RequestId;
use hansa_consistency::replica::{Owners, Status};
use hansa_consistency::transaction::{Call, KeptClaims, LostTurns, Target};

use crate::support::cluster::Cluster;
use crate::support::one_row::{NODES, row};

const NOW: Duration = Duration::from_secs(100);

const fn after(ms: u64) -> Duration {
    NOW.saturating_add(Duration::from_millis(ms))
}

/// The status of a node, and a call of that node that writes `row`.
fn at(node: NodeId, row: Row) -> (Status, Call) {
    let mut cluster = Cluster::new(3, 1);
    cluster.run_until(cluster.now + Duration::from_secs(5));
    let replica = cluster.machines[&node].replica.as_ref().unwrap();
    let status = replica.status(cluster.now_at(node));
    let target = Target {
        row,
        reads: true,
        reads_expiry: false,
        writes: true,
    };
    let mut call = Call::new(vec![target], after(8000));
    call.request_id = Some(RequestId {
        session: 1,
        seq: 1,
        issued: Hlc(1),
    });
    call.describe(&cluster.topology);
    call.measure_link(&status);
    (status, call)
}

fn lose_turns(owners: &mut Owners, winners: &[NodeId], status: &Status, now: Duration) {
    let lost = LostTurns {
        rows: [row()].into(),
        winners: winners.iter().copied().collect(),
    };
    owners.note_lost_turns(&lost, status, now);
}

#[test]
fn owners_are_the_best_of_all_winners_until_a_reply_ends_the_hint() {
    let ((status, call), mut owners) = (at(NODES[2], row()), Owners::default());
    for winners in [&NODES[..2], &NODES[1..]] {
        lose_turns(&mut owners, winners, &status, NOW);
        let chosen = owners.choose(&call, &status, false, NOW);
        assert_eq!(chosen.map(|it| it.to), Some(NODES[0]));
    }
    owners.note_reply(&row(), None, NOW);
    assert_eq!(owners.choose(&call, &status, false, NOW), None);
}

#[test]
fn owners_get_calls_only_from_nodes_that_rank_after_them_and_only_for_three_seconds() {
    for (node, winner, expected) in [
        (2, 0, true),
        (2, 1, true),
        (1, 0, true),
        (0, 1, false),
        (1, 2, false),
    ] {
        let ((status, call), mut owners) = (at(NODES[node], row()), Owners::default());
        assert_eq!(owners.choose(&call, &status, false, NOW), None);
        lose_turns(&mut owners, &[NODES[winner]], &status, NOW);
        let chosen = |now| owners.choose(&call, &status, false, now).map(|it| it.to);
        assert_eq!(chosen(after(2900)), expected.then_some(NODES[winner]));
        assert_eq!(chosen(after(3000)), None);
        assert_eq!(
            [2900, 3000].map(|it| owners.is_idle(after(it))),
            [!expected, true]
        );
    }
}

#[test]
fn owners_get_no_call_that_must_stay_or_cannot_be_repeated() {
    let changes: [fn(&mut Call); 5] = [
        |it| it.request_id = None,
        |it| it.is_restricted = true,
        |it| it.kept_claims = Some(KeptClaims::default()),
        |it| it.deadline = after(700),
        |it| it.quorums = [[1, 2].map(hansa_consistency::key::RegionId).into()].into(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let ((status, mut call), mut owners) = (at(NODES[1], row()), Owners::default());
        lose_turns(&mut owners, &NODES[..1], &status, NOW);
        change(&mut call);
        assert_eq!(owners.choose(&call, &status, false, NOW), None, "{number}");
    }
}

#[test]
fn owners_of_a_node_with_a_slow_disk_are_its_nearest_peers_that_have_not_failed() {
    let ((status, call), mut owners) = (at(NODES[0], row()), Owners::default());
    let chosen = |owners: &Owners, now| owners.choose(&call, &status, true, now).map(|it| it.to);
    for expected in [NODES[1], NODES[2]] {
        assert_eq!(chosen(&owners, NOW), Some(expected));
        owners.note_failure(expected, NOW);
    }
    assert_eq!(chosen(&owners, after(1999)), None);
    assert_eq!(chosen(&owners, after(2000)), Some(NODES[1]));
}

#[test]
fn owners_keep_a_row_only_while_several_nodes_use_it() {
    let ((status, call), mut owners) = (at(NODES[1], row()), Owners::default());
    let (me, other) = (NODES[1], NODES[2]);
    let forwarded =
        |owners: &mut Owners, ms| owners.note_forwarded_call(&row(), other, &status, after(ms));
    assert_eq!(
        [0, 900, 1000, 3000].map(|it| forwarded(&mut owners, it)),
        [Some(me), Some(me), None, None]
    );
    owners.note_local_call(&call, me);
    assert_eq!(
        [3100, 4100].map(|it| forwarded(&mut owners, it)),
        [Some(me), None]
    );
    // An owner that has lost a turn itself names the better owner.
    lose_turns(&mut owners, &NODES[..1], &status, after(4100));
    assert_eq!(forwarded(&mut owners, 4200), Some(NODES[0]));
}
