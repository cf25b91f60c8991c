//! The parameters of a run.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use crate::bench::mix::{Kind, Mix, Weighted};

/// A database that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Database {
    /// One Hansa node.
    Hansa,
    /// A standalone MongoDB server.
    Mongodb,
}

impl Database {
    pub(super) fn name(self) -> &'static str {
        match self {
            Database::Hansa => "hansa",
            Database::Mongodb => "mongodb",
        }
    }
}

/// A group of measurements on one data set. The parts run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// Load time and bytes written; always runs, because the other parts use its data.
    Load,
    /// Time from the start of the process to its first answer.
    Restart,
    /// Random gets, and the latency of a cached key and of strong operations under that load.
    Gets,
    /// The YCSB workloads.
    Ycsb,
    /// The copy rate of a new replica; Hansa only.
    Copy,
}

/// A YCSB workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
pub(crate) enum Workload {
    /// 50% gets and 50% puts.
    A,
    /// 95% gets and 5% puts.
    B,
    /// Only gets.
    C,
    /// 95% scans of 1 to 100 rows, and 5% inserts.
    E,
}

impl Workload {
    pub(super) fn operations(self) -> anyhow::Result<Weighted<Kind>> {
        let mix = Mix::parse(&format!("{self:?}").to_lowercase());
        Ok(mix.map_err(anyhow::Error::msg)?.kinds)
    }
}

/// How clients choose keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// YCSB's skew of 0.99, with the popular keys spread over the data set.
    Zipfian,
}

impl Distribution {
    pub(super) fn name(self) -> &'static str {
        match self {
            Distribution::Uniform => "uniform",
            Distribution::Zipfian => "zipfian",
        }
    }

    pub(super) fn skew(self) -> f64 {
        match self {
            Distribution::Uniform => 0.0,
            Distribution::Zipfian => 0.99,
        }
    }
}

/// The request that loads rows into Hansa.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LoadWith {
    /// One batch write for every 1,000 rows.
    Batch,
    /// One put for each row.
    Put,
    /// One atomic write for each partition of 100 rows.
    Atomic,
}

/// The parameters of a run. The options of `bench large` describe them.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Plan {
    /// Each database, with the absolute path of its server program.
    pub(crate) programs: Vec<(Database, PathBuf)>,
    pub(crate) rows: Vec<u64>,
    pub(crate) value_bytes: usize,
    pub(crate) parts: Vec<Part>,
    /// The parts during which reads are delayed.
    pub(crate) delayed: Vec<Part>,
    pub(crate) read_latency_ms: f64,
    pub(crate) cache_mib: u64,
    pub(crate) history_mib: Option<u64>,
    pub(crate) load_with: LoadWith,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) distributions: Vec<Distribution>,
    pub(crate) clients: usize,
    pub(crate) seconds: f64,
    pub(crate) warm_up_seconds: f64,
    pub(crate) within_seconds: u64,
    /// The directory in which the run creates its temporary directory.
    pub(crate) folder: PathBuf,
}

impl Plan {
    pub(super) fn runs(&self, part: Part, database: Database) -> bool {
        match part {
            Part::Load => true,
            Part::Copy if database != Database::Hansa => false,
            _ => self.parts.contains(&part),
        }
    }

    pub(super) fn read_latency(&self, part: Part) -> Duration {
        match self.delayed.contains(&part) {
            true => Duration::from_secs_f64(self.read_latency_ms / 1000.0),
            false => Duration::ZERO,
        }
    }
}
