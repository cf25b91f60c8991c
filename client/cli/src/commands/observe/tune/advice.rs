//! Recommends a default consistency level for a keyspace, and gives the reason.

use hansa_client::admin::KeyspaceInfo;

/// If at least this fraction of all writes is overwritten by concurrent writes, the recommended level is `strong`. Avoiding the lost
/// updates is then worth a round trip between regions.
const LOST_MAX: f64 = 0.01;

/// The usage of a keyspace since the nodes started.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct KeyspaceUsage {
    pub(super) reads: f64,
    pub(super) writes: f64,
    /// Values that were overwritten by writes that had not seen them.
    pub(super) lost: f64,
}

/// A level, and the reason for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Advice {
    pub(super) level: &'static str,
    pub(super) why: String,
}

/// Recommends a level for a keyspace with this usage.
pub(super) fn of(keyspace: &KeyspaceInfo, used: KeyspaceUsage) -> Advice {
    let advice = |level, why: &str| Advice {
        level,
        why: why.to_owned(),
    };
    if keyspace.regional {
        return advice(
            "regional",
            "it waits for no other region; to lose no update, write each key in one region",
        );
    }
    if keyspace.mixing == "strong_only" {
        return advice("strong", "this keyspace accepts only strong writes");
    }
    if keyspace.r#type == "bundle" {
        return advice("strong", "bundles can be written only at the strong level");
    }
    // Only registers, including the register fields of a map, can lose updates. All other types merge concurrent updates.
    if !matches!(keyspace.r#type.as_str(), "register" | "map") {
        return advice(
            "eventual",
            "concurrent updates are merged, so no update is lost",
        );
    }
    if used.writes == 0.0 {
        return advice(
            "session",
            "clients read their own writes at the same latency as eventual; no writes have been \
             recorded yet",
        );
    }
    let part = used.lost / used.writes;
    let shown = format!(
        "{:.1} % of writes overwrote a concurrent write",
        part * 100.0
    );
    match part >= LOST_MAX {
        true => Advice {
            level: "strong",
            why: format!(
                "{shown}; use compare-and-set, or keep both values in a keyspace of type multi"
            ),
        },
        false => Advice {
            level: "session",
            why: format!("clients read their own writes at the same latency as eventual; {shown}"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(kind: &str, mixing: &str, writes: f64, lost: f64) -> &'static str {
        let keyspace = KeyspaceInfo {
            r#type: kind.to_owned(),
            mixing: mixing.to_owned(),
            ..KeyspaceInfo::default()
        };
        let reads = 1.0;
        of(
            &keyspace,
            KeyspaceUsage {
                reads,
                writes,
                lost,
            },
        )
        .level
    }

    #[test]
    fn advice_depends_on_the_fraction_of_lost_updates() {
        assert_eq!(level("register", "strong_wins", 1000.0, 9.0), "session");
        assert_eq!(level("register", "strong_wins", 1000.0, 10.0), "strong");
        assert_eq!(level("register", "strong_wins", 0.0, 0.0), "session");
        assert_eq!(level("register", "strong_only", 10.0, 0.0), "strong");
        assert_eq!(level("map", "strong_wins", 10.0, 1.0), "strong");
        assert_eq!(level("bundle", "strong_wins", 10.0, 0.0), "strong");
        for merged in ["counter", "quota", "set", "distinct", "multi"] {
            assert_eq!(level(merged, "strong_wins", 10.0, 0.0), "eventual");
        }
    }
}
