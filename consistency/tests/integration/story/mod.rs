//! Support for generated tests. A *story* is a sequence of requests and faults in an order that the test generates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_consistency::key::{NodeId, OpId};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Applied, Command, Level, Refusal, Reply, Request};
use proptest::prelude::*;

use super::support::cluster::Cluster;

/// The steps of a story. Each has a node's index, a code that selects the action, and a number that parameterizes the action. Each test
/// defines its own action codes.
pub(super) type Steps = Vec<(usize, u8, usize)>;

/// The proptest settings, with the number of stories per test. Failing stories are printed instead of being saved in the source tree.
pub(super) fn config() -> ProptestConfig {
    ProptestConfig {
        cases: 24,
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Runs stories with a *mutant* (a deliberate bug) enabled, and returns the message of the first story that fails. Panics if none fails.
#[cfg(feature = "mutants")]
pub(super) fn first_wrong(
    mutant: hansa_consistency::mutants::Mutant,
    stories: &impl Strategy<Value = (bool, Steps)>,
    judge: fn(Rules, bool, Steps) -> Result<(), TestCaseError>,
) -> String {
    let config = ProptestConfig {
        cases: 2000,
        max_shrink_iters: 0,
        ..config()
    };
    let rules = Rules::without(mutant);
    let judged = proptest::test_runner::TestRunner::new(config)
        .run(stories, |(several, steps)| judge(rules, several, steps));
    judged.expect_err("it goes on without the rule").to_string()
}

/// The result of a request.
pub(super) type Outcome = Result<Reply, Refusal>;

/// A cluster of three regions with fault injection. `A` is the data that a test keeps for each request.
pub(super) struct Story<A> {
    pub(super) nodes: Vec<NodeId>,
    cluster: Cluster,
    open: BTreeMap<OpId, A>,
    down: BTreeSet<NodeId>,
}

/// A fault at a node, or the end of faults.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The node loses its connection to another node.
    Disconnected(NodeId),
    /// All connections are restored.
    Healed,
    /// The node crashes. If a node is already down, all nodes are started instead.
    CrashedOrStarted,
}

impl<A> Story<A> {
    pub(super) fn new(rules: Rules, nodes_per_region: u16) -> Story<A> {
        let cluster = Cluster::with_rules(rules, 3, nodes_per_region);
        Story {
            nodes: cluster.machines.keys().copied().collect(),
            cluster,
            open: BTreeMap::new(),
            down: BTreeSet::new(),
        }
    }

    /// Sends a request to a node, if it is up.
    pub(super) fn ask(&mut self, node: NodeId, level: Level, command: Command, asked: A) {
        if self.down.contains(&node) {
            return;
        }
        let request = Request::new(command, level, self.cluster.now + Duration::from_secs(2));
        let id = self.cluster.ask(node, request);
        self.open.insert(id, asked);
    }

    /// Advances time, and returns the outcomes that arrived meanwhile.
    pub(super) fn run(&mut self, time: Duration) -> Vec<(A, Outcome)> {
        self.cluster.run_until(self.cluster.now + time);
        let outcomes = std::mem::take(&mut self.cluster.outcomes).into_iter();
        let answered = |(id, (_, result))| Some((self.open.remove(&id)?, result));
        outcomes.filter_map(answered).collect()
    }

    pub(super) fn happen(&mut self, node: NodeId, fault: Fault) {
        match fault {
            Fault::Disconnected(other) if other == node => {}
            Fault::Disconnected(other) => self.cluster.disconnect(node, other),
            Fault::Healed => self.cluster.heal(),
            Fault::CrashedOrStarted if self.down.is_empty() => {
                self.cluster.crash(node);
                self.down.insert(node);
            }
            Fault::CrashedOrStarted => self.start_all(),
        }
    }

    fn start_all(&mut self) {
        for node in std::mem::take(&mut self.down) {
            self.cluster.start(node);
        }
    }

    /// Ends all faults and waits until the replicas converge. Returns the outcomes that arrived meanwhile.
    pub(super) fn end(&mut self) -> Vec<(A, Outcome)> {
        self.start_all();
        self.cluster.heal();
        self.run(Duration::from_secs(30))
    }
}

/// Whether a write took effect. `None` if the outcome is unknown.
pub(super) fn applied(result: &Outcome) -> Option<bool> {
    match result {
        Ok(_) => Some(true),
        Err(refusal) if refusal.applied == Applied::No => Some(false),
        Err(_) => None,
    }
}
