//! Tests of the commit threads with a slow store, each of whose syncs ends only when the test says so.

use std::sync::mpsc;

use hansa_test_support::wait_until;

use super::groups::{numbered_group, shared};
use super::*;
use crate::driver::group::CommitGroup;
use crate::limits::{OVERLAP_EVENTS_MAX, SYNCS_IN_FLIGHT_MAX};
use crate::mutant::{DiskMutant, holds_unless};

const PATIENCE: Duration = Duration::from_secs(60);

/// Reports the end of each sync.
struct Probe {
    store_syncs: mpsc::Sender<()>,
    file_syncs: mpsc::Sender<()>,
}

impl Observer for Probe {
    fn note(&self, _note: Note) {}

    fn group(&self, _group: &GroupStats) {
        let _ = self.store_syncs.send(());
    }

    fn sequence_synced(&self, _took: Duration) {
        let _ = self.file_syncs.send(());
    }

    fn condition(&self, _condition: &Condition) {}
}

struct SlowDisk {
    fixture: Fixture,
    progress: Arc<GroupProgress>,
    begun: mpsc::Receiver<HeldSync>,
    store_syncs: mpsc::Receiver<()>,
    file_syncs: mpsc::Receiver<()>,
}

fn group(number: u64, has_votes: bool) -> CommitGroup {
    let mut group = numbered_group(number);
    group.sequence.advance(number, has_votes, Rules::default());
    group
}

impl SlowDisk {
    fn start() -> (SlowDisk, Pipeline) {
        let fixture = Fixture::new();
        let (held, begun) = mpsc::channel();
        *fixture.store.held_syncs.lock().unwrap() = Some(held);
        *fixture.store.record.lock().unwrap() = Some(Bytes::from_static(b"copy"));
        let (store_synced, store_syncs) = mpsc::channel();
        let (file_synced, file_syncs) = mpsc::channel();
        let probe = Arc::new(Probe {
            store_syncs: store_synced,
            file_syncs: file_synced,
        });
        let around = PipelineShared {
            rules: DiskRules::of_process(),
            ..shared(&fixture, fixture.sent.clone(), probe)
        };
        let pipeline = Pipeline::start(&around, fixture.sequence(), 0).unwrap();
        let disk = SlowDisk {
            fixture,
            progress: around.progress,
            begun,
            store_syncs,
            file_syncs,
        };
        (disk, pipeline)
    }

    /// Hands over a group, and waits until its sync of the store has begun.
    fn begin(&self, pipeline: &Pipeline, group: CommitGroup) -> HeldSync {
        pipeline.hand_over(group).unwrap();
        self.begun.recv_timeout(PATIENCE).unwrap()
    }

    /// Lets a sync of the store succeed, and waits until the pipeline has recorded that.
    fn end(&self, sync: &HeldSync) {
        sync.send(true).unwrap();
        self.store_syncs.recv_timeout(PATIENCE).unwrap();
    }

    fn wait_for_file_syncs(&self, count: usize) {
        for _ in 0..count {
            self.file_syncs.recv_timeout(PATIENCE).unwrap();
        }
    }

    /// The numbers of the groups whose messages have been sent.
    fn sent(&self) -> Vec<u64> {
        let sent = self.fixture.sent.0.borrow();
        sent.iter().map(|it| it.store_sequence).collect()
    }
}

#[test]
fn syncs_overlap_up_to_the_limit_and_groups_are_released_in_order() {
    let (disk, pipeline) = SlowDisk::start();
    let numbers: Vec<u64> = (1..=SYNCS_IN_FLIGHT_MAX as u64).collect();
    let begin = |number: &u64| disk.begin(&pipeline, group(*number, *number == 1));
    let syncs: Vec<HeldSync> = numbers.iter().map(begin).collect();
    assert!(!pipeline.can_overlap(&group(SYNCS_IN_FLIGHT_MAX as u64 + 1, true)));
    disk.wait_for_file_syncs(numbers.len());
    for sync in syncs.iter().rev() {
        assert_eq!(disk.progress.durable.load(Ordering::Acquire), 0);
        disk.end(sync);
    }
    pipeline.finish();
    assert_eq!(disk.sent(), numbers);
    let published = disk.progress.sequence.load(Ordering::Acquire);
    assert_eq!(Some(&published), numbers.last());
}

#[test]
fn a_group_fails_if_an_earlier_sync_fails_after_its_own_sync_has_succeeded() {
    holds_unless(DiskMutant::LaterSyncTrusted, || {
        let (disk, pipeline) = SlowDisk::start();
        let first = disk.begin(&pipeline, group(1, true));
        let second = disk.begin(&pipeline, group(2, true));
        disk.wait_for_file_syncs(2);
        disk.end(&second);
        first.send(false).unwrap();
        pipeline.finish();
        let copies = disk.fixture.sequence().records_to_redo().unwrap();
        disk.sent().is_empty() && copies.len() == 2
    });
}

#[test]
fn a_full_disk_rejects_a_batch_without_losing_the_batch_that_is_being_synced() {
    let (disk, pipeline) = SlowDisk::start();
    let first = disk.begin(&pipeline, group(1, true));
    disk.fixture.store.set(Disk::Full(0));
    pipeline.hand_over(group(2, true)).unwrap();
    disk.wait_for_file_syncs(1);
    disk.end(&first);
    pipeline.finish();
    assert_eq!(disk.progress.durable.load(Ordering::Acquire), 1);
    assert_eq!(disk.sent(), [1]);
    assert_eq!(disk.fixture.sequence().current(), 1);
}

#[test]
fn an_overlapping_batch_without_a_copy_waits_for_the_sequence_file() {
    let (disk, pipeline) = SlowDisk::start();
    let first = disk.begin(&pipeline, group(1, true));
    *disk.fixture.store.record.lock().unwrap() = None;
    let second = disk.begin(&pipeline, group(2, false));
    assert!(!pipeline.can_overlap(&group(3, true)));
    let mut sent = disk.fixture.sent.0.subscribe();
    disk.end(&first);
    disk.end(&second);
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let both = async { sent.wait_for(|it| it.len() == 2).await.is_ok() };
    assert!(runtime.unwrap().block_on(both));
    assert_eq!(disk.progress.sequence.load(Ordering::Acquire), 2);
    pipeline.finish();
}

#[test]
fn syncs_overlap_only_for_small_groups_after_a_vote() {
    let (small, large) = (OVERLAP_EVENTS_MAX, OVERLAP_EVENTS_MAX + 1);
    for (has_votes, running_events, waiting_events, can_overlap) in [
        (true, small, small, true),
        (false, small, small, false),
        (true, large, small, false),
        (true, small, large, false),
    ] {
        let (disk, pipeline) = SlowDisk::start();
        let (mut running, mut waiting) = (group(1, has_votes), group(2, false));
        (running.events, waiting.events) = (running_events, waiting_events);
        let sync = disk.begin(&pipeline, running);
        assert_eq!(pipeline.can_overlap(&waiting), can_overlap);
        disk.end(&sync);
        pipeline.finish();
    }
}

#[test]
fn spare_threads_serve_each_new_chain_and_its_copies_are_wiped_after_they_sleep() {
    let (disk, pipeline) = SlowDisk::start();
    let path = disk.fixture.dir.path().join("sequence");
    for first in [1, 4] {
        let mut groups = [first, first + 1, first + 2].map(|it| group(it, true));
        // A large group ends the chain, but it starts only after the earlier groups.
        groups[2].events = OVERLAP_EVENTS_MAX + 1;
        let [opening, overlapping, large] = groups;
        let syncs = [opening, overlapping].map(|it| disk.begin(&pipeline, it));
        // Two threads are in syncs of the store, so the second copy needs a spare thread.
        disk.wait_for_file_syncs(2);
        for sync in &syncs {
            disk.end(sync);
        }
        disk.end(&disk.begin(&pipeline, large));
        wait_until(|| {
            let file = std::fs::read(&path).unwrap();
            match file.windows(4).any(|it| it == b"copy") {
                true => Err("a copy is not wiped".to_owned()),
                false => Ok(()),
            }
        });
        while disk.file_syncs.try_recv().is_ok() {}
    }
    pipeline.finish();
}

#[test]
fn a_group_that_is_applied_while_the_pipeline_breaks_is_not_committed() {
    let (disk, pipeline) = SlowDisk::start();
    let [first, second] = [1, 2].map(|it| disk.begin(&pipeline, group(it, true)));
    // The apply stage needs this lock after it has applied the batch.
    let record = disk.fixture.store.record.lock().unwrap();
    let mut third = group(3, true);
    third.batch = Some(Arc::new(vec![Write {
        family: Family::Data,
        key: Bytes::from_static(b"third"),
        value: Some(Bytes::from_static(b"value")),
    }]));
    pipeline.hand_over(third).unwrap();
    wait_until(|| {
        let value = disk.fixture.store.inner.get(Family::Data, b"third");
        value.unwrap().map(drop).ok_or("not applied".to_owned())
    });
    disk.progress.abandoned.store(true, Ordering::Release);
    disk.end(&second);
    wait_until(|| {
        let is_broken = disk.progress.is_broken();
        is_broken.then_some(()).ok_or("not broken".to_owned())
    });
    // From now on, each sync ends immediately.
    *disk.fixture.store.held_syncs.lock().unwrap() = None;
    drop((record, first));
    pipeline.finish();
    assert_eq!(disk.progress.committed.load(Ordering::Acquire), 0);
}
