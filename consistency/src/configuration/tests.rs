//! Tests of the rules for topology changes and of the configuration's encoding. A *move* is a rebalancing.

use super::*;
use crate::clock::Hlc;
use crate::version::Origin;

fn topology(nodes: &[u16]) -> Topology {
    let mut next = (0..).map(NodeId);
    let region = |(region, nodes): (u8, &u16)| {
        let nodes = next.by_ref().take(usize::from(*nodes));
        (RegionId(region), nodes.collect())
    };
    let keyspace = |value_type| Keyspace {
        value_type,
        regions: vec![RegionId(0)],
        replicas: 1,
        shards: 4,
        mixing: Mixing::StrongOnly,
        ttl: Some(Duration::from_secs(3)),
        is_regional: false,
    };
    Topology {
        cluster: ClusterId(u64::MAX),
        regions: (0..).zip(nodes).map(region).collect(),
        keyspaces: ValueType::ALL.map(keyspace).into(),
        system: Some(keyspace(ValueType::Register)),
        former: BTreeMap::new(),
        read_only: [].into(),
    }
}

/// Returns the topology after `node` has left the cluster.
fn without(mut topology: Topology, node: u16) -> Topology {
    let node = NodeId(node);
    topology
        .former
        .insert(node, topology.region_of(node).unwrap());
    topology
        .regions
        .values_mut()
        .for_each(|nodes| nodes.retain(|it| *it != node));
    topology
}

#[test]
fn force_removal_is_rejected_if_the_node_is_needed_to_end_the_move() {
    let (before, after) = (topology(&[2, 1]), without(topology(&[2, 1]), 1));
    let step = |moves: &Moves, from, given_up: &[NodeId]| {
        moves.followed_by((from, &after), &given_up.iter().copied().collect(), 4)
    };
    let learning = step(&Moves::default(), &before, &[]).unwrap();
    let moved = learning.next_stage(2).next_stage(3);
    assert_eq!(moved.under_way.as_ref().unwrap().stage, Stage::Moved);
    let refused = step(&moved, &after, &[NodeId(1)]);
    assert_eq!(refused, Err(MoveRefused::NoQuorumLeft));
}

#[test]
fn move_is_rejected_if_it_could_lose_data_or_another_is_in_progress() {
    let (before, after) = (topology(&[3, 1]), without(topology(&[3, 1]), 1));
    let step = |moves: &Moves, topologies, given_up: &[u16]| {
        moves.followed_by(
            topologies,
            &given_up.iter().copied().map(NodeId).collect(),
            5,
        )
    };
    let (none, other) = (Moves::default(), without(after.clone(), 2));
    assert_eq!(step(&none, (&before, &before), &[]), Ok(none.clone()));
    assert_eq!(
        step(&none, (&before, &after), &[0]),
        Err(MoveRefused::Stays(NodeId(0)))
    );
    // Node 1 cannot be force-removed, because it is the only replica of some shard.
    assert_eq!(
        step(&none, (&before, &after), &[1]),
        Err(MoveRefused::NoQuorumLeft)
    );
    // The number of a former node can be reused, but only in its region.
    assert!(step(&none, (&after, &before), &[]).is_ok());
    let mut elsewhere = after.clone();
    elsewhere.former.clear();
    elsewhere
        .regions
        .get_mut(&RegionId(1))
        .unwrap()
        .push(NodeId(1));
    assert_eq!(
        step(&none, (&after, &elsewhere), &[]),
        Err(MoveRefused::Unrelated)
    );
    let (mut several, mut more) = (after.clone(), after.clone());
    several.keyspaces[1].replicas = 2;
    let sealing = step(&none, (&before, &several), &[]).unwrap();
    assert_eq!(sealing.generations_of(RegionId(0)), [0, 5]);
    assert_eq!(sealing.generations_of(RegionId(1)), [0, 0]);
    let sealed = (6..9).fold(sealing, |moves, version| moves.next_stage(version));
    assert_eq!(sealed.generations_of(RegionId(0)), [5, 5]);
    more.keyspaces.push(more.keyspaces[0].clone());
    let with_more = step(&none, (&before, &more), &[]).unwrap();
    let from = &with_more.under_way.as_ref().unwrap().from;
    assert_eq!(
        (&from.regions, &from.keyspaces),
        (&before.regions, &more.keyspaces)
    );
    let meanwhile = step(
        &step(&none, (&before, &after), &[]).unwrap(),
        (&after, &more),
        &[],
    );
    assert_eq!(meanwhile, Ok(with_more));

    // A region with fewer nodes than replicas, such as a witness region that only votes, does not lower a new keyspace's replication factor
    // in other regions.
    let mut wide = before.clone();
    wide.regions.values_mut().next().unwrap().push(NodeId(9));
    wide.keyspaces.push(Keyspace {
        replicas: 2,
        regions: wide.regions.keys().copied().collect(),
        ..before.keyspaces[0].clone()
    });
    let begun = step(&none, (&before, &wide), &[])
        .unwrap()
        .under_way
        .unwrap();
    assert_eq!(begun.from.keyspaces, wide.keyspaces);

    let learning = step(&none, (&before, &after), &[]).unwrap();
    assert_eq!(step(&learning, (&after, &after), &[]), Ok(learning.clone()));
    assert_eq!(
        step(&learning, (&after, &other), &[]),
        Err(MoveRefused::UnderWay)
    );
    let joint = learning.next_stage(6);
    assert_eq!(
        step(&joint, (&after, &before), &[]).unwrap().under_way,
        None
    );
    let moved = joint.next_stage(7);
    assert_eq!(
        step(&moved, (&after, &before), &[]),
        Err(MoveRefused::TooLateToGoBack)
    );
    assert_eq!(
        moved.next_stage(8),
        Moves {
            since: 8,
            done: 7,
            ..none
        }
    );
}

#[test]
fn force_removal_cannot_leave_a_minority_in_a_region_or_be_rolled_back() {
    let mut before = topology(&[3, 1, 1]);
    for keyspace in &mut before.keyspaces {
        (keyspace.regions, keyspace.replicas) = (before.regions.keys().copied().collect(), 3);
    }
    let mut after = (0..3).fold(before.clone(), without);
    after.regions.remove(&RegionId(0));
    for keyspace in after.keyspaces.iter_mut().chain(&mut after.system) {
        keyspace.regions = vec![RegionId(1), RegionId(2)];
    }
    let giving_up = |count| {
        Moves::default().followed_by((&before, &after), &(0..count).map(NodeId).collect(), 1)
    };
    assert!(giving_up(1).is_ok());
    assert_eq!(giving_up(2), Err(MoveRefused::MinorityLeft));
    let back = |moves: &Moves| moves.followed_by((&after, &before), &BTreeSet::new(), 3);
    let learning = giving_up(3).unwrap();
    assert_eq!(back(&learning), Err(MoveRefused::TooLateToGoBack));
}

#[test]
fn configuration_messages_round_trip_and_truncated_ones_are_rejected() {
    let (before, after) = (topology(&[2, 1]), without(topology(&[2, 1]), 1));
    let moves = Moves::default().followed_by((&before, &after), &BTreeSet::new(), 7);
    let eviction = Eviction {
        region: RegionId(1),
        at: Hlc(4),
        known: Hlc(3),
    };
    let next = Arc::new(Configuration {
        version: 7,
        topology: Arc::new(after),
        moves: moves.unwrap(),
        stores: [(NodeId(0), u64::MAX), (NodeId(2), 1)].into(),
        description: "names".into(),
        evictions: Evictions {
            regions: [(eviction.region, eviction)].into(),
            renewed: [(NodeId(2), Hlc(4))].into(),
        },
        default_levels: "levels".into(),
        gaps: [(
            NodeId(2),
            vec![
                Gap {
                    from: Hlc(1),
                    to: Hlc(2)
                };
                2
            ],
        )]
        .into(),
    });
    let origin = Origin {
        node: NodeId(1),
        incarnation: 9,
    };
    let (ballot, store) = (Ballot { n: 5, origin }, 3);
    let accepted = Some((ballot, next.clone()));
    for message in [
        Chain::Chosen(next.clone()),
        Chain::Prepare { version: 8, ballot },
        Chain::Promised {
            ballot,
            store,
            accepted,
        },
        Chain::Accept { ballot, next },
        Chain::Accepted { ballot },
        Chain::Refused { ballot },
    ] {
        let record = message.to_record();
        assert_eq!(Chain::from_record(&record).as_ref(), Ok(&message));
        for length in 0..record.len() {
            assert!(Chain::from_record(&record.slice(..length)).is_err());
        }
    }
}

#[test]
fn topology_change_must_keep_the_meaning_of_node_and_keyspace_numbers() {
    type Edit = fn(&mut Topology);
    let cases: [(Edit, bool); 9] = [
        (|it| it.keyspaces[0].ttl = None, true),
        (|it| it.keyspaces[0].mixing = Mixing::StrongWins, true),
        (|it| it.keyspaces.push(it.keyspaces[0].clone()), true),
        (|it| it.keyspaces.truncate(1), false),
        (|it| it.keyspaces.swap(0, 1), false),
        (|it| it.keyspaces[0].shards = 8, false),
        (|it| it.keyspaces[0].regions.push(RegionId(1)), true),
        (|it| it.regions = topology(&[1, 2]).regions, false),
        (|it| it.system = None, false),
    ];
    for (at, (edit, follows)) in cases.into_iter().enumerate() {
        let (before, mut next) = (topology(&[2, 1]), topology(&[2, 1]));
        edit(&mut next);
        assert_eq!(may_follow(&before, &next), follows, "case {at}");
    }
}
