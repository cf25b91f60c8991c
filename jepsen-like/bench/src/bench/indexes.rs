//! Checks the performance targets of secondary indexes and of strong range queries. `docs/internals/benchmarks.md` describes the method.
//!
//! The files in `indexes/`:
//!
//! - `requests.rs`: creates indexes and reads rows, for all parts.
//! - `puts.rs`, `strong_range.rs` and `unique.rs`: the parts that start clusters of three regions.
//! - `data_set.rs`: loads the rows of one node, which `backfill.rs` and `queries.rs` share.

mod backfill;
mod data_set;
mod puts;
mod queries;
mod requests;
mod strong_range;
mod unique;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use serde::Serialize;

use self::backfill::Backfill;
use self::data_set::DataSet;
use self::puts::Traffic;
use self::queries::Queries;
use self::strong_range::StrongRange;
use self::unique::Unique;
use super::document::{Facts, version_of};
use super::large::Database;
use super::large::server::Server;
use super::parts::{Document, PartResults};
use super::peer::Setup;
use super::versions::Comparison;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Eventual puts per second with no, one and five indexes.
    Puts,
    /// The bytes between regions per put, without and with five indexes.
    Traffic,
    /// The latency of a strong range query of 100 rows, compared with a strong get.
    StrongRange,
    /// The latency and throughput of strong puts that change a unique value.
    Unique,
    /// The rate of a backfill, compared with a scan, and its effect on gets.
    Backfill,
    /// The latency of an index query of ten rows, compared with a range query and with MongoDB.
    Queries,
}

/// The parts that share the rows of one node.
const ONE_NODE_PARTS: [Part; 2] = [Part::Backfill, Part::Queries];

/// The parameters of the benchmark.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) parts: Vec<Part>,
    pub(crate) hansa: PathBuf,
    pub(crate) baseline: Option<PathBuf>,
    pub(crate) mongod: Option<PathBuf>,
    pub(crate) rounds: u64,
    pub(crate) seconds: u64,
    pub(crate) clients: usize,
    pub(crate) unique_clients: usize,
    pub(crate) samples: usize,
    pub(crate) rows: u64,
    pub(crate) queries: usize,
    pub(crate) cache_mib: u64,
}

impl Plan {
    /// The duration of each load in one round.
    fn time(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// The duration of each load in all rounds together.
    fn total_time(&self) -> Duration {
        Duration::from_secs(self.seconds * self.rounds)
    }
}

/// The figures of each part.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    puts: Option<Comparison>,
    traffic: Option<Traffic>,
    strong_range: Vec<StrongRange>,
    unique: Option<Unique>,
    backfill: Option<Backfill>,
    queries: Option<Queries>,
}

impl PartResults for Results {
    const VERB: &'static str = "running";

    fn text(&self) -> String {
        let mut text = String::new();
        text.extend(self.puts.iter().map(Comparison::text));
        text.extend(self.traffic.iter().map(Traffic::line));
        text.extend(self.strong_range.iter().map(StrongRange::line));
        text.extend(self.unique.iter().map(Unique::text));
        text.extend(self.backfill.iter().map(Backfill::text));
        text.extend(self.queries.iter().map(Queries::line));
        text
    }
}

/// Runs the selected parts that start their own clusters.
pub(crate) async fn measure_clusters(
    setup: &Setup,
    mut facts: Facts,
    plan: &Plan,
) -> Document<Results> {
    for (name, program) in [("hansa, before", &plan.baseline), ("mongodb", &plan.mongod)] {
        let version = program.as_deref().and_then(version_of);
        facts.versions.extend(version.map(|it| (name, it)));
    }
    let mut parts = plan.parts.clone();
    parts.retain(|part| !ONE_NODE_PARTS.contains(part));
    let mut document = Document::<Results>::new(facts);
    let run = document.run(&parts, async |document, part| {
        document.measure_part(part, setup, plan).await
    });
    run.await;
    document
}

impl Document<Results> {
    async fn measure_part(&mut self, part: Part, setup: &Setup, plan: &Plan) -> Result<()> {
        let facts = self.facts.clone();
        match part {
            Part::Puts => {
                let puts = puts::throughput(setup, facts, plan).await?;
                self.bars.extend_from_slice(&puts.document.bars);
                self.results.puts = Some(puts);
            }
            Part::Traffic => {
                let traffic = puts::traffic(setup, plan).await?;
                self.bars.push(traffic.bar());
                self.results.traffic = Some(traffic);
            }
            Part::StrongRange => {
                let regions = strong_range::measure(setup, plan.samples).await?;
                self.bars.extend(regions.iter().map(StrongRange::bar));
                self.results.strong_range = regions;
            }
            Part::Unique => self.results.unique = Some(unique::measure(setup, facts, plan).await?),
            // `measure_one_node` runs these parts.
            Part::Backfill | Part::Queries => {}
        }
        Ok(())
    }

    /// Runs the selected parts that share the rows of one node.
    pub(crate) async fn measure_one_node(&mut self, plan: &Plan) {
        if !plan.parts.iter().any(|part| ONE_NODE_PARTS.contains(part)) {
            return;
        }
        let started = data_set::start(Database::Hansa, &plan.hansa, plan);
        let Some(server) = self.attempt("starting one node", started).await else {
            return;
        };
        let loaded = DataSet::load(&server, plan.rows);
        if let Some(data) = self.attempt("loading the rows", loaded).await {
            if plan.parts.contains(&Part::Backfill) {
                let measured = backfill::measure(&data, plan.total_time());
                let backfill = self.attempt("backfill", measured).await;
                self.bars.extend(backfill.iter().flat_map(Backfill::bars));
                self.results.backfill = backfill;
            }
            if plan.parts.contains(&Part::Queries) {
                self.measure_queries(&data, plan).await;
            }
        }
        self.discard("hansa", server).await;
    }

    /// Measures Hansa's queries even if MongoDB cannot be loaded.
    async fn measure_queries(&mut self, data: &DataSet<'_>, plan: &Plan) {
        let (mut server, mut mongo) = (None, None);
        if let Some(program) = &plan.mongod {
            let started = data_set::start(Database::Mongodb, program, plan);
            server = self.attempt("starting MongoDB", started).await;
        }
        if let Some(server) = &server {
            let loaded = data.copy_to_mongodb(server);
            mongo = self.attempt("loading MongoDB", loaded).await;
        }
        let measured = queries::measure(data, mongo, plan.queries);
        let queries = self.attempt("queries", measured).await;
        self.bars.extend(queries.iter().flat_map(Queries::bars));
        self.results.queries = queries;
        if let Some(server) = server {
            self.discard("mongodb", server).await;
        }
    }

    /// Deletes a server. If it has exited, its log explains more than the error of a client.
    async fn discard(&mut self, name: &str, mut server: Server<'_>) {
        self.record(name, server.check_alive());
        server.discard().await;
    }
}
