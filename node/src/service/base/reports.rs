//! Requests the reports of peers, over the connections of the peer links. `admin/check.rs` builds this node's own report.

use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::replica::{PeerStatus, Standing};
use hansa_proto::v1;
use hansa_proto::v1::peer_client::PeerClient;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::limits::MESSAGE_BYTES_MAX;
use crate::service::Service;

/// The time in which a peer must send its report. It covers several round trips between regions.
const REPORT_WITHIN: Duration = Duration::from_secs(2);

/// How long the peers' reports are reused, so that the traffic between nodes does not grow with the number of callers.
const REUSED_FOR: Duration = Duration::from_secs(1);

/// The error of a peer that this node cannot call.
pub(in crate::service) const UNREACHABLE: &str = "UNREACHABLE";

/// Selects the optional parts of a report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReportParts {
    /// No optional part.
    Usual,
    /// The barriers of all `strong_only` keyspaces, and not only those for which a unique index waits.
    AllBarriers,
    /// The state of a peer's files.
    Files,
}

impl ReportParts {
    pub(crate) fn with_all_barriers(wanted: bool) -> ReportParts {
        match wanted {
            true => ReportParts::AllBarriers,
            false => ReportParts::Usual,
        }
    }
}

/// The latest reports of the peers, with the time of their arrival and their parts. The lock is held while new reports are requested, so
/// that concurrent callers share one round of requests.
#[derive(Default)]
pub(super) struct PeerReports(Mutex<Option<(Instant, ReportParts, Vec<v1::NodeReport>)>>);

impl Service {
    /// The reports of all peers, which are at most [`REUSED_FOR`] old.
    pub(in crate::service) async fn peer_reports(&self, parts: ReportParts) -> Vec<v1::NodeReport> {
        let mut latest = self.base.reports.0.lock().await;
        if let Some((at, known, reports)) = &*latest
            && at.elapsed() < REUSED_FOR
            && (parts == *known || parts == ReportParts::Usual)
        {
            return reports.clone();
        }
        let status = self.driver.status();
        let calls = join_all(
            status
                .peers
                .iter()
                .map(|peer| self.peer_report(peer, parts)),
        );
        let reports = calls.await;
        *latest = Some((Instant::now(), parts, reports.clone()));
        reports
    }

    /// Requests a peer's report.
    pub(in crate::service) async fn peer_report(
        &self,
        peer: &PeerStatus,
        parts: ReportParts,
    ) -> v1::NodeReport {
        let (names, check_files) = (self.names(), parts == ReportParts::Files);
        let without_report = |error: &str| v1::NodeReport {
            node: names.node_name(peer.node).to_owned(),
            region: names.region_name(peer.region).to_owned(),
            error: error.to_owned(),
            ..v1::NodeReport::default()
        };
        let channel = self.neighbours().get(peer.node);
        // For a check of files, also call a peer that is considered unreachable. A node requests this check when its own store is damaged
        // (`admin/healing.rs`). It may then have stopped its heartbeats, and does not know which peers are reachable.
        let Some(channel) = channel.filter(|_| peer.reachable || check_files) else {
            return without_report(UNREACHABLE);
        };
        let mut client = PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let request = v1::PeerReportRequest {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            check_files,
            all_barriers: parts == ReportParts::AllBarriers,
        };
        match timeout(REPORT_WITHIN, client.report(request)).await {
            Ok(Ok(report)) => report.into_inner(),
            Ok(Err(_)) => without_report(UNREACHABLE),
            Err(_) => without_report("DEADLINE_EXCEEDED"),
        }
    }
}

/// Converts a node's state for its report.
pub(in crate::service) fn standing(standing: &Standing) -> v1::Standing {
    match standing {
        Standing::Asking { .. } => v1::Standing::Asking,
        Standing::Voting => v1::Standing::Voting,
        Standing::Lost => v1::Standing::Lost,
    }
}
