//! Runs one load on a cluster: writes the initial keys, and then runs the clients for a set time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use hansa_jepsen_check::history::Level;
use hansa_jepsen_check::random::Random;
use tokio::runtime::Handle;
use tokio::time::{sleep, sleep_until};

use super::figures::{Tally, Window};
use super::keys::{self, KEYS_MAX, Keys, Place, Share};
use super::machine::CpuTimes;
use super::mix::{Kind, Mix, Weighted};
use super::peer::{Connection, DEADLINE, LoadClient, LoadRequest, Peer, Setup};
use super::schedule::{Dispatcher, DueQueue, Schedule};

/// The maximum number of clients per region.
pub const CLIENTS_MAX: usize = 4096;
/// The largest value that Hansa accepts, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Clients of one region that write the keys before a load.
const WRITERS: usize = 64;
/// The number of attempts to write each initial key.
const WRITE_TRIES: u32 = 5;
/// The time after the end of an open loop in which already scheduled operations may finish.
const DRAIN: Duration = Duration::from_secs(5);
/// The pause after a failure in a closed loop. Errors return quickly, and would otherwise dominate the results.
const AFTER_FAILURE: Duration = Duration::from_millis(10);

/// The parameters of a load.
#[derive(Clone, Debug)]
pub struct Load {
    /// Clients of each region.
    pub clients: Vec<usize>,
    /// Operations per second of all clients together. `None` for a closed loop, in which each client sends its next
    /// request after a reply.
    pub rate: Option<f64>,
    /// The length of the warm-up, which is not measured. It is skipped if each key is requested only once.
    pub warm_up: Duration,
    /// The length of the measurement.
    pub time: Duration,
    /// The seed of all random choices.
    pub seed: u64,
    /// The operations.
    pub mix: Mix,
    /// The consistency levels of the operations.
    pub levels: Weighted<Level>,
    /// The number of keys that are written before the load.
    pub keys: u64,
    /// The skew of the key distribution, in `0.0..1.0`.
    pub skew: f64,
    /// The division of the keys among the regions.
    pub share: Share,
    /// The length of values.
    pub value_bytes: usize,
}

impl Load {
    /// Checks that the load is valid for this number of regions.
    ///
    /// # Errors
    /// When a parameter is out of bounds.
    pub fn check(&self, regions: usize) -> Result<()> {
        let clients: usize = self.clients.iter().sum();
        ensure!(
            self.clients.len() == regions,
            "--clients lists {} regions, but the cluster has {regions}",
            self.clients.len()
        );
        ensure!(
            clients > 0 && self.clients.iter().all(|it| *it <= CLIENTS_MAX),
            "--clients: 1 to {CLIENTS_MAX} a region"
        );
        ensure!(
            self.rate.is_none_or(|it| it.is_finite() && it > 0.0),
            "--rate: more than 0"
        );
        let least = match self.share {
            Share::All | Share::Each => 1,
            Share::Own | Share::Elsewhere => regions as u64,
        };
        ensure!(
            (least..=KEYS_MAX).contains(&self.keys),
            "--keys: {least} to {KEYS_MAX}"
        );
        ensure!(
            (0.0..1.0).contains(&self.skew),
            "--skew must be at least 0 and less than 1"
        );
        ensure!(
            self.value_bytes <= VALUE_BYTES_MAX,
            "--value-bytes: at most {VALUE_BYTES_MAX}"
        );
        if self.share.once() && (self.rate.is_some() || self.mix.kinds.has(Kind::Insert)) {
            bail!(
                "--keys-of elsewhere and --keys-of each visit every key once, so they cannot be combined with \
                 --rate or inserts: remove those, or choose own or all"
            );
        }
        Ok(())
    }

    /// The level of the initial writes. Keys for strong operations must already be committed.
    fn first_level(&self) -> Level {
        match self.levels.has(Level::Strong) || self.mix.kinds.has(Kind::Cas) {
            true => Level::Strong,
            false => Level::Eventual,
        }
    }

    /// The region that writes a key before the load.
    pub(super) fn writer(&self, key: u64) -> usize {
        let regions = self.clients.len();
        let owner = (key % regions as u64) as usize;
        match self.share {
            Share::All | Share::Own | Share::Each => owner,
            Share::Elsewhere => (owner + 1) % regions,
        }
    }

    /// One operation on a key.
    pub(super) fn asked(&self, kind: Kind, level: Level, key: u64, rows: u32) -> LoadRequest {
        LoadRequest {
            kind,
            level,
            place: Place::of(key, self.mix.kinds.has(Kind::Scan)),
            value: keys::value(key, self.value_bytes),
            rows,
        }
    }
}

/// The raw results of a load.
#[derive(Debug)]
pub(super) struct Measured {
    /// The latencies and counts of each region.
    pub(super) tallies: Vec<Tally>,
    /// The length of the measurement. It is shorter than requested if the keys ran out.
    pub(super) seconds: f64,
    /// The CPU time that was used during the measurement.
    pub(super) cpu: CpuTimes,
    /// The number of scheduled operations that no client started.
    pub(super) not_begun: u64,
}

impl Measured {
    /// The number of operations that finished during the measurement, including failed operations.
    pub(super) fn operations(&self) -> u64 {
        self.tallies.iter().map(Tally::ended).sum()
    }
}

/// The state that all clients of a load share.
struct LoadState {
    load: Load,
    /// By region.
    keys: Vec<Keys>,
    tallies: Vec<Mutex<Tally>>,
    /// The number of keys that each region has used, if each key is requested only once.
    through: Vec<AtomicU64>,
    /// The number of initial keys plus the inserts that have started.
    begun: AtomicU64,
    /// The number of keys that exist.
    known: AtomicU64,
    window: Window,
    give_up: Instant,
}

impl LoadState {
    fn new(load: &Load, begin: Instant) -> LoadState {
        let regions = load.clients.len();
        let keys = |region| Keys::new(load.keys, load.skew, load.share, (region, regions));
        let begin = match load.share.once() {
            // Skip the warm-up, which would use up keys.
            true => begin,
            false => begin + load.warm_up,
        };
        let end = begin + load.time;
        LoadState {
            keys: (0..regions).map(keys).collect(),
            tallies: (0..regions).map(|_| Mutex::default()).collect(),
            through: (0..regions).map(|_| AtomicU64::new(0)).collect(),
            begun: AtomicU64::new(load.keys),
            known: AtomicU64::new(load.keys),
            window: Window { begin, end },
            give_up: end + DRAIN,
            load: load.clone(),
        }
    }

    /// Draws the next request for a client of a region; `None` when the region has used all its keys.
    fn draw(&self, region: usize, random: &mut Random) -> Option<LoadRequest> {
        let load = &self.load;
        let kind = load.mix.kinds.draw(random);
        let level = match kind {
            Kind::Cas => Level::Strong,
            _ => load.levels.draw(random),
        };
        let keys = &self.keys[region];
        let key = match (kind, load.share) {
            (Kind::Insert, _) => self.begun.fetch_add(1, Ordering::Relaxed),
            (_, share) if share.once() => {
                let position = self.through[region].fetch_add(1, Ordering::Relaxed);
                (position < keys.count()).then(|| keys.at(position))?
            }
            _ if load.mix.latest => keys.draw_latest(self.known.load(Ordering::Relaxed), random),
            _ => keys.draw(random),
        };
        let rows = random.between(1, keys::ROWS) as u32;
        Some(load.asked(kind, level, key, rows))
    }

    fn note(&self, region: usize, asked: &LoadRequest, from: Instant, outcome: Result<(), String>) {
        if asked.kind == Kind::Insert && outcome.is_ok() {
            self.known.fetch_add(1, Ordering::Relaxed);
        }
        let tally = self.tallies[region].lock();
        let mut tally = tally.unwrap_or_else(PoisonError::into_inner);
        let what = (asked.kind, asked.level);
        tally.note(what, from, Instant::now(), outcome, self.window);
    }
}

/// Runs one client until the load ends.
async fn client(
    mut asker: LoadClient,
    shared: Arc<LoadState>,
    region: usize,
    mut random: Random,
    due: Option<DueQueue>,
) {
    while Instant::now() < shared.give_up {
        let from = match &due {
            Some(due) => due.next().await,
            None => Some(Instant::now()).filter(|now| *now < shared.window.end),
        };
        let Some(from) = from else { return };
        let Some(asked) = shared.draw(region, &mut random) else {
            return;
        };
        let outcome = asker.ask(&asked).await;
        let failed = outcome.is_err();
        shared.note(region, &asked, from, outcome);
        if failed && due.is_none() {
            sleep(AFTER_FAILURE).await;
        }
    }
}

/// Connections to every node, by region, made on the runtime of the generator.
///
/// # Errors
/// When a node cannot be reached.
pub(super) async fn connect(
    peer: &Peer,
    setup: &Setup,
    generator: &Handle,
) -> Result<Vec<Vec<Connection>>> {
    let regions = (0..setup.layout.regions).map(|region| peer.doors(setup, region));
    let doors: Vec<_> = regions.collect();
    let connecting = generator.spawn(async move {
        let region =
            |doors: Vec<_>| async move { try_join_all(doors.iter().map(Connection::open)).await };
        try_join_all(doors.into_iter().map(region)).await
    });
    connecting.await.context("the generator ended")?
}

/// Writes every key.
///
/// # Errors
/// When a key cannot be written despite retries.
pub(super) async fn fill(
    load: &Load,
    connections: &[Vec<Connection>],
    generator: &Handle,
) -> Result<()> {
    fill_again(load, 0, connections, generator).await
}

/// Writes every key for the `round`th time, with different values in each round.
///
/// # Errors
/// As [`fill`].
pub(super) async fn fill_again(
    load: &Load,
    round: u64,
    connections: &[Vec<Connection>],
    generator: &Handle,
) -> Result<()> {
    let counts = load.mix.kinds.has(Kind::Incr);
    let only_counts = counts
        && Kind::ALL
            .iter()
            .filter(|it| load.mix.kinds.has(**it))
            .count()
            == 1;
    let mut kinds = Vec::new();
    kinds.extend((!only_counts).then_some(Kind::Put));
    kinds.extend(counts.then_some(Kind::Incr));
    let load = Arc::new(load.clone());
    for kind in kinds {
        let mut writers = Vec::new();
        for (region, nodes) in connections.iter().enumerate() {
            let next = Arc::new(AtomicU64::new(0));
            for writer in 0..WRITERS {
                let asker = nodes[writer % nodes.len()].client();
                let work = write_all(asker, load.clone(), region, kind, next.clone(), round);
                writers.push(generator.spawn(work));
            }
        }
        for written in join_all(writers).await {
            written.context("the generator ended")??;
        }
    }
    Ok(())
}

/// Writes a region's remaining keys, sharing the work with other clients.
async fn write_all(
    mut asker: LoadClient,
    load: Arc<Load>,
    region: usize,
    kind: Kind,
    next: Arc<AtomicU64>,
    round: u64,
) -> Result<()> {
    loop {
        let key = next.fetch_add(1, Ordering::Relaxed);
        if key >= load.keys {
            return Ok(());
        }
        if load.writer(key) != region {
            continue;
        }
        let mut asked = load.asked(kind, load.first_level(), key, 0);
        if round > 0 {
            asked.value = keys::value(key + round * KEYS_MAX, load.value_bytes);
        }
        let mut tries = 0;
        while let Err(reason) = asker.ask(&asked).await {
            tries += 1;
            ensure!(
                tries < WRITE_TRIES,
                "cannot write key {key} before the load: {reason}"
            );
            sleep(AFTER_FAILURE).await;
        }
    }
}

/// Runs the clients on the generator's runtime, and measures the CPU time of the processes in `servers`.
///
/// # Errors
/// When the generator itself fails.
pub(super) async fn measure(
    load: &Load,
    connections: &[Vec<Connection>],
    generator: &Handle,
    servers: &[u32],
) -> Result<Measured> {
    let begin = Instant::now();
    let shared = Arc::new(LoadState::new(load, begin));
    let all: usize = load.clients.iter().sum();
    let mut clients = Vec::new();
    let mut dispatchers = Vec::new();
    for (region, nodes) in connections.iter().enumerate() {
        let count = load.clients[region];
        let seed = load.seed.wrapping_add((region as u64) << 32);
        let mut waiting = None;
        if let Some(rate) = load.rate.filter(|_| count > 0) {
            let schedule = Schedule::new(rate * count as f64 / all as f64, !seed);
            let (dispatcher, due) = Dispatcher::start(schedule, begin, shared.window.end)?;
            dispatchers.push((dispatcher, due.clone()));
            waiting = Some(due);
        }
        for index in 0..count {
            let asker = nodes[index % nodes.len()].client();
            let random = Random::new(seed.wrapping_add(index as u64));
            let work = client(asker, shared.clone(), region, random, waiting.clone());
            clients.push(generator.spawn(work));
        }
    }
    let mut ended = Box::pin(join_all(clients));
    sleep_until(shared.window.begin.into()).await;
    let (counted, before) = (Instant::now(), CpuTimes::read(servers));
    let early = tokio::select! {
        results = &mut ended => Some(results),
        () = sleep_until(shared.window.end.into()) => None,
    };
    let (seconds, after) = (counted.elapsed().as_secs_f64(), CpuTimes::read(servers));
    let results = match early {
        Some(results) => results,
        None => tokio::time::timeout(DRAIN + DEADLINE + DEADLINE, ended)
            .await
            .context("timed out waiting for the clients to finish")?,
    };
    for result in results {
        result.context("a client ended")?;
    }
    let mut not_begun = 0;
    for (dispatcher, due) in dispatchers {
        not_begun += dispatcher.left(due).await;
    }
    let shared = Arc::into_inner(shared).context("a client did not finish")?;
    let tallies = shared.tallies.into_iter();
    Ok(Measured {
        tallies: tallies
            .map(|it| it.into_inner().unwrap_or_else(PoisonError::into_inner))
            .collect(),
        seconds,
        cpu: after.since(&before),
        not_begun,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::mix::levels;

    fn load(mix: &str, share: Share) -> Load {
        Load {
            clients: vec![1; 3],
            rate: None,
            warm_up: Duration::ZERO,
            time: Duration::from_secs(60),
            seed: 1,
            mix: Mix::parse(mix).unwrap(),
            levels: levels("strong").unwrap(),
            keys: 10,
            skew: 0.0,
            share,
            value_bytes: 10,
        }
    }

    #[test]
    fn invalid_load_reports_the_violated_bound() {
        let good = load("a", Share::Own);
        assert!(good.check(3).is_ok());
        type Change = fn(&mut Load);
        let wrong: [(Change, &str); 7] = [
            (|it| it.clients = vec![1; 2], "lists 2 regions"),
            (|it| it.clients = vec![0; 3], "1 to 4096"),
            (|it| it.rate = Some(0.0), "--rate"),
            (|it| it.keys = 2, "--keys: 3 to"),
            (|it| it.skew = 1.0, "--skew"),
            (|it| it.value_bytes = 2 << 20, "--value-bytes"),
            (
                |it| (it.share, it.rate) = (Share::Elsewhere, Some(1.0)),
                "once",
            ),
        ];
        for (change, part) in wrong {
            let mut load = good.clone();
            change(&mut load);
            let why = load.check(3).unwrap_err().to_string();
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn elsewhere_keys_are_written_by_another_region_and_requested_once() {
        let load = load("put", Share::Elsewhere);
        let shared = LoadState::new(&load, Instant::now());
        let mut random = Random::new(1);
        let mut seen = Vec::new();
        for region in 0..3 {
            while let Some(asked) = shared.draw(region, &mut random) {
                let key: u64 = asked.place.partition["user".len()..].parse().unwrap();
                assert_ne!(load.writer(key), region, "key {key}");
                seen.push(key);
            }
        }
        seen.sort_unstable();
        assert_eq!(seen, (0..10).collect::<Vec<_>>());
        let each = self::load("get", Share::Each);
        let shared = LoadState::new(&each, Instant::now());
        for region in 0..3 {
            let all = std::iter::from_fn(|| shared.draw(region, &mut random));
            assert_eq!(all.count(), 10, "all keys, once");
        }
        let own = self::load("put", Share::Own);
        let shared = LoadState::new(&own, Instant::now());
        for region in 0..3 {
            let asked = shared.draw(region, &mut random).unwrap();
            let key: u64 = asked.place.partition["user".len()..].parse().unwrap();
            assert_eq!(own.writer(key), region);
        }
    }

    #[test]
    fn inserts_take_new_keys_and_a_compare_and_set_is_strong() {
        let mut load = load("insert", Share::All);
        load.levels = levels("eventual").unwrap();
        let shared = LoadState::new(&load, Instant::now());
        let mut random = Random::new(1);
        let names = [10, 11].map(|_| shared.draw(0, &mut random).unwrap().place.partition);
        assert_eq!(names, ["user0000000010", "user0000000011"]);
        let mut load = self::load("cas", Share::All);
        load.levels = levels("eventual").unwrap();
        assert_eq!(load.first_level(), Level::Strong);
        let asked = LoadState::new(&load, Instant::now()).draw(0, &mut random);
        assert_eq!(asked.unwrap().level, Level::Strong);
    }
}
