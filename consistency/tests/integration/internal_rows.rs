//! Tests *internal rows*, which Hansa stores in a shard for its own use. They are registers in a keyspace of any type, and clients never
//! see them.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::changes::{self, Cursor, Filter};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, Row, ShardId};
use hansa_consistency::limits::SIBLINGS_BYTES_MAX;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::request::{Answer, Command, Found, Level, Request, Scan};

use crate::support::Play;

const WRITER: NodeId = NodeId(0);
const READER: NodeId = NodeId(1);

fn run(play: &mut Play, node: NodeId, command: Command, level: Level) -> Answer {
    let cluster = &mut play.cluster;
    let deadline = cluster.now + Duration::from_secs(5);
    let id = cluster.ask(node, Request::new(command, level, deadline));
    cluster.run_until_answered(id, deadline);
    cluster.outcomes.remove(&id).unwrap().1.unwrap().answer
}

fn get(play: &mut Play, row: Row) -> Found {
    match run(play, READER, Command::Get(row), Level::Strong) {
        Answer::Read { found, .. } => found,
        other => panic!("{other:?}"),
    }
}

fn assert_looks_empty(play: &mut Play, shard: ShardId) {
    let scan = Command::Scan(Scan::ascending(
        shard.keyspace,
        Bytes::copy_from_slice(&shard.prefix()),
        Bytes::copy_from_slice(&shard.end().unwrap()),
        10,
    ));
    let page = run(play, READER, scan, Level::Eventual);
    assert!(matches!(page, Answer::Page { rows, .. } if rows.is_empty()));

    let (machine, now) = (&play.cluster.machines[&READER], play.cluster.now_at(READER));
    let replica = machine.replica.as_ref().unwrap();
    let resolved = replica.resolved_times(now, shard.keyspace, ChangeLevel::Eventual);
    let resolved = resolved.unwrap();
    let all = Filter {
        shards: vec![shard],
        prefix: Bytes::new(),
    };
    for cursor in [Cursor::at(&resolved, Hlc::ZERO), Cursor::rows(&resolved)] {
        let page = changes::read(&machine.disk, &resolved, (&cursor, &all), None, usize::MAX);
        assert!(page.unwrap().changes.is_empty(), "{shard:?}");
    }
}

#[test]
fn internal_rows_are_hidden_registers_in_every_type_of_keyspace() {
    let mut play = Play::new();
    play.run("cluster history=60m");
    play.run("tick 2s");
    let shards: Vec<ShardId> = play.cluster.topology.shards().collect();
    let value = Bytes::from(vec![7; SIBLINGS_BYTES_MAX + 1]);
    for shard in &shards {
        let put = Command::Put(Row::internal(*shard, b"name"), value.clone());
        run(&mut play, WRITER, put, Level::Strong);
    }
    play.run("tick 2s");
    for shard in &shards {
        assert_looks_empty(&mut play, *shard);
    }
    // One keyspace has a time to live of 30 s. Wait longer than that, to check that it does not apply to internal rows.
    play.run("tick 40s");
    for shard in shards {
        let row = Row::internal(shard, b"name");
        let found = get(&mut play, row.clone());
        assert!(found == Found::Value(value.clone()), "{shard:?}");
        run(
            &mut play,
            WRITER,
            Command::Delete(row.clone()),
            Level::Strong,
        );
        assert_eq!(get(&mut play, row), Found::Nothing);
    }
}
