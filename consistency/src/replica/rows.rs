//! Rows of the eventual view, and what is kept track of when one changes: by an entry, a snapshot or a repair.

use crate::clock::Hlc;
use crate::conflict::Conflict;
use crate::key::{Row, ShardId};
use crate::layout;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::value::State;

use super::Replica;
use super::shard::Watermarks;
use super::turn::Turn;

impl Replica {
    /// The row of the eventual view.
    pub(crate) fn record(&self, turn: &Turn<'_>, row: &Row) -> Result<Option<Record>, Damaged> {
        turn.load(Family::Data, row.as_bytes())
    }

    /// Two states of a row meet here: if they are register writes that had not seen each other, the value that loses is kept.
    pub(crate) fn keep_loser(&mut self, turn: &mut Turn<'_>, row: &Row, a: &State, b: &State) {
        let found = self.clock.moment(turn.now);
        if let Some(conflict) = Conflict::between(row, a, b, found) {
            self.upkeep.keep_conflict(turn, &conflict, [a, b]);
        }
    }

    /// A shard holds a row that may hold nothing since this moment.
    pub(crate) fn note_deleted(&mut self, shard: ShardId, since: Hlc) {
        if let Some(held) = self.shards.get_mut(&shard)
            && held.deleted.is_none_or(|first| since < first)
        {
            let before = held.deleted.replace(since);
            self.upkeep.note_deleted(shard, before, since);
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
