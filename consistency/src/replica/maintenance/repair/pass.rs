//! Scans the rows of a comparison's shards in small batches, so that other work does not wait for long.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::{REPAIR_STEP_BYTES, REPAIR_STEP_SHARDS, REPAIR_SYMBOLS_MAX};
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::replica::step::Turn;
use crate::replica::stored::range_behind;
use crate::sketch::{Item, Secret, Symbols};

/// Which comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ComparisonId {
    /// With whom.
    pub(super) with: NodeId,
    /// The leader's number for it.
    pub(super) number: u64,
    /// What its hashes are keyed with.
    pub(super) secret: Secret,
}

/// A row as it is sent: up to when its sender had retired rows of the shard when it read this one, and its record as stored.
pub(super) type SentRow = (Row, (Hlc, Bytes));

/// By what rows are asked for.
pub(super) fn hash_of(item: Item) -> u32 {
    (item.row() >> 16) as u32
}

/// What rows are read for.
#[derive(Debug)]
pub(super) enum PassTask {
    /// To make a sketch of them.
    Sketch {
        /// How many there are.
        rows: u64,
        /// Their symbols.
        symbols: Symbols,
    },
    /// To send those with these hashes; all where there are none.
    Find {
        /// The hashes.
        wanted: Option<BTreeSet<u32>>,
        /// What is found and not sent yet.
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

/// One way through the rows of some shards, for a comparison.
///
/// Rows that are written meanwhile are seen before or after that: either way it is a set of rows, and what differs for no other
/// reason is made equal by what is on its way.
#[derive(Debug)]
pub(super) struct Pass {
    /// The comparison.
    pub(super) name: ComparisonId,
    /// Whether this replica leads it.
    pub(super) led: bool,
    /// Whether somebody waits for its outcome.
    pub(super) urgent: bool,
    /// What it is for.
    pub(super) job: PassTask,
    /// Those that were not read to their end.
    shards: VecDeque<ShardId>,
    /// The key of the last row that was read of the first one.
    after: Bytes,
    /// The shard in which the last step ended, and how many steps have ended in that shard.
    counted: Option<(ShardId, u64)>,
}

impl Pass {
    /// For a comparison that this replica leads.
    pub(super) fn led(name: ComparisonId, shards: &[ShardId], job: PassTask, urgent: bool) -> Pass {
        Pass {
            led: true,
            ..Pass::answered(name, shards, job, urgent)
        }
    }

    /// For one that another replica leads.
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

    /// Reads some more rows; `true` when there are no others.
    ///
    /// # Errors
    /// [`Damaged`] when a row is. The next step goes on behind it; where its key is not known there is no way around it.
    pub(super) fn step(
        &mut self,
        turn: &Turn<'_>,
        mut rows: usize,
        retired_in: &dyn Fn(ShardId) -> Hlc,
    ) -> Result<bool, Damaged> {
        let mut room = REPAIR_STEP_BYTES;
        for _ in 0..REPAIR_STEP_SHARDS {
            let Some(shard) = self.shards.front().copied() else {
                return Ok(true);
            };
            if self.read(turn, shard, retired_in(shard), &mut rows, &mut room)? {
                return Ok(false);
            }
            self.shards.pop_front();
            self.after = Bytes::new();
        }
        Ok(self.shards.is_empty())
    }

    /// Reads rows of a shard while there is room; whether it has more.
    fn read(
        &mut self,
        turn: &Turn<'_>,
        shard: ShardId,
        retired: Hlc,
        rows: &mut usize,
        room: &mut usize,
    ) -> Result<bool, Damaged> {
        let Some((from, to)) = range_behind(shard, &self.after) else {
            return Ok(false);
        };
        let (mut more, mut failed) = (false, None);
        let scanned = turn.scan(Family::Data, &from, &to, &mut |key, value| {
            if *rows == 0 || *room == 0 {
                more = true;
                return ControlFlow::Break(());
            }
            *rows -= 1;
            *room = room.saturating_sub(key.len() + value.len());
            self.after = Bytes::copy_from_slice(key);
            failed = self.take(retired, value).err();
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

    /// Takes in the row at which it is.
    fn take(&mut self, retired: Hlc, value: Bytes) -> Result<(), Damaged> {
        let key = &self.after;
        let damaged = |what: String| Damaged {
            family: Family::Data,
            key: key.clone(),
            what,
        };
        let record = Record::from_record(&value).map_err(|error| damaged(error.to_string()))?;
        let Some(compared) = record.compared() else {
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

    /// What was found, once it is worth a message or `last`.
    pub(super) fn take_found(&mut self, last: bool) -> Option<Vec<SentRow>> {
        let PassTask::Find { found, .. } = &mut self.job else {
            return None;
        };
        let bytes: usize = found.iter().map(|(_, (_, record))| record.len()).sum();
        (last || bytes >= REPAIR_STEP_BYTES).then(|| std::mem::take(found))
    }
}
