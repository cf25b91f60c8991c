//! Judges the result of a restore by the rows that the nodes have read back.

use hansa_client::admin::RestoreCounts;

/// Corrects the counts for a backup of `hansa admin recover`, whose latest write is at `newest_ms`. Such a backup has each replica's copy
/// of a row, so rows can lose to the backup itself. Only a later write proves a conflict with the cluster's data.
pub(super) fn ignore_older_copies(counts: &mut RestoreCounts, newest_ms: u64) {
    if counts.superseded_ms <= newest_ms {
        counts.superseded = 0;
    }
}

/// The reasons why clients do not see a keyspace as the backup has it.
pub(super) fn problems(keyspace: &str, counts: &RestoreCounts, expects_empty: bool) -> Vec<String> {
    let mut problems = Vec::new();
    if counts.missing > 0 {
        problems.push(format!(
            "{} rows of `{keyspace}` were written but cannot be read; run the command again, and if they are still missing, restore \
             into a new cluster",
            counts.missing
        ));
    }
    if counts.superseded > 0 && expects_empty {
        problems.push(format!(
            "{} rows of `{keyspace}` have lost to writes that reached the cluster before or during the restore; keep those writes, or \
             stop the clients and restore into an empty cluster",
            counts.superseded
        ));
    }
    problems
}

/// The lines of output for the counts of all keyspaces.
pub(super) fn text(counts: &RestoreCounts) -> String {
    let mut text = format!("read back: {} rows are visible\n", counts.visible);
    for (rows, what) in [
        (counts.superseded, "have lost to other writes or deletes"),
        (counts.expired, "have expired"),
        (
            counts.keyless,
            "are unreadable, because their subjects were erased or the cluster lacks their keys",
        ),
        (counts.missing, "are missing"),
        (
            counts.unverified,
            "were not verified, because their reads failed",
        ),
    ] {
        if rows > 0 {
            text += &format!("  {rows} rows {what}\n");
        }
    }
    if counts.replaced_tables > 0 {
        text += &format!(
            "replaced {} empty DynamoDB tables with those of the backup\n",
            counts.replaced_tables
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_rows_fail_only_a_restore_into_an_empty_keyspace() {
        let mut counts = RestoreCounts {
            superseded: 2,
            superseded_ms: 70,
            ..RestoreCounts::default()
        };
        assert!(problems("orders", &counts, false).is_empty());
        assert!(text(&counts).contains("2 rows have lost"));
        ignore_older_copies(&mut counts, 69);
        assert!(problems("orders", &counts, true)[0].starts_with("2 rows of `orders`"));
        ignore_older_copies(&mut counts, 70);
        assert!(problems("orders", &counts, true).is_empty());
        counts.missing = 1;
        assert_eq!(problems("orders", &counts, false).len(), 1);
    }
}
