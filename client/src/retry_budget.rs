//! Stops the retries after `OVERLOADED` to a node that keeps rejecting the client, so that they cannot sustain its overload.
//!
//! As in gRPC's retry throttling (gRFC A6), each endpoint has its own budget, which rejections drain and successes refill. Failover to a
//! healthy node is therefore never blocked. Unlike in gRPC, time also refills the budget, so a client with few calls always retries.
//! `client/conformance/protocols.md` states the rule for all SDKs.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The *debt* that one rejection adds. Debt is measured as the time that repays it.
const REJECTION_COST: Duration = Duration::from_millis(50);
/// The debt that one success repays.
const SUCCESS_REFUND: Duration = Duration::from_millis(5);
/// The debt up to which retries continue. The debt never exceeds twice this amount.
const DEBT_ALLOWED: Duration = Duration::from_secs(2);
/// How long the debt may be higher before retries stop, so that the calls of a short burst keep all their retries.
const BURST_ALLOWED: Duration = Duration::from_secs(1);

/// The retry budget of one endpoint. It holds `None` until the first rejection.
#[derive(Debug, Default)]
pub(crate) struct RetryBudget(Mutex<Option<Debt>>);

#[derive(Clone, Copy, Debug)]
struct Debt {
    repaid_at: Instant,
    /// The time of the last rejection that found the debt within [`DEBT_ALLOWED`].
    allowed_at: Instant,
}

impl RetryBudget {
    fn debt(&self) -> MutexGuard<'_, Option<Debt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn rejected(&self, now: Instant) {
        let mut debt = self.debt();
        let debt = debt.get_or_insert(Debt {
            repaid_at: now,
            allowed_at: now,
        });
        let owed = debt.repaid_at.saturating_duration_since(now);
        if owed <= DEBT_ALLOWED {
            debt.allowed_at = now;
        }
        debt.repaid_at = now + (owed + REJECTION_COST).min(2 * DEBT_ALLOWED);
    }

    pub(crate) fn succeeded(&self) {
        if let Some(debt) = self.debt().as_mut()
            && let Some(earlier) = debt.repaid_at.checked_sub(SUCCESS_REFUND)
        {
            debt.repaid_at = earlier;
        }
    }

    pub(crate) fn is_exhausted(&self, now: Instant) -> bool {
        let debt = *self.debt();
        debt.is_some_and(|it| {
            it.repaid_at > now + DEBT_ALLOWED && now >= it.allowed_at + BURST_ALLOWED
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records one rejection and some successes at each interval, for ten seconds. Returns the budget and the time of the last rejection.
    fn after_load(interval_ms: u64, successes: usize) -> (RetryBudget, Instant) {
        let (budget, mut now) = (RetryBudget::default(), Instant::now());
        for _ in 0..10_000 / interval_ms {
            now += Duration::from_millis(interval_ms);
            budget.rejected(now);
            (0..successes).for_each(|_| budget.succeeded());
        }
        (budget, now)
    }

    #[test]
    fn retry_budget_is_exhausted_only_while_an_overload_lasts() {
        let (budget, now) = after_load(1, 1);
        assert!(budget.is_exhausted(now));
        assert!(!budget.is_exhausted(now + DEBT_ALLOWED));
    }

    #[test]
    fn retry_budget_lasts_if_rejections_are_few_or_a_small_share() {
        for (interval_ms, successes) in [(100, 0), (1, 10)] {
            let (budget, now) = after_load(interval_ms, successes);
            assert!(!budget.is_exhausted(now));
        }
    }

    #[test]
    fn retry_budget_outlasts_a_short_burst() {
        let (budget, now) = (RetryBudget::default(), Instant::now());
        (0..10_000).for_each(|_| budget.rejected(now));
        assert!(!budget.is_exhausted(now + BURST_ALLOWED / 2));
    }
}
