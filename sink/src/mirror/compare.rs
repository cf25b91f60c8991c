//! The `compare` command. A key that differs during the scan is only a *suspect*, because a mirror may be about to write it.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::api::Api;
use super::item::{Item, Key, canonical};
use super::pair::{Pair, Side};
use super::table::{GET_KEYS_MAX, Segment, Table};
use super::{REPORT_EVERY, Tables, while_ticking};
use crate::lock::lock;

/// The exit code for tables that differ, as for a damaged backup.
const DIFFERENT: u8 = 2;

/// The suspects that a segment collects before it rechecks them. This bounds the memory, and lets many keys share one wait.
const SUSPECTS_MAX: usize = 5000;

/// The number of pauses within `--recheck-for`.
const RECHECKS: u32 = 5;

/// How often a key is repaired. A repair can overwrite a newer write of a mirror, so it is repeated until the key is found equal.
const REPAIRS_MAX: usize = 5;

/// The most differences that are repaired without `--overwrite`. They must also be at most 1% of the target's items.
const SMALL_REPAIR_KEYS_MAX: u64 = 1000;

#[derive(clap::Args)]
#[command(
    after_help = "Each line of the output has a key, after the word `missing`, `extra`, `different` or `changing`. A key is `changing` if it changed in both tables during the recheck, and does not count as a difference."
)]
pub(crate) struct Options {
    #[command(flatten)]
    tables: Tables,
    /// Put and delete items in the target to remove the differences
    #[arg(long)]
    repair: bool,
    /// Repair even if more than 1% of the target's items, or more than 1,000 items, differ
    #[arg(long, requires = "repair")]
    overwrite: bool,
    /// How long a key must differ before it is reported; use more than the lag of a running mirror
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    recheck_for: Duration,
}

pub(crate) async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let (source, target) = options.tables.connect()?;
    let output = Mutex::new(std::io::stdout());
    Ok(match compare(&options, source, target, &output).await? {
        0 => ExitCode::SUCCESS,
        _ => DIFFERENT.into(),
    })
}

/// Returns the number of differences that remain.
pub(super) async fn compare(
    options: &Options,
    source: Api,
    target: Api,
    output: &Mutex<impl Write>,
) -> anyhow::Result<u64> {
    let source = Table::open(source, options.tables.rate).await?;
    let pair = Pair::new(source, Table::open(target, None).await?).await?;
    if pair.has_one_identity() {
        note!(
            "warning: both tables are {}: unless one is a restored copy, this compares a table with itself",
            pair.source.identity()
        );
    }
    if options.repair {
        pair.check_source_has_items().await?;
    }
    let comparison = Comparison {
        options,
        pair,
        output,
        scanned: Default::default(),
        different: Cell::new(0),
        changing: Cell::new(0),
        repaired: Cell::new(0),
        held: RefCell::default(),
    };
    let tick = || {
        note!("comparing: {}", comparison.summary());
        Ok(())
    };
    while_ticking(REPORT_EVERY, tick, comparison.run()).await?;
    note!("compared: {}", comparison.summary());
    Ok(comparison.different.get() - comparison.repaired.get())
}

struct Suspect {
    key: Key,
    /// The digests of the item in the source and in the target. `None` is an item that is absent or has expired.
    digests: [Option<u64>; 2],
    has_changed: [bool; 2],
}

struct Comparison<'a, W> {
    options: &'a Options,
    pair: Pair,
    output: &'a Mutex<W>,
    /// The items of the source and of the target.
    scanned: [Cell<u64>; 2],
    different: Cell<u64>,
    changing: Cell<u64>,
    repaired: Cell<u64>,
    /// The keys whose repair waits until the scans have shown that it is small.
    held: RefCell<Vec<Key>>,
}

fn add(counter: &Cell<u64>, count: u64) {
    counter.set(counter.get() + count);
}

impl<W: Write> Comparison<'_, W> {
    fn summary(&self) -> String {
        format!(
            "{} items in the source and {} in the target; {} differ, {} were repaired, and {} kept changing",
            self.scanned[0].get(),
            self.scanned[1].get(),
            self.different.get(),
            self.repaired.get(),
            self.changing.get()
        )
    }

    async fn run(&self) -> anyhow::Result<()> {
        let count = usize::from(self.options.tables.segments);
        for side in Side::SCAN_ORDER {
            try_join_all((0..count).map(|number| self.compare_segment(side, number, count)))
                .await?;
        }
        if self.options.repair && !self.options.overwrite {
            let (different, items) = (self.different.get(), self.scanned[1].get());
            ensure!(
                different <= SMALL_REPAIR_KEYS_MAX.min(items / 100),
                "the repair would put or delete the {different} listed items in {}/{}, which has {items} items, and nothing was \
                 written: check the order of the tables, and then add --overwrite",
                self.options.tables.target.url,
                self.options.tables.target.table
            );
            self.repair(self.held.take()).await?;
        }
        Ok(())
    }

    async fn compare_segment(&self, side: Side, number: usize, count: usize) -> anyhow::Result<()> {
        let (mut segment, mut keys) = (Segment::default(), Vec::new());
        while !segment.is_done {
            let page = self.pair.scan(side, number, count, &mut segment).await?;
            add(
                &self.scanned[usize::from(side == Side::Target)],
                page.scanned,
            );
            keys.extend(page.differences.into_iter().map(|it| it.key));
            if segment.is_done || keys.len() >= SUSPECTS_MAX {
                let suspects = self.recheck(std::mem::take(&mut keys)).await?;
                self.report(suspects).await?;
            }
        }
        Ok(())
    }

    fn digest(&self, item: Option<&Item>) -> Option<u64> {
        let item = item.filter(|it| self.pair.is_live(it))?;
        Some(xxh3_64(canonical(item).as_bytes()))
    }

    /// Returns the keys that differ at every look during the recheck.
    async fn recheck(&self, mut keys: Vec<Key>) -> anyhow::Result<Vec<Suspect>> {
        let (began, period) = (Instant::now(), self.options.recheck_for);
        let mut suspects: HashMap<String, Suspect> = HashMap::new();
        loop {
            let is_last = began.elapsed() >= period;
            let earlier = std::mem::take(&mut suspects);
            for batch in keys.chunks(GET_KEYS_MAX) {
                for found in self.pair.differences(batch).await? {
                    let digests =
                        [found.source.as_ref(), found.target.as_ref()].map(|it| self.digest(it));
                    let has_changed = earlier.get(&found.key.id).map_or([false; 2], |it| {
                        [0, 1].map(|at: usize| it.has_changed[at] || it.digests[at] != digests[at])
                    });
                    if digests != [None; 2] {
                        let suspect = Suspect {
                            key: found.key,
                            digests,
                            has_changed,
                        };
                        suspects.insert(suspect.key.id.clone(), suspect);
                    }
                }
            }
            if is_last || suspects.is_empty() {
                return Ok(suspects.into_values().collect());
            }
            keys.retain(|it| suspects.contains_key(&it.id));
            sleep(period / RECHECKS).await;
        }
    }

    /// Prints the keys, and repairs them or holds them for a repair.
    async fn report(&self, suspects: Vec<Suspect>) -> anyhow::Result<()> {
        let mut keys = Vec::new();
        for suspect in suspects {
            let is_changing = suspect.has_changed == [true; 2];
            let word = match suspect.digests {
                _ if is_changing => "changing",
                [_, None] => "missing",
                [None, _] => "extra",
                _ => "different",
            };
            writeln!(lock(self.output), "{word} {}", suspect.key.text)?;
            if is_changing {
                add(&self.changing, 1);
            } else {
                keys.push(suspect.key);
            }
        }
        add(&self.different, keys.len() as u64);
        if self.options.overwrite {
            self.repair(keys).await?;
        } else if self.different.get() <= SMALL_REPAIR_KEYS_MAX {
            self.held.borrow_mut().extend(keys);
        }
        Ok(())
    }

    async fn repair(&self, mut keys: Vec<Key>) -> anyhow::Result<()> {
        let count = keys.len();
        for _ in 0..REPAIRS_MAX {
            keys = self.pair.reconcile(&keys).await?;
        }
        add(&self.repaired, (count - keys.len()) as u64);
        Ok(())
    }
}
