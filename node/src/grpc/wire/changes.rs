//! A page of changes on its way between two nodes of a region.

use std::time::Duration;

use hansa_consistency::changes::{Cursor, Kind, Page, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::gap::Gap;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_proto::v1;

use super::WireError;
use super::envelope::{Read, node, row, small, stored};
use super::forward::{found_from, found_to};

/// A page, and what it is worth.
#[derive(Debug)]
pub(in crate::grpc) struct Served {
    pub(in crate::grpc) page: Page,
    pub(in crate::grpc) staleness: Option<Duration>,
    /// The nodes that hold up level stable.
    pub(in crate::grpc) waits_for: Vec<NodeId>,
}

const KINDS: [(Kind, v1::ChangeKind); 4] = [
    (Kind::Put, v1::ChangeKind::Put),
    (Kind::Delete, v1::ChangeKind::Delete),
    (Kind::End, v1::ChangeKind::End),
    (Kind::Row, v1::ChangeKind::Row),
];

pub(in crate::grpc) fn kind_to_wire(kind: Kind) -> i32 {
    let named = KINDS.iter().find(|it| it.0 == kind);
    named.map_or(0, |it| it.1.into())
}

impl Served {
    pub(in crate::grpc) fn into_wire(self) -> v1::PeerPage {
        let change = |it: RowChange| v1::PeerChange {
            kind: kind_to_wire(it.kind),
            row: it.row.as_bytes().clone(),
            found: Some(found_to(it.found)),
            etag: it.etag,
            current: it.current,
            expires_at: it.expires_at.0,
            hlc: it.hlc.0,
            region: it.region.map(|it| it.0.into()),
            logged: it.logged.0,
        };
        let lost = |(region, gap): (RegionId, Gap)| v1::PeerLoss {
            region: region.0.into(),
            from: gap.from.0,
            to: gap.to.0,
        };
        let page = self.page;
        v1::PeerPage {
            changes: page.changes.into_iter().map(change).collect(),
            times: page.cursor.times.to_record(),
            place: page.cursor.place,
            more: page.more,
            again: page.again,
            lost: page.lost.into_iter().map(lost).collect(),
            seen: page.seen.to_record(),
            // Rounded up: the bound must hold.
            staleness_ms: self.staleness.map(|it| it.as_millis() as u64 + 1),
            waits_for: self.waits_for.iter().map(|it| it.0.into()).collect(),
        }
    }

    pub(in crate::grpc) fn from_wire(page: v1::PeerPage) -> Read<Served> {
        let region = |number| small(number, "region").map(RegionId);
        let change = |it: v1::PeerChange| {
            let kind = KINDS.iter().find(|kind| kind.1 == it.kind());
            Ok(RowChange {
                kind: kind.ok_or(WireError { what: "kind" })?.0,
                row: row(it.row)?,
                found: found_from(it.found)?,
                etag: it.etag,
                current: it.current,
                expires_at: Hlc(it.expires_at),
                hlc: Hlc(it.hlc),
                region: it.region.map(region).transpose()?,
                logged: Hlc(it.logged),
            })
        };
        let lost = |it: v1::PeerLoss| {
            let (from, to) = (Hlc(it.from), Hlc(it.to));
            Ok((region(it.region)?, Gap { from, to }))
        };
        Ok(Served {
            page: Page {
                changes: page.changes.into_iter().map(change).collect::<Read<_>>()?,
                cursor: Cursor {
                    times: stored(&page.times, "times")?,
                    place: page.place,
                },
                more: page.more,
                again: page.again,
                lost: page.lost.into_iter().map(lost).collect::<Read<_>>()?,
                seen: stored(&page.seen, "context")?,
            },
            staleness: page.staleness_ms.map(Duration::from_millis),
            waits_for: page.waits_for.into_iter().map(node).collect::<Read<_>>()?,
        })
    }
}
