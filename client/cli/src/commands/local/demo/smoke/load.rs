//! The background load of a smoke test. Clients in every region use a few shared keys at every level, and some sessions
//! move between regions. This module records failed operations but does not judge whether they were allowed to fail.

use std::sync::Arc;
use std::time::Duration;

use hansa_client::Consistency::{self, Eventual, Session, Strong};
use hansa_client::Error;
use rand::RngExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::super::shape::REGIONS;
use super::actor::{Actor, SharedRunState};

/// The number of registers and sets that all clients share.
const SHARED_KEYS: u32 = 6;

/// The number of sessions that move between regions.
const HOPPERS: usize = 2;

/// Time between two operations of one client, by level.
const PAUSES: [(Consistency, Duration); 3] = [
    (Eventual, Duration::from_millis(40)),
    (Session, Duration::from_millis(80)),
    (Strong, Duration::from_millis(120)),
];

/// The pause between two operations of a session that moves between regions.
const HOP_PAUSE: Duration = Duration::from_millis(100);

/// The timeout of one operation. It is short, so that the load stops quickly even in an isolated region.
const DEADLINE: Duration = Duration::from_millis(1500);

/// The running load.
pub(super) struct Load {
    stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

impl Load {
    pub(super) fn start(run_state: &Arc<SharedRunState>) -> Load {
        let (stop, stopped) = watch::channel(false);
        let mut clients = JoinSet::new();
        for region in 0..REGIONS.len() {
            for (level, pause) in PAUSES {
                let actor = Actor::new(run_state, region, DEADLINE);
                let levels = vec![level];
                clients.spawn(run(
                    actor,
                    run_state.clone(),
                    levels,
                    pause,
                    false,
                    stopped.clone(),
                ));
            }
        }
        for _ in 0..HOPPERS {
            let actor = Actor::new(run_state, 0, DEADLINE);
            let levels = vec![Session, Session, Strong];
            clients.spawn(run(
                actor,
                run_state.clone(),
                levels,
                HOP_PAUSE,
                true,
                stopped.clone(),
            ));
        }
        Load { stop, clients }
    }

    /// Stops the load. Each client first completes and records its current operation.
    pub(super) async fn stop(mut self) {
        self.stop.send_replace(true);
        while self.clients.join_next().await.is_some() {}
    }
}

/// Runs one client until the load is stopped.
async fn run(
    mut actor: Actor,
    run_state: Arc<SharedRunState>,
    levels: Vec<Consistency>,
    pause: Duration,
    hops: bool,
    mut stopped: watch::Receiver<bool>,
) {
    let mut ticks = interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            _ = ticks.tick() => {}
        }
        let level = levels[rand::rng().random_range(0..levels.len())];
        // Ignore the result, because `Actor` has already recorded the outcome in the test's history.
        let _ = operate(&mut actor, &run_state, level).await;
        if hops {
            let region = rand::rng().random_range(0..REGIONS.len());
            if let Err(error) = actor.hop(region).await {
                run_state.broke(format!("a session could not be resumed: {error}"));
                return;
            }
        }
    }
}

async fn operate(
    actor: &mut Actor,
    run_state: &SharedRunState,
    level: Consistency,
) -> Result<(), Error> {
    let (key, kind) = {
        let mut rng = rand::rng();
        let number = rng.random_range(0..SHARED_KEYS);
        (
            format!("{}/shared/{number}", run_state.history.run()),
            rng.random_range(0..8),
        )
    };
    match kind {
        0 | 1 => actor.put(level, &key).await.map(drop),
        2..=4 => actor.get(level, &key).await.map(drop),
        5 => actor.increment(level).await.map(drop),
        6 => {
            let counter = run_state.ledger.counter(run_state.history.run());
            actor.read(level, &counter).await.map(drop)
        }
        _ => actor.add(level, &key).await.map(drop),
    }
}
