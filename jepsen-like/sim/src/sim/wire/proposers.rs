//! The rules of a Paxos proposer (W4 and W5), which the strong register, seals and the configuration share.
//!
//! W5 does not span a data loss, which can take the stored clock bound with it.

use std::collections::BTreeMap;
use std::fmt::Debug;

use hansa_consistency::configuration::Chain;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Message, SealStep};
use hansa_consistency::version::Ballot;

use super::marks::Marks;
use super::senders::Sent;
use super::{Check, Rule};

/// The first value that was sent for each identifier, such as a ballot and its subject.
#[derive(Debug)]
pub(super) struct Values<K, V>(BTreeMap<K, (V, Sent)>);

impl<K, V> Default for Values<K, V> {
    fn default() -> Values<K, V> {
        Values(BTreeMap::new())
    }
}

impl<K: Ord + Debug, V: Clone + Debug> Values<K, V> {
    /// Checks W4.
    pub(super) fn observe(
        &mut self,
        check: &mut Check<'_>,
        key: K,
        value: &V,
        are_equal: impl FnOnce(&V, &V) -> bool,
    ) {
        self.check(check, Rule::OneValue, key, value, are_equal);
    }

    /// Reports a second value of an identifier as a violation of `rule`.
    pub(super) fn check(
        &mut self,
        check: &mut Check<'_>,
        rule: Rule,
        key: K,
        value: &V,
        are_equal: impl FnOnce(&V, &V) -> bool,
    ) {
        let Some((known, at)) = self.0.get(&key) else {
            self.0.insert(key, (value.clone(), check.sent));
            return;
        };
        if !are_equal(known, value) {
            let problem = format!("{key:?} has two values: {value:?} after {known:?}");
            check.report(rule, &problem, Some(*at));
        }
    }
}

/// The highest ballot number that each node has used or reserved. All ballots of a node come from one clock.
#[derive(Debug, Default)]
pub(super) struct Proposers(Marks<NodeId, u64>);

/// The sender's own ballot in a request, and the ballot that the request reserves.
fn own_ballots(message: &Message) -> Option<(Ballot, Option<Ballot>)> {
    match message {
        Message::Prepare { ballot, .. } | Message::Chain(Chain::Prepare { ballot, .. }) => {
            Some((*ballot, None))
        }
        // An accept request without a next ballot resends the value of an earlier proposal.
        Message::Accept { ballot, next, .. } if next.is_some() => Some((*ballot, *next)),
        Message::Delegate(it) if it.promises.by.len() == 1 => Some((it.ballot, it.next)),
        Message::Seal(it) if it.step == SealStep::Prepare => Some((it.ballot, None)),
        _ => None,
    }
}

impl Proposers {
    /// Checks W5.
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        let Some((ballot, next)) = own_ballots(message) else {
            return;
        };
        let now = check.sent;
        let is_reused = |known: u64, at: &Sent| ballot.n <= known && at.life < now.life;
        let binds = |at: &Sent| at.losses == now.losses;
        if let Some((known, at)) = self.0.contradicted(&now.node, is_reused, binds) {
            let problem =
                format!("{ballot:?} is not above the ballot number {known} from before a restart");
            check.report(Rule::FreshBallot, &problem, Some(at));
        }
        self.0.raise(&now.node, next.unwrap_or(ballot).n, now);
    }
}
