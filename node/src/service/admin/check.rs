//! `Cluster.Check`: the cluster's health and the resources of every node, as seen from this node.
//!
//! The node requests a report from each reachable peer, over the connection of its peer link, and evaluates the reports with
//! [`Health`], as `hansa check` does. Nothing is sent while no client calls.

use std::sync::Arc;

use hansa_proto::v1;

use super::placement::cluster_placement;
use crate::access::Who;
use crate::disk::DiskSpace;
use crate::failure::Failure;
use crate::health::{Answer, Health, LAG_WARNING, Membership};
use crate::service::Service;
use crate::service::base::reports::ReportParts;
use crate::settings::memory;

impl Service {
    /// Returns the health of the cluster and a report for each node.
    pub(crate) async fn check_reply(
        self: &Arc<Service>,
        caller: &Who,
        request: v1::CheckRequest,
    ) -> Result<v1::CheckReply, Failure> {
        let parts = ReportParts::with_all_barriers(request.barriers);
        let mut reports = self.peer_reports(parts).await;
        reports.push(self.report(caller.clone(), parts).await?);
        if !request.details {
            reports.iter_mut().for_each(|it| it.latencies = None);
        }
        if !request.details && !request.barriers {
            return Ok(evaluate(reports));
        }
        self.blocking(move |service| v1::CheckReply {
            placement: (request.details)
                .then(|| cluster_placement(&service.names(), &service.driver.status(), &reports)),
            barriers: match request.barriers {
                true => service.weak_write_barriers(&reports),
                false => Vec::new(),
            },
            ..evaluate(reports)
        })
        .await
    }

    /// Returns this node's report, without the state of its files.
    pub(crate) async fn report(
        self: &Arc<Service>,
        caller: Who,
        parts: ReportParts,
    ) -> Result<v1::NodeReport, Failure> {
        let indexes = self.index_report(parts).await;
        self.blocking(move |service| service.measure(&caller, indexes))
            .await
    }

    /// Completes a report that has the fields about indexes. Blocks if the disk hangs.
    fn measure(&self, caller: &Who, indexes: v1::NodeReport) -> v1::NodeReport {
        let status = self.status_reply(caller);
        let disk = DiskSpace::of(self.default_levels().dir()).ok();
        let disk = disk.filter(|it| it.total_bytes.is_some());
        let neighbors = status
            .peers
            .iter()
            .filter(|it| it.reachable && it.region == status.region);
        v1::NodeReport {
            latencies: Some(v1::RecentLatencies {
                neighbor_rtt_us: neighbors.filter_map(|it| it.rtt_us?.try_into().ok()).min(),
                ..self.metrics.recent_latencies()
            }),
            node: status.node.clone(),
            region: status.region.clone(),
            status: Some(status),
            usage: Some(v1::NodeUsage {
                store_bytes: self.metrics.store_bytes(),
                disk_bytes: disk.as_ref().and_then(|it| it.total_bytes),
                disk_free_bytes: disk.map(|it| it.free_bytes),
                memory_bytes: memory::resident_bytes(),
                memory_limit_bytes: memory::available_bytes(),
            }),
            moving: self.moving(&self.names()),
            ..indexes
        }
    }
}

/// Derives the cluster's health and the state of each node from the reports.
fn evaluate(mut reports: Vec<v1::NodeReport>) -> v1::CheckReply {
    reports.sort_by(|a, b| (&a.region, &a.node).cmp(&(&b.region, &b.node)));
    let answers: Vec<Answer> = reports
        .iter()
        .map(|it| {
            (
                it.node.clone(),
                it.status.clone().ok_or_else(|| it.error.clone()),
            )
        })
        .collect();
    let health = Health::of(&answers, LAG_WARNING);
    let membership = Membership::of(answers.iter().filter_map(|(_, it)| it.as_ref().ok()));
    for report in &mut reports {
        // `Kv.Indexes` reports the progress with names.
        report.indexes.clear();
        report.barriers.clear();
        if let Some(status) = &mut report.status {
            report.state = membership.state_of(status).to_owned();
            // Drop these lists, because with them the reply would grow with the square of the cluster's size.
            status.peers.clear();
            status.trips.clear();
            status.keyspaces.clear();
        }
    }
    let findings = health
        .findings
        .iter()
        .map(|(severity, message)| v1::Finding {
            severity: severity.name().to_lowercase(),
            message: message.clone(),
        });
    v1::CheckReply {
        severity: health.severity().name().to_lowercase(),
        can_lose: health.can_lose(),
        spare_regions: health.spare_regions().map(|it| it as u32),
        regions: health.regions as u32,
        regions_up: health.regions_up as u32,
        nodes: health.nodes as u32,
        nodes_up: health.nodes_up as u32,
        findings: findings.collect(),
        placement: None,
        barriers: Vec::new(),
        reports,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports of a cluster of two regions in which `b` has sent no report.
    fn reports(error: &str) -> Vec<v1::NodeReport> {
        let named = |name: &str| v1::NodeReport {
            node: name.to_owned(),
            region: name.to_owned(),
            ..v1::NodeReport::default()
        };
        let (mut a, mut b) = (named("a"), named("b"));
        a.status = Some(v1::StatusReply {
            node: "a".to_owned(),
            region: "a".to_owned(),
            standing: v1::Standing::Voting.into(),
            strong_available: true,
            peers: vec![v1::PeerStatus {
                node: "b".to_owned(),
                region: "b".to_owned(),
                reachable: true,
                votes: true,
                ..v1::PeerStatus::default()
            }],
            ..v1::StatusReply::default()
        });
        b.error = error.to_owned();
        vec![b, a]
    }

    #[test]
    fn check_warns_about_a_node_that_does_not_send_its_report() {
        let reply = evaluate(reports("DEADLINE_EXCEEDED"));
        assert_eq!(reply.severity, "warning");
        let states: Vec<_> = reply.reports.iter().map(|it| it.state.as_str()).collect();
        assert_eq!(states, ["voting", ""]);
        assert_eq!(
            reply.findings[0].message,
            "b is not responding: DEADLINE_EXCEEDED"
        );
    }
}
