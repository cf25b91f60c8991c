//! Tests tombstone collection under partitions, crashes, lost disks, rolled-back disks and evictions. An *eviction* lets tombstone
//! collection continue without an unreachable region. A *story* is a generated sequence of writes and faults. A *canary* is a row that a
//! story writes at most once and may then delete, so its expected state is known. A row that was deleted by a client that had seen it never
//! comes back, and no other row is lost.
//!
//! `HANSA_CANARIES=100000 cargo xtest -p hansa-consistency --test integration canaries` runs that many generated stories.

use hansa_consistency::mutants::Rules;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::support::{Play, is_full_size};

const NODES: [&str; 3] = ["a", "b", "c"];
/// The number of canaries. The first `REGISTERS` are registers, and the others are set elements.
const CANARIES: usize = 6;
const REGISTERS: usize = 4;

#[derive(Clone, Debug)]
enum Step {
    /// Writes a canary, unless it was written before. Each canary is written at most once.
    Write(usize, usize, bool),
    /// Deletes a canary, if it is visible at the node.
    Delete(usize, usize, bool),
    Tick(u16),
    Cut(usize),
    /// Isolates a region and evicts it.
    Evict(usize),
    Heal,
    Restart(usize),
    Copy(usize),
    /// Waits until all writes are replicated, and then rolls the node's store back to the copy that an earlier `Copy` step took.
    Rewind(usize),
    /// Destroys the disk, after all writes have been replicated.
    Destroy(usize),
}

/// The expected state of a canary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Canary {
    Unwritten,
    Alive,
    Deleted,
    /// A write to the canary has an unknown outcome.
    Open,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let at = || (0..NODES.len(), 0..CANARIES, any::<bool>());
    let node = || 0..NODES.len();
    let step = prop_oneof![
        8 => at().prop_map(|(node, canary, strong)| Step::Write(node, canary, strong)),
        8 => at().prop_map(|(node, canary, strong)| Step::Delete(node, canary, strong)),
        5 => (0u16..8000).prop_map(Step::Tick),
        2 => node().prop_map(Step::Cut),
        2 => node().prop_map(Step::Evict),
        2 => Just(Step::Heal),
        1 => node().prop_map(Step::Restart),
        1 => node().prop_map(Step::Copy),
        1 => node().prop_map(Step::Rewind),
        1 => node().prop_map(Step::Destroy),
    ];
    proptest::collection::vec(step, 1..40)
}

struct Story {
    play: Play,
    canaries: [Canary; CANARIES],
    copied: [bool; NODES.len()],
}

impl Story {
    fn new(rules: Rules) -> Story {
        let mut play = Play::with_rules(rules);
        play.run("cluster deleted=1s");
        Story {
            play,
            canaries: [Canary::Unwritten; CANARIES],
            copied: [false; NODES.len()],
        }
    }

    fn shows(&mut self, node: &str, canary: usize) -> bool {
        let shown = match canary < REGISTERS {
            true => self.play.run(&format!("{node} get registers/{canary}")),
            false => self.play.run(&format!("{node} members sets/all")),
        };
        match canary < REGISTERS {
            true => shown.starts_with("value"),
            false => shown.contains(&format!("e{canary}")),
        }
    }

    /// Runs a write, and updates the canary's expected state from the outcome.
    fn write(&mut self, command: &str, strong: bool, canary: usize, then: Canary) {
        let level = if strong { " level=strong" } else { "" };
        let said = self.play.run(&format!("{command}{level}"));
        let before = self.canaries[canary];
        self.canaries[canary] = match said {
            said if said.contains("written") => then,
            said if said.contains("applied=no") => before,
            _ => Canary::Open,
        };
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Write(node, canary, strong) => {
                let node = NODES[node];
                let write = match canary < REGISTERS {
                    true => format!("{node} put registers/{canary} alive"),
                    false => format!("{node} add sets/all e{canary}"),
                };
                if self.canaries[canary] == Canary::Unwritten {
                    self.write(&write, strong, canary, Canary::Alive);
                }
            }
            Step::Delete(node, canary, strong) => {
                let node = NODES[node];
                let delete = match canary < REGISTERS {
                    true => format!("{node} delete registers/{canary}"),
                    false => format!("{node} remove sets/all e{canary}"),
                };
                if self.canaries[canary] == Canary::Alive && self.shows(node, canary) {
                    self.write(&delete, strong, canary, Canary::Deleted);
                }
            }
            Step::Tick(ms) => self.run(&[&format!("tick {ms}ms")]),
            Step::Cut(node) => self.run(&[&format!("isolate {}", NODES[node])]),
            Step::Evict(node) => {
                let (by, node) = (NODES[(node + 1) % NODES.len()], NODES[node]);
                let evict = format!("evict {by} {node}");
                self.run(&[&format!("isolate {node}"), "tick 4s", &evict]);
            }
            Step::Heal => self.run(&["heal"]),
            Step::Restart(node) => self.lose(node, None),
            Step::Copy(node) => {
                self.copied[node] = true;
                self.run(&[&format!("copy {}", NODES[node])]);
            }
            Step::Rewind(node) if self.copied[node] => {
                self.copied[node] = false;
                self.run(&["heal", "tick 40s"]);
                self.lose(node, Some("rewind"));
            }
            Step::Rewind(_) => {}
            Step::Destroy(node) => {
                self.run(&["heal", "tick 40s"]);
                self.lose(node, Some("destroy"));
                // Let this node recover before a later step destroys another disk. Data that a majority loses at once cannot be
                // recovered.
                self.run(&["tick 40s"]);
            }
        }
    }

    fn run(&mut self, commands: &[&str]) {
        for command in commands {
            self.play.run(command);
        }
    }

    fn lose(&mut self, node: usize, how: Option<&str>) {
        let node = NODES[node];
        self.run(&[&format!("crash {node}")]);
        if let Some(how) = how {
            self.run(&[&format!("{how} {node}")]);
        }
        self.run(&[&format!("start {node}")]);
    }
}

/// Runs a story and checks the final state. The cluster starts without a *configuration*, the versioned metadata that all nodes agree on.
/// From step `configured` on, nodes propose a first configuration until one is chosen, so evictions are tested both without and with a
/// configuration.
fn wrong(rules: Rules, steps: &[Step], configured: usize) -> Result<(), String> {
    let mut story = Story::new(rules);
    for (at, step) in steps.iter().enumerate() {
        if at >= configured && story.play.run("configurations") == "a=- b=- c=-" {
            story.run(&[&format!("levels {}", NODES[at % NODES.len()]), "tick 450ms"]);
        }
        story.step(step);
    }
    story.run(&["heal", "tick 90s"]);
    for node in NODES {
        for (canary, is) in story.canaries.into_iter().enumerate() {
            let wanted = match is {
                Canary::Alive => true,
                Canary::Unwritten | Canary::Deleted => false,
                Canary::Open => continue,
            };
            if story.shows(node, canary) != wanted {
                return Err(format!("{canary} is {is:?}, and {node} shows otherwise"));
            }
        }
    }
    match story.play.run("digests").as_str() {
        "equal" => Ok(()),
        differ => Err(differ.to_owned()),
    }
}

#[test]
fn deleted_rows_stay_deleted_and_no_other_row_is_lost() {
    let cases = std::env::var_os("HANSA_CANARIES");
    let usual = if is_full_size() { 200 } else { 50 };
    let cases = cases.map_or(usual, |cases| cases.to_str().unwrap().parse().unwrap());
    let config = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(cases)
    };
    let mut runner = TestRunner::new(config);
    let configured = prop_oneof![Just(0), 0..40usize];
    let played = runner.run(&(steps(), configured), |(steps, configured)| {
        wrong(Rules::default(), &steps, configured).map_err(TestCaseError::fail)
    });
    played.unwrap();
}

/// Checks that a fixed set of stories detects a *mutant*, a deliberate bug in tombstone collection.
#[cfg(feature = "mutants")]
#[test]
fn canaries_notice_that_a_rule_is_broken() {
    use hansa_consistency::mutants::Mutant;
    use proptest::test_runner::{RngAlgorithm, TestRng};
    let unnoticed = |mutant: &Mutant| {
        let config = ProptestConfig {
            max_shrink_iters: 0,
            failure_persistence: None,
            ..ProptestConfig::with_cases(300)
        };
        let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let mut runner = TestRunner::new_with_rng(config, random);
        let played = runner.run(&steps(), |steps| {
            wrong(Rules::without(*mutant), &steps, usize::MAX).map_err(TestCaseError::fail)
        });
        played.is_ok()
    };
    assert!(!unnoticed(&Mutant::ForgottenWhenAgreed));
}
