//! Tests of the commit threads with a store that provides copies of its batches for the sequence file.

use std::sync::mpsc;

use super::groups::{numbered_group, shared};
use super::*;
use crate::mutant::{DiskMutant, holds_unless};

const RECORD: &[u8] = b"the copy of a batch";

#[derive(PartialEq, Eq, Debug)]
enum Seen {
    FileSynced,
    Sent,
}

struct Probe(mpsc::Sender<Seen>);

impl PeerSender for Probe {
    fn send(&self, _to: NodeId, _envelope: Envelope) {
        self.0.send(Seen::Sent).unwrap();
    }
}

impl Observer for Probe {
    fn note(&self, _note: Note) {}

    fn group(&self, _group: &GroupStats) {}

    fn sequence_synced(&self, _took: Duration) {
        self.0.send(Seen::FileSynced).unwrap();
    }

    fn condition(&self, _condition: &Condition) {}
}

struct Watched {
    fixture: Fixture,
    progress: Arc<GroupProgress>,
    seen: mpsc::Receiver<Seen>,
}

impl Watched {
    /// Starts a pipeline, and hands over one group with a vote that raises the store sequence to 1.
    fn vote_on(disk: Disk) -> (Watched, Pipeline) {
        let fixture = Fixture::new();
        *fixture.store.record.lock().unwrap() = Some(Bytes::from_static(RECORD));
        fixture.store.set(disk);
        let (events, seen) = mpsc::channel();
        let probe = Arc::new(Probe(events));
        let around = PipelineShared {
            rules: DiskRules::of_process(),
            ..shared(&fixture, probe.clone(), probe)
        };
        let pipeline = Pipeline::start(&around, fixture.sequence(), 0).unwrap();
        let mut group = numbered_group(1);
        group.sequence.advance(1, true, Rules::default());
        pipeline.hand_over(group).unwrap();
        let progress = around.progress;
        (
            Watched {
                fixture,
                progress,
                seen,
            },
            pipeline,
        )
    }

    fn next_event(&self) -> Seen {
        self.seen.recv_timeout(Duration::from_secs(60)).unwrap()
    }

    fn published(&self) -> u64 {
        self.progress.sequence.load(Ordering::Acquire)
    }

    fn has_copy(&self) -> bool {
        let file = std::fs::read(self.fixture.dir.path().join("sequence")).unwrap();
        file.windows(RECORD.len()).any(|it| it == RECORD)
    }
}

#[test]
fn the_file_is_synced_during_the_sync_of_the_store_and_a_vote_waits_for_both() {
    holds_unless(DiskMutant::CopyCountsAsSync, || {
        let (watched, pipeline) = Watched::vote_on(Disk::Hangs);
        assert_eq!(watched.next_event(), Seen::FileSynced);
        assert!(watched.has_copy() && watched.seen.try_recv().is_err());
        let published_early = watched.published();

        watched.fixture.store.set(Disk::Works);
        assert_eq!(
            watched.next_event(),
            Seen::Sent,
            "no further sync is needed"
        );
        assert_eq!(watched.published(), 1);
        pipeline.finish();
        assert!(!watched.has_copy());
        published_early == 0
    });
}

#[test]
fn a_copy_is_wiped_when_no_vote_follows() {
    let (watched, pipeline) = Watched::vote_on(Disk::Works);
    for expected in [
        Seen::FileSynced,
        Seen::Sent,
        Seen::FileSynced,
        Seen::FileSynced,
    ] {
        assert_eq!(watched.next_event(), expected);
    }
    assert!(!watched.has_copy());
    pipeline.finish();
    assert_eq!(watched.fixture.sequence().current(), 1);
}

#[test]
fn a_copy_is_confirmed_before_the_next_batch_is_acknowledged() {
    let (watched, pipeline) = Watched::vote_on(Disk::Works);
    let mut without_votes = numbered_group(2);
    without_votes.sequence.advance(2, false, Rules::default());
    for expected in [Seen::FileSynced, Seen::Sent] {
        assert_eq!(watched.next_event(), expected);
    }
    pipeline.hand_over(without_votes).unwrap();
    assert_eq!(watched.next_event(), Seen::FileSynced);
    // Opening the file writes to it, so open an image.
    let dir = watched.fixture.dir.path();
    std::fs::copy(dir.join("sequence"), dir.join("image")).unwrap();
    let image = SequenceFile::open(&dir.join("image")).unwrap();
    assert!(image.records_to_redo().unwrap().is_empty());
    pipeline.finish();
}

#[test]
fn a_failed_sync_sends_no_vote_and_keeps_the_copy_for_the_next_startup() {
    let (watched, pipeline) = Watched::vote_on(Disk::FailsToSync);
    pipeline.finish();
    assert!(watched.seen.try_iter().all(|it| it != Seen::Sent));
    assert_eq!(watched.published(), 0);
    let records = watched.fixture.sequence().records_to_redo().unwrap();
    assert_eq!(records, [RECORD]);
}

#[test]
fn a_batch_that_a_full_disk_rejected_leaves_no_copy() {
    let (watched, pipeline) = Watched::vote_on(Disk::Full(0));
    pipeline.finish();
    assert!(!watched.has_copy());
    assert_eq!(watched.fixture.sequence().current(), 0);
}
