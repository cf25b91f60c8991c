//! The options, runtimes and output that the benchmark commands share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use hansa_jepsen_check::nemesis::Layout;
use serde::Serialize;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::bench::bars::{Bar, Verdict};
use crate::bench::document::Facts;
use crate::bench::parts::{Document, PartResults};
use crate::bench::{self, Database, Setup, VALUE_BYTES_MAX};

/// The last options of most benchmarks.
#[derive(Args, Clone, Debug)]
pub(super) struct CommonArgs {
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub(super) json: bool,
}

impl CommonArgs {
    /// Returns the default cluster, and describes the machine and Hansa.
    pub(super) fn prepare(&self) -> (Setup, Facts) {
        self.prepare_for(&[Database::Hansa])
    }

    /// Returns the default cluster, and describes the machine and these databases.
    pub(super) fn prepare_for(&self, databases: &[Database]) -> (Setup, Facts) {
        let setup = three_regions(self.bin.clone());
        let facts = Facts::gather(command(), databases, &setup);
        (setup, facts)
    }

    /// Calls [`print_results`] with the selected format.
    pub(super) fn print(
        &self,
        document: &impl Serialize,
        text: &str,
        bars: &[Bar],
    ) -> Result<bool> {
        print_results(self.json, document, text, bars)
    }
}

/// Runs a measurement, and passes it the load generator's runtime. Ctrl-C cancels the measurement and stops every
/// process that it started.
///
/// # Errors
/// When the measurement fails or is interrupted.
pub(super) fn run_measurement<T, W>(measurement: impl FnOnce(Handle) -> W) -> Result<T>
where
    W: Future<Output = Result<T>>,
{
    let generator = bench::generator()?;
    let runtime = Runtime::new().context("no runtime")?;
    let work = measurement(generator.handle().clone());
    let outcome = runtime.block_on(until_interrupted(work));
    // The servers have stopped, so there is no reason to wait for the generator's tasks.
    generator.shutdown_background();
    outcome
}

/// Returns a runtime that runs all tasks on the calling thread.
pub(super) fn single_threaded_runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Runs a measurement until it ends or the user presses Ctrl-C.
pub(super) async fn until_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        outcome = work => outcome,
        // Dropping the measurement stops its processes.
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    }
}

/// Whether no target was missed. Undecided targets do not count.
pub(super) fn none_missed(bars: &[Bar]) -> bool {
    let missed = |bar: &Bar| matches!(bar.verdict, Verdict::Missed { .. });
    !bars.iter().any(missed)
}

/// Prints the results as one JSON object or as text. Returns false if a target was missed.
///
/// # Errors
/// When the results cannot be serialized.
pub(super) fn print_results(
    json: bool,
    document: &impl Serialize,
    text: &str,
    bars: &[Bar],
) -> Result<bool> {
    if json {
        println!("{}", serde_json::to_string(document)?);
    } else {
        print!("{}", text_with_bars(text, bars));
    }
    Ok(none_missed(bars))
}

/// Like [`print_results`], and then fails if a part has failed.
pub(super) fn print_parts(json: bool, document: &Document<impl PartResults>) -> Result<bool> {
    let are_met = print_results(json, document, &document.results.text(), &document.bars)?;
    let failures = &document.failures;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(are_met)
}

/// The text of the results, followed by a line for each target.
pub(super) fn text_with_bars(text: &str, bars: &[Bar]) -> String {
    let mut text = text.to_owned();
    text.extend(bars.iter().map(|bar| bar.line() + "\n"));
    text
}

/// A cluster of three regions with one node each, at the default round trips.
pub(super) fn three_regions(program: Option<PathBuf>) -> Setup {
    Setup {
        history: true,
        layout: Layout {
            regions: 3,
            nodes_per_region: 1,
        },
        round_trips: BTreeMap::new(),
        engine: "fjall".to_owned(),
        program,
    }
}

/// Returns the absolute path of an optional program, because servers run in their own directories.
pub(super) fn optional_program(option: &str, path: Option<&Path>) -> Result<Option<PathBuf>> {
    let Some(path) = path else {
        return Ok(None);
    };
    ensure!(path.is_file(), "{option}: {} is not a file", path.display());
    Ok(Some(std::path::absolute(path)?))
}

/// Parses a value size from the command line.
pub(super) fn bytes(text: &str) -> Result<usize, String> {
    let bytes = text.parse().ok().filter(|it| *it <= VALUE_BYTES_MAX);
    bytes.ok_or_else(|| format!("0 to {VALUE_BYTES_MAX}"))
}

/// The command that this program was started with.
pub(super) fn command() -> String {
    let words = std::env::args().map(|word| match word.contains(char::is_whitespace) {
        true => format!("'{word}'"),
        false => word,
    });
    words.collect::<Vec<_>>().join(" ")
}
