//! The cost of changing a set does not depend on the size of the set, whether in the log, in the store or in replication.

use super::*;

fn element(number: usize) -> Row {
    let element = format!("element {number:06}");
    Row::new(KeyspaceId(0), 1, b"set", b"", Some(element.as_bytes())).unwrap()
}

/// The bytes that one request writes to each column family, and sends to peers.
fn cost(bench: &mut Fixture, command: Command) -> BTreeMap<&'static str, usize> {
    bench.written.clear();
    bench.sent.clear();
    let id = bench.ask(command, Level::Eventual, Context::new(), 0);
    assert!(bench.replies.remove(&id).unwrap().is_ok());
    let entries = |(_, message): &(NodeId, Message)| match message {
        Message::Append(append) => append.run.entries.iter().map(Bytes::len).sum(),
        _ => 0usize,
    };
    let sent = bench.sent.iter().map(entries).sum();
    let mut cost: BTreeMap<&'static str, usize> = BTreeMap::new();
    for (family, bytes) in &bench.written {
        cost.insert(family.name(), *bytes);
    }
    cost.insert("stream", sent);
    cost
}

#[test]
fn set_change_costs_the_same_in_large_and_small_sets() {
    let mut topology = topology(1, 1, 1);
    topology.keyspaces[0].value_type = ValueType::Set;
    let mut bench = Fixture::of(1, topology);
    bench.greet();
    let mut costs = Vec::new();
    let mut size = 0;
    for upto in [10, 10_000] {
        while size < upto {
            cost(&mut bench, Command::AddElement(element(size)));
            size += 1;
        }
        let added = cost(&mut bench, Command::AddElement(element(size)));
        let removed = cost(&mut bench, Command::RemoveElement(element(size / 2)));
        size += 1;
        costs.push((added, removed));
    }
    let [small, large] = &costs[..] else {
        panic!("{costs:?}");
    };
    for (small, large) in [(&small.0, &large.0), (&small.1, &large.1)] {
        assert!(
            small["log"] > 0 && small["data"] > 0 && small["stream"] > 0,
            "{small:?}"
        );
        for (part, bytes) in small {
            // Larger log positions need more bytes to encode.
            assert!(large[part] <= bytes + 8, "{part}: {small:?}, {large:?}");
        }
    }
}
