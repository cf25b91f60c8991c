//! Runs the clients of all regions during a step, and writes the items. The clients are futures of the step's own task, so a violation
//! ends the step at once.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Error, Key};
use hansa_jepsen_check::random::Random;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::checks::Claim;
use super::plan::{BY_COLOR, ITEMS};
use super::ranges::FirstRead;
use crate::features::cli::retry;
use crate::features::clients::is_expected;
use crate::features::faults::FAULT_TIME;
use crate::features::plan::LAYOUT;

pub(super) const NOT_UNIQUE: &str = "NOT_UNIQUE";

/// The number of items. It is small, so that regions often write the same item concurrently.
const ITEM_COUNT: u64 = 48;

/// The longest pause between two writes of one of the nine writers.
const WRITE_PAUSE_MAX_MS: u64 = 600;

/// The levels of the writers in each region.
const LEVELS: [Consistency; 3] = [
    Consistency::Eventual,
    Consistency::Session,
    Consistency::Strong,
];

/// The values of items. The capitalized words are replaced. The first value is the usual form, and the last six are not indexed.
const FORMS: [&str; 10] = [
    r#"{"color":"COLOR","rank":RANK,"n":SERIAL}"#,
    r#"{"color":"COLOR","rank":"RANK","n":SERIAL}"#,
    r#"{"color":"r\u0065d","rank":RANK.5,"n":SERIAL}"#,
    r#"{"color":"blue","rank":RANK,"n":SERIAL,"color":"COLOR"}"#,
    r#"{"color":"COLOR","rank":RANK,"n":SERIAL"#,
    r#"{"color":"COLOR","rank":RANK,"n":SERIAL}}"#,
    r#"{"color":["COLOR"],"rank":RANK,"n":SERIAL}"#,
    r#"{"color":"COLOR","rank":"high","n":SERIAL}"#,
    r#"{"color":"COLOR","n":SERIAL}"#,
    "",
];

/// The clients, and the state that they keep between steps.
pub(super) struct Load {
    /// For each node, a client that contacts only that node, as `root`.
    direct: Vec<Client>,
    /// For each node, a client that fails over to the other regions.
    apps: Vec<Client>,
    random: RefCell<Random>,
    serial: Cell<u64>,
    stops: watch::Sender<bool>,
    pub(super) counts: RefCell<Counts>,
    pub(super) claims: RefCell<Vec<Claim>>,
}

impl Load {
    pub(super) fn new(direct: Vec<Client>, apps: Vec<Client>, seed: u64) -> Load {
        Load {
            direct,
            apps,
            random: RefCell::new(Random::new(seed)),
            serial: Cell::default(),
            stops: watch::Sender::new(false),
            counts: RefCell::default(),
            claims: RefCell::default(),
        }
    }

    /// Runs the clients from before a step until after it. Returns when their last calls have ended.
    pub(super) async fn during(&self, step: impl Future<Output = Result<()>>) -> Result<()> {
        self.stops.send_replace(false);
        let stepped = async {
            let before = self.await_progress(Duration::ZERO).await;
            before.context("before the step")?;
            step.await?;
            let after = self.await_progress(Duration::ZERO).await;
            self.stops.send_replace(true);
            after.context("after the step")
        };
        let regions = (0..LAYOUT.regions).map(async |region| {
            let writers = try_join_all(LEVELS.map(|it| self.keep_writing(region, it)));
            let readers = try_join_all(FirstRead::ALL.map(|it| self.keep_reading(region, it)));
            let all = tokio::try_join!(writers, readers, self.keep_racing(region));
            all.with_context(|| format!("a client in region {region}"))
        });
        tokio::try_join!(stepped, try_join_all(regions), self.keep_claiming()).map(drop)
    }

    /// Waits for the shortest time of a fault, and until requests of every kind have succeeded during the fault.
    pub(super) async fn hold_fault(&self) -> Result<()> {
        let held = self.await_progress(FAULT_TIME).await;
        held.context("during the fault")
    }

    async fn await_progress(&self, at_least: Duration) -> Result<()> {
        let before = *self.counts.borrow();
        sleep(at_least).await;
        retry(async || {
            let now = *self.counts.borrow();
            ensure!(
                now.has_advanced(&before),
                "VIOLATED requests_continue: the counts went from {before} to {now}"
            );
            Ok(())
        })
        .await
    }

    /// Returns the counts since the previous call.
    pub(super) fn take_counts(&self) -> Counts {
        self.counts.take()
    }

    pub(super) fn into_claims(self) -> Vec<Claim> {
        self.claims.into_inner()
    }

    /// Returns a client of the region's first node, which is never removed. The client does not fail over.
    pub(super) fn local_client(&self, region: usize) -> &Client {
        &self.direct[LAYOUT.nodes_of(region).start]
    }

    /// Returns one of the region's clients that fail over.
    pub(super) fn app_client(&self, region: usize) -> &Client {
        self.pick(&Vec::from_iter(&self.apps[LAYOUT.nodes_of(region)]))
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    pub(super) fn pick<T: Copy>(&self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// Returns a number that the run has not used yet.
    pub(super) fn next_serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    /// Waits for a random time. Returns false as soon as the clients must stop.
    pub(super) async fn pause(&self, max_ms: u64) -> bool {
        let time = Duration::from_millis(self.below(max_ms));
        let mut stops = self.stops.subscribe();
        timeout(time, stops.wait_for(|it| *it)).await.is_err()
    }

    /// Writes the rows on which the index is created.
    pub(super) async fn put_all_items(&self) -> Result<()> {
        let puts = (0..ITEM_COUNT).map(|number| {
            let client = self.local_client(number as usize % LAYOUT.regions);
            persist(async move || Ok(client.put(ITEMS, item_key(number), self.item()).await?))
        });
        try_join_all(puts).await.map(drop)
    }

    /// Puts and deletes items. The client stays in its region, so a region that is cut off diverges from the others.
    async fn keep_writing(&self, region: usize, level: Consistency) -> Result<()> {
        let client = self.local_client(region);
        let session = client.session();
        while self.pause(WRITE_PAUSE_MAX_MS).await {
            let key = item_key(self.below(ITEM_COUNT));
            let write = match (level == Consistency::Session, self.below(6) == 0) {
                (true, true) => session.delete(ITEMS, key),
                (true, false) => session.put(ITEMS, key, self.item()),
                (false, true) => client.delete(ITEMS, key),
                (false, false) => client.put(ITEMS, key, self.item()),
            };
            let written = tolerate(write.level(level).await.map_err(Into::into))?;
            self.counts.borrow_mut().items += usize::from(written.is_some());
        }
        Ok(())
    }

    /// Returns a random value for an item. There are few ranks, so pages often end between rows with equal ranks.
    fn item(&self) -> Bytes {
        let form = match self.below(5) {
            0..3 => FORMS[0],
            _ => self.pick(&FORMS),
        };
        let rank = self.below(6) as i64 - 2;
        let text = form
            .replace("COLOR", self.pick(BY_COLOR.values))
            .replace("RANK", &rank.to_string())
            .replace("SERIAL", &self.next_serial().to_string());
        // The byte 0xff is not valid UTF-8.
        let prefix: &[u8] = if self.below(30) == 0 { b"\xff" } else { b"" };
        [prefix, text.as_bytes()].concat().into()
    }
}

/// Two items share each partition key.
fn item_key(number: u64) -> Key {
    (
        format!("item-{}", number / 2),
        ["", "b"][number as usize % 2],
    )
        .into()
}

/// Returns `None` for an error that a fault, a conflict or a new index can explain.
pub(super) fn tolerate<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if is_tolerated(&error) => Ok(None),
        Err(error) if error.is::<Error>() => Err(error.context("VIOLATED replies_are_expected")),
        Err(error) => Err(error),
    }
}

/// Repeats an attempt while it fails with an error that [`tolerate`] accepts.
pub(super) async fn persist<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    retry(async || match attempt().await {
        Err(error) if is_tolerated(&error) => Err(error),
        last => Ok(last),
    })
    .await?
}

fn is_tolerated(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|it: &Error| {
        is_expected(it) || matches!(it.reason(), NOT_UNIQUE | "UNKNOWN_INDEX" | "SESSION_LOST")
    })
}

/// The numbers of successful requests by kind, and of the racers' writes that failed with `NOT_UNIQUE`.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    items: usize,
    pub(super) ranges: usize,
    pub(super) users: usize,
    pub(super) not_unique: usize,
    pub(super) snapshots: usize,
}

impl Counts {
    fn has_advanced(&self, before: &Counts) -> bool {
        self.items > before.items
            && self.ranges > before.ranges
            && self.users > before.users
            && self.snapshots > before.snapshots
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>3} items {:>3} ranges {:>3} users {:>3} not unique {:>3} snapshots",
            self.items, self.ranges, self.users, self.not_unique, self.snapshots
        )
    }
}
