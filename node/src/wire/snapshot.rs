//! Converts the messages that copy a shard's rows to a replica that lacks log entries.

use hansa_consistency::clock::Hlc;
use hansa_consistency::message::{End, Prefix, Snapshot};
use hansa_proto::v1;

use super::envelope::{Read, need, prefix_from, prefix_to, row, shard_from, shard_to};

pub(super) fn snapshot_to(page: Snapshot) -> v1::PeerSnapshot {
    let row = |(row, record)| v1::SnapshotRow {
        row: hansa_consistency::key::Row::as_bytes(&row).clone(),
        record,
    };
    v1::PeerSnapshot {
        shard: shard_to(page.shard),
        after: page.after,
        rows: page.rows.into_iter().map(row).collect(),
        ends: page.ends.into_iter().map(end_to).collect(),
        more: page.more,
        retired: page.retired.0,
    }
}

pub(super) fn snapshot_from(page: v1::PeerSnapshot) -> Read<Snapshot> {
    let named = |it: v1::SnapshotRow| Ok((row(it.row)?, it.record));
    Ok(Snapshot {
        shard: shard_from(page.shard)?,
        after: page.after,
        rows: page.rows.into_iter().map(named).collect::<Read<_>>()?,
        ends: page.ends.into_iter().map(end_from).collect::<Read<_>>()?,
        more: page.more,
        retired: Hlc(page.retired),
    })
}

fn end_to(end: End) -> v1::SnapshotEnd {
    let End { origin, seq, hlc } = end;
    v1::SnapshotEnd {
        end: Some(prefix_to(Prefix { origin, seq })),
        hlc: hlc.0,
    }
}

fn end_from(end: v1::SnapshotEnd) -> Read<End> {
    let Prefix { origin, seq } = prefix_from(need(end.end, "end")?)?;
    let hlc = Hlc(end.hlc);
    Ok(End { origin, seq, hlc })
}
