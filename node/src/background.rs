//! A background thread that async code can stop and wait for.

use std::sync::mpsc;
use std::{io, thread};

use tokio::sync::watch;

/// The handle of a background thread. Dropping the handle also stops the thread, but does not wait for it.
pub(crate) struct BackgroundThread {
    /// Carries no messages. Dropping this sender disconnects the thread's receiver, which tells the thread to stop.
    stop: Option<mpsc::Sender<()>>,
    /// Carries no messages. The channel closes when the thread ends and drops the sender.
    ended: watch::Receiver<()>,
}

impl BackgroundThread {
    /// Runs `work` on a new thread. `work` must return soon after its receiver is disconnected.
    ///
    /// # Errors
    /// The operating system cannot create a thread.
    pub(crate) fn spawn(
        name: &str,
        work: impl FnOnce(mpsc::Receiver<()>) + Send + 'static,
    ) -> io::Result<BackgroundThread> {
        let (stop, stopped) = mpsc::channel();
        let (ends, ended) = watch::channel(());
        thread::Builder::new().name(name.into()).spawn(move || {
            work(stopped);
            drop(ends);
        })?;
        Ok(BackgroundThread {
            stop: Some(stop),
            ended,
        })
    }

    /// Stops the thread, and waits until it has dropped everything that `work` owned.
    pub(crate) async fn stop(&mut self) {
        self.stop = None;
        while self.ended.changed().await.is_ok() {}
    }
}
