//! Delegation: a write in one round trip between regions.
//!
//! The proposer does not wait for remote promises. It sends its own promise and its *batch* of operations on one row along a route of
//! replicas, as in chain replication (van Renesse, Schneider 2004). Each replica promises the ballot and adds its state of the row. The
//! replica whose promise completes the quorum is the *delegate*. It applies the batch and accepts the result. The result returns along the
//! route, and every replica accepts it, the proposer last.
//!
//! With one replica per region, the route is one replica in another region. With three replicas per region, the route is one more replica
//! in the proposer's region and two in the other region. The phases and votes are the same as in an ordinary Paxos round. Only the node
//! that applies the operations differs.
//!
//! Two rules keep a ballot from getting two values. A replica promises each ballot at most once, so it rejects a
//! duplicate message. A proposer sends each ballot along only one route, and uses a new ballot after a timeout.

use crate::key::NodeId;
use crate::mutants::Mutant;
use crate::quorum::Voters;
use crate::register::acceptor::{Nack, Slot};
use crate::register::batches::{Batch, Executed, recalls_any};
use crate::register::proposer::{Base, Promise};
use crate::register::strong_value::Place;
use crate::version::Ballot;

/// The promises that a batch has collected along its route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Promises {
    /// The replicas that promised, in order, starting with the proposer.
    pub by: Vec<NodeId>,
    /// Their merged states of the row.
    pub joined: Promise,
}

/// The result of handling a delegated batch at one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Taken {
    /// The replica promised, but more promises are needed.
    Promised(Promises),
    /// The replica completed the quorum, applied the batch and accepted the result.
    Executed(Executed),
}

impl Promises {
    /// Creates a collection that contains only the proposer's own promise.
    pub fn of(proposer: NodeId, promise: Promise) -> Promises {
        Promises {
            by: vec![proposer],
            joined: promise,
        }
    }
}

/// Adds this replica's promise for the ballot of `place`, and executes the batches if that completes a quorum. `own` is the replica's ID
/// and its state of the row. `slot` is the replica's promised ballot and accepted value for the row. It changes only in memory, so the
/// caller must store it before responding.
///
/// # Errors
/// [`Nack`] if an equal or higher ballot was promised. The slot is then unchanged.
pub fn take_delegated(
    slot: &mut Slot,
    mut promises: Promises,
    own: (NodeId, Promise),
    voters: &Voters,
    batches: &[Batch],
    place: Place,
) -> Result<Taken, Nack> {
    let rules = place.rules;
    let mut promised = slot.clone();
    if let Err(nack) = promised.prepare(place.ballot) {
        if !rules.broken(Mutant::DelegateNotStrict) {
            return Err(nack);
        }
        promised.promised = place.ballot;
    }
    promises.by.push(own.0);
    if rules.broken(Mutant::DelegateIgnoresPromise) {
        (promises.joined.accepted, promises.joined.value) = (Ballot::ZERO, None);
    }
    promises.joined.join(own.1);
    if !voters.reached(|node| promises.by.contains(&node)) {
        *slot = promised;
        return Ok(Taken::Promised(promises));
    }
    let mut base = Base::of(promises.joined, false, rules);
    base.absorb_batches(batches, rules);
    let (absorbed, recalled) = (base.absorbed, recalls_any(&base.value, batches));
    let (value, outcomes) = base.apply_batches(batches, place);
    promised.accept(place.ballot, &value, rules)?;
    debug_assert!(
        (slot.promised < place.ballot && promised.accepted == place.ballot) || rules.has_mutant(),
        "a delegate executes a ballot only if it had not promised that ballot before"
    );
    *slot = promised;
    Ok(Taken::Executed(Executed {
        value,
        outcomes,
        absorbed,
        recalled,
        moment: place.hlc,
    }))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::clock::Hlc;
    use crate::key::RegionId;
    use crate::mutants::Rules;
    use crate::register::operation::{Action, Operation, Outcome};
    use crate::register::{Expect, Watermark};
    use crate::topology::ValueType;
    use crate::version::Origin;

    fn ballot(n: u64) -> Ballot {
        let origin = Origin {
            node: NodeId(0),
            incarnation: 1,
        };
        Ballot { n, origin }
    }

    fn place(n: u64) -> Place {
        Place {
            ballot: ballot(n),
            hlc: Hlc(n),
            value_type: ValueType::Register,
            floor: Watermark::default(),
            dedup_sessions: 8,
            rules: Rules::default(),
            is_regional: false,
        }
    }

    fn voters(regions: u16) -> Voters {
        let alone = |n: u16| (RegionId(n as u8), vec![NodeId(n)]);
        Voters::new((0..regions).map(alone).collect())
    }

    fn put(value: &'static str) -> Operation {
        Operation::new(Action::Put(Bytes::from_static(value.as_bytes())))
    }

    fn batch(n: u64, what: &[Operation]) -> Batch {
        Batch {
            proposer: ballot(n).origin,
            group: n,
            oldest: n,
            operations: what.to_vec(),
            eventual: None,
        }
    }

    fn promise(slot: &Slot) -> Promise {
        Promise {
            accepted: slot.accepted,
            value: slot.value.clone(),
            eventual: None,
        }
    }

    fn run(
        slot: &mut Slot,
        requester: &Slot,
        n: u64,
        what: &[Operation],
    ) -> Result<Executed, Nack> {
        let requester = Promises::of(NodeId(0), promise(requester));
        let own = (NodeId(1), promise(slot));
        match take_delegated(
            slot,
            requester,
            own,
            &voters(3),
            &[batch(n, what)],
            place(n),
        )? {
            Taken::Executed(executed) => Ok(executed),
            Taken::Promised(promises) => panic!("{promises:?} are a quorum"),
        }
    }

    #[test]
    fn delegate_builds_on_the_newer_of_two_promises() {
        let (mut requester, mut slot) = (Slot::default(), Slot::default());
        let first = run(&mut slot, &requester, 5, &[put("old")]).unwrap();
        assert_eq!((slot.promised, slot.accepted), (ballot(5), ballot(5)));
        let newer = run(&mut requester, &slot, 7, &[put("new")]).unwrap();
        assert_eq!(newer.value.strong_version, first.value.strong_version + 1);
        let etag = newer.value.etag();
        let swap = Operation {
            action: Action::CompareAndSet(Expect::Etag(etag), None),
            ..put("")
        };
        let swapped = run(&mut slot, &requester, 9, &[swap]).unwrap();
        assert!(matches!(swapped.outcomes[..], [Outcome::Done { .. }]));
        assert_eq!(swapped.value.strong_version, newer.value.strong_version + 1);
    }

    #[test]
    fn delegate_rejects_a_duplicate_ballot_and_a_ballot_below_its_promise() {
        let (requester, mut slot) = (Slot::default(), Slot::default());
        run(&mut slot, &requester, 5, &[put("a")]).unwrap();
        let before = slot.clone();
        for n in [5, 4] {
            let refused = run(&mut slot, &requester, n, &[put("b")]);
            let promised = ballot(5);
            assert_eq!(refused, Err(Nack { promised }));
        }
        assert_eq!(slot, before);
    }

    #[test]
    fn batch_is_forwarded_until_a_quorum_has_promised() {
        let replicas = |n: u16| (RegionId(n as u8), (3 * n..3 * n + 3).map(NodeId).collect());
        let voters = Voters::new((0..3).map(replicas).collect());
        let mut slots = vec![Slot::default(); 9];
        // Node 1 has accepted an earlier value. The batch must build on that value, although a later node on the route applies it.
        let held = run(&mut slots[1], &Slot::default(), 3, &[put("held")]).unwrap();
        slots[0].prepare(ballot(5)).unwrap();
        let mut promises = Promises::of(NodeId(0), promise(&slots[0]));
        let batches = [batch(5, &[put("new")])];
        for node in [1, 3] {
            let own = (NodeId(node), promise(&slots[usize::from(node)]));
            let slot = &mut slots[usize::from(node)];
            let taken = take_delegated(slot, promises, own, &voters, &batches, place(5)).unwrap();
            let Taken::Promised(more) = taken else {
                panic!("node {node} executed it");
            };
            assert_eq!(slot.promised, ballot(5));
            promises = more;
        }
        assert_eq!(promises.by, [NodeId(0), NodeId(1), NodeId(3)]);
        assert_eq!(promises.joined.accepted, ballot(3));
        let own = (NodeId(4), promise(&slots[4]));
        let taken = take_delegated(&mut slots[4], promises, own, &voters, &batches, place(5));
        let Ok(Taken::Executed(executed)) = taken else {
            panic!("{taken:?}");
        };
        let version = held.value.strong_version + 1;
        assert_eq!(executed.value.strong_version, version);
        assert_eq!(slots[4].accepted, ballot(5));
    }
}
