//! Starts a second process on a copy of a node's data, to emulate a cloned disk image.

use std::time::Duration;

use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::data;
use super::files::Copy;
use super::process::Process;

/// How long a copy may run before it is killed.
const RUNS: Duration = Duration::from_secs(3);

/// A cloned process, which may have exited.
struct RunningCopy {
    node: NodeIndex,
    /// Dropping this sender stops the clone.
    end: oneshot::Sender<()>,
    done: JoinHandle<()>,
}

/// All clones that were started and have not been stopped explicitly.
#[derive(Default)]
pub(super) struct Copies(Vec<RunningCopy>);

impl Copies {
    /// Runs a clone for 3 s, or until it exits or is stopped. Then removes its process and its data.
    pub(super) fn watch(&mut self, node: NodeIndex, process: Process, copy: Copy) {
        let (end, ended) = oneshot::channel();
        let done = tokio::spawn(async move {
            // A stop request and a timeout have the same effect.
            let _ = timeout(RUNS, ended).await;
            // An error means that the process has already exited.
            let _ = process.kill().await;
            // Any leftovers are removed with the cluster's directory.
            let _ = data::wipe(&copy.data);
        });
        self.0.push(RunningCopy { node, end, done });
    }

    /// Stops a node's clones and waits for them to exit. Returns whether the node had any clones since the last call.
    pub(super) async fn end(&mut self, node: NodeIndex) -> bool {
        let (its, others) = self.0.drain(..).partition(|it| it.node == node);
        self.0 = others;
        let its: Vec<RunningCopy> = its;
        let any = !its.is_empty();
        for RunningCopy { end, done, .. } in its {
            drop(end);
            // The task fails only if it panicked, which also kills the process.
            let _ = done.await;
        }
        any
    }
}
