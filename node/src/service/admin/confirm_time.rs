//! `Admin.ConfirmTime`: moves cluster time ahead to calendar time, after an operator has found the clocks to be right.
//!
//! The core ignores a confirmation that it cannot apply. This file finds the reason first, and then waits for the result.

use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::limits::{CLOCK_AHEAD_MAX_MS, CLOCK_JUMP_MS};
use hansa_consistency::request::{Reason, Refusal};
use hansa_proto::v1;

use crate::access::Principal;
use crate::audit::timestamp;
use crate::failure::Failure;
use crate::health::readable_difference;
use crate::limits::STATUS_INTERVAL;
use crate::service::Service;

/// How long a confirmation waits for the node's status to show the new time. The core first gives its peers 2.5 seconds' notice.
const ADOPTED_WITHIN: Duration = Duration::from_secs(4);

impl Service {
    /// Confirms calendar time, and records the request in the audit log.
    pub(crate) async fn serve_confirm_time(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::ConfirmTimeRequest,
    ) -> Result<v1::ConfirmTimeReply, Failure> {
        let confirmed_ms = request.calendar_time_ms;
        let about = timestamp(confirmed_ms / 1000);
        let work = self.confirm_time(confirmed_ms);
        self.recorded(principal, "confirm_time", None, about, work)
            .await
    }

    /// Returns when this node uses the confirmed time, or has scheduled that for the end of the durations that hold the jump.
    async fn confirm_time(&self, confirmed_ms: u64) -> Result<v1::ConfirmTimeReply, Failure> {
        let driver = &self.driver;
        let (time, calendar_ms) = (driver.time_status(), driver.calendar_ms());
        check_confirmation(time.hears_majority, time.lead_ms, calendar_ms, confirmed_ms)?;
        driver.confirm_time(confirmed_ms);
        // The difference also disappears if the clocks are set back, so check that cluster time has moved.
        let is_adopted = || {
            driver.time_status().lead_ms >= -(CLOCK_AHEAD_MAX_MS as i64)
                && driver.now().wall_ms + CLOCK_AHEAD_MAX_MS >= calendar_ms
        };
        let adopted = async {
            while !is_adopted() {
                tokio::time::sleep(STATUS_INTERVAL).await;
            }
        };
        if tokio::time::timeout(ADOPTED_WITHIN, adopted).await.is_err() {
            if driver.time_status().is_jump_held {
                return Ok(v1::ConfirmTimeReply { advanced_ms: 0 });
            }
            let message = "the node has not adopted the time yet, and may not know the clocks of a majority of regions; run \
                           `hansa check` to see whether the jump is still pending";
            let refusal = Refusal::maybe_applied(Reason::UnknownOutcome, message);
            return Err(Failure::from_refusal(self.names().cluster(), refusal));
        }
        Ok(v1::ConfirmTimeReply {
            advanced_ms: time.lead_ms.unsigned_abs(),
        })
    }
}

/// Rejects a confirmation that cannot take effect.
fn check_confirmation(
    hears_majority: bool,
    lead_ms: i64,
    calendar_ms: u64,
    confirmed_ms: u64,
) -> Result<(), Failure> {
    let invalid = |message: String| Err(Failure::invalid("calendar_time_ms", message));
    if !hears_majority {
        let message = "the node cannot reach a majority of regions, so it does not know their clocks; nothing was changed; send the \
                       request to another node, or retry when the regions are reachable";
        return Err(Failure::rejected(Reason::QuorumUnreachable, message));
    }
    if lead_ms.unsigned_abs() <= CLOCK_AHEAD_MAX_MS {
        return invalid(
            "cluster time already matches the clocks, so there is nothing to confirm".to_owned(),
        );
    }
    if lead_ms > 0 {
        return invalid(format!(
            "cluster time is {} ahead of the clocks, and cannot be set back; nothing was changed (see \
             docs/operate/runbooks.md#hansaclustertimeahead)",
            readable_difference(lead_ms)
        ));
    }
    if calendar_ms.abs_diff(confirmed_ms) > CLOCK_JUMP_MS {
        let message = format!(
            "the clocks now show {}, which differs by more than a minute from the confirmed time; nothing was changed; check the \
             clocks, and confirm their current time if it is right",
            timestamp(calendar_ms / 1000)
        );
        return Err(Failure::rejected(Reason::ConditionFailed, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn any_jump_ahead_can_be_confirmed_for_a_minute() {
        for lead_ms in [-501, -30_000, -DAY_MS] {
            for confirmed_ms in [NOW_MS - 60_000, NOW_MS, NOW_MS + 60_000] {
                assert!(check_confirmation(true, lead_ms, NOW_MS, confirmed_ms).is_ok());
            }
        }
    }

    #[test]
    fn a_rejected_confirmation_names_its_reason() {
        for (hears_majority, lead_ms, confirmed_ms, reason, text) in [
            (false, 0, NOW_MS, "QUORUM_UNREACHABLE", "majority"),
            (true, -500, NOW_MS, "INVALID", "nothing to confirm"),
            (true, DAY_MS, NOW_MS, "INVALID", "24 hours ahead"),
            (
                true,
                -DAY_MS,
                NOW_MS - 60_001,
                "CONDITION_FAILED",
                "2027-01-15T08:00:00Z",
            ),
            (true, -DAY_MS, u64::MAX, "CONDITION_FAILED", "differs"),
            (true, -DAY_MS, 0, "CONDITION_FAILED", "differs"),
        ] {
            let checked = check_confirmation(hears_majority, lead_ms, NOW_MS, confirmed_ms);
            let said = format!("{:?}", checked.unwrap_err());
            assert!(said.contains(reason) && said.contains(text), "{said}");
        }
    }
}
