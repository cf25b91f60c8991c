//! A damaged file that costs a node only some of its shards.

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::NodeId;
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::replica::{Discard, only_voter_shards};

use super::World;

/// One in this many destroyed disks loses only some shards.
const ONE_IN: u64 = 3;

impl World {
    /// Makes a stopped node discard some of its shards instead of its whole disk, if the random number `place` selects that and a real
    /// node would do so. Returns whether it did.
    pub(in crate::sim) fn discard_shards(&mut self, id: NodeId, place: u64) -> bool {
        let Some(node) = self.nodes.get(&id).filter(|it| !it.disk.is_damaged()) else {
            return false;
        };
        let stored = node.disk.get(Family::Meta, layout::CONFIGURATION);
        let known = stored.ok().flatten();
        let known = known.and_then(|it| Configuration::from_record(&it).ok());
        let known = known.filter(|it| it.is_applied());
        let files = self.topology_of_files();
        let topology = known.as_ref().map_or(&files, |it| &it.topology);
        let own = only_voter_shards(id, topology, known.as_ref());
        // A node does not combine its own shards with rebalancing, and a fault may be followed by a move.
        if !place.is_multiple_of(ONE_IN) || (!own.is_empty() && self.profile.move_us > 0) {
            return false;
        }
        let mut discard = Discard::default();
        let shards = (0..).zip(topology.shards().filter(|it| !own.contains(it)));
        let is_hit = |index: u32| index == 0 || place.rotate_right(8 + index) & 1 == 1;
        discard
            .shards
            .extend(shards.filter(|it| is_hit(it.0)).map(|it| it.1));
        let rules = self.rules;
        let Some(node) = self
            .nodes
            .get_mut(&id)
            .filter(|_| !discard.shards.is_empty())
        else {
            return false;
        };
        let lost = node.disk.discard(&discard, rules);
        node.is_loss_partial = !node.lost_data;
        node.lost_data = true;
        self.lose(id, lost);
        true
    }
}
