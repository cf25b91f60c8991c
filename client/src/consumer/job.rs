//! The argument and the error of a handler.

use std::fmt;
use std::time::Duration;

use super::acks::Acknowledger;
use crate::error::Error;
use crate::reply::Delivery;

/// A delivery that [`Consumer::run`](crate::Consumer::run) has given to a handler.
#[non_exhaustive]
pub struct Job {
    /// The change and its attempt number.
    pub delivery: Delivery,
    pub(super) acks: Acknowledger,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("delivery", &self.delivery)
            .finish_non_exhaustive()
    }
}

impl Job {
    /// Moves the job's deadline to `time` from now, which can range from 1 s to 10 minutes.
    ///
    /// Returns `false` if the job is lost, because its change is being delivered again.
    ///
    /// # Errors
    ///
    /// Fails like [`Consumer::extend`](crate::Consumer::extend).
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the extension is sent even if the future is dropped.
    pub async fn extend(&self, time: Duration) -> Result<bool, Error> {
        let handles = vec![self.delivery.handle.clone()];
        Ok(self.acks.extend(handles, time).await?.is_empty())
    }
}

/// The failure of a handler, which uses up a try. The `?` operator creates it from any error that
/// implements `Display`.
#[derive(Debug)]
pub struct JobError {
    pub(super) after: Option<Duration>,
    pub(super) why: String,
}

impl JobError {
    /// Creates a failure whose next attempt comes after `delay`, which is at most five minutes.
    pub fn retry_after(delay: Duration, why: impl fmt::Display) -> JobError {
        JobError {
            after: Some(delay),
            ..JobError::from(why)
        }
    }
}

impl<E: fmt::Display> From<E> for JobError {
    fn from(why: E) -> JobError {
        JobError {
            after: None,
            why: format!("{why:#}"),
        }
    }
}
