//! Tests messages from a node that is not a cluster member and has an outdated *configuration*, the versioned metadata that includes the
//! topology. The receiver replies with its current configuration only if the sender is a former member.

use std::time::Duration;

use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::{ClusterId, NodeId};
use hansa_consistency::message::{Envelope, Message};

use crate::support::Play;

const REMOVED: NodeId = NodeId(0);
const MEMBER: NodeId = NodeId(2);

/// Passes an event to [`MEMBER`], and returns the messages that it sends. The messages are not delivered.
fn sent_by_member(play: &mut Play, event: Event) -> Vec<(NodeId, Envelope)> {
    let now = play.cluster.now_at(MEMBER);
    let machine = play.cluster.machines.get_mut(&MEMBER).unwrap();
    let mut effects = Vec::new();
    let replica = machine.replica.as_mut().unwrap();
    replica.handle(now, event, &machine.disk, &mut effects);
    let sent = effects.into_iter().filter_map(|effect| match effect {
        Effect::Send { to, envelope } => Some((to, envelope)),
        _ => None,
    });
    sent.collect()
}

#[test]
fn removed_nodes_get_the_configuration_but_unknown_nodes_and_other_clusters_do_not() {
    let mut play = Play::new();
    for line in [
        "cluster nodes=2",
        "found a1,b1",
        "move a1 a2,b1",
        "tick 1s",
        "join a2",
        "until a1 removed",
        "tick 5s",
    ] {
        play.run(line);
    }
    play.cluster.now += Duration::from_secs(1);
    let (_, heartbeat) = sent_by_member(&mut play, Event::Tick)
        .into_iter()
        .find(|(_, it)| matches!(it.message, Message::Heartbeat(_)))
        .unwrap();
    let mut is_answered = |cluster: ClusterId, from: NodeId| {
        let outdated = Envelope {
            cluster,
            from,
            configuration: 1,
            ..heartbeat.clone()
        };
        let sent = sent_by_member(&mut play, Event::Received(outdated));
        sent.iter().any(|(to, _)| *to == from)
    };

    assert!(is_answered(heartbeat.cluster, REMOVED));
    assert!(!is_answered(ClusterId::of("another cluster"), REMOVED));
    assert!(!is_answered(heartbeat.cluster, NodeId(99)));
}
