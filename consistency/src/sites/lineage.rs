//! Decides which uploads a site sends again after its hub's keyspace was restored. `kept.rs` does the reads and writes.
//!
//! A lane numbers its acknowledged pages, and *keeps* the recent ones. Each keyspace at the hub that the lane has uploaded to is an *epoch*.
//! The site sends the pages in order, also when it sends them again, so an epoch always has the pages up to some number: those that it was
//! restored with, and those that it has acknowledged since. A restore record names a cluster and a time. That gives the number at which the
//! restored keyspace ends, and the site sends the pages from there on again, with their original timestamps
//! unless the hub's time has gone back. If the site has missed the restore of that cluster's keyspace, the record of that restore counts.
//!
//! A restore into the keyspace of the last epoch removes no page from it. Only a backup of an earlier epoch's keyspace starts a new epoch.
//!
//! In doubt, the site sends more. That can bring back a row that the hub had deleted, but does not lose a write.

use super::messages::{Description, HubKeyspace, KeyspaceOrigin};
use crate::clock::Hlc;
use crate::mutants::{Mutant, Rules};

/// The number of epochs that a lane remembers, and of acknowledgments for each page.
const EPOCHS_MAX: usize = 16;

/// Pages are discarded in batches, when the oldest is overdue by this many milliseconds.
const OVERDUE_MS: u64 = 3_600_000;

/// A keyspace at the hub that the lane has uploaded to. Times are the hub's, in Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Epoch {
    /// Counts from 1.
    pub number: u32,
    pub cluster: String,
    /// `HubKeyspace.id`, or 0 if the hub does not report it.
    pub id: u64,
    /// A time by which the keyspace existed.
    pub since_ms: u64,
    /// The keyspace had the pages below this number from the start.
    pub base: u64,
    /// Whether the site has continued without a restore, so that one may still follow.
    pub is_resumed: bool,
}

/// States when an epoch applied a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ack {
    pub epoch: u32,
    pub ms: u64,
}

/// The stored epochs and kept pages of a lane.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    /// Oldest first.
    pub epochs: Vec<Epoch>,
    /// The number of the oldest kept page.
    pub first: u64,
    /// The number after that of the newest kept page.
    pub next: u64,
    /// How many of the newest kept pages the hub lacks. While it lacks any, a pending page is the first of them.
    pub lacking: u64,
    /// The rows of the pages below this number are deleted.
    pub deleted: u64,
    /// The size of the kept pages.
    pub bytes: u64,
    /// No kept page was last applied before this time.
    pub oldest_ms: u64,
    /// The acknowledgments of the page before `first`.
    pub discarded: Vec<Ack>,
    /// Why the hub may lack uploads that the site cannot send again.
    pub warning: String,
    pub warned_ms: u64,
}

/// What a hub node reports about a keyspace whose link is usable.
#[derive(Clone, Copy)]
pub(super) struct Observed<'a> {
    cluster: &'a str,
    keyspace: Option<&'a HubKeyspace>,
    /// The hub's time.
    pub(super) now_ms: u64,
    rules: Rules,
}

impl<'a> Observed<'a> {
    /// A node without a majority of regions does not count, because it may still have a keyspace that was replaced.
    pub(super) fn of(hub: &'a Description, rules: Rules) -> Option<Observed<'a>> {
        let link = hub.link.as_ref()?;
        (hub.server_hlc > 0).then_some(Observed {
            cluster: &hub.cluster_id,
            keyspace: link.hub_keyspace.as_ref(),
            now_ms: Hlc(hub.server_hlc).ms(),
            rules,
        })
    }
}

/// What a lane must do before it uploads.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Step {
    /// Nothing, because the hub has the keyspace of the last epoch.
    Continue,
    /// Wait, because the keyspace or its cluster was lost, and its restore has not begun.
    Wait,
    /// Begin the first epoch.
    Begin,
    /// Store the keyspace's ID, which the hub reports since its upgrade, or which a merged backup has changed.
    Identify,
    /// Begin an epoch without sending anything again.
    Resume,
    /// Begin an epoch, and send the pages again that the restore lacks.
    Restore(Restored),
}

/// The pages that a restored keyspace has.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Restored {
    /// The number and base of each epoch that the backup may have come from. Empty if it came from an unknown keyspace.
    sources: Vec<(u32, u64)>,
    pub(super) to_ms: u64,
}

impl Restored {
    /// Whether the keyspace certainly has a page, and therefore all earlier pages.
    pub(super) fn has(&self, number: u64, acks: &[Ack]) -> bool {
        let had = |&(epoch, base): &(u32, u64)| {
            number < base
                || acks
                    .iter()
                    .any(|it| it.epoch == epoch && it.ms < self.to_ms)
        };
        !self.sources.is_empty() && self.sources.iter().all(had)
    }
}

/// How long, and up to which size, a lane keeps its pages.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    pub(super) now_ms: u64,
    pub(super) keep_ms: u64,
    pub(super) bytes: u64,
}

impl Retention {
    fn has_expired(self, ms: u64) -> bool {
        ms.saturating_add(self.keep_ms) <= self.now_ms
    }
}

impl Lineage {
    /// The ID of the keyspace that the lane uploads to, or 0.
    pub fn keyspace_id(&self) -> u64 {
        self.epochs.last().map_or(0, |it| it.id)
    }

    /// The number of the page to send again next.
    pub fn first_lacking(&self) -> Option<u64> {
        (self.lacking > 0).then(|| self.next - self.lacking)
    }

    /// What an operator must know about the last restore, or an empty string.
    pub fn notice(&self) -> String {
        match self.lacking {
            0 => self.warning.clone(),
            _ => "the hub's keyspace was restored, and the site has not finished sending the uploads that it lacks".to_owned(),
        }
    }

    pub(super) fn step(&self, hub: Observed<'_>) -> Step {
        let Some(last) = self.epochs.last() else {
            return Step::Begin;
        };
        let is_same_cluster = last.cluster == hub.cluster;
        let Some(keyspace) = hub.keyspace else {
            return match is_same_cluster {
                true => Step::Continue,
                false => Step::Resume,
            };
        };
        match keyspace.origin {
            KeyspaceOrigin::Restored if keyspace.id != last.id || last.is_resumed => {
                let restored = self.restored(hub, keyspace);
                let is_same = last.id != 0 && [keyspace.id, keyspace.former_id].contains(&last.id);
                let is_merge = is_same && !self.may_be_of_earlier_epoch(keyspace, &restored);
                match is_merge && !hub.rules.broken(Mutant::SiteRestartsAfterMerge) {
                    true => Step::Identify,
                    false => Step::Restore(restored),
                }
            }
            _ if keyspace.id == last.id => Step::Continue,
            KeyspaceOrigin::Resumed => Step::Resume,
            _ if keyspace.replaces.contains(&last.id) => Step::Resume,
            _ if last.id == 0 && is_same_cluster => Step::Identify,
            _ if hub.rules.broken(Mutant::SiteUploadsBeforeRestore) => Step::Resume,
            _ => Step::Wait,
        }
    }

    /// Whether the backup may be of a keyspace that the lane has uploaded to before the last epoch.
    fn may_be_of_earlier_epoch(&self, keyspace: &HubKeyspace, restored: &Restored) -> bool {
        let is_unknown = keyspace.predecessor.is_empty()
            || keyspace.earlier.iter().any(|it| it.keyspace.is_empty());
        let is_source = |epoch: &Epoch| restored.sources.iter().any(|it| it.0 == epoch.number);
        let mut earlier = self.epochs.iter().rev().skip(1);
        earlier.any(|it| is_unknown || is_source(it))
    }

    fn restored(&self, hub: Observed<'_>, keyspace: &HubKeyspace) -> Restored {
        let (mut cluster, mut to_ms) = (keyspace.predecessor.as_str(), keyspace.restored_to_ms);
        // A keyspace that the site has never seen has only the pages that it was restored with.
        for earlier in &keyspace.earlier {
            let existed = earlier.finished_ms..=earlier.finished_ms.max(to_ms);
            let is_its_epoch = |it: &Epoch| it.cluster == cluster && existed.contains(&it.since_ms);
            let has_seen_it = earlier.finished_ms > 0 && self.epochs.iter().any(is_its_epoch);
            if has_seen_it || hub.rules.broken(Mutant::SiteIgnoresMissedRestore) {
                break;
            }
            cluster = match earlier.keyspace.is_empty() {
                true => "",
                false => earlier.cluster.as_str(),
            };
            to_ms = earlier.to_ms;
        }
        let is_of_predecessor = |it: &&Epoch| it.cluster == cluster;
        let mut sources: Vec<&Epoch> = self.epochs.iter().filter(is_of_predecessor).collect();
        // The later epochs remain, because a backup's time can be from before its keyspace existed.
        let replaced = sources.iter().rposition(|it| it.since_ms <= to_ms);
        sources.drain(..replaced.unwrap_or(0));
        if hub.rules.broken(Mutant::SiteTrustsNewestSource) {
            sources.drain(..sources.len().saturating_sub(1));
        }
        if hub.rules.broken(Mutant::SiteAssumesLastKeyspace) {
            sources = self.epochs.last().into_iter().collect();
        }
        Restored {
            sources: sources.iter().map(|it| (it.number, it.base)).collect(),
            to_ms,
        }
    }

    fn push_epoch(&mut self, hub: Observed<'_>, is_resumed: bool) {
        let number = self.epochs.last().map_or(1, |it| it.number + 1);
        let since_ms = match hub.keyspace {
            // A backup of the replaced keyspace may still be restored, and must not look like one of this keyspace.
            Some(it) if is_resumed && it.finished_ms == 0 => hub.now_ms,
            Some(it) => it.finished_ms,
            None => hub.now_ms,
        };
        self.epochs.push(Epoch {
            number,
            cluster: hub.cluster.to_owned(),
            id: hub.keyspace.map_or(0, |it| it.id),
            since_ms,
            base: self.next - self.lacking,
            is_resumed,
        });
        let excess = self.epochs.len().saturating_sub(EPOCHS_MAX);
        self.epochs.drain(..excess);
    }

    pub(super) fn warn(&mut self, hub: Observed<'_>, what: &str) {
        self.warning = format!(
            "{what}. Compare the hub with `hansa kv export` at the site, and correct the rows that differ"
        );
        self.warned_ms = hub.now_ms;
    }

    /// Takes [`Step::Begin`]. `has_uploaded` tells whether a version that kept no pages has uploaded from this lane.
    pub(super) fn begin(&mut self, hub: Observed<'_>, has_uploaded: bool) {
        self.push_epoch(hub, false);
        if has_uploaded {
            self.discard_all(hub.now_ms);
        }
    }

    /// Takes [`Step::Identify`].
    pub(super) fn identify(&mut self, hub: Observed<'_>) {
        if let Some((last, keyspace)) = self.epochs.last_mut().zip(hub.keyspace) {
            (last.id, last.is_resumed) = (keyspace.id, false);
            // A later backup lists the merge among its earlier restores, which must not look like one that the site has missed.
            last.since_ms = last.since_ms.max(keyspace.finished_ms);
        }
    }

    /// Takes [`Step::Resume`].
    pub(super) fn resume(&mut self, hub: Observed<'_>) {
        self.push_epoch(hub, hub.keyspace.is_some());
        if hub.keyspace.is_none() && self.next > 0 {
            let what = "the hub was replaced by a cluster that does not record restores, so it may lack uploads that the site has not \
                        sent again";
            self.warn(hub, what);
        }
    }

    /// Takes [`Step::Restore`]. `from` is the number of the first kept page that the keyspace may lack, and `time` is
    /// the restored time as text.
    pub(super) fn restore(
        &mut self,
        hub: Observed<'_>,
        restored: &Restored,
        from: u64,
        time: &str,
    ) {
        if restored.sources.is_empty() && self.next > 0 {
            let what = format!(
                "the hub's keyspace was restored to {time} from a keyspace that the site may not have uploaded to. The site has sent \
                 all kept uploads again, so older uploads may be missing, and rows that the hub had deleted may have returned"
            );
            self.warn(hub, &what);
        } else if self.first > 0
            && !restored.has(self.first - 1, &self.discarded)
            && !hub.rules.broken(Mutant::SiteHidesGap)
        {
            let what = format!(
                "the hub's keyspace was restored to {time}, and may lack later uploads that the site no longer keeps"
            );
            self.warn(hub, &what);
        }
        self.lacking = self.next - from;
        self.push_epoch(hub, false);
    }

    /// Adds to a page's acknowledgments that the current epoch has applied it at this time.
    pub(super) fn acknowledge(&self, acks: &mut Vec<Ack>, ms: u64) {
        let Some(last) = self.epochs.last() else {
            return;
        };
        if acks.iter().all(|it| it.epoch != last.number) {
            let epoch = last.number;
            acks.push(Ack { epoch, ms });
            acks.drain(..acks.len().saturating_sub(EPOCHS_MAX));
        }
    }

    /// Counts a page that was stored with the number `next`.
    pub(super) fn keep(&mut self, bytes: u64) {
        (self.next, self.bytes) = (self.next + 1, self.bytes + bytes);
    }

    /// Counts the page [`Self::first_lacking`] as sent.
    pub(super) fn advance(&mut self) {
        self.lacking -= 1;
    }

    /// Counts a page that was applied at this time and is not kept. The earlier pages are discarded too, because kept pages have no gaps.
    pub(super) fn discard_all(&mut self, ms: u64) {
        let mut acks = Vec::new();
        self.acknowledge(&mut acks, ms);
        self.next += 1;
        (self.first, self.bytes, self.discarded) = (self.next, 0, acks);
    }

    /// Whether the hub has the oldest kept page, so that the site may discard it.
    pub(super) fn may_discard(&self) -> bool {
        self.first < self.next - self.lacking
    }

    pub(super) fn is_over(&self, limit: Retention) -> bool {
        let is_overdue = limit.has_expired(self.oldest_ms.saturating_add(OVERDUE_MS));
        self.may_discard() && (self.bytes > limit.bytes || is_overdue)
    }

    /// Discards the oldest kept page, which has this size and these acknowledgments, unless it is well within the limits.
    pub(super) fn discard_first(&mut self, bytes: u64, acks: &[Ack], limit: Retention) -> bool {
        self.oldest_ms = acks.last().map_or(0, |it| it.ms);
        let discards =
            self.bytes > limit.bytes - limit.bytes / 16 || limit.has_expired(self.oldest_ms);
        if discards {
            (self.first, self.bytes) = (self.first + 1, self.bytes.saturating_sub(bytes));
            self.discarded = acks.to_vec();
        }
        discards
    }

    /// Ends the warning after as long a time as pages are kept.
    pub(super) fn expire_warning(&mut self, limit: Retention) {
        if limit.has_expired(self.warned_ms) {
            self.warning.clear();
        }
    }
}

#[cfg(test)]
mod tests;
