//! Polls for a state that no event announces. After a timeout, the test fails.

use std::time::{Duration, Instant};

/// The timeout of every wait. It is long, because the machine may be busy with other tests.
const PATIENCE: Duration = Duration::from_secs(90);

/// The usual pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// Waits until a condition holds, which `what` describes.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < PATIENCE, "waited in vain for {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Repeats an attempt until it returns a value. The failure shows the last error.
pub async fn eventually<T>(attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    eventually_every(PAUSE, attempt).await
}

/// Like [`eventually`], with another pause.
pub async fn eventually_every<T>(
    pause: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let began = Instant::now();
    loop {
        let is_late = began.elapsed() > PATIENCE;
        match attempt().await {
            Ok(value) => return value,
            Err(problem) => assert!(!is_late, "{problem}"),
        }
        tokio::time::sleep(pause).await;
    }
}

/// Like [`eventually`], but blocks the thread.
#[track_caller]
pub fn wait_until(attempt: impl Fn() -> Result<(), String>) {
    let began = Instant::now();
    while let Err(problem) = attempt() {
        assert!(began.elapsed() < PATIENCE, "{problem}");
        std::thread::sleep(PAUSE);
    }
}
