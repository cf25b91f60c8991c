//! The committed entries in pushes and in the replies to pulls: W8. A seal may void an uncommitted entry, so those are not compared.
//!
//! | Exception | Reason |
//! | --- | --- |
//! | The writer has lost data since the log first appeared. | A truncated store reuses the positions that no peer has received. |
//! | Rebalancing may have deleted the shard at the writer. | The writer continues at the position that it copies back. |

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::message::{Message, Run};
use hansa_consistency::record::Entry;
use hansa_consistency::version::{Origin, Seq};

use super::senders::Sent;
use super::{Check, Rule};

/// The log of one origin in one shard.
#[derive(Debug)]
pub(super) struct Log {
    /// The writer's losses when the log first appeared.
    losses: u64,
    /// The configuration version in which the log first appeared.
    version: u64,
    /// The committed entries, each with the first message that carried it.
    pub(super) entries: BTreeMap<Seq, (Bytes, Sent)>,
}

/// All logs that were sent.
#[derive(Debug, Default)]
pub(super) struct Logs(BTreeMap<(ShardId, Origin), Log>);

/// The runs in a message, with their shard and the position up to which they are committed.
pub(super) fn runs_in(message: &Message) -> Option<(ShardId, &[Run], Seq)> {
    match message {
        Message::Append(it) => Some((it.shard, std::slice::from_ref(&it.run), it.committed)),
        Message::Entries { shard, runs, .. } => Some((*shard, runs.as_slice(), Seq::MAX)),
        _ => None,
    }
}

impl Logs {
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        let Some((shard, runs, committed)) = runs_in(message) else {
            return;
        };
        for run in runs {
            self.check_run(check, shard, run, committed);
        }
    }

    fn check_run(&mut self, check: &mut Check<'_>, shard: ShardId, run: &Run, committed: Seq) {
        let (now, placements, origin) = (check.sent, check.placements, run.origin);
        let losses = check.senders.losses(origin.node);
        let log = self.0.entry((shard, origin)).or_insert_with(|| Log {
            losses,
            version: now.version,
            entries: BTreeMap::new(),
        });
        if log.losses != losses {
            return;
        }
        for (seq, record) in (run.first..=committed).zip(&run.entries) {
            let (known, at) = &*log
                .entries
                .entry(seq)
                .or_insert_with(|| (record.clone(), now));
            if known == record {
                continue;
            }
            let newest = placements.newest_version().max(now.version);
            if placements.kept_shard(origin.node, shard, log.version, newest) {
                let (known, entry) = (Entry::from_record(known), Entry::from_record(record));
                let problem = format!(
                    "position {seq} of {origin:?} in {shard:?} has two entries: {entry:?} after {known:?}"
                );
                check.report(Rule::OneEntry, &problem, Some(*at));
            }
        }
    }

    /// Whether a log first appeared when its writer had this number of losses.
    pub(super) fn began_with(&self, shard: ShardId, origin: Origin, losses: u64) -> bool {
        self.0
            .get(&(shard, origin))
            .is_some_and(|it| it.losses == losses)
    }

    /// The logs of one writer in a shard.
    pub(super) fn of_writer(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> impl Iterator<Item = (Origin, &Log)> {
        let key = |incarnation: u32| (shard, Origin { node, incarnation });
        let logs = self.0.range(key(0)..=key(u32::MAX));
        logs.map(|((_, origin), log)| (*origin, log))
    }
}
