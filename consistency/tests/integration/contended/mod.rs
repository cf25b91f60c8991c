//! The latency of strong writes, measured exactly in virtual time.
//!
//! When every region repeatedly writes the same key, no writer starves, and half of all writes take at most three round trips to the
//! writer's nearest quorum. When only one region writes a key, a write takes one round trip, regardless of the number of regions and
//! nodes.
//!
//! A write's *path* is the way in which it was chosen. On the path `Delegated`, the nearest other region executes the write. On the path
//! `Repeated`, the writer uses a ballot that it reserved during its previous write. On a contended key, one node *combines* the writes of
//! several nodes in its own proposals.
//!
//! `overload.rs` tests contention between slow nodes. `sale.rs` tests transactions that write the same rows, and
//! `slow_link.rs` tests them with long round trips. `rereads.rs` tests them with etag conditions. `unsettled.rs` tests
//! the recovery of many writes on slow nodes, and `owners.rs` the choice of the node that runs a transaction.

mod overload;
mod owners;
mod rereads;
mod sale;
mod slow_link;
mod unsettled;

use std::time::Duration;

use hansa_consistency::effect::Note;
use hansa_consistency::key::{KeyspaceId, NodeId, OpId, Row};
use hansa_consistency::request::{Command, Level, Path, Reply, Request};

use super::support::Random;
use super::support::cluster::Cluster;

const REGISTERS: KeyspaceId = KeyspaceId(0);

/// A cluster's number of regions, its nodes per region, and each region's round trip to its nearest quorum in milliseconds.
type Shape = (u8, u16, &'static [u64]);

const THREE: Shape = (3, 1, &[90, 90, 150]);
const THREE_OF_THREE: Shape = (3, 3, &[90, 90, 150]);
const FIVE_OF_THREE: Shape = (5, 3, &[76, 90, 150, 100, 76]);
const FIVE: Shape = (5, 1, &[76, 90, 150, 100, 76]);

struct Client {
    node: NodeId,
    region: usize,
    open: Option<(OpId, Duration)>,
    /// The start time, duration and path of each completed write.
    done: Vec<(Duration, Duration, Option<Path>)>,
    failed: Vec<String>,
}

impl Client {
    fn take(&mut self, cluster: &mut Cluster) {
        let Some((id, asked)) = self.open else {
            return;
        };
        let Some((at, result)) = cluster.outcomes.remove(&id) else {
            return;
        };
        self.open = None;
        match result {
            Ok(Reply { receipt, .. }) => self.done.push((asked, at - asked, receipt.path)),
            Err(refusal) => self.failed.push(refusal.message),
        }
    }
}

/// The assignment of keys to clients.
enum Keys {
    /// All clients write the same key.
    One,
    /// Each region has its own key.
    OfRegions,
    /// Each client has its own key.
    OfClients,
}

/// Closed-loop clients: each sends its next request after the previous reply.
struct Load {
    cluster: Cluster,
    clients: Vec<Client>,
    bytes: usize,
    keys: Keys,
    random: Random,
}

impl Load {
    /// Creates `clients` clients per region, spread over its nodes, that write values of `bytes` bytes.
    fn new((regions, nodes, _): Shape, clients: u16, bytes: usize) -> Load {
        let client = |region: u16, number: u16| Client {
            node: NodeId(region * nodes + number % nodes),
            region: usize::from(region),
            open: None,
            done: Vec::new(),
            failed: Vec::new(),
        };
        let each = 0..u16::from(regions);
        let clients = each.flat_map(|region| (0..clients).map(move |n| client(region, n)));
        Load {
            cluster: Cluster::new(regions, nodes),
            clients: clients.collect(),
            bytes,
            keys: Keys::One,
            random: Random(1),
        }
    }

    fn run(&mut self, time: Duration, asks: impl Fn(usize) -> bool) {
        let end = self.cluster.now + time;
        while self.cluster.now < end {
            for (number, client) in self.clients.iter_mut().enumerate() {
                client.take(&mut self.cluster);
                let chance = self.random.next();
                // Clients pause at random, so that competing ballots do not fall into lockstep.
                if client.open.is_none() && asks(client.region) && chance >> 60 == 0 {
                    let key = match self.keys {
                        Keys::One => 0,
                        Keys::OfRegions => client.region as u8,
                        Keys::OfClients => number as u8,
                    };
                    let row = Row::new(REGISTERS, 1, &[key], b"", None).unwrap();
                    let request = Request::new(
                        Command::Put(row, vec![7; self.bytes].into()),
                        Level::Strong,
                        self.cluster.now + Duration::from_secs(5),
                    );
                    let id = self.cluster.ask(client.node, request);
                    client.open = Some((id, self.cluster.now));
                }
            }
            self.cluster
                .run_until(self.cluster.now + Duration::from_millis(1));
        }
    }

    /// The sorted latencies of a region's writes. Panics if any write failed.
    fn took(&self, region: usize) -> Vec<Duration> {
        let own = || self.clients.iter().filter(|it| it.region == region);
        let failed: Vec<&String> = own().flat_map(|it| &it.failed).collect();
        assert!(failed.is_empty(), "{failed:?}");
        assert!(own().all(|it| it.done.len() > 10), "a client starves");
        let mut took: Vec<Duration> = own()
            .flat_map(|it| it.done.iter().map(|(_, took, _)| *took))
            .collect();
        took.sort_unstable();
        took
    }

    /// The paths of the completed writes that started within the last `seconds` seconds.
    fn late_paths(&self, seconds: u64) -> Vec<Option<Path>> {
        let since = self.cluster.now - Duration::from_secs(seconds);
        let done = self.clients.iter().flat_map(|it| &it.done);
        let late = done.filter(|(asked, ..)| *asked > since);
        late.map(|(.., path)| *path).collect()
    }
}

#[test]
fn no_region_starves_on_a_contended_key() {
    for (shape, clients, bytes) in [
        (THREE, 1, 9),
        (THREE, 4, 9),
        (THREE, 40, 9),
        (THREE, 1, 300_000),
        (THREE, 4, 70_000),
        (FIVE, 1, 9),
        (FIVE, 4, 9),
        (FIVE, 12, 9),
        (THREE_OF_THREE, 1, 9),
        (THREE_OF_THREE, 6, 9),
        (THREE_OF_THREE, 30, 9),
        // With this many nodes and clients, a node can time out while its writes wait at the combining node. It then proposes the writes
        // itself, and competes with the combining node.
        (FIVE_OF_THREE, 9, 9),
    ] {
        let mut load = Load::new(shape, clients, bytes);
        load.run(Duration::from_secs(30), |_| true);
        assert!(load.cluster.notes[&Note::Combined] > 0);
        for (region, nearest) in shape.2.iter().enumerate() {
            let took = load.took(region);
            let (p50, longest) = (took[took.len() / 2], took[took.len() - 1]);
            let what = format!("{shape:?}, {clients} clients, {bytes} bytes, region {region}");
            assert!(p50 <= Duration::from_millis(3 * nearest), "{what}: {p50:?}");
            // Larger clusters get a higher limit, because more nodes compete before one of them combines all writes.
            let bar = match shape {
                THREE => 1000,
                FIVE_OF_THREE => 2000,
                _ => 1500,
            };
            let bar = Duration::from_millis(bar);
            assert!(longest <= bar, "{what}: {longest:?}");
        }
    }
}

#[test]
fn writes_take_one_round_trip_again_after_contention_from_other_regions_ends() {
    for (shape, clients, path) in [
        (THREE, 3, Path::Delegated),
        (FIVE, 3, Path::Repeated),
        (THREE_OF_THREE, 1, Path::Repeated),
    ] {
        for region in [1, 2] {
            let mut load = Load::new(shape, clients, 9);
            load.run(Duration::from_secs(10), |_| true);
            load.run(Duration::from_secs(10), |asked| asked == region);
            let paths = load.late_paths(5);
            assert!(paths.len() > 20);
            assert!(paths.iter().all(|it| *it == Some(path)), "{paths:?}");
        }
    }
}

#[test]
fn the_last_writer_of_a_key_writes_it_again_in_one_round_trip() {
    // `prepared` is the number of writes per region that need a second round trip for a prepare phase: the first write, unless it can be
    // delegated.
    for (shape, bytes, prepared) in [(FIVE, 9, 1), (THREE_OF_THREE, 9, 0), (THREE, 300_000, 1)] {
        let mut load = Load::new(shape, 1, bytes);
        load.keys = Keys::OfRegions;
        load.run(Duration::from_secs(10), |_| true);
        for (region, nearest) in shape.2.iter().enumerate() {
            let took = load.took(region);
            // Allow 5 ms extra for one iteration of the load loop and for hops within a region, including those of a delegated write.
            let bar = Duration::from_millis(nearest + 5);
            let slower = took.iter().filter(|took| **took > bar).count();
            assert_eq!(slower, prepared, "{shape:?}, region {region}");
        }
        let mut paths = load.late_paths(5).into_iter();
        assert!(paths.all(|path| path == Some(Path::Repeated)));
    }
}

#[test]
fn a_new_writer_of_a_key_also_takes_one_round_trip() {
    for shape in [THREE, THREE_OF_THREE] {
        let mut load = Load::new(shape, 1, 9);
        for turn in 0..30 {
            load.run(Duration::from_millis(700), |region| region == turn % 3);
            load.run(Duration::from_millis(400), |_| false);
        }
        for (region, nearest) in shape.2.iter().enumerate() {
            let took = load.took(region);
            let bar = Duration::from_millis(nearest + 5);
            assert!(took.iter().all(|took| *took <= bar), "{shape:?}: {took:?}");
        }
    }
}

/// A write waits if its node is still running an earlier write to the same key. In a load with randomly chosen keys, this wait explains
/// the 99th percentile of write latency.
#[test]
fn a_write_takes_one_round_trip_and_waits_for_at_most_one_earlier_write_at_its_node() {
    let mut load = Load::new(THREE, 8, 9);
    load.keys = Keys::OfClients;
    load.run(Duration::from_secs(10), |_| true);
    for (region, nearest) in THREE.2.iter().enumerate() {
        let took = load.took(region);
        assert_eq!(took.last(), Some(&Duration::from_millis(*nearest)));
    }
    let mut load = Load::new(THREE, 2, 9);
    load.run(Duration::from_secs(10), |asked| asked == 0);
    let longest = load.took(0).pop();
    let trips = Duration::from_millis(THREE.2[0])..=Duration::from_millis(2 * THREE.2[0]);
    assert!(longest.is_some_and(|it| trips.contains(&it)), "{longest:?}");
}
