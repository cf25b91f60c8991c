//! Parses and prints `topology.toml`, and fills in the defaults of omitted fields.
//!
//! The comments on the fields of the serde structs are for users: `docs/reference/settings.md` is generated from them.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use hansa_consistency::limits::REGIONS_MAX;
use hansa_consistency::topology::Mixing;
use hansa_proto::v1;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::defaults::Stated;
use super::names::unreadable;
use super::protection::{KEYS_TYPE, Protection, Protections};
use super::zones::{self, Zones};
use super::{name_problem, protection, size, too_many_keyspaces, wrong_region_count};
use crate::limits::{KEYSPACES_MAX, NAME_BYTES_MAX};
use crate::settings::lines::{self, text_of};
use crate::settings::{
    KeyspaceSettings, Names, NodePool, NodeSettings, Place, Problem, RegionSettings, SettingsError,
    Span, TopologySettings, mixing_name,
};

/// The complete contents of a topology file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopologySpec {
    /// The regions, nodes and keyspaces.
    pub topology: TopologySettings,
    /// The protection settings of the keyspaces: data residency, encryption, read-only regions, and `part_of`, which stores a key prefix in
    /// a separate keyspace.
    pub protections: Protections,
    /// The regions that vote but do not serve clients: `serves = false`.
    pub witnesses: BTreeSet<String>,
    /// The zones of the nodes.
    pub zones: Zones,
    /// The keyspaces in which each region has its own quorums: `quorum = "region"`.
    pub regional: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TopologyFile {
    /// Name of the cluster. Choose a name that no other cluster has: nodes reject peers, data directories and session
    /// tokens from a cluster with a different name.
    cluster_id: String,
    /// Version number of the topology, starting at 1. `hansa topology apply` makes only the edits that the file has had
    /// since that version, so leave the number as it is. Increment it only if you change the topology by editing the file
    /// and restarting all nodes.
    epoch: u64,
    /// Has no effect, because applying a file never drops a keyspace.
    ///
    /// Default: none
    keep_unlisted_keyspaces: Option<bool>,
    /// The regions of the cluster. At least one region is required.
    #[serde(default)]
    regions: Vec<RegionFile>,
    /// The keyspaces of the cluster.
    ///
    /// Default: no keyspaces
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    keyspaces: Vec<KeyspaceFile>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegionFile {
    /// Name of the region, unique in the cluster.
    name: String,
    /// Whether the region serves clients. `false` makes the region a witness, which stores data and votes but does not
    /// serve clients.
    ///
    /// Default: `true`
    serves: Option<bool>,
    /// The nodes of the region. At least one node is required. A file that you pass to `hansa topology plan` or `hansa
    /// topology apply` can give a node count instead; a node cannot start with such a file.
    nodes: Option<Nodes>,
}

/// A region's list of nodes, or its node count.
#[derive(Serialize)]
#[serde(untagged)]
enum Nodes {
    Listed(Vec<NodeEntry>),
    Counted(usize),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeEntry {
    /// Name of the node, unique in the cluster.
    name: String,
    /// Address (`host:port`) at which other nodes connect to this node.
    peer_address: String,
    /// Address (`host:port`) at which clients connect to this node.
    client_address: String,
    /// Failure domain of the node within its region, such as an availability zone or a machine. The replicas of a shard
    /// go to different zones. Set it for all nodes of a region or for none.
    ///
    /// Default: none
    zone: Option<String>,
}

impl NodeEntry {
    /// The entries of these nodes.
    pub(super) fn list(nodes: &[NodeSettings], zones: &Zones) -> Vec<NodeEntry> {
        let entry = |node: &NodeSettings| NodeEntry {
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
            zone: zones.get(&node.name).cloned(),
        };
        nodes.iter().map(entry).collect()
    }

    /// Returns the nodes of these entries, and sets their zones in `zones`.
    pub(super) fn split(entries: Vec<NodeEntry>, zones: &mut Zones) -> Vec<NodeSettings> {
        let mut nodes = Vec::new();
        for entry in entries {
            match entry.zone {
                Some(zone) => zones.insert(entry.name.clone(), zone),
                None => zones.remove(&entry.name),
            };
            nodes.push(NodeSettings {
                name: entry.name,
                peer_address: entry.peer_address,
                client_address: entry.client_address,
            });
        }
        nodes
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyspaceFile {
    /// Name of the keyspace, unique in the cluster.
    name: String,
    /// Name of a keyspace of type `keys`. Values are then encrypted with one key per data subject (partition key), so
    /// that you can erase a subject by destroying its key. Only for the types `register`, `multi` and `bundle`.
    ///
    /// Default: no per-subject encryption
    encrypted_by: Option<String>,
    /// Makes this keyspace a part of the named parent keyspace, which must come earlier in the file. The part stores
    /// the parent's keys that start with `prefix`, and can have its own regions. Its `type`, `mixing` and
    /// `default_level` must match the parent's.
    ///
    /// Default: not a part
    part_of: Option<String>,
    /// Key prefix of a part. Required with `part_of`. If several parts match a key, the longest prefix wins.
    ///
    /// Default: none
    prefix: Option<String>,
    /// `restricted` keeps all data of the keyspace inside its `regions`. A keyspace of type `keys` is always
    /// restricted.
    ///
    /// Default: unrestricted
    residency: Option<Residency>,
    /// Data type of the keyspace: `register`, `counter`, `quota`, `set`, `distinct`, `multi`, `map` or `bundle`. The
    /// special type `keys` holds the encryption keys for `encrypted_by`.
    #[serde(rename = "type")]
    value_type: String,
    /// The regions that hold the keyspace. Each entry is a region name, or a table that can mark the region as
    /// read-only.
    ///
    /// Default: all regions
    regions: Option<Vec<Holder>>,
    /// Replication factor within each region: the number of nodes in the region that store each shard. It cannot exceed
    /// the number of nodes in any region of the keyspace, except in a witness region. An existing keyspace keeps its
    /// value if a file omits the field.
    ///
    /// Default: `3` if every region of the keyspace has three nodes, `2` if its only voting region has two nodes, and otherwise `1`
    replicas: Option<u16>,
    /// Number of shards that the keyspace is split into. It cannot be changed after the keyspace is created.
    ///
    /// Default: `64`
    shards: Option<u16>,
    /// Consistency level for requests that do not specify a level: `eventual`, `session`, `strong` or `regional`. An existing
    /// keyspace keeps its value if a file omits the field.
    ///
    /// Default: `strong` (`regional` if `quorum` is `region`, and `session` if `type` is `quota`)
    default_level: Option<String>,
    /// How strong writes and weaker writes interact. `strong_wins` accepts writes at every level, and a strong write
    /// wins over concurrent weaker writes. `strong_only` rejects writes at the levels `eventual` and `session`.
    ///
    /// Default: `strong_wins` (`strong_only` if `type` is `keys`)
    mixing: Option<String>,
    /// The replicas that decide a compare-and-set or a transaction. With `global`, they are a majority of the regions, and
    /// the keyspace offers the level `strong`. With `region`, each region decides alone, and the keyspace offers the level
    /// `regional` instead. Only the type `register` can have `region`. It cannot be changed after the keyspace is created.
    ///
    /// Default: `global`
    quorum: Option<Quorum>,
    /// Time to live of each register, counter, set element and map field, measured from its last update. Use a whole
    /// number with `s`, `m`, `h` or `d`, from `1s` to `3650d`. Only for the types `register`, `counter`, `set` and `map`.
    ///
    /// Default: values do not expire
    ttl: Option<String>,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Quorum {
    Global,
    Region,
}

/// A region that holds a keyspace.
#[derive(Serialize)]
#[serde(untagged)]
enum Holder {
    Named(String),
    WithRole(Role),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Role {
    /// Name of a region of the cluster.
    name: String,
    /// Whether the region is read-only for this keyspace. A read-only region holds the data and serves `eventual` and
    /// `session` reads. It does not vote, and it forwards writes and strong operations to a voting region.
    ///
    /// Default: `false`
    #[serde(default)]
    read_only: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Residency {
    Restricted,
}

impl TopologySpec {
    /// Reads and checks a topology file.
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found.
    pub fn read(path: &Path) -> Result<TopologySpec, SettingsError> {
        TopologySpec::from_text(path, &TopologySpec::text_of(path)?)
    }

    /// Reads the text of a topology file without validating it.
    ///
    /// # Errors
    /// [`SettingsError`] if the file cannot be read.
    pub fn text_of(path: &Path) -> Result<String, SettingsError> {
        let advice = "pass the path of a topology file; `hansa config init` creates an example";
        Ok(text_of(path, |what| {
            Problem::new("topology", what, advice)
        })?)
    }

    /// Like [`Self::read`], for a node's own file. If the file cannot be read, the error points to `named`, the setting that gave the path.
    pub(in crate::settings) fn read_own(
        path: &Path,
        named: Place,
    ) -> Result<TopologySpec, SettingsError> {
        let advice = "set the path of the topology file with --topology, HANSA_TOPOLOGY or `topology` in node.toml; \
            `hansa config init` creates an example";
        let unread = |what| Problem::new("topology", what, advice).at(named);
        TopologySpec::from_text(path, &text_of(path, unread)?)
    }

    /// Parses and validates the text of a topology file. `path` is used in messages.
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found.
    pub fn from_text(path: &Path, text: &str) -> Result<TopologySpec, SettingsError> {
        NodePool::default().parse(path, text)
    }

    /// Formats the topology as the text of a topology file that states every setting.
    ///
    /// # Errors
    /// [`SettingsError`] for values that TOML cannot represent. A valid topology has no such values.
    pub fn to_text(&self) -> Result<String, SettingsError> {
        toml_of(&self.file())
    }

    /// Like [`Self::to_text`], but a setting that the user has not stated is a comment. Applying the text therefore does not state it.
    ///
    /// # Errors
    /// The errors of [`Self::to_text`].
    pub fn to_editable_text(&self) -> Result<String, SettingsError> {
        let mut file = self.file();
        let keyspaces = std::mem::take(&mut file.keyspaces);
        let mut text = toml_of(&file)?;
        for (keyspace, settings) in keyspaces.iter().zip(&self.topology.keyspaces) {
            text += "\n[[keyspaces]]\n";
            for line in toml_of(keyspace)?.lines() {
                let is_stated = match line.split_once(" = ") {
                    Some(("replicas", _)) => settings.stated.replicas,
                    Some(("default_level", _)) => settings.stated.level,
                    _ => true,
                };
                text.extend([if is_stated { "" } else { "# " }, line, "\n"]);
            }
        }
        Ok(text)
    }

    /// The file of this topology as JSON, with every setting.
    pub(super) fn to_json(&self) -> serde_json::Value {
        serde_json::json!(self.file())
    }

    /// Reads the result of [`Self::to_json`] without validating it.
    pub(super) fn from_json(file: serde_json::Value) -> Result<TopologySpec, Problem> {
        let file: TopologyFile = serde_json::from_value(file).map_err(unreadable)?;
        file.described(&NodePool::default())
    }

    fn file(&self) -> TopologyFile {
        let region = |it: &RegionSettings| RegionFile {
            name: it.name.clone(),
            serves: self.witnesses.contains(&it.name).then_some(false),
            nodes: Some(Nodes::Listed(NodeEntry::list(&it.nodes, &self.zones))),
        };
        let keyspace = |it: &KeyspaceSettings| KeyspaceFile {
            quorum: self.regional.contains(&it.name).then_some(Quorum::Region),
            ..KeyspaceFile::of(it, self.protection(&it.name))
        };
        TopologyFile {
            cluster_id: self.topology.cluster_id.clone(),
            epoch: self.topology.epoch,
            keep_unlisted_keyspaces: None,
            regions: self.topology.regions.iter().map(region).collect(),
            keyspaces: self.topology.keyspaces.iter().map(keyspace).collect(),
        }
    }

    /// Assigns numbers to the regions, nodes and keyspaces, as nodes use them.
    ///
    /// # Errors
    /// [`SettingsError`] if the topology has problems.
    pub fn names(&self) -> Result<Names, SettingsError> {
        Names::numbered(self, None)
    }

    /// Validates the topology, and returns all problems.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = self.topology.problems(&self.witnesses);
        problems.extend(protection::problems(&self.topology, &self.protections));
        problems.extend(zones::problems(&self.topology, &self.zones));
        problems.extend(super::regional::problems(self));
        let mut regions = self.topology.regions.iter();
        if !self.witnesses.is_empty() && regions.all(|it| self.witnesses.contains(&it.name)) {
            let what = "every region is a witness";
            problems.push(Problem::new(
                "regions[0].serves",
                what,
                "remove `serves = false` from at least one region",
            ));
        }
        problems
    }

    /// A keyspace's settings for residency, `part_of`, encryption and read-only regions, or the defaults if it has none of them.
    pub(super) fn protection(&self, keyspace: &str) -> Protection {
        self.protections.get(keyspace).cloned().unwrap_or_default()
    }

    /// Appends a keyspace. The settings that the definition leaves open get the same defaults as in a file.
    pub(super) fn add_keyspace(
        &mut self,
        definition: &v1::KeyspaceDefinition,
    ) -> Result<(), Problem> {
        let name = &definition.name;
        let invalid = |setting: &str, value: &str, advice: &str| {
            let what = format!("`{value}` is not a valid value");
            Problem::new(format!("keyspaces.{name}.{setting}"), what, advice)
        };
        let word = |it: &str| (!it.is_empty()).then(|| it.to_owned());
        let number = |setting: &str, value: u32| match u16::try_from(value) {
            Ok(it) => Ok((it > 0).then_some(it)),
            Err(_) => Err(invalid(setting, &value.to_string(), "use a smaller number")),
        };
        let quorum = match definition.quorum.as_str() {
            "" | "global" => Quorum::Global,
            "region" => Quorum::Region,
            other => return Err(invalid("quorum", other, "use global or region")),
        };
        let mut regions = definition.regions.clone();
        regions.sort();
        let regions: Vec<Holder> = regions.into_iter().map(Holder::Named).collect();
        let ttl = Span(Duration::from_millis(definition.ttl_ms));
        let keyspace = KeyspaceFile {
            name: name.clone(),
            encrypted_by: None,
            part_of: None,
            prefix: None,
            residency: None,
            value_type: definition.r#type.clone(),
            regions: (!regions.is_empty()).then_some(regions),
            replicas: number("replicas", definition.replicas)?,
            shards: number("shards", definition.shards)?,
            default_level: word(&definition.default_level),
            mixing: word(&definition.mixing),
            quorum: Some(quorum),
            ttl: (definition.ttl_ms > 0).then(|| ttl.to_string()),
        };
        if keyspace.quorum == Some(Quorum::Region) {
            self.regional.insert(name.clone());
        }
        let all = self.topology.regions.iter().map(|it| it.name.clone());
        let all: Vec<String> = all.collect();
        self.topology.keyspaces.push(keyspace.settings(&all));
        self.choose_defaults(self.topology.keyspaces.len() - 1);
        Ok(())
    }

    /// Sets the read-only regions of a keyspace. Regions that do not hold the keyspace are ignored.
    pub fn set_read_only(&mut self, keyspace: &str, regions: &BTreeSet<String>) {
        let named = self
            .topology
            .keyspaces
            .iter()
            .filter(|it| it.name == keyspace);
        let held = named.flat_map(|it| &it.regions);
        let mut protection = self.protections.remove(keyspace).unwrap_or_default();
        protection.read_only = held.filter(|it| regions.contains(*it)).cloned().collect();
        if protection != Protection::default() {
            self.protections.insert(keyspace.to_owned(), protection);
        }
    }
}

fn toml_of(value: &impl Serialize) -> Result<String, SettingsError> {
    let problem = |error: toml::ser::Error| {
        Problem::new("topology", error.to_string(), "check the topology file")
    };
    Ok(toml::to_string(value).map_err(problem)?)
}

impl From<TopologySettings> for TopologySpec {
    /// A topology without protections, witnesses and zones.
    fn from(topology: TopologySettings) -> TopologySpec {
        TopologySpec {
            topology,
            protections: Protections::new(),
            witnesses: BTreeSet::new(),
            zones: Zones::new(),
            regional: BTreeSet::new(),
        }
    }
}

impl NodePool {
    /// Parses and validates the text of a topology file, in which a region may give a node count. `path` is used in messages.
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found.
    pub fn parse(&self, path: &Path, text: &str) -> Result<TopologySpec, SettingsError> {
        size::check(text).map_err(|it| {
            it.at(Place::File {
                path: path.to_owned(),
                line: 1,
            })
        })?;
        let (file, lines) = lines::read::<TopologyFile>(path, text)?;
        let located = |problem: Problem| {
            let place = lines.place(&problem.field);
            problem.at(place)
        };
        let described = file.described(self).map_err(located)?;
        SettingsError::none_of(described.problems().into_iter().map(located).collect())?;
        Ok(described)
    }
}

impl TopologyFile {
    /// Checks the sizes that would multiply, because each keyspace can get a copy of all region names.
    fn check_sizes(&self) -> Result<(), Problem> {
        if self.regions.len() > REGIONS_MAX {
            return Err(wrong_region_count(self.regions.len()));
        }
        if self.keyspaces.len() > KEYSPACES_MAX {
            return Err(too_many_keyspaces(self.keyspaces.len()));
        }
        let mut regions = self.regions.iter().enumerate();
        let long = regions.find(|(_, it)| it.name.len() > NAME_BYTES_MAX);
        let problem =
            long.and_then(|(at, it)| name_problem(&format!("regions[{at}].name"), &it.name));
        problem.map_or(Ok(()), Err)
    }

    fn described(self, pool: &NodePool) -> Result<TopologySpec, Problem> {
        self.check_sizes()?;
        let all: Vec<String> = self.regions.iter().map(|it| it.name.clone()).collect();
        let witnesses = self.regions.iter().filter(|it| it.serves == Some(false));
        let witnesses = witnesses.map(|it| it.name.clone()).collect();
        let protections = self.keyspaces.iter().filter_map(KeyspaceFile::protection);
        let protections = protections.collect();
        let regional = self
            .keyspaces
            .iter()
            .filter(|it| it.quorum == Some(Quorum::Region));
        let regional = regional.map(|it| it.name.clone()).collect();
        let (mut regions, mut zones) = (Vec::new(), Zones::new());
        for (at, RegionFile { name, nodes, .. }) in self.regions.into_iter().enumerate() {
            let entries = match nodes {
                None => Vec::new(),
                Some(Nodes::Listed(nodes)) => nodes,
                Some(Nodes::Counted(count)) => {
                    let field = format!("regions[{at}].nodes");
                    let nodes = pool.counted(&name, pool.running_in(&name), count);
                    NodeEntry::list(&nodes.map_err(|it| Problem { field, ..it })?, &pool.zones)
                }
            };
            let nodes = NodeEntry::split(entries, &mut zones);
            regions.push(RegionSettings { name, nodes });
        }
        let keyspaces = self.keyspaces.into_iter().map(|it| it.settings(&all));
        let mut spec = TopologySpec {
            topology: TopologySettings {
                cluster_id: self.cluster_id,
                epoch: self.epoch,
                regions,
                keyspaces: keyspaces.collect(),
            },
            protections,
            witnesses,
            zones,
            regional,
        };
        (0..spec.topology.keyspaces.len()).for_each(|at| spec.choose_defaults(at));
        Ok(spec)
    }
}

impl KeyspaceFile {
    fn of(keyspace: &KeyspaceSettings, own: Protection) -> KeyspaceFile {
        let holder = |name: &String| match own.read_only.contains(name) {
            false => Holder::Named(name.clone()),
            read_only => Holder::WithRole(Role {
                name: name.clone(),
                read_only,
            }),
        };
        KeyspaceFile {
            name: keyspace.name.clone(),
            value_type: keyspace.value_type.clone(),
            regions: Some(keyspace.regions.iter().map(holder).collect()),
            replicas: Some(keyspace.replicas),
            shards: Some(keyspace.shards),
            default_level: Some(keyspace.default_level.clone()),
            mixing: Some(keyspace.mixing.clone()),
            quorum: None,
            ttl: keyspace.ttl.clone(),
            residency: own.restricted.then_some(Residency::Restricted),
            prefix: own.part_of.is_some().then_some(own.prefix),
            part_of: own.part_of,
            encrypted_by: own.encrypted_by,
        }
    }

    fn protection(&self) -> Option<(String, Protection)> {
        let read_only = self.regions.iter().flatten().filter_map(|it| match it {
            Holder::WithRole(role) if role.read_only => Some(role.name.clone()),
            _ => None,
        });
        let protection = Protection {
            // Ignore `residency` for a keyspace of type `keys`. Such a keyspace is always restricted to its regions, so a file that says so
            // explicitly must give the same topology as a file that does not.
            restricted: self.residency.is_some() && self.value_type != KEYS_TYPE,
            part_of: self.part_of.clone(),
            prefix: self.prefix.clone().unwrap_or_default(),
            encrypted_by: self.encrypted_by.clone(),
            read_only: read_only.collect(),
        };
        (protection != Protection::default()).then(|| (self.name.clone(), protection))
    }

    /// Fills in the defaults of omitted fields, except those of [`TopologySpec::choose_defaults`]. `all` lists the cluster's regions.
    fn settings(self, all: &[String]) -> KeyspaceSettings {
        let usual = match self.value_type.as_str() {
            KEYS_TYPE => Mixing::StrongOnly,
            _ => Mixing::StrongWins,
        };
        let mixing = self.mixing.unwrap_or_else(|| mixing_name(usual).to_owned());
        let name = |(Holder::Named(name) | Holder::WithRole(Role { name, .. }))| name;
        let regions = self.regions.map(|it| it.into_iter().map(name).collect());
        KeyspaceSettings {
            name: self.name,
            value_type: self.value_type,
            regions: regions.unwrap_or_else(|| all.to_vec()),
            stated: Stated {
                level: self.default_level.is_some(),
                replicas: self.replicas.is_some(),
            },
            replicas: self.replicas.unwrap_or_default(),
            shards: self.shards.unwrap_or(64),
            default_level: self.default_level.unwrap_or_default(),
            mixing,
            ttl: self.ttl,
        }
    }
}

// The next two impls are not derived: with `#[serde(untagged)]`, an error inside a `NodeEntry` or a `Role` would be reported without its
// line and field.

impl<'de> Deserialize<'de> for Nodes {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Nodes, D::Error> {
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Nodes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of nodes or a node count")
            }
            fn visit_i64<E: de::Error>(self, count: i64) -> Result<Nodes, E> {
                let wrong = |_| E::invalid_value(de::Unexpected::Signed(count), &self);
                usize::try_from(count).map(Nodes::Counted).map_err(wrong)
            }
            fn visit_seq<A: SeqAccess<'de>>(self, nodes: A) -> Result<Nodes, A::Error> {
                Vec::deserialize(SeqAccessDeserializer::new(nodes)).map(Nodes::Listed)
            }
        }
        input.deserialize_any(Either)
    }
}

impl<'de> Deserialize<'de> for Holder {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Holder, D::Error> {
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Holder;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a region name or { name = \"...\", read_only = true }")
            }
            fn visit_str<E: de::Error>(self, name: &str) -> Result<Holder, E> {
                Ok(Holder::Named(name.to_owned()))
            }
            fn visit_map<A: MapAccess<'de>>(self, role: A) -> Result<Holder, A::Error> {
                Role::deserialize(MapAccessDeserializer::new(role)).map(Holder::WithRole)
            }
        }
        input.deserialize_any(Either)
    }
}
