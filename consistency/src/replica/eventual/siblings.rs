//! Eventual and session writes to multi-value registers (`value/siblings.rs`).
//!
//! A plain put replaces nothing: its value is kept next to the existing values. Such concurrent values are *siblings*. A write that names
//! the values that its client has read replaces exactly those values, on every replica that applies the entry.

use bytes::Bytes;

use crate::key::ShardId;
use crate::mutants::Mutant;
use crate::record::Entry;
use crate::request::{Command, Refusal};
use crate::value::{Actor, Seen, Siblings, State};
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::replies::unwritable;
use crate::replica::step::Step;

impl Replica {
    /// The state that a command merges into a multi-value register, or `None` if the command is not such a write.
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

    /// Gives new IDs to the siblings in a local entry that is about to be appended again at a new position, because a sibling's ID is its
    /// log position. No replica has applied the entry yet. With the old ID, a client that reads the sibling could appear to have seen the
    /// writes that precede the old position.
    pub(crate) fn rename_siblings(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        from: Dot,
        entry: &mut Entry,
    ) {
        let origin = self.open_origin(step);
        let to = (Actor::Origin(origin), self.next_seq(shard, origin));
        for change in &mut entry.changes {
            if let State::Siblings(siblings) = &mut change.state {
                siblings.rename((Actor::Origin(from.origin), from.seq), to);
            }
        }
    }
}
