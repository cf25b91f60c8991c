//! Runs a benchmark that consists of named parts. A part that fails does not stop the others.

use anyhow::Result;
use clap::ValueEnum;
use serde::Serialize;

use super::bars::Bar;
use super::document::{Facts, VERSION};

/// The figures of a benchmark, with one field for each part. A part that did not run is empty.
pub(crate) trait PartResults: Serialize {
    /// The word that announces a part on standard error.
    const VERB: &'static str = "measuring";

    fn text(&self) -> String;
}

/// The output of `--json`.
#[derive(Debug, Serialize)]
pub(crate) struct Document<R> {
    version: u32,
    pub(super) facts: Facts,
    #[serde(flatten)]
    pub(crate) results: R,
    pub(crate) bars: Vec<Bar>,
    /// The errors of the parts that did not finish.
    pub(crate) failures: Vec<String>,
}

impl<R: PartResults> Document<R> {
    pub(super) fn new(facts: Facts) -> Self
    where
        R: Default,
    {
        Self::with_results(facts, R::default())
    }

    pub(super) fn with_results(facts: Facts, results: R) -> Self {
        Document {
            version: VERSION,
            facts,
            results,
            bars: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Runs the parts one after another, under the names that they have on the command line.
    pub(super) async fn run<P: ValueEnum + Copy>(
        &mut self,
        parts: &[P],
        measure: impl AsyncFn(&mut Self, P) -> Result<()>,
    ) {
        for part in parts {
            let name = name_of(part);
            eprintln!("{}: {name}", R::VERB);
            let outcome = measure(self, *part).await;
            self.record(&name, outcome);
        }
    }

    /// Runs one named step whose output later steps need. Returns `None` if the step failed.
    pub(super) async fn attempt<T>(
        &mut self,
        name: &str,
        step: impl Future<Output = Result<T>>,
    ) -> Option<T> {
        eprintln!("{}: {name}", R::VERB);
        let outcome = step.await;
        self.record(name, outcome)
    }

    /// Adds an error to the failures.
    pub(super) fn record<T>(&mut self, name: &str, outcome: Result<T>) -> Option<T> {
        let record = |error: anyhow::Error| self.failures.push(format!("{name}: {error:#}"));
        outcome.map_err(record).ok()
    }
}

/// Returns the name that a part has on the command line.
pub(super) fn name_of(part: &impl ValueEnum) -> String {
    let value = part.to_possible_value().unwrap_or_default();
    value.get_name().to_owned()
}

/// Returns the named parts in the order of their declaration, or all parts if none is named.
pub(crate) fn select<P: ValueEnum + PartialEq>(named: &[P]) -> Vec<P> {
    let mut parts = P::value_variants().to_vec();
    parts.retain(|part| named.is_empty() || named.contains(part));
    parts
}
