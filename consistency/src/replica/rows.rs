//! Reads and merges the rows of the eventual view, and updates the bookkeeping when a log entry, a shard transfer or a
//! repair changes a row.

use crate::clock::Hlc;
use crate::conflict::Conflict;
use crate::key::{Row, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::value::State;

use super::Replica;
use super::shard::Watermarks;
use super::step::Turn;

impl Replica {
    /// The row of the eventual view.
    pub(crate) fn record(&self, turn: &Turn<'_>, row: &Row) -> Result<Option<Record>, Damaged> {
        turn.decoded_row(row)
    }

    /// Whether another replica's row may be one whose deletion is forgotten: its sender had `retired` less than this replica, and all
    /// its writes were applied here. A replica that got its rows by a copy knows only what was retired, not what was forgotten.
    pub(crate) fn may_be_forgotten(&self, row: &Row, theirs: &Record, retired: Hlc) -> bool {
        let newest = theirs
            .touched
            .newest()
            .max(Hlc(retired.0.saturating_add(1)));
        (newest <= self.retired_in(row.shard()) || self.copy_has_settled(row, newest))
            && !self.rules.broken(Mutant::CopyTakesForgotten)
    }

    /// Joins another replica's row to the own one; `true` when that changed its state. What its sender had applied before it
    /// retired rows, `retired`, it knows better: the own row may be what it has forgotten since.
    pub(crate) fn join_row(
        &mut self,
        turn: &mut Turn<'_>,
        row: &Row,
        theirs: Record,
        retired: Hlc,
    ) -> Result<bool, Damaged> {
        let before = self.record(turn, row)?;
        Ok(self.join_to(turn, row, before, theirs, retired))
    }

    /// The same, where the own row was read already.
    pub(crate) fn join_to(
        &mut self,
        turn: &mut Turn<'_>,
        row: &Row,
        before: Option<Record>,
        theirs: Record,
        retired: Hlc,
    ) -> bool {
        let chosen = theirs.chosen;
        let joined = match before.clone() {
            // Whatever was written since wins over what is about to be forgotten.
            Some(mine) if theirs.retired && mine.touched.newest() > retired => mine,
            // Who writes on top of what is retired here has a later clock. This is the same deletion, which its sender has not
            // retired yet, or what a disk lost the deletion of.
            Some(mine) if mine.retired && theirs.touched.newest() <= mine.touched.newest() => mine,
            Some(mine) if !mine.retired && mine.touched.newest() > retired => {
                self.keep_loser(turn, row, &mine.state, &theirs.state);
                let mut joined = mine;
                joined.join(theirs);
                joined
            }
            _ => theirs,
        };
        self.strong.note_chosen(row, chosen);
        if let Some(since) = joined.ends() {
            self.note_deleted(row.shard(), since);
        }
        if before.as_ref() != Some(&joined) {
            let now = turn.now.monotonic;
            self.eventual.note_row_changed(row, &joined, now);
            turn.store(Family::Data, row.as_bytes().clone(), &joined);
        }
        before.is_none_or(|before| before.state != joined.state)
    }

    /// Two states of a row meet here: if they are register writes that had not seen each other, the value that loses is kept.
    pub(crate) fn keep_loser(&mut self, turn: &mut Turn<'_>, row: &Row, a: &State, b: &State) {
        let found = self.clock.moment(turn.now);
        if let Some(conflict) = Conflict::between(row, a, b, found) {
            self.maintenance.keep_conflict(turn, &conflict, [a, b]);
        }
    }

    /// A shard holds a row that may hold nothing since this moment.
    pub(crate) fn note_deleted(&mut self, shard: ShardId, since: Hlc) {
        if let Some(held) = self.shards.get_mut(&shard)
            && held.deleted.is_none_or(|first| since < first)
        {
            let before = held.deleted.replace(since);
            self.maintenance.note_deleted(shard, before, since);
        }
    }

    /// What stands in for forgotten rows was raised.
    pub(crate) fn keep_watermarks(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        watermarks: Watermarks,
    ) {
        if let Some(held) = self
            .shards
            .get_mut(&shard)
            .filter(|it| it.watermarks != watermarks)
        {
            held.watermarks = watermarks;
            turn.store(Family::Meta, layout::forgotten(shard), &watermarks);
        }
    }
}
