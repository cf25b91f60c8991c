//! Tests of the decisions after a restore. The simulator's focus `sites` checks the same rules under random faults.

use super::*;
use crate::sites::{EarlierRestore, id_after_restore};

fn created(id: u64) -> HubKeyspace {
    HubKeyspace {
        id,
        origin: KeyspaceOrigin::Created,
        ..HubKeyspace::default()
    }
}

fn restored(id: u64, predecessor: &str, to_ms: u64, finished_ms: u64) -> HubKeyspace {
    HubKeyspace {
        id,
        origin: KeyspaceOrigin::Restored,
        predecessor: predecessor.to_owned(),
        restored_to_ms: to_ms,
        finished_ms,
        ..HubKeyspace::default()
    }
}

fn at<'a>(cluster: &'a str, keyspace: Option<&'a HubKeyspace>) -> Observed<'a> {
    Observed {
        cluster,
        keyspace,
        now_ms: 1000,
        rules: Rules::default(),
    }
}

/// A lineage, and the acknowledgments of its pages.
#[derive(Clone)]
struct Lane(Lineage, Vec<Vec<Ack>>);

impl Lane {
    /// A lane whose three pages were applied at 10, 20 and 30 by keyspace 1 of cluster `a`.
    fn new() -> Lane {
        let mut lane = Lane(Lineage::default(), Vec::new());
        assert_eq!(lane.0.step(at("a", Some(&created(1)))), Step::Begin);
        lane.0.begin(at("a", Some(&created(1))), false);
        for ms in [10, 20, 30] {
            let mut acks = Vec::new();
            lane.0.acknowledge(&mut acks, ms);
            lane.0.keep(100);
            lane.1.push(acks);
        }
        lane
    }

    /// Follows a restore, and returns the numbers of the pages that it sends again.
    fn follow(&mut self, cluster: &str, keyspace: &HubKeyspace) -> Vec<u64> {
        let hub = at(cluster, Some(keyspace));
        let Step::Restore(restored) = self.0.step(hub) else {
            panic!("{:?}", self.0.step(hub));
        };
        let mut kept = self.0.first..self.0.next;
        let from = kept.find(|it| !restored.has(*it, &self.1[*it as usize]));
        self.0
            .restore(hub, &restored, from.unwrap_or(self.0.next), "noon");
        assert_eq!(self.0.step(hub), Step::Continue);
        let mut sent = Vec::new();
        while let Some(number) = self.0.first_lacking() {
            let ms = keyspace.finished_ms + number;
            self.0.acknowledge(&mut self.1[number as usize], ms);
            self.0.advance();
            sent.push(number);
        }
        sent
    }
}

#[test]
fn lineage_resends_only_the_pages_that_were_applied_since_the_restored_time() {
    for (to_ms, expected) in [
        (5, vec![0, 1, 2]),
        (20, vec![1, 2]),
        (21, vec![2]),
        (31, vec![]),
    ] {
        let mut lane = Lane::new();
        assert_eq!(lane.follow("b", &restored(2, "a", to_ms, 100)), expected);
        assert_eq!(lane.0.notice(), "");
    }
}

#[test]
fn lineage_follows_a_second_restore_from_either_keyspace() {
    let mut lane = Lane::new();
    assert_eq!(lane.follow("b", &restored(2, "a", 15, 100)), [1, 2]);
    assert_eq!(lane.clone().follow("c", &restored(3, "a", 25, 200)), [2]);
    assert_eq!(lane.clone().follow("c", &restored(3, "b", 102, 200)), [2]);
    assert_eq!(lane.follow("c", &restored(3, "b", 100, 200)), [1, 2]);

    // Within one cluster, the time does not always identify the keyspace.
    let mut lane = Lane::new();
    assert_eq!(lane.follow("a", &restored(2, "a", 15, 100)), [1, 2]);
    assert_eq!(lane.clone().follow("a", &restored(3, "a", 90, 200)), [1, 2]);
    assert!(lane.follow("a", &restored(3, "a", 150, 200)).is_empty());
}

#[test]
fn lineage_follows_another_restore_with_the_same_cluster_id_and_keyspace_number() {
    let id = |restore| id_after_restore(2, restore);
    let mut lane = Lane::new();
    assert_eq!(lane.follow("b", &restored(id(7), "a", 15, 100)), [1, 2]);
    assert_eq!(lane.0.step(at("b", Some(&created(id(0))))), Step::Wait);
    assert_eq!(lane.follow("b", &restored(id(8), "a", 25, 200)), [2]);
    assert!(lane.follow("c", &restored(3, "b", 250, 300)).is_empty());
    assert_eq!(lane.0.notice(), "");
}

/// The restore of a backup of keyspace 2, which was itself restored from the keyspace `name` of cluster `a`.
fn second_restore(predecessor: &str, name: &str) -> HubKeyspace {
    let first = EarlierRestore {
        cluster: "a".to_owned(),
        keyspace: name.to_owned(),
        to_ms: 15,
        finished_ms: 100,
    };
    HubKeyspace {
        earlier: vec![first],
        ..restored(3, predecessor, 150, 200)
    }
}

#[test]
fn lineage_resends_what_a_missed_restore_has_lost() {
    for (first, second) in [("a", "a"), ("a", "c"), ("b", "b"), ("b", "c")] {
        let (mut lane, keyspace) = (Lane::new(), second_restore(first, "orders"));
        let mut offline = lane.clone();
        assert_eq!(offline.follow(second, &keyspace), [1, 2]);
        assert_eq!(offline.0.notice(), "");

        assert_eq!(lane.follow(first, &restored(2, "a", 15, 100)), [1, 2]);
        assert!(lane.follow(second, &keyspace).is_empty());
    }
}

#[test]
fn lineage_resends_everything_and_warns_after_a_restore_of_an_unknown_keyspace() {
    for keyspace in [restored(3, "b", 150, 200), second_restore("a", "")] {
        let mut lane = Lane::new();
        assert_eq!(lane.follow("c", &keyspace), [0, 1, 2]);
        assert!(lane.0.notice().contains("may have returned"));
    }
}

#[test]
fn lineage_warns_only_if_the_hub_lacks_a_discarded_page() {
    let limit = |now_ms| Retention {
        now_ms,
        keep_ms: 50,
        bytes: 1000,
    };
    let mut lane = Lane::new();
    assert!(!lane.0.is_over(limit(65)) && lane.0.is_over(limit(65 + OVERDUE_MS)));
    assert!(lane.0.discard_first(100, &lane.1[0], limit(65)));
    assert!(!lane.0.discard_first(100, &lane.1[1], limit(65)));
    for (to_ms, warns) in [(11, false), (10, true)] {
        let mut lane = lane.clone();
        assert_eq!(lane.follow("b", &restored(2, "a", to_ms, 100)), [1, 2]);
        lane.0.expire_warning(limit(1049));
        assert_eq!(lane.0.notice().contains("no longer keeps"), warns);
        lane.0.expire_warning(limit(1050));
        assert_eq!(lane.0.notice(), "");
    }
}

#[test]
fn lineage_waits_for_a_replaced_keyspace_until_it_is_restored_or_resumed() {
    let mut lane = Lane::new();
    for cluster in ["a", "b"] {
        assert_eq!(lane.0.step(at(cluster, Some(&created(2)))), Step::Wait);
    }
    let resumed = HubKeyspace {
        origin: KeyspaceOrigin::Resumed,
        ..created(2)
    };
    let hub = at("b", Some(&resumed));
    assert_eq!(lane.0.step(hub), Step::Resume);
    lane.0.resume(hub);
    assert_eq!(lane.0.step(hub), Step::Continue);
    assert_eq!(lane.0.notice(), "");
    assert_eq!(lane.follow("b", &restored(2, "a", 25, 100)), [2]);
}

#[test]
fn lineage_continues_after_a_purge_without_a_loss_and_still_follows_a_restore() {
    let replacing = |known| HubKeyspace {
        replaces: vec![known],
        ..created(3)
    };
    let (mut lane, keyspace) = (Lane::new(), replacing(1));
    assert_eq!(lane.0.step(at("a", Some(&replacing(2)))), Step::Wait);
    let hub = at("a", Some(&keyspace));
    assert_eq!(lane.0.step(hub), Step::Resume);
    lane.0.resume(hub);
    assert_eq!(lane.0.step(hub), Step::Continue);
    assert_eq!(lane.0.first_lacking(), None);
    // The first backup is of the new keyspace, and the second of the purged one.
    let of_new = restored(4, "a", 1500, 2000);
    assert!(lane.clone().follow("b", &of_new).is_empty());
    assert_eq!(lane.follow("a", &restored(3, "a", 15, 2000)), [1, 2]);
}

#[test]
fn lineage_continues_with_hubs_and_lanes_of_the_previous_version() {
    let mut lane = Lane(Lineage::default(), Vec::new());
    lane.0.begin(at("a", None), true);
    assert_eq!(lane.0.step(at("a", None)), Step::Continue);
    assert_eq!(lane.0.step(at("a", Some(&created(1)))), Step::Identify);
    assert_eq!(lane.0.step(at("b", Some(&created(2)))), Step::Wait);

    let mut unrecorded = lane.0.clone();
    assert_eq!(unrecorded.step(at("b", None)), Step::Resume);
    unrecorded.resume(at("b", None));
    assert!(unrecorded.notice().contains("does not record restores"));

    assert!(lane.follow("b", &restored(2, "a", 500, 2000)).is_empty());
    assert!(lane.0.notice().contains("no longer keeps"));
}

/// Keyspace `former_id` after a backup of `predecessor` was merged into it.
fn merged(former_id: u64, predecessor: &str) -> HubKeyspace {
    HubKeyspace {
        former_id,
        ..restored(9, predecessor, 15, 100)
    }
}

#[test]
fn lineage_continues_after_a_merge_and_still_follows_a_later_restore() {
    // The second backup is of a copy of this keyspace, and the third of a keyspace with another name.
    let of_copy = HubKeyspace {
        former_id: 1,
        ..second_restore("copy", "orders")
    };
    for keyspace in [merged(1, "branch"), of_copy, merged(1, "")] {
        let (mut lane, hub) = (Lane::new(), at("a", Some(&keyspace)));
        assert_eq!(lane.0.step(hub), Step::Identify);
        lane.0.identify(hub);
        assert_eq!(lane.0.step(hub), Step::Continue);
        assert_eq!(
            (lane.0.first_lacking(), lane.0.notice()),
            (None, String::new())
        );

        let merge = EarlierRestore {
            cluster: keyspace.predecessor.clone(),
            keyspace: "orders".to_owned(),
            to_ms: keyspace.restored_to_ms,
            finished_ms: keyspace.finished_ms,
        };
        let later = HubKeyspace {
            earlier: vec![merge],
            ..restored(4, "a", 250, 300)
        };
        assert!(lane.follow("b", &later).is_empty());
    }
}

#[test]
fn lineage_that_has_resumed_resends_only_for_a_backup_of_its_earlier_keyspace() {
    let mut lane = Lane::new();
    // The new hub could not record restores at first.
    lane.0.resume(at("b", None));
    lane.0.identify(at("b", Some(&created(2))));
    let unrelated = merged(2, "branch");
    assert_eq!(lane.0.step(at("b", Some(&unrelated))), Step::Identify);
    assert_eq!(lane.clone().follow("b", &merged(2, "")), [0, 1, 2]);
    assert_eq!(lane.follow("b", &merged(2, "a")), [1, 2]);
}
