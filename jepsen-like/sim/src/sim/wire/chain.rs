//! The messages that decide the next configuration version: W1 to W4.
//!
//! W1 to W3 do not span a data loss, and skip a node that is recovering. Each restart of such a node discards its votes.

use std::sync::Arc;

use hansa_consistency::configuration::{Chain, Configuration};
use hansa_consistency::key::NodeId;
use hansa_consistency::message::Message;
use hansa_consistency::version::Ballot;

use super::acceptors::{Acceptors, Votes};
use super::proposers::Values;
use super::senders::Sent;
use super::{Check, Rule};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ConfigurationAcceptor {
    node: NodeId,
    version: u64,
}

/// The announced votes on all versions.
#[derive(Debug, Default)]
pub(super) struct Versions {
    acceptors: Acceptors<ConfigurationAcceptor>,
    values: Values<(u64, Ballot), Arc<Configuration>>,
}

impl Versions {
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        match message {
            Message::Chain(Chain::Accept { ballot, next }) => {
                self.check_value(check, *ballot, next)
            }
            Message::Chain(Chain::Promised {
                ballot, accepted, ..
            }) => {
                let votes = Votes {
                    reports: Some(accepted.as_ref().map_or(Ballot::ZERO, |it| it.0)),
                    promises: Some(*ballot),
                    ..Votes::default()
                };
                self.check_votes(check, votes);
                if let Some((ballot, next)) = accepted {
                    self.check_value(check, *ballot, next);
                }
            }
            Message::Chain(Chain::Accepted { ballot }) => {
                let votes = Votes {
                    accepts: Some(*ballot),
                    ..Votes::default()
                };
                self.check_votes(check, votes);
            }
            _ => {}
        }
    }

    fn check_votes(&mut self, check: &mut Check<'_>, votes: Votes) {
        let now = check.sent;
        if now.is_recovering {
            return;
        }
        // A vote does not name its version. A node votes only on the version after its own.
        let key = ConfigurationAcceptor {
            node: now.node,
            version: now.version + 1,
        };
        let binds = |_: Rule, at: &Sent| at.losses == now.losses;
        self.acceptors.observe(check, &key, votes, binds);
    }

    fn check_value(&mut self, check: &mut Check<'_>, ballot: Ballot, next: &Arc<Configuration>) {
        self.values
            .observe(check, (next.version, ballot), next, PartialEq::eq);
    }
}
