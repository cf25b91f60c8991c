//! The meaning of `latest` after a gap.
//!
//! A keyspace that was lost and created again is empty after the gap. So is every keyspace in an archive that version 0.2.0 continued after
//! the loss of all disks. That state is the newest one, but not the one that an operator wants back.

use anyhow::ensure;

use crate::archive::{Catalog, Chain};

/// Fails if `latest` has selected a time at which the keyspace is empty since a gap. Otherwise, points out the times before the gap.
pub(super) fn check_gap(catalog: &Catalog, keyspace: &str, time_ms: u64) -> anyhow::Result<()> {
    let Ok(point) = catalog.point(keyspace, time_ms) else {
        return Ok(());
    };
    let had_rows = |chain: &Chain| {
        chain.first_segment < chain.next_segment || chain.fulls.iter().any(|it| it.rows > 0)
    };
    let mut chains = catalog.chains_of(keyspace).into_iter();
    let earlier = chains.rfind(|it| it.id < point.chain.id && it.range().is_some() && had_rows(it));
    let Some(earlier) = earlier else {
        return Ok(());
    };
    let before_gap = catalog.calendar.format(earlier.end_ms());
    let is_empty = point.full.rows == 0 && point.full.first_segment == point.chain.next_segment;
    ensure!(
        !is_empty,
        "keyspace `{keyspace}` is empty at the newest restorable time, but had rows before a gap in the backup; pass \
         --at {before_gap} for those rows, or --at {} for the empty keyspace",
        catalog.calendar.format(time_ms)
    );
    note!(
        "warning: the backup of `{keyspace}` has a gap, and `latest` is after it; if rows were lost in the gap, restore the earlier \
         time {before_gap}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Full;

    #[test]
    fn latest_is_rejected_only_if_the_keyspace_is_empty_since_a_gap() {
        for (rows_before, rows_after, segments_after, is_accepted) in [
            (9, 0, 0, false),
            (9, 1, 0, true),
            (9, 0, 1, true),
            (0, 0, 0, true),
        ] {
            let mut catalog = Catalog::new("home".to_owned(), None);
            for (id, rows, segments) in [(1, rows_before, 0), (2, rows_after, segments_after)] {
                let mut chain = Chain::new(id);
                chain.keyspace.name = "orders".to_owned();
                (chain.through_ms, chain.next_segment) = (id * 1000 + 500, segments);
                chain.fulls.push(Full {
                    complete_ms: id * 1000,
                    rows,
                    ..Full::default()
                });
                catalog.chains.push(chain);
            }
            let error = check_gap(&catalog, "orders", 2500).err();
            assert_eq!(error.is_none(), is_accepted);
            let advice = "--at 1970-01-01T00:00:01.500Z for those rows";
            assert!(error.is_none_or(|it| it.to_string().contains(advice)));
            check_gap(&catalog, "orders", 1500).unwrap();
        }
    }
}
