//! Waits until the requests that go first have written a contended row. Only speed depends on this file.
//!
//! An earlier prepare would only compete with their ballots. A coordinator therefore watches the nearest replica, which costs no round trip.

use std::time::Duration;

use super::steps::Steps;
use super::{Host, IntentAnswer};
use crate::clock::Hlc;
use crate::key::Row;
use crate::request::{Answer, Command, Level, Request};
use crate::version::Stamp;

/// The round trips without a new version after which a coordinator stops waiting, because the request ahead has probably aborted. That
/// request must first see the previous write, and its own write must reach this region.
const TRIPS_WITHOUT_WRITE: u32 = 4;

/// The same limit if no group is ahead, so that the row only waits for the outcome of an intent.
const TRIPS_WITHOUT_COMMIT: u32 = 2;

/// A coordinator's place in the queue of a row.
pub(super) struct Turn {
    pub(super) row: Row,
    /// The lowest strong version at which the turn can come.
    version: u32,
    /// The number of groups that will write the row first, without the one that holds its intent.
    pub(super) groups: u32,
    /// The number of those groups whose writes the replica has shown.
    seen: u32,
    /// The latest version that the replica has shown, and its time. All versions from one prepare have the same time.
    latest: Option<(u32, Hlc)>,
}

impl Turn {
    /// The turn that the answer to a prepare predicts, if the row was locked.
    pub(super) fn of(row: &Row, answer: &IntentAnswer) -> Option<Turn> {
        let &IntentAnswer::Locked { turn, groups } = answer else {
            return None;
        };
        Some(Turn {
            row: row.clone(),
            version: turn,
            groups,
            seen: 0,
            latest: None,
        })
    }

    fn observe(&mut self, version: u32, time: Hlc) {
        let is_new = self.latest.is_none_or(|it| it.1 != time);
        self.seen += u32::from(is_new && version > self.version.saturating_sub(self.groups));
        self.latest = Some((version, time));
    }

    fn has_come(&self) -> bool {
        self.seen >= self.groups && self.latest.is_some_and(|it| it.0 >= self.version)
    }
}

impl<H: Host> Steps<'_, H> {
    /// Waits for these turns, and returns whether they have come. The limit of the wait doubles with each of the earlier `timeouts`, because
    /// the request ahead may be farther from its quorum.
    pub(super) async fn wait_for_turns(&mut self, mut turns: Vec<Turn>, timeouts: u32) -> bool {
        let began = self.host.now();
        if !self.watch(&mut turns).await || turns.iter().all(Turn::has_come) {
            return true;
        }
        let longest = turns.iter().map(|it| it.groups).max();
        let patience = match longest {
            Some(0) => self.trip_time * TRIPS_WITHOUT_COMMIT,
            _ => self.trip_time * (TRIPS_WITHOUT_WRITE << timeouts.min(8)),
        };
        let (mut end, mut is_near) = (began + patience, false);
        // The next attempt must also renew the transaction's claims in time.
        while self.host.now() < end.min(began + self.claim_renewal()) && self.has_time_for(2) {
            let interval = (self.trip_time / 16).max(Duration::from_millis(1));
            self.host.sleep(interval).await;
            let before: Vec<_> = turns.iter().map(|it| it.latest).collect();
            if !self.watch(&mut turns).await || turns.iter().all(Turn::has_come) {
                return true;
            }
            // A group need not write every row that it has claimed.
            let is_last = |it: &Turn| it.groups > 0 && Some(it.groups) == longest;
            if is_near {
                continue;
            } else if turns.iter().any(|it| is_last(it) && it.has_come()) {
                (is_near, end) = (true, self.host.now() + self.trip_time / 2);
            } else if turns.iter().map(|it| it.latest).ne(before) {
                end = self.host.now() + patience;
            }
        }
        is_near
    }

    /// Reads the rows from the nearest replicas. Returns `false` if one cannot be read.
    async fn watch(&mut self, turns: &mut [Turn]) -> bool {
        let get =
            |it: &Turn| Request::new(Command::Get(it.row.clone()), Level::Eventual, self.deadline);
        let results = self.host.send(turns.iter().map(get).collect()).await;
        for (turn, result) in turns.iter_mut().zip(results) {
            let Ok(Answer::Read { etag, .. }) = result.map(|it| it.answer) else {
                return false;
            };
            let (version, time) = Stamp::version_and_time(&etag).unwrap_or_default();
            turn.observe(version, time);
            if let Some(stamp) = Stamp::of_chosen(&etag) {
                self.winners.insert(stamp.writer());
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    #[test]
    fn a_turn_comes_after_the_intent_and_each_group_ahead() {
        let row = Row::new(KeyspaceId(1), 1, b"stock", b"", None).unwrap();
        // An intent has reserved version 10, and two groups wait.
        let answer = IntentAnswer::Locked {
            turn: 12,
            groups: 2,
        };
        let mut turn = Turn::of(&row, &answer).unwrap();
        for (version, time) in [(4, 1), (10, 2), (13, 3), (17, 3)] {
            turn.observe(version, Hlc(time));
            assert!(!turn.has_come(), "at version {version}");
        }
        turn.observe(18, Hlc(4));
        assert!(turn.has_come());
    }
}
