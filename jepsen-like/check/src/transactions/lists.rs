//! Strict serializability: the committed transactions have one order that explains every read and respects real time.
//!
//! The method is that of Jepsen's Elle. Elements are unique and lists only grow, so the longest observed list of a key gives the
//! order of its appends. A transaction with an unknown outcome counts as committed if one of its elements was read. The history is
//! strictly serializable exactly if all lists are valid and the dependencies between committed transactions have no cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Dependency, Graph};
use super::history::{Anomaly, History, Outcome, Transaction};

/// A list that a transaction with the outcome `Ok` read, and the element that it then appended.
#[derive(Clone, Copy)]
struct Read<'a> {
    position: usize,
    list: &'a [u64],
    append: Option<u64>,
}

impl Read<'_> {
    fn list_after(&self) -> impl Iterator<Item = u64> {
        self.list.iter().copied().chain(self.append)
    }
}

/// The accesses to one key.
#[derive(Default)]
struct Accesses<'a> {
    /// The position of the transaction that tried to append each element.
    writers: BTreeMap<u64, usize>,
    reads: Vec<Read<'a>>,
}

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let transactions = &history.transactions[..];
    let keys = match group_by_key(transactions) {
        Ok(keys) => keys,
        Err(anomaly) => return vec![anomaly],
    };
    let is_ok = |it: &Transaction| it.outcome == Outcome::Ok;
    let mut is_committed: Vec<bool> = transactions.iter().map(is_ok).collect();
    let (mut anomalies, mut orders) = (Vec::new(), Vec::new());
    for (&key, accesses) in &keys {
        match accesses.order(key, transactions) {
            Ok(order) => {
                for &writer in &order {
                    is_committed[writer] = true;
                }
                orders.push((key, accesses, order));
            }
            Err(anomaly) => anomalies.push(anomaly),
        }
    }
    let mut graph = Graph::new(transactions.len());
    for (key, accesses, order) in orders {
        let observed: BTreeSet<usize> = order.iter().copied().collect();
        let mut unobserved: Vec<usize> = accesses.writers.values().copied().collect();
        unobserved.retain(|it| is_committed[*it] && !observed.contains(it));
        match accesses.lost_element(key, &unobserved, transactions) {
            Some(anomaly) => anomalies.push(anomaly),
            None => accesses.add_dependencies(key, &order, &unobserved, &mut graph),
        }
    }
    add_real_time(transactions, &mut graph);
    anomalies.extend(find_cycle(&graph));
    anomalies
}

fn group_by_key(transactions: &[Transaction]) -> Result<BTreeMap<u64, Accesses<'_>>, Anomaly> {
    let mut keys = BTreeMap::<u64, Accesses>::new();
    for (position, transaction) in transactions.iter().enumerate() {
        if transaction.outcome == Outcome::Ok && transaction.complete_ns < transaction.invoke_ns {
            let text = "a transaction completes before it begins".to_owned();
            return Err(Anomaly::new("malformed", text, &[position]));
        }
        let mut own_keys = BTreeSet::new();
        for access in transaction.accesses() {
            let (key, append) = (access.key, access.append);
            if !own_keys.insert(key) {
                let text = format!("a transaction has key {key} twice");
                return Err(Anomaly::new("malformed", text, &[position]));
            }
            let accesses = keys.entry(key).or_default();
            if let Some(other) = append.and_then(|it| accesses.writers.insert(it, position)) {
                let text = format!("two transactions append the same element to key {key}");
                return Err(Anomaly::new("malformed", text, &[other, position]));
            }
            if let (Outcome::Ok, Some(list)) = (transaction.outcome, &access.read) {
                accesses.reads.push(Read {
                    position,
                    list,
                    append,
                });
            }
        }
    }
    Ok(keys)
}

impl Accesses<'_> {
    /// Returns the writers of the longest list in order. Fails if the list is invalid, or if another list is not its prefix.
    fn order(&self, key: u64, transactions: &[Transaction]) -> Result<Vec<usize>, Anomaly> {
        let Some(longest) = self.reads.iter().max_by_key(|it| it.list_after().count()) else {
            return Ok(Vec::new());
        };
        let reader = longest.position;
        let (mut order, mut seen) = (Vec::new(), BTreeSet::new());
        for element in longest.list_after() {
            let Some(&writer) = self.writers.get(&element) else {
                let text = format!("key {key} contains {element}, which no transaction appended");
                return Err(Anomaly::new("unwritten_element", text, &[reader]));
            };
            if transactions[writer].outcome == Outcome::Fail {
                let text = format!("key {key} contains {element}, whose transaction failed");
                return Err(Anomaly::new("aborted_element", text, &[writer, reader]));
            }
            if !seen.insert(element) {
                let text = format!("key {key} contains {element} twice");
                return Err(Anomaly::new("duplicated_element", text, &[writer, reader]));
            }
            order.push(writer);
        }
        for read in &self.reads {
            let mut pairs = read.list_after().zip(longest.list_after());
            if let Some((one, other)) = pairs.find(|(one, other)| one != other) {
                let text =
                    format!("two lists of key {key} have {one} and {other} in the same place");
                let readers = [read.position, reader];
                return Err(Anomaly::new("incompatible_order", text, &readers));
            }
        }
        Ok(order)
    }

    /// Finds an acknowledged append that no list contains, although a read began after it.
    fn lost_element(
        &self,
        key: u64,
        unobserved: &[usize],
        transactions: &[Transaction],
    ) -> Option<Anomaly> {
        let readers = self.reads.iter().map(|it| it.position);
        let reader = readers.max_by_key(|it| transactions[*it].invoke_ns)?;
        let writer = unobserved.iter().copied().find(|it| {
            let writer = &transactions[*it];
            writer.outcome == Outcome::Ok && writer.complete_ns < transactions[reader].invoke_ns
        })?;
        let text = format!("an acknowledged append to key {key} is missing from all later reads");
        Some(Anomaly::new("lost_element", text, &[writer, reader]))
    }

    /// The `unobserved` writers follow the longest list, in an unknown order.
    fn add_dependencies(&self, key: u64, order: &[usize], unobserved: &[usize], graph: &mut Graph) {
        let end = graph.add_junction();
        let writer_at = |index: usize| order.get(index).copied().unwrap_or(end);
        for (index, &writer) in order.iter().enumerate() {
            graph.add_edge(writer, writer_at(index + 1), Dependency::WriteWrite(key));
        }
        for &writer in unobserved {
            graph.add_edge(end, writer, Dependency::WriteWrite(key));
        }
        // The write-write edges already order a reader that also appends.
        for read in self.reads.iter().filter(|it| it.append.is_none()) {
            let length = read.list.len();
            if let Some(&writer) = order[..length].last() {
                graph.add_edge(writer, read.position, Dependency::WriteRead(key));
            }
            graph.add_edge(read.position, writer_at(length), Dependency::ReadWrite(key));
        }
    }
}

/// Adds a chain with one junction for each acknowledgment. A transaction follows the last junction before its start.
fn add_real_time(transactions: &[Transaction], graph: &mut Graph) {
    let mut acknowledged: Vec<usize> = (0..transactions.len()).collect();
    acknowledged.retain(|it| transactions[*it].outcome == Outcome::Ok);
    acknowledged.sort_by_key(|it| transactions[*it].complete_ns);
    let mut chain = Vec::new();
    for &position in &acknowledged {
        let junction = graph.add_junction();
        graph.add_edge(position, junction, Dependency::RealTime);
        if let Some(&previous) = chain.last() {
            graph.add_edge(previous, junction, Dependency::RealTime);
        }
        chain.push(junction);
    }
    for (position, transaction) in transactions.iter().enumerate() {
        let is_earlier = |it: &usize| transactions[*it].complete_ns < transaction.invoke_ns;
        if let Some(&junction) = chain[..acknowledged.partition_point(is_earlier)].last() {
            graph.add_edge(junction, position, Dependency::RealTime);
        }
    }
}

fn find_cycle(graph: &Graph) -> Option<Anomaly> {
    let cycle = graph.short_cycle()?;
    let positions: Vec<usize> = cycle.iter().map(|(position, _)| *position).collect();
    let mut steps = Vec::new();
    for ((from, dependency), to) in cycle.iter().zip(positions.iter().cycle().skip(1)) {
        let (from, to) = (from + 1, to + 1);
        steps.push(format!("line {from} precedes line {to} ({dependency})"));
    }
    Some(Anomaly::new("cycle", steps.join(", "), &positions))
}
