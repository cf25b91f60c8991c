//! Runs strong operations on one row with large values, in three regions.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, NodeId, OpId, Row};
use hansa_consistency::request::{Answer, Command, Found, Level, Reply, Request};

use super::Play;

pub(crate) const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
pub(crate) const A: NodeId = NODES[0];
pub(crate) const BYTES: usize = 10_000;

pub(crate) fn row() -> Row {
    Row::new(KeyspaceId(0), 1, b"k", b"", None).unwrap()
}

pub(crate) fn value(number: u8) -> Bytes {
    vec![number; BYTES].into()
}

pub(crate) fn cluster() -> Play {
    let mut play = Play::new();
    play.run("cluster keyspaces=1");
    play
}

pub(crate) fn wait(play: &mut Play, time: Duration) {
    play.cluster.run_until(play.cluster.now + time);
}

pub(crate) fn start(play: &mut Play, node: NodeId, command: Command) -> OpId {
    let deadline = play.cluster.now + Duration::from_secs(5);
    let mut request = Request::new(command, Level::Strong, deadline);
    if !request.command.is_read() {
        request.ttl = Some(Duration::from_secs(3600));
    }
    play.cluster.ask(node, request)
}

pub(crate) fn finish(play: &mut Play, id: OpId) -> Reply {
    let cluster = &mut play.cluster;
    cluster.run_until_answered(id, cluster.now + Duration::from_secs(6));
    cluster.outcomes.remove(&id).unwrap().1.unwrap()
}

pub(crate) fn run(play: &mut Play, node: NodeId, command: Command) -> Reply {
    let id = start(play, node, command);
    finish(play, id)
}

pub(crate) fn assert_value_everywhere(play: &mut Play, expected: &Bytes) {
    for (node, level) in NODES
        .iter()
        .flat_map(|it| [(*it, Level::Eventual), (*it, Level::Strong)])
    {
        let deadline = play.cluster.now + Duration::from_secs(5);
        let id = play
            .cluster
            .ask(node, Request::new(Command::Get(row()), level, deadline));
        let Answer::Read { found, .. } = finish(play, id).answer else {
            panic!("not a read");
        };
        assert!(
            found == Found::Value(expected.clone()),
            "{node:?}, {level:?}"
        );
    }
}
