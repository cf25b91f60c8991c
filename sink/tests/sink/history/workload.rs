//! One writer for each region. Together they write every value type, and record their writes for the model.
//!
//! | Partition keys | Writers | Operations |
//! | --- | --- | --- |
//! | `REGION/N` | One region, in a session | Overwrites and removals, at levels `session` and `strong` |
//! | `all/N` | All regions at once | Operations that commute, mostly at level `eventual` |
//! | `turns/N` | All regions, one after the other | Overwrites at level `strong` |

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use hansa_client::Consistency::{Eventual, Session, Strong};
use hansa_client::{Applied, Atomic, Call, Client, Field, Written};

use super::model::{Content, Edit, RowName, Write};

/// The pause after each write, which leaves the CPU to the backup.
const PAUSE: Duration = Duration::from_millis(20);

/// The number of rounds after which the writers move to new shared keys, which bounds the number of possible states.
const ROUNDS_PER_KEY: u64 = 3;

/// The state that the writers share with each other and with the test.
#[derive(Default)]
pub(super) struct Recorder {
    pub(super) history: Mutex<Vec<Write>>,
    /// The latest reading of any node's clock.
    clock_ms: AtomicU64,
    is_stopped: AtomicBool,
    /// The number of the current key that the regions write in turns. Its lock is the turn.
    turns: tokio::sync::Mutex<u64>,
}

impl Recorder {
    pub(super) fn clock_ms(&self) -> u64 {
        self.clock_ms.load(Ordering::Relaxed)
    }

    /// Adds a write whose outcome is unknown, and returns its index.
    fn record(&self, write: Write) -> usize {
        let mut history = self.history.lock().unwrap();
        history.push(write);
        history.len() - 1
    }

    fn settle(&self, index: usize, outcome: Result<(), Applied>, clock_ms: u64) {
        let mut history = self.history.lock().unwrap();
        history[index].latest_ms = outcome.is_ok().then_some(clock_ms);
        if outcome == Err(Applied::No) {
            history[index].edits.clear();
        }
    }

    /// A copy of the history.
    pub(super) fn writes(&self) -> Vec<Write> {
        self.history.lock().unwrap().clone()
    }

    /// Makes the writers finish their rounds and return.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

struct Writer {
    region: &'static str,
    /// Has a single endpoint, so that all requests pass through one clock.
    client: Client,
    session: hansa_client::Session,
    recorder: Arc<Recorder>,
    /// The latest reading of that clock.
    clock_ms: u64,
    /// The number in the region's own key. It advances after an error.
    generation: u64,
}

/// Writes until the recorder is stopped. `is_home` says whether the region may write the encrypted keyspace.
pub(super) async fn write(
    region: &'static str,
    is_home: bool,
    client: Client,
    recorder: Arc<Recorder>,
) {
    let mut writer = Writer {
        region,
        session: client.session(),
        client,
        recorder,
        clock_ms: 0,
        generation: 0,
    };
    writer.read_clock().await;
    let mut round = 0;
    while !writer.recorder.is_stopped.load(Ordering::Relaxed) {
        writer.write_own_keys(round, is_home).await;
        writer.write_shared_keys(round).await;
        writer.take_turn(round).await;
        round += 1;
    }
}

fn row(sort: &str, field: &str, element: &str) -> RowName {
    RowName {
        sort: sort.to_owned(),
        field: field.to_owned(),
        element: element.to_owned(),
    }
}

fn sorted(sort: &str) -> RowName {
    row(sort, "", "")
}

fn set_text(value: &str) -> Edit {
    Edit::Set(Content::Text(value.to_owned()))
}

impl Writer {
    /// Reads the node's clock, as soon as the node is up.
    async fn read_clock(&mut self) {
        let etag = loop {
            match self
                .client
                .put("clocks", self.region, "")
                .level(Eventual)
                .await
            {
                Ok(written) => break written.etag.0,
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        // A register's etag has a version of 4 bytes, and then the timestamp, whose upper 48 bits are the Unix time.
        self.clock_ms = u64::from_be_bytes(*etag[4..].first_chunk().unwrap()) >> 16;
        let wall_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        assert!(
            wall_ms.abs_diff(self.clock_ms) < 3_600_000,
            "the layout of etags has changed"
        );
        self.recorder
            .clock_ms
            .fetch_max(self.clock_ms, Ordering::Relaxed);
    }

    /// Sends a write and records it. Returns its outcome.
    async fn send(
        &mut self,
        keyspace: &'static str,
        key: &str,
        call: Call<Written>,
        edits: Vec<(RowName, Edit)>,
    ) -> Result<(), Applied> {
        // The write is recorded first, because its node may stay down.
        let index = self.recorder.record(Write {
            region: self.region,
            keyspace,
            key: key.to_owned(),
            edits,
            earliest_ms: self.clock_ms,
            latest_ms: None,
        });
        let outcome = call.await.map(drop).map_err(|it| it.applied());
        self.read_clock().await;
        self.recorder.settle(index, outcome, self.clock_ms);
        tokio::time::sleep(PAUSE).await;
        outcome
    }

    /// Sends the write that `build` makes for the region's own key.
    async fn send_own(
        &mut self,
        keyspace: &'static str,
        edits: Vec<(RowName, Edit)>,
        build: impl FnOnce(&hansa_client::Session, &'static str, &str) -> Call<Written>,
    ) {
        let key = self.own_key();
        let call = build(&self.session, keyspace, &key);
        if self.send(keyspace, &key, call, edits).await.is_err() {
            // The write may still be applied, or the session may be waiting for a region that is down.
            (self.generation, self.session) = (self.generation + 1, self.client.session());
        }
    }

    fn own_key(&self) -> String {
        format!("{}/{}", self.region, self.generation)
    }

    async fn write_own_keys(&mut self, round: u64, is_home: bool) {
        let value = format!("{} {round}", self.region);
        let level = if round % 3 == 1 { Strong } else { Session };
        // Each round fills one of three slots, and empties the slot that was filled two rounds earlier.
        let (filled, emptied) = ((round % 3).to_string(), ((round + 1) % 3).to_string());
        let (filled, emptied) = (filled.as_str(), emptied.as_str());
        let amount = round as i64 + 1;

        for keyspace in ["registers"]
            .into_iter()
            .chain(is_home.then_some("patients"))
        {
            let edits = vec![(sorted(filled), set_text(&value))];
            self.send_own(keyspace, edits, |it, keyspace, key| {
                it.put(keyspace, (key, filled), value.clone()).level(level)
            })
            .await;
            let edits = vec![(sorted(emptied), Edit::Remove)];
            self.send_own(keyspace, edits, |it, keyspace, key| {
                it.delete(keyspace, (key, emptied)).level(level)
            })
            .await;
        }
        let edits = vec![(
            sorted("lease"),
            Edit::Set(Content::ExpiringText(value.clone())),
        )];
        self.send_own("registers", edits, |it, keyspace, key| {
            it.put(keyspace, (key, "lease"), value.clone())
                .ttl(Duration::from_secs(86_400))
        })
        .await;

        let edits = vec![
            (sorted(filled), Edit::Increment(amount)),
            (sorted("sum"), Edit::Increment(amount)),
        ];
        self.send_own("counters", edits, |it, keyspace, key| {
            it.atomic(
                keyspace,
                Atomic::of(key)
                    .increment(filled, amount)
                    .increment("sum", amount),
            )
        })
        .await;
        let edits = vec![(sorted(emptied), Edit::Remove)];
        self.send_own("counters", edits, |it, keyspace, key| {
            it.delete(keyspace, (key, emptied)).level(level)
        })
        .await;

        let edits = vec![(row("", "", filled), Edit::Set(Content::Member))];
        self.send_own("sets", edits, |it, keyspace, key| {
            it.add(keyspace, key, filled.to_owned()).level(level)
        })
        .await;
        let edits = vec![(row("", "", emptied), Edit::Remove)];
        self.send_own("sets", edits, |it, keyspace, key| {
            it.remove(keyspace, key, emptied.to_owned())
        })
        .await;

        let edits = vec![(row("", "town", ""), set_text(&value))];
        self.send_own("maps", edits, |it, keyspace, key| {
            it.put(keyspace, key, value.clone())
                .field(Field::Register("town".into()))
        })
        .await;
        let is_on = round.is_multiple_of(2);
        let flag = if is_on {
            Edit::Set(Content::Member)
        } else {
            Edit::Remove
        };
        self.send_own(
            "maps",
            vec![(row("", "flag", ""), flag)],
            |it, keyspace, key| {
                it.turn(keyspace, key, is_on)
                    .field(Field::Flag("flag".into()))
            },
        )
        .await;

        // The session has seen all values of its own key, so the context replaces all of them.
        let read = self.session.get("multis", self.own_key()).await;
        if let Ok(read) = read {
            let siblings = Content::Siblings(BTreeSet::from([value.clone()]));
            self.send_own(
                "multis",
                vec![(sorted(""), Edit::Set(siblings))],
                |it, keyspace, key| {
                    it.put(keyspace, key, value.clone())
                        .context(read.found.etag)
                },
            )
            .await;
        }

        let edits = vec![
            (sorted(filled), set_text(&value)),
            (sorted(emptied), Edit::Remove),
        ];
        self.send_own("bundles", edits, |it, keyspace, key| {
            it.atomic(
                keyspace,
                Atomic::of(key).put(filled, value.clone()).delete(emptied),
            )
            .level(Strong)
        })
        .await;
    }

    async fn write_shared_keys(&mut self, round: u64) {
        let (client, value) = (self.client.clone(), format!("{} {round}", self.region));
        let key = format!("all/{}", round / ROUNDS_PER_KEY);
        let key = key.as_str();
        let amount = 100 + round as i64;
        let level = if round % 3 == 2 { Strong } else { Eventual };
        // No two of these items fall into the same bucket of a sketch, so every estimate is exact.
        let item = format!("{} {}", self.region, round % ROUNDS_PER_KEY);
        let (visits, tags) = (Field::Counter("visits".into()), Field::Set("tags".into()));
        let writes = [
            (
                "counters",
                client.increment("counters", key, amount).level(level),
                sorted(""),
                Edit::Increment(amount),
            ),
            (
                "quotas",
                client.increment("quotas", key, amount),
                sorted(""),
                Edit::Increment(amount),
            ),
            (
                "quotas",
                client.increment("quotas", key, -3),
                sorted(""),
                Edit::Increment(-3),
            ),
            (
                "sets",
                client.add("sets", key, value.clone()),
                row("", "", &value),
                Edit::Set(Content::Member),
            ),
            (
                "maps",
                client.increment("maps", key, amount).field(visits),
                row("", "visits", ""),
                Edit::Increment(amount),
            ),
            (
                "maps",
                client.add("maps", key, self.region).field(tags),
                row("", "tags", self.region),
                Edit::Set(Content::Member),
            ),
            (
                "multis",
                client.put("multis", key, value.clone()),
                sorted(""),
                Edit::AddSibling(value.clone()),
            ),
            (
                "distincts",
                client.add("distincts", key, item.clone()),
                sorted(""),
                Edit::AddItem(item),
            ),
        ];
        for (keyspace, call, name, edit) in writes {
            // These writes commute, so they can follow any outcome.
            let _ = self.send(keyspace, key, call, vec![(name, edit)]).await;
        }
    }

    /// Overwrites a register that all regions write, unless another region has the turn.
    async fn take_turn(&mut self, round: u64) {
        let recorder = Arc::clone(&self.recorder);
        let Ok(mut number) = recorder.turns.try_lock() else {
            return;
        };
        let (key, value) = (
            format!("turns/{}", *number),
            format!("{} {round}", self.region),
        );
        let edits = vec![(sorted(""), set_text(&value))];
        let call = self
            .client
            .put("registers", key.as_str(), value)
            .level(Strong);
        if self.send("registers", &key, call, edits).await == Err(Applied::Maybe) {
            *number += 1;
        }
    }
}
