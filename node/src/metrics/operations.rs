//! Counts client requests and their latency.
//!
//! Finding a series in a metric family hashes all of its label names and values. Every request is counted, so each keyspace
//! keeps a short list of the series that it has used.

use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

use super::recent::{Moment, RecentDurations};
use super::{Metrics, WAITS, Word, Words};

/// The command, level and outcome of a request.
type RequestLabels = [&'static str; 3];

struct Series {
    labels: RequestLabels,
    count: Counter,
    /// `None` if the latency of such requests is not recorded.
    seconds: Option<Histogram>,
    recent: RecentDurations,
}

impl Series {
    fn record(&self, took: Duration, now: Moment) {
        self.count.inc();
        if let Some(seconds) = &self.seconds {
            seconds.observe(took.as_secs_f64());
            self.recent.record(took, now);
        }
    }
}

/// The series that the requests to one keyspace have used.
#[derive(Default)]
pub(super) struct UsedSeries(RwLock<Vec<Series>>);

fn all_labels(keyspace: &Word, [command, level, outcome]: RequestLabels) -> Words<4> {
    [
        ("keyspace", keyspace.clone()),
        ("command", Word::Fixed(command)),
        ("level", Word::Fixed(level)),
        ("outcome", Word::Fixed(outcome)),
    ]
}

/// The current moment for disk syncs, which do not depend on the peer links.
pub(super) fn disk_moment() -> Moment {
    Moment {
        at: Instant::now(),
        link_changes: 0,
    }
}

impl Metrics {
    fn moment(&self) -> Moment {
        Moment {
            at: Instant::now(),
            link_changes: self.link_changes.get(),
        }
    }

    /// The median latencies of recent requests and syncs.
    pub(crate) fn recent_latencies(&self) -> v1::RecentLatencies {
        let (mut requests, now) = (Vec::new(), self.moment());
        for keyspace in self.keyspaces.read().values() {
            let used = keyspace
                .requests
                .0
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            requests.extend(used.iter().filter_map(|series| {
                let ([command, level, _], (count, median_us)) =
                    (series.labels, series.recent.median(now)?);
                Some(v1::RequestLatency {
                    keyspace: keyspace.name.to_string(),
                    command: command.to_owned(),
                    level: level.to_owned(),
                    count,
                    median_us,
                })
            }));
        }
        v1::RecentLatencies {
            requests,
            sync_us: self.recent_syncs.median(disk_moment()).map(|it| it.1),
            neighbor_rtt_us: None,
        }
    }

    /// Counts a client request that has ended. `keyspace` is `None` if the topology has no keyspace of the requested name.
    pub(crate) fn operation(
        &self,
        keyspace: Option<KeyspaceId>,
        (command, level): (&'static str, &'static str),
        outcome: &'static str,
        took: Duration,
    ) {
        // Hold the lock until the request is counted, so that a concurrent purge cannot miss a new series.
        let (keyspaces, unknown) = (self.keyspaces.read(), Word::Fixed("unknown"));
        let (name, UsedSeries(list)) = match keyspace.and_then(|id| keyspaces.get(&id)) {
            Some(it) => (&it.label, &it.requests),
            None => (&unknown, &self.unknown_keyspace),
        };
        let labels = [command, level, outcome];
        // Ignore lock poisoning: the only update is a single insertion, so a panic cannot leave the list invalid.
        let used = list.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(series) = used.iter().find(|it| it.labels == labels) {
            series.record(took, self.moment());
            return;
        }
        drop(used);
        let series = self.series(name, labels);
        series.record(took, self.moment());
        let mut used = list.write().unwrap_or_else(PoisonError::into_inner);
        if used.iter().all(|it| it.labels != labels) {
            used.push(series);
        }
    }

    pub(crate) fn count_batch_write_items(&self, outcome: &'static str, count: usize) {
        let items = &self.batch_write_items;
        items
            .get_or_create(&[("outcome", outcome)])
            .inc_by(count as u64);
    }

    /// Removes the series that the requests to a keyspace have used.
    pub(super) fn remove_operations(&self, keyspace: &Word, used: UsedSeries) {
        for series in used.0.into_inner().unwrap_or_else(PoisonError::into_inner) {
            let counted = all_labels(keyspace, series.labels);
            self.operations.remove(&counted);
            let [timed @ .., _] = counted;
            self.operation_seconds.remove(&timed);
        }
    }

    fn series(&self, keyspace: &Word, labels: RequestLabels) -> Series {
        let [command, _, outcome] = labels;
        let counted = all_labels(keyspace, labels);
        let count = self.operations.get_or_create_owned(&counted);
        let [timed @ .., _] = counted;
        // Record the latency only of successful requests that do not wait for changes. Rejections are often immediate, so they would
        // distort it.
        let is_timed = outcome == "ok" && !WAITS.contains(&command);
        Series {
            labels,
            count,
            recent: RecentDurations::default(),
            seconds: is_timed.then(|| self.operation_seconds.get_or_create_owned(&timed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::NodeId;

    use super::*;
    use crate::residency::tests::names;

    #[test]
    fn repeated_requests_add_to_their_own_series() {
        let metrics = Metrics::new(names(), NodeId(0));
        let took = Duration::from_millis(1);
        for _ in 0..3 {
            metrics.operation(Some(KeyspaceId(0)), ("get", "strong"), "ok", took);
        }
        for keyspace in [None, Some(KeyspaceId(200))] {
            metrics.operation(keyspace, ("get", "strong"), "ok", took);
        }
        metrics.operation(Some(KeyspaceId(0)), ("get", "strong"), "overloaded", took);
        let text = metrics.encode().unwrap();
        let values = |metric: &str| {
            let samples = text.lines().filter(|it| it.starts_with(metric));
            let mut values: Vec<&str> = samples.filter_map(|it| it.rsplit(' ').next()).collect();
            values.sort_unstable();
            values.join(" ")
        };
        assert_eq!(values("hansa_operations_total{"), "1 2 3");
        assert_eq!(values("hansa_operation_seconds_count{"), "2 3");
    }
}
