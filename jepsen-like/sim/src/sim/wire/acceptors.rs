//! The rules of a Paxos acceptor (W1 to W3), which the strong register, seals and the configuration share.

use std::fmt::Debug;

use hansa_consistency::version::Ballot;

use super::marks::Marks;
use super::senders::Sent;
use super::{Check, Rule};

/// The statements of one message about its sender's acceptor.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Votes {
    /// The ballot that the acceptor accepts.
    pub(super) accepts: Option<Ballot>,
    /// The ballot that the acceptor reports as its last acceptance.
    pub(super) reports: Option<Ballot>,
    /// Whether `reports` is the highest ballot of several acceptors, and so only an upper bound for the sender.
    pub(super) is_report_merged: bool,
    /// The acceptor may have discarded its acceptances below this ballot, so they do not bind `reports`.
    pub(super) discarded_below: Option<Ballot>,
    /// The ballot that the acceptor promises.
    pub(super) promises: Option<Ballot>,
    /// Whether the protocol allows the same promise twice.
    pub(super) may_repeat: bool,
}

/// An announced promise. It excludes every later acceptance between its two ballots. An acceptor may repeat its last acceptance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Promise {
    ballot: Ballot,
    accepted: Ballot,
}

/// The highest announced votes. A key names an acceptor and the subject of its votes.
#[derive(Debug)]
pub(super) struct Acceptors<K> {
    promised: Marks<K, Promise>,
    accepted: Marks<K, Ballot>,
}

impl<K> Default for Acceptors<K> {
    fn default() -> Acceptors<K> {
        Acceptors {
            promised: Marks::default(),
            accepted: Marks::default(),
        }
    }
}

impl<K: Ord + Clone + Debug> Acceptors<K> {
    /// Checks and records the votes of a message. `binds` decides whether an earlier message still binds the acceptor under a rule.
    pub(super) fn observe(
        &mut self,
        check: &mut Check<'_>,
        key: &K,
        votes: Votes,
        binds: impl Fn(Rule, &Sent) -> bool,
    ) {
        if let Some(ballot) = votes.accepts {
            self.check_acceptance(check, key, ballot, &|at| binds(Rule::Acceptance, at));
            self.accepted.raise(key, ballot, check.sent);
        }
        if let Some(ballot) = votes.reports {
            let claim = (ballot, votes.discarded_below);
            self.check_not_below_accepted(check, key, claim, Rule::Report, "reports", &|at| {
                binds(Rule::Report, at)
            });
            if !votes.is_report_merged {
                self.accepted.raise(key, ballot, check.sent);
            }
        }
        if let Some(ballot) = votes.promises {
            self.check_promise(check, key, ballot, votes.may_repeat, &|at| {
                binds(Rule::Promise, at)
            });
            let accepted = votes.accepts.or(votes.reports).unwrap_or(Ballot::ZERO);
            self.promised
                .raise(key, Promise { ballot, accepted }, check.sent);
        }
    }

    fn check_acceptance(
        &mut self,
        check: &mut Check<'_>,
        key: &K,
        ballot: Ballot,
        binds: &dyn Fn(&Sent) -> bool,
    ) {
        let now = check.sent;
        // The order of the two messages need not be known: if the acceptance came first, the promise had to report it.
        let is_excluded = |it: Promise, at: &Sent| {
            it.accepted < ballot && ballot < it.ballot && !now.precedes(at)
        };
        if let Some((promise, at)) = self.promised.contradicted(key, is_excluded, binds) {
            let problem = format!("{key:?} accepts {ballot:?} despite its {promise:?}");
            check.report(Rule::Acceptance, &problem, Some(at));
        }
        let claim = (ballot, None);
        self.check_not_below_accepted(check, key, claim, Rule::Acceptance, "accepts", binds);
    }

    /// Checks that a ballot is not below an earlier acceptance that is at least `least`. `verb` says what the message does with the ballot.
    fn check_not_below_accepted(
        &mut self,
        check: &mut Check<'_>,
        key: &K,
        (ballot, least): (Ballot, Option<Ballot>),
        rule: Rule,
        verb: &str,
        binds: &dyn Fn(&Sent) -> bool,
    ) {
        let now = check.sent;
        let is_higher =
            |it: Ballot, at: &Sent| it > ballot && Some(it) >= least && at.precedes(&now);
        if let Some((accepted, at)) = self.accepted.contradicted(key, is_higher, binds) {
            let problem = format!("{key:?} {verb} {ballot:?} after it accepted {accepted:?}");
            check.report(rule, &problem, Some(at));
        }
    }

    fn check_promise(
        &mut self,
        check: &mut Check<'_>,
        key: &K,
        ballot: Ballot,
        may_repeat: bool,
        binds: &dyn Fn(&Sent) -> bool,
    ) {
        let now = check.sent;
        let blocks = |it: Ballot, at: &Sent| {
            (it > ballot || (it == ballot && !may_repeat)) && at.precedes(&now)
        };
        let promise_blocks = |it: Promise, at: &Sent| blocks(it.ballot, at);
        if let Some((promise, at)) = self.promised.contradicted(key, promise_blocks, binds) {
            let problem = format!("{key:?} promises {ballot:?} despite its {promise:?}");
            check.report(Rule::Promise, &problem, Some(at));
        }
        if let Some((accepted, at)) = self.accepted.contradicted(key, blocks, binds) {
            let problem = format!("{key:?} promises {ballot:?} after it accepted {accepted:?}");
            check.report(Rule::Promise, &problem, Some(at));
        }
    }
}
