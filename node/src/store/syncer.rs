//! Syncs one file from several threads at once, without losing the report of a failure.
//!
//! The kernel reports a failed write-back once to each open handle, and then treats the pages as clean. Two rules follow:
//!
//! - Each running sync has its own handle, which does nothing else. On a shared handle, one sync could consume the error of another.
//! - A sync returns only after all earlier syncs, and fails if one of them has failed. Its own success does not cover their pages.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::limits::SYNCS_IN_FLIGHT_MAX;
use crate::lock::lock;

/// The handles that sync a file. The file's writer numbers its writes, and passes the number of the newest write to each sync.
#[derive(Debug)]
pub(super) struct Syncer {
    state: Mutex<State>,
    has_ended: Condvar,
}

#[derive(Debug)]
struct State {
    idle: Vec<File>,
    /// The numbers of syncs that have begun and ended.
    begun: u64,
    ended: u64,
    /// The number of the newest durable write.
    synced: u64,
    /// The first error.
    failure: Option<(io::ErrorKind, String)>,
    average_time: Duration,
}

impl Syncer {
    /// Opens the handles. Call this before writing to the file, because a handle can miss the errors from before it was opened.
    pub(super) fn open(path: &Path, synced: u64) -> io::Result<Syncer> {
        let handles = (0..SYNCS_IN_FLIGHT_MAX).map(|_| File::options().write(true).open(path));
        Ok(Syncer {
            state: Mutex::new(State {
                idle: handles.collect::<io::Result<Vec<File>>>()?,
                begun: 0,
                ended: 0,
                synced,
                failure: None,
                average_time: Duration::ZERO,
            }),
            has_ended: Condvar::new(),
        })
    }

    /// The number of the newest durable write.
    pub(super) fn synced(&self) -> u64 {
        lock(&self.state).synced
    }

    /// A moving average of the durations of the syncs.
    pub(super) fn average_time(&self) -> Duration {
        lock(&self.state).average_time
    }

    /// Makes the writes up to the number `newest` durable, unless they already are.
    pub(super) fn sync(&self, newest: u64) -> io::Result<()> {
        if self.synced() >= newest {
            return Ok(());
        }
        self.sync_with(newest, File::sync_data)
    }

    /// Like [`Self::sync`], but always calls `sync`.
    pub(super) fn sync_with(
        &self,
        newest: u64,
        sync: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = lock(&self.state);
        let handle = loop {
            if let Some(handle) = state.idle.pop() {
                break handle;
            }
            let waited = self.has_ended.wait(state);
            state = waited.unwrap_or_else(PoisonError::into_inner);
        };
        let earlier = state.begun;
        state.begun += 1;
        drop(state);

        let begun = Instant::now();
        let result = sync(&handle);
        let took = begun.elapsed();

        let waited = self
            .has_ended
            .wait_while(lock(&self.state), |it| it.ended < earlier);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let result = match &state.failure {
            Some((kind, message)) => Err(io::Error::new(*kind, message.clone())),
            None => result,
        };
        match &result {
            Ok(()) => state.synced = state.synced.max(newest),
            Err(error) => state.failure = Some((error.kind(), error.to_string())),
        }
        state.average_time = (state.average_time * 3 + took) / 4;
        state.ended += 1;
        // A notification costs a system call even without a waiter.
        if state.ended < state.begun || state.idle.is_empty() {
            self.has_ended.notify_all();
        }
        state.idle.push(handle);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_concurrent_sync_has_its_own_handle_and_fails_if_an_earlier_sync_fails() {
        for has_failure in [false, true] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let syncer = &Syncer::open(file.path(), 0).unwrap();
            let (begin, begun) = mpsc::channel();
            let (end, ended) = mpsc::channel();
            std::thread::scope(|scope| {
                let first = scope.spawn(move || {
                    syncer.sync_with(1, |handle| {
                        begin.send(handle.as_raw_fd()).unwrap();
                        ended.recv_timeout(Duration::from_secs(60)).unwrap();
                        match has_failure {
                            true => Err(io::Error::other("told to fail")),
                            false => Ok(()),
                        }
                    })
                });
                let mut descriptors = vec![begun.recv().unwrap()];
                let second = syncer.sync_with(2, |handle| {
                    descriptors.push(handle.as_raw_fd());
                    end.send(()).unwrap();
                    Ok(())
                });
                assert_ne!(descriptors[0], descriptors[1]);
                assert_eq!(second.is_err(), has_failure);
                assert_eq!(first.join().unwrap().is_err(), has_failure);
            });
            assert_eq!(syncer.synced(), if has_failure { 0 } else { 2 });
            assert_eq!(syncer.sync(3).is_err(), has_failure);
        }
    }
}
