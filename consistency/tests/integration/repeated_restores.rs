//! Repeated attempts to replace a cluster, all with the same cluster ID and keyspace number.

use hansa_consistency::mutants::Rules;
use hansa_consistency::sites::{combined, id_after_restore, is_unrestored_for};

/// A site that has used one attempt waits for the restore of the next, and then sees another keyspace.
#[test]
fn site_distinguishes_restores_of_the_same_cluster_id() {
    let id = |restore| id_after_restore(5, restore);
    let empty = combined(id(0), &[("orders", None)], Rules::default()).unwrap();
    assert!((1..100).all(|it| is_unrestored_for(&empty, id(it)) && id(it) != id(it + 1)));
}
