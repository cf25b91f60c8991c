//! Records, outside the data directory, that a cluster has nodes which a node's topology file lacks.
//!
//! After a disk loss, the nodes of an outdated file would take themselves for a new cluster, and acknowledge writes that the real cluster
//! later discards. With this record, they wait for the real cluster (`service/base/join_wait.rs`). By default, the record is next to the
//! topology file, so it survives whenever the outdated file does. The setting `members_file` has its path.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::settings::TopologySettings;
use crate::store::directory::replace_file;

const HEADER: &str =
    "# Written by Hansa. The cluster has these nodes, which this node's topology file lacks.\n";

#[derive(PartialEq, Serialize, Deserialize)]
struct Record {
    cluster_id: String,
    nodes: BTreeSet<String>,
}

fn unlisted(nodes: impl IntoIterator<Item = String>, file: &TopologySettings) -> BTreeSet<String> {
    let is_unlisted = |name: &String| file.nodes().all(|(_, it)| it.name != *name);
    nodes.into_iter().filter(is_unlisted).collect()
}

/// Returns `None` only if the file does not exist.
fn read(path: &Path) -> io::Result<Option<Record>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let damaged = |_| io::Error::new(io::ErrorKind::InvalidData, "the file is damaged");
    toml::from_str(&text).map(Some).map_err(damaged)
}

/// Explains why the nodes of the topology file must not form a new cluster, and what to do. `None` if they may.
pub(crate) fn obstacle(path: &Path, file: &TopologySettings) -> Option<String> {
    let problem = match read(path) {
        Ok(record) => {
            let record = record.filter(|it| it.cluster_id == file.cluster_id)?;
            let missing = Vec::from_iter(unlisted(record.nodes, file));
            if missing.is_empty() {
                return None;
            }
            format!(
                "its topology file is outdated, because the cluster also has these nodes: {}. Start one of them, and let it reach this \
                 node",
                missing.join(", ")
            )
        }
        Err(error) => format!(
            "it cannot read its record of the nodes that its topology file lacks ({error}). Let another node of the cluster reach this \
             node, or make the record readable and restart this node"
        ),
    };
    Some(format!(
        "{problem}. To form a new cluster instead, delete {} and restart this node",
        path.display()
    ))
}

/// Durably records the nodes of `running` that `file` lacks, or removes the record if there are none. An unreadable record is
/// replaced.
pub(crate) fn record(
    path: &Path,
    file: &TopologySettings,
    running: &TopologySettings,
) -> io::Result<()> {
    let record = Record {
        cluster_id: running.cluster_id.clone(),
        nodes: unlisted(running.nodes().map(|(_, it)| it.name.clone()), file),
    };
    let wanted = Some(&record).filter(|it| !it.nodes.is_empty());
    if read(path).is_ok_and(|stored| stored.as_ref() == wanted) {
        return Ok(());
    }
    if record.nodes.is_empty() {
        return fs::remove_file(path);
    }
    let text = toml::to_string(&record).map_err(io::Error::other)?;
    replace_file(path, format!("{HEADER}{text}").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    #[test]
    fn record_names_the_nodes_that_a_file_of_the_same_cluster_lacks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("members");
        let grown = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        let (grown, mut file) = (grown.topology.clone(), grown.topology);
        let added = file.regions.pop().unwrap().nodes.remove(0).name;

        record(&path, &file, &grown).unwrap();
        assert!(obstacle(&path, &file).unwrap().contains(&added));
        assert_eq!(obstacle(&path, &grown), None);
        let mut other_cluster = file.clone();
        other_cluster.cluster_id.push('2');
        assert_eq!(obstacle(&path, &other_cluster), None);

        record(&path, &file, &file).unwrap();
        assert!(!path.exists());
        assert_eq!(obstacle(&path, &file), None);
    }

    #[test]
    fn unreadable_record_prevents_a_new_cluster_until_the_node_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("members");
        let file = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE)
            .unwrap()
            .topology;
        for damaged in [&b""[..], b"cluster_id = ", b"\xff"] {
            fs::write(&path, damaged).unwrap();
            let advice = obstacle(&path, &file).unwrap();
            assert!(
                advice.contains("cannot read") && advice.contains("delete"),
                "{advice}"
            );
            record(&path, &file, &file).unwrap();
            assert_eq!(obstacle(&path, &file), None);
        }
        // Reading a directory fails even for root.
        assert!(obstacle(dir.path(), &file).is_some());
    }
}
