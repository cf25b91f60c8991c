//! Repeated attempts to replace a cluster, all with the same cluster ID and keyspace number.

use hansa_consistency::mutants::Rules;
use hansa_consistency::sites::{combined, id_after_restore, is_unrestored_for};

/// Whether a site that has used one attempt waits for the restore of the next, and then sees another keyspace.
fn site_notices_each_attempt(rules: Rules) -> bool {
    let id = |restore| id_after_restore(5, restore, rules);
    let empty = combined(id(0), &[("orders", None)], rules).unwrap();
    (1..100).all(|it| is_unrestored_for(&empty, id(it)) && id(it) != id(it + 1))
}

#[test]
fn site_distinguishes_restores_of_the_same_cluster_id() {
    assert!(site_notices_each_attempt(Rules::default()));
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutant_of_repeated_restores_is_detected() {
    let broken = Rules::without(hansa_consistency::mutants::Mutant::RestoreKeepsKeyspaceId);
    assert!(!site_notices_each_attempt(broken));
}
