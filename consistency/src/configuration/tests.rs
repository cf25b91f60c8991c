use super::*;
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
    };
    Topology {
        cluster: ClusterId(u64::MAX),
        regions: (0..).zip(nodes).map(region).collect(),
        keyspaces: ValueType::ALL.map(keyspace).into(),
        system: Some(keyspace(ValueType::Register)),
    }
}

#[test]
fn every_message_comes_back_and_no_part_of_one_is_taken() {
    let next = Arc::new(Configuration {
        version: 7,
        topology: Arc::new(topology(&[2, 1])),
        stores: [(NodeId(0), u64::MAX), (NodeId(2), 1)].into(),
        description: "names".into(),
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
fn a_topology_follows_where_no_shard_moves() {
    type Edit = fn(&mut Topology);
    let cases: [(Edit, bool); 9] = [
        (|it| it.keyspaces[0].ttl = None, true),
        (|it| it.keyspaces[0].mixing = Mixing::StrongWins, true),
        (|it| it.keyspaces.push(it.keyspaces[0].clone()), true),
        (|it| it.keyspaces.truncate(1), false),
        (|it| it.keyspaces.swap(0, 1), false),
        (|it| it.keyspaces[0].shards = 8, false),
        (|it| it.keyspaces[0].regions.push(RegionId(1)), false),
        (|it| it.regions = topology(&[2, 2]).regions, false),
        (|it| it.system = None, false),
    ];
    for (at, (edit, follows)) in cases.into_iter().enumerate() {
        let (before, mut next) = (topology(&[2, 1]), topology(&[2, 1]));
        edit(&mut next);
        assert_eq!(may_follow(&before, &next), follows, "case {at}");
    }
}

/// A decider on a new disk is named by a quorum of the others. Two such quorums that do not meet each hold the old store of the one who
/// asks the other, and only one of the two can have been lost last.
#[test]
fn quorums_of_deciders_meet_also_where_one_names_its_store() {
    let shapes: [&[u16]; 9] = [
        &[1, 1],
        &[2],
        &[3],
        &[1, 1, 1],
        &[2, 1],
        &[2, 2, 1],
        &[3, 1, 1],
        &[1, 1, 1, 1],
        &[4, 2, 1, 1],
    ];
    for shape in shapes {
        let all = deciders(&topology(shape));
        let nodes: Vec<NodeId> = all.nodes().collect();
        let bit = |node: NodeId| 1u32 << nodes.iter().position(|it| *it == node).unwrap();
        let quorums = |voters: &Voters, asker: u32| -> Vec<(u32, u32)> {
            let sets = (0..1 << nodes.len()).filter(|set| set & asker == 0);
            let reached = sets.filter(|set| voters.reached(|node| set & bit(node) != 0));
            reached.map(|set| (set, asker)).collect()
        };
        let mut found = quorums(&all, 0);
        for node in &nodes {
            found.extend(quorums(&all.without(*node), bit(*node)));
        }
        for (one, of_one) in &found {
            for (other, of_other) in &found {
                let crossed = one & of_other != 0 && other & of_one != 0;
                assert!(one & other != 0 || crossed, "{shape:?}: {one:b} {other:b}");
            }
        }
    }
}
