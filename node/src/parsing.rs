//! Scans and parses large requests outside of the runtime's threads, which would otherwise serve no other client meanwhile.

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::limits::{INLINE_PARSE_BYTES_MAX, PARSER_THREADS_MAX};

static THREADS: Semaphore = Semaphore::const_new(PARSER_THREADS_MAX);

/// Runs `work` on an input of `bytes`, which must be charged to the memory budget. Fails if the work panics or the node stops.
pub(crate) async fn run<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    if bytes <= INLINE_PARSE_BYTES_MAX {
        return Ok(work());
    }
    let thread = THREADS.acquire().await;
    let done = spawn_blocking(move || {
        // The work continues if its request is cancelled, so it holds the permit.
        let _thread = thread;
        work()
    });
    done.await.map_err(|error| {
        format!("this node could not parse the request: {error}; retry on another node")
    })
}

#[cfg(test)]
mod tests {
    use std::thread::current;

    use super::*;

    #[tokio::test]
    async fn only_large_inputs_leave_the_runtimes_thread() {
        let thread_for = |bytes: usize| run(bytes, || current().id());
        let own = current().id();
        assert_eq!(thread_for(INLINE_PARSE_BYTES_MAX).await.unwrap(), own);
        assert_ne!(thread_for(INLINE_PARSE_BYTES_MAX + 1).await.unwrap(), own);
    }
}
