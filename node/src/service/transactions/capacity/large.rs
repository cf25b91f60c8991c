//! Limits the *large* transactions of a node whose decisions are delayed.
//!
//! A slow node decides only a few large transactions in a second, so it seems uncongested between two decisions, and its credit grows
//! back. Its transactions would then queue until their intents time out, and other nodes would add to the load by recovering them. This
//! limit changes only with decisions: a delayed one halves it, and a prompt one raises it a little.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::key::KeyspaceId;
use tokio::time::Instant;

use crate::limits::{
    TRANSACTION_DECISION_DELAY_MAX, TRANSACTION_UNITS_LIGHT_MAX, TRANSACTION_UNITS_RUNNING_MIN,
};

/// The units by which a prompt decision raises the limit.
const GROWTH: usize = TRANSACTION_UNITS_RUNNING_MIN / 2;

/// How long the limit lasts after it was last halved.
const LIMIT_LASTS: Duration = Duration::from_secs(10);

/// The duration of a decision without queueing, until it has been measured. If the quorum is much farther away, the limit shrinks once
/// to its minimum, where the true duration shows.
const ASSUMED_DECISION_TIME: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct LargeTransactions {
    running: usize,
    running_units: usize,
    limit: Option<Limit>,
    /// For each keyspace, the duration of a decision that does not queue behind large transactions. The scheduler's usual duration
    /// cannot replace it, because the scheduler accepts the first duration and any lasting delay, even if large transactions cause them.
    decision_times: BTreeMap<KeyspaceId, Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// Another large transaction can start while at most this many of their units are running.
    units: usize,
    halved_at: Instant,
}

fn is_large(units: usize) -> bool {
    units > TRANSACTION_UNITS_LIGHT_MAX
}

impl LargeTransactions {
    /// Whether a transaction of this size may start.
    pub(super) fn allow(&self, units: usize) -> bool {
        !is_large(units) || self.limit.is_none_or(|it| self.running_units <= it.units)
    }

    pub(super) fn start(&mut self, units: usize) {
        if is_large(units) {
            self.running += 1;
            self.running_units += units;
        }
    }

    pub(super) fn release(&mut self, units: usize) {
        if is_large(units) {
            self.running -= 1;
            self.running_units -= units;
        }
    }

    pub(super) fn note_decision(&mut self, now: Instant, keyspace: KeyspaceId, took: Duration) {
        // The scheduler starts this many transactions despite the limit, so less work could not shorten the decision.
        let is_minimal =
            self.running <= 1 || self.running_units < 2 * TRANSACTION_UNITS_RUNNING_MIN;
        let usual = self.decision_times.entry(keyspace);
        let usual = usual.or_insert(ASSUMED_DECISION_TIME);
        if took < *usual || is_minimal {
            *usual = took;
        }
        if took > *usual + TRANSACTION_DECISION_DELAY_MAX {
            self.halve_limit(now, took);
        } else if let Some(limit) = &mut self.limit {
            limit.units = limit.units.saturating_add(GROWTH);
        }
    }

    fn halve_limit(&mut self, now: Instant, took: Duration) {
        // A decision that was sent before the last halving does not show its effect.
        if self.limit.is_some_and(|it| now < it.halved_at + took) {
            return;
        }
        let units = self.limit.map_or(usize::MAX, |it| it.units);
        self.limit = Some(Limit {
            units: units.min(self.running_units) / 2,
            halved_at: now,
        });
    }

    pub(super) fn expire_limit(&mut self, now: Instant) {
        self.limit.take_if(|it| now >= it.halved_at + LIMIT_LASTS);
    }
}
