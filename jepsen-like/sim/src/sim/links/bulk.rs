//! The focus `bulk`: one large transfer or one overload on thin links, without other faults. A violation belongs to the property
//! `progress`.
//!
//! Consecutive seeds use each [`Load`]. The rules for a transfer:
//!
//! - F3: Every small strong write succeeds, and takes at most one round trip longer than on idle links.
//! - F4: The transfer uses at least 80% of the link, apart from a few seconds for its start.
//! - F5: Each node receives little more than one copy of the data.
//!
//! The rules for an overload:
//!
//! - F6: The successes stay at 80% or more of their peak.
//! - F7: The other writes fail with `OVERLOADED`, and are not applied.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::replica::Retention;
use hansa_consistency::request::{Applied, Command, Level, Reason, Refusal, Request};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Workload;

use super::RATES;
use super::scale::Scale;
use crate::sim::clients::{REGISTERS, SHARDS};
use crate::sim::focus::Setup;
use crate::sim::network::{Weather, delay_us};
use crate::sim::profile::{Faults, Profile, Shape};
use crate::sim::world::{PATIENCE_US, World};
use crate::sim::{CONVERGED_WITHIN_US, RECONNECTED_WITHIN_US};

const SECOND_US: u64 = 1_000_000;
/// The time in which the nodes start and decide their first configuration, in microseconds.
const STARTUP_US: u64 = 4 * SECOND_US;
/// The duration of one level of load, in microseconds.
const PHASE_US: u64 = 4 * SECOND_US;
/// The interval between two small strong writes, in microseconds.
const PROBE_US: u64 = 100_000;
/// The values of an import, and of small and large strong writes, in bytes. Admission counts real bytes, so strong writes are not scaled.
const IMPORT_BYTES: usize = 2_000;
const SMALL_BYTES: usize = 16;
const LARGE_BYTES: usize = 20_000;
/// The scaled values of an import that a link carries in a second.
const IMPORTS_PER_SECOND: u64 = 20;
/// The load of an import or an overload, as a multiple of the link's capacity.
const EXCESS: u64 = 3;
/// The lowest share of the link in F4, and of the peak in F6, in percent.
const LEAST_PERCENT: u64 = 80;
/// The most bytes in F5, in percent of the imported values. It allows for headers, and for the frames that a broken connection repeats.
const COPY_PERCENT_MAX: usize = 130;

/// The load of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::sim) enum Load {
    /// One node accepts eventual writes faster than its links carry them.
    Backlog,
    /// The same while a region is cut off. That region then pulls the entries.
    CatchUp,
    /// Like `CatchUp`, but the logs are truncated, so the region copies the shards.
    Copy,
    /// Large strong writes exceed the capacity of the links.
    Overload,
}

/// Sets up the run of a seed. It needs its own cluster, so no shape applies.
pub(in crate::sim) fn setup(seed: u64) -> Setup {
    let load = [Load::Overload, Load::Backlog, Load::CatchUp, Load::Copy][(seed % 4) as usize];
    let mut profile = Profile {
        replicas: 1,
        processes: 0,
        load_us: STARTUP_US,
        recipe: Workload::Register.recipe(),
        weather: Weather::default(),
        faults: Faults::default(),
        retention: Retention::default(),
        idle_shards: SHARDS,
        migrates: false,
        thin_links: true,
        whole_trace: false,
        ..Profile::of(seed, Some(Shape::Busy))
    };
    if load == Load::Copy {
        profile.retention.lacking = 4;
    }
    Setup {
        bulk: Some(load),
        ..Setup::from(profile)
    }
}

/// A strong write.
struct Put {
    node: NodeId,
    sent_us: u64,
    /// The time and the error of the reply.
    reply: Option<(u64, Option<Refusal>)>,
}

impl Put {
    /// The time of the reply, if the write has succeeded.
    fn succeeded_us(&self) -> Option<u64> {
        let reply = self.reply.as_ref();
        reply.filter(|it| it.1.is_none()).map(|it| it.0)
    }

    fn describe(&self) -> String {
        let outcome = match &self.reply {
            Some((at_us, None)) => format!("succeeded after {} ms", (at_us - self.sent_us) / 1000),
            Some((_, Some(it))) => {
                format!("failed with {:?}, applied: {:?}", it.reason, it.applied)
            }
            None => "got no reply".to_owned(),
        };
        let (node, sent_ms) = (self.node.0, self.sent_us / 1000);
        format!("a strong write at node {node} at {sent_ms} ms {outcome}")
    }
}

struct Driver<'w> {
    world: &'w mut World,
    random: Random,
    /// All nodes, starting at a random one.
    nodes: Vec<NodeId>,
    /// The number of rows that have been written. Each write has a row of its own.
    rows: u64,
    /// The strong writes, by operation number.
    puts: BTreeMap<u64, Put>,
}

impl Load {
    /// Plays the load. Call it before the run starts.
    pub(in crate::sim) fn play(self, world: &mut World, seed: u64) {
        let mut random = Random::new(seed ^ 0xb01c);
        let mut nodes: Vec<NodeId> = world.nodes.keys().copied().collect();
        let first = random.below(nodes.len() as u64);
        nodes.rotate_left(first as usize);
        let mut driver = Driver {
            world,
            random,
            nodes,
            rows: 0,
            puts: BTreeMap::new(),
        };
        match self {
            Load::Overload => driver.overload(),
            _ => driver.transfer(self),
        }
    }
}

impl Driver<'_> {
    /// Runs the world, and records the replies to strong writes.
    fn wait(&mut self, pause_us: u64) {
        let until_us = self.world.now_us + pause_us;
        while let Some((number, result)) = self.world.next_answer(until_us) {
            if let Some(put) = self.puts.get_mut(&number) {
                put.reply = Some((self.world.now_us, result.err()));
            }
        }
    }

    /// Waits for the replies to all strong writes, and removes those writes.
    fn take_puts(&mut self) -> Vec<Put> {
        self.wait(PATIENCE_US);
        std::mem::take(&mut self.puts).into_values().collect()
    }

    fn put(&mut self, node: NodeId, keyspace: KeyspaceId, level: Level, bytes: usize) -> Row {
        self.rows += 1;
        let key = format!("bulk-{}", self.rows);
        let row = Row::new(keyspace, SHARDS, key.as_bytes(), b"", None);
        let row = row.unwrap_or_else(|error| unreachable!("{error}"));
        let command = Command::Put(row.clone(), vec![b'x'; bytes].into());
        let request = Request::new(command, level, Duration::ZERO);
        let number = self.world.send_request(node, request);
        if level == Level::Strong {
            let put = Put {
                node,
                sent_us: self.world.now_us,
                reply: None,
            };
            self.puts.insert(number, put);
        }
        row
    }

    /// Sends a small strong write to each of these nodes.
    fn probe(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.put(*node, REGISTERS, Level::Strong, SMALL_BYTES);
        }
    }

    /// Writes a measurement to the history, and reports it if it breaks its rule.
    fn require(&mut self, holds: bool, measurement: String) {
        self.world.note_drawn(measurement.clone());
        if !holds {
            self.world.progress.violations.push(measurement);
        }
    }

    /// Makes each link carry [`IMPORTS_PER_SECOND`] values, and keeps the scaled messages within their real limits.
    fn scale_imports(&mut self) {
        let Some(links) = &mut self.world.links else {
            return;
        };
        let factor = (links.bytes_per_second / IMPORTS_PER_SECOND) as usize / IMPORT_BYTES;
        links.scale = Scale::of_bulk(factor);
        // The largest window fills the fastest and longest wire, but has no room for the repair of losses.
        if links.bytes_per_second == RATES[2] {
            links.buffer_us = links.buffer_us.max(delay_us(RegionId(1), RegionId(2)));
        }
        links.has_dead_bypasses = false;
        self.world.divide_page_sizes(factor);
    }

    fn transfer(&mut self, load: Load) {
        // With its short retention, a copy would restart forever if the probes wrote to its keyspace.
        let keyspace = match load != Load::Copy && self.random.chance(500) {
            true => REGISTERS,
            false => KeyspaceId(self.world.topology().keyspaces.len() as u16 - 1),
        };
        self.scale_imports();
        self.wait(STARTUP_US);
        let nodes = self.nodes.clone();
        for _ in 0..SECOND_US / PROBE_US {
            self.probe(&nodes);
            self.wait(PROBE_US);
        }
        let idle = self.take_puts();
        let mut began_us = self.world.now_us;
        let rows = match load != Load::Backlog {
            true => {
                for (_, action) in self.world.isolation(nodes[1]) {
                    self.world.do_drawn(action);
                }
                let rows = self.import(keyspace, &[]);
                // A copy from a replica that is still behind would need a second copy, because the logs are so short.
                let pause_us = match load {
                    Load::Copy => 5 * PHASE_US,
                    _ => self.random.below(3 * PHASE_US),
                };
                self.wait(pause_us);
                self.world.open_wires();
                began_us = self.world.now_us;
                self.wait(RECONNECTED_WITHIN_US);
                rows
            }
            false => self.import(keyspace, &nodes),
        };
        while !self.has_everywhere(&rows) && self.world.now_us < began_us + CONVERGED_WITHIN_US {
            self.probe(&nodes);
            self.wait(PROBE_US);
        }
        let took_us = self.world.now_us - began_us;
        let busy = self.take_puts();
        self.check_latencies(&idle, &busy);
        let received = self
            .world
            .links
            .iter()
            .flat_map(|it| it.bulk_bytes.values());
        let bytes = received.copied().max().unwrap_or_default();
        let least_us = (bytes / IMPORT_BYTES) as u64 * SECOND_US / IMPORTS_PER_SECOND;
        let limit_us = least_us * 100 / LEAST_PERCENT + RECONNECTED_WITHIN_US;
        let (took_ms, least_ms) = (took_us / 1000, least_us / 1000);
        let text = format!("F4: a transfer took {took_ms} ms, and a full link needs {least_ms} ms");
        self.require(took_us <= limit_us, text);
        let percent = bytes * 100 / (rows.len() * IMPORT_BYTES);
        let text = format!("F5: a node received {percent}% of the imported bytes");
        self.require(percent <= COPY_PERCENT_MAX, text);
    }

    /// Sends eventual writes to the first node, and probes these nodes meanwhile.
    fn import(&mut self, keyspace: KeyspaceId, probed: &[NodeId]) -> Vec<Row> {
        let mut rows = Vec::new();
        for _ in 0..PHASE_US / PROBE_US {
            for _ in 0..EXCESS * IMPORTS_PER_SECOND * PROBE_US / SECOND_US {
                rows.push(self.put(self.nodes[0], keyspace, Level::Eventual, IMPORT_BYTES));
            }
            self.probe(probed);
            self.wait(PROBE_US);
        }
        rows
    }

    fn has_everywhere(&self, rows: &[Row]) -> bool {
        self.world.nodes.values().all(|node| {
            let has =
                |row: &Row| matches!(node.disk.get(Family::Data, row.as_bytes()), Ok(Some(_)));
            rows.iter().all(has)
        })
    }

    fn check_latencies(&mut self, idle: &[Put], busy: &[Put]) {
        let latency_us = |it: &&Put| it.succeeded_us().map_or(u64::MAX, |at| at - it.sent_us);
        let longest_trip_us = 2 * delay_us(RegionId(1), RegionId(2));
        for node in self.nodes.clone() {
            let [idle, busy] = [idle, busy].map(|puts| {
                let at_node = puts.iter().filter(|it| it.node == node);
                at_node.max_by_key(latency_us)
            });
            if let Some((idle, busy)) = idle.zip(busy) {
                let holds = latency_us(&busy).saturating_sub(longest_trip_us) <= latency_us(&idle);
                let (idle_text, busy_text) = (idle.describe(), busy.describe());
                let text = format!("F3: {busy_text}; on idle links, {idle_text}");
                self.require(holds && idle.succeeded_us().is_some(), text);
            }
        }
    }

    fn overload(&mut self) {
        if let Some(links) = &mut self.world.links {
            (links.bytes_per_second, links.scale) = (RATES[0], Scale::of_bulk(1));
            links.has_dead_bypasses = false;
        }
        self.wait(STARTUP_US);
        let writers = match self.random.chance(500) {
            true => 1,
            false => self.nodes.len(),
        };
        // The peak is at a fraction of this rate, because a value crosses a link both in a vote and in a log entry.
        let link_rate = RATES[0] / LARGE_BYTES as u64;
        let rates = [link_rate / 2, link_rate * 3 / 4, link_rate];
        let peak = rates.map(|it| self.offer(it, writers)).into_iter().max();
        let peak = peak.unwrap_or_default();
        // The first phase builds up the queues.
        self.offer(EXCESS * peak.max(1), writers);
        let rate = self.offer(EXCESS * peak.max(1), writers);
        let text = format!("F6: {rate} writes per second succeeded, after a peak of {peak}");
        self.require(rate > 0 && rate * 100 >= peak * LEAST_PERCENT, text);
        let puts = self.take_puts();
        let is_shed = |it: &Refusal| it.reason == Reason::Overloaded && it.applied == Applied::No;
        let is_wrong = |it: &&Put| {
            let reply = it.reply.as_ref();
            reply.is_none_or(|it| it.1.as_ref().is_some_and(|it| !is_shed(it)))
        };
        let wrong: Vec<&Put> = puts.iter().filter(is_wrong).collect();
        if let Some(first) = wrong.first() {
            let (count, all, first) = (wrong.len(), puts.len(), first.describe());
            self.require(false, format!("F7: {first}, like {count} of {all} writes"));
        }
    }

    /// Sends large strong writes to the first nodes for one phase, at this rate per second. Returns the rate of the successes, without the
    /// first second.
    fn offer(&mut self, rate: u64, writers: usize) -> u64 {
        let from_us = self.world.now_us + SECOND_US;
        for turn in 0..rate * PHASE_US / SECOND_US {
            let node = self.nodes[turn as usize % writers];
            self.put(node, REGISTERS, Level::Strong, LARGE_BYTES);
            self.wait(SECOND_US / rate);
        }
        let successes = self.puts.values().filter_map(Put::succeeded_us);
        successes.filter(|it| *it >= from_us).count() as u64 * SECOND_US / (PHASE_US - SECOND_US)
    }
}
