//! The number of shards in a run, and the sizes of the core's steps and messages.
//!
//! A simulated shard has a few rows, so with the default sizes all background work on it takes one step. Small sizes make that work
//! take many steps, as it does in production.

use hansa_consistency::replica::BatchSizes;
use hansa_jepsen_check::random::Random;

use super::clients::SHARDS;

/// Small batches extend the time that the cluster has for background work by this factor.
const SMALL_BATCH_PATIENCE: u64 = 5;

/// The sizes of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// Shards of each keyspace that clients write to.
    pub shards: u16,
    /// The batch sizes of all nodes.
    pub batches: BatchSizes,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            shards: SHARDS,
            batches: BatchSizes::default(),
        }
    }
}

impl Sizes {
    /// Draws each batch size independently. The smallest size is one record or one shard. With more shards than [`SHARDS`], the sizes of
    /// work that visits every shard grow in proportion, so that the run does not take longer.
    #[must_use]
    pub fn with_small_batches(shards: u16, random: &mut Random) -> Sizes {
        let mut sizes = Sizes {
            shards,
            ..Sizes::default()
        };
        let (scale, batches) = (sizes.scale(), &mut sizes.batches);
        let mut draw = |size: &mut usize, choices: [usize; 4], scale: usize| {
            // One size in five keeps its default.
            if let Some(choice) = choices.get(random.below(5) as usize) {
                *size = (choice * scale).min(*size);
            }
        };
        for count in [
            &mut batches.shard_deletion_records,
            &mut batches.lost_slots,
            &mut batches.scanned_slots,
            &mut batches.recovered_rows,
            &mut batches.truncated_shards,
            &mut batches.exchange_shards,
            &mut batches.exchange_prefixes,
            &mut batches.sealed_shards,
            &mut batches.transferred_shards,
            &mut batches.proposed_rows,
            &mut batches.tombstone_search_shards,
            &mut batches.collected_rows,
            &mut batches.absorbed_rows,
            &mut batches.repair_rows,
            &mut batches.swept_conflicts,
            &mut batches.spread_rows,
            &mut batches.spread_scan_shards,
            &mut batches.row_times,
        ] {
            draw(count, [1, 2, 3, 8], scale);
        }
        for bytes in [
            &mut batches.pull_bytes,
            &mut batches.push_bytes,
            &mut batches.history_bytes,
            &mut batches.tombstone_search_bytes,
            &mut batches.spread_scan_bytes,
            &mut batches.resent_vote_bytes,
            &mut batches.swept_conflict_bytes,
            &mut batches.stream_read_bytes,
        ] {
            draw(bytes, [1, 1, 300, 1000], scale);
        }
        draw(&mut batches.request_ids_per_page, [1, 1, 2, 3], 1);
        sizes
    }

    /// Makes pages of scans and index queries end before the limit of their request. The run's clients must follow every page's position.
    pub(super) fn shrink_pages(&mut self, random: &mut Random) {
        let batches = &mut self.batches;
        lower(&mut batches.listed_rows, 330, [2, 5], random);
        lower(&mut batches.listed_bytes, 330, [100, 300], random);
        (batches.dead_run_rows, batches.dead_run_bytes) = (2, 1000);
    }

    /// Shrinks the steps of index passes, and the reports of voters. A report that does not fit fails its query, so few runs lower those
    /// sizes.
    pub(super) fn shrink_index_work(&mut self, random: &mut Random) {
        let batches = &mut self.batches;
        lower(&mut batches.index_bytes, 330, [1, 300], random);
        lower(&mut batches.absent_rows, 500, [1, 2], random);
        lower(&mut batches.reported_rows, 100, [2, 4], random);
        lower(&mut batches.reported_bytes, 100, [50, 100], random);
        lower(&mut batches.range_slots, 200, [1, 4], random);
        lower(&mut batches.range_slot_bytes, 200, [1, 200], random);
    }

    /// Shrinks the search for intents after a restart, their recovery, and the collection of records. Every transaction adds a row, so
    /// lower values would make a run take minutes.
    pub(super) fn shrink_transaction_work(&mut self, random: &mut Random) {
        let batches = &mut self.batches;
        lower(&mut batches.scanned_slots, 330, [32, 64], random);
        lower(&mut batches.recovered_rows, 200, [2, 4], random);
        lower(&mut batches.collection_rounds, 200, [2, 4], random);
    }

    /// How many times as many shards the run has as a default run, rounded up.
    pub(super) fn scale(&self) -> usize {
        self.shards.div_ceil(SHARDS).into()
    }

    /// Whether the run has the default number of shards and the default batch sizes.
    pub(super) fn is_default(&self) -> bool {
        *self == Sizes::default()
    }

    /// Extends a time limit for background work if the batches are small.
    pub(super) fn time_limit_us(&self, default_us: u64) -> u64 {
        match self.batches == BatchSizes::default() {
            true => default_us,
            false => default_us * SMALL_BATCH_PATIENCE,
        }
    }
}

/// Lowers a size to one of the choices, with a chance in permille.
fn lower(size: &mut usize, permille: u64, choices: [usize; 2], random: &mut Random) {
    if random.chance(permille) {
        *size = choices[random.below(2) as usize].min(*size);
    }
}
