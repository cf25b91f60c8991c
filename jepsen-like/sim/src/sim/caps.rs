//! Small values for the caps on the core's queues and tables.
//!
//! With these values, a few clients cross each cap many times, and the ordinary faults and restarts follow. The checkers need no
//! exceptions: a crossed cap may reject a request or leave its outcome unknown, but must never give a wrong result.

use hansa_consistency::replica::BatchSizes;
use hansa_jepsen_check::random::Random;

/// The chance that a run lowers a cap, in permille. One low cap can keep the load away from another, so some must keep their defaults.
const LOWERED_PERMILLE: u64 = 500;

/// One adjustable cap.
pub struct Cap {
    /// The cap's name in messages.
    pub name: &'static str,
    /// Selects the field of the cap.
    pub value: fn(&mut BatchSizes) -> &mut usize,
    /// The values that a run chooses from, lowest first.
    pub small: &'static [usize],
}

/// The caps that the clients' load reaches.
pub const OF_LOAD: &[Cap] = &[
    Cap {
        name: "open_requests",
        value: |it| &mut it.caps.open_requests,
        small: &[3, 4, 6],
    },
    Cap {
        name: "row_queue",
        value: |it| &mut it.caps.row_queue,
        small: &[1, 2],
    },
    Cap {
        name: "uncommitted_entries",
        value: |it| &mut it.caps.uncommitted_entries,
        small: &[1, 2],
    },
    Cap {
        name: "uncommitted_bytes",
        value: |it| &mut it.caps.uncommitted_bytes,
        small: &[1, 300],
    },
    Cap {
        name: "served_forwards",
        value: |it| &mut it.caps.served_forwards,
        small: &[1, 2, 4],
    },
    Cap {
        name: "recent_answers",
        value: |it| &mut it.caps.recent_answers,
        small: &[1, 2, 4],
    },
    Cap {
        name: "recent_sessions",
        value: |it| &mut it.caps.recent_sessions,
        small: &[1, 2],
    },
    Cap {
        name: "foreign_request_ids",
        value: |it| &mut it.caps.foreign_request_ids,
        small: &[1, 4],
    },
    Cap {
        name: "strong_sessions",
        value: |it| &mut it.caps.strong_sessions,
        small: &[2, 3, 4],
    },
    Cap {
        name: "group_operations",
        value: |it| &mut it.caps.group_operations,
        small: &[1, 2],
    },
    Cap {
        name: "group_bytes",
        value: |it| &mut it.caps.group_bytes,
        small: &[1, 8],
    },
    Cap {
        name: "forwarded_groups",
        value: |it| &mut it.caps.forwarded_groups,
        small: &[1, 2],
    },
    Cap {
        name: "owners",
        value: |it| &mut it.caps.owners,
        small: &[1, 2],
    },
    Cap {
        name: "reserved_ballots",
        value: |it| &mut it.caps.reserved_ballots,
        small: &[2, 4],
    },
    Cap {
        name: "delegated_bytes",
        value: |it| &mut it.caps.delegated_bytes,
        small: &[1, 300, 1000],
    },
    Cap {
        name: "pulls",
        value: |it| &mut it.caps.pulls,
        small: &[1, 2],
    },
    Cap {
        name: "session_pulls",
        value: |it| &mut it.caps.session_pulls,
        small: &[1],
    },
    Cap {
        name: "lagging_shards",
        value: |it| &mut it.caps.lagging_shards,
        small: &[2, 3],
    },
    Cap {
        name: "early_pushes",
        value: |it| &mut it.caps.early_pushes,
        small: &[1],
    },
    Cap {
        name: "early_messages",
        value: |it| &mut it.caps.early_messages,
        small: &[1, 2],
    },
    Cap {
        name: "spread_queue",
        value: |it| &mut it.caps.spread_queue,
        small: &[1, 2],
    },
    Cap {
        name: "conflict_log_bytes",
        value: |it| &mut it.caps.conflict_log_bytes,
        small: &[1, 300, 1000],
    },
];

/// The caps that repair reaches. Lower values would make a sweep over nine nodes take minutes.
pub const OF_REPAIR: &[Cap] = &[
    Cap {
        name: "repair_step_shards",
        value: |it| &mut it.caps.repair_step_shards,
        small: &[1, 2],
    },
    Cap {
        name: "repair_step_bytes",
        value: |it| &mut it.caps.repair_step_bytes,
        small: &[300, 1000],
    },
    Cap {
        name: "compared_entries",
        value: |it| &mut it.caps.compared_entries,
        small: &[50, 200],
    },
    Cap {
        name: "led_comparisons",
        value: |it| &mut it.caps.led_comparisons,
        small: &[2, 3],
    },
    Cap {
        name: "comparison_symbols",
        value: |it| &mut it.caps.comparison_symbols,
        small: &[1, 30, 60],
    },
    Cap {
        name: "damaged_rows",
        value: |it| &mut it.caps.damaged_rows,
        small: &[1, 2],
    },
    Cap {
        name: "requested_rows",
        value: |it| &mut it.caps.requested_rows,
        small: &[1, 2],
    },
    Cap {
        name: "fetched_bytes",
        value: |it| &mut it.caps.fetched_bytes,
        small: &[1],
    },
];

/// Lowers each of these caps independently, or leaves it unchanged.
pub(super) fn lower_some(caps: &[Cap], sizes: &mut BatchSizes, random: &mut Random) {
    for cap in caps {
        if random.chance(LOWERED_PERMILLE)
            && let Some(small) = random.pick(cap.small)
        {
            *(cap.value)(sizes) = *small;
        }
    }
}

/// Lets every third seed omit values of any size, because simulated values are small. Half of these seeds also keep too few values, except
/// with thin links, whose runs measure the time that returned messages would cost. In every second seed, votes refer to rows of any size.
pub fn omit_small_values(sizes: &mut BatchSizes, seed: u64, has_thin_links: bool) {
    if seed % 3 == 1 {
        sizes.caps.least_omitted_bytes = 1;
    }
    if seed % 2 == 1 {
        sizes.caps.least_referenced_bytes = 1;
    }
    if seed % 6 == 1 && !has_thin_links {
        sizes.caps.kept_value_bytes = 5000;
    }
}

/// Lists the caps that differ from their defaults, for the description of a violation.
pub(super) fn describe(mut sizes: BatchSizes) -> String {
    let mut defaults = BatchSizes::default();
    let lowered = OF_LOAD.iter().chain(OF_REPAIR).filter_map(|cap| {
        let value = *(cap.value)(&mut sizes);
        (value != *(cap.value)(&mut defaults)).then(|| format!("{}={value}", cap.name))
    });
    format!("lowered caps: [{}]", lowered.collect::<Vec<_>>().join(", "))
}
