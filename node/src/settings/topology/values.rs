//! Overrides of single topology values with `--set PATH=VALUE`. An override edits the file's TOML tables, which are
//! then parsed like any other topology file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use toml::{Table, Value};

use super::file::NodeEntry;
use crate::settings::{NodePool, Place, Problem, SettingsError, TopologySpec};

impl TopologySpec {
    /// Returns the topology with these `PATH=VALUE` overrides applied.
    ///
    /// # Errors
    /// [`SettingsError`] if an override is invalid, or if the result has problems.
    pub fn with_values(&self, set: &[String]) -> Result<TopologySpec, SettingsError> {
        NodePool::default().with_values(self, set)
    }
}

impl NodePool {
    /// Like [`TopologySpec::with_values`], but an override can also set the node count of a region.
    ///
    /// # Errors
    /// The errors of `TopologySpec::with_values`. Also fails if too few nodes wait to join, or if a node that was named to leave would
    /// stay.
    pub fn with_values(
        &self,
        topology: &TopologySpec,
        set: &[String],
    ) -> Result<TopologySpec, SettingsError> {
        // Report the flag, because line numbers in the generated text mean nothing to the user.
        let flag = Place::Flag("--set".into());
        let next = self.assigned(topology, set).map_err(|it| it.at(&flag))?;
        self.check_leaving(&next.topology)?;
        Ok(next)
    }

    fn assigned(
        &self,
        topology: &TopologySpec,
        set: &[String],
    ) -> Result<TopologySpec, SettingsError> {
        // Remove the read-only marks now and restore them after the edits, so that they survive an override of a keyspace's `regions`.
        let mut plain = topology.clone();
        for name in topology.protections.keys() {
            plain.set_read_only(name, &BTreeSet::new());
        }
        let mut file: Table = plain.to_text()?.parse().map_err(unreadable)?;
        // The text has every setting, but only the user's earlier choices and these assignments state one.
        let is_assigned = |name: &str, field: &str| {
            let mut all = set.iter().filter_map(|it| parts(it));
            all.any(|it| (it.0, it.1, it.2) == ("keyspaces", name, field))
        };
        let mut read_only = BTreeMap::new();
        for assignment in set {
            match parts(assignment) {
                _ if leaves_out(&mut file, assignment) => {}
                Some(("keyspaces", name, "read_only", value)) => {
                    let regions = list(value).filter(|_| value != "none").map(str::to_owned);
                    read_only.insert(name, regions.collect());
                }
                Some(("regions", name, "nodes", value)) => self.count(&mut file, name, value)?,
                Some((kind, name, field, value)) => assign(&mut file, kind, name, field, value)?,
                None => {
                    return Err(wrong(format!("`{assignment}` is not a valid assignment")).into());
                }
            }
        }
        let text = toml::to_string(&file).map_err(unreadable)?;
        let mut next = TopologySpec::from_text(Path::new("set"), &text)?;
        for keyspace in &mut next.topology.keyspaces {
            if let Some(before) = topology.keyspace(&keyspace.name) {
                let (name, stated) = (&before.name, &mut keyspace.stated);
                stated.level &= before.stated.level || is_assigned(name, "default_level");
                stated.replicas &= before.stated.replicas || is_assigned(name, "replicas");
            }
        }
        for (name, it) in &topology.protections {
            next.set_read_only(name, &it.read_only);
        }
        for (name, regions) in &read_only {
            next.protections
                .entry((*name).to_owned())
                .or_default()
                .read_only
                .clone_from(regions);
        }
        // The default of `replicas` depends on the read-only regions, which the text lacks.
        for at in 0..next.topology.keyspaces.len() {
            if !topology.has_keyspace(&next.topology.keyspaces[at].name) {
                next.choose_defaults(at);
            }
        }
        SettingsError::none_of(next.problems())?;
        next.protections.retain(|_, it| *it != Default::default());
        Ok(next)
    }

    /// Sets the node count of a region.
    fn count(&self, file: &mut Table, name: &str, value: &str) -> Result<(), Problem> {
        let count = value.parse();
        let count =
            count.map_err(|_| wrong(format!("`{value}` is not a valid number of nodes")))?;
        let region = named(file, "regions", name).ok_or_else(|| unreadable(name))?;
        let nodes = region
            .remove("nodes")
            .map(Value::try_into::<Vec<NodeEntry>>);
        let nodes = nodes.transpose().map_err(unreadable)?.unwrap_or_default();
        let mut zones = self.zones.clone();
        let nodes = NodeEntry::split(nodes, &mut zones);
        let field = format!("regions.{name}.nodes");
        let nodes = self
            .counted(name, nodes, count)
            .map_err(|it| Problem { field, ..it })?;
        region.insert(
            "nodes".to_owned(),
            Value::try_from(NodeEntry::list(&nodes, &zones)).map_err(unreadable)?,
        );
        Ok(())
    }
}

fn wrong(what: String) -> Problem {
    let advice = "use keyspaces.NAME.FIELD=VALUE, regions.NAME.FIELD=VALUE or nodes.NAME.FIELD=VALUE. A new keyspace \
                  needs a `type`, and a new node needs its `region` to be set first";
    Problem::new("", what, advice)
}

fn unreadable(error: impl ToString) -> Problem {
    Problem::new("", error.to_string(), "check the values passed to --set")
}

/// Splits an assignment into kind, name, field and value. The path has the form `KIND.NAME.FIELD`, and only the name may contain further
/// dots.
fn parts(assignment: &str) -> Option<(&str, &str, &str, &str)> {
    let (path, value) = assignment.split_once('=')?;
    let (kind, rest) = path.split_once('.')?;
    let (name, field) = rest.rsplit_once('.')?;
    (field != "name").then_some((kind, name, field, value))
}

fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim)
}

/// Applies an assignment that removes a whole entry, and returns whether it was such an assignment. The entry may already be absent,
/// so that a command can be repeated.
fn leaves_out(file: &mut Table, assignment: &str) -> bool {
    let path = assignment.strip_suffix("=none");
    let (name, removed) = match path.and_then(|it| it.split_once('.')) {
        Some(("nodes", name)) => (name, remove_node(file, name)),
        Some(("regions", name)) => (name, remove_region(file, name)),
        Some(("keyspaces", name)) => (name, remove(file, "keyspaces", name)),
        _ => return false,
    };
    removed.is_some() || !name.contains('.')
}

/// Sets one value of a file.
fn assign(
    file: &mut Table,
    kind: &str,
    name: &str,
    field: &str,
    value: &str,
) -> Result<(), Problem> {
    let thing = match kind {
        "keyspaces" => named(file, "keyspaces", name),
        "regions" => named(file, "regions", name).filter(|it| it.contains_key("nodes")),
        "nodes" if field == "region" => {
            return add_node(file, name, value)
                .ok_or_else(|| wrong(format!("node `{name}` already belongs to another region")));
        }
        "nodes" => node_named(file, name),
        _ => return Err(wrong(format!("`{kind}` is not a section of the topology"))),
    };
    let thing = thing.ok_or_else(|| wrong(format!("`{kind}.{name}` does not exist")))?;
    let value = match field {
        _ if value == "none" => None,
        "regions" => Some(list(value).collect::<Vec<_>>().into()),
        "replicas" | "shards" => {
            let no_number = |_| wrong(format!("`{value}` is not a valid number of {field}"));
            Some(Value::Integer(
                value.parse::<u16>().map_err(no_number)?.into(),
            ))
        }
        "serves" => {
            let neither = |_| wrong(format!("`{value}` is not true or false"));
            Some(Value::Boolean(value.parse().map_err(neither)?))
        }
        _ => Some(value.into()),
    };
    match value {
        Some(value) => thing.insert(field.to_owned(), value),
        None => thing.remove(field),
    };
    Ok(())
}

fn is_named(thing: &Value, name: &str) -> bool {
    thing.get("name").and_then(Value::as_str) == Some(name)
}

/// Finds the entry with this name in a table's list, and creates the entry if it is missing.
fn named<'a>(table: &'a mut Table, list: &str, name: &str) -> Option<&'a mut Table> {
    let all = table
        .entry(list)
        .or_insert_with(|| Value::Array(Vec::new()));
    let all = all.as_array_mut()?;
    if !all.iter().any(|it| is_named(it, name)) {
        all.push(Table::from_iter([("name".to_owned(), name.into())]).into());
    }
    all.iter_mut().find(|it| is_named(it, name))?.as_table_mut()
}

/// Adds a node to a region unless it is already there. Returns `None` if the node is in another region.
fn add_node(file: &mut Table, name: &str, region: &str) -> Option<()> {
    let is_known = node_named(file, name).is_some();
    let region = named(file, "regions", region)?;
    let nodes = region.get("nodes").and_then(Value::as_array);
    if is_known && !nodes.is_some_and(|nodes| nodes.iter().any(|it| is_named(it, name))) {
        return None;
    }
    named(region, "nodes", name).map(drop)
}

/// Removes a node, and also its region if that becomes empty. Returns `None` if there is no such node.
fn remove_node(file: &mut Table, name: &str) -> Option<()> {
    let mut regions = file.get_mut("regions")?.as_array_mut()?.iter_mut();
    let (region, is_empty) = regions.find_map(|region| {
        let nodes = region.get_mut("nodes")?.as_array_mut()?;
        nodes.remove(nodes.iter().position(|it| is_named(it, name))?);
        let is_empty = nodes.is_empty();
        Some((region.get("name")?.as_str()?.to_owned(), is_empty))
    })?;
    if is_empty {
        remove_region(file, &region);
    }
    Some(())
}

/// Removes a region from a file and from its keyspaces. Returns `None` if there is no such region.
fn remove_region(file: &mut Table, name: &str) -> Option<()> {
    remove(file, "regions", name)?;
    let keyspaces = file.get_mut("keyspaces").and_then(Value::as_array_mut);
    let keyspaces = keyspaces.into_iter().flatten();
    for regions in keyspaces.filter_map(|it| it.get_mut("regions")?.as_array_mut()) {
        regions.retain(|it| it.as_str() != Some(name));
    }
    Some(())
}

/// Removes the entry with this name from a list. Returns `None` if there is no such entry.
fn remove(file: &mut Table, list: &str, name: &str) -> Option<()> {
    let all = file.get_mut(list)?.as_array_mut()?;
    all.remove(all.iter().position(|it| is_named(it, name))?);
    Some(())
}

fn node_named<'a>(file: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    let regions = file.get_mut("regions")?.as_array_mut()?.iter_mut();
    let mut nodes = regions
        .filter_map(|it| it.get_mut("nodes")?.as_array_mut())
        .flatten();
    nodes.find(|it| is_named(it, name))?.as_table_mut()
}
