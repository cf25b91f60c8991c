//! Determines which consistency levels the node can serve now.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use hansa_consistency::configuration::Stage;
use hansa_consistency::key::ShardId;
use hansa_consistency::replica::{Standing, Status};
use hansa_consistency::request::Level;

use crate::driver::Condition;
use crate::limits::STATUS_SILENT_MAX;
use crate::lock::lock;
use crate::metrics::{self, Metrics};
use crate::service::Service;
use crate::settings::Names;
use crate::settings::REGIONAL;

/// The levels that can be served now, weakest first. A node that is still fetching lost data serves none. An unresponsive disk
/// prevents writes, as a full disk does.
pub(crate) fn levels(status: &Status, disk: &Condition, answers: bool) -> Vec<Level> {
    if status.shards_refilling > 0 {
        return Vec::new();
    }
    let mut levels = vec![Level::Eventual];
    if status.writable && *disk == Condition::Serving && answers {
        levels.push(Level::Session);
        if status.standing == Standing::Voting && status.strong_available {
            levels.push(Level::Strong);
        }
    }
    levels
}

/// Whether the node reaches no peer, although a keyspace has several replicas in its region. The node can then neither commit nor forward
/// the writes to that keyspace.
fn is_cut_off_from_majority(status: &Status, names: &Names) -> bool {
    let needs_peer = |keyspace| {
        let replicas = names.topology().replicas(ShardId { keyspace, index: 0 });
        replicas.get(&status.region).is_some_and(|it| it.len() > 1)
    };
    !status.peers.iter().any(|it| it.reachable)
        && names.named_keyspaces().any(|(id, _)| needs_peer(id))
}

/// The names of the levels. Level regional needs its quorums, and a node that accepts writes. It comes last, because scripts match the
/// list of the other levels as text.
fn names_of(levels: &[Level], has_regional_quorums: bool) -> Vec<&'static str> {
    let regional = (has_regional_quorums && levels.contains(&Level::Session)).then_some(REGIONAL);
    let names = levels.iter().map(|level| level.name());
    names.chain(regional).collect()
}

/// Whether the node is in the last rebalancing stage of its removal, in which it rejects writes.
fn is_leaving(status: &Status) -> bool {
    status.configuration.as_ref().is_some_and(|it| {
        let stage = it.moves.under_way.as_ref().map(|it| it.stage);
        stage == Some(Stage::Moved) && !it.topology.has(status.node)
    })
}

/// Detects that the driver (the thread that runs the core) has stopped publishing its status, because it hangs or has no open replica.
/// Such a driver does not even answer reads, and its last status is meaningless.
#[derive(Debug)]
pub(crate) struct DriverWatchdog {
    last: Mutex<(Arc<Status>, Instant)>,
}

impl DriverWatchdog {
    /// Starts with a status that was seen at `now`.
    pub(super) fn new(status: Arc<Status>, now: Instant) -> DriverWatchdog {
        DriverWatchdog {
            last: Mutex::new((status, now)),
        }
    }

    /// Whether the latest `status` is stale at `now`. Must be called every [`HEALTH_INTERVAL`](crate::limits::HEALTH_INTERVAL).
    fn is_silent(&self, status: &Arc<Status>, now: Instant) -> bool {
        // Ignore mutex poisoning: the status and its time are replaced in one assignment.
        let mut last = lock(&self.last);
        if !Arc::ptr_eq(&last.0, status) {
            *last = (Arc::clone(status), now);
        }
        now.saturating_duration_since(last.1) > STATUS_SILENT_MAX
    }
}

/// The reason why a node does not serve any request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NotServing {
    #[error("stopping: the node is shutting down and does not serve requests")]
    Stopping,
    #[error("drained: clients should use other nodes")]
    Drained,
    #[error("witness: the node only votes, so clients should use other nodes")]
    Witness,
    #[error(
        "joining: the node has no data, and serves no requests until its peers have confirmed it; `hansa check` at that node says \
         what it waits for"
    )]
    Joining,
    #[error("leaving: the node is being removed, so clients should use other nodes")]
    Leaving,
    #[error("removed from the cluster: the node does not serve requests")]
    Removed,
    #[error(
        "unresponsive: the node's main loop has not reported its status for {} s, so the node \
         does not serve requests; check the log for the cause",
        STATUS_SILENT_MAX.as_secs()
    )]
    Silent,
}

impl Service {
    /// The levels that can be served now, weakest first. The list is empty only while the node is fetching lost data.
    pub(crate) fn levels(&self) -> Result<Vec<Level>, NotServing> {
        let status = self.driver.status();
        if self.is_stopping() {
            return Err(NotServing::Stopping);
        }
        if self.admin.watchdog.is_silent(&status, Instant::now()) {
            return Err(NotServing::Silent);
        }
        if self.is_drained() {
            return Err(NotServing::Drained);
        }
        if self.is_joining() {
            return Err(NotServing::Joining);
        }
        if status.moves.is_removed {
            return Err(NotServing::Removed);
        }
        if is_leaving(&status) {
            return Err(NotServing::Leaving);
        }
        if self.is_witness(&self.names()) {
            return Err(NotServing::Witness);
        }
        let (disk, answers) = (self.driver.condition(), self.disk_answers());
        let mut levels = levels(&status, &disk, answers);
        if is_cut_off_from_majority(&status, &self.names()) {
            levels.retain(|it| *it == Level::Eventual);
        }
        Ok(levels)
    }

    /// The names of [`Self::levels`], and `regional` if this node's region offers that level and the node can serve it now.
    pub(crate) fn level_names(&self) -> Result<Vec<&'static str>, NotServing> {
        let (levels, names) = (self.levels()?, self.names());
        let topology = names.topology();
        let is_offered = names.named_keyspaces().any(|(id, _)| {
            topology.is_regional(id) && topology.voting_regions(id).any(|it| it == self.region())
        });
        Ok(names_of(
            &levels,
            is_offered && self.driver.is_regional_available(),
        ))
    }
}

impl metrics::Health for Service {
    fn serves(&self, level: Level) -> bool {
        self.levels().is_ok_and(|levels| levels.contains(&level))
    }

    fn serves_regional(&self) -> bool {
        self.level_names().is_ok_and(|it| it.contains(&REGIONAL))
    }

    fn is_voting_witness(&self) -> bool {
        let (status, disk) = (self.driver.status(), self.driver.condition());
        self.levels() == Err(NotServing::Witness)
            && levels(&status, &disk, self.disk_answers()).contains(&Level::Strong)
    }

    fn refresh(&self, metrics: &Metrics) {
        metrics.status(&self.driver.status());
        metrics.set_time_lead(self.driver.time_status().lead_ms);
        let intents: usize = self.driver.intents().held().values().sum();
        metrics.transactions.intents.set(intents as i64);
        self.export_index_progress();
        self.export_unique_indexes();
        let (gauges, now) = (&metrics.security, self.driver.monotonic());
        let version = self.access().version().unwrap_or(0) as i64;
        gauges
            .access_version
            .set(if self.lacks_rules() { -1 } else { version });
        gauges
            .access_age
            .set(self.access().age(now).map_or(-1, |it| it.as_secs() as i64));
        let oldest = self.safeguards().keys.as_ref().and_then(|it| it.oldest());
        gauges.oldest_key.set(oldest.unwrap_or(0) as i64);
    }

    fn check(&self) -> Result<String, String> {
        let names = match self.level_names() {
            // Report success in these states. The node serves no clients but is healthy, so a supervisor that restarts unhealthy nodes
            // must not restart it.
            Err(down @ (NotServing::Drained | NotServing::Witness | NotServing::Leaving)) => {
                return Ok(down.to_string());
            }
            names => names.map_err(|down| down.to_string())?,
        };
        Ok(match names.is_empty() {
            true => "not serving yet: the node is fetching its lost data from its peers".to_owned(),
            false => format!("serving {}", names.join(", ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_consistency::clock::Hlc;
    use hansa_consistency::configuration::{Configuration, Move};
    use hansa_consistency::key::{NodeId, RegionId};
    use hansa_consistency::limits::COPY_BYTES_PER_SECOND;
    use hansa_consistency::replica::RepairProgress;
    use hansa_consistency::topology::Topology;

    use super::*;

    fn status(standing: Standing) -> Status {
        Status {
            node: NodeId(0),
            region: RegionId(0),
            start: 1,
            writable: standing != Standing::Lost,
            standing,
            strong_available: true,
            quorum_round_trip: None,
            store_sequence: 0,
            hlc: Hlc(1),
            present_ms: 0,
            clock_off_ms: None,
            clock_ahead: Duration::ZERO,
            peers: Vec::new(),
            shards: 1,
            entries_applied: 0,
            entries_uncommitted: 0,
            shards_refilling: 0,
            open_requests: 0,
            sessions_waiting: 0,
            unsettled: 0,
            ended_logs: 0,
            configuration: None,
            deciders_missed: Vec::new(),
            moves: hansa_consistency::replica::MoveStatus::default(),
            obstacle: None,
            conflicts: std::collections::BTreeMap::new(),
            damage: None,
            repair: RepairProgress::default(),
            history: Duration::ZERO,
            stable_behind: Duration::ZERO,
        }
    }

    #[test]
    fn health_lists_a_level_only_if_its_requirements_are_met() {
        let all = [Level::Eventual, Level::Session, Level::Strong];
        let of = |standing, disk| levels(&status(standing), &disk, true);
        assert_eq!(of(Standing::Voting, Condition::Serving), all);
        assert_eq!(of(Standing::Lost, Condition::Serving), all[..1]);
        let refilling = Status {
            shards_refilling: 1,
            ..status(Standing::Lost)
        };
        assert_eq!(levels(&refilling, &Condition::Serving, true), []);
        assert_eq!(of(Standing::Voting, Condition::DiskFull), all[..1]);
        let failed = Condition::DiskFailed("a test".into());
        assert_eq!(of(Standing::Voting, failed), all[..1]);
        let hanging = levels(&status(Standing::Voting), &Condition::Serving, false);
        assert_eq!(hanging, all[..1]);
    }

    #[test]
    fn health_lists_regional_without_strong_but_not_without_writes() {
        let isolated = Status {
            strong_available: false,
            ..status(Standing::Voting)
        };
        let of = |disk, has_quorums| names_of(&levels(&isolated, &disk, true), has_quorums);
        assert_eq!(
            of(Condition::Serving, true),
            ["eventual", "session", "regional"]
        );
        assert_eq!(of(Condition::Serving, false), ["eventual", "session"]);
        assert_eq!(of(Condition::DiskFull, true), ["eventual"]);
    }

    #[test]
    fn health_reports_a_node_as_leaving_only_in_the_last_stage_of_its_removal() {
        let from = Arc::new(Topology::clone(crate::residency::tests::names().topology()));
        let mut without_first = Topology::clone(&from);
        for nodes in without_first.regions.values_mut() {
            nodes.retain(|it| *it != NodeId(0));
        }
        let leaves = |node, stage| {
            let mut configuration = Configuration::of_files(Arc::new(without_first.clone()));
            configuration.moves.under_way = Some(Move {
                from: Arc::clone(&from),
                begun: 1,
                stage,
                given_up: [].into(),
                sealing: [].into(),
                max_rate: COPY_BYTES_PER_SECOND,
            });
            is_leaving(&Status {
                node: NodeId(node),
                configuration: Some(Arc::new(configuration)),
                ..status(Standing::Voting)
            })
        };
        assert!(leaves(0, Stage::Moved));
        assert!(!leaves(0, Stage::Joint));
        assert!(!leaves(1, Stage::Moved));
    }

    #[test]
    fn watchdog_reports_a_driver_whose_status_is_stale() {
        let (begun, first) = (Instant::now(), Arc::new(status(Standing::Voting)));
        let after = |ms| begun + Duration::from_millis(ms);
        let long = STATUS_SILENT_MAX.as_millis() as u64 + 1;
        let pulse = DriverWatchdog::new(Arc::clone(&first), begun);
        assert!(!pulse.is_silent(&first, after(long - 1)));
        assert!(pulse.is_silent(&first, after(long)));
        let second = Arc::new(status(Standing::Voting));
        assert!(!pulse.is_silent(&second, after(long)));
        assert!(!pulse.is_silent(&second, after(2 * long - 1)));
        assert!(pulse.is_silent(&second, after(2 * long)));
    }
}
