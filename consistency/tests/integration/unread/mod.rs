//! Tests *siblings*, the concurrent values of a multi-value register, under faults. An acknowledged value remains until a client that has
//! read it replaces it. This holds at every consistency level, despite network partitions and crashes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Answer, Command, Found, Level};
use hansa_consistency::value::Seen;
use proptest::collection::vec;
use proptest::prelude::*;

use super::story::{Fault, Outcome, Steps, Story, applied, config};

/// The keyspace of siblings. If this number were wrong, every write would be rejected and the main test would pass without checking
/// anything. The last test in this file, which must detect a deliberate bug, would then fail.
const SIBLINGS: KeyspaceId = KeyspaceId(6);

type Values = BTreeSet<Bytes>;

/// A write, and the values that its client had read.
struct Write {
    value: Option<Bytes>,
    replaces: Values,
    /// Whether it took effect; `None` while that is not known.
    applied: Option<bool>,
}

enum Asked {
    Read,
    Write(usize),
}

struct Drafts {
    story: Story<Asked>,
    row: Row,
    writes: Vec<Write>,
    /// The values and etag of each read.
    reads: Vec<(Values, Bytes)>,
}

impl Drafts {
    fn new(rules: Rules, nodes_per_region: u16) -> Drafts {
        Drafts {
            story: Story::new(rules, nodes_per_region),
            row: Row::new(SIBLINGS, 1, b"draft", b"", None).unwrap(),
            writes: Vec::new(),
            reads: Vec::new(),
        }
    }

    fn read(&mut self, node: NodeId, level: Level) {
        let command = Command::Get(self.row.clone());
        self.story.ask(node, level, command, Asked::Read);
    }

    /// Writes or deletes. If `read` selects an earlier read, the write replaces the values that this read returned.
    fn write(&mut self, node: NodeId, level: Level, read: Option<usize>, deletes: bool) {
        let known = read.and_then(|at| self.reads.get(at % self.reads.len().max(1)));
        let (replaces, etag) = known.cloned().unwrap_or_default();
        let value = (!deletes).then(|| Bytes::from(self.writes.len().to_string()));
        let seen = Seen::of_etag(&etag).expect("the etag of a read");
        let command = match (&value, read) {
            (Some(value), None) => Command::Put(self.row.clone(), value.clone()),
            _ => Command::Replace(self.row.clone(), seen, value.clone()),
        };
        let asked = Asked::Write(self.writes.len());
        self.story.ask(node, level, command, asked);
        self.writes.push(Write {
            value,
            replaces,
            applied: None,
        });
    }

    fn run(&mut self, time: Duration) {
        let outcomes = self.story.run(time);
        self.take(outcomes);
    }

    fn take(&mut self, outcomes: Vec<(Asked, Outcome)>) {
        for (asked, result) in outcomes {
            match asked {
                Asked::Read => self.reads.extend(shown(result)),
                Asked::Write(at) => self.writes[at].applied = applied(&result),
            }
        }
    }

    fn step(&mut self, (node, what, number): (usize, u8, usize)) {
        let nodes = &self.story.nodes;
        let (node, other) = (nodes[node % nodes.len()], nodes[number % nodes.len()]);
        let level = [Level::Eventual, Level::Session, Level::Strong][number % 3];
        match what {
            0..=3 => self.read(node, level),
            4..=5 => self.write(node, level, None, false),
            6..=8 => self.write(node, level, Some(number), false),
            9 => self.write(node, level, Some(number), true),
            10 => self.story.happen(node, Fault::Disconnected(other)),
            11 => self.story.happen(node, Fault::Healed),
            12 => self.story.happen(node, Fault::CrashedOrStarted),
            _ => self.run(Duration::from_millis(5 * number as u64 * number as u64)),
        }
        // Advance time after most steps but not all, so that some requests overlap.
        if !number.is_multiple_of(4) {
            self.run(Duration::from_millis(1));
        }
    }

    /// The final values at every node.
    fn end(&mut self) -> Vec<Values> {
        let outcomes = self.story.end();
        self.take(outcomes);
        self.reads.clear();
        for node in self.story.nodes.clone() {
            self.read(node, Level::Eventual);
            self.run(Duration::from_secs(1));
        }
        self.reads.drain(..).map(|(values, _)| values).collect()
    }
}

fn shown(result: Outcome) -> Option<(Values, Bytes)> {
    let Answer::Read { found, etag, .. } = result.ok()?.answer else {
        return None;
    };
    let values = match found {
        Found::Siblings(values) => values.into_iter().collect(),
        _ => Values::new(),
    };
    Some((values, etag))
}

fn stories() -> impl Strategy<Value = (bool, Steps)> {
    (any::<bool>(), vec((0usize..9, 0u8..16, 0usize..30), 10..70))
}

fn judge(rules: Rules, several: bool, steps: Steps) -> Result<(), TestCaseError> {
    let mut drafts = Drafts::new(rules, if several { 3 } else { 1 });
    for step in steps {
        drafts.step(step);
    }
    let shown = drafts.end();
    prop_assert_eq!(shown.len(), drafts.story.nodes.len());
    for other in &shown {
        prop_assert_eq!(other, &shown[0]);
    }
    for write in &drafts.writes {
        let Some(value) = &write.value else { continue };
        let replaced = |by: &&Write| by.replaces.contains(value);
        let mut replacing = drafts.writes.iter().filter(replaced);
        if shown[0].contains(value) {
            prop_assert!(write.applied != Some(false), "{value:?} was refused");
            let still = replacing.all(|by| by.applied != Some(true));
            prop_assert!(still, "{value:?} was replaced");
        } else if write.applied == Some(true) {
            let replaced = replacing.any(|by| by.applied != Some(false));
            prop_assert!(replaced, "{value:?} vanished");
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn an_acknowledged_value_stays_until_a_client_that_read_it_replaces_it((several, steps) in stories()) {
        judge(Rules::default(), several, steps)?;
    }
}

#[cfg(feature = "mutants")]
#[test]
fn a_put_that_replaces_an_unread_value_is_detected() {
    use hansa_consistency::mutants::Mutant;
    let error = super::story::first_wrong(Mutant::PutReplacesUnread, &stories(), judge);
    assert!(error.contains("vanished"), "{error}");
}
