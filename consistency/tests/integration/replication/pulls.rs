//! A replica that needs several pulls for a shard continues after each reply, and never has more than one chain of pulls.

use hansa_consistency::replica::BatchSizes;

use super::*;

/// A node's push of one committed entry.
fn push(node: u16, seq: Seq) -> Message {
    let row = row(1, 0);
    Message::Append(Append {
        shard: row.shard(),
        run: run(&row, node, seq, 1),
        committed: seq,
        silent: false,
        others: Vec::new(),
        place: None,
        term: 0,
        roster: 0,
    })
}

/// A replica that has the first three entries of node 1, and sends one entry per reply.
fn source() -> Fixture {
    let mut source = Fixture::new(1, 1, 1);
    let sizes = BatchSizes {
        pull_bytes: 1,
        ..BatchSizes::default()
    };
    source.feed(Event::Resize(Box::new(sizes)));
    for seq in 1..=3 {
        source.receive(1, push(1, seq));
    }
    source
}

/// Returns the source's reply to the pull that the replica has sent to node 1, if it has sent one.
fn reply(bench: &mut Fixture, source: &mut Fixture) -> Option<Message> {
    let mut pulls = bench.sent_to(1);
    pulls.retain(|it| matches!(it, Message::Pull { .. }));
    assert!(pulls.len() <= 1, "{pulls:?}");
    source.receive(2, pulls.pop()?);
    let mut sent = source.sent_to(2).into_iter();
    sent.find(|it| matches!(it, Message::Entries { .. }))
}

fn applied(bench: &Fixture) -> Seq {
    bench.held(row(1, 0).shard()).applied[&origin(1)]
}

/// Returns a replica that has received the pushes 2, 3 and 1, and the reply to the pull that push 2 has caused.
fn after_reordered_pushes(source: &mut Fixture) -> (Fixture, Message) {
    let mut bench = Fixture::new(1, 1, 1);
    for seq in [2, 3, 1] {
        bench.receive(1, push(1, seq));
    }
    assert_eq!(applied(&bench), 1);
    let overtaken = reply(&mut bench, source).unwrap();
    assert!(matches!(overtaken, Message::Entries { more: true, .. }));
    (bench, overtaken)
}

#[test]
fn pulls_continue_after_a_reply_that_a_late_push_has_overtaken() {
    let mut source = source();
    let (mut bench, overtaken) = after_reordered_pushes(&mut source);
    bench.receive(1, overtaken);
    while let Some(next) = reply(&mut bench, &mut source) {
        bench.receive(1, next);
    }
    assert_eq!(applied(&bench), 3);
}

#[test]
fn duplicates_of_an_overtaken_reply_start_no_pull() {
    let (mut bench, overtaken) = after_reordered_pushes(&mut source());
    bench.receive(1, overtaken.clone());
    assert_eq!(bench.pulls_to(1).len(), 1);
    // Progress in another log of the shard does not make a duplicate look new.
    for seq in 1..=2 {
        bench.receive(2, push(2, seq));
        bench.receive(1, overtaken.clone());
        assert_eq!(bench.pulls_to(1), []);
    }
}

#[test]
fn reply_without_a_usable_entry_starts_no_pull() {
    let row = row(1, 0);
    let undecodable = Run {
        entries: vec![Bytes::new()],
        ..run(&row, 1, 1, 1)
    };
    for unusable in [undecodable, run(&row, 1, 2, 1), run(&row, 1, 1, 0)] {
        let mut bench = Fixture::new(1, 1, 1);
        bench.receive(1, push(1, 2));
        assert_eq!(bench.pulls_to(1).len(), 1);
        bench.receive(2, push(2, 1));
        bench.receive(1, entries(&row, vec![unusable], true));
        assert_eq!(bench.pulls_to(1), []);
    }
}
