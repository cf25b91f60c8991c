//! The `mirror` and `compare` commands, which use the DynamoDB API at both ends. `docs/operate/move-dynamodb-table.md` has the procedure.
//!
//! The *source* table is the truth, and the *target* table follows it. A mirror notes its position in the source's stream, makes one *pass*
//! over both tables, and then follows the stream from that position. If the stream has a *gap*, the mirror starts again with a new pass.
//!
//! A stream record only says that its key may differ. The mirror reads that key consistently at both ends, and writes the difference. This
//! costs a read of the source for each change, but every stream view works, and a repeated or old record cannot set an item back.
//!
//! # Invariants
//!
//! - A pass and the stream are never processed concurrently, and a round of the stream has each key once. So two writes of a key never race.
//! - The state file lists only progress whose writes the target has acknowledged, so the process can be killed at any moment.
//! - A restored source has older items than the target, so it must not be copied. It has a new ID, which is checked at each start, before
//!   each pass, and before the first write after an outage.
//! - A source that has lost its items can keep its ID. So before a pass deletes items, a sample must show that it will delete only few.
//! - Either table can lose writes while no mirror runs, so each start compares a sample. A key that differs then is a *suspect* until the
//!   stream has a record of it. If a suspect still differs when the stream has caught up, the mirror exits: it cannot tell which is right.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `mirror/address.rs` | The URL of a table, and its credentials |
//! | `mirror/api.rs` | Signed requests and their retries |
//! | `mirror/item.rs` | Equality of items and keys |
//! | `mirror/table.rs` | Reading and writing one table |
//! | `mirror/pair.rs` | Finding and removing the differences between two tables |
//! | `mirror/stream.rs` | Reading the stream, and the meaning of "caught up" |
//! | `mirror/state.rs` | The state file |
//! | `mirror/create.rs` | Creating the target |
//! | `mirror/compare.rs` | The `compare` command |

mod address;
mod api;
pub(crate) mod compare;
mod create;
mod item;
mod pair;
mod state;
mod stream;
mod table;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep_until, timeout};

use crate::clock::{format_time, now_ms};
use crate::health::{self, Dependency, Health};
use address::Address;
use api::{Api, NOT_FOUND, is_kind};
use item::Key;
use pair::{CHOOSE_ADVICE, Pair, Side};
use state::{Pass, State, StateFile};
use stream::{Follower, Gap, Position, Status};
use table::Table;

/// The interval between two saves of the state, and so the work that a kill repeats.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// The interval between two lines of progress.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The shortest round, in which every shard is read. AWS Lambda polls a shard at the same rate.
const ROUND_MIN: Duration = Duration::from_millis(250);

/// The interval between two descriptions of the tables and the stream. AWS allows ten `DescribeStream` calls a second.
const CHECK_EVERY: Duration = Duration::from_secs(2);

// The arguments that both commands share.
#[derive(clap::Args)]
struct Tables {
    /// URL of the table to read, such as `https://dynamodb.us-east-1.amazonaws.com/Orders`
    source: Address,
    /// URL of the other table; end a URL with ?env=NAME to read NAME_AWS_ACCESS_KEY_ID and so on
    target: Address,
    /// Read at most this many items a second from the source [default: no limit]
    #[arg(long, value_name = "ITEMS")]
    rate: Option<NonZeroU32>,
    /// Number of parallel segments of a scan
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    segments: u16,
}

impl Tables {
    fn connect(&self) -> anyhow::Result<(Api, Api)> {
        let health = Health::new(&self.source.table);
        let variables = crate::store::variables();
        let source = self
            .source
            .connect(&variables, &health, Dependency::Cluster)?;
        let target = self
            .target
            .connect(&variables, &health, Dependency::Destination)?;
        Ok((source, target))
    }
}

#[derive(clap::Args)]
#[command(
    after_help = "The options --create, --overwrite and --since apply only until the state file exists, so the same command resumes after a kill."
)]
pub(crate) struct Options {
    #[command(flatten)]
    tables: Tables,
    /// File that stores the progress; use the same file for both directions
    #[arg(long, value_name = "FILE")]
    state: PathBuf,
    /// Create the target with the source's keys, indexes and time to live, unless it exists
    #[arg(long)]
    create: bool,
    /// Accept a target that has items, and replace or delete those that differ
    #[arg(long)]
    overwrite: bool,
    /// Skip the copy, because the tables were equal at this time: an export's time in RFC 3339, or `now`
    #[arg(long, value_name = "TIME", value_parser = parse_since, conflicts_with_all = ["create", "overwrite"])]
    since: Option<Since>,
    /// Exit when the target has caught up, and prepare the state file for the opposite direction
    #[arg(long)]
    finish: bool,
    /// How long the stream must have no writes before the target counts as caught up
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = humantime::parse_duration)]
    quiet_for: Duration,
    /// Serve health checks and metrics on this address
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
}

#[derive(Clone, Copy)]
enum Since {
    Now,
    UnixMs(u64),
}

fn parse_since(text: &str) -> Result<Since, String> {
    if text == "now" {
        return Ok(Since::Now);
    }
    let time = chrono::DateTime::parse_from_rfc3339(text)
        .map_err(|_| "expected `now`, or a time such as 2026-03-01T12:00:00Z")?;
    match u64::try_from(time.timestamp_millis()) {
        Ok(ms) if ms <= now_ms() => Ok(Since::UnixMs(ms)),
        _ => Err("the time must be between 1970 and now: check its time zone".to_owned()),
    }
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (source, target) = options.tables.connect()?;
    if let Some(address) = options.metrics_listen {
        health::listen(address, vec![Arc::clone(&source.health)].into()).await?;
    }
    mirror(&options, source, target).await
}

async fn mirror(options: &Options, source: Api, target: Api) -> anyhow::Result<()> {
    let file = StateFile::lock(&options.state)?;
    let saved = file.read()?;
    let source = Table::open(source, options.tables.rate).await?;
    if saved.is_none() {
        source.enabled_stream().await?;
        if options.create {
            create::create(&source, &target).await?;
        }
    }
    let target = match Table::open(target, None).await {
        Err(error) if saved.is_none() && is_kind(&error, NOT_FOUND) => {
            return Err(error.context("the target does not exist: check its URL, or pass --create"));
        }
        outcome => outcome?,
    };
    let pair = Pair::new(source, target).await?;
    // A mirror of a table onto itself could overwrite an application's write with the previous item.
    ensure!(
        !pair.has_one_identity(),
        "the source and the target are the same table, or a table and its restored copy, and nothing was written: check both URLs. \
         For a restored copy, use `compare --repair`, or mirror to a new table"
    );
    if options.finish && pair.source.description.has_eventual_replicas() {
        pair.health().log(
            "warning: the mirror does not see writes that are still in the source's other regions: before you switch, check that \
             all regions have caught up, with `hansa check` or AWS's metric ReplicationLatency",
        );
    }
    let state = match saved {
        Some(state) => {
            state.check_tables(&pair.source.identity(), &pair.target.identity())?;
            state
        }
        None => first_state(options, &pair).await?,
    };
    file.write(&state)?;
    let mirror = Mirror {
        options,
        pair,
        file,
        state: RefCell::new(state),
    };
    let mut reported_at = Instant::now();
    let tick = || {
        if reported_at.elapsed() >= REPORT_EVERY {
            reported_at = Instant::now();
            mirror.report();
        }
        mirror.save()
    };
    while_ticking(SAVE_EVERY, tick, mirror.run()).await
}

/// Awaits `work`, and calls `tick` after each `period` meanwhile.
async fn while_ticking(
    period: Duration,
    mut tick: impl FnMut() -> anyhow::Result<()>,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut work = Box::pin(work);
    loop {
        match timeout(period, work.as_mut()).await {
            Ok(outcome) => return outcome,
            Err(_) => tick()?,
        }
    }
}

async fn first_state(options: &Options, pair: &Pair) -> anyhow::Result<State> {
    let has_items = !pair.is_empty(&pair.target).await?;
    if options.since.is_some() {
        ensure!(
            has_items || pair.is_empty(&pair.source).await?,
            "the target is empty, so it was not equal to the source: import the export first, or omit --since"
        );
    } else if has_items {
        ensure!(
            options.overwrite,
            "the target has items, and nothing was written: check the order of the tables, and then pass --overwrite to replace \
             the items, or --since if they are from an export"
        );
    }
    pair.check_source_has_items().await?;
    let position = match options.since {
        None => None,
        Some(Since::Now) => Some(Position::now(&pair.source).await?),
        Some(Since::UnixMs(ms)) => Some(Position::since(&pair.source, ms).await?),
    };
    let mut state = State::new(&pair.source, &pair.target, position);
    state.is_overwriting = has_items && options.overwrite;
    Ok(state)
}

struct Mirror<'a> {
    options: &'a Options,
    pair: Pair,
    file: StateFile,
    state: RefCell<State>,
}

impl Mirror<'_> {
    fn save(&self) -> anyhow::Result<()> {
        self.file.write(&self.state.borrow())
    }

    fn report(&self) {
        let health = self.pair.health();
        let (gauges, written) = (health.mirror(), health.delivered_total());
        if let Some(pass) = &self.state.borrow().pass {
            health.log(&format!(
                "copying: {} items of the source scanned, of about {}, and {written} written",
                pass.scanned,
                self.pair.source.item_count().max(pass.scanned)
            ));
        } else if !gauges.is_caught_up {
            health.log(&format!(
                "following: {} s behind, {} records read, and {written} items written",
                gauges.lag_seconds(),
                gauges.records
            ));
        }
    }

    async fn run(&self) -> anyhow::Result<()> {
        let health = self.pair.health();
        self.find_suspects().await?;
        loop {
            let position = self.position().await?;
            health.update_mirror(|it| it.position_ms = position.read_ms);
            self.copy().await?;
            let gap = match self.follow(position).await {
                Ok(()) => return self.finish().await,
                Err(error) => error.downcast::<Gap>()?,
            };
            health.log(&format!(
                "{gap}, so changes may be missing: repairing the target with a scan of both tables"
            ));
            health.update_mirror(|it| (it.gaps, it.is_caught_up) = (it.gaps + 1, false));
            self.state.borrow_mut().position = None;
        }
    }

    /// Compares the keys that were written last, and the first keys of each table, before this process writes any.
    async fn find_suspects(&self) -> anyhow::Result<()> {
        if self.state.borrow().position.is_none() {
            return Ok(());
        }
        let mut keys = self.state.borrow().recent.clone();
        for table in [&self.pair.source, &self.pair.target] {
            for key in table.sample().await? {
                if keys.iter().all(|it| it.id != key.id) {
                    keys.push(key);
                }
            }
        }
        for key in self.pair.unequal(&keys).await? {
            self.state.borrow_mut().suspects.insert(key.id.clone(), key);
        }
        Ok(())
    }

    /// Fails if a suspect still differs. The stream must have caught up.
    async fn check_suspects(&self) -> anyhow::Result<()> {
        let keys: Vec<Key> = self.state.borrow().suspects.values().cloned().collect();
        if let Some(key) = self.pair.unequal(&keys).await?.first() {
            bail!(
                "the item {} differs without a record in the stream, so one table may have lost data, and nothing more is written: \
                 {CHOOSE_ADVICE}",
                key.text
            );
        }
        self.state.borrow_mut().suspects.clear();
        Ok(())
    }

    /// Returns the saved position. If there is none, starts at the end of the stream, and schedules a pass for all earlier writes.
    async fn position(&self) -> anyhow::Result<Position> {
        let saved = self.state.borrow().position.clone();
        if let Some(position) = saved {
            return Ok(position);
        }
        let position = Position::now(&self.pair.source).await?;
        self.state.borrow_mut().position = Some(position.clone());
        self.state.borrow_mut().pass = Some(Pass::new(self.options.tables.segments));
        self.save()?;
        Ok(position)
    }

    /// Completes the pass, if one is scheduled.
    async fn copy(&self) -> anyhow::Result<()> {
        let Some(count) = self.state.borrow().pass.as_ref().map(Pass::segments) else {
            return Ok(());
        };
        // Only the scan of the target finds items to delete.
        if !self.with_pass(|it| it.has_scanned(Side::Target))? {
            self.pair.check_source_has_items().await?;
            if !self.state.borrow().is_overwriting {
                self.pair.check_few_deletes().await?;
            }
        }
        let health = self.pair.health();
        health.log("copying the table");
        health.update_mirror(|it| it.is_copying = true);
        for side in Side::SCAN_ORDER {
            try_join_all((0..count).map(|number| self.copy_segment(side, number, count))).await?;
            // Without this save, a restart could check the items that the pass has copied.
            self.save()?;
        }
        health.update_mirror(|it| it.is_copying = false);
        self.state.borrow_mut().pass = None;
        self.state.borrow_mut().is_overwriting = false;
        self.save()
    }

    async fn copy_segment(&self, side: Side, number: usize, count: usize) -> anyhow::Result<()> {
        let mut segment = self.with_pass(|it| it.segment(side, number).clone())?;
        while !segment.is_done {
            let page = self.pair.scan(side, number, count, &mut segment).await?;
            self.pair.apply(&page.differences).await?;
            let keys = page.differences.iter().map(|it| it.key.clone()).collect();
            self.state.borrow_mut().note_equal(keys);
            self.with_pass(|it| {
                it.segment(side, number).clone_from(&segment);
                it.scanned += if side == Side::Source {
                    page.scanned
                } else {
                    0
                };
            })?;
        }
        Ok(())
    }

    fn with_pass<T>(&self, action: impl FnOnce(&mut Pass) -> T) -> anyhow::Result<T> {
        let mut state = self.state.borrow_mut();
        let pass = state.pass.as_mut().context("no copy is in progress")?;
        Ok(action(pass))
    }

    /// Follows the stream. Returns only with an error, or when the mirror should finish.
    async fn follow(&self, position: Position) -> anyhow::Result<()> {
        let (options, health) = (self.options, self.pair.health());
        health.log("following the stream");
        if self
            .pair
            .target
            .describe()
            .await?
            .enabled_stream()
            .is_none()
        {
            health.log("the target has no stream: enable it before --finish to keep the way back");
        }
        let mut follower = Follower::new(&self.pair.source, position, options.quiet_for);
        let mut check_at = Instant::now();
        loop {
            let began = Instant::now();
            let is_checked = began >= check_at;
            if is_checked {
                // Both descriptions fail if the table was deleted and created again.
                self.pair.target.describe().await?;
                follower.list_shards().await?;
                check_at = Instant::now() + CHECK_EVERY;
            }
            let status = follower.status();
            let is_caught_up = status != Status::Behind;
            if is_caught_up {
                self.check_suspects().await?;
            }
            if is_caught_up && !health.mirror().is_caught_up {
                health.log(&format!(
                    "caught up: {}",
                    if status == Status::Ended {
                        "the stream has ended, and all its records are applied".to_owned()
                    } else {
                        let period = humantime::format_duration(options.quiet_for);
                        format!("the stream has had no writes for {period}")
                    }
                ));
            }
            health.update_mirror(|it| it.is_caught_up = is_caught_up);
            if is_checked && is_caught_up && options.finish {
                return Ok(());
            } else if status == Status::Ended && !options.finish {
                bail!(
                    "the source's stream is disabled: pass --finish if writes had stopped before, or enable the stream and run \
                     the command again"
                );
            }
            let keys = follower.read().await?;
            self.pair.reconcile(&keys).await?;
            self.state.borrow_mut().note_equal(keys);
            health.update_mirror(|it| it.position_ms = follower.position.read_ms);
            self.state.borrow_mut().position = Some(follower.position.clone());
            sleep_until(began + ROUND_MIN).await;
        }
    }

    /// Hands the state file to the opposite direction. A restart of this direction then fails, instead of overwriting the new writes.
    async fn finish(&self) -> anyhow::Result<()> {
        let Pair { source, target, .. } = &self.pair;
        let (time, mut position) = (format_time(now_ms()), None);
        let mut way_back = "enable the target's stream, and exchange the tables in this command, which then scans both";
        if target.describe().await?.enabled_stream().is_some() {
            position = Some(Position::now(target).await?);
            way_back = "exchange the tables in this command, and omit --finish";
        }
        self.state.replace(State::new(target, source, position));
        self.save()?;
        self.pair.health().log(&format!(
            "finished at {time}: the application can use the target. To keep the way back, {way_back}"
        ));
        Ok(())
    }
}
