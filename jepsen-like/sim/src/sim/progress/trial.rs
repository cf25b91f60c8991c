//! The attempts of one cell since its last success.

use hansa_consistency::availability::STALL_MAX;
use hansa_consistency::request::Reason;

use super::attempt::Attempt;

/// The time without a success after which a cell stalls, in microseconds.
const STALL_US: u64 = STALL_MAX.as_micros() as u64;
/// Clients have stopped trying if they make no attempt for longer than this, in microseconds.
const IDLE_US: u64 = 5_000_000;
/// The number of attempts that a stall needs. Fewer attempts can all fail by chance.
const ATTEMPTS_MIN: usize = 6;
/// Attempts that are closer together than this count as one, in microseconds.
const BURST_US: u64 = 500_000;

#[derive(Debug, Default)]
pub(super) struct Trial {
    /// Oldest first.
    pub(super) attempts: Vec<Attempt>,
    /// The last error since the last success.
    pub(super) error: Option<Reason>,
    /// The expected failure that has explained the second half of the current stall at some time.
    pub(super) cause: Option<&'static str>,
    tried_us: u64,
    succeeded_us: u64,
}

impl Trial {
    pub(super) fn add(&mut self, attempt: Attempt) {
        self.tried_us = attempt.sent_us;
        let last = self.attempts.last();
        if last.is_none_or(|it| it.sent_us + BURST_US <= attempt.sent_us) {
            self.attempts.push(attempt);
        }
    }

    pub(super) fn succeed(&mut self, now_us: u64) {
        self.attempts.clear();
        (self.error, self.succeeded_us) = (None, now_us);
    }

    /// The first attempt, if it was made at least half the time of a stall ago.
    pub(super) fn overdue(&self, now_us: u64) -> Option<&Attempt> {
        let first = self.attempts.first();
        first.filter(|it| it.sent_us + STALL_US / 2 <= now_us)
    }

    /// Removes and returns the attempts if they form a stall.
    pub(super) fn take_stalled(&mut self, now_us: u64) -> Option<Vec<Attempt>> {
        let mut later_us = now_us;
        let before_pause = self.attempts.iter().rposition(|it| {
            let pause_us = later_us - it.sent_us;
            later_us = it.sent_us;
            pause_us > IDLE_US
        });
        self.attempts.drain(..before_pause.map_or(0, |it| it + 1));
        let is_stalled =
            self.attempts.len() >= ATTEMPTS_MIN && self.attempts[0].sent_us + STALL_US <= now_us;
        is_stalled.then(|| std::mem::take(&mut self.attempts))
    }

    /// Whether clients still try, and have had no success since a time.
    pub(super) fn has_failed_since(&self, since_us: u64, now_us: u64) -> bool {
        self.succeeded_us < since_us && now_us <= self.tried_us + IDLE_US
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::NodeId;

    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn tried_at(seconds: impl IntoIterator<Item = u64>) -> Trial {
        let mut trial = Trial::default();
        for second in seconds {
            trial.add(Attempt {
                sent_us: second * SECOND_US,
                node: NodeId(0),
                shards: Vec::new(),
                has_unknown_past: false,
                delivery: None,
            });
        }
        trial
    }

    fn stalls(mut trial: Trial, second: u64) -> bool {
        trial.take_stalled(second * SECOND_US).is_some()
    }

    #[test]
    fn trial_stalls_after_15_seconds_without_a_success() {
        assert!(!stalls(tried_at(1..=15), 15));
        assert!(stalls(tried_at(1..=15), 16));
        let mut trial = tried_at(1..=15);
        trial.succeed(15 * SECOND_US);
        assert!(!stalls(trial, 16));
    }

    #[test]
    fn trial_stalls_only_if_clients_keep_trying() {
        assert!(!stalls(tried_at(1..=10), 16));
        assert!(!stalls(tried_at((1..=3).chain(9..=16)), 16));
        assert!(!stalls(tried_at([1, 1, 1, 6, 11, 16]), 16));
    }

    #[test]
    fn trial_has_recovered_after_a_success_or_once_clients_stop() {
        let mut trial = tried_at(1..=40);
        trial.succeed(5 * SECOND_US);
        assert!(trial.has_failed_since(10 * SECOND_US, 40 * SECOND_US));
        assert!(!trial.has_failed_since(4 * SECOND_US, 40 * SECOND_US));
        assert!(!trial.has_failed_since(10 * SECOND_US, 50 * SECOND_US));
    }
}
