//! Runs the sinks of one process independently of each other.
//!
//! A failed sink is restarted with backoff for as long as another sink is running. Once no sink is running, the process
//! exits, so that its own supervisor can see the failure.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::backoff::{self, Backoff};
use crate::health::{Health, State};
use crate::webhook::Gone;

/// The reason why no sink is running.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// At least one sink has failed.
    Failed,
    /// The destination of every sink has asked it to stop.
    AllStopped,
}

enum Event {
    /// The sink ended with this error after running for this time.
    Ended(anyhow::Error, Duration),
    RestartIsDue,
}

/// Runs `start(index)` for each sink until no sink is running.
pub(crate) async fn run<F>(sinks: &[Arc<Health>], start: impl Fn(usize) -> F) -> Ending
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let mut backoffs: Vec<Backoff> = sinks.iter().map(|_| Backoff::default()).collect();
    let mut events: JoinSet<_> = (0..sinks.len()).map(|it| watch(it, start(it))).collect();
    let mut running = sinks.len();
    while running > 0
        && let Some(Ok((index, event))) = events.join_next().await
    {
        let (sink, backoff) = (&sinks[index], &mut backoffs[index]);
        match event {
            Event::RestartIsDue => {
                running += 1;
                sink.enter(State::Starting);
                events.spawn(watch(index, start(index)));
            }
            Event::Ended(error, _) if error.is::<Gone>() => {
                running -= 1;
                sink.enter(State::Stopped);
                sink.log(&format!("{error:#}"));
            }
            Event::Ended(error, ran_for) => {
                running -= 1;
                sink.enter(State::Failed);
                note!("error: sink {}: {error:#}", sink.name());
                if ran_for > backoff::LONGEST {
                    *backoff = Backoff::default();
                }
                let delay = backoff.next_delay();
                events.spawn(async move {
                    sleep(delay).await;
                    (index, Event::RestartIsDue)
                });
            }
        }
    }
    match sinks.iter().all(|it| it.state() == State::Stopped) {
        true => Ending::AllStopped,
        false => Ending::Failed,
    }
}

/// Runs a sink in a task of its own, so that a panic becomes an error.
async fn watch(
    index: usize,
    sink: impl Future<Output = anyhow::Result<()>> + Send + 'static,
) -> (usize, Event) {
    let started = Instant::now();
    let error = match tokio::spawn(sink).await {
        Ok(Err(error)) => error,
        Ok(Ok(())) => anyhow!("internal error: the sink ended without a reason"),
        Err(panic) => anyhow!("internal error: {panic}"),
    };
    (index, Event::Ended(error, started.elapsed()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn failed_sink_is_restarted_while_another_sink_runs() {
        let (sinks, starts) = ([Health::new("bad"), Health::new("good")], Cell::new(0));
        let began = Instant::now();
        let ending = run(&sinks, |index| {
            starts.set(starts.get() + usize::from(index == 0));
            let start = starts.get();
            async move {
                assert!(index == 1 || start > 1, "the first start panics");
                if index == 0 && start < 5 {
                    return Err(anyhow!("broken"));
                }
                sleep(HOUR).await;
                Err(Gone.into())
            }
        });
        assert_eq!(ending.await, Ending::AllStopped);
        assert_eq!(starts.get(), 5);
        assert!(began.elapsed() > HOUR + Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn process_ends_when_no_sink_is_running() {
        let sinks = [Health::new("bad"), Health::new("gone")];
        let ending = run(&sinks, |index| async move {
            sleep(HOUR * index as u32).await;
            Err(if index == 0 {
                anyhow!("broken")
            } else {
                Gone.into()
            })
        });
        assert_eq!(ending.await, Ending::Failed);
    }
}
