//! Converts a page of a change stream, which one node sends to another node of its region, to and from protobuf.
//!
//! A cursor in the stream includes a *rebalancing stage*: the newest step of a shard migration that was known to a node that served the
//! stream.

use std::time::Duration;

use hansa_consistency::changes::{Cursor, Kind, Page, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::gap::Gap;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::session::Context;
use hansa_proto::v1;

use super::WireError;
use super::envelope::{Read, node, row, small, stored};
use super::forward::{found_from, found_to};
use crate::mutant::{DiskMutant, DiskRules};

/// A page of changes, with the staleness of the data from which it was read.
#[derive(Debug)]
pub(crate) struct ServedPage {
    pub(crate) page: Page,
    pub(crate) staleness: Option<Duration>,
    /// The nodes that hold back the stable timestamp, which is the time up to which every region of the keyspace has all writes.
    pub(crate) waits_for: Vec<NodeId>,
}

const KINDS: [(Kind, v1::ChangeKind); 4] = [
    (Kind::Put, v1::ChangeKind::Put),
    (Kind::Delete, v1::ChangeKind::Delete),
    (Kind::End, v1::ChangeKind::End),
    (Kind::Row, v1::ChangeKind::Row),
];

pub(crate) fn kind_to_wire(kind: Kind) -> i32 {
    let named = KINDS.iter().find(|it| it.0 == kind);
    named.map_or(0, |it| it.1.into())
}

impl ServedPage {
    pub(crate) fn into_wire(self) -> v1::PeerPage {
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
            stage: Some(page.cursor.times.stage()),
            place: page.cursor.place,
            more: page.more,
            again: page.again,
            lost: page.lost.into_iter().map(lost).collect(),
            seen: page.seen.to_record(),
            // Round up, because the staleness is an upper bound.
            staleness_ms: self.staleness.map(|it| it.as_millis() as u64 + 1),
            waits_for: self.waits_for.iter().map(|it| it.0.into()).collect(),
        }
    }

    /// Decodes a peer's page.
    pub(crate) fn from_wire(page: v1::PeerPage) -> Read<ServedPage> {
        let mut times: Context = stored(&page.times, "times")?;
        if !DiskRules::of_process().broken(DiskMutant::StageDropped) {
            times.set_stage(page.stage());
        }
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
        Ok(ServedPage {
            page: Page {
                changes: page.changes.into_iter().map(change).collect::<Read<_>>()?,
                cursor: Cursor {
                    times,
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hansa_consistency::key::{KeyspaceId, Row};
    use hansa_consistency::request::Found;
    use prost::Message as _;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::mutant::holds_unless;

    fn bytes(random: &mut StdRng) -> Bytes {
        Bytes::copy_from_slice(&random.random::<u32>().to_be_bytes())
    }

    fn context(random: &mut StdRng) -> Context {
        let mut context = Context::new();
        for _ in 0..random.random_range(0..4_u8) {
            context.raise(RegionId(random.random_range(0..16)), Hlc(random.random()));
        }
        context.pass(Hlc(random.random()));
        context
    }

    fn change(random: &mut StdRng, kind: Kind) -> RowChange {
        RowChange {
            kind,
            row: Row::new(KeyspaceId(1), 16, &bytes(random), b"", None).unwrap(),
            found: Found::Value(bytes(random)),
            etag: bytes(random),
            current: random.random(),
            expires_at: Hlc(random.random()),
            hlc: Hlc(random.random()),
            region: Some(RegionId(random.random())).filter(|it| it.0 < 128),
            logged: Hlc(random.random()),
        }
    }

    fn page(random: &mut StdRng) -> Page {
        let mut times = context(random);
        times.set_stage(random.random_range(0..4));
        let place = random.random::<bool>().then(|| bytes(random));
        let (from, to) = (Hlc(random.random()), Hlc(random.random()));
        Page {
            changes: KINDS.iter().map(|it| change(random, it.0)).collect(),
            cursor: Cursor { times, place },
            more: random.random(),
            again: random.random(),
            lost: vec![(RegionId(random.random()), Gap { from, to })],
            seen: context(random),
        }
    }

    fn to_wire(page: Page) -> v1::PeerPage {
        let served = ServedPage {
            page,
            staleness: None,
            waits_for: vec![NodeId(3)],
        };
        v1::PeerPage::decode(Bytes::from(served.into_wire().encode_to_vec())).unwrap()
    }

    #[test]
    fn pages_round_trip_with_their_stage() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..256 {
            let sent = page(&mut random);
            let received = ServedPage::from_wire(to_wire(sent.clone())).unwrap();
            assert_eq!(received.page, sent);
            assert_eq!(received.waits_for, [NodeId(3)]);
        }
    }

    #[test]
    fn a_page_from_a_peer_keeps_its_rebalancing_stage() {
        holds_unless(DiskMutant::StageDropped, || {
            let mut sent = page(&mut StdRng::seed_from_u64(1));
            sent.cursor.times.set_stage(3);
            let received = ServedPage::from_wire(to_wire(sent)).unwrap();
            received.page.cursor.times.stage() == 3
        });
    }
}
