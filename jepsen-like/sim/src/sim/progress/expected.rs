//! The stalls that the product is known to have. They are not violations.
//!
//! An entry recognizes its stalls by the state of the world, so it applies to every run. It also names an outage that causes such a stall.
//! A test fails once that outage no longer does, so a fix must remove its entry.

use hansa_consistency::key::NodeId;
use hansa_consistency::mutants::Rules;
use hansa_consistency::unstable::availability::Feature;
use hansa_jepsen_check::random::Random;

use super::situation::Situation;
use crate::sim::outages::conditions::{Case, Condition, Load};
use crate::sim::profile::{Profile, Shape};
use crate::sim::simulate_with_report;

struct ExpectedFailure {
    cause: &'static str,
    explains: fn(&Situation<'_>) -> bool,
    /// An outage that causes such a stall.
    example: Case,
}

/// A stall counts for the first entry that explains it.
static EXPECTED_FAILURES: [ExpectedFailure; 1] = [ExpectedFailure {
    cause: "A region seals the logs of silent replicas only, so requests wait for a replica that is partly cut off or recovering.",
    explains: |it| it.waits_for_writers() && it.has_unsealed_replica(),
    example: Case::new(Condition::NodeCutFromRegions, 3, Load::Levels),
}];

/// The cause of a stall, if the stall is expected.
pub(super) fn cause_of(stall: &Situation<'_>) -> Option<&'static str> {
    let entry = EXPECTED_FAILURES.iter().find(|it| (it.explains)(stall));
    entry.map(|it| it.cause)
}

/// Runs the example of each expected failure, and returns the causes that no longer stall it.
#[must_use]
pub fn fixed_failures() -> Vec<&'static str> {
    let is_fixed = |entry: &&ExpectedFailure| {
        let profile = Profile::of(1, Some(Shape::Busy));
        let setup = entry.example.setup(profile, &mut Random::new(1));
        let (_, reports) = simulate_with_report(1, setup, Rules::default(), &[]);
        !reports.expected_failures.contains(entry.cause)
    };
    let fixed = EXPECTED_FAILURES.iter().filter(is_fixed);
    fixed.map(|it| it.cause).collect()
}

impl Situation<'_> {
    /// Whether the cell needs the closed timestamp of every writer in some region.
    fn waits_for_writers(&self) -> bool {
        let features = [Feature::BoundedRead, Feature::Stream, Feature::StableStream];
        self.cell.has_token || features.contains(&self.cell.feature)
    }

    /// The replicas of each needed shard in each region.
    fn replica_sets(&self) -> impl Iterator<Item = &Vec<NodeId>> {
        self.shards.iter().flat_map(|it| it.regions().values())
    }

    /// Whether an intact region has a replica that the client cannot use, but whose messages reach some node.
    fn has_unsealed_replica(&self) -> bool {
        let (nodes, network) = (&self.world.nodes, &self.world.network);
        let is_heard = |id: &NodeId| {
            nodes
                .get(id)
                .is_some_and(|it| it.replica.is_some() && !it.paused)
                && nodes
                    .keys()
                    .any(|to| to != id && network.is_usable(*id, *to))
        };
        let intact = self
            .replica_sets()
            .filter(|it| self.count(it).has_majority());
        intact
            .flatten()
            .any(|it| !self.group.contains(it) && is_heard(it))
    }
}
