//! The part of a [`Context`] that distinguishes the nodes of a region.
//!
//! A region's value is an upper bound for all of its nodes. If one of them fails, a replica cannot reach that bound, although the session
//! may have used only the others. A context can therefore list nodes with times of their own. The region's *floor* applies to the nodes
//! that are not listed, and the region's value is the maximum of all these times. For example, `{us: 100, n1: 104, n3: 80}` has seen n1
//! up to 104, n3 up to 80, and every other node of `us` up to 100.
//!
//! A session can always replace a time with a later one, which only makes it wait for more. That keeps the list short.

use std::sync::Arc;

use super::Context;
use crate::clock::Hlc;
use crate::codec::{Decoder, Encoder};
use crate::key::{NodeId, RegionId};
use crate::limits::CAUSE_NODES_MAX;
use crate::topology::Topology;

/// The node that has logged a write. Without `node`, any node of the region may have logged it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Writer {
    pub(crate) region: RegionId,
    pub(crate) node: Option<NodeId>,
}

impl Writer {
    /// Names a node, unless it is the only node of its region or `is_named` is false.
    pub(crate) fn new(
        topology: &Topology,
        region: RegionId,
        node: NodeId,
        is_named: bool,
    ) -> Writer {
        let is_named = is_named && topology.regions.get(&region).is_none_or(|it| it.len() > 1);
        let node = is_named.then_some(node);
        Writer { region, node }
    }

    /// The key under which an encoding lists this writer's time. Keys have the same order as the items of [`NodeTimes`].
    pub(super) fn key(self) -> u64 {
        let slot = self.node.map_or(0, |it| 1 + u64::from(it.0));
        slot << 8 | u64::from(self.region.0)
    }

    pub(super) fn from_key(key: u64) -> Option<Writer> {
        let node = (key >> 8).checked_sub(1).map(u16::try_from).transpose();
        Some(Writer {
            region: RegionId(key as u8),
            node: node.ok()?.map(NodeId),
        })
    }
}

/// The times of the listed nodes, and the floors of their regions, in the order of their keys. A listed node's time differs from the floor,
/// and a floor of zero is omitted. Most contexts list nothing, and need no allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NodeTimes(Option<Arc<Vec<(Writer, Hlc)>>>);

impl NodeTimes {
    pub(super) const fn new() -> NodeTimes {
        NodeTimes(None)
    }

    pub(super) fn items(&self) -> &[(Writer, Hlc)] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

impl Context {
    /// Whether some nodes have a time that differs from their region's value.
    pub(crate) fn lists_nodes(&self) -> bool {
        self.nodes.0.is_some()
    }

    /// The listed nodes of a region, with their times.
    pub(crate) fn listed(&self, region: RegionId) -> impl Iterator<Item = (NodeId, Hlc)> {
        let items = self.nodes.items().iter();
        items.filter_map(move |(it, hlc)| Some((it.node.filter(|_| it.region == region)?, *hlc)))
    }

    fn time_of(&self, writer: Writer) -> Hlc {
        let mut floor = None;
        for (listed, hlc) in self.nodes.items() {
            if *listed == writer {
                return *hlc;
            } else if listed.region == writer.region {
                // A floor precedes the nodes of its region.
                floor.get_or_insert(listed.node.map_or(*hlc, |_| Hlc::ZERO));
            }
        }
        floor.unwrap_or_else(|| self.get(writer.region))
    }

    /// The time of the nodes of a region that are not listed.
    pub(crate) fn floor(&self, region: RegionId) -> Hlc {
        self.time_of(Writer { region, node: None })
    }

    /// The time of one node. It is at most the value of the node's region.
    pub fn of_node(&self, region: RegionId, node: NodeId) -> Hlc {
        let node = Some(node);
        self.time_of(Writer { region, node })
    }

    /// The time that all nodes of a region have reached.
    pub fn lowest(&self, region: RegionId) -> Hlc {
        let listed = self.listed(region).map(|it| it.1);
        listed.fold(self.floor(region), Hlc::min)
    }

    /// Whether every node of a region has at least the time that it has in `other`.
    pub(crate) fn covers_in(&self, region: RegionId, other: &Context) -> bool {
        let mut listed = self.listed(region).chain(other.listed(region));
        self.floor(region) >= other.floor(region)
            && listed.all(|(it, _)| self.of_node(region, it) >= other.of_node(region, it))
    }

    /// Whether every node has at least the time that it has in `other`.
    pub fn covers(&self, other: &Context) -> bool {
        other.iter().all(|it| self.covers_in(it.0, other))
    }

    /// Raises the time of a write's node, or of all nodes in its region if the node is not known.
    pub(crate) fn add_write(&mut self, writer: Writer, hlc: Hlc) {
        let (region, Some(node)) = (writer.region, writer.node) else {
            return self.raise(writer.region, hlc);
        };
        if self.time_of(writer) < hlc {
            let others = self.listed(region).filter(|it| it.0 != node);
            let listed = others.chain([(node, hlc)]).collect();
            self.set_region(region, self.floor(region), listed);
        }
    }

    /// Raises the floor of a region, and the time of each of its nodes except those in `kept`.
    pub(crate) fn raise_floor(&mut self, region: RegionId, floor: Hlc, kept: &[NodeId]) {
        let others = self.listed(region).filter(|it| !kept.contains(&it.0));
        let raised = others.map(|(node, hlc)| (node, hlc.max(floor)));
        let kept = kept.iter().map(|it| (*it, self.of_node(region, *it)));
        let listed = raised.chain(kept).collect();
        self.set_region(region, self.floor(region).max(floor), listed);
    }

    /// Returns a context in which the time of each node is `of` its region and its times in `self` and `other`. It keeps the stage of
    /// `self`, and no other part.
    #[must_use]
    pub fn combined(&self, other: &Context, of: impl Fn(RegionId, Hlc, Hlc) -> Hlc) -> Context {
        let mut combined = Context::new();
        combined.stage = self.stage;
        let only_other = other.iter().filter(|it| self.get(it.0) == Hlc::ZERO);
        for (region, _) in self.iter().chain(only_other) {
            let (floor, listed) = self.combined_in(region, other, |a, b| of(region, a, b));
            combined.set_region(region, floor, listed);
        }
        combined
    }

    /// Like [`Context::combined`], but with the earlier of the two stages.
    pub(crate) fn combined_at_earlier_stage(
        &self,
        other: &Context,
        of: impl Fn(RegionId, Hlc, Hlc) -> Hlc,
    ) -> Context {
        let mut combined = self.combined(other, of);
        combined.stage = self.stage.min(other.stage);
        combined
    }

    /// Returns a context in which the time of each node is `of` its region and its time in `self`. It keeps the stage, and no other part.
    pub(crate) fn map_times(&self, of: impl Fn(RegionId, Hlc) -> Hlc) -> Context {
        self.combined(&Context::new(), |region, time, _| of(region, time))
    }

    /// Raises each node of a region to its time in `other`.
    pub(crate) fn join_in(&mut self, region: RegionId, other: &Context) {
        if !self.covers_in(region, other) {
            let (floor, listed) = self.combined_in(region, other, Hlc::max);
            self.set_region(region, floor, listed);
        }
    }

    fn combined_in(
        &self,
        region: RegionId,
        other: &Context,
        of: impl Fn(Hlc, Hlc) -> Hlc,
    ) -> (Hlc, Vec<(NodeId, Hlc)>) {
        let nodes = self.listed(region).chain(other.listed(region));
        let time = |it| of(self.of_node(region, it), other.of_node(region, it));
        let floor = of(self.floor(region), other.floor(region));
        (floor, nodes.map(|(it, _)| (it, time(it))).collect())
    }

    /// Sets the times of a region's nodes. The latest of them must not be below the region's value.
    pub(crate) fn set_region(&mut self, region: RegionId, floor: Hlc, listed: Vec<(NodeId, Hlc)>) {
        let value = listed.iter().map(|it| it.1).fold(floor, Hlc::max);
        debug_assert!(value >= self.get(region), "a region's value never falls");
        self.raise_value(region, value);
        let listed = listed.into_iter().filter(|it| it.1 != floor);
        let writer = |node| Writer { region, node };
        let mut items: Vec<_> = listed.map(|(it, hlc)| (writer(Some(it)), hlc)).collect();
        if !items.is_empty() && floor != Hlc::ZERO {
            items.push((writer(None), floor));
        }
        items.extend(self.nodes.items().iter().filter(|it| it.0.region != region));
        items.sort_unstable_by_key(|it| it.0.key());
        items.dedup();
        self.nodes = NodeTimes((!items.is_empty()).then(|| Arc::new(items)));
    }

    /// The number of times that are listed besides the regions' values.
    pub(crate) fn listed_count(&self) -> usize {
        self.nodes.items().len()
    }

    /// Removes at least one node from the list by raising times, and returns `false` if no node is listed. A node below its floor has
    /// probably failed, so such nodes are removed last.
    pub(crate) fn shorten_list(&mut self) -> bool {
        let items = self.nodes.items().iter();
        let nodes = items.filter_map(|(it, hlc)| Some((it.region, it.node?, *hlc)));
        let first = nodes.min_by_key(|(region, _, hlc)| (*hlc < self.floor(*region), *hlc));
        let Some((region, node, hlc)) = first else {
            return false;
        };
        let floor = self.floor(region);
        let below = self
            .listed(region)
            .filter(|it| it.1 < floor && it.0 != node);
        let kept: Vec<NodeId> = below.map(|it| it.0).collect();
        self.raise_floor(region, floor.max(hlc), &kept);
        true
    }

    /// Joins the dependencies of a write into those of a row, and keeps their list short.
    pub(crate) fn join_causes(&mut self, other: &Context) {
        self.join(other);
        while self.listed_count() > CAUSE_NODES_MAX && self.shorten_list() {}
    }

    /// Adopts decoded times, and returns whether they are the canonical list for the regions' values.
    pub(super) fn adopt_list(&mut self, items: Vec<(Writer, Hlc)>) -> bool {
        self.nodes = NodeTimes((!items.is_empty()).then(|| Arc::new(items)));
        let items = self.nodes.items();
        let is_valid = |(writer, hlc): &(Writer, Hlc)| {
            let (region, floor) = (writer.region, self.floor(writer.region));
            let latest = self.listed(region).map(|it| it.1).max();
            *hlc != writer.node.map_or(Hlc::ZERO, |_| floor)
                && latest.is_some_and(|it| it.max(floor) == self.get(region))
        };
        items.is_sorted_by(|a, b| a.0.key() < b.0.key()) && items.iter().all(is_valid)
    }

    /// Appends the list to a token.
    pub(super) fn encode_list(&self, out: &mut Encoder) {
        out.number(self.listed_count() as u64);
        for (writer, hlc) in self.nodes.items() {
            out.number(writer.key());
            out.number(distance(self.get(writer.region), *hlc));
        }
    }

    /// Reads the list of a token, after the regions' values.
    pub(super) fn decode_list(&mut self, input: &mut Decoder) -> Option<()> {
        let mut items = Vec::new();
        for _ in 0..input.number("nodes").ok()? {
            let writer = Writer::from_key(input.number("node").ok()?)?;
            let distance = input.number("time").ok()?;
            items.push((writer, at_distance(self.get(writer.region), distance)?));
        }
        self.adopt_list(items).then_some(())
    }
}

/// A short encoding of a time that is zero, or not long before `latest`. A time after `latest` is encoded as `latest`.
pub(super) fn distance(latest: Hlc, hlc: Hlc) -> u64 {
    match hlc {
        Hlc::ZERO => 0,
        _ => 1 + latest.0.saturating_sub(hlc.0),
    }
}

/// The inverse of [`distance`].
pub(super) fn at_distance(latest: Hlc, distance: u64) -> Option<Hlc> {
    match distance.checked_sub(1) {
        None => Some(Hlc::ZERO),
        Some(behind) => latest.0.checked_sub(behind).filter(|it| *it > 0).map(Hlc),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::clock::Now;
    use crate::codec::Encode;
    use crate::key::ClusterId;
    use crate::session::{SessionToken, TOKEN_BYTES_MAX};

    const CLUSTER: ClusterId = ClusterId(7);
    const LATE: Now = Now {
        wall_ms: 1 << 60,
        monotonic: std::time::Duration::ZERO,
    };

    /// Contexts of three regions, in which region `r` has the nodes `r`, `r + 3` and so on.
    fn contexts(nodes: u16, times: u64) -> impl Strategy<Value = Context> {
        let steps = proptest::collection::vec((0..nodes, 1..times, 0..8), 0..usize::from(nodes));
        steps.prop_map(|steps| {
            let mut context = Context::new();
            for (node, hlc, kind) in steps {
                let (region, node, hlc) = (region_of(node), NodeId(node), Hlc(hlc));
                match kind {
                    0 => context.raise(region, hlc),
                    1 => context.raise_floor(region, hlc, &[node]),
                    _ => {
                        let node = Some(node);
                        context.add_write(Writer { region, node }, hlc);
                    }
                }
            }
            context
        })
    }

    fn region_of(node: u16) -> RegionId {
        RegionId((node % 3) as u8)
    }

    fn times(context: &Context) -> Vec<Hlc> {
        let time = |it| context.of_node(region_of(it), NodeId(it));
        (0..15).map(time).collect()
    }

    fn joined(a: &Context, b: &Context) -> Context {
        let mut joined = a.clone();
        joined.join(b);
        joined
    }

    proptest! {
        #[test]
        fn join_takes_the_later_time_of_each_node(a in contexts(12, 9), b in contexts(12, 9)) {
            let later: Vec<Hlc> = times(&a).into_iter().zip(times(&b)).map(|(a, b)| a.max(b)).collect();
            prop_assert_eq!(times(&joined(&a, &b)), later);
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&a, &b), a.combined(&b, |_, a, b| a.max(b)));
            prop_assert_eq!(a.covers(&b), joined(&a, &b) == a);
        }

        #[test]
        fn adding_a_write_equals_joining_its_context(a in contexts(12, 9), node in 0..12u16, hlc in 1..9u64, is_named in any::<bool>()) {
            let writer = Writer { region: region_of(node), node: is_named.then_some(NodeId(node)) };
            let (mut added, mut write) = (a.clone(), Context::new());
            added.add_write(writer, Hlc(hlc));
            write.add_write(writer, Hlc(hlc));
            prop_assert_eq!(added, joined(&a, &write));
        }

        #[test]
        fn encodings_keep_the_times_of_nodes(context in contexts(12, 1 << 30)) {
            prop_assert_eq!(Context::from_record(&context.to_record()), Ok(context.clone()));
            let token = SessionToken::encode(CLUSTER, &context);
            prop_assert_eq!(SessionToken::decode(CLUSTER, LATE, &token), Ok(context));
        }

        #[test]
        fn a_token_with_too_many_nodes_is_shortened_and_covers_them(context in contexts(120, 1 << 56)) {
            let token = SessionToken::encode(CLUSTER, &context);
            prop_assert!(token.len() <= TOKEN_BYTES_MAX);
            let decoded = SessionToken::decode(CLUSTER, LATE, &token).unwrap();
            prop_assert!(decoded.covers(&context) && decoded.iter().eq(context.iter()));
        }
    }

    #[test]
    fn combining_keeps_the_first_or_the_earlier_stage() {
        let (mut later, mut earlier) = (Context::new(), Context::new());
        later.set_stage(5);
        earlier.set_stage(3);
        let lower = |_: RegionId, a: Hlc, b: Hlc| a.min(b);
        assert_eq!(later.combined(&earlier, lower).stage(), 5);
        assert_eq!(earlier.combined(&later, lower).stage(), 3);
        assert_eq!(later.combined_at_earlier_stage(&earlier, lower).stage(), 3);
        assert_eq!(earlier.combined_at_earlier_stage(&later, lower).stage(), 3);
    }

    #[test]
    fn the_dependencies_of_a_row_stay_short_and_cover_all_writes() {
        let (region, mut all, mut causes) = (RegionId(0), Context::new(), Context::new());
        for node in 0..200 {
            let (hlc, node) = (Hlc(1 + u64::from(node) * 7 % 200), Some(NodeId(node)));
            let mut write = Context::new();
            write.add_write(Writer { region, node }, hlc);
            all.join(&write);
            causes.join_causes(&write);
        }
        assert!(causes.listed_count() <= CAUSE_NODES_MAX && causes.covers(&all));
    }

    #[test]
    fn a_shortened_token_still_excludes_a_failed_node() {
        let (region, failed, mut context) = (RegionId(0), NodeId(0), Context::new());
        context.raise_floor(region, Hlc::from_ms(1000), &[failed]);
        for node in 1..100 {
            let (hlc, node) = (Hlc::from_ms(2000 + u64::from(node)), Some(NodeId(node)));
            context.add_write(Writer { region, node }, hlc);
        }
        let token = SessionToken::encode(CLUSTER, &context);
        let decoded = SessionToken::decode(CLUSTER, LATE, &token).unwrap();
        assert!(decoded.listed_count() < 40 && decoded.covers(&context));
        assert_eq!(decoded.of_node(region, failed), Hlc::ZERO);
    }
}
