//! Replication logs: how a write gets from the node that accepted it to every other replica of its shard.
//!
//! A shard has no leader and no shared log. Instead, every replica appends the writes that it accepts to a log of its
//! own, and applies the logs of all writers to its rows. Rows merge in any order (see [`crate::value`]), so the logs
//! need no order relative to each other. Eventual, session and strong writes all become log entries.
//! `docs/internals/replication.md` gives the overview.
//!
//! # Terms
//!
//! - An *origin* is the only writer of a log: a node ID plus a random incarnation number. A node has one log per shard
//!   and origin.
//! - An *entry* is one write. It contains a timestamp and the state to merge into each changed row. Entries are
//!   numbered from 1 without gaps. A *run* is a list of consecutive entries.
//! - The writer's *neighbours* are the other replicas of the shard in its region.
//! - An entry is *committed* when a majority of the replicas in the writer's region has stored it durably. Other
//!   regions take no part in a commit.
//! - A *term* is a period in which a writer appends under one ballot. A *seal* ends a term: a majority of the region
//!   decides where the writer's logs end (`membership/seal.rs`). An uncommitted entry beyond that end is *void*, and
//!   the next term reuses its number.
//!
//! A replica tracks three positions for each log, in `LogState`:
//!
//! ```text
//!         dropped              applied               logged
//! -----------|--------------------|---------------------|
//!  truncated | applied, and kept  | stored, but not yet
//!            | for other replicas | known to be committed
//! ```
//!
//! The `applied` positions of all logs of a shard form the replica's *version vector*.
//!
//! # Example
//!
//! Regions `a` and `b` each have three replicas of a shard. All six have applied the log of `a1` up to entry 41. A
//! client sends `put cart = "book"` to `a1`.
//!
//! **Commit in the region.** `a1` stores the write as entry 42, so `logged` is 42 and `applied` is still 41. After its
//! sync, it sends the entry to `a2` and `a3` in an `Append` message. `a2` stores the entry and returns `Acknowledge`,
//! but does not apply it, because it could still become void. Two of three replicas now have the entry, so it is
//! committed. `a1` applies it, replies to the client, and sends `Committed` to its neighbours, which then apply it too.
//! If the region had one replica, `a1` would append, commit and apply the entry in one step.
//!
//! **Push.** `a1` sends the committed entry to one replica in `b`, say `b2`. This *relay* forwards the message to `b1`
//! and `b3`, and all three apply it immediately. They do not acknowledge it, because no client is waiting. If the
//! client had set `ack_regions = 1`, `a1` would send the entry to each of them directly, and would reply only after two
//! of them had acknowledged it.
//!
//! **Pull.** Suppose that the push of entry 43 is lost, and entry 44 arrives. `b1` sees the gap and discards 44. It
//! sends `Pull` with its version vector, and `a1` returns entries 43 and 44. If no later push reveals the gap,
//! anti-entropy does: each heartbeat contains a digest of the sender's version vectors, and replicas whose digests
//! differ compare the vectors and pull. Any replica that has applied an entry can serve it.
//!
//! **Truncation.** From acknowledgements, digests and version vectors, `a1` learns that all replicas have entry 44. It
//! advances `dropped` to 44. Each replica decides this independently. If `b3` had been down since entry 41, the others
//! would keep entries 42 to 44 for it until a limit of [`Retention`](truncation::Retention) is reached. After that,
//! they would answer its pull with the shard's rows instead of entries (`membership/transfer/rows.rs`).
//!
//! **History.** Truncation does not delete anything. If the node keeps a change history of one hour, entries 42 to 44
//! remain readable by [change streams](crate::changes) for about that long. Then the core emits `Effect::Dispensable`,
//! which allows the store to delete them.
//!
//! # Invariants
//!
//! 1. A replica stores and applies each log in order and without gaps, so one number describes its progress. A replica that copies the
//!    shard's rows from a peer (a *shard transfer*) can skip entries, because the rows contain their effects.
//! 2. Only committed entries are applied, acknowledged to a client or sent to another region. A void entry therefore
//!    never becomes visible.
//! 3. `applied` never decreases while the replica holds the shard. A seal removes only entries that are not applied.
//! 4. An origin and a number identify at most one committed entry of a shard. A node that is not sure where its log
//!    ends continues under a new origin.
//! 5. A replica truncates only entries that it has applied. The retention limits never drop a node's own entries before
//!    another replica has them.
//! 6. The store may delete only truncated entries that are older than the start of the change history.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `append.rs` | Appending to the node's own log, committing in the region, and acknowledgements |
//! | `apply.rs` | Storing the entries of other nodes, and applying entries to rows |
//! | `shipping.rs` | Pushing committed entries to other regions |
//! | `relay.rs` | Sending one copy of a message to a region with several replicas |
//! | `anti_entropy.rs` | Comparing version vectors and pulling missing entries |
//! | `truncation.rs` | Dropping entries that replication no longer needs |
//! | `history.rs` | Retaining truncated entries for change streams |
//! | `origin.rs` | Choosing the origin for new entries |
//! | `term.rs` | Rejecting entries of old terms, and removing void entries |

pub(super) mod anti_entropy;
pub(super) mod append;
mod apply;
pub(super) mod history;
#[cfg(feature = "mutants")]
mod mutants;
mod origin;
pub(super) mod relay;
pub(super) mod shipping;
mod term;
pub(super) mod truncation;

use std::time::Duration;

use crate::layout;
use crate::port::{Damaged, Reader};
use crate::version::Origin;

use super::shard::Uncommitted;
use super::stored::read_meta;

/// The log state that spans all shards. The positions of each log are in its `Shard`.
#[derive(Debug, Default)]
pub(super) struct Logs {
    origins: origin::Origins,
    uncommitted: Uncommitted,
    weight: truncation::LogUsage,
    history: history::History,
    relays_avoided_until: Duration,
}

impl Logs {
    pub(super) fn open(reader: &dyn Reader) -> Result<Logs, Damaged> {
        Ok(Logs {
            origins: read_meta(reader, layout::ORIGINS)?.unwrap_or_default(),
            ..Logs::default()
        })
    }

    /// This node's origins, oldest first.
    pub(super) fn origins(&self) -> &[Origin] {
        &self.origins.all
    }

    /// The origin that was created since startup, if any.
    pub(super) fn fresh_origin(&self) -> Option<&Origin> {
        self.origins.all.last().filter(|_| self.origins.is_fresh)
    }

    /// This node's entries that its region has not committed yet.
    pub(super) fn uncommitted(&self) -> &Uncommitted {
        &self.uncommitted
    }

    /// Whether this node's unreplicated entries have reached the size limit.
    pub(super) fn is_backlog_full(&self) -> bool {
        self.weight.backlog_full
    }
}
