//! Chooses among the pages of changes that several nodes return for one cursor.
//!
//! Every page is correct, but a node that is cut off returns only the changes of its own side. The cursor would then pass changes that the
//! other nodes lack, and none of those nodes could serve a full backup.

use hansa_client::admin::{ReadLogReply, StatusReply};
use hansa_consistency::clock::Hlc;
use hansa_consistency::limits::STABLE_LATE_MS;

/// The merits of a reply, in the order of their importance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    has_quorum: bool,
    /// 0 without a quorum. If no side of a partition has a quorum, the backup then stays on one side.
    current_regions: usize,
    /// The cursor of an idle keyspace also advances, so a node whose cursor does not is behind.
    advances: bool,
}

/// The number of regions that do not lag behind the other regions or the node's clock.
fn current_regions(status: &StatusReply, reply: &ReadLogReply) -> usize {
    let times = || reply.regions.iter().map(|it| it.through_ms);
    let newest_ms = times().fold(Hlc(status.server_hlc).ms(), u64::max);
    let current = times().filter(|it| *it + STABLE_LATE_MS >= newest_ms);
    current.count()
}

/// The best reply so far. Of two equal replies, the first one counts.
#[derive(Default)]
pub(super) struct Choice {
    best: Option<(Rank, ReadLogReply)>,
}

impl Choice {
    /// Considers a node's reply to a request with this cursor. Returns whether no further node needs to be queried.
    pub(super) fn offer(
        &mut self,
        cursor: &str,
        status: &StatusReply,
        reply: ReadLogReply,
    ) -> bool {
        let (has_quorum, current) = (status.strong_available, current_regions(status, &reply));
        let rank = Rank {
            has_quorum,
            current_regions: if has_quorum { current } else { 0 },
            advances: reply.cursor != cursor,
        };
        // The times of a full page say nothing about the node.
        let has_majority = reply.more || 2 * current > reply.regions.len();
        let is_final = rank.advances && has_majority && (has_quorum || self.best.is_none());
        if is_final || self.best.as_ref().is_none_or(|it| rank > it.0) {
            self.best = Some((rank, reply));
        }
        is_final
    }

    pub(super) fn into_reply(self) -> Option<ReadLogReply> {
        self.best.map(|it| it.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 100_000;

    /// Whether a node has a quorum, the cursor in its reply, and the lag of each region in seconds.
    type Offer = (bool, &'static str, &'static [u64]);

    /// Returns the chosen cursor, and the number of nodes that were queried.
    fn choose(offers: &[Offer]) -> (String, usize) {
        let (mut choice, mut queried) = (Choice::default(), 0);
        for (has_quorum, cursor, lags) in offers.iter().copied() {
            let status = StatusReply {
                strong_available: has_quorum,
                server_hlc: Hlc::from_ms(NOW_MS).0,
                ..StatusReply::default()
            };
            let mut reply = ReadLogReply {
                cursor: cursor.to_owned(),
                ..ReadLogReply::default()
            };
            reply.regions.resize_with(lags.len(), Default::default);
            for (region, lag_s) in reply.regions.iter_mut().zip(lags) {
                region.through_ms = NOW_MS - lag_s * 1000;
            }
            queried += 1;
            if choice.offer("same", &status, reply) {
                break;
            }
        }
        (choice.into_reply().unwrap().cursor, queried)
    }

    #[test]
    fn choice_prefers_the_side_with_a_quorum_and_more_regions() {
        let check = |offers: &[Offer], cursor: &str, queried: usize| {
            assert_eq!(choose(offers), (cursor.to_owned(), queried), "{offers:?}");
        };
        // One region is away.
        check(&[(true, "a", &[0, 1, 60]), (true, "b", &[0, 0, 0])], "a", 1);
        // The first node was cut off after its last status report.
        check(&[(true, "a", &[0, 9, 9]), (true, "b", &[9, 0, 0])], "b", 2);
        // The first node is far behind in all regions.
        check(&[(true, "a", &[9, 9, 9]), (true, "b", &[0, 0, 0])], "b", 2);
        // The minority has news, but the majority does not.
        check(
            &[(true, "same", &[9, 0, 0]), (false, "b", &[0, 0, 0])],
            "same",
            2,
        );
        // Neither side has a quorum.
        check(&[(false, "a", &[0, 9]), (false, "b", &[1, 0])], "a", 2);
        check(&[(false, "same", &[9, 9]), (false, "b", &[9, 0])], "b", 2);
    }
}
