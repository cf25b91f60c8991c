//! Describes wrong clocks for the node's status.
//!
//! A node knows only that clocks disagree, and never which of them is right. The texts therefore name the likely cause, and call for a
//! correction only of clocks that the operator has found to be wrong.

use std::time::Duration;

use hansa_consistency::clock::TimeStatus;
use hansa_consistency::limits::{CLOCK_AHEAD_MAX_MS, CLOCK_JUMP_MS};

use crate::health::{readable_difference, readable_duration};

/// Describes the problems of this node's clock. Returns an empty string if there are none.
///
/// `off_ms` is how far the clock is ahead of a majority's clocks, and `rejected_for` is how long peers still reject the node's writes.
pub(super) fn clock_trouble(
    off_ms: Option<i64>,
    rejected_for: Duration,
    time: &TimeStatus,
) -> String {
    let mut wrong = Vec::new();
    if let Some(off_ms) = off_ms.filter(|off| off.unsigned_abs() > CLOCK_AHEAD_MAX_MS) {
        let advice = if !sides_with_cluster_time(off_ms, time.lead_ms) {
            "the node does not use it; check the time synchronization of its machine"
        } else if time.jump_adopted_in.is_some() {
            "it has not jumped with them, so it is probably right"
        } else {
            "it is closer to cluster time than they are, so it may be right; compare all clocks with a reliable time source"
        };
        wrong.push(format!(
            "the node's clock is {} {} the clocks of a majority of regions; {advice}",
            readable_difference(off_ms),
            if off_ms > 0 { "ahead of" } else { "behind" },
        ));
    }
    if rejected_for > Duration::ZERO {
        wrong.push(format!(
            "the node wrote data while its clock was ahead, so other nodes will not accept its writes for another {}",
            readable_duration(rejected_for)
        ));
    }
    wrong.join("; ")
}

/// Whether the node's clock and cluster time are closer to each other than either is to a majority's clocks. Cluster time runs steadily,
/// so in this case the majority's clocks have changed. Both arguments are relative to those clocks.
fn sides_with_cluster_time(off_ms: i64, lead_ms: i64) -> bool {
    off_ms.abs_diff(lead_ms) < off_ms.unsigned_abs().min(lead_ms.unsigned_abs())
}

/// Describes a large difference between cluster time and calendar time. Returns an empty string if there is none.
///
/// `is_alone` is true for a cluster with one node, such as an edge site.
pub(super) fn time_trouble(time: &TimeStatus, is_alone: bool) -> String {
    let clocks = match is_alone {
        true => "the machine's clock",
        false => "the clocks of a majority of regions",
    };
    let difference = readable_difference(time.lead_ms);
    if time.lead_ms.unsigned_abs() <= CLOCK_JUMP_MS && time.jump_adopted_in.is_none() {
        return String::new();
    }
    if time.lead_ms > 0 {
        return format!(
            "cluster time is {difference} ahead of {clocks}; requests are served, but reported timestamps and expiry times are ahead; \
             cluster time runs 1% slower, and needs {} to return (see docs/operate/runbooks.md#hansaclustertimeahead)",
            readable_duration(time.converges_in)
        );
    }
    let adoption = match time.jump_adopted_in {
        Some(wait) => format!("in {}", readable_duration(wait)),
        None => "if the jump lasts".to_owned(),
    };
    let if_right = match time.is_jump_held {
        true => {
            "wait, because the adoption now depends only on TTLs that have started since the jump"
        }
        false => "run `hansa admin confirm-time`",
    };
    format!(
        "{clocks} jumped ahead by {difference}; the cluster ignores the jump, but will adopt the new time {adoption}, which cannot be \
         undone; if the new time is wrong, set the clocks back before then; if it is right, {if_right} (see \
         docs/operate/runbooks.md#hansaclocksjumped)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn leading(lead_ms: i64) -> TimeStatus {
        TimeStatus {
            lead_ms,
            converges_in: Duration::from_millis(lead_ms.unsigned_abs() * 100),
            is_established: true,
            ..TimeStatus::default()
        }
    }

    fn jumped(by_ms: i64) -> TimeStatus {
        TimeStatus {
            jump_adopted_in: Some(Duration::from_secs(3300)),
            ..leading(-by_ms)
        }
    }

    fn trouble(off_ms: i64, time: TimeStatus) -> String {
        clock_trouble(Some(off_ms), Duration::ZERO, &time)
    }

    #[test]
    fn a_clock_that_agrees_with_the_majority_is_not_reported() {
        for time in [leading(0), leading(DAY_MS), jumped(DAY_MS)] {
            assert_eq!(trouble(-500, time), "");
            assert_eq!(clock_trouble(None, Duration::ZERO, &time), "");
        }
    }

    #[test]
    fn a_clock_that_differs_from_both_times_is_suspected() {
        assert_eq!(
            trouble(2000, leading(10)),
            "the node's clock is 2.0 seconds ahead of the clocks of a majority of regions; the node does not use it; check the time \
             synchronization of its machine"
        );
        for (off_ms, time) in [
            (-DAY_MS, leading(0)),
            (2000, leading(DAY_MS)),
            (-2000, jumped(DAY_MS)),
            (-9 * DAY_MS, jumped(DAY_MS)),
        ] {
            assert!(trouble(off_ms, time).ends_with("of its machine"));
        }
    }

    #[test]
    fn a_clock_that_did_not_move_with_the_majority_is_not_suspected() {
        let said = trouble(40 - DAY_MS, jumped(DAY_MS));
        assert!(said.ends_with("it is probably right"), "{said}");
        // The majority jumped back, or ahead by less than a minute.
        for (off_ms, lead_ms) in [(DAY_MS, DAY_MS - 9000), (-30_000, -28_000)] {
            let said = trouble(off_ms, leading(lead_ms));
            assert!(said.contains("it may be right"), "{said}");
        }
    }

    #[test]
    fn a_node_that_wrote_ahead_reports_the_wait() {
        let said = clock_trouble(None, Duration::from_secs(7200), &leading(0));
        assert!(said.ends_with("for another 2 hours"), "{said}");
    }

    #[test]
    fn a_lead_of_up_to_a_minute_is_not_a_problem() {
        for lead_ms in [-60_000, 0, 60_000] {
            assert_eq!(time_trouble(&leading(lead_ms), false), "");
        }
    }

    #[test]
    fn a_jump_is_reported_with_its_deadline_and_both_choices() {
        let said = time_trouble(&jumped(DAY_MS), false);
        for part in [
            "the clocks of a majority of regions jumped ahead by 24 hours",
            "in 55 minutes",
            "set the clocks back",
            "`hansa admin confirm-time`",
        ] {
            assert!(said.contains(part), "{said}");
        }
        let said = time_trouble(&jumped(DAY_MS), true);
        assert!(said.starts_with("the machine's clock jumped"), "{said}");
    }

    #[test]
    fn a_lead_is_reported_with_the_time_to_return() {
        let said = time_trouble(&leading(DAY_MS), false);
        assert!(said.starts_with("cluster time is 24 hours ahead"), "{said}");
        assert!(said.contains("needs 100 days to return"), "{said}");
    }

    #[test]
    fn the_linked_runbooks_exist() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/runbooks.md");
        let runbooks = std::fs::read_to_string(path).unwrap().to_lowercase();
        for time in [leading(DAY_MS), jumped(DAY_MS)] {
            let said = time_trouble(&time, false);
            let (_, anchor) = said.trim_end_matches(')').split_once('#').unwrap();
            assert!(runbooks.contains(&format!("\n## {anchor}\n")), "{anchor}");
        }
    }
}
