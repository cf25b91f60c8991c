//! The reaction to a damaged record or to lost data, shared by all subsystems.
//!
//! A damaged row is fetched from a peer, and a damaged index entry is derived again. Any other damaged record stops the node from *voting*, that is, from acting as a Paxos acceptor.

use crate::effect::Note;
use crate::key::is_index_entry;
use crate::port::{Damaged, Family};
use crate::request::{Reason, Refusal};

use super::Replica;
use super::step::Step;

impl Replica {
    /// Handles a damaged record, and returns the error for the client. A row is repaired from a peer. Any other damage stops
    /// this node from voting.
    pub(crate) fn handle_damage(&mut self, step: &mut Step<'_>, damage: Damaged) -> Refusal {
        step.note(Note::DamageMet);
        let is_entry = damage.family == Family::Data && is_index_entry(&damage.key);
        let help = match damage.family {
            _ if is_entry => "this node rebuilds the index automatically",
            Family::Data => "this node repairs the row automatically if a peer has it",
            _ => "`hansa check` shows whether this node heals itself or needs an operator",
        };
        let message = format!("{damage}; try another node ({help})");
        match damage.family {
            _ if is_entry => self.indexes.drop_damaged_entry(step, &damage.key),
            Family::Data => self
                .maintenance
                .remember_damaged(&damage.key, self.batches.caps.damaged_rows),
            _ => self.membership.lose_vote(step),
        }
        if !is_entry {
            self.damage = Some(damage);
        }
        Refusal::not_applied(Reason::Damaged, message)
    }

    /// Puts this node into the `lost` state, in which it does not vote and recovers its data from peers. Does nothing if that recovery is
    /// already running.
    pub(crate) fn lose_data(&mut self, step: &mut Step<'_>) {
        let last_ping = self.sessions.newest_ping();
        self.membership.lose(step, self.shards.keys(), last_ping);
    }
}
