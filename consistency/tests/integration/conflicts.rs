//! Tests the *conflict log*, in which a node records the register values that lost to concurrent writes. The test generates writes and
//! network partitions, and tracks which value each write replaced. Some node must record every value that a concurrent write overwrote, and
//! no node may record any other value.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::support::Play;

const NODES: [&str; 3] = ["a", "b", "c"];
const KEYS: [&str; 2] = ["k", "l"];

#[derive(Clone, Debug)]
enum Step {
    /// Writes a value that was never written before.
    Put(usize, usize),
    Tick(u16),
    Cut(usize),
    Heal,
    Restart(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..NODES.len(), 0..KEYS.len()).prop_map(|(node, key)| Step::Put(node, key)),
        3 => (0u16..150).prop_map(Step::Tick),
        1 => (0..NODES.len()).prop_map(Step::Cut),
        1 => Just(Step::Heal),
        1 => (0..NODES.len()).prop_map(Step::Restart),
    ];
    proptest::collection::vec(step, 1..40)
}

/// The value that a node returns.
fn shown(play: &mut Play, node: &str, key: &str) -> Option<String> {
    let line = play.run(&format!("{node} get registers/{key}"));
    let value = line.strip_prefix("value ")?;
    value.split(' ').next().map(str::to_owned)
}

/// For each value, the value that it overwrote. The first letter of each value is the key to which it was written.
type Over = BTreeMap<String, Option<String>>;

fn follows(over: &Over, later: &str, earlier: &str) -> bool {
    let mut at = Some(later);
    while let Some(value) = at {
        if value == earlier {
            return true;
        }
        at = over[value].as_deref();
    }
    false
}

fn play(steps: &[Step]) -> (Play, Over) {
    let (mut play, mut over) = (Play::new(), Over::new());
    for (number, step) in steps.iter().enumerate() {
        match step {
            Step::Put(node, key) => {
                let (node, key) = (NODES[*node], KEYS[*key]);
                let before = shown(&mut play, node, key);
                let value = format!("{key}{number}");
                let said = play.run(&format!("{node} put registers/{key} {value}"));
                // The write may be rejected: repeated restarts put a node's clock ahead, and the node then briefly rejects writes.
                assert!(
                    said.contains("written") || said.contains("applied=no"),
                    "{said}"
                );
                if said.contains("written") {
                    over.insert(value, before);
                }
            }
            Step::Tick(ms) => drop(play.run(&format!("tick {ms}ms"))),
            Step::Cut(node) => drop(play.run(&format!("isolate {}", NODES[*node]))),
            Step::Heal => drop(play.run("heal")),
            Step::Restart(node) => {
                play.run(&format!("crash {}", NODES[*node]));
                play.run(&format!("start {}", NODES[*node]));
                // Wait until the peers have confirmed that the restarted node has not lost data. Otherwise the next write would wait for
                // that check, and could overwrite a value that arrived after this test read the row.
                play.run("tick 2s");
            }
        }
    }
    play.run("heal");
    play.run("tick 10s");
    assert_eq!(play.run("digests"), "equal");
    (play, over)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]
    #[test]
    fn the_conflict_log_has_exactly_the_values_lost_to_concurrent_writes(steps in steps()) {
        let (mut play, over) = play(&steps);
        let ledgers: Vec<String> = NODES.map(|node| play.run(&format!("conflicts {node}"))).into();
        let ledgers = ledgers.join("\n");
        let lost = |line: &str| Some(line.split_once(": ")?.1.split(' ').next()?.to_owned());
        let found: Vec<String> = ledgers.lines().filter_map(lost).collect();
        let present: Vec<_> = KEYS.iter().filter_map(|key| shown(&mut play, "a", key)).collect();
        for value in over.keys() {
            let replaced = over.values().flatten().any(|before| before == value);
            if !replaced && !present.contains(value) {
                prop_assert!(found.contains(value), "{value} is gone:\n{ledgers}\n{over:?}");
            }
        }
        for value in &found {
            prop_assert!(!present.contains(value), "{value} won:\n{ledgers}");
            let beside = |other: &&String| {
                other[..1] == value[..1]
                    && !follows(&over, other, value)
                    && !follows(&over, value, other)
            };
            prop_assert!(over.keys().find(beside).is_some(), "{value} was followed:\n{ledgers}\n{over:?}");
        }
    }
}
