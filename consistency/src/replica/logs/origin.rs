//! Chooses the origin under which this node appends entries. An *origin* is the only writer of a log: a node ID and a random
//! incarnation number.
//!
//! A node normally continues its logs after a restart. If its store may have lost the end of a log, however, continuing
//! could give two different entries the same number. A node that must write while it is not sure where its logs end
//! therefore takes a new origin, which starts new logs.

use std::collections::BTreeSet;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::effect::Note;
use crate::layout;
use crate::mutants::Mutant;
use crate::port::Family;
use crate::version::Origin;

use crate::replica::Replica;
use crate::replica::step::Step;

/// The origins of this node.
#[derive(Debug, Default)]
pub(super) struct Origins {
    /// Oldest first.
    pub(super) all: Vec<Origin>,
    /// Whether the last origin was created since startup.
    pub(super) is_fresh: bool,
    /// The number of origins at the start of `all` whose logs ended with a data loss.
    lost: usize,
}

impl Encode for Origins {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.all.iter().copied());
        if self.lost > 0 {
            out.number(self.lost as u64);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Origins> {
        Ok(Origins {
            all: input.list("origins")?,
            is_fresh: false,
            lost: match input.is_empty() {
                true => 0,
                false => input.small("lost origins")?,
            },
        })
    }
}

impl Replica {
    /// The origin for new entries. Creates a new origin if this node is not sure where the current origin's logs end.
    pub(crate) fn open_origin(&mut self, step: &mut Step<'_>) -> Origin {
        let voting = self.votes();
        let sure =
            self.logs.origins.is_fresh || (voting && !self.rules.broken(Mutant::LogEachStart));
        if let Some(origin) = self.logs.origins.all.last().filter(|_| sure) {
            return *origin;
        }
        self.renew_origin(step)
    }

    /// Creates an origin that no log has used yet.
    pub(crate) fn renew_origin(&mut self, step: &mut Step<'_>) -> Origin {
        // The first origin normally takes the node's own incarnation number, but only once peers have confirmed that the store has lost no
        // data. An unconfirmed store without origins may be an old copy of a store that later used that number.
        let first = self.logs.origins.all.is_empty() && self.votes();
        let incarnation = match first {
            true => self.me.incarnation,
            false => {
                step.note(Note::OriginRenewed);
                (self.random.next() as u32).max(1)
            }
        };
        let origin = Origin {
            node: self.me.node,
            incarnation,
        };
        self.logs.origins.all.push(origin);
        self.logs.origins.is_fresh = true;
        self.store_origins(step);
        origin
    }

    fn store_origins(&self, step: &mut Step<'_>) {
        debug_assert!(
            self.logs.origins.lost <= self.logs.origins.all.len(),
            "origins that ended with a loss must stay in the list"
        );
        step.store(Family::Meta, layout::ORIGINS.into(), &self.logs.origins);
    }

    /// Rebuilds the list of this node's origins after a data loss, from the copied logs and the origins that peers reported
    /// in `told`. All these logs end now.
    pub(crate) fn find_own_logs(&mut self, step: &mut Step<'_>, mut told: BTreeSet<Origin>) {
        let logs = self.shards.values().flat_map(|it| it.logs_of(self.me.node));
        told.extend(logs.map(|it| it.0));
        let known = std::mem::take(&mut self.logs.origins.all);
        self.logs.origins.all = told.into_iter().filter(|it| !known.contains(it)).collect();
        self.logs.origins.all.extend(known);
        self.logs.origins.lost = self.logs.origins.all.len();
        self.store_origins(step);
    }

    /// Whether one of this node's logs ended with a data loss.
    pub(crate) fn has_ended_with_loss(&self, origin: Origin) -> bool {
        let Origins { all, lost, .. } = &self.logs.origins;
        all.iter().take(*lost).any(|it| *it == origin)
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Origins);
