//! A replica that was closed and is let in again continues its log, so that a restart leaves nothing behind.
//!
//! What lay behind the log's end is void, and the next term writes other entries to the same places. A neighbour that has missed the
//! roster may still hold void ones. So words about uncommitted places name the term that they mean, and entries that a missed term may
//! have replaced are dropped. Other regions get committed entries only, and those never change.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::message::Message;
use crate::port::{Damaged, Family, Reader};
use crate::roster::{FORMAT_CONTINUED, Roster, Version};
use crate::rules::Mutant;
use crate::version::{Origin, Seq};

use crate::replica::Replica;
use crate::replica::membership::fence::held_to;
use crate::replica::stored::read_meta;
use crate::replica::turn::Turn;

impl Replica {
    /// Takes up which format all nodes read: an earlier start has heard them, and some may be away now.
    pub(crate) fn restore_format(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        self.membership.rosters.format = read_meta(reader, layout::FORMAT)?.unwrap_or_default();
        Ok(())
    }

    /// Every node reads this format.
    pub(crate) fn on_format(&mut self, turn: &mut Turn<'_>, format: u8) {
        let format = u64::from(format);
        if format > self.membership.rosters.format {
            self.membership.rosters.format = format;
            turn.store(Family::Meta, layout::FORMAT.into(), &format);
        }
    }

    /// The roster that lets this node in, with the log that it continues, where all nodes understand that.
    pub(crate) fn with_own_log(&self, opening: Roster) -> Roster {
        let may = self.membership.rosters.format >= u64::from(FORMAT_CONTINUED)
            && !self.rules.broken(Mutant::LogEachTerm);
        match self.logs.origins().last().filter(|_| may) {
            Some(origin) => opening.continuing(*origin),
            None => opening,
        }
    }

    /// The [`Roster::continuation`] of a log, by what is known here; 0 for logs of other regions. Nobody speaks of
    /// a log that this region's seal has ended: who does not know the seal may hold void entries there.
    pub(crate) fn continuation(&self, shard: ShardId, origin: Origin) -> Option<Version> {
        let held = self.shards.get(&shard)?;
        let ends = |it: &Arc<Roster>| it.is_sealed() && it.ends().contains_key(&(shard, origin));
        if held.rosters.iter().any(ends) && self.is_near(origin.node) {
            return None;
        }
        let roster = held.roster_of(self.me.node);
        roster.map_or(Some(0), |roster| roster.continuation(origin))
    }

    /// A peer says how far a log is committed, or how far it holds it.
    pub(crate) fn on_word_of_log(&mut self, turn: &mut Turn<'_>, from: NodeId, word: &Message) {
        let means_the_same = |shard, origin, theirs, mutant| {
            let same = self.continuation(shard, origin) == Some(theirs);
            same || !self.is_near(from) || self.rules.broken(mutant)
        };
        match *word {
            Message::Committed {
                shard,
                origin,
                seq,
                continuation,
            } if means_the_same(shard, origin, continuation, Mutant::VoidApplied) => {
                self.on_committed(turn, from, shard, origin, seq);
            }
            Message::Acknowledge {
                shard,
                origin,
                seq,
                continuation,
            } if means_the_same(shard, origin, continuation, Mutant::VoidAcknowledged) => {
                self.on_acknowledge(turn, from, shard, origin, seq);
            }
            _ => {}
        }
    }

    /// Whether the uncommitted entries of an own log may be void: a store that went back does not know the terms that came after it.
    /// Then others that have applied those places may have applied other entries.
    pub(crate) fn may_be_void(&self, shard: ShardId, origin: Origin) -> bool {
        let is_fresh = self.logs.fresh_origin() == Some(&origin);
        let is_sure = self.votes() || is_fresh;
        !is_sure && self.keeps_roster(shard) && !self.rules.broken(Mutant::OwnVoidCommitted)
    }

    /// Ends the term of every continued log of a shard whose writer's term has changed between two rosters.
    pub(crate) fn end_continued(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        before: &Roster,
        roster: &Roster,
    ) {
        let has_changed = |origin: &Origin| {
            before.term(origin.node) != roster.term(origin.node)
                || roster.has_rewritten(*origin, before)
        };
        for origin in roster.continued().filter(has_changed) {
            let is_own = origin.node == self.me.node;
            if roster.has_rewritten(origin, before) && !self.rules.broken(Mutant::VoidKept) {
                match is_own {
                    // It has written in a term of which this store knows nothing.
                    true => self.lose_data(turn),
                    false => self.cut_log(turn, shard, origin, 0),
                }
            } else {
                let end_in = |it: &Roster| it.ends().get(&(shard, origin)).copied().unwrap_or(0);
                // What lies before an old end may be gone with the stores of an evicted region: that is no news of a loss.
                let end = match end_in(roster) > end_in(before) {
                    true => end_in(roster),
                    false => end_in(roster).min(held_to(self, shard, origin)),
                };
                self.end_log(turn, shard, origin, end);
            }
            if is_own && self.is_lost() {
                // It begins no term, which would take void entries out.
                self.give_up_log(turn, shard, origin);
            }
        }
    }

    /// Commits a log of this region up to its end in a term, and takes out what lies behind, but at its writer.
    pub(crate) fn end_log(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        origin: Origin,
        end: Seq,
    ) {
        let logged = held_to(self, shard, origin);
        if origin.node != self.me.node {
            self.cut_log(turn, shard, origin, end);
            self.apply_up_to(turn, shard, origin, end.min(logged), &mut BTreeMap::new());
        } else if end <= logged {
            self.commit_own(turn, shard, origin, end);
        } else {
            // Others hold more of an own log than this store.
            self.lose_data(turn);
        }
    }
}
