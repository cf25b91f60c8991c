//! Runs the clients of all regions during a step, and writes the items.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Error, Key};
use hansa_consistency::availability::Feature;
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::random::Random;

use super::checks::Claim;
use super::plan::{BY_COLOR, ITEMS};
use super::ranges::FirstRead;
use crate::features::REGIONS;
use crate::features::cli::retry;
use crate::features::clients::is_expected;
use crate::features::runner::{Activity, Control};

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
    layout: Layout,
    pub(super) claims: RefCell<Vec<Claim>>,
}

impl Load {
    pub(super) fn new(layout: Layout, direct: Vec<Client>, apps: Vec<Client>, seed: u64) -> Load {
        Load {
            direct,
            apps,
            random: RefCell::new(Random::new(seed)),
            serial: Cell::default(),
            layout,
            claims: RefCell::default(),
        }
    }

    pub(super) fn set_clients(&mut self, direct: Vec<Client>, apps: Vec<Client>) {
        (self.direct, self.apps) = (direct, apps);
    }

    /// Runs the clients of a step. Returns the numbers of their successful requests.
    pub(super) async fn run(&self, control: &Control) -> Result<String> {
        let counter = |name, feature| Counter {
            activity: control.paced_activity(name, feature),
            count: Cell::default(),
        };
        let step = &StepLoad {
            control,
            items: counter("the writes of items", Feature::EventualWrite),
            ranges: counter("the strong range checks", Feature::Strong),
            users: counter("the races for unique names", Feature::UniqueWrite),
            snapshots: counter("the snapshots of users", Feature::Transaction),
            not_unique: Cell::default(),
        };
        let regions = (0..REGIONS).map(async |region| {
            let writers = try_join_all(LEVELS.map(|it| self.keep_writing(step, region, it)));
            let readers =
                try_join_all(FirstRead::ALL.map(|it| self.keep_reading(step, region, it)));
            let all = tokio::try_join!(writers, readers, self.keep_racing(step, region));
            all.with_context(|| format!("a client in region {region}"))
        });
        tokio::try_join!(try_join_all(regions), self.keep_claiming(control))?;
        let [items, ranges, users, snapshots] =
            [&step.items, &step.ranges, &step.users, &step.snapshots].map(|it| it.count.get());
        let not_unique = step.not_unique.get();
        Ok(format!(
            "{items:>3} items {ranges:>3} ranges {users:>3} users {not_unique:>3} not unique {snapshots:>3} snapshots"
        ))
    }

    /// Returns a client of the region's first node, which is never removed. The client does not fail over.
    pub(super) fn local_client(&self, region: usize) -> &Client {
        &self.direct[self.layout.nodes_of(region).start]
    }

    /// Returns one of the region's clients that fail over.
    pub(super) fn app_client(&self, region: usize) -> &Client {
        self.pick(&Vec::from_iter(&self.apps[self.layout.nodes_of(region)]))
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

    /// Writes the rows on which the index is created.
    pub(super) async fn put_all_items(&self) -> Result<()> {
        let puts = (0..ITEM_COUNT).map(|number| {
            let client = self.local_client(number as usize % REGIONS);
            persist(async move || Ok(client.put(ITEMS, item_key(number), self.item()).await?))
        });
        try_join_all(puts).await.map(drop)
    }

    /// Puts and deletes items. The client stays in its region, so a region that is cut off diverges from the others.
    async fn keep_writing(
        &self,
        step: &StepLoad<'_>,
        region: usize,
        level: Consistency,
    ) -> Result<()> {
        let client = self.local_client(region);
        let session = client.session();
        while step.control.pause(WRITE_PAUSE_MAX_MS).await {
            let key = item_key(self.below(ITEM_COUNT));
            let write = match (level == Consistency::Session, self.below(6) == 0) {
                (true, true) => session.delete(ITEMS, key),
                (true, false) => session.put(ITEMS, key, self.item()),
                (false, true) => client.delete(ITEMS, key),
                (false, false) => client.put(ITEMS, key, self.item()),
            };
            let written = tolerate(write.level(level).await.map_err(Into::into))?;
            step.items.add(written.is_some());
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

/// The state of the clients during one step.
pub(super) struct StepLoad<'a> {
    pub(super) control: &'a Control,
    items: Counter,
    pub(super) ranges: Counter,
    pub(super) users: Counter,
    pub(super) snapshots: Counter,
    /// The number of the racers' writes that failed with `NOT_UNIQUE`.
    pub(super) not_unique: Cell<usize>,
}

/// Counts the successful requests of one kind.
pub(super) struct Counter {
    activity: Rc<Activity>,
    count: Cell<usize>,
}

impl Counter {
    pub(super) fn add(&self, has_succeeded: bool) {
        if has_succeeded {
            self.activity.succeed();
            self.count.update(|it| it + 1);
        }
    }
}
