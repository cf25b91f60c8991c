//! A real node whose data is on the disk: one region, one node.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_client::{Client, Consistency};
use hansa_jepsen_check::nemesis::{Data, Disk as Fault};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_cluster::cluster::{Addresses, Ports};
use hansa_jepsen_cluster::disk::Settings;
use hansa_test_support::{Running, append_to, log_end};

use crate::disk_support::{Bench, bench_with};
use crate::say::say;
use crate::support::program;

const ROUNDS: u64 = 5;

/// The duration of a disk sync in milliseconds, which is long enough for a power cut to interrupt it.
const SYNC_MS: u64 = 5;

/// How long a disk is faulty before the power cut.
const FAULTY: Duration = Duration::from_millis(200);

/// Acknowledged writes in a round, at least.
const WANTED: usize = 60;

/// Clients that write at the same time.
const WRITERS: u64 = 8;

/// Longest value, bytes.
const VALUE_MAX: u64 = 256 << 10;

/// The timeout for a node's startup and for a request, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A running node. Killed when dropped.
struct Node {
    process: Running,
    url: String,
    /// Reserves the ports until the node is dropped.
    _ports: Ports,
}

impl Node {
    fn start(bench: &Bench, engine: &str) -> Node {
        let home = bench.home.path();
        let ports = Ports::take(1).unwrap();
        let Addresses { client, peer, .. } = ports.of(0);
        let topology = format!(
            "cluster_id = \"disk\"\nepoch = 1\n[[regions]]\nname = \"here\"\n\
             nodes = [{{ name = \"node\", peer_address = \"{peer}\", client_address = \"{client}\" }}]\n\
             [[keyspaces]]\nname = \"things\"\ntype = \"register\"\n"
        );
        fs::write(home.join("topology.toml"), topology).unwrap();
        let process = Command::new(program())
            .env_clear()
            .args(["serve", "--node", "node", "--metrics-listen", "off"])
            .args(["--engine", engine, "--log-level", "error"])
            .args(["--listen", &client.to_string()])
            .args(["--peer-listen", &peer.to_string()])
            .arg("--data-dir")
            .arg(bench.at("data"))
            .arg("--topology")
            .arg(home.join("topology.toml"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(append_to(&home.join("log")))
            .spawn()
            .unwrap();
        Node {
            process: Running(process),
            url: format!("http://{client}"),
            _ports: ports,
        }
    }

    /// Returns a client once the node responds, or `None` if the node exits.
    async fn client(&mut self) -> Option<Client> {
        let until = Instant::now() + PATIENCE;
        loop {
            let builder = Client::builder().region("here").endpoint("here", &self.url);
            let built = builder.deadline(Duration::from_secs(20)).build().await;
            if let Ok(client) = built
                && client.get("things", "anything").await.is_ok()
            {
                return Some(client);
            }
            if self.process.0.try_wait().unwrap().is_some() {
                return None;
            }
            assert!(Instant::now() < until, "the node does not answer");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// The value of a key: every third has 10 KB, the others 1 byte to 256 KiB, short ones as often as long ones.
fn value(number: u64) -> Vec<u8> {
    let mut random = Random::new(number);
    let most = 1 << random.between(0, VALUE_MAX.ilog2().into());
    let len = match number % 3 {
        0 => 10_000,
        _ => random.between(1, most) as usize,
    };
    // Cheap pseudorandom bytes that differ by key, so that the writers are not slowed down.
    let mut state = number.wrapping_mul(2) + 1;
    // Without optimization, flattening an iterator of arrays is much slower than this loop.
    let mut bytes = Vec::with_capacity(len.next_multiple_of(8));
    while bytes.len() < len {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        bytes.extend_from_slice(&(state ^ (state >> 32)).to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

/// Acknowledged writes, and the level of each.
type Acknowledged = Arc<Mutex<BTreeMap<u64, Consistency>>>;

/// Puts new keys one after another until the node is down.
async fn write(client: Client, first: u64, step: u64, acknowledged: Acknowledged) {
    for number in (first..).step_by(step as usize) {
        let level = match number % 5 {
            0 => Consistency::Strong,
            _ => Consistency::Eventual,
        };
        let put = client
            .put("things", key(number), value(number))
            .level(level);
        if put.await.is_err() {
            return;
        }
        acknowledged.lock().unwrap().insert(number, level);
    }
}

/// Kills the node during writes, and discards its unsynced data. Returns the number of bytes discarded.
async fn round(
    bench: &Bench,
    mut node: Node,
    (round, accident): (u64, Accident),
    acknowledged: &Acknowledged,
) -> u64 {
    let client = node.client().await.expect("it starts");
    bench.disk.act_disk(Fault::Slow(SYNC_MS));
    let before = acknowledged.lock().unwrap().len();
    let first = round << 32;
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let acknowledged = Arc::clone(acknowledged);
            tokio::spawn(write(client.clone(), first + writer, WRITERS, acknowledged))
        })
        .collect();
    let until = Instant::now() + PATIENCE;
    while acknowledged.lock().unwrap().len() < before + WANTED {
        assert!(Instant::now() < until, "too few writes are acknowledged");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // This sleep only makes the power cut happen at a random moment.
    let moment = Random::new(round).below(4 * SYNC_MS * 1000);
    tokio::time::sleep(Duration::from_micros(moment)).await;
    if let Some(fault) = accident.fault {
        bench.disk.act_disk(fault);
    }
    if let Some(files) = accident.written_off {
        while !bench.disk.fail_write_back_of(files) {
            assert!(Instant::now() < until, "nothing is written to {files}");
            tokio::task::yield_now().await;
        }
    }
    if accident.fault.is_some() || accident.written_off.is_some() {
        // This sleep gives the node time to acknowledge a write wrongly.
        tokio::time::sleep(FAULTY).await;
    }
    // On a busy machine, all random moments can fall between two writes. So the last cut waits for unsynced data.
    if round == ROUNDS - 1 && accident.fault.is_none() && accident.written_off.is_none() {
        while !bench.disk.power_off_if_unsynced() {
            assert!(Instant::now() < until, "nothing is written");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    // The first round follows the order of a fault plan. In the others, the power cut interrupts a sync.
    if round > 0 {
        bench.disk.power_off();
    }
    drop(node);
    for writer in writers {
        writer.abort();
        let _ = writer.await;
    }
    bench.disk.act_disk(Fault::Healthy);
    let done = bench.disk.act_data(accident.data).unwrap();
    say(&format!("disk: power cut {round}: {done}"));
    bench.disk.counters().lost
}

/// The acknowledged keys that are missing.
async fn missing(client: &Client, acknowledged: &Acknowledged) -> Vec<String> {
    let all = acknowledged.lock().unwrap().clone();
    let mut missing = Vec::new();
    for (number, level) in all {
        let got = client.get("things", key(number)).level(level).await;
        match got {
            Ok(got) if got.bytes().is_some_and(|bytes| bytes[..] == value(number)) => {}
            other => missing.push(format!(
                "{}: {:?}",
                key(number),
                other.map(|got| got.bytes().map(|it| it.len()))
            )),
        }
    }
    missing
}

/// A failure that hits a node during writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accident {
    /// The disk fault that precedes the power cut.
    pub(crate) fault: Option<Fault>,
    /// Writes to files with this suffix do not reach the disk, and the engine's background sync has already consumed the
    /// error.
    pub(crate) written_off: Option<&'static str>,
    /// The effect on the node's data.
    pub(crate) data: Data,
}

/// The state of a node after its power cuts.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// All acknowledged writes survived.
    Kept,
    /// These acknowledged keys are missing.
    Lost(Vec<String>),
    /// The node does not restart. The string is the end of its log.
    Refused(String),
}

/// Repeats one kind of failure on a node during writes. Returns `None` if the disk cannot be mounted.
pub(crate) fn power_cuts(engine: &str, settings: Settings, accident: Accident) -> Option<Outcome> {
    let bench = bench_with(settings)?;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    Some(runtime.block_on(cuts(&bench, engine, accident)))
}

async fn cuts(bench: &Bench, engine: &str, accident: Accident) -> Outcome {
    let acknowledged = Acknowledged::default();
    let mut node = Node::start(bench, engine);
    let mut gone = 0;
    for number in 0..ROUNDS {
        gone += round(bench, node, (number, accident), &acknowledged).await;
        node = Node::start(bench, engine);
        let Some(client) = node.client().await else {
            return Outcome::Refused(log_end(&bench.home.path().join("log"), 5));
        };
        let missing = missing(&client, &acknowledged).await;
        if !missing.is_empty() {
            return Outcome::Lost(missing);
        }
    }
    // A node with a full disk stops writing, so everything is synced at the power cut.
    let idle = accident.fault == Some(Fault::Full);
    assert!(idle || gone > 0, "no cut came between a write and its sync");
    let keys = acknowledged.lock().unwrap().len();
    say(&format!(
        "disk: {engine}: {ROUNDS} times {accident:?}: {keys} keys acknowledged, none lost; {:?}",
        bench.disk.counters()
    ));
    Outcome::Kept
}

/// Makes a sync fail, then kills and restarts the node. Returns the number of writes that the node serves, and how many
/// of them a power cut then loses. `None` if the disk cannot be mounted.
pub(crate) fn shown_after_a_failed_sync(engine: &str) -> Option<(usize, usize)> {
    let bench = bench_with(Settings::default())?;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    Some(runtime.block_on(async {
        let mut node = Node::start(&bench, engine);
        let client = node.client().await.expect("it starts");
        bench.disk.act_disk(Fault::FailSyncs);
        for number in 0..9 {
            let put = client.put("things", key(number), value(number));
            assert!(put.level(Consistency::Eventual).await.is_err());
        }
        drop(node);
        bench.disk.act_disk(Fault::Healthy);
        let mut node = Node::start(&bench, engine);
        let client = node.client().await.expect("it starts again");
        let shown = Acknowledged::default();
        for number in 0..9 {
            let got = client.get("things", key(number)).await.unwrap();
            if got.bytes().is_some() {
                let mut shown = shown.lock().unwrap();
                shown.insert(number, Consistency::Eventual);
            }
        }
        bench.disk.power_off();
        drop(node);
        bench.disk.act_data(Data::DropUnsynced).unwrap();
        let mut node = Node::start(&bench, engine);
        let client = node.client().await.expect("it starts after the power cut");
        let missing = missing(&client, &shown).await.len();
        let shown = shown.lock().unwrap().len();
        (shown, missing)
    }))
}
