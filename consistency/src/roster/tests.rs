//! Tests of *rosters*, which record the replicas of a region that may write and the positions at which closed logs end. A *term* is one
//! period in which a replica may write. An acceptor *fences* a replica by rejecting its log entries.

use proptest::prelude::*;

use super::*;

const X: NodeId = NodeId(0);
const SHARD: ShardId = ShardId {
    keyspace: KeyspaceId(1),
    index: 2,
};

fn nodes(count: u16) -> impl Iterator<Item = NodeId> {
    (0..count).map(NodeId)
}

fn origin(node: NodeId, incarnation: u32) -> Origin {
    Origin { node, incarnation }
}

fn ballot(n: u64) -> Ballot {
    Ballot {
        n,
        origin: origin(NodeId(1), 1),
    }
}

fn ends(incarnation: u32, seq: Seq) -> Ends {
    Ends::from([((SHARD, origin(X, incarnation)), seq)])
}

#[test]
fn roster_with_200_000_ended_logs_fits_in_a_message() {
    let shard = ShardId {
        keyspace: KeyspaceId(255),
        index: 4095,
    };
    let end = |number| {
        (
            (shard, origin(NodeId(1023), u32::MAX - number as u32)),
            1 << 27,
        )
    };
    let ends = (0..200_000).map(end).collect();
    let bytes = Roster::first(nodes(3)).closing(X, ends).to_record().len();
    assert!(bytes < 7 << 19, "{bytes}");
}

#[test]
fn write_term_of_a_node_ends_when_the_roster_closes_its_logs_or_starts_its_next_term() {
    let first = Roster::first(nodes(3));
    assert!(!first.has_ended(X, 0));
    let closed = first.closing(X, ends(1, 5));
    assert!(closed.has_ended(X, 0) && closed.term(X).is_none());
    let opened = closed.opening(X, ends(2, 0));
    assert_eq!(opened.term(X), Some(2));
    assert!(opened.has_ended(X, 0) && !opened.has_ended(X, 2));
    assert_eq!(first.opening(X, Ends::new()).term(X), Some(1));
    assert!(!opened.has_ended(NodeId(1), 0));
}

#[test]
fn recorded_log_end_never_changes() {
    let closed = Roster::first(nodes(3)).closing(X, ends(1, 5));
    let again = closed.opening(X, ends(1, 9)).closing(X, ends(1, 7));
    assert_eq!(again.ends(), &ends(1, 5));
    assert_eq!(again.new_ends(&closed).count(), 0);
}

#[test]
fn log_ends_at_the_longest_reported_prefix() {
    let log = (SHARD, origin(X, 1));
    let other = (SHARD, origin(X, 2));
    let found = longest([(log, 3), (other, 0), (log, 5), (log, 4)]);
    assert_eq!(found, Ends::from([(log, 5), (other, 0)]));
}

#[test]
fn acceptor_rejects_lower_ballots_and_all_entries_after_a_promise() {
    let known = Roster::first(nodes(3));
    let mut acceptor = Acceptor::default();
    assert!(acceptor.takes(X, 0, &known));
    assert_eq!(acceptor.prepare(ballot(2), 1, &known), Ok(None));
    assert!(!acceptor.takes(X, 0, &known));
    assert!(!acceptor.takes(NodeId(1), 0, &known));
    let nack = Err(Nack {
        promised: ballot(2),
    });
    assert_eq!(acceptor.prepare(ballot(1), 1, &known), nack.clone());
    // Only the next version can be prepared.
    assert_eq!(acceptor.prepare(ballot(3), 2, &known), nack);
    let next = Arc::new(known.closing(X, Ends::new()));
    assert!(acceptor.accept(ballot(1), &next, &known).is_err());
    // The acceptor keeps rejecting X's entries of term 0, although the proposal failed. X can write again only in a new
    // term.
    let begun = known.opening(X, ends(1, 1));
    acceptor.learn(&begun);
    assert!(acceptor.takes(X, 1, &begun) && acceptor.refuses(X, 0));
}

#[test]
fn accepted_roster_is_kept_until_its_version_is_known_to_be_chosen() {
    let known = Roster::first(nodes(3));
    let mut acceptor = Acceptor::default();
    let closed = Arc::new(known.closing(X, ends(1, 5)));
    assert_eq!(acceptor.newest(&known), 0);
    assert_eq!(acceptor.accept(ballot(1), &closed, &known), Ok(()));
    assert_eq!(
        (acceptor.unresolved(), acceptor.newest(&known)),
        (Some(1), 1)
    );
    acceptor.learn(&known);
    assert_eq!(
        acceptor.unresolved(),
        Some(1),
        "an older one settles nothing"
    );
    let found = acceptor.prepare(ballot(2), 1, &known);
    assert_eq!(found, Ok(Some((ballot(1), closed.clone()))));
    acceptor.learn(&closed);
    assert_eq!((acceptor.unresolved(), acceptor.newest(&closed)), (None, 1));
}

#[test]
fn the_last_roster_ends_all_logs() {
    let first = Roster::first(nodes(3));
    let last = first.last(&ends(1, 5));
    assert!(last.is_last() && !first.closing(X, Ends::new()).is_last());
    assert_eq!((last.version(), last.ends()), (1, &ends(1, 5)));
    let closed = first.closing(X, Ends::new());
    assert!(closed.last(&ends(1, 5)).ends().is_empty());
}

fn rosters() -> impl Strategy<Value = Roster> {
    let step = (0u16..5, any::<bool>(), 1u32..4, 0u64..300);
    (1u16..6, proptest::collection::vec(step, 0..6)).prop_map(|(count, steps)| {
        let mut roster = Roster::first(nodes(count));
        for (node, open, incarnation, seq) in steps {
            let node = NodeId(node % count);
            let ends = Ends::from([((SHARD, origin(node, incarnation)), seq)]);
            roster = match open {
                true => roster.opening(node, ends),
                false => roster.closing(node, ends),
            };
        }
        roster
    })
}

proptest! {
    #[test]
    fn rosters_and_acceptors_round_trip(roster in rosters(), n in 0u64..9, fence in 0u16..5) {
        prop_assert_eq!(Roster::from_record(&roster.to_record()), Ok(roster.clone()));
        let mut acceptor = Acceptor::default();
        let version = roster.version() + 1;
        let next = Arc::new(roster.closing(NodeId(fence), Ends::new()));
        prop_assert!(acceptor.prepare(ballot(n), version, &roster).is_ok());
        prop_assert_eq!(Acceptor::from_record(&acceptor.to_record()), Ok(acceptor.clone()));
        prop_assert!(acceptor.accept(ballot(n), &next, &roster).is_ok());
        prop_assert_eq!(Acceptor::from_record(&acceptor.to_record()), Ok(acceptor));
    }
}
