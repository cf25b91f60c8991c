//! Logs slow requests, without their keys or values. The log is limited to one line per second, because a stalled disk
//! or link makes every request slow.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use hansa_proto::v1;

use crate::limits::SLOW_LOG_INTERVAL;
use crate::lock::lock;

/// The log of slow requests.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// A request that takes this long is slow.
    threshold: Duration,
    /// The time of the last log line, and the number of slow requests that were not logged since.
    state: Mutex<(Option<Instant>, u64)>,
}

/// The logged properties of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinishedRequest<'a> {
    /// The keyspace's name, or `None` if the topology has no such keyspace.
    pub(crate) keyspace: Option<&'a str>,
    pub(crate) command: &'static str,
    pub(crate) level: &'static str,
    pub(crate) outcome: &'static str,
    pub(crate) took: Duration,
    /// The caller's name, as in the audit log.
    pub(crate) user: &'a str,
    pub(crate) request_id: Option<&'a v1::RequestId>,
}

impl SlowLog {
    pub(super) fn new(threshold: Duration) -> SlowLog {
        SlowLog {
            threshold,
            state: Mutex::default(),
        }
    }

    /// Logs a request if it was slow and the rate limit allows it.
    pub(in crate::service) fn note(&self, request: FinishedRequest<'_>) {
        if request.took < self.threshold {
            return;
        }
        let Some(unsaid) = self.try_log(Instant::now()) else {
            return;
        };
        let FinishedRequest {
            keyspace,
            command,
            level,
            outcome,
            took,
            user,
            request_id,
        } = request;
        // The SDKs print a request ID in the same form.
        let request_id =
            request_id.map(|id| format!("{}-{}-{}", id.session, id.seq, id.issued_hlc));
        let keyspace = keyspace.unwrap_or("unknown");
        // Log the level as `consistency`, because the field `level` is the severity in JSON logs.
        let consistency = level;
        tracing::warn!(
            keyspace,
            command,
            consistency,
            outcome,
            ?took,
            user,
            request_id = request_id.as_deref(),
            unsaid,
            "slow"
        );
    }

    /// If a line may be logged now, returns the number of slow requests that were skipped since the last line. Otherwise counts
    /// this request as skipped.
    fn try_log(&self, now: Instant) -> Option<u64> {
        let mut state = lock(&self.state);
        let (last, unsaid) = &mut *state;
        if last.is_some_and(|last| now.saturating_duration_since(last) < SLOW_LOG_INTERVAL) {
            *unsaid += 1;
            return None;
        }
        *last = Some(now);
        Some(std::mem::take(unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_log_writes_one_line_per_second_and_counts_skipped_requests() {
        let (log, begun) = (SlowLog::new(Duration::ZERO), Instant::now());
        let said = |after| log.try_log(begun + SLOW_LOG_INTERVAL * after / 4);
        assert_eq!(
            [0, 1, 3, 4, 5].map(said),
            [Some(0), None, None, Some(2), None]
        );
    }
}
