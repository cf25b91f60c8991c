//! A step that accepts several ballots for a row emits only the last one. The simulator must also count the earlier votes.

use super::*;
use crate::port::Write;
use crate::register::StrongValue;
use crate::register::acceptor::Accepted;

/// Accepts ballots with these numbers for one row in one step, and returns the step's writes.
fn accept_in_one_step(replica: &mut Replica, numbers: &[u64]) -> Vec<Write> {
    let (row, value) = (row(), Arc::new(StrongValue::default()));
    let mut step = Step::new(Now::default(), &EmptyStore);
    step.reuse(std::mem::take(&mut replica.buffers));
    for &n in numbers {
        replica.store_accepted(&mut step, &row, Ballot { n, origin: PEER }, &value);
    }
    let mut effects = Vec::new();
    replica.buffers = step.finish(1, &mut effects);
    let Some(Effect::Persist(writes)) = effects.into_iter().next() else {
        panic!("the step wrote nothing");
    };
    writes
}

/// The numbers of the ballots that these writes accept.
fn ballot_numbers(writes: &[Write]) -> Vec<u64> {
    let key = layout::slot(&row(), layout::ACCEPTED);
    let votes = writes
        .iter()
        .filter(|it| it.family == Family::Slot && it.key == key);
    votes
        .map(|it| {
            Accepted::from_slot_record(it.value.as_ref().unwrap())
                .unwrap()
                .ballot
                .n
        })
        .collect()
}

#[test]
fn vote_that_its_own_step_overwrites_still_counts() {
    let (mut replica, mut written) = (open(), Vec::new());
    let replaced = replica.record_replaced_votes(|replica| {
        written = accept_in_one_step(replica, &[1, 2, 3]);
    });
    assert_eq!(ballot_numbers(&replaced), [1, 2]);
    assert_eq!(ballot_numbers(&written), [3]);
}

#[test]
fn replaced_votes_are_recorded_only_on_request() {
    let mut replica = open();
    accept_in_one_step(&mut replica, &[1, 2]);
    assert_eq!(replica.buffers.replaced_votes, None);
}
