//! What a change of the topology does beside what it says: which outages the cluster is no longer proof against.

use std::collections::BTreeMap;

use hansa_node::settings::{Described, KeyspaceSettings};

/// A line for the keyspaces whose strong operations can do without fewer of their regions in `next`.
pub(super) fn of_votes(running: &Described, next: &Described) -> Vec<String> {
    let voting = |topology: &Described, keyspace: &KeyspaceSettings| {
        let read_only = topology.protections.get(&keyspace.name);
        keyspace.regions.len() - read_only.map_or(0, |it| it.read_only.len())
    };
    let spare = |regions: usize| regions.saturating_sub(1) / 2;
    let mut worse = BTreeMap::<(usize, usize), Vec<&str>>::new();
    for keyspace in &next.topology.keyspaces {
        let mut known = running.topology.keyspaces.iter();
        let before = known.find(|it| it.name == keyspace.name);
        let counts = before.map(|it| (voting(running, it), voting(next, keyspace)));
        if let Some(counts) = counts.filter(|(was, is)| spare(*is) < spare(*was)) {
            worse.entry(counts).or_default().push(&keyspace.name);
        }
    }
    let line = |((was, is), names): ((usize, usize), Vec<&str>)| {
        format!(
            "Regions that vote on {}: {was} -> {is}. Strong operations go on while {} of them are away, not {}.",
            names.join(", "),
            spare(is),
            spare(was)
        )
    };
    worse.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use hansa_node::settings::TOPOLOGY_EXAMPLE;

    use super::*;

    #[test]
    fn a_change_after_which_fewer_regions_may_be_away_says_so() {
        let running = Described::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        let told = |set: &str| of_votes(&running, &running.with_values(&[set.to_owned()]).unwrap());
        assert_eq!(
            told("keyspaces.stock.read_only=us-east"),
            [
                "Regions that vote on stock: 3 -> 2. Strong operations go on while 0 of them are away, not 1."
            ]
        );
        assert!(told("regions.us-east=none")[0].contains("profiles, stock, carts, locks: 3 -> 2"));
        assert_eq!(told("regions.us-east.serves=false"), [""; 0]);
    }
}
