//! Computes the next topology from the current topology and an operator's request. Rejects changes that a running
//! cluster does not support.
//!
//! Stored data identifies regions, nodes and keyspaces by *numbers*, which a change must preserve. A *dropped* keyspace is no longer in the
//! topology, but keeps its data until it is *purged*. The data of a *restricted* keyspace must stay in that keyspace's regions.

use std::collections::BTreeSet;

use hansa_consistency::capability::Capability;
use hansa_consistency::configuration::{MoveRefused, Moves};
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::limits::REGIONS_MAX;
use hansa_consistency::request::Level;
use hansa_consistency::topology::Mixing;

use super::defaults::REGIONAL;
use super::dropped::Dropped;
use super::keyspace_limits;
use super::names::layout;
use super::numbers::Reuse;
use crate::format::upgrade_needed;
use crate::limits::{NODES_MAX, SHARDS_ADDED_MAX, TOPOLOGY_BYTES_MAX};
use crate::settings::{Change, KEYS_TYPE, Names, SettingsError, TopologySpec};

/// The fields that a running cluster can change. The function `not_made` builds the error that lists unsupported changes, and leaves these
/// fields out.
const CHANGING: [&str; 9] = [
    "regions",
    "read_only",
    "replicas",
    "peer_address",
    "client_address",
    "ttl",
    "default_level",
    "mixing",
    "residency",
];

/// A change that a running cluster rejects. The message gives the reason and an alternative.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ChangeRefused(String);

impl TopologySpec {
    /// The differences between this topology and a file, ignoring the file's order and epoch.
    pub fn drift_of(&self, file: &TopologySpec) -> Vec<Change> {
        let mut changes = self.changes_to(&file.in_order_of(self));
        changes.retain(|it| !it.is_reordering());
        changes
    }

    /// Returns this topology with the order and epoch of the running topology. New entries come last, so that numbers do not change.
    pub(super) fn in_order_of(&self, running: &TopologySpec) -> TopologySpec {
        let (mut next, old) = (self.clone(), &running.topology);
        next.topology.epoch = old.epoch;
        sort_like(&mut next.topology.regions, &old.regions, |it| &it.name);
        for region in &mut next.topology.regions {
            if let Some(old) = old.regions.iter().find(|it| it.name == region.name) {
                sort_like(&mut region.nodes, &old.nodes, |it| &it.name);
            }
        }
        sort_like(&mut next.topology.keyspaces, &old.keyspaces, |it| &it.name);
        for keyspace in &mut next.topology.keyspaces {
            if let Some(old) = old.keyspaces.iter().find(|it| it.name == keyspace.name) {
                sort_like(&mut keyspace.regions, &old.regions, |it| it);
            }
        }
        next
    }

    /// Applies `wanted`, and returns the next topology and the differences. The epoch increases if anything differs.
    ///
    /// # Errors
    /// [`ChangeRefused`] if the stored data could not be migrated to the new topology, or if the change would weaken a residency
    /// restriction or encryption.
    pub fn followed_by(
        &self,
        wanted: &TopologySpec,
    ) -> Result<(TopologySpec, Vec<Change>), ChangeRefused> {
        let mut next = wanted.in_order_of(self);
        let changes = self.drift_of(&next);
        let refused = |error: SettingsError| ChangeRefused(error.to_string());
        if self.topology.cluster_id != next.topology.cluster_id {
            return Err(not_made(&changes));
        }
        let kept = self.without_dropped(&next)?;
        let old = kept.names().map_err(refused)?;
        if !next.keeps_keyspaces_of(&kept) {
            return Err(not_made(&changes));
        }
        let new = old
            .followed_by(&next, Dropped::default(), &Reuse::default())
            .map_err(refused)?;
        let moved =
            Moves::default().followed_by((old.topology(), new.topology()), &BTreeSet::new(), 1);
        moved.map_err(|it| ChangeRefused::of_move(it, &new))?;
        check_restricted_regions(&old, &new)?;
        let mut both = old.keyspaces().iter().zip(new.keyspaces());
        if let Some((it, _)) = both.find(|(old, new)| old.restricted && !new.restricted) {
            return Err(ChangeRefused(format!(
                "keyspace `{}` has restricted residency, which cannot be lifted on a running cluster; keep `residency`, \
                 or restore a backup into another keyspace",
                it.name
            )));
        }
        if let Some(it) = new
            .keyspaces()
            .iter()
            .skip(old.keyspaces().len())
            .find(|it| it.holds_keys)
        {
            return Err(ChangeRefused(format!(
                "cannot add keyspace `{}` of type `{KEYS_TYPE}` to a running cluster, because nodes check their disk \
                 encryption for this type at startup; create a new cluster, or, if `hansa topology apply` was never \
                 used on this cluster, add the keyspace to the topology file and restart all nodes",
                it.name
            )));
        }
        fits(&old, &new, &next)?;
        next.topology.epoch += u64::from(!changes.is_empty());
        Ok((next, changes))
    }

    /// Whether this topology starts with the keyspaces of `running` and stores their rows in the same way, ignoring placement.
    fn keeps_keyspaces_of(&self, running: &TopologySpec) -> bool {
        let mut unmoved = self.clone();
        let topology = &running.topology;
        unmoved.topology.regions.clone_from(&topology.regions);
        unmoved.zones.clone_from(&running.zones);
        for (it, old) in unmoved
            .topology
            .keyspaces
            .iter_mut()
            .zip(&topology.keyspaces)
        {
            (it.regions, it.replicas) = (old.regions.clone(), old.replicas);
        }
        for old in &topology.keyspaces {
            unmoved.set_read_only(&old.name, &running.protection(&old.name).read_only);
        }
        layout(&unmoved).starts_with(&layout(running))
    }
}

impl Names {
    /// Applies `wanted` at time `now_ms`, and purges the dropped keyspaces in `purge`. Returns the next topology and the differences.
    pub(crate) fn applying(
        &self,
        wanted: &TopologySpec,
        purge: &[String],
        now_ms: u64,
        reuse: &Reuse,
    ) -> Result<(Names, Vec<Change>), ChangeRefused> {
        let (mut next, changes) = self.decided().followed_by(wanted)?;
        let has_regional_default = |spec: &TopologySpec| {
            (spec.topology.keyspaces.iter()).any(|it| it.default_level == REGIONAL)
        };
        let capability = Capability::RegionalDefault;
        if has_regional_default(&next)
            && !has_regional_default(self.decided())
            && !capability.is_in(reuse.format)
        {
            return Err(ChangeRefused(upgrade_needed(capability)));
        }
        let dropped = self.numbers().dropped;
        let dropped = dropped.followed_by(self.decided(), &mut next, purge, now_ms)?;
        let next = self
            .followed_by(&next, dropped, reuse)
            .map_err(|it| ChangeRefused(it.to_string()))?;
        // `TopologySpec::followed_by` has made this check without the dropped keyspaces. Repeat it, so that it also covers keyspaces that
        // are dropped or restored.
        check_restricted_regions(self, &next)?;
        check_ttls(self, &next)?;
        keyspace_limits::check(self, &next)?;
        if next.regions().len() > REGIONS_MAX {
            return Err(ChangeRefused(format!(
                "a cluster can have at most {REGIONS_MAX} region names over its lifetime, including removed regions; reuse \
                 the name of a removed region"
            )));
        }
        if next.nodes().len() > NODES_MAX {
            return Err(ChangeRefused(format!(
                "the change needs more than the {NODES_MAX} node numbers that a cluster has; a removed node's number is reused in the \
                 same region once all nodes know of the removal, unless the node was force-removed, so start any stopped nodes and try \
                 again. To replace a node without a new number, start it under the same name with an empty data directory"
            )));
        }
        Ok((next, changes))
    }
}

impl ChangeRefused {
    pub(super) fn new(why: String) -> ChangeRefused {
        ChangeRefused(why)
    }

    /// Converts the reason why the rebalancing rules rejected a change to a message that uses the names in the requested topology.
    pub(crate) fn of_move(refused: MoveRefused, next: &Names) -> ChangeRefused {
        ChangeRefused(match refused {
            MoveRefused::Unrelated => "a node cannot move to another region; remove the node, and add a node with a \
                different name".to_owned(),
            MoveRefused::UnderWay => "another topology change is still rebalancing data; wait for it to finish (`hansa \
                topology status`), or roll it back (`hansa topology back`)".to_owned(),
            MoveRefused::TooLateToGoBack => "it is too late to roll back, because the new replicas are already serving or \
                a node was force-removed; wait for the rebalancing to finish, then apply the opposite change".to_owned(),
            MoveRefused::Purges => "a single change cannot both purge keyspaces and move data; apply them as two separate \
                changes".to_owned(),
            MoveRefused::OnlyInNewRegions => "a new keyspace needs at least one voting region that is already part of the \
                cluster; add the keyspace after the rebalancing has finished".to_owned(),
            MoveRefused::Stays(node) => format!("cannot force-remove node `{}` while the topology still lists it; remove \
                it from the topology, or start it with an empty data directory", next.node_name(node)),
            MoveRefused::MinorityLeft => "a region would be left with too few replicas of a shard to commit its pending \
                writes; stop all nodes of that region, and accept the loss of all of them".to_owned(),
            MoveRefused::NoQuorumLeft => "without the force-removed nodes, the cluster or one of its shards would not \
                have a majority of regions; start those nodes, with empty data directories if necessary, or see `hansa \
                admin recover`".to_owned(),
        })
    }
}

/// Rejects a change of a restricted keyspace's regions. Its data cannot leave those regions, so the rebalancing would never end.
fn check_restricted_regions(old: &Names, new: &Names) -> Result<(), ChangeRefused> {
    let established = old.under_way().map_or(old.topology(), |it| &it.from);
    let numbered = (0..).map(KeyspaceId).zip(new.keyspaces());
    for (id, it) in numbered.skip(old.keyspaces().len()) {
        let is_there = |region| established.regions.contains_key(region);
        if it.restricted && !new.holders(id).iter().all(is_there) {
            return Err(ChangeRefused(format!(
                "keyspace `{}` would be restricted to a region that is still being added, which would make a rollback \
                 impossible; add the keyspace after the rebalancing has finished",
                it.name
            )));
        }
    }
    let both = old.keyspaces().iter().zip(new.keyspaces());
    for (id, (was, is)) in (0..).map(KeyspaceId).zip(both) {
        let moves = !new.holders(id).is_empty() && old.holders(id) != new.holders(id);
        if moves && (was.restricted || is.restricted) {
            let way_out = match old.keyspace(&was.name).and(new.keyspace(&was.name)) {
                _ if !was.restricted => "restrict the keyspace after it has moved",
                Some(_) => "restore a backup into another keyspace",
                None => "drop and purge the keyspace first",
            };
            return Err(ChangeRefused(format!(
                "cannot change the regions of keyspace `{}` because its residency is restricted; keep its regions, or {way_out}",
                was.name
            )));
        }
    }
    Ok(())
}

/// Checks the time to live of counter, set and map keyspaces.
///
/// The time to live cannot be removed. In a counter, for example, an increment without a time to live has no timestamp, so replicas cannot
/// determine which earlier increments had expired when it was written. The total would then include expired increments that the writer of
/// the new increment had not seen.
fn check_ttls(old: &Names, new: &Names) -> Result<(), ChangeRefused> {
    for (id, it) in new.named_keyspaces() {
        if old.is_expiring(id) && !new.is_expiring(id) {
            return Err(ChangeRefused(format!(
                "cannot remove the `ttl` of keyspace `{}`, because it is not of type register; set a long `ttl` instead, such \
                 as 3650d",
                it.name
            )));
        }
    }
    Ok(())
}

/// Rejects a change that exceeds the limits on added shards or on the size of the topology. Also rejects making a keyspace `strong_only`
/// while its default level is not `strong`.
fn fits(old: &Names, new: &Names, next: &TopologySpec) -> Result<(), ChangeRefused> {
    let (before, after) = (&old.topology().keyspaces, &new.topology().keyspaces);
    let added = after.iter().skip(before.len());
    let added: usize = added.map(|it| usize::from(it.shards)).sum();
    if added > SHARDS_ADDED_MAX {
        return Err(ChangeRefused(format!(
            "a single change can add at most {SHARDS_ADDED_MAX} shards, but this change adds {added}; add fewer keyspaces \
             at a time"
        )));
    }
    if next.to_text().is_ok_and(|it| it.len() > TOPOLOGY_BYTES_MAX) {
        return Err(ChangeRefused(format!(
            "the topology would exceed the size limit of {TOPOLOGY_BYTES_MAX} bytes"
        )));
    }
    for ((before, after), it) in before.iter().zip(after).zip(new.keyspaces()) {
        let becomes = before.mixing != after.mixing && after.mixing == Mixing::StrongOnly;
        if becomes && it.default_level != Level::Strong && !next.regional.contains(&it.name) {
            return Err(ChangeRefused(format!(
                "keyspace `{}` would become strong_only and reject every write that uses the default level; also set its \
                 `default_level` to `strong`",
                it.name
            )));
        }
    }
    Ok(())
}

fn not_made(changes: &[Change]) -> ChangeRefused {
    let is_made = |change: &&Change| {
        let (path, text) = (change.path(), change.to_string());
        let field = path.rsplit('.').next().unwrap_or_default();
        let is_added = change.is_new()
            && path.starts_with("keyspaces.")
            && text.contains("type=")
            && !text.contains("part_of=");
        CHANGING.contains(&field)
            || !(path.starts_with("keyspaces.") || path == "cluster_id")
            || is_added
            || change.dropped_keyspace().is_some()
    };
    let refused: Vec<String> = changes
        .iter()
        .filter(|it| !is_made(it))
        .map(Change::to_string)
        .collect();
    ChangeRefused(format!(
        "a cluster that holds data does not support these changes: {}. Leave them out, or restore a backup into a cluster \
         with a new cluster_id",
        refused.join("; ")
    ))
}

/// Sorts items into the order that their names have in `like`. Other items come last.
fn sort_like<T>(things: &mut [T], like: &[T], name: impl Fn(&T) -> &String) {
    let place = |thing: &T| like.iter().position(|it| name(it) == name(thing));
    things.sort_by_cached_key(|it| place(it).unwrap_or(usize::MAX));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const FILE: &str = r#"cluster_id = "c"
        epoch = 4
        regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
                   { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] }]
        keyspaces = [{ name = "carts.v2", type = "register", ttl = "2m" },
                     { name = "people", type = "set", regions = ["eu"], residency = "restricted", default_level = "eventual" }]"#;

    fn read(text: &str) -> TopologySpec {
        TopologySpec::from_text(Path::new("t"), text).unwrap()
    }

    /// Applies these `--set` overrides to `FILE`, and returns the new epoch and the changes, or the error.
    fn applied(set: &str) -> String {
        let (running, set): (_, Vec<String>) =
            (read(FILE), set.split(' ').map(str::to_owned).collect());
        let next = running
            .with_values(&set)
            .map_err(|it| format!("invalid {it}"));
        let next = next.and_then(|it| {
            running
                .followed_by(&it)
                .map_err(|it| format!("refused {it}"))
        });
        match next {
            Ok((next, changes)) => {
                let changes: Vec<String> = changes.iter().map(Change::to_string).collect();
                format!("{} {}", next.topology.epoch, changes.join("; "))
            }
            Err(why) => why,
        }
    }

    #[test]
    fn overrides_are_applied_or_rejected_with_a_reason() {
        #[rustfmt::skip]
        let cases = [
            ("keyspaces.carts.v2.ttl=120s", "4 ", ""),
            ("keyspaces.carts.v2.ttl=none", "5 - keyspaces.carts.v2.ttl: 2m", ""),
            ("nodes.b.peer_address=[::1]:7", "5 ~ nodes.b.peer_address: b:1 -> [::1]:7", ""),
            ("keyspaces.n.shards=8 keyspaces.n.type=map keyspaces.n.regions=us", "5 + keyspaces.n", "regions=us replicas=1 shards=8"),
            ("keyspaces.carts.v2.residency=restricted", "5 + keyspaces.carts.v2.residency", ""),
            ("keyspaces.people.residency=none", "refused", "cannot be lifted"),
            ("keyspaces.people.mixing=strong_only", "refused", "`default_level`"),
            ("keyspaces.people.mixing=strong_only keyspaces.people.default_level=strong", "5", "strong_only"),
            ("keyspaces.n.type=keys", "refused", "check their disk"),
            ("keyspaces.n.type=set keyspaces.people.shards=2", "refused", "changes: ~ keyspaces.people.shards: 64 -> 2. Leave"),
            ("keyspaces.n.type=set keyspaces.n.part_of=people keyspaces.n.prefix=x keyspaces.n.regions=eu keyspaces.n.residency=restricted", "refused", "+ keyspaces.n"),
            ("keyspaces.cart.ttl=1h", "invalid", "type"),
            ("keyspaces.people.ttl=1h", "5 + keyspaces.people.ttl", ""),
            ("keyspaces.n.type=quota keyspaces.n.ttl=1h", "invalid", "is not of type register"),
            ("keyspaces.people.colour=red", "invalid", "colour"),
            ("keyspaces.people.shards=-1", "invalid", "not a valid number"),
            ("keyspaces.people.name=x", "invalid", "not a valid assignment"),
            ("nodes.z.peer_address=z:1", "invalid", "`nodes.z` does not exist"),
            ("regions.eu.nodes=2", "invalid", "accept a node count"),
            ("regions.eu.nodes=many", "invalid", "not a valid number"),
            ("regions.eu.colour=red", "invalid", "colour"),
            ("regions.ap.serves=false", "invalid", "`regions.ap` does not exist"),
            ("regions.us.serves=no", "invalid", "not true or false"),
            ("regions.us.serves=false", "5 + regions.us.serves: false", ""),
            ("regions.us.serves=true", "4 ", ""),
            ("regions.us.serves=false regions.eu.serves=false", "invalid", "every region is a witness"),
            ("regions.us.serves=false nodes.y.region=eu nodes.y.peer_address=y:1 nodes.y.client_address=y:2 keyspaces.carts.v2.replicas=2", "5", "replicas: 1 -> 2"),
            ("regions.us=none", "5 - regions.us", "regions: eu,us -> eu"),
            ("regions.gone=none", "4 ", ""),
            ("keyspaces.carts.v2.read_only=us", "5 + keyspaces.carts.v2.read_only: us", ""),
            ("keyspaces.carts.v2.read_only=us keyspaces.carts.v2.read_only=none", "4 ", ""),
            ("keyspaces.carts.v2.read_only=us,eu", "invalid", "all regions of the keyspace are read-only"),
            ("keyspaces.people.read_only=us", "invalid", "`us` is not one of"),
            ("keyspaces.cart.read_only=us", "invalid", "`cart` does not exist"),
            ("things.eu.nodes=5", "invalid", "`things` is not a section"),
            ("nodes.z.region=us nodes.z.peer_address=z:1 nodes.z.client_address=z:2", "5 + nodes.z: region=us", ""),
            ("nodes.z.region=us nodes.z.peer_address=z:1 nodes.z.client_address=z:2 \
              nodes.y.region=eu nodes.y.peer_address=y:1 nodes.y.client_address=y:2 keyspaces.carts.v2.replicas=2", "5 + nodes.y", "replicas: 1 -> 2"),
            ("nodes.b=none", "5 - regions.us", "regions: eu,us -> eu"),
            ("nodes.b=none keyspaces.n.type=set", "5", "+ keyspaces.n"),
            ("nodes.c.region=ap nodes.c.peer_address=c:1 nodes.c.client_address=c:2 keyspaces.n.type=set keyspaces.n.regions=ap", "refused", "already part of the cluster"),
            ("nodes.c.region=ap nodes.c.peer_address=c:1 nodes.c.client_address=c:2 keyspaces.n.type=set keyspaces.n.residency=restricted", "refused", "make a rollback impossible"),
            ("nodes.gone=none", "4 ", ""),
            ("keyspaces.people=none", "5 - keyspaces.people", ""),
            ("keyspaces.people=none keyspaces.carts.v2.shards=2", "refused", "changes: ~ keyspaces.carts.v2.shards: 64 -> 2. Leave"),
            ("nodes.b.region=eu", "invalid", "another region"),
            ("keyspaces.people.regions=eu,us", "refused", "cannot change the regions"),
            ("keyspaces.carts.v2.regions=eu keyspaces.carts.v2.residency=restricted", "refused", "after it has moved"),
            ("ttl", "invalid", "not a valid assignment"),
        ];
        for (set, begins, says) in cases {
            let told = applied(set);
            assert!(
                told.starts_with(begins) && told.contains(says),
                "{set}: {told}"
            );
        }
    }

    #[test]
    fn change_is_rejected_if_it_adds_too_many_shards_or_makes_the_topology_too_large() {
        let keyspaces = |count: usize| {
            let one = |n| format!("keyspaces.n{n}.type=set keyspaces.n{n}.shards=4096");
            applied(&(0..count).map(one).collect::<Vec<_>>().join(" "))
        };
        assert!(keyspaces(SHARDS_ADDED_MAX / 4096).starts_with("5 +"));
        assert!(keyspaces(SHARDS_ADDED_MAX / 4096 + 1).contains("fewer keyspaces"));
        let host = "h".repeat(TOPOLOGY_BYTES_MAX);
        let told = applied(&format!("nodes.b.peer_address={host}:1"));
        assert!(told.starts_with("refused the topology would exceed the size limit"));
    }

    #[test]
    fn a_rejoining_node_gets_a_new_number_and_its_region_keeps_its_number() {
        let first = read(FILE).names().unwrap();
        let without = first
            .decided()
            .with_values(&["nodes.b=none".to_owned()])
            .unwrap();
        let (without, _) = first.applying(&without, &[], 0, &Reuse::default()).unwrap();
        let (again, _) = without
            .applying(&read(FILE), &[], 0, &Reuse::default())
            .unwrap();
        let (old, new) = (first.node("b").unwrap(), again.node("b").unwrap());
        assert!(old != new && !again.takes_part(old) && again.takes_part(new));
        assert_eq!(again.region_of(new), first.region_of(old));
        assert_eq!(again.layout(), first.layout());
    }

    #[test]
    fn witnesses_and_read_only_regions_survive_other_changes_and_are_restored_by_a_rollback() {
        let set = |from: &TopologySpec, values: &[&str]| {
            let values: Vec<String> = values.iter().map(|it| (*it).to_owned()).collect();
            from.with_values(&values).unwrap()
        };
        let first = set(
            &read(FILE),
            &["keyspaces.carts.v2.read_only=us", "regions.us.serves=false"],
        );
        assert_eq!(read(&first.to_editable_text().unwrap()), first);
        let other_ttl = set(&first, &["keyspaces.carts.v2.ttl=1h"]);
        assert_eq!(first.drift_of(&other_ttl).len(), 1);

        let first = first.names().unwrap();
        let without = set(first.decided(), &["regions.us=none"]);
        let (without, _) = first.applying(&without, &[], 0, &Reuse::default()).unwrap();
        assert!(without.topology().read_only.is_empty());
        assert!(without.is_witness(first.region("us").unwrap()));
        let back = without
            .numbers()
            .placed_as(without.decided(), first.topology());
        assert_eq!(first.decided().drift_of(&back), []);
    }

    #[test]
    fn ttl_of_a_set_cannot_be_removed() {
        let apply = |from: &Names, value: &str| {
            let wanted = from.decided().with_values(&[value.to_owned()]).unwrap();
            let next = from.applying(&wanted, &[], 0, &Reuse::default());
            next.map(|it| it.0).map_err(|it| it.to_string())
        };
        let first = read(FILE).names().unwrap();
        let expiring = apply(&first, "keyspaces.people.ttl=1h").unwrap();
        let removed = apply(&expiring, "keyspaces.people.ttl=none").err();
        assert!(removed.is_some_and(|it| it.contains("cannot remove")));
        for allowed in [
            "keyspaces.people.ttl=2h",
            "keyspaces.people=none",
            "keyspaces.carts.v2.ttl=none",
        ] {
            assert_eq!(apply(&expiring, allowed).err(), None, "{allowed}");
        }
    }

    #[test]
    fn the_order_and_epoch_of_a_file_are_ignored() {
        let running = read(FILE);
        let mut file = running
            .with_values(&["keyspaces.a.type=set".to_owned()])
            .unwrap();
        file.topology.epoch = 1;
        file.topology.regions.reverse();
        file.topology.keyspaces.reverse();
        file.topology.keyspaces[2].regions.reverse();
        let (next, changes) = running.followed_by(&file).unwrap();
        assert_eq!((next.topology.epoch, changes.len()), (5, 1));
        assert_eq!(next.topology.keyspaces[..2], running.topology.keyspaces);
        assert_eq!(next.followed_by(&file).unwrap(), (next.clone(), Vec::new()));
        assert_eq!(read(&next.to_editable_text().unwrap()), next);
    }
}
