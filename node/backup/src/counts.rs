//! The results of reading restored rows back.

use hansa_proto::v1::RestoreCounts;

/// Adds the counts of more rows.
pub fn add(total: &mut RestoreCounts, more: RestoreCounts) {
    *total = RestoreCounts {
        visible: total.visible + more.visible,
        superseded: total.superseded + more.superseded,
        superseded_ms: total.superseded_ms.max(more.superseded_ms),
        missing: total.missing + more.missing,
        expired: total.expired + more.expired,
        keyless: total.keyless + more.keyless,
        unverified: total.unverified + more.unverified,
        replaced_tables: total.replaced_tables + more.replaced_tables,
    };
}
