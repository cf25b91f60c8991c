//! Converts heartbeats to and from protobuf, field by field.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::message::{Echo, Heartbeat, Prefix};
use hansa_proto::v1;

use super::envelope::{Read, need, prefix_from, prefix_to, shard_from, shard_to, stored};

pub(super) fn heartbeat_to(heartbeat: Heartbeat) -> v1::PeerHeartbeat {
    let assigned = |(shard, origin, seq)| v1::Assigned {
        shard: shard_to(shard),
        end: Some(prefix_to(Prefix { origin, seq })),
    };
    let accepted = |(shard, version)| v1::AcceptedRoster {
        shard: shard_to(shard),
        version,
    };
    v1::PeerHeartbeat {
        ping: heartbeat.ping,
        echo: heartbeat.echo.map(|echo| v1::Echo {
            ping: echo.ping,
            held_us: echo.held_us,
        }),
        since: heartbeat.since,
        assigned: heartbeat.assigned.into_iter().map(assigned).collect(),
        digest: heartbeat.digest,
        votes: heartbeat.votes,
        lost: heartbeat.lost,
        urgent: heartbeat.urgent,
        quorum_us: heartbeat.quorum_us,
        rosters: heartbeat.rosters.iter().map(|r| r.to_record()).collect(),
        accepted: heartbeat.accepted.into_iter().map(accepted).collect(),
        evicted: heartbeat.evicted.iter().map(Encode::to_record).collect(),
        renewed: heartbeat.renewed.iter().map(Encode::to_record).collect(),
        remembers: heartbeat.remembers,
        more: heartbeat.more,
        // Version 0.5.0 splits its list only for a peer that sets this.
        takes_more: true,
        clock_ms: heartbeat.clock_ms,
        agreed_ms: heartbeat.agreed_ms,
        configuration: 0,
        stage_done: heartbeat.stage_done,
        applied_hlc: heartbeat.applied.map(|it| it.0),
        store: heartbeat.store,
        wall_ms: None,
        is_time_established: false,
        jump: None,
        marks_weak_writes: false,
    }
}

pub(super) fn heartbeat_from(body: v1::PeerHeartbeat) -> Read<Heartbeat> {
    let assigned = |assigned: v1::Assigned| {
        let Prefix { origin, seq } = prefix_from(need(assigned.end, "end")?)?;
        Ok((shard_from(assigned.shard)?, origin, seq))
    };
    let roster = |roster: &Bytes| stored(roster, "roster").map(Arc::new);
    let accepted = |it: v1::AcceptedRoster| Ok((shard_from(it.shard)?, it.version));
    let eviction = |eviction: &Bytes| stored(eviction, "eviction");
    let renewed = |renewed: &Bytes| stored(renewed, "renewed node");
    Ok(Heartbeat {
        ping: body.ping,
        echo: body.echo.map(|echo| Echo {
            ping: echo.ping,
            held_us: echo.held_us,
        }),
        since: body.since,
        assigned: body
            .assigned
            .into_iter()
            .map(assigned)
            .collect::<Read<_>>()?,
        digest: body.digest,
        votes: body.votes,
        lost: body.lost,
        urgent: body.urgent,
        quorum_us: body.quorum_us,
        rosters: body.rosters.iter().map(roster).collect::<Read<_>>()?,
        accepted: body
            .accepted
            .into_iter()
            .map(accepted)
            .collect::<Read<_>>()?,
        evicted: body.evicted.iter().map(eviction).collect::<Read<_>>()?,
        renewed: body.renewed.iter().map(renewed).collect::<Read<_>>()?,
        remembers: body.remembers,
        more: body.more,
        clock_ms: body.clock_ms,
        agreed_ms: body.agreed_ms,
        stage_done: body.stage_done,
        applied: body.applied_hlc.map(Hlc),
        store: body.store,
    })
}
