//! Eventual and session writes to multi-value registers (`value/siblings.rs`).
//!
//! A plain put replaces nothing: its value becomes a sibling of the existing values. A write that names the values that
//! its client has read replaces exactly those values, on every replica that applies the entry.

use bytes::Bytes;

use crate::key::ShardId;
use crate::mutants::Mutant;
use crate::record::Entry;
use crate::request::{Command, Refusal};
use crate::value::{Actor, Seen, Siblings, State};
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::replies::unwritable;
use crate::replica::step::Turn;

impl Replica {
    /// What a command merges into a row of siblings; `None` when it is no write of theirs.
    pub(crate) fn sibling(
        &self,
        command: &Command,
        before: Option<&State>,
        dot: Dot,
    ) -> Option<Result<State, Refusal>> {
        let found = || match before {
            Some(State::Siblings(siblings)) => siblings.seen(),
            _ => Seen::default(),
        };
        let (seen, value): (Seen, Option<Bytes>) = match command {
            Command::Put(_, value) if self.rules.broken(Mutant::PutReplacesUnread) => {
                (found(), Some(value.clone()))
            }
            Command::Put(_, value) => (Seen::default(), Some(value.clone())),
            Command::Delete(_) => (found(), None),
            Command::Replace(_, _, value) if self.rules.broken(Mutant::ReplacesUnread) => {
                (found(), value.clone())
            }
            Command::Replace(_, seen, value) => (seen.clone(), value.clone()),
            _ => return None,
        };
        let name = (Actor::Origin(dot.origin), dot.seq);
        Some(Siblings::change(before, name, value, &seen).map_err(unwritable))
    }

    /// An own entry goes to the log that is open now. Nobody has applied it, so its values take the names of their new place: under
    /// the old ones a reader might seem to have seen what stands before them at their old places.
    pub(crate) fn rename_siblings(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        from: Dot,
        entry: &mut Entry,
    ) {
        let origin = self.open_origin(turn);
        let to = (Actor::Origin(origin), self.next_seq(shard, origin));
        for change in &mut entry.changes {
            if let State::Siblings(siblings) = &mut change.state {
                siblings.rename((Actor::Origin(from.origin), from.seq), to);
            }
        }
    }
}
