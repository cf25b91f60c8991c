//! Compares the list checker with a search through all orders, on small random histories.

use super::*;
use crate::random::Random;

/// Returns whether some order of the acknowledged transactions, with any of those whose outcome is unknown, explains all reads.
fn has_order(remaining: &[&Transaction], lists: &BTreeMap<u64, Vec<u64>>) -> bool {
    let acknowledged = || remaining.iter().filter(|it| it.outcome == Outcome::Ok);
    let can_be_next = |index: usize| {
        let mut others = remaining.to_vec();
        let next = others.remove(index);
        if next.outcome == Outcome::Fail || acknowledged().any(|it| it.complete_ns < next.invoke_ns)
        {
            return false;
        }
        let (mut executed, mut lists) = (next.accesses().to_vec(), lists.clone());
        execute(&mut executed, &mut lists);
        let mut pairs = next.accesses().iter().zip(&executed);
        let is_explained = pairs.all(|(seen, real)| seen.read.is_none() || seen == real);
        (is_explained || next.outcome == Outcome::Unknown) && has_order(&others, &lists)
    };
    acknowledged().next().is_none() || (0..remaining.len()).any(can_be_next)
}

/// Records a database that sometimes misreports outcomes, reads old lists, and loses or repeats appends.
fn faulty_history(seed: u64) -> Vec<Transaction> {
    let (mut random, mut workload) = (Random::new(seed), ListWorkload::new(!seed, 3, 10));
    let (mut lists, mut transactions) = (BTreeMap::new(), Vec::new());
    for step in 0..random.between(2, 7) {
        let outcomes = [
            Outcome::Ok,
            Outcome::Ok,
            Outcome::Ok,
            Outcome::Fail,
            Outcome::Unknown,
        ];
        let outcome = *random.pick(&outcomes).unwrap();
        let mut accesses = workload.transaction();
        let applies = match outcome {
            Outcome::Ok => 950,
            Outcome::Fail => 50,
            Outcome::Unknown => 700,
        };
        if random.chance(applies) {
            execute(&mut accesses, &mut lists);
        }
        for access in &mut accesses {
            let list = lists.entry(access.key).or_default();
            match (random.below(40), &mut access.read) {
                (0, _) => list.extend(access.append),
                (1, _) => list.truncate(list.len().saturating_sub(1)),
                (2..8, Some(read)) => read.truncate(read.len().saturating_sub(1)),
                (8..20, read) => *read = None,
                _ => {}
            }
        }
        transactions.push(ended(outcome, step + random.below(9), &accesses));
    }
    transactions
}

#[test]
fn lists_agree_with_brute_force() {
    let mut verdicts = BTreeMap::<&str, usize>::new();
    for seed in 0..10_000 {
        let transactions = faulty_history(seed);
        let kinds = kinds(&transactions);
        let is_valid = has_order(&Vec::from_iter(&transactions), &BTreeMap::new());
        assert_eq!(
            kinds.is_empty(),
            is_valid,
            "seed {seed}: {kinds:?} in {transactions:?}"
        );
        *verdicts
            .entry(kinds.first().unwrap_or(&"valid"))
            .or_default() += 1;
    }
    // Valid histories and five kinds of anomaly.
    assert_eq!(verdicts.len(), 6, "{verdicts:?}");
    assert!(verdicts.values().all(|it| *it >= 20), "{verdicts:?}");
}
