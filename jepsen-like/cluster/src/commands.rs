//! The commands that test real processes.
//!
//! [`mod@run`] implements `run` and `soak`, and [`mod@features`] implements `features`, `sdk` and `sites`. With the `mutants`
//! feature, `commands/mutants.rs` implements `mutants --processes`.

pub mod features;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod run;
mod self_check;

/// Runs `work` until it ends, or fails with `message` on Ctrl-C. Dropping a run stops its processes and unmounts its disks.
async fn interruptible<T>(
    work: impl Future<Output = anyhow::Result<T>>,
    message: &'static str,
) -> anyhow::Result<T> {
    tokio::select! {
        result = work => result,
        _ = tokio::signal::ctrl_c() => Err(anyhow::Error::msg(message)),
    }
}
