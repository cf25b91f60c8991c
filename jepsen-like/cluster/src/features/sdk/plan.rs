//! The steps and the requests of an SDK run. Both depend only on the seed.

use std::time::Duration;

use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::random::Random;

use crate::features::runner::{Op, Step};
use crate::features::{LAYOUT, keyspace_text};

/// The keyspace of the puts, streams and pulls.
pub(super) const ORDERS: &str = "orders";

/// The keyspace of the increments.
pub(super) const TOTALS: &str = "totals";

/// Returns the keyspaces of the topology file. They have few shards, which keeps a move short.
pub(super) fn keyspaces() -> String {
    keyspace_text(ORDERS, "register", 4, "") + &keyspace_text(TOTALS, "counter", 4, "")
}

/// The deadlines of [`Mix::Everything`].
const DEADLINES_MS: [u64; 8] = [50, 100, 200, 500, 1000, 2000, 3000, 5000];

/// The deadlines of [`Mix::ShortPuts`]. All of them end before the SDK can detect a hung node.
const SHORT_DEADLINES_MS: [u64; 5] = [50, 200, 500, 750, 1000];

/// The share of calls that are dropped unless they finish first.
const DROPPED_PERMILLE: u64 = 250;

/// Returns the fixed steps, and then `random_steps` random steps. After the first step, each region has one member and one spare.
pub(super) fn steps(seed: u64, random_steps: usize) -> Vec<Step> {
    let replace_all = Op::Replace((0..LAYOUT.regions).collect());
    // Most clients are in region 0. The kill hits the home node of the client that started during the move.
    let mut ops = vec![
        Op::ScaleIn,
        Op::Pause(0),
        Op::Restart(0),
        replace_all.clone(),
    ];
    ops.extend([Op::Kill(member(&ops, 0)), Op::Replace(vec![0])]);
    let random = &mut Random::new(seed);
    for _ in 0..random_steps {
        let region = random.below(LAYOUT.regions as u64) as usize;
        let node = member(&ops, region);
        let choices = [
            Op::Pause(node),
            Op::Kill(node),
            Op::Restart(node),
            Op::Replace(vec![region]),
            replace_all.clone(),
        ];
        ops.push(pick(random, &choices));
    }
    // The workload holds a fault for as long as its calls need.
    let step = |op: Op| Step::of([op]).lasting(Duration::ZERO);
    ops.into_iter().map(step).collect()
}

/// Returns the member of a region after these operations. Each replacement swaps the member and the spare.
fn member(ops: &[Op], region: usize) -> NodeIndex {
    let is_swap = |op: &&Op| matches!(op, Op::Replace(regions) if regions.contains(&region));
    LAYOUT.nodes_of(region).start + ops.iter().filter(is_swap).count() % 2
}

fn pick<T: Clone>(random: &mut Random, items: &[T]) -> T {
    items[random.below(items.len() as u64) as usize].clone()
}

/// The operation of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Put,
    StrongIncrement,
    SessionPut,
    SessionStrongPut,
    SessionGet,
    /// Opens a change stream, reads its first page, and drops the stream while it waits for the next page.
    Stream,
    /// Pulls changes from a consumer and acknowledges them.
    Pull,
}

impl Kind {
    /// Returns the keyspace that the call writes to, or `None` for a read.
    pub(super) fn writes_to(self) -> Option<&'static str> {
        match self {
            Kind::Put | Kind::SessionPut | Kind::SessionStrongPut => Some(ORDERS),
            Kind::StrongIncrement => Some(TOTALS),
            Kind::Get | Kind::SessionGet | Kind::Stream | Kind::Pull => None,
        }
    }
}

/// The groups of calls that a client starts together. The calls of one group share a new session, in which they queue.
pub(super) const BURSTS: [&[Kind]; 6] = [
    &[Kind::Get],
    &[Kind::Put],
    &[Kind::StrongIncrement],
    &[Kind::SessionPut, Kind::SessionStrongPut, Kind::SessionGet],
    &[Kind::Stream],
    &[Kind::Pull],
];

/// The parameters of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) kind: Kind,
    pub(super) deadline: Duration,
    /// The time after which the caller drops the future.
    pub(super) drop_after: Option<Duration>,
}

/// The requests that a client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mix {
    Everything,
    /// Only puts with short deadlines, so that no read or patient call can reveal a hung node to the client.
    ShortPuts,
}

impl Mix {
    /// Returns the next requests, which start together.
    pub(super) fn draw(self, random: &mut Random) -> Vec<Request> {
        let (kinds, deadlines) = match self {
            Mix::Everything => (pick(random, &BURSTS), &DEADLINES_MS[..]),
            Mix::ShortPuts => (&[Kind::Put][..], &SHORT_DEADLINES_MS[..]),
        };
        let request = |kind: &Kind| {
            let deadline_ms = pick(random, deadlines);
            // Most calls take a few milliseconds, so a uniform time would rarely interrupt one.
            let scale_ms = pick(random, &[2, 10, 50, deadline_ms]);
            let drop_after = Duration::from_millis(random.below(scale_ms));
            Request {
                kind: *kind,
                deadline: Duration::from_millis(deadline_ms),
                drop_after: random.chance(DROPPED_PERMILLE).then_some(drop_after),
            }
        };
        kinds.iter().map(request).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(mix: Mix, seed: u64) -> Vec<Request> {
        let random = &mut Random::new(seed);
        (0..1000).flat_map(|_| mix.draw(random)).collect()
    }

    #[test]
    fn sdk_plan_adds_random_steps_after_the_fixed_steps() {
        let (short, long) = (steps(1, 0), steps(1, 40));
        assert_eq!(short, steps(2, 0));
        assert_eq!(long, steps(1, 40));
        assert_ne!(long, steps(2, 40));
        assert!(long.starts_with(&short));
    }

    #[test]
    fn sdk_plan_names_the_member_that_the_latest_replacement_added() {
        let ops = [Op::Replace(vec![0, 1]), Op::Kill(1), Op::Replace(vec![0])];
        assert_eq!([0, 1, 2].map(|it| member(&ops, it)), [0, 3, 4]);
        assert_eq!(steps(1, 0)[4].ops, [Op::Kill(1)]);
    }

    #[test]
    fn sdk_plan_drops_every_kind_and_uses_the_shortest_and_longest_deadline() {
        let all = requests(Mix::Everything, 1);
        assert_eq!(all, requests(Mix::Everything, 1));
        assert_ne!(all, requests(Mix::Everything, 2));
        for kind in BURSTS.concat() {
            let own = || all.iter().filter(|it| it.kind == kind);
            assert!(own().any(|it| it.drop_after.is_some()));
            for ms in [50, 5000] {
                assert!(own().any(|it| it.deadline.as_millis() == ms && it.drop_after.is_none()));
            }
        }
        let is_short_put = |it: &Request| it.kind == Kind::Put && it.deadline.as_millis() <= 1000;
        assert!(requests(Mix::ShortPuts, 1).iter().all(is_short_put));
    }
}
