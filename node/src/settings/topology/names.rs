//! Maps between the names that operators and clients use and the numbers that identify regions, nodes and keyspaces in stored data and in
//! the *core*, the crate that implements replication.
//!
//! The topology comes from the node's topology file, or from the *configuration*, the versioned metadata that all nodes agree on. A *part*
//! is a keyspace that stores those keys of a parent keyspace that start with a given prefix. A *data subject* is a partition key whose
//! values have their own encryption key.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use hansa_consistency::codec::Encoder;
use hansa_consistency::configuration::{Configuration, Move, Moves, Placement, same_places};
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, RegionId, ShardId};
use hansa_consistency::request::Level;
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};

use super::apply::ChangeRefused;
use super::dropped::Dropped;
use super::file::TopologySpec;
use super::history::{Cause, History};
use super::numbers::{Numbers, Reuse};
use super::protection::{KEYS_TYPE, Protections};
use super::zones::grouping;
use super::{default_level_from, mixing_from, ttl_from, value_type_from};
use crate::settings::problem::{Problem, SettingsError};

/// The name, region and addresses of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeNames {
    /// The node's name.
    pub name: String,
    /// Its region.
    pub region: RegionId,
    /// The `host:port` at which peers connect.
    pub peer_address: String,
    /// The `host:port` at which clients connect.
    pub client_address: String,
}

/// A keyspace's name, and the settings that only the node's services need, not the core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyspaceNames {
    /// The keyspace's name.
    pub name: String,
    /// The level for requests that do not specify one, unless an operator has set another default ([`crate::defaults`]).
    pub default_level: Level,
    /// Whether the keyspace's data must stay in its regions.
    pub restricted: bool,
    /// Whether the keyspace holds the encryption keys of data subjects. Clients cannot access such a keyspace.
    pub holds_keys: bool,
    /// The keyspace that holds the encryption keys for this keyspace's values.
    pub encrypted_by: Option<KeyspaceId>,
    /// The parent keyspace, if this keyspace is a part.
    pub part_of: Option<KeyspaceId>,
    /// The key prefix of a part. Empty for other keyspaces.
    pub prefix: String,
    /// The parts of this keyspace, in order.
    pub parts: Vec<KeyspaceId>,
}

/// Separates the topology's TOML from its [`Numbers`] in the text of `Configuration::description`. Valid TOML never contains this
/// character.
const NUMBERS_FOLLOW: char = '\0';

/// The topology by name and by number. The numbers are positions in the file until nodes join or leave.
#[derive(Clone, Debug)]
pub struct Names {
    described: TopologySpec,
    /// The topology as the cluster decided it. `described` also has the residency restrictions that only this node's file adds.
    decided: TopologySpec,
    configuration: Option<Arc<Configuration>>,
    /// `None` while the numbers are the positions in the file.
    numbers: Option<Numbers>,
    history: History,
    digest: u128,
    layout: Vec<u64>,
    topology: Arc<Topology>,
    regions: Vec<String>,
    nodes: Vec<NodeNames>,
    /// The number of the newest node of each name.
    node_ids: BTreeMap<String, NodeId>,
    keyspaces: Vec<KeyspaceNames>,
    keyspace_ids: BTreeMap<String, KeyspaceId>,
    /// The numbers of the keyspaces that are not dropped, in order.
    named_ids: Vec<KeyspaceId>,
}

impl Names {
    pub(super) fn numbered(
        described: &TopologySpec,
        numbers: Option<Numbers>,
    ) -> Result<Names, SettingsError> {
        SettingsError::none_of(described.problems())?;
        let settings = &described.topology;
        let all = numbers.clone().unwrap_or_else(|| Numbers::of(described));
        let node_ids = all.newest_by_name();
        let (mut nodes, mut former) = (Vec::new(), BTreeMap::new());
        let mut regions = BTreeMap::<RegionId, BTreeMap<Option<&String>, Vec<NodeId>>>::new();
        for (id, it) in (0..).map(NodeId).zip(all.nodes) {
            let region = RegionId(it.region);
            match it.former {
                true => drop(former.insert(id, region)),
                false => {
                    let zone = described.zones.get(&it.node.name);
                    regions
                        .entry(region)
                        .or_default()
                        .entry(zone)
                        .or_default()
                        .push(id);
                }
            }
            nodes.push(NodeNames {
                name: it.node.name,
                region,
                peer_address: it.node.peer_address,
                client_address: it.node.client_address,
            });
        }
        let stored = all.dropped.among(described);
        let (policies, keyspaces) = keyspace_policies(&stored, &all.regions)?;
        let (mut keyspace_ids, mut named_ids) = (BTreeMap::new(), Vec::new());
        for (id, it) in (0..).map(KeyspaceId).zip(&keyspaces) {
            if !all.dropped.has(usize::from(id.0)) {
                keyspace_ids.insert(it.name.clone(), id);
                named_ids.push(id);
            }
        }
        let later = layout(&stored).into_iter().skip(all.layout.len());
        let mut topology = Topology {
            cluster: ClusterId::of(&settings.cluster_id),
            regions: BTreeMap::new(),
            system: policies.first().map(system),
            former,
            read_only: read_only(&stored, &all.regions),
            keyspaces: policies,
        };
        for (region, zones) in regions {
            topology.set_zones(region, zones.into_values());
        }
        Ok(Names {
            decided: described.clone(),
            described: described.clone(),
            configuration: None,
            history: History::of_files(settings.epoch),
            digest: digest(described),
            layout: all.layout.iter().copied().chain(later).collect(),
            numbers,
            topology: Arc::new(topology),
            regions: all.regions,
            nodes,
            node_ids,
            keyspace_ids,
            named_ids,
            keyspaces,
        })
    }

    /// Builds the names from a configuration. `own` holds the keyspace settings from this node's topology file. A keyspace that the file
    /// restricts to its regions stays restricted, even if the configuration does not restrict it.
    pub(crate) fn configured(
        configuration: &Arc<Configuration>,
        own: &Protections,
    ) -> Result<Names, SettingsError> {
        let text = String::from_utf8_lossy(&configuration.description);
        let (text, numbers) = text
            .split_once(NUMBERS_FOLLOW)
            .map_or((&*text, None), |(text, numbers)| (text, Some(numbers)));
        let mut numbers: Option<Numbers> = numbers
            .map(serde_json::from_str)
            .transpose()
            .map_err(unreadable)?;
        let mut decided = TopologySpec::from_text(Path::new("configuration"), text)?;
        let stated = numbers.as_ref().map(|it| it.stated.clone());
        decided.set_stated(&stated.unwrap_or_default());
        let history = numbers.as_mut().map(|it| std::mem::take(&mut it.history));
        let mut described = decided.clone();
        let is_restricted = |name: &String| own.get(name).is_some_and(|it| it.restricted);
        for keyspace in described
            .topology
            .keyspaces
            .iter()
            .filter(|it| is_restricted(&it.name))
        {
            described
                .protections
                .entry(keyspace.name.clone())
                .or_default()
                .restricted = true;
        }
        Ok(Names {
            configuration: Some(Arc::clone(configuration)),
            decided,
            history: history.unwrap_or_default(),
            ..Names::numbered(&described, numbers)?
        })
    }

    /// Encodes the topology and its numbers as the text for `Configuration::description`, which `Names::configured` decodes.
    pub(crate) fn description(&self) -> Result<String, SettingsError> {
        let numbers = Numbers {
            stated: self.decided.stated(),
            history: self.history.clone(),
            ..self.numbers()
        };
        let numbers = serde_json::to_string(&numbers).map_err(unreadable)?;
        Ok(format!(
            "{}{NUMBERS_FOLLOW}{numbers}",
            self.decided.to_text()?
        ))
    }

    /// Builds the names of the next topology. Existing regions and nodes keep their numbers.
    pub(super) fn followed_by(
        &self,
        next: &TopologySpec,
        dropped: Dropped,
        reuse: &Reuse,
    ) -> Result<Names, SettingsError> {
        let are_positions = self.numbers.is_none() && dropped.is_empty();
        let mut numbers = Numbers {
            layout: self.layout.clone(),
            dropped,
            ..self.numbers()
        };
        if self.under_way().is_none() {
            numbers.previous_zones.clone_from(&self.decided.zones);
        }
        let numbers = numbers.followed_by(
            next,
            &|node| self.takes_part(node),
            self.version(),
            self.moves(),
            reuse,
        );
        let names = Names::numbered(next, Some(numbers))?;
        match are_positions && same_places(&self.topology, &names.topology) {
            true => next.names(),
            false => Ok(names),
        }
    }

    /// The dropped keyspaces whose data is kept, and until when, in milliseconds since 1970.
    pub(crate) fn dropped(&self) -> impl Iterator<Item = (&str, u64)> {
        self.numbers.iter().flat_map(|it| it.dropped.kept())
    }

    /// The bases with which topology files are compared.
    pub(crate) fn history(&self) -> History {
        let mut history = self.history.clone();
        history.known_nodes = self.node_ids.keys().cloned().collect();
        history.dropped = self.dropped().map(|(name, _)| name.to_owned()).collect();
        history
    }

    /// Records in the history that this topology follows `before`.
    pub(crate) fn record_change(&mut self, before: &Names, cause: Cause<'_>) {
        let history = &before.history;
        self.history = history.followed_by(&before.decided, &self.decided, cause);
    }

    /// Whether both have the same topology, numbers and history.
    pub(crate) fn is_decided_as(&self, other: &Names) -> bool {
        (&self.decided, &self.topology, &self.history)
            == (&other.decided, &other.topology, &other.history)
    }

    /// Adds the dropped keyspaces in `undrop` to `wanted`, with the settings that they had. Fails if `wanted` itself has a dropped keyspace.
    pub(crate) fn undropping(
        &self,
        wanted: &mut TopologySpec,
        undrop: &[&str],
    ) -> Result<(), ChangeRefused> {
        self.numbers().dropped.undrop(&self.decided, wanted, undrop)
    }

    /// The names of the existing keyspaces, and of the dropped keyspaces whose names the configuration still has.
    pub(crate) fn known_keyspace_names(&self) -> BTreeSet<&str> {
        let dropped = self.numbers.iter().flat_map(|it| it.dropped.names());
        let existing = self.keyspace_ids.keys().map(String::as_str);
        existing.chain(dropped).collect()
    }

    pub(super) fn numbers(&self) -> Numbers {
        self.numbers
            .clone()
            .unwrap_or_else(|| Numbers::of(&self.described))
    }

    /// The rebalancing state in the configuration.
    pub(crate) fn moves(&self) -> Option<&Moves> {
        self.configuration.as_ref().map(|it| &it.moves)
    }

    /// The shards of a keyspace, each with its current replicas.
    pub(crate) fn placements(
        &self,
        keyspace: KeyspaceId,
    ) -> impl Iterator<Item = (ShardId, Placement)> {
        let (topology, none) = (self.topology(), Moves::default());
        let shards = topology.keyspace(keyspace).map_or(0, |it| it.shards);
        (0..shards).map(move |index| {
            let (shard, moves) = (ShardId { keyspace, index }, self.moves().unwrap_or(&none));
            (shard, Placement::of(topology, moves, shard))
        })
    }

    /// The rebalancing toward this topology, if it is in progress.
    pub(crate) fn under_way(&self) -> Option<&Move> {
        self.moves()?.under_way.as_ref()
    }

    /// The topology that a rollback restores: the current topology with the nodes and replicas that it had before the current rebalancing.
    pub(crate) fn before_move(&self) -> TopologySpec {
        match self.under_way() {
            Some(under_way) => self.numbers().placed_as(&self.decided, &under_way.from),
            None => self.decided.clone(),
        }
    }

    /// Whether a region is a witness, which serves no clients. A witness that is being removed from the cluster still counts as one.
    pub(crate) fn is_witness(&self, region: RegionId) -> bool {
        let numbers = self.numbers.as_ref();
        let witnesses = numbers.map_or(&self.described.witnesses, |it| &it.witnesses);
        witnesses.contains(self.region_name(region))
    }

    /// Whether a node is in the topology, or is still leaving in the current rebalancing.
    pub(crate) fn takes_part(&self, node: NodeId) -> bool {
        self.topology.has(node) || self.under_way().is_some_and(|it| it.from.has(node))
    }

    /// All nodes that are in the topology or are still leaving it.
    pub(crate) fn members(&self) -> impl Iterator<Item = (NodeId, &NodeNames)> {
        let all = (0..).map(NodeId).zip(&self.nodes);
        all.filter(|(node, _)| self.takes_part(*node))
    }

    /// The configuration that these names come from, or `None` if they come from a file.
    pub(crate) fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.configuration.as_ref()
    }

    /// The version of the configuration, or 0 if there is none.
    pub(crate) fn version(&self) -> u64 {
        self.configuration.as_ref().map_or(0, |it| it.version)
    }

    /// The topology in the form of a file, including the residency restrictions that only this node's file adds.
    pub(crate) fn described(&self) -> &TopologySpec {
        &self.described
    }

    /// The topology as the cluster decided it, which is the base for the next change.
    pub(crate) fn decided(&self) -> &TopologySpec {
        &self.decided
    }

    /// The cluster's textual id.
    pub fn cluster_id(&self) -> &str {
        &self.described.topology.cluster_id
    }

    /// The cluster's ID in the short form that the core uses.
    pub fn cluster(&self) -> ClusterId {
        self.topology.cluster
    }

    /// The epoch of the topology.
    pub fn epoch(&self) -> u64 {
        self.described.topology.epoch
    }

    /// A digest of everything that nodes must agree on: the cluster ID, epoch, names, order and policies. Addresses are excluded, because
    /// they can change and can differ between networks.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// The layout that stored data depends on, as a list of digests. The first covers the regions and nodes in order, and which nodes share
    /// a zone. Each keyspace then has one digest of its name, type, regions, read-only regions, replicas, shards, parts and encryption.
    ///
    /// Once a node has data, its topology file must keep these digests. The file may append keyspaces, and may change settings that no
    /// digest covers, such as default levels and addresses. Rebalancing does not change the layout.
    pub fn layout(&self) -> &[u64] {
        &self.layout
    }

    /// The topology as the core uses it.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// The names of all regions, including former regions, in the order of their numbers.
    pub fn regions(&self) -> &[String] {
        &self.regions
    }

    /// The nodes, in order of their numbers. Includes former nodes whose numbers have not been reused.
    pub fn nodes(&self) -> &[NodeNames] {
        &self.nodes
    }

    /// All keyspaces, including dropped keyspaces, in the order of their numbers.
    pub fn keyspaces(&self) -> &[KeyspaceNames] {
        &self.keyspaces
    }

    /// The keyspaces that are not dropped, with their numbers.
    pub(crate) fn named_keyspaces(&self) -> impl Iterator<Item = (KeyspaceId, &KeyspaceNames)> {
        let ids = self.named_ids.iter();
        ids.filter_map(|id| Some((*id, self.keyspace_names(*id)?)))
    }

    /// Whether a keyspace has a time to live and is not of type register.
    pub(super) fn is_expiring(&self, id: KeyspaceId) -> bool {
        let keyspace = self.topology().keyspace(id);
        keyspace.is_some_and(|it| it.value_type != ValueType::Register && it.ttl.is_some())
    }

    /// The names of the counter, set and map keyspaces that have a time to live, which cannot be removed.
    pub(crate) fn expiring_keyspaces(&self) -> BTreeSet<&str> {
        self.named_keyspaces()
            .filter(|(id, _)| self.is_expiring(*id))
            .map(|(_, it)| it.name.as_str())
            .collect()
    }

    /// A region's number.
    pub fn region(&self, name: &str) -> Option<RegionId> {
        let at = self.regions.iter().position(|region| region == name)?;
        Some(RegionId(at as u8))
    }

    /// A region's name; `?` for a number the topology does not know.
    pub fn region_name(&self, region: RegionId) -> &str {
        self.regions
            .get(usize::from(region.0))
            .map_or("?", String::as_str)
    }

    /// The number of the newest node of this name.
    pub fn node(&self, name: &str) -> Option<NodeId> {
        self.node_ids.get(name).copied()
    }

    /// A value that identifies the latest node to hold this node number. If the number is reused, the newer node has a higher value.
    pub(crate) fn holder(&self, node: NodeId) -> u64 {
        let numbers = self.numbers.as_ref();
        let numbered = numbers.and_then(|it| it.nodes.get(usize::from(node.0)));
        numbered.map_or(0, |it| it.joined)
    }

    /// Whether one of the two nodes of a connection has been removed and its number given to a newer node, according to the other node's
    /// topology. The local node is `me`. The remote node is named `peer`, and has the topology `theirs`.
    pub(crate) fn has_superseded_side(&self, me: NodeId, theirs: &Names, peer: &str) -> bool {
        let is_superseded = |node| self.holder(node) > theirs.holder(node);
        theirs.holder(me) > self.holder(me) || theirs.node(peer).is_some_and(is_superseded)
    }

    /// A node's name; `?` for a number the topology does not know.
    pub fn node_name(&self, node: NodeId) -> &str {
        self.node_names(node).map_or("?", |node| &node.name)
    }

    /// The zone of a node, if it has one. A node that is leaving keeps its zone.
    pub fn zone(&self, node: NodeId) -> Option<&str> {
        let zones = match self.topology.has(node) {
            true => &self.decided.zones,
            false => &self.numbers.as_ref()?.previous_zones,
        };
        zones.get(self.node_name(node)).map(String::as_str)
    }

    /// The name, region and addresses of a node.
    pub(crate) fn node_names(&self, node: NodeId) -> Option<&NodeNames> {
        self.nodes.get(usize::from(node.0))
    }

    /// The region of a node of the topology.
    pub fn region_of(&self, node: NodeId) -> RegionId {
        self.node_names(node)
            .map_or(RegionId(u8::MAX), |it| it.region)
    }

    /// A keyspace by number. `None` for the system keyspace, which stores the cluster's own settings.
    pub(crate) fn keyspace_names(&self, id: KeyspaceId) -> Option<&KeyspaceNames> {
        self.keyspaces.get(usize::from(id.0))
    }

    /// A keyspace's name; `?` for a number the topology does not know.
    pub(crate) fn keyspace_name(&self, id: KeyspaceId) -> &str {
        self.keyspace_names(id).map_or("?", |it| &it.name)
    }

    /// The purged keyspaces that had the name of this keyspace, newest first, as far as the configuration still has their names.
    pub(crate) fn purged_before(&self, id: KeyspaceId) -> impl Iterator<Item = KeyspaceId> {
        let name = self.keyspace_name(id);
        (0..id.0).rev().map(KeyspaceId).filter(move |it| {
            // `Dropped::among` appends `#` and the number to the name of a purged keyspace.
            let suffix = self.keyspace_name(*it).strip_prefix(name);
            suffix.is_some_and(|it| it.starts_with('#'))
        })
    }

    /// Whether a keyspace was purged so long ago that the configuration no longer has its name (`dropped.rs`).
    pub(crate) fn is_placeholder(&self, id: KeyspaceId) -> bool {
        self.keyspace_name(id).starts_with('#')
    }

    /// The regions that hold a keyspace.
    pub fn holders(&self, id: KeyspaceId) -> &[RegionId] {
        self.topology.keyspace(id).map_or(&[], |it| &it.regions)
    }

    /// The names of the regions that hold a keyspace.
    pub fn holder_names(&self, id: KeyspaceId) -> Vec<String> {
        self.holders(id)
            .iter()
            .map(|it| self.region_name(*it).to_owned())
            .collect()
    }

    /// The names of a keyspace's regions as the topology file lists them.
    pub(crate) fn listed_holders(&self, id: KeyspaceId) -> Vec<String> {
        let mut all = self.described.topology.keyspaces.iter();
        let listed = all.find(|it| it.name == self.keyspace_name(id));
        listed.map(|it| it.regions.clone()).unwrap_or_default()
    }

    /// The parent of a part, or the keyspace itself if it is not a part.
    pub(crate) fn whole_of(&self, id: KeyspaceId) -> KeyspaceId {
        self.keyspace_names(id)
            .and_then(|it| it.part_of)
            .unwrap_or(id)
    }

    /// Whether a keyspace is of type `keys`.
    pub(crate) fn holds_keys(&self, id: KeyspaceId) -> bool {
        self.keyspace_names(id).is_some_and(|it| it.holds_keys)
    }

    /// Whether a region stores encryption keys of data subjects.
    pub(crate) fn is_home(&self, region: RegionId) -> bool {
        let mut all = self.keyspaces().iter().zip(&self.topology().keyspaces);
        all.any(|(it, policy)| it.holds_keys && policy.regions.contains(&region))
    }

    /// The keyspace that holds the encryption keys for a keyspace's values.
    pub fn keys_of(&self, id: KeyspaceId) -> Option<KeyspaceId> {
        self.keyspace_names(id)?.encrypted_by
    }

    /// The parts of a keyspace, in order, with their prefixes.
    pub fn parts(&self, id: KeyspaceId) -> impl Iterator<Item = (KeyspaceId, &[u8])> {
        let parts = self.keyspace_names(id).map_or(&[][..], |it| &it.parts);
        parts
            .iter()
            .filter_map(|part| Some((*part, self.keyspace_names(*part)?.prefix.as_bytes())))
    }

    /// The keyspace that stores a key: the part with the longest matching prefix, or otherwise the parent. `id` can be the parent or a
    /// part.
    pub fn part_for(&self, id: KeyspaceId, key: &[u8]) -> KeyspaceId {
        let whole = self.whole_of(id);
        let fitting = self
            .parts(whole)
            .filter(|(_, prefix)| key.starts_with(prefix));
        fitting
            .max_by_key(|(_, prefix)| prefix.len())
            .map_or(whole, |(part, _)| part)
    }

    /// Looks up a keyspace by name, and returns its number, its settings in the core, and its default consistency level.
    pub fn keyspace(&self, name: &str) -> Option<(KeyspaceId, &Keyspace, Level)> {
        let id = *self.keyspace_ids.get(name)?;
        let at = usize::from(id.0);
        Some((
            id,
            self.topology.keyspace(id)?,
            self.keyspaces.get(at)?.default_level,
        ))
    }
}

pub(super) fn unreadable(error: serde_json::Error) -> Problem {
    Problem::new(
        "configuration",
        error.to_string(),
        "upgrade this node to the newest version of Hansa",
    )
}

/// The system keyspace, which stores the cluster's own settings. It has the regions and replicas of the first keyspace. A topology file
/// cannot configure it separately, so neither `Names::digest` nor `Names::layout` includes it.
fn system(first: &Keyspace) -> Keyspace {
    Keyspace {
        value_type: ValueType::Register,
        shards: 1,
        mixing: Mixing::StrongOnly,
        ttl: None,
        is_regional: false,
        ..first.clone()
    }
}

/// The read-only regions of each keyspace, by their numbers.
fn read_only(stored: &TopologySpec, regions: &[String]) -> BTreeSet<(KeyspaceId, RegionId)> {
    let mut all = BTreeSet::new();
    for (id, keyspace) in (0..).map(KeyspaceId).zip(&stored.topology.keyspaces) {
        let own = stored.protection(&keyspace.name).read_only;
        let regions = (0..).map(RegionId).zip(regions);
        all.extend(regions.filter(|it| own.contains(it.1)).map(|it| (id, it.0)));
    }
    all
}

/// The policy and the names of each keyspace, in the order of their numbers.
fn keyspace_policies(
    stored: &TopologySpec,
    regions: &[String],
) -> Result<(Vec<Keyspace>, Vec<KeyspaceNames>), SettingsError> {
    let stored_ids: BTreeMap<&str, KeyspaceId> = (stored.topology.keyspaces.iter())
        .map(|it| it.name.as_str())
        .zip((0..).map(KeyspaceId))
        .collect();
    let policies = (stored.topology.keyspaces.iter())
        .map(|it| policy(&stored_ids, regions, stored, it))
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| {
            Problem::new(
                "keyspaces",
                "a keyspace setting has an unknown value",
                "check the topology file",
            )
        })?;
    Ok(policies.into_iter().unzip())
}

fn policy(
    ids: &BTreeMap<&str, KeyspaceId>,
    regions: &[String],
    stored: &TopologySpec,
    keyspace: &super::KeyspaceSettings,
) -> Option<(Keyspace, KeyspaceNames)> {
    let protections = &stored.protections;
    let number = |name: &String| {
        let at = regions.iter().position(|it| it == name)?;
        Some(RegionId(at as u8))
    };
    let mut regions: Vec<RegionId> = keyspace.regions.iter().map(number).collect::<Option<_>>()?;
    regions.sort_unstable();
    let policy = Keyspace {
        value_type: value_type_from(&keyspace.value_type)?,
        regions,
        replicas: keyspace.replicas,
        shards: keyspace.shards,
        mixing: mixing_from(&keyspace.mixing)?,
        ttl: match &keyspace.ttl {
            Some(word) => Some(ttl_from(word)?),
            None => None,
        },
        is_regional: stored.regional.contains(&keyspace.name),
    };
    let own = protections.get(&keyspace.name).cloned().unwrap_or_default();
    let id_of = |name: &str| ids.get(name).copied();
    let mut parts: Vec<KeyspaceId> = protections
        .iter()
        .filter(|(_, it)| it.part_of.as_ref() == Some(&keyspace.name))
        .filter_map(|(name, _)| id_of(name.as_str()))
        .collect();
    parts.sort_unstable();
    let holds_keys = keyspace.value_type == KEYS_TYPE;
    let names = KeyspaceNames {
        name: keyspace.name.clone(),
        default_level: default_level_from(&keyspace.default_level)?,
        restricted: own.restricted || holds_keys,
        holds_keys,
        encrypted_by: own.encrypted_by.as_deref().and_then(id_of),
        part_of: own.part_of.as_deref().and_then(id_of),
        prefix: own.prefix,
        parts,
    };
    Some((policy, names))
}

pub(super) fn layout(spec: &TopologySpec) -> Vec<u64> {
    let (settings, protections) = (&spec.topology, &spec.protections);
    let hash = |out: Encoder| xxhash_rust::xxh3::xxh3_64(&out.finish());
    let mut places = Encoder::record();
    for region in &settings.regions {
        places.bytes(region.name.as_bytes());
        places.number(region.nodes.len() as u64);
        for node in &region.nodes {
            places.bytes(node.name.as_bytes());
        }
    }
    // Zones are encoded last, so that a topology without zones has the same layout as in versions that predate zones.
    for region in &settings.regions {
        for first in grouping(region, &spec.zones) {
            places.bytes(region.name.as_bytes());
            places.number(first as u64);
        }
    }
    let keyspaces = settings.keyspaces.iter().map(|keyspace| {
        let mut out = Encoder::record();
        out.bytes(keyspace.name.as_bytes());
        out.bytes(keyspace.value_type.as_bytes());
        for region in &keyspace.regions {
            out.bytes(region.as_bytes());
        }
        out.number(u64::from(keyspace.replicas));
        out.number(u64::from(keyspace.shards));
        // Parts and encryption belong to the layout: a new part would hide the rows under its prefix, and different encryption keys would
        // make all values unreadable.
        for (name, it) in protections {
            if it.part_of.as_ref() == Some(&keyspace.name) {
                out.bytes(name.as_bytes());
                out.bytes(it.prefix.as_bytes());
            }
            if let Some(keys) = it.encrypted_by.as_ref().filter(|_| *name == keyspace.name) {
                out.bytes(keys.as_bytes());
            }
            // Read-only regions belong to the layout, because they determine the voters. A different set of voters would not know the
            // values that earlier quorums have accepted.
            for region in it.read_only.iter().filter(|_| *name == keyspace.name) {
                out.bytes(region.as_bytes());
            }
        }
        if spec.regional.contains(&keyspace.name) {
            out.bytes(b"quorum=region");
        }
        hash(out)
    });
    std::iter::once(hash(places)).chain(keyspaces).collect()
}

/// Computes `Names::digest`. It hashes the parsed values, so that the digest does not depend on the formatting of the file.
pub(super) fn digest(described: &TopologySpec) -> u128 {
    let settings = &described.topology;
    let mut out = Encoder::record();
    out.bytes(settings.cluster_id.as_bytes());
    out.number(settings.epoch);
    out.number(settings.regions.len() as u64);
    for region in &settings.regions {
        out.bytes(region.name.as_bytes());
        out.number(region.nodes.len() as u64);
        for node in &region.nodes {
            out.bytes(node.name.as_bytes());
        }
    }
    out.number(settings.keyspaces.len() as u64);
    for keyspace in &settings.keyspaces {
        out.bytes(keyspace.name.as_bytes());
        out.bytes(keyspace.value_type.as_bytes());
        out.number(keyspace.regions.len() as u64);
        for region in &keyspace.regions {
            out.bytes(region.as_bytes());
        }
        out.number(u64::from(keyspace.replicas));
        out.number(u64::from(keyspace.shards));
        out.bytes(keyspace.default_level.as_bytes());
        out.bytes(keyspace.mixing.as_bytes());
    }
    // Hash the optional settings below last, and only if they are set, so that a topology without them has the same digest as in older
    // versions of Hansa.
    for (at, keyspace) in settings.keyspaces.iter().enumerate() {
        if let Some(ttl) = keyspace.ttl.as_deref().and_then(ttl_from) {
            out.number(at as u64);
            out.number(ttl.as_millis() as u64);
        }
    }
    for (name, it) in &described.protections {
        out.bool(it.restricted);
        for text in [
            Some(name),
            it.part_of.as_ref(),
            Some(&it.prefix),
            it.encrypted_by.as_ref(),
        ] {
            out.bytes(text.map_or(&[], |it| it.as_bytes()));
        }
        it.read_only.iter().for_each(|it| out.bytes(it.as_bytes()));
    }
    described
        .witnesses
        .iter()
        .for_each(|it| out.bytes(it.as_bytes()));
    for (node, zone) in &described.zones {
        out.bytes(node.as_bytes());
        out.bytes(zone.as_bytes());
    }
    described
        .regional
        .iter()
        .for_each(|it| out.bytes(it.as_bytes()));
    xxhash_rust::xxh3::xxh3_128(&out.finish())
}
