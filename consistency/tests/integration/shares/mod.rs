//! Tests *quotas*, counters that never go below zero, under faults. Each node may spend only its own *share* of a quota. Despite network
//! partitions and crashes, all clients together never subtract more than was added.

use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Answer, Command, Found, Level};
use proptest::collection::vec;
use proptest::prelude::*;

use super::story::{Fault, Outcome, Steps, Story, applied, config};

const QUOTAS: KeyspaceId = KeyspaceId(8);

enum Asked {
    Read,
    Write(i64),
}

/// Lower and upper bounds for the total amount of a set of writes.
#[derive(Default)]
struct Sum {
    /// A lower bound: the total of the writes that definitely took effect.
    done: i64,
    /// An upper bound, which includes writes with an unknown outcome.
    most: i64,
}

struct Shop {
    story: Story<Asked>,
    row: Row,
    added: Sum,
    taken: Sum,
    read: Vec<i64>,
}

impl Shop {
    fn new(nodes_per_region: u16) -> Shop {
        Shop {
            story: Story::new(Rules::default(), nodes_per_region),
            row: Row::new(QUOTAS, 1, b"tickets", b"", None).unwrap(),
            added: Sum::default(),
            taken: Sum::default(),
            read: Vec::new(),
        }
    }

    fn write(&mut self, node: NodeId, level: Level, by: i64) {
        let command = Command::Increment(self.row.clone(), by);
        self.story.ask(node, level, command, Asked::Write(by));
        // The write counts as possibly applied until it gets a reply.
        let sum = if by > 0 {
            &mut self.added
        } else {
            &mut self.taken
        };
        sum.most += by.abs();
    }

    fn run(&mut self, time: Duration) {
        let outcomes = self.story.run(time);
        self.take(outcomes);
    }

    fn take(&mut self, outcomes: Vec<(Asked, Outcome)>) {
        for (asked, result) in outcomes {
            let Asked::Write(by) = asked else {
                self.read.extend(total(result));
                continue;
            };
            let sum = if by > 0 {
                &mut self.added
            } else {
                &mut self.taken
            };
            match applied(&result) {
                Some(true) => sum.done += by.abs(),
                Some(false) => sum.most -= by.abs(),
                None => {}
            }
        }
    }

    fn step(&mut self, (node, what, number): (usize, u8, usize)) {
        let nodes = &self.story.nodes;
        let (node, other) = (nodes[node % nodes.len()], nodes[number % nodes.len()]);
        let level = [Level::Eventual, Level::Session][number % 2];
        match what {
            0..=1 => self.write(node, level, number as i64 + 1),
            2..=8 => self.write(node, level, -(number as i64) - 1),
            9 => self.story.happen(node, Fault::Disconnected(other)),
            10 => self.story.happen(node, Fault::Healed),
            11 => self.story.happen(node, Fault::CrashedOrStarted),
            _ => self.run(Duration::from_millis(20 * number as u64)),
        }
        if !number.is_multiple_of(4) {
            self.run(Duration::from_millis(1));
        }
    }

    /// The final total at every node.
    fn end(&mut self) -> Vec<i64> {
        let outcomes = self.story.end();
        self.take(outcomes);
        for node in self.story.nodes.clone() {
            let get = Command::Get(self.row.clone());
            self.story.ask(node, Level::Eventual, get, Asked::Read);
            self.run(Duration::from_secs(1));
        }
        std::mem::take(&mut self.read)
    }
}

fn total(result: Outcome) -> Option<i64> {
    match result.ok()?.answer {
        Answer::Read { found, .. } => match found {
            Found::Total(total) => Some(total),
            _ => Some(0),
        },
        _ => None,
    }
}

fn stories() -> impl Strategy<Value = (bool, Steps)> {
    (any::<bool>(), vec((0usize..9, 0u8..15, 0usize..20), 10..80))
}

fn judge(several: bool, steps: Steps) -> Result<(), TestCaseError> {
    let mut shop = Shop::new(if several { 3 } else { 1 });
    for step in steps {
        shop.step(step);
    }
    let left = shop.end();
    prop_assert_eq!(left.len(), shop.story.nodes.len());
    for other in &left {
        prop_assert_eq!(other, &left[0]);
    }
    let Shop { added, taken, .. } = shop;
    prop_assert!(
        taken.done <= added.most,
        "{} of {} were taken",
        taken.done,
        added.most
    );
    let possible = added.done - taken.most..=added.most - taken.done;
    prop_assert!(
        possible.contains(&left[0]),
        "{} left of {possible:?}",
        left[0]
    );
    Ok(())
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn clients_never_spend_more_than_was_added((several, steps) in stories()) {
        judge(several, steps)?;
    }
}
