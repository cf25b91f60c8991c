//! Chooses the nodes of a region for which the topology gives only a count. The candidates are the region's current
//! nodes and the nodes that wait to join it.

use super::zones::Zones;
use crate::limits::NODES_MAX;
use crate::settings::{
    NodeSettings, Place, Problem, RegionSettings, SettingsError, TopologySettings,
};

const LIST_THEM: &str = "list the nodes, or start the node with `--join URL`";
const START_MORE: &str = "start more nodes with `hansa serve --join URL --region REGION`";

/// The candidates for regions that give only a node count. `NodePool::default()` has no nodes, and rejects every count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodePool {
    /// The nodes of the running topology.
    pub running: Vec<RegionSettings>,
    /// The nodes that wait to join.
    pub joining: Vec<RegionSettings>,
    /// The names of the nodes to remove first.
    pub leaving: Vec<String>,
    /// The zones of the running and the waiting nodes.
    pub zones: Zones,
}

impl NodePool {
    pub(super) fn running_in(&self, region: &str) -> Vec<NodeSettings> {
        nodes_in(&self.running, region)
    }

    /// Grows or shrinks a region's `nodes` to `count`. The nodes in `leaving` are removed first, then the last nodes by name. Waiting nodes
    /// join in the order of their names.
    pub(super) fn counted(
        &self,
        region: &str,
        mut nodes: Vec<NodeSettings>,
        count: usize,
    ) -> Result<Vec<NodeSettings>, Problem> {
        if self.running.is_empty() {
            let what =
                "only `hansa topology` commands accept a node count instead of a list of nodes";
            return Err(Problem::new("", what, LIST_THEM));
        }
        if !(1..=NODES_MAX).contains(&count) {
            let advice = format!("use a number from 1 to {NODES_MAX}, or remove the region");
            return Err(Problem::new(
                "",
                format!("{count} is not a valid node count"),
                advice,
            ));
        }
        let mut joining = nodes_in(&self.joining, region);
        joining.retain(|it| nodes.iter().all(|known| known.name != it.name));
        let (there, waiting) = (nodes.len(), joining.len());
        if there + waiting < count {
            let what = format!(
                "region `{region}` needs {count} nodes, but it has {there}, with {waiting} more waiting to join"
            );
            return Err(Problem::new("", what, START_MORE));
        }
        for some in [&mut nodes, &mut joining] {
            some.sort_by_cached_key(|it| (self.leaving.contains(&it.name), by_number(&it.name)));
        }
        Ok(nodes.into_iter().chain(joining).take(count).collect())
    }

    /// Checks that `next` removes the nodes in `leaving`. Without this check, a misspelled name would remove another node.
    ///
    /// # Errors
    /// [`SettingsError`] that names the node.
    pub(super) fn check_leaving(&self, next: &TopologySettings) -> Result<(), SettingsError> {
        let stays = |name: &String| next.nodes().any(|(_, it)| it.name == *name);
        let running = self.running.iter().flat_map(|it| &it.nodes);
        let running: Vec<&String> = running.map(|it| &it.name).collect();
        let another_leaves = running
            .iter()
            .any(|it| !stays(it) && !self.leaving.contains(it));
        let problem = |name: &String| {
            let what = match stays(name) {
                true => format!("node `{name}` would stay in the cluster"),
                // An unknown name is an error only if another node would leave in its place. If no other node leaves, the command is being
                // repeated after the named node has left.
                false if another_leaves && !running.contains(&name) => {
                    format!("node `{name}` does not exist")
                }
                false => return None,
            };
            let advice = "name existing nodes, and lower the node count of their region by the number of nodes that leave";
            Some(Problem::new("", what, advice).at(Place::Flag("--leave".into())))
        };
        SettingsError::none_of(self.leaving.iter().filter_map(problem).collect())
    }
}

impl SettingsError {
    /// Whether the topology was rejected only because it has node counts and there was no [`NodePool`] to resolve them.
    pub fn has_numbers(&self) -> bool {
        self.problems.iter().all(|it| it.advice == LIST_THEM)
    }

    /// Whether the only problem is that too few nodes wait to join.
    pub fn awaits_nodes(&self) -> bool {
        self.problems.iter().all(|it| it.advice == START_MORE)
    }
}

fn nodes_in(regions: &[RegionSettings], name: &str) -> Vec<NodeSettings> {
    let named = regions.iter().filter(|it| it.name == name);
    named.flat_map(|it| it.nodes.clone()).collect()
}

/// A sort key that puts `us-10` after `us-9`.
fn by_number(name: &str) -> (String, usize, String) {
    let stem = name.trim_end_matches(|it: char| it.is_ascii_digit());
    (stem.to_owned(), name.len(), name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(nodes: &[&str]) -> Vec<RegionSettings> {
        let node = |name: &&str| NodeSettings {
            name: (*name).to_owned(),
            peer_address: format!("{name}:1"),
            client_address: format!("{name}:2"),
        };
        let (name, nodes) = ("us".to_owned(), nodes.iter().map(node).collect());
        vec![RegionSettings { name, nodes }]
    }

    #[test]
    fn node_named_in_leave_is_removed_first_and_an_unknown_name_is_rejected() {
        let left = |leaving: &str, count: usize| {
            let pool = NodePool {
                running: region(&["us-1", "us-2", "us-3"]),
                leaving: vec![leaving.to_owned()],
                ..NodePool::default()
            };
            let file = "cluster_id = \"c\"\nepoch = 1\nregions = [{ name = \"us\", nodes = 3 }]";
            let file = pool.parse("t".as_ref(), file).unwrap();
            match pool.with_values(&file, &[format!("regions.us.nodes={count}")]) {
                Ok(it) => it.topology.nodes().map(|(_, it)| &*it.name).collect(),
                Err(error) => error.to_string(),
            }
        };
        assert_eq!(left("us-1", 2), "us-2us-3");
        assert!(left("us-1", 3).contains("`us-1` would stay"));
        assert!(left("us1", 2).contains("node `us1` does not exist"));
        assert_eq!(left("us-4", 3), "us-1us-2us-3");
    }

    #[test]
    fn a_node_count_keeps_running_nodes_and_adds_the_first_waiting_nodes() {
        let pool = NodePool {
            running: region(&["us-10", "us-9"]),
            joining: region(&["us-11", "us-2", "us-9"]),
            ..NodePool::default()
        };
        let file = |count: &str| {
            let text = format!(
                "cluster_id = \"c\"\nepoch = 1\n[[regions]]\nname = \"us\"\nnodes = {count}"
            );
            let nodes = |it: crate::settings::TopologySpec| {
                let names = it.topology.nodes().map(|(_, it)| it.name.clone());
                names.collect::<Vec<_>>().join(" ")
            };
            pool.parse("t".as_ref(), &text).map(nodes)
        };
        assert_eq!(file("1").unwrap(), "us-9");
        assert_eq!(file("3").unwrap(), "us-9 us-10 us-2");
        let too_few = file("5").unwrap_err();
        assert!(too_few.awaits_nodes());
        let said =
            "t, line 5, regions[0].nodes: region `us` needs 5 nodes, but it has 2, with 2 more";
        assert!(too_few.to_string().starts_with(said), "{too_few}");
        for wrong in ["0", "-1", "1025", "1.5", "\"3\"", "[3]"] {
            let error = file(wrong).unwrap_err();
            assert!(
                !error.awaits_nodes() && error.to_string().starts_with("t, line 5"),
                "{error}"
            );
        }
        assert!(NodePool::default().counted("us", Vec::new(), 1).is_err());
    }
}
