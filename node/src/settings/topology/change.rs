//! Compares two topologies by name, and determines the action that each difference requires.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::settings::units::Span;
use crate::settings::{KeyspaceSettings, RegionSettings, SettingsError, TopologySpec, ttl_from};

/// One difference between two topologies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub struct Change {
    /// The path of the entry or field, such as `nodes.eu-1` or `keyspaces.carts.replicas`.
    path: String,
    /// The old value, or `None` if it is added.
    from: Option<String>,
    /// The new value, or `None` if it is removed.
    to: Option<String>,
}

/// The action that a change requires from an operator, ordered from least to most disruptive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Procedure {
    /// Nothing differs.
    Nothing,
    /// The change can be applied while the cluster is running.
    Apply,
    /// The nodes can be restarted one at a time, because nodes with the old and the new topology file can work together.
    RollingRestart,
    /// All nodes must be restarted together, because nodes with the old and the new topology file reject each other. The stored data stays
    /// usable.
    Restart,
    /// A new cluster is needed, because the stored data cannot be used with the new topology file.
    NewCluster,
}

/// Regions, nodes or keyspaces in the order of their file: the name of each, and its fields.
type NamedEntries<'a> = Vec<(&'a str, Fields)>;

type Fields = Vec<(&'static str, Option<String>)>;

impl TopologySpec {
    /// Returns all differences between this topology and `next`.
    pub fn changes_to(&self, next: &TopologySpec) -> Vec<Change> {
        let mut changes: Vec<Change> = field_changes("", &self.head(), &next.head()).collect();
        changes.extend(entry_changes("regions", &self.regions(), &next.regions()));
        changes.extend(entry_changes("nodes", &self.nodes(), &next.nodes()));
        changes.extend(entry_changes(
            "keyspaces",
            &self.keyspaces(),
            &next.keyspaces(),
        ));
        changes
    }

    /// The action that is needed to change to `next`, based on the checks that nodes apply to their data and their peers.
    ///
    /// # Errors
    /// [`SettingsError`] if either topology has problems.
    pub fn procedure_to(&self, next: &TopologySpec) -> Result<Procedure, SettingsError> {
        let (old, new) = (self.names()?, next.names()?);
        let fits_data = new.layout().starts_with(old.layout())
            && new
                .expiring_keyspaces()
                .is_superset(&old.expiring_keyspaces());
        Ok(if old.cluster_id() != new.cluster_id() || !fits_data {
            Procedure::NewCluster
        } else if old.digest() != new.digest() {
            Procedure::Restart
        } else if old.nodes() != new.nodes() {
            Procedure::RollingRestart
        } else {
            Procedure::Nothing
        })
    }

    fn head(&self) -> Fields {
        vec![
            field("cluster_id", &self.topology.cluster_id),
            field("epoch", self.topology.epoch),
        ]
    }

    fn regions(&self) -> NamedEntries<'_> {
        let serves = |it: &RegionSettings| {
            let is_witness = self.witnesses.contains(&it.name);
            vec![("serves", is_witness.then(|| "false".to_owned()))]
        };
        let regions = self.topology.regions.iter();
        regions.map(|it| (&*it.name, serves(it))).collect()
    }

    fn nodes(&self) -> NamedEntries<'_> {
        let nodes = self.topology.nodes().map(|(region, node)| {
            let fields = vec![
                field("region", &self.topology.regions[region].name),
                field("peer_address", &node.peer_address),
                field("client_address", &node.client_address),
                ("zone", self.zones.get(&node.name).cloned()),
            ];
            (&*node.name, fields)
        });
        nodes.collect()
    }

    fn keyspaces(&self) -> NamedEntries<'_> {
        self.topology
            .keyspaces
            .iter()
            .map(|it| (&*it.name, self.fields_of(it)))
            .collect()
    }

    pub(super) fn fields_of(&self, keyspace: &KeyspaceSettings) -> Fields {
        let own = self.protection(&keyspace.name);
        let read_only = Vec::from_iter(own.read_only).join(",");
        let ttl = keyspace.ttl.as_deref().and_then(ttl_from);
        vec![
            field("type", &keyspace.value_type),
            field("regions", keyspace.regions.join(",")),
            ("read_only", Some(read_only).filter(|it| !it.is_empty())),
            field("replicas", keyspace.replicas),
            field("shards", keyspace.shards),
            field("default_level", &keyspace.default_level),
            field("mixing", &keyspace.mixing),
            (
                "quorum",
                self.regional
                    .contains(&keyspace.name)
                    .then(|| "region".to_owned()),
            ),
            ("ttl", ttl.map(|it| Span(it).to_string())),
            ("residency", own.restricted.then(|| "restricted".to_owned())),
            // Quoted, because this is the only field that can hold arbitrary text.
            (
                "prefix",
                own.part_of.is_some().then(|| format!("{:?}", own.prefix)),
            ),
            ("part_of", own.part_of),
            ("encrypted_by", own.encrypted_by),
        ]
    }
}

fn field(name: &'static str, value: impl fmt::Display) -> (&'static str, Option<String>) {
    (name, Some(value.to_string()))
}

fn change(path: String, from: Option<String>, to: Option<String>) -> Option<Change> {
    (from != to).then_some(Change { path, from, to })
}

fn field_changes(parent: &str, old: &Fields, new: &Fields) -> impl Iterator<Item = Change> {
    old.iter()
        .zip(new)
        .filter_map(move |((name, from), (_, to))| {
            change(format!("{parent}{name}"), from.clone(), to.clone())
        })
}

fn entry_changes(kind: &str, old: &NamedEntries<'_>, new: &NamedEntries<'_>) -> Vec<Change> {
    let mut both = BTreeMap::<&str, [Option<&Fields>; 2]>::new();
    for (side, things) in [old, new].into_iter().enumerate() {
        for (name, fields) in things {
            both.entry(name).or_default()[side] = Some(fields);
        }
    }
    let mut changes = Vec::new();
    for (name, sides) in &both {
        match sides {
            [Some(old), Some(new)] => {
                changes.extend(field_changes(&format!("{kind}.{name}."), old, new))
            }
            [old, new] => changes.extend(change(
                format!("{kind}.{name}"),
                old.map(summary),
                new.map(summary),
            )),
        }
    }
    // Stored data identifies an entry by its position in the file, so a new position is also a change. Report only the first entry that
    // shifts, because most later entries shift with it.
    let shifted = (1..).zip(old).find_map(|(from, (name, _)): (usize, _)| {
        let to = 1 + new.iter().position(|(it, _)| it == name)?;
        change(
            format!("{kind}.{name}.position"),
            Some(from.to_string()),
            Some(to.to_string()),
        )
    });
    changes.extend(shifted);
    changes
}

fn summary(fields: &Fields) -> String {
    let given = fields
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
    given.collect::<Vec<_>>().join(" ")
}

impl Change {
    /// The path of the entry or field that differs.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Whether the only difference is an entry's position in the file.
    pub(super) fn is_reordering(&self) -> bool {
        self.path.ends_with(".position") && self.from.is_some() && self.to.is_some()
    }

    /// Whether the change is to a field of this keyspace.
    pub(super) fn is_of_keyspace(&self, name: &str) -> bool {
        let entry = self.path.rsplit_once('.').map(|(entry, _)| entry);
        entry.and_then(|it| it.strip_prefix("keyspaces.")) == Some(name)
    }

    /// The keyspace that this change drops, if any.
    pub fn dropped_keyspace(&self) -> Option<&str> {
        let is_whole = self.from.as_ref()?.starts_with("type=") && self.to.is_none();
        self.path.strip_prefix("keyspaces.").filter(|_| is_whole)
    }

    /// Whether the change affects data placement: a region or node is added or removed, a node changes its zone, or a keyspace gets
    /// different replicas.
    pub fn moves_data(&self) -> bool {
        let is_of = |kind| self.path.starts_with(kind);
        let is = |field| self.path.ends_with(field);
        // Regions need no check of their own, because adding or removing a region also adds or removes its nodes. The value of an added or
        // removed node starts with `region=`.
        let node = self
            .from
            .iter()
            .chain(&self.to)
            .any(|it| it.starts_with("region="));
        (is_of("nodes.") && (node || is(".zone")))
            || (is_of("keyspaces.") && [".regions", ".read_only", ".replicas"].into_iter().any(is))
    }

    /// Whether the change adds an entry or a field.
    pub(super) fn is_new(&self) -> bool {
        self.from.is_none()
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, what) = match (&self.from, &self.to) {
            (Some(from), Some(to)) => ('~', format!("{from} -> {to}")),
            (Some(from), None) => ('-', from.clone()),
            (None, to) => ('+', to.clone().unwrap_or_default()),
        };
        let colon = if what.is_empty() { "" } else { ": " };
        write!(f, "{sign} {}{colon}{what}", self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::Procedure::{NewCluster, Nothing, Restart, RollingRestart};
    use super::*;

    const FILE: &str = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
                   { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] }]
        keyspaces = [#first
            { name = "carts", type = "register", ttl = "2m" },
            { name = "people", type = "keys" },
            #last
        ]"#;

    const NEW: &str = r#"{ name = "n", type = "set" },"#;

    /// Text in the file, its replacement, the required procedure, and part of the reported differences.
    #[rustfmt::skip]
    const CASES: [(&str, &str, Procedure, &str); 15] = [
        ("2m", "120s", Nothing, ""),
        ("ttl =", "shards = 64, ttl =", Nothing, ""),
        (r#""keys""#, r#""keys", residency = "restricted""#, Nothing, ""),
        ("a:1", "c:1", RollingRestart, "~ nodes.a.peer_address: a:1 -> c:1"),
        ("epoch = 1", "epoch = 2", Restart, "~ epoch: 1 -> 2"),
        (r#", ttl = "2m""#, "", Restart, "- keyspaces.carts.ttl: 2m"),
        ("ttl =", r#"residency = "restricted", ttl ="#, Restart, "+ keyspaces.carts.residency: restricted"),
        ("#last", NEW, Restart, "+ keyspaces.n: type=set regions=eu,us replicas=1 shards=64"),
        ("#first", NEW, NewCluster, "~ keyspaces.carts.position: 1 -> 2"),
        ("#last", r#"{ name = "n", type = "register", part_of = "carts", prefix = "d\n" }"#, NewCluster, r#"prefix="d\n" part_of=carts"#),
        ("ttl =", r#"regions = ["us", "eu"], ttl ="#, NewCluster, "~ keyspaces.carts.regions: eu,us -> us,eu"),
        (r#""us""#, r#""ap""#, NewCluster, "+ regions.ap\n- regions.us\n~ nodes.b.region: us -> ap"),
        (r#""us", nodes"#, r#""us", serves = false, nodes"#, Restart, "+ regions.us.serves: false"),
        ("ttl =", r#"regions = ["eu", { name = "us", read_only = true }], ttl ="#, NewCluster, "+ keyspaces.carts.read_only: us"),
        (r#""c""#, r#""d""#, NewCluster, "~ cluster_id: c -> d"),
    ];

    #[test]
    fn adding_a_ttl_to_a_set_needs_a_restart_and_removing_it_needs_a_new_cluster() {
        let [without, with] = [NEW, r#"{ name = "n", type = "set", ttl = "1h" },"#]
            .map(|it| TopologySpec::from_text("t".as_ref(), &FILE.replace("#last", it)).unwrap());
        assert_eq!(without.procedure_to(&with).unwrap(), Restart);
        assert_eq!(with.procedure_to(&without).unwrap(), NewCluster);
    }

    #[test]
    fn every_difference_is_reported_with_its_procedure() {
        let described = |text: &str| TopologySpec::from_text("t".as_ref(), text).unwrap();
        for (was, is, procedure, says) in CASES {
            assert!(FILE.contains(was), "{was}");
            let (old, new) = (described(FILE), described(&FILE.replace(was, is)));
            let told: Vec<String> = old.changes_to(&new).iter().map(Change::to_string).collect();
            assert_eq!(old.procedure_to(&new).unwrap(), procedure, "{is}");
            assert_eq!(told.is_empty(), procedure == Nothing, "{is}");
            assert!(told.join("\n").contains(says), "{is}: {told:?}");
        }
    }
}
