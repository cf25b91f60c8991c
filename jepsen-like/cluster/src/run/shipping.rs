//! Tracks the periods in which faults prevented a node from *shipping* (replicating) its writes to another region.
//!
//! A write exists on only one disk until it is shipped. A node cannot ship while it is stalled: stopped, paused,
//! throttled, replaced by a copy or just started. It also cannot ship while every other region has a node that it
//! cannot reach, because that node is stopped or stalled, has a faulty disk, or has a lossy link in either direction.
//! Delay, jitter and duplication do not prevent shipping.

use std::collections::{BTreeMap, BTreeSet};

use hansa_jepsen_check::nemesis::{Action, Disk, Layout, NodeIndex, RECOVERS_WITHIN, Wire};

/// The time in which an unimpeded node ships all its writes, in nanoseconds: ten times the longest round trip.
pub(super) const SHIPPED_WITHIN_NS: u64 = 2_200_000_000;

/// Why a node can neither ship nor receive writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Ended,
    Paused,
    Slow,
    Copied,
    Starting,
}

/// Tracks when faults prevented each node from shipping during a round.
#[derive(Clone, Debug)]
pub(super) struct Shipping {
    layout: Layout,
    /// The directions that may lose or hold back traffic.
    broken: BTreeSet<(NodeIndex, NodeIndex)>,
    standing: BTreeMap<NodeIndex, BTreeSet<Cause>>,
    /// The nodes whose faulty disks may not store shipped writes.
    full: BTreeSet<NodeIndex>,
    /// When each restarted node becomes operational, in nanoseconds.
    ready: BTreeMap<NodeIndex, u64>,
    /// For each node, the time since which it has been able to ship, or `None` while it cannot.
    free: Vec<Option<u64>>,
    /// For each node, the time before which all its acknowledged writes were shipped, as of the last change to `free`.
    shipped: Vec<u64>,
}

impl Shipping {
    /// Starts with everything shipped at time 0.
    pub(super) fn new(layout: Layout) -> Shipping {
        let nodes = layout.nodes();
        let mut shipping = Shipping {
            layout,
            broken: BTreeSet::new(),
            standing: BTreeMap::new(),
            full: BTreeSet::new(),
            ready: BTreeMap::new(),
            free: vec![Some(0); nodes],
            shipped: vec![0; nodes],
        };
        // A cluster with one region can never ship.
        shipping.turn(0, 0);
        shipping
    }

    /// Records an action that began at `from_ns` and was in effect by `until_ns`. A fault counts from the earlier time,
    /// and a recovery from the later time.
    pub(super) fn apply(&mut self, action: &Action, from_ns: u64, until_ns: u64) {
        self.pass(from_ns);
        match *action {
            Action::Wire(from, to, wire) if is_broken(wire) => {
                self.broken.insert((from, to));
            }
            Action::Wire(from, to, _) => {
                self.broken.remove(&(from, to));
            }
            Action::HealWires => self.broken.clear(),
            Action::Kill(node) | Action::Stop(node) => {
                self.ready.remove(&node);
                self.begins(node, Cause::Ended);
            }
            Action::Start(node) => self.started(node, until_ns),
            Action::Pause(node) => self.begins(node, Cause::Paused),
            Action::Resume(node) => self.ends(node, Cause::Paused),
            Action::Processor(node, 100) => self.ends(node, Cause::Slow),
            Action::Processor(node, _) => self.begins(node, Cause::Slow),
            Action::Disk(node, Disk::Healthy) => {
                self.full.remove(&node);
            }
            Action::Disk(node, _) => {
                self.full.insert(node);
            }
            // The other nodes follow the clone, which started later, and ignore this node.
            Action::Clone(node) => self.begins(node, Cause::Copied),
            Action::AwaitVote(_)
            | Action::Clock(..)
            | Action::Data(..)
            | Action::Program(..)
            | Action::RenewCerts
            | Action::Topology(..) => {}
        }
        self.turn(from_ns, until_ns);
    }

    /// Returns a time such that all writes that the node acknowledged earlier were shipped by `when_ns`, because the
    /// node could then ship for [`SHIPPED_WITHIN_NS`] without interruption. No action after `when_ns` may have been
    /// applied.
    pub(super) fn shipped_before(&self, node: NodeIndex, when_ns: u64) -> u64 {
        let mut then = self.clone();
        then.pass(when_ns);
        let free = then.free[node].and_then(|since| shipped_since(since, when_ns));
        free.unwrap_or(then.shipped[node])
    }

    fn started(&mut self, node: NodeIndex, at_ns: u64) {
        // Starting a running node only resumes it. Its other faults end only when the process exits.
        if self
            .standing
            .get(&node)
            .is_some_and(|it| it.contains(&Cause::Ended))
        {
            self.begins(node, Cause::Starting);
            for cause in [Cause::Ended, Cause::Copied] {
                self.ends(node, cause);
            }
            let recovers = u64::try_from(RECOVERS_WITHIN.as_nanos()).unwrap_or(u64::MAX);
            self.ready.insert(node, at_ns.saturating_add(recovers));
        }
        self.ends(node, Cause::Paused);
    }

    /// Advances the time, so that restarted nodes become operational.
    fn pass(&mut self, now_ns: u64) {
        while let Some((at, node)) = self.ready.iter().map(|(node, at)| (*at, *node)).min() {
            if at > now_ns {
                return;
            }
            self.ready.remove(&node);
            self.ends(node, Cause::Starting);
            self.turn(at, at);
        }
    }

    fn begins(&mut self, node: NodeIndex, cause: Cause) {
        self.standing.entry(node).or_default().insert(cause);
    }

    fn ends(&mut self, node: NodeIndex, cause: Cause) {
        if let Some(causes) = self.standing.get_mut(&node) {
            causes.remove(&cause);
        }
    }

    /// Updates each node's ability to ship.
    fn turn(&mut self, from_ns: u64, until_ns: u64) {
        for node in 0..self.layout.nodes() {
            match (self.free[node], self.is_kept(node)) {
                (Some(since), true) => {
                    self.free[node] = None;
                    if let Some(shipped) = shipped_since(since, from_ns) {
                        self.shipped[node] = shipped;
                    }
                }
                (None, false) => self.free[node] = Some(until_ns),
                _ => {}
            }
        }
    }

    fn is_kept(&self, node: NodeIndex) -> bool {
        let mut others = (0..self.layout.regions).filter(|it| *it != self.layout.region_of(node));
        let reaches = |region: usize| {
            let mut peers = self.layout.nodes_of(region);
            peers.all(|peer| self.reaches(node, peer))
        };
        self.stands(node) || !others.any(reaches)
    }

    fn reaches(&self, node: NodeIndex, peer: NodeIndex) -> bool {
        let takes = !self.stands(peer) && !self.full.contains(&peer);
        // Connections need both directions.
        let ways = [(node, peer), (peer, node)];
        takes && !ways.iter().any(|way| self.broken.contains(way))
    }

    fn stands(&self, node: NodeIndex) -> bool {
        let causes = self.standing.get(&node);
        causes.is_some_and(|causes| !causes.is_empty())
    }
}

/// Returns the time before which everything is shipped at `now_ns`, for a node that has been able to ship since
/// `since_ns`. Returns `None` if that period is too short.
fn shipped_since(since_ns: u64, now_ns: u64) -> Option<u64> {
    let shipped = now_ns.checked_sub(SHIPPED_WITHIN_NS)?;
    (shipped >= since_ns).then_some(shipped)
}

/// Returns whether a wire may fail to deliver traffic in time.
fn is_broken(wire: Wire) -> bool {
    match wire {
        Wire::Blackhole | Wire::Reset | Wire::HalfOpen | Wire::Loss(_) | Wire::Bandwidth(_) => true,
        Wire::Open | Wire::Delay(_) | Wire::Jitter(_) | Wire::Duplication(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::nemesis::Data;

    use super::*;

    const LAYOUT: Layout = crate::one_node_per_region(3);
    const SECOND: u64 = 1_000_000_000;

    /// Applies instantaneous actions, each at a time in tenths of a second.
    fn after(layout: Layout, actions: &[(u64, Action)]) -> Shipping {
        let mut shipping = Shipping::new(layout);
        for (tenths, action) in actions {
            shipping.apply(action, tenths * SECOND / 10, tenths * SECOND / 10);
        }
        shipping
    }

    /// Returns the time, in tenths of a second, before which node 0's writes are shipped at 20 s.
    fn shipped(actions: &[(u64, Action)]) -> u64 {
        after(LAYOUT, actions).shipped_before(0, 20 * SECOND) * 10 / SECOND
    }

    fn both(tenths: u64, peer: NodeIndex, wire: Wire) -> [(u64, Action); 2] {
        [(0, peer), (peer, 0)].map(|(from, to)| (tenths, Action::Wire(from, to, wire)))
    }

    #[test]
    fn unrelated_faults_do_not_prevent_shipping() {
        assert_eq!(shipped(&[]), 178);
        assert_eq!(shipped(&both(100, 1, Wire::Blackhole)), 178, "2 takes it");
        assert_eq!(shipped(&[(100, Action::Kill(1))]), 178);
        let far = [(1, 2), (2, 1)].map(|(a, b)| (100, Action::Wire(a, b, Wire::Blackhole)));
        assert_eq!(shipped(&far), 178);
        let late = [
            both(100, 1, Wire::Delay(800)),
            both(100, 2, Wire::Jitter(400)),
        ];
        assert_eq!(shipped(&late.concat()), 178);
        assert_eq!(shipped(&[(100, Action::Disk(0, Disk::Slow(500)))]), 178);
    }

    #[test]
    fn node_stops_shipping_when_its_last_link_is_cut() {
        let cut = [both(80, 1, Wire::Blackhole), both(100, 2, Wire::HalfOpen)].concat();
        assert_eq!(shipped(&cut), 78, "what was under way at 10 s counts too");
        let one_way = [
            (100, Action::Wire(1, 0, Wire::Reset)),
            (100, Action::Wire(0, 2, Wire::Bandwidth(2048))),
        ];
        assert_eq!(shipped(&one_way), 78);
        let mut healed = cut.clone();
        healed.extend([(150, Action::HealWires)]);
        assert_eq!(shipped(&healed), 178, "it had 5 s");
        let mut shortly = cut;
        shortly.extend([(190, Action::HealWires)]);
        assert_eq!(shipped(&shortly), 78, "1 s does not do");
    }

    #[test]
    fn node_does_not_ship_while_it_or_all_its_peers_are_stalled() {
        assert_eq!(shipped(&[(100, Action::Pause(0))]), 78);
        assert_eq!(shipped(&[(100, Action::Processor(0, 5))]), 78);
        let peers = [(90, Action::Kill(1)), (100, Action::Disk(2, Disk::Full))];
        assert_eq!(shipped(&peers), 78);
        let resumed = [(100, Action::Pause(0)), (150, Action::Resume(0))];
        assert_eq!(shipped(&resumed), 178);
    }

    #[test]
    fn restart_delays_shipping_but_starting_a_running_node_does_not() {
        let restarted = |start| shipped(&[(100, Action::Kill(0)), (start, Action::Start(0))]);
        assert_eq!(restarted(120), 178, "up at 16 s");
        assert_eq!(restarted(140), 78, "up at 18 s: less than 2.2 s");
        assert_eq!(shipped(&[(190, Action::Start(0))]), 178);
        let twice = [
            (100, Action::Kill(0)),
            (110, Action::Start(0)),
            (120, Action::Kill(0)),
        ];
        assert_eq!(
            shipped(&twice),
            78,
            "the second end is not undone by the first start"
        );
    }

    #[test]
    fn slow_action_blocks_shipping_for_its_whole_duration() {
        let mut shipping = Shipping::new(LAYOUT);
        shipping.apply(&Action::Stop(0), 10 * SECOND, 13 * SECOND);
        assert_eq!(shipping.shipped_before(0, 13 * SECOND), 78 * SECOND / 10);
        let mut shipping = Shipping::new(LAYOUT);
        shipping.apply(&Action::Pause(0), 10 * SECOND, 10 * SECOND);
        shipping.apply(&Action::Resume(0), 12 * SECOND, 18 * SECOND);
        assert_eq!(shipping.shipped_before(0, 20 * SECOND), 78 * SECOND / 10);
    }

    #[test]
    fn one_absent_node_blocks_shipping_to_its_region() {
        let layout = Layout {
            regions: 2,
            nodes_per_region: 2,
        };
        let actions = [(100, Action::Kill(3)), (150, Action::Data(0, Data::Wipe))];
        let shipping = after(layout, &actions);
        assert_eq!(shipping.shipped_before(0, 20 * SECOND), 78 * SECOND / 10);
        let one = Layout {
            regions: 1,
            nodes_per_region: 2,
        };
        let alone = after(one, &[]);
        assert_eq!(alone.shipped_before(0, 20 * SECOND), 0, "nobody to ship to");
    }
}
