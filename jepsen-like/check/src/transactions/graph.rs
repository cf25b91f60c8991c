//! A graph of dependencies between transactions, and the search for a short cycle in linear time.
//!
//! A *junction* is a node that is not a transaction. It orders m transactions before n others with m + n edges instead of m * n.

use std::collections::VecDeque;
use std::fmt;

/// The number of a cycle's transactions from which a shorter cycle is searched. Each search can visit the whole graph.
const SEARCHES_MAX: usize = 8;

/// The reason why one transaction precedes another. The number is a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dependency {
    /// The second transaction appended after the first.
    WriteWrite(u64),
    /// The second transaction read the element of the first.
    WriteRead(u64),
    /// The first transaction read a list without the element of the second.
    ReadWrite(u64),
    /// The first transaction completed before the second began.
    RealTime,
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dependency::WriteWrite(key) => write!(f, "write-write on key {key}"),
            Dependency::WriteRead(key) => write!(f, "write-read on key {key}"),
            Dependency::ReadWrite(key) => write!(f, "read-write on key {key}"),
            Dependency::RealTime => f.write_str("real time"),
        }
    }
}

/// Transactions, each with the reason why it precedes the next. The last precedes the first.
pub(super) type Cycle = Vec<(usize, Dependency)>;

/// The first nodes are the positions of the transactions, and the junctions follow. Junctions alone must not form a cycle.
pub(super) struct Graph {
    transactions: usize,
    edges: Vec<Vec<(usize, Dependency)>>,
}

impl Graph {
    pub(super) fn new(transactions: usize) -> Graph {
        Graph {
            transactions,
            edges: vec![Vec::new(); transactions],
        }
    }

    pub(super) fn add_junction(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    /// A path through junctions is reported with the dependency of its first edge.
    pub(super) fn add_edge(&mut self, from: usize, to: usize, dependency: Dependency) {
        self.edges[from].push((to, dependency));
    }

    /// Returns a short cycle, or `None` if the graph has no cycle.
    pub(super) fn short_cycle(&self) -> Option<Cycle> {
        let first = self.shortest_cycle_through(self.transaction_on_cycle()?)?;
        let starts = first.iter().take(SEARCHES_MAX);
        let cycles = starts.filter_map(|(start, _)| self.shortest_cycle_through(*start));
        cycles.min_by_key(Vec::len)
    }

    /// A depth-first search. It has its own stack, because a path can be as long as the history.
    fn transaction_on_cycle(&self) -> Option<usize> {
        let mut unvisited: Vec<_> = self.edges.iter().map(|it| it.iter()).collect();
        let mut is_on_path = vec![false; self.edges.len()];
        let mut path = Vec::new();
        for root in 0..self.transactions {
            path.push(root);
            while let Some(&node) = path.last() {
                is_on_path[node] = true;
                match unvisited[node].next() {
                    Some(&(next, _)) if is_on_path[next] => {
                        return path.into_iter().rfind(|it| *it < self.transactions);
                    }
                    Some(&(next, _)) => path.push(next),
                    None => {
                        is_on_path[node] = false;
                        path.pop();
                    }
                }
            }
        }
        None
    }

    /// A breadth-first search in which junctions add no distance.
    fn shortest_cycle_through(&self, start: usize) -> Option<Cycle> {
        let mut reached_from = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while reached_from[start].is_none() {
            let node = queue.pop_front()?;
            for &(next, dependency) in &self.edges[node] {
                if reached_from[next].is_none() {
                    reached_from[next] = Some((node, dependency));
                    match next < self.transactions {
                        true => queue.push_back(next),
                        false => queue.push_front(next),
                    }
                }
            }
        }
        let (mut cycle, mut node) = (Cycle::new(), start);
        while let Some(step) = reached_from[node].take() {
            cycle.push(step);
            node = step.0;
        }
        cycle.retain(|(node, _)| *node < self.transactions);
        cycle.reverse();
        Some(cycle)
    }
}
