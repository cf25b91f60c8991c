//! Selects the rounds and findings that fit on the page, so that links point only to items that are shown.

use std::collections::BTreeSet;

use super::escape::text;
use crate::run::{Outcome, Round};

/// The maximum number of rounds to list. Failed rounds take priority, and then earlier rounds.
const ROUNDS_MAX: usize = 300;
/// The maximum number of findings to show.
const FINDINGS_MAX: usize = 150;

/// The rounds and findings that are shown.
#[derive(Debug)]
pub(super) struct Selection {
    rounds: BTreeSet<u32>,
    /// Pairs of a round number and a finding's index in that round.
    findings: BTreeSet<(u32, usize)>,
}

impl Selection {
    /// Selects the rounds and findings with the highest priority.
    pub(super) fn of(outcome: &Outcome) -> Selection {
        let rounds = by_priority(outcome);
        let findings = rounds
            .iter()
            .flat_map(|round| (0..round.findings.len()).map(|at| (round.number, at)));
        Selection {
            findings: findings.take(FINDINGS_MAX).collect(),
            rounds: rounds.iter().take(ROUNDS_MAX).map(|it| it.number).collect(),
        }
    }

    pub(super) fn has_round(&self, number: u32) -> bool {
        self.rounds.contains(&number)
    }

    pub(super) fn has_finding(&self, round: u32, at: usize) -> bool {
        self.findings.contains(&(round, at))
    }

    /// Returns the text, linked to the round if the round is shown.
    pub(super) fn round(&self, number: u32, words: &str) -> String {
        match self.has_round(number) {
            true => format!("<a href=\"#round-{number}\">{}</a>", text(words)),
            false => text(words),
        }
    }

    /// Returns the text, linked to the finding if the finding is shown.
    pub(super) fn finding(&self, round: u32, at: usize, words: &str) -> String {
        match self.has_finding(round, at) {
            true => format!("<a href=\"#{}\">{}</a>", finding_id(round, at), text(words)),
            false => text(words),
        }
    }
}

/// The anchor of a finding.
pub(super) fn finding_id(round: u32, at: usize) -> String {
    format!("finding-{round}-{at}")
}

/// Sorts the rounds by their priority for space on the page.
pub(super) fn by_priority(outcome: &Outcome) -> Vec<&Round> {
    let mut rounds: Vec<&Round> = outcome.rounds.iter().collect();
    rounds.sort_by_key(|round| (round.is_clean(), round.number));
    rounds
}
