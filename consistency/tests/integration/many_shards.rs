//! Tests with many shards. Some stored records and digests cover a *group* of 16 shards, and the tests check them. The tests also check the
//! deletion of a node's shards, which takes many steps. Every store must end up complete and free of stray records.

use std::ops::ControlFlow;

use hansa_consistency::key::NodeId;
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader};
use hansa_consistency::replica::BatchSizes;

use crate::support::Play;

/// Four full groups of 16 shards, and one more shard.
const SHARDS: u16 = 65;
/// The node `c1`, which deletes its shards when its region stops storing the keyspace `registers`.
const LEAVER: NodeId = NodeId(4);

/// A cluster of the nodes `a1`, `b1` and `c1`, with two strong writes in every shard of `registers`.
fn written_cluster(rules: Rules) -> Play {
    let mut play = Play::with_rules(rules);
    play.run("cluster nodes=2");
    play.run(&format!("found a1,b1,c1 shards={SHARDS} keyspaces=2"));
    for shard in 0..SHARDS {
        for key in ["k", "l"] {
            play.run(&format!("a1 put registers.{shard}/{key} v level=strong &w"));
        }
    }
    play.run("tick 1s");
    play
}

/// The inconsistencies that `Replica::audit` finds in the stores of all running nodes.
fn audits(play: &Play) -> Vec<String> {
    let machines = play.cluster.machines.values();
    let audits = machines.filter_map(|it| Some(it.replica.as_ref()?.audit(&it.disk).unwrap()));
    audits.flatten().collect()
}

/// The number of rows, acceptor records and log entries that `c1` stores for the keyspace `registers`.
fn records_at_leaver(play: &Play) -> usize {
    let (disk, mut count) = (&play.cluster.machines[&LEAVER].disk, 0);
    for family in [Family::Data, Family::Slot, Family::Log] {
        let mut visit = |_: &[u8], _| {
            count += 1;
            ControlFlow::Continue(())
        };
        disk.scan(family, &[0, 0], Some(&[0, 1]), &mut visit)
            .unwrap();
    }
    count
}

/// Removes the keyspace `registers` from region c. Node `c1` deletes one record per step, and crashes after `steps` steps. Returns the
/// number of its records at the crash and at the end.
fn interrupt_deletion(rules: Rules, steps: u64) -> (usize, usize) {
    let mut play = written_cluster(rules);
    let batches = BatchSizes {
        shard_deletion_records: 1,
        ..BatchSizes::default()
    };
    play.cluster.resize(LEAVER, batches);
    play.run("move a1 a1,b1,c1 homes=2");
    assert_eq!(play.run("until c1 moved"), "");
    assert_eq!(play.run("until c1 none"), "");
    play.run(&format!("tick {}ms", 50 * steps));
    play.run("crash c1");
    let at_crash = records_at_leaver(&play);
    play.run("start c1");
    play.run("tick 3s");
    (at_crash, records_at_leaver(&play))
}

#[test]
fn shard_group_records_and_digests_stay_correct_across_a_restart_and_rebalancing() {
    let mut play = written_cluster(Rules::default());
    assert_eq!(audits(&play), [""; 0]);
    for command in [
        "crash b1",
        "start b1",
        "tick 3s",
        "move a1 a1,a2,b1,c1",
        "tick 1s",
        "join a2",
    ] {
        play.run(command);
        assert_eq!(audits(&play), [""; 0], "{command}");
    }
    for stage in ["joint", "moved", "none"] {
        assert_eq!(play.run(&format!("until a1 {stage}")), "");
        assert_eq!(audits(&play), [""; 0], "{stage}");
    }
}

#[test]
fn shard_deletion_resumes_after_a_crash() {
    for steps in [1, 4, 15] {
        let (at_crash, at_end) = interrupt_deletion(Rules::default(), steps);
        assert!(at_crash > 0, "the deletion ended within {steps} steps");
        assert_eq!(at_end, 0, "after {steps} steps");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn mutants_of_shard_deletion_and_shard_groups_are_detected() {
    use hansa_consistency::mutants::Mutant;
    for mutant in [Mutant::DeletionNotResumed, Mutant::DeletionEndsAfterBatch] {
        let (_, at_end) = interrupt_deletion(Rules::without(mutant), 15);
        assert!(at_end > 0, "{mutant:?}");
    }
    for mutant in [Mutant::GroupOmitsLastShard, Mutant::GroupDigestOfOneShard] {
        let play = written_cluster(Rules::without(mutant));
        assert!(!audits(&play).is_empty(), "{mutant:?}");
    }
}
