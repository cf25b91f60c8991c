//! The clients that hold a position in the journal: a watch, a cache, a consumer, a stored cursor and stored sessions.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Bytes, Cache, Change, Changes, Client, Consistency, Consumer, Cursor, Error};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::RecoveryPath;
use super::checks::{Rows, Violations, all_pass, same_rows, set};
use super::journal::{COPIES_FOLLOW, DRAFTS, Journal, value_text};
use crate::features::cli::{RETRY_PAUSE, retry};
use crate::features::clients::{Shared, lock, spawn, text};
use crate::features::runner::Stage;

const CONSUMER: &str = "copier";

/// How long a consumer's pull waits for a change, and how long the worker may take to acknowledge it.
const PULL_WAIT: Duration = Duration::from_secs(1);
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The staleness that reads of the cache accept.
const STALENESS: Duration = Duration::from_secs(10);

/// A copy of [`DRAFTS`] that a background task maintains.
struct Mirror {
    state: Shared<MirrorState>,
    task: JoinSet<()>,
}

#[derive(Default)]
struct MirrorState {
    rows: Rows,
    last_error: Option<String>,
}

impl MirrorState {
    fn apply(&mut self, change: &Change) {
        if change.current {
            let value = change.value.as_ref().map(value_text);
            set(&mut self.rows, text(&change.key), value);
        }
    }
}

impl Mirror {
    fn watch(client: &Client) -> Mirror {
        let state = Shared::<MirrorState>::default();
        let task = spawn(watch(client.watch(DRAFTS), state.clone()));
        Mirror { state, task }
    }

    fn consume(client: &Client) -> Mirror {
        let state = Shared::<MirrorState>::default();
        let worker = client.consumer(DRAFTS, CONSUMER).answer_within(ACK_TIMEOUT);
        let task = spawn(consume(worker, state.clone()));
        Mirror { state, task }
    }

    fn check(&self, name: &str, expected: &Rows) -> Result<()> {
        let state = lock(&self.state);
        let checked = same_rows(COPIES_FOLLOW, name, expected, &state.rows);
        checked.with_context(|| format!("the last error of {name} is {:?}", state.last_error))
    }
}

async fn watch(mut stream: Changes, state: Shared<MirrorState>) {
    while let Some(page) = stream.next().await {
        let mut state = lock(&state);
        match page {
            Ok(page) => {
                if page.reset {
                    state.rows.clear();
                }
                page.changes.iter().for_each(|it| state.apply(it));
            }
            Err(error) => state.last_error = Some(error.to_string()),
        }
    }
    let mut state = lock(&state);
    let error = state.last_error.take().unwrap_or_default();
    state.last_error = Some(format!("the end of the stream, after {error}"));
}

async fn consume(mut worker: Consumer, state: Shared<MirrorState>) {
    loop {
        if let Err(error) = pull(&mut worker, &state).await {
            lock(&state).last_error = Some(error.to_string());
            sleep(RETRY_PAUSE).await;
        }
    }
}

async fn pull(worker: &mut Consumer, state: &Shared<MirrorState>) -> Result<(), Error> {
    let mut handles = Vec::new();
    for delivery in worker.pull(1000, PULL_WAIT).await? {
        lock(state).apply(&delivery.change);
        handles.push(delivery.handle);
    }
    worker.ack(handles, Vec::new()).await.map(drop)
}

/// The running clients that keep a copy of [`DRAFTS`].
pub(super) struct Followers {
    watch: Mirror,
    consumer: Mirror,
    cache: Cache,
    /// The keys that the cache has had.
    cached_keys: Shared<BTreeSet<String>>,
}

impl Followers {
    pub(super) async fn set_up(stage: &Stage, client: Client) -> Result<Followers> {
        let create = format!("consumer create {CONSUMER} {DRAFTS} --from rows");
        stage.succeed(&create).await?;
        Ok(Followers {
            // This also waits until the nodes accept the token, without which the watch would end.
            cache: retry(async || Ok(client.cache(DRAFTS).await?)).await?,
            watch: Mirror::watch(&client),
            consumer: Mirror::consume(&client),
            cached_keys: Shared::default(),
        })
    }

    /// Does what the manual requires after a recovery. The watch and the cache keep running unless their token is lost.
    pub(super) async fn resume(
        &mut self,
        stage: &Stage,
        path: RecoveryPath,
        client: Client,
        violations: &Violations,
    ) -> Result<()> {
        if path.loses_tokens() {
            self.cache = retry(async || Ok(client.cache(DRAFTS).await?)).await?;
            self.watch = Mirror::watch(&client);
        }
        let (reason, command) = match path {
            RecoveryPath::Undo => return Ok(()),
            RecoveryPath::LostKeyspace => (
                "CURSOR_TOO_OLD",
                format!("consumer rewind {CONSUMER} --to rows"),
            ),
            _ => (
                "UNKNOWN_CONSUMER",
                format!("consumer create {CONSUMER} {DRAFTS} --from rows"),
            ),
        };
        self.consumer.task.shutdown().await;
        let reported = retry(async || {
            let mut worker = client.consumer(DRAFTS, CONSUMER);
            let pulled = worker.pull(1, PULL_WAIT).await.map(|it| it.len());
            ensure!(
                pulled.as_ref().is_err_and(|it| it.reason() == reason),
                "VIOLATED old_positions_are_reported: a worker gets {pulled:?} instead of {reason}"
            );
            Ok(())
        })
        .await;
        violations.note("Resume", reported);
        stage.succeed(&command).await?;
        self.consumer = Mirror::consume(&client);
        Ok(())
    }

    /// Waits until each copy has exactly these rows.
    pub(super) async fn check(&self, expected: &Rows) -> Result<()> {
        retry(async || {
            let cache = self.check_cache(expected).await;
            all_pass([
                self.watch.check("the watch", expected),
                self.consumer.check("the consumer", expected),
                cache,
            ])
        })
        .await
    }

    /// A cache cannot list its rows, so this reads every key of this and of the earlier checks.
    async fn check_cache(&self, expected: &Rows) -> Result<()> {
        lock(&self.cached_keys).extend(expected.keys().cloned());
        let (keys, mut actual) = (lock(&self.cached_keys).clone(), Rows::new());
        for key in keys {
            let cached = self.cache.get(key.as_str(), STALENESS).await?;
            let value = cached.found.value.as_ref().map(value_text);
            ensure!(
                cached.from_memory || value.is_none(),
                "VIOLATED {COPIES_FOLLOW}: the cache reads {key} from a node"
            );
            set(&mut actual, key, value);
        }
        same_rows(COPIES_FOLLOW, "the cache", expected, &actual)
    }
}

/// The positions that applications have stored before the disaster.
pub(super) struct Positions {
    cursor: Cursor,
    /// The token of a session that has seen nothing after the backup.
    early_session: Bytes,
    /// The token of a session that has written after the backup.
    late_session: Bytes,
}

impl Positions {
    pub(super) async fn save(journal: &Journal) -> Result<Positions> {
        let early_session = new_session(journal, "early").await?;
        let cursor = retry(async || {
            let page = journal.client().changes(DRAFTS).next().await;
            Ok(page.context("the stream ended")??.cursor)
        });
        Ok(Positions {
            cursor: cursor.await?,
            early_session,
            late_session: Bytes::new(),
        })
    }

    pub(super) async fn save_late_session(&mut self, journal: &Journal) -> Result<()> {
        self.late_session = new_session(journal, "late").await?;
        Ok(())
    }

    /// Checks that each position gets the documented errors, and that the sessions then continue.
    pub(super) async fn check(&self, journal: &Journal, path: RecoveryPath) -> Result<()> {
        let expected = (path != RecoveryPath::Undo).then_some("CURSOR_TOO_OLD");
        let cursor = retry(async || {
            let mut stream = journal.client().changes(DRAFTS).from(self.cursor.clone());
            let error = stream.next().await.context("the stream ended")?.err();
            ensure!(
                error.as_ref().map(Error::reason) == expected,
                "VIOLATED old_positions_are_reported: an old cursor gets {error:?} instead of {expected:?}"
            );
            Ok(())
        })
        .await;
        let (early, late) = match path {
            RecoveryPath::Undo => (0..=0, 0..=0),
            // A session can also learn once that its write was lost with a disk.
            RecoveryPath::LostKeyspace => (0..=1, 1..=2),
            _ => (0..=0, 1..=1),
        };
        let early = continue_session(journal, "early", &self.early_session, early).await;
        let late = continue_session(journal, "late", &self.late_session, late).await;
        all_pass([cursor, early, late])
    }
}

/// Returns the token of a session that has made one write.
async fn new_session(journal: &Journal, name: &str) -> Result<Bytes> {
    let session = journal.client().session();
    journal.write_in_session(&session, name).await?;
    Ok(session.token().await)
}

/// Checks that a stored session gets `SESSION_LOST` this often, and then reads its own writes.
async fn continue_session(
    journal: &Journal,
    name: &str,
    token: &Bytes,
    allowed: RangeInclusive<usize>,
) -> Result<()> {
    let session = journal.client().session_from(token.clone())?;
    let errors = Cell::new(0);
    let read = retry(async || {
        let got = session.get(DRAFTS, name).level(Consistency::Session).await;
        let is_lost = got.as_ref().is_err_and(|it| it.reason() == "SESSION_LOST");
        errors.set(errors.get() + usize::from(is_lost));
        Ok(got.map(drop)?)
    });
    let read = read.await;
    read.with_context(|| format!("VIOLATED progress: the {name} session does not continue"))?;
    ensure!(
        allowed.contains(&errors.get()),
        "VIOLATED old_positions_are_reported: the {name} session gets SESSION_LOST {} times instead of {allowed:?}",
        errors.get()
    );
    let key = format!("{name}-again");
    journal.write_in_session(&session, &key).await
}
