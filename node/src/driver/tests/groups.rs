//! Tests of the commit threads, without a driver thread. A *group* is a batch of writes with the messages that wait for its sync. The
//! threads *commit* a group by applying and syncing its writes, and then *release* it by sending its messages.

use std::sync::mpsc;
use std::thread::ThreadId;

use hansa_consistency::message::Message;

use super::peers::{PEER, from_peer};
use super::*;
use crate::driver::group::CommitGroup;

/// Reports the thread on which each commit and each send runs. Each send then blocks until the test sends a permit or drops the sender of
/// permits.
struct Probe {
    commits: mpsc::Sender<ThreadId>,
    sends: mpsc::Sender<(u64, ThreadId)>,
    permits: Mutex<mpsc::Receiver<()>>,
}

impl PeerSender for Probe {
    fn send(&self, _to: NodeId, envelope: Envelope) {
        let thread = std::thread::current().id();
        self.sends.send((envelope.store_sequence, thread)).unwrap();
        // Wait for a permit. Once the test has dropped the sender of permits, this returns immediately.
        let _ = self.permits.lock().unwrap().recv();
    }
}

impl Observer for Probe {
    fn note(&self, _note: Note) {}

    fn group(&self, _group: &GroupStats) {
        self.commits.send(std::thread::current().id()).unwrap();
    }

    fn sequence_synced(&self, _took: Duration) {}

    fn condition(&self, _condition: &Condition) {}
}

pub(super) fn shared(
    fixture: &Fixture,
    outbound: Arc<dyn PeerSender>,
    observer: Arc<dyn Observer>,
) -> PipelineShared {
    PipelineShared {
        node: NodeId(0),
        store: fixture.store.clone(),
        mailbox: Arc::new(Mailbox::new(0, 0)),
        progress: Arc::default(),
        outbound,
        observer,
        rules: DiskRules::default(),
    }
}

/// A group with one write, and one message that carries the group's number.
pub(super) fn numbered_group(number: u64) -> CommitGroup {
    let mut group = CommitGroup::new(number, 0);
    group.batch = Some(Arc::new(vec![Write {
        family: Family::Data,
        key: Bytes::from_static(b"key"),
        value: None,
    }]));
    let envelope = Envelope {
        store_sequence: number,
        ..from_peer(Message::StartAsk)
    };
    group.send(PEER, envelope, Default::default());
    group
}

#[test]
fn a_group_is_released_by_its_committer_while_the_other_thread_commits_later_groups() {
    let fixture = Fixture::new();
    let (commits, committed) = mpsc::channel();
    let (sends, sent) = mpsc::channel();
    let (permit, permits) = mpsc::channel();
    let probe = Arc::new(Probe {
        commits,
        sends,
        permits: Mutex::new(permits),
    });
    let around = shared(&fixture, probe.clone(), probe);
    let pipeline = Pipeline::start(&around, fixture.sequence(), 0).unwrap();
    let patience = Duration::from_secs(60);

    pipeline.hand_over(numbered_group(1)).unwrap();
    let first = committed.recv_timeout(patience).unwrap();
    assert_eq!(sent.recv_timeout(patience).unwrap(), (1, first));

    for number in 2..=3 {
        pipeline.hand_over(numbered_group(number)).unwrap();
        assert_ne!(committed.recv_timeout(patience).unwrap(), first);
    }
    assert!(
        sent.try_recv().is_err(),
        "a release overtook an earlier release"
    );

    // The release stage is still blocked, so these groups queue up. `finish` must still commit and release all of them.
    for number in 4..=8 {
        pipeline.hand_over(numbered_group(number)).unwrap();
    }
    drop(permit);
    pipeline.finish();
    let order: Vec<u64> = sent.try_iter().map(|(number, _)| number).collect();
    assert_eq!(order, [2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(around.progress.released.load(Ordering::Acquire), 8);
}

#[test]
fn a_failed_group_does_not_count_as_completed() {
    for (disk, is_completed) in [
        (Disk::Works, true),
        (Disk::Full(0), false),
        (Disk::FailsToSync, false),
    ] {
        let fixture = Fixture::new();
        fixture.store.set(disk);
        let around = shared(&fixture, fixture.sent.clone(), Arc::new(Unobserved));
        let pipeline = Pipeline::start(&around, fixture.sequence(), 0).unwrap();
        pipeline.hand_over(numbered_group(1)).unwrap();
        pipeline.finish();
        let progress = &around.progress;
        assert_eq!(
            progress.has_completed_before(&CommitGroup::new(2, 0)),
            is_completed
        );
        assert!(
            progress.has_completed_before(&CommitGroup::new(2, 1)),
            "after a recovery"
        );
    }
}

struct Unobserved;

impl Observer for Unobserved {
    fn note(&self, _note: Note) {}

    fn group(&self, _group: &GroupStats) {}

    fn sequence_synced(&self, _took: Duration) {}

    fn condition(&self, _condition: &Condition) {}
}

#[test]
fn a_panic_in_a_commit_marks_the_pipeline_as_broken() {
    let fixture = Fixture::new();
    fixture.store.set(Disk::PanicsInSync);
    let around = shared(&fixture, fixture.sent.clone(), Arc::new(Unobserved));
    let pipeline = Pipeline::start(&around, fixture.sequence(), 0).unwrap();
    pipeline.hand_over(numbered_group(1)).unwrap();
    pipeline.finish();
    assert!(around.progress.is_broken());
    assert_eq!(fixture.sent.count("start_ask"), 0);
}
