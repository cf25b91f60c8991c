//! Protobuf conversions for the recovery of votes. A node that has lost its Paxos promises and accepted values, for example with its disk,
//! uses these messages to fetch them from the other voters.

use std::sync::Arc;

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::message::{Handover, HandoverRest, Readmit};
use hansa_proto::v1;

use super::envelope::{
    Read, ballot_from, ballot_to, epoch_from, epoch_to, prefix_from, prefix_to, run_from, run_to,
    shard_from, shard_to, stored,
};

pub(super) fn readmit_to(request: Readmit) -> v1::PeerReadmit {
    v1::PeerReadmit {
        shard: shard_to(request.shard),
        epoch: Some(epoch_to(request.epoch)),
        ballot: ballot_to(request.ballot),
        after: request.after,
        logs: request.logs.into_iter().map(prefix_to).collect(),
    }
}

pub(super) fn readmit_from(request: v1::PeerReadmit) -> Read<Readmit> {
    Ok(Readmit {
        shard: shard_from(request.shard)?,
        epoch: epoch_from(request.epoch)?,
        ballot: ballot_from(request.ballot)?,
        after: request.after,
        logs: request
            .logs
            .into_iter()
            .map(prefix_from)
            .collect::<Read<_>>()?,
    })
}

pub(super) fn handover_to(page: Handover) -> v1::PeerHandover {
    let slot = |(key, record)| v1::HandedSlot { key, record };
    v1::PeerHandover {
        shard: shard_to(page.shard),
        epoch: Some(epoch_to(page.epoch)),
        after: page.after,
        slots: page.slots.into_iter().map(slot).collect(),
        rest: page.rest.map(rest_to),
    }
}

pub(super) fn handover_from(page: v1::PeerHandover) -> Read<Handover> {
    let slot = |it: v1::HandedSlot| (it.key, it.record);
    Ok(Handover {
        shard: shard_from(page.shard)?,
        epoch: epoch_from(page.epoch)?,
        after: page.after,
        slots: page.slots.into_iter().map(slot).collect(),
        rest: page.rest.map(rest_from).transpose()?,
    })
}

fn rest_to(rest: HandoverRest) -> v1::HandoverRest {
    v1::HandoverRest {
        logs: rest.logs.into_iter().map(prefix_to).collect(),
        tails: rest.tails.into_iter().map(run_to).collect(),
        safe: rest.safe.0,
        seen: rest.seen,
        acceptor: rest.acceptor.map(|acceptor| acceptor.to_record()),
        roster: rest.roster.map(|roster| roster.to_record()),
        floor: rest.floor.to_record(),
        retired: rest.retired.0,
    }
}

fn rest_from(rest: v1::HandoverRest) -> Read<HandoverRest> {
    let acceptor = rest.acceptor.map(|bytes| stored(&bytes, "acceptor"));
    let roster = rest.roster.map(|bytes| stored(&bytes, "roster"));
    Ok(HandoverRest {
        logs: rest
            .logs
            .into_iter()
            .map(prefix_from)
            .collect::<Read<_>>()?,
        tails: rest.tails.into_iter().map(run_from).collect::<Read<_>>()?,
        safe: Hlc(rest.safe),
        seen: rest.seen,
        acceptor: acceptor.transpose()?,
        roster: roster.transpose()?.map(Arc::new),
        floor: stored(&rest.floor, "floor")?,
        retired: Hlc(rest.retired),
    })
}
