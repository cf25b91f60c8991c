//! Creates a database, and opens a database by checking its files and replaying its journal.
//!
//! Replayed batches get new sequence numbers above those of all tables. That is correct even if a crash interrupted a flush, because the
//! journal has every batch since the checkpoint, and they are replayed in order.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use hansa_consistency::port::Family;
use lsm_tree::{AbstractTree as _, AnyTree, Cache, DescriptorTable, SeqNo, SequenceNumberCounter};

use super::batch;
use super::checkpoint::Checkpoint;
use super::filter::{Droppable, Filter};
use super::journal::Journal;
use super::manifest::{Manifest, tree_path};
use super::read::Snapshots;
use super::segment::{self, FIRST_FRAME, Frame, SegmentId, Summary};
use super::sources::Contents;
use super::space::Space;
use super::tuning::{self, Tuning};
use super::workers::{Flush, Work};
use super::{Db, FAMILIES, broken, failure, read_required, require};
use crate::store::directory::{Layout, make_durable, set_layout, sync_names};
use crate::store::keyring::Keyring;
use crate::store::{Options, StoreError};

fn listing() -> impl FnOnce(std::io::Error) -> StoreError {
    StoreError::io("listing the journal")
}

/// The trees of a database, without its journal.
pub(super) struct Trees {
    pub(super) all: [AnyTree; FAMILIES],
    pub(super) seqno: SequenceNumberCounter,
    pub(super) tuning: Tuning,
    cache: Arc<Cache>,
    files: Arc<DescriptorTable>,
    droppable: Arc<Droppable>,
    space: Arc<Space>,
}

impl Trees {
    /// Opens or creates the trees. Their manifests must have been checked.
    pub(super) fn open(
        db: &Path,
        options: Options,
        keys: Option<&Arc<Keyring>>,
    ) -> Result<Trees, StoreError> {
        let tuning = Tuning::of(db, options.cache_bytes);
        let cache = Arc::new(Cache::with_capacity_bytes(tuning.block_cache_bytes));
        let files = Arc::new(DescriptorTable::new(tuning::open_files()));
        let (seqno, droppable) = (SequenceNumberCounter::new(1), Arc::<Droppable>::default());
        let space = Arc::new(Space::new(db, options.reserve_bytes, tuning));
        let [meta, data, slot, log, ledger] = Family::ALL.map(|family| {
            let filter = Filter::new(
                family,
                Arc::clone(&droppable),
                Arc::clone(&space),
                keys.cloned(),
            );
            let config = lsm_tree::Config::new(
                tree_path(db, family),
                seqno.clone(),
                SequenceNumberCounter::default(),
            );
            tuning::configure(config, family)
                .use_cache(Arc::clone(&cache))
                .use_descriptor_table(Some(Arc::clone(&files)))
                .with_compaction_filter_factory(Some(Arc::new(filter)))
                .open()
                .map_err(|it| failure("opening a column family", it))
        });
        let all = [meta?, data?, slot?, log?, ledger?];
        for highest in all.iter().filter_map(AnyTree::get_highest_seqno) {
            seqno.fetch_max(highest + 1);
        }
        Ok(Trees {
            all,
            seqno,
            tuning,
            cache,
            files,
            droppable,
            space,
        })
    }

    /// Adds an empty journal to trees that have nothing to flush. The last step switches the store to this engine's layout.
    pub(super) fn start_journal(self, db: &Path) -> Result<(), StoreError> {
        make_durable(&segment::directory(db)).map_err(StoreError::io("creating the journal"))?;
        let unflushed = SegmentId {
            store: rand::random(),
            number: 1,
        };
        Journal::create(db, unflushed, 0)?;
        let checkpoint = Checkpoint {
            unflushed,
            batches: 0,
            manifests: manifest_numbers(&self.all),
            retained: [].into(),
        };
        checkpoint.write(db)?;
        set_layout(db, Layout::Segments)
    }
}

pub(super) fn manifest_numbers(trees: &[AnyTree; FAMILIES]) -> [u64; FAMILIES] {
    trees.each_ref().map(|it| it.current_version().id())
}

/// Creates an empty database.
pub(in crate::store) fn create(db: &Path, options: Options) -> Result<(), StoreError> {
    Trees::open(db, options, None)?.start_journal(db)
}

/// The files that recovery would replay. There are none if the checkpoint is missing or damaged.
pub(in crate::store) fn unflushed_segments(db: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let first = match Checkpoint::read(db) {
        Err(error) if error.condemns() => return Ok(Vec::new()),
        read => read?.unflushed.number,
    };
    let numbers = segment::numbers(&segment::directory(db)).map_err(listing())?;
    Ok(numbers
        .into_iter()
        .filter(|it| *it >= first)
        .map(|it| segment::path(db, it))
        .collect())
}

/// Visits the segments from `id` on, each with its valid content and its frames. Fails if a crash cannot explain how the journal ends.
pub(super) fn read_journal<T>(
    db: &Path,
    mut id: SegmentId,
    mut visit: impl FnMut(SegmentId, &[u8], &[Frame<'_>]) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    loop {
        let path = segment::path(db, id.number);
        let content = read_required(&path)?;
        let frames = id
            .frames(&content)
            .map_err(|at| segment::damaged(&path, at))?;
        let end = frames.last().map_or(FIRST_FRAME, Frame::end);
        if frames.last().is_some_and(Frame::is_seal) {
            visit(id, &content[..end], &frames)?;
            id = id.next();
            continue;
        }
        let newest: u32 = segment::numbers(&segment::directory(db))
            .map_err(listing())?
            .pop()
            .unwrap_or(0);
        if newest > id.number && read_required(&segment::path(db, newest))? != id.next().header() {
            let next = segment::path(db, newest);
            return Err(broken(format!(
                "{} is damaged or incomplete at byte {end}, or {} does not belong to it",
                path.display(),
                next.display()
            )));
        }
        if segment::used(&content).len() > end {
            tracing::warn!(journal = %path.display(), at = end, "discarding an incomplete write at the end of the journal");
        }
        return visit(id, &content[..end], &frames);
    }
}

/// Checks that no file is missing or older than the checkpoint. A tree would delete the tables that an outdated manifest does not list.
pub(super) fn check_files(db: &Path, checkpoint: &Checkpoint) -> Result<(), StoreError> {
    for family in Family::ALL {
        Manifest::read(db, family)?.check(checkpoint.manifests[family as usize])?;
    }
    let mut retained = checkpoint.retained.iter().filter(|it| !it.1.is_replaced);
    retained.try_for_each(|(number, _)| require(&segment::path(db, *number)))
}

/// Deletes the segments that the checkpoint does not need.
fn remove_unlisted(db: &Path, checkpoint: &Checkpoint) -> std::io::Result<()> {
    // After a kill, the names of the checkpoint and of the newest segment may be only in the page cache.
    sync_names(db)?;
    for number in segment::numbers(&segment::directory(db))? {
        if number < checkpoint.unflushed.number && !checkpoint.retained.contains_key(&number) {
            fs::remove_file(segment::path(db, number))?;
        }
    }
    sync_names(&segment::directory(db))
}

impl Db {
    pub(super) fn recover(
        db: &Path,
        options: Options,
        keys: Option<&Arc<Keyring>>,
    ) -> Result<Db, StoreError> {
        let checkpoint = Checkpoint::read(db)?;
        check_files(db, &checkpoint)?;
        let trees = Trees::open(db, options, keys)?;
        let mut contents = Contents::of(&trees.all);
        let (mut work, mut batches, mut log_deletions) = (Work::default(), checkpoint.batches, 0);
        let journal = read_journal(db, checkpoint.unflushed, |id, content, frames| {
            let mut summary = Summary::default();
            for frame in frames.iter().filter(|it| !it.is_seal()) {
                let updates =
                    batch::decode(frame.body, id.body_at(frame.at), keys.map(|it| &**it))?;
                summary.add(&updates);
                log_deletions += updates.iter().filter(|it| it.deletes_log_entry()).count() as u64;
                let seqno = trees.seqno.next();
                for update in updates {
                    contents.insert(update, seqno, SeqNo::MAX);
                }
                batches += 1;
            }
            let journal = Journal::resume(db, id, batches, content, summary)?;
            if let Some(seal) = frames.last().filter(|it| it.is_seal()) {
                work.queue(
                    &mut contents,
                    Flush {
                        id,
                        sealed: journal.sealed(seal.at as u64),
                        batches,
                    },
                );
            }
            Ok(journal)
        })?;
        remove_unlisted(db, &checkpoint)
            .map_err(StoreError::io("deleting old segments of the journal"))?;
        trees.droppable.list_segments(&checkpoint);
        Ok(Db {
            path: db.to_owned(),
            snapshots: Snapshots::new(trees.seqno.get(), &contents, trees.droppable.segments()),
            trees: trees.all,
            cache: trees.cache,
            files: trees.files,
            keys: keys.cloned(),
            tuning: trees.tuning,
            space: trees.space,
            seqno: trees.seqno,
            expiry: Mutex::default(),
            compacting: Default::default(),
            journal: Mutex::new(journal),
            checkpoint: Mutex::new(checkpoint),
            buffers: Mutex::new(contents),
            work: Mutex::new(work),
            releasing: Mutex::default(),
            work_changed: Default::default(),
            frozen_views: Mutex::default(),
            filled_buffers: 0.into(),
            droppable: trees.droppable,
            failure: Default::default(),
            is_suspect: false.into(),
            has_unflushed_damage: false.into(),
            log_deletions: log_deletions.into(),
            gaps: Default::default(),
            samples: Mutex::default(),
            measured: Mutex::default(),
            garbage_bytes: 0.into(),
        })
    }
}
