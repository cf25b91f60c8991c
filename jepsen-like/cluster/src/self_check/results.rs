//! The results of the self-check: its metrics, its log, and the histories of violations.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use axum::http::header::CONTENT_TYPE;
use hansa_jepsen_check::history::History;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;

use super::probes::{DELAYS, Kind, RECHECK};
use super::verdict::{Outcome, PROPERTIES, is_served};
use crate::target::hansa::ask;

const VIOLATION_PREFIX: &str = "violation-";

/// The prefix of an inconclusive history. Such a file must not raise the alert, or take the place of a violation.
const INCONCLUSIVE_PREFIX: &str = "inconclusive-";

type Counters<const N: usize, V = &'static str> = Family<[(&'static str, V); N], Counter>;

#[derive(Default)]
pub(crate) struct Results {
    registry: Registry,
    probes: Counters<2>,
    violations: Counters<1>,
    requests: Counters<4, String>,
    eventual_reads: Counters<1>,
    stale_reads: Counters<1>,
    saved: Gauge,
    folder: PathBuf,
    /// The most histories with each prefix in the folder. The first violations explain the most, so later ones are dropped.
    keep: usize,
}

impl Results {
    /// # Errors
    /// Fails if no file can be written to the folder.
    pub(crate) fn new(folder: &Path, keep: usize) -> Result<Arc<Results>> {
        let writable = fs::create_dir_all(folder).and_then(|()| NamedTempFile::new_in(folder));
        writable.with_context(|| {
            format!(
                "cannot write to {}; choose another directory with --out",
                folder.display()
            )
        })?;
        let mut it = Results {
            registry: Registry::with_prefix("hansa_self_check"),
            folder: folder.to_owned(),
            keep,
            ..Results::default()
        };
        let registry = &mut it.registry;
        registry.register("probes", "Finished probes", it.probes.clone());
        registry.register(
            "violations",
            "Probes that proved a violation",
            it.violations.clone(),
        );
        registry.register(
            "requests",
            "Requests, by ok or the error reason",
            it.requests.clone(),
        );
        registry.register(
            "eventual_reads",
            "Eventual reads that followed a write",
            it.eventual_reads.clone(),
        );
        registry.register(
            "stale_reads",
            "Eventual reads that missed the write",
            it.stale_reads.clone(),
        );
        registry.register(
            "saved_histories",
            "Histories of violations in the output directory",
            it.saved.clone(),
        );
        // Prometheus does not notice the first increase of a series that did not exist before.
        for property in PROPERTIES {
            it.violations
                .get_or_create(&[("property", property)])
                .inc_by(0);
        }
        for (delay, _) in DELAYS {
            it.eventual_reads
                .get_or_create(&[("delay", delay)])
                .inc_by(0);
            it.stale_reads.get_or_create(&[("delay", delay)]).inc_by(0);
        }
        for outcome in Outcome::NAMES {
            it.counts(outcome);
        }
        Ok(Arc::new(it))
    }

    /// Prints a line. A closed output must not stop the check.
    pub(crate) fn log(&self, line: &str) {
        let _ = writeln!(std::io::stdout(), "{line}");
    }

    pub(super) fn count_probe(&self, name: &'static str, outcome: &Outcome) {
        self.probes
            .get_or_create(&[("probe", name), ("outcome", outcome.name())])
            .inc();
    }

    pub(super) fn count_eventual_read(&self, delay: &'static str, is_stale: bool) {
        self.eventual_reads.get_or_create(&[("delay", delay)]).inc();
        self.stale_reads
            .get_or_create(&[("delay", delay)])
            .inc_by(is_stale.into());
    }

    /// Records the outcome of a probe, and its requests from `first_new` on.
    pub(super) fn record(
        &self,
        name: &'static str,
        outcome: &Outcome,
        history: &History,
        first_new: usize,
    ) {
        for request in &history.records[first_new..] {
            let [region, node] =
                [&request.region, &request.node].map(|it| it.as_deref().unwrap_or_default());
            let level = request.level.map_or("", |it| ask::level(it).name());
            let error = request.error.as_deref().filter(|_| !is_served(request));
            let labels = [
                ("region", region),
                ("node", node),
                ("level", level),
                ("outcome", error.unwrap_or("ok")),
            ];
            let earlier = self
                .requests
                .get_or_create(&labels.map(|(label, value)| (label, value.to_owned())))
                .inc();
            if let Some(error) = error.filter(|_| earlier == 0) {
                self.log(&format!(
                    "unavailable: first {error} at level {level} on {node}"
                ));
            }
        }
        let save = |prefix: &str| {
            self.save(prefix, history).map_or_else(
                |error| format!("not saved: {error}"),
                |path| path.display().to_string(),
            )
        };
        // One cause makes many probes inconclusive, so log only some of them.
        let is_sampled = self.total("inconclusive").is_multiple_of(20);
        match outcome {
            Outcome::Violated(violation) => {
                self.violations
                    .get_or_create(&[("property", violation.property)])
                    .inc();
                let saved = save(VIOLATION_PREFIX);
                self.log(&format!(
                    "VIOLATED {}\n  history: {saved}",
                    violation.render(history)
                ));
            }
            Outcome::Excused(violation, why) => {
                let saved = save(INCONCLUSIVE_PREFIX);
                if is_sampled {
                    self.log(&format!(
                        "inconclusive: probe {name}: {why}\n  {}\n  history: {saved}",
                        violation.render(history)
                    ));
                }
            }
            Outcome::Inconclusive(why) => {
                let saved = save(INCONCLUSIVE_PREFIX);
                if is_sampled {
                    self.log(&format!(
                        "inconclusive: probe {name}: {why}\n  history: {saved}"
                    ));
                }
            }
            Outcome::Passed | Outcome::Unavailable => {}
        }
        self.count_probe(name, outcome);
    }

    fn saved_histories(&self, prefix: &str) -> usize {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries
            .filter(|it| it.file_name().to_string_lossy().starts_with(prefix))
            .count()
    }

    fn save(&self, prefix: &str, history: &History) -> Result<PathBuf> {
        ensure!(
            self.saved_histories(prefix) < self.keep,
            "the directory already has {} histories (--keep)",
            self.keep
        );
        let seconds = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs();
        let key = history.records.first().map_or("", |it| &it.run);
        let path = self.folder.join(format!("{prefix}{seconds}-{key}.jsonl"));
        fs::create_dir_all(&self.folder)?;
        let file = NamedTempFile::new_in(&self.folder)?;
        history.write(&file)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(path)
    }

    /// The number of probes with an outcome, for each kind and then for the rechecks.
    pub(crate) fn counts(&self, outcome: &'static str) -> Vec<u64> {
        let names = Kind::ALL.map(Kind::name).into_iter().chain([RECHECK]);
        names
            .map(|name| {
                self.probes
                    .get_or_create(&[("probe", name), ("outcome", outcome)])
                    .get()
            })
            .collect()
    }

    pub(crate) fn total(&self, outcome: &'static str) -> u64 {
        self.counts(outcome).iter().sum()
    }

    /// The kinds of probe that have run, but have never passed.
    pub(crate) fn never_passed(&self) -> Vec<&'static str> {
        let [passed, unavailable, inconclusive, _] = Outcome::NAMES.map(|it| self.counts(it));
        let kinds = Kind::ALL
            .into_iter()
            .enumerate()
            .filter(|(at, _)| passed[*at] == 0 && unavailable[*at] + inconclusive[*at] > 0);
        kinds.map(|it| it.1.name()).collect()
    }

    pub(crate) fn summary(&self) -> String {
        let probes = Outcome::NAMES.map(|outcome| format!("{} {outcome}", self.total(outcome)));
        let stale = DELAYS.map(|(delay, _)| {
            let [stale, all] = [&self.stale_reads, &self.eventual_reads]
                .map(|it| it.get_or_create(&[("delay", delay)]).get());
            format!("{stale} of {all} after {delay}")
        });
        format!(
            "probes: {}; stale eventual reads: {}",
            probes.join(", "),
            stale.join(", ")
        )
    }

    fn page(&self) -> String {
        self.saved
            .set(self.saved_histories(VIOLATION_PREFIX) as i64);
        let mut page = String::new();
        // Writing to a string cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut page, &self.registry);
        page
    }

    /// Serves `/metrics`.
    pub(crate) async fn serve(self: Arc<Results>, listener: TcpListener) -> std::io::Result<()> {
        let headers = [(
            CONTENT_TYPE,
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
        )];
        let page = axum::routing::get(move || async move { (headers, self.page()) });
        axum::serve(listener, axum::Router::new().route("/metrics", page)).await
    }
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::checker::{Violation, receipts};
    use hansa_jepsen_check::history::{Level, Op, Record, Status};

    use super::*;

    #[test]
    fn rechecks_do_not_make_up_for_a_probe_that_never_passed() {
        let results = Results::default();
        results.count_probe("strong", &Outcome::Unavailable);
        results.count_probe(RECHECK, &Outcome::Passed);
        assert_eq!(results.never_passed(), ["strong"]);
        results.count_probe("strong", &Outcome::Passed);
        assert!(results.never_passed().is_empty());
    }

    #[test]
    fn excused_history_is_saved_without_raising_the_alert_or_displacing_a_violation() {
        let folder = tempfile::tempdir().unwrap();
        let results = Results::new(folder.path(), 1).unwrap();
        let violation = Violation {
            property: "linearizable",
            explanation: "a test".to_owned(),
            operations: Vec::new(),
        };
        let history = History {
            records: vec![Record::invoked(0, Op::Get, "k/a", Level::Strong, 0)],
        };
        let saved =
            || [INCONCLUSIVE_PREFIX, VIOLATION_PREFIX].map(|it| results.saved_histories(it));
        results.record(
            "strong",
            &Outcome::Excused(violation.clone(), "a jump"),
            &history,
            0,
        );
        assert_eq!((saved(), results.total("inconclusive")), ([1, 0], 1));
        assert!(
            results
                .page()
                .contains("hansa_self_check_saved_histories 0\n")
        );
        results.record("strong", &Outcome::Violated(violation), &history, 0);
        assert_eq!(saved(), [1, 1]);
    }

    #[test]
    fn history_that_the_checkers_cannot_decide_is_saved() {
        let folder = tempfile::tempdir().unwrap();
        let results = Results::new(folder.path(), 1).unwrap();
        let history = History {
            records: vec![Record::invoked(0, Op::Get, "k/a", Level::Strong, 0)],
        };
        let outcome = Outcome::Inconclusive("a test".to_owned());
        results.record("strong", &outcome, &history, 0);
        assert_eq!(results.saved_histories(INCONCLUSIVE_PREFIX), 1);
    }

    #[test]
    fn violations_are_counted_and_their_first_histories_outlast_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let results = Results::new(folder.path(), 2).unwrap();
        assert!(
            results
                .page()
                .contains("hansa_self_check_violations_total{property=\"linearizable\"} 0\n")
        );
        let violated = Outcome::Violated(Violation {
            property: "linearizable",
            explanation: "a test".to_owned(),
            operations: Vec::new(),
        });
        for run in ["a", "b", "c"] {
            let mut record = Record::invoked(0, Op::Get, "k/a", Level::Strong, 0);
            record.run = run.to_owned();
            (record.status, record.complete_ns, record.region) =
                (Status::Ok, Some(1), Some("eu".to_owned()));
            record.receipt = Some(serde_json::json!({"regions": ["us"]}));
            record.set_voting_regions(&["eu", "us", "ap"].map(str::to_owned));
            results.record(
                "strong",
                &violated,
                &History {
                    records: vec![record],
                },
                0,
            );
        }
        assert!(results.page().contains("{property=\"linearizable\"} 3\n"));
        assert!(
            Results::new(folder.path(), 2)
                .unwrap()
                .page()
                .contains("hansa_self_check_saved_histories 2\n")
        );
        let file = fs::read_dir(folder.path())
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path();
        let saved = History::read(&fs::read(file).unwrap()[..]).unwrap();
        let verdict = format!("{:?}", receipts::check(&saved));
        assert!(verdict.contains("1 of 3 regions"), "{verdict}");

        let manual = fs::read_to_string(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operate/self-check.md"),
        )
        .unwrap();
        for line in results.page().lines().filter(|it| !it.starts_with('#')) {
            assert!(
                manual.contains(&format!("`{}`", line.split(['{', ' ']).next().unwrap())),
                "{line}"
            );
        }
    }
}
