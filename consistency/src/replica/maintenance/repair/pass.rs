//! Scans the rows of a repair comparison's shards in small batches, so that other work does not wait for long. One such scan is a *pass*.
//!
//! A *comparison* finds the rows that differ between two replicas, and one of the two *leads* it (`repair.rs`). Each replica first builds a
//! *sketch*, a compact summary of its rows. A *step* of a pass reads one batch.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::REPAIR_SYMBOLS_MAX;
use crate::mutants::Rules;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::replica::BatchSizes;
use crate::replica::step::Step;
use crate::replica::stored::range_after;
use crate::sketch::{Item, Secret, Symbols};

/// Identifies a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ComparisonId {
    /// The other replica.
    pub(super) with: NodeId,
    /// The number that the leader assigned to the comparison.
    pub(super) number: u64,
    /// The key of the comparison's hash function.
    pub(super) secret: Secret,
}

/// A row in a repair message: its key, the time up to which the sender had garbage-collected (*retired*) the shard's tombstones when it
/// read the row, and the stored record.
pub(super) type SentRow = (Row, (Hlc, Bytes));

/// The short hash that identifies a differing row in a request to the peer.
pub(super) fn hash_of(item: Item) -> u32 {
    (item.row() >> 16) as u32
}

/// The purpose of a scan.
#[derive(Debug)]
pub(super) enum PassTask {
    /// Build a sketch of the rows.
    Sketch {
        /// The number of rows added so far.
        rows: u64,
        symbols: Symbols,
    },
    /// Find rows to send to the peer.
    Find {
        /// The hashes of the rows to send. `None` means all rows.
        wanted: Option<BTreeSet<u32>>,
        /// The rows that were found and have not been sent yet.
        found: Vec<SentRow>,
    },
}

impl PassTask {
    pub(super) fn sketch() -> PassTask {
        PassTask::Sketch {
            rows: 0,
            symbols: Symbols::new(0..REPAIR_SYMBOLS_MAX),
        }
    }

    pub(super) fn find(wanted: Option<impl IntoIterator<Item = u32>>) -> PassTask {
        PassTask::Find {
            wanted: wanted.map(|wanted| wanted.into_iter().collect()),
            found: Vec::new(),
        }
    }
}

/// One scan of the rows of some shards, for a comparison.
///
/// The scan sees a concurrently written row either before or after the write. Either is correct, because replication
/// removes a difference that only a concurrent write has caused.
#[derive(Debug)]
pub(super) struct Pass {
    pub(super) name: ComparisonId,
    /// Whether this replica leads the comparison.
    pub(super) led: bool,
    /// Whether the scan runs at the fastest pace.
    pub(super) urgent: bool,
    pub(super) job: PassTask,
    /// The shards that have not been scanned completely.
    shards: VecDeque<ShardId>,
    /// The key of the last row read from the first of these shards.
    after: Bytes,
    /// The shard in which the last step ended, and how many steps have ended in that shard.
    counted: Option<(ShardId, u64)>,
}

impl Pass {
    /// Creates a scan for a comparison that this replica leads.
    pub(super) fn led(name: ComparisonId, shards: &[ShardId], job: PassTask, urgent: bool) -> Pass {
        Pass {
            led: true,
            ..Pass::answered(name, shards, job, urgent)
        }
    }

    /// Creates a scan for a comparison that another replica leads.
    pub(super) fn answered(
        name: ComparisonId,
        shards: &[ShardId],
        job: PassTask,
        urgent: bool,
    ) -> Pass {
        Pass {
            name,
            led: false,
            urgent,
            job,
            shards: shards.iter().copied().collect(),
            after: Bytes::new(),
            counted: None,
        }
    }

    /// Counts a step. Returns the shard in which the step ended, and how many steps have ended in that shard.
    pub(super) fn count_step(&mut self) -> Option<(ShardId, u64)> {
        let shard = *self.shards.front()?;
        let earlier = self.counted.filter(|it| it.0 == shard).map_or(0, |it| it.1);
        self.counted = Some((shard, earlier + 1));
        self.counted
    }

    /// The shards that remain to be read, each with the key after which the pass starts.
    pub(super) fn remaining(&self) -> impl Iterator<Item = (ShardId, Bytes)> {
        let starts = std::iter::once(self.after.clone()).chain(std::iter::repeat(Bytes::new()));
        self.shards.iter().copied().zip(starts)
    }

    /// Reads the next batch of rows. Returns `true` when the scan is complete.
    ///
    /// # Errors
    /// [`Damaged`] if a row is damaged. The next step continues after that row. If its key is unknown, the scan cannot continue.
    pub(super) fn advance(
        &mut self,
        step: &Step<'_>,
        sizes: &BatchSizes,
        rules: Rules,
        retired_in: &dyn Fn(ShardId) -> Hlc,
    ) -> Result<bool, Damaged> {
        let (mut rows, mut room) = (sizes.repair_rows, sizes.caps.repair_step_bytes);
        for _ in 0..sizes.caps.repair_step_shards {
            let Some(shard) = self.shards.front().copied() else {
                return Ok(true);
            };
            if self.read(step, shard, retired_in(shard), rules, &mut rows, &mut room)? {
                return Ok(false);
            }
            self.shards.pop_front();
            self.after = Bytes::new();
        }
        Ok(self.shards.is_empty())
    }

    /// Reads rows of a shard until the budget is used up. Returns whether the shard has more rows.
    fn read(
        &mut self,
        step: &Step<'_>,
        shard: ShardId,
        retired: Hlc,
        rules: Rules,
        rows: &mut usize,
        room: &mut usize,
    ) -> Result<bool, Damaged> {
        let Some((from, to)) = range_after(shard, &self.after) else {
            return Ok(false);
        };
        let (mut more, mut failed) = (false, None);
        let scanned = step.scan(Family::Data, &from, &to, &mut |key, value| {
            if *rows == 0 || *room == 0 {
                more = true;
                return ControlFlow::Break(());
            }
            *rows -= 1;
            *room = room.saturating_sub(key.len() + value.len());
            self.after = Bytes::copy_from_slice(key);
            failed = self.take(retired, value, rules).err();
            match failed {
                None => ControlFlow::Continue(()),
                Some(_) => ControlFlow::Break(()),
            }
        });
        if let Some(damage) = scanned.err().or(failed) {
            self.after = damage.key.clone();
            return Err(damage);
        }
        Ok(more)
    }

    /// Processes the current row, whose key is `self.after`.
    fn take(&mut self, retired: Hlc, value: Bytes, rules: Rules) -> Result<(), Damaged> {
        let key = &self.after;
        let damaged = |what: String| Damaged {
            family: Family::Data,
            key: key.clone(),
            what,
        };
        let record = Record::from_record(&value).map_err(|error| damaged(error.to_string()))?;
        let Some(compared) = record.compared_under(rules) else {
            return Ok(());
        };
        let item = self.name.secret.row(key).item(&compared);
        match &mut self.job {
            PassTask::Sketch { rows, symbols } => {
                *rows += 1;
                symbols.add(item);
            }
            PassTask::Find { wanted, found } => {
                if wanted.as_ref().is_none_or(|it| it.contains(&hash_of(item))) {
                    let row = Row::from_bytes(key.clone());
                    let row =
                        row.ok_or_else(|| damaged("the stored key is not a valid row key".into()))?;
                    found.push((row, (retired, value)));
                }
            }
        }
        Ok(())
    }

    /// Takes the rows found so far, if they fill a message or `last` is set.
    pub(super) fn take_found(&mut self, last: bool, message_bytes: usize) -> Option<Vec<SentRow>> {
        let PassTask::Find { found, .. } = &mut self.job else {
            return None;
        };
        let bytes: usize = found.iter().map(|(_, (_, record))| record.len()).sum();
        (last || bytes >= message_bytes).then(|| std::mem::take(found))
    }
}
