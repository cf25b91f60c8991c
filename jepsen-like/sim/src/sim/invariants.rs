//! Protocol invariants that clients cannot observe, checked on every outgoing message and every durable vote.
//!
//! - S1: the cluster has at most one value per row and ballot.
//! - S7: an eventual or session read never shows a strong write that was not chosen. For the write of a transaction, invariant T1 of
//!   `transactions.rs` applies instead.
//! - H1 to H6: wrong wall clocks do not disturb the nodes' times. `world/clocks.rs` defines these invariants.
//! - C1: at most one configuration is reported as chosen for each version.
//! - Q1: the replicas that a strong reply names form a quorum of the shard's voters in some past or current topology.
//! - A1: a node continues its existing logs. It starts a new log only after a startup that ended before its peers had
//!   replied. This is checked only in profiles that guarantee it
//!   ([`Profile::stays_connected`](super::profile::Profile)).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::codec::Encoder;
use hansa_consistency::configuration::{Chain, Configuration};
use hansa_consistency::key::{NodeId, Row, ShardId};
use hansa_consistency::message::{Delegated, Envelope, Message};
use hansa_consistency::quorum::Tally;
use hansa_consistency::register::StrongValue;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::topology::Topology;
use hansa_consistency::version::{Ballot, Origin, Seq};

use super::transactions::Ledger;

/// The observed value and votes of one ballot. A vote may become durable before its proposal is observed.
#[derive(Debug, Default)]
struct Proposal {
    value: Option<(u128, Bytes)>,
    votes: Tally,
}

/// The checker of the invariants.
#[derive(Debug, Default)]
pub struct Invariants {
    proposals: BTreeMap<(Row, Ballot), Proposal>,
    /// Per row, the etags of chosen values.
    chosen: BTreeMap<Row, BTreeSet<Bytes>>,
    /// The chosen configurations, by version.
    configurations: BTreeMap<u64, Arc<Configuration>>,
    /// The earlier topologies. A value that a quorum of any of them accepted may also be chosen.
    earlier: Vec<Arc<Topology>>,
    pub(super) transactions: Ledger,
    violations: Vec<String>,
}

impl Invariants {
    /// Checks a message that leaves a node. Its hybrid clock must not exceed `clock_ms_max`.
    pub(crate) fn check_message(
        &mut self,
        topology: &Topology,
        envelope: &Envelope,
        clock_ms_max: u64,
    ) {
        let ahead_ms = envelope.hlc.ms().saturating_sub(clock_ms_max);
        if ahead_ms > 0 {
            let node = envelope.from.0;
            self.violations.push(format!(
                "H1: the clock of node {node} runs {ahead_ms} ms beyond its bound"
            ));
        }
        match &envelope.message {
            Message::Accept {
                vote,
                ballot,
                value,
                next: _,
            } => {
                self.proposed(&vote.row, *ballot, value);
                self.count(topology, &vote.row, *ballot);
            }
            Message::Delegated(Delegated {
                vote,
                ballot,
                executed,
                ..
            }) => {
                self.proposed(&vote.row, *ballot, &executed.value);
                self.count(topology, &vote.row, *ballot);
            }
            Message::Chain(Chain::Chosen(chosen)) => {
                let version = chosen.version;
                if self
                    .configurations
                    .entry(version)
                    .or_insert_with(|| chosen.clone())
                    != chosen
                {
                    self.violations
                        .push(format!("C1: two configurations of version {version}"));
                }
            }
            _ => {}
        }
    }

    /// Records a topology that was in effect until now.
    pub fn placed(&mut self, topology: &Arc<Topology>) {
        if self.earlier.last() != Some(topology) {
            self.earlier.push(topology.clone());
        }
    }

    fn proposed(&mut self, row: &Row, ballot: Ballot, value: &StrongValue) {
        // A stored vote can lack its request IDs. The replica's audit checks those.
        let mut out = Encoder::default();
        value.encode_without_request_ids(&mut out);
        let digest = xxhash_rust::xxh3::xxh3_128(&out.finish());
        let proposal = self.proposals.entry((row.clone(), ballot)).or_default();
        if proposal.value.is_none() {
            self.transactions.proposed(row, ballot, value);
        }
        let known = proposal.value.get_or_insert_with(|| (digest, value.etag()));
        if known.0 != digest {
            self.violations.push(format!(
                "S1: two values under ballot {ballot:?} of row {row:?}"
            ));
        }
    }

    /// Checks the logs that a node reports as its own. `unanswered` counts its startups that ended before its peers
    /// replied.
    pub fn stated(&mut self, by: NodeId, logs: &[(ShardId, Origin, Seq)], unanswered: usize) {
        let mut of_shard: BTreeMap<ShardId, BTreeSet<Origin>> = BTreeMap::new();
        let is_own_log = |it: &&(_, Origin, _)| it.1.node == by && it.1.incarnation != 0;
        for (shard, origin, _) in logs.iter().filter(is_own_log) {
            of_shard.entry(*shard).or_default().insert(*origin);
        }
        let most = of_shard.values().map(BTreeSet::len).max().unwrap_or(0);
        if most > 1 + unanswered {
            let node = by.0;
            self.violations.push(format!(
                "A1: node {node} has {most} logs of a shard, and {unanswered} starts that ended unanswered"
            ));
        }
    }

    /// Records an acceptor's vote that has become durable.
    pub fn accepted(&mut self, topology: &Topology, by: NodeId, row: &Row, vote: &Accepted) {
        let ballot = vote.ballot;
        let proposal = self.proposals.entry((row.clone(), ballot)).or_default();
        proposal.votes.count(by);
        self.proposed(row, ballot, &vote.value);
        self.count(topology, row, ballot);
    }

    fn count(&mut self, topology: &Topology, row: &Row, ballot: Ballot) {
        let Some(proposal) = self.proposals.get(&(row.clone(), ballot)) else {
            return;
        };
        let is_quorum = self.is_quorum(topology, row.shard(), &proposal.votes);
        if let Some((_, etag)) = proposal.value.as_ref().filter(|_| is_quorum) {
            self.transactions.chosen(row, ballot);
            self.chosen
                .entry(row.clone())
                .or_default()
                .insert(etag.clone());
        }
    }

    fn is_quorum(&self, topology: &Topology, shard: ShardId, votes: &Tally) -> bool {
        let mut all = self.earlier.iter().map(|it| &**it).chain([topology]);
        all.any(|it| match it.is_regional(shard.keyspace) {
            true => !it
                .voters(shard)
                .regions_reached(|node| votes.has(node))
                .is_empty(),
            false => votes.reached(&it.voters(shard)),
        })
    }

    /// The etags of a row's chosen values.
    pub(super) fn chosen_versions(&self, row: &Row) -> Option<&BTreeSet<Bytes>> {
        self.chosen.get(row)
    }

    /// Whether a quorum has accepted this ballot of a row, or a higher ballot.
    pub(super) fn has_chosen_from(&self, topology: &Topology, row: &Row, ballot: Ballot) -> bool {
        let later = self.proposals.range((row.clone(), ballot)..);
        later
            .take_while(|((other, _), _)| other == row)
            .any(|(_, it)| self.is_quorum(topology, row.shard(), &it.votes))
    }

    /// Whether a ballot of a row is chosen once the vote of the node `by` is durable.
    pub(super) fn is_chosen_with(
        &self,
        topology: &Topology,
        row: &Row,
        ballot: Ballot,
        by: NodeId,
    ) -> bool {
        let proposal = self.proposals.get(&(row.clone(), ballot));
        let mut votes = proposal.map(|it| it.votes.clone()).unwrap_or_default();
        votes.count(by);
        self.is_quorum(topology, row.shard(), &votes)
    }

    /// Checks that the replicas in a strong operation's receipt form a quorum.
    pub fn decided(&mut self, topology: &Topology, row: &Row, by: &[NodeId]) {
        if !self.is_quorum(topology, row.shard(), &by.iter().copied().collect()) {
            self.violations.push(format!(
                "Q1: row {row:?} was decided by {by:?}, which are no quorum"
            ));
        }
    }

    /// Checks the version that an eventual or session read of a register returned.
    pub fn shown(&mut self, row: &Row, etag: &Bytes) {
        // Byte 12 of a register's etag is 0 for a strong write and 1 for an eventual write.
        let strong = etag.len() > 12 && etag[12] == 0;
        if strong
            && self
                .transactions
                .check_version(row, etag, "shown")
                .is_none()
            && !self
                .chosen
                .get(row)
                .is_some_and(|chosen| chosen.contains(etag))
        {
            self.violations.push(format!(
                "S7: a read of row {row:?} showed a strong write that is not chosen"
            ));
        }
    }

    /// Records a violation that another check has found.
    pub(super) fn report(&mut self, violation: String) {
        self.violations.push(violation);
    }

    /// Returns the violations in order.
    #[must_use]
    pub fn violations(&self) -> &[String] {
        &self.violations
    }
}
