//! Deletes all rows of a partition key, a set or a map, using ordinary requests.
//!
//! [`Clear`] alternates between two steps: it lists one page of rows, and then deletes those rows. It holds only one page at a
//! time. Each deletion is the ordinary delete or remove of its type, so it cancels what the serving replica has observed, and
//! concurrent additions survive.
//!
//! The caller sends the requests, so the node and the simulator run the same logic:
//!
//! 1. Send [`Clear::listing`], and pass its reply to [`Clear::plan`].
//! 2. Send the planned deletions concurrently, and pass each outcome to [`Clear::record`].
//! 3. Stop after any error. Otherwise repeat until there is no further listing.

use bytes::Bytes;

use crate::key::{Row, prefix_end};
use crate::limits::{ATOMIC_BYTES_MAX, ATOMIC_CHANGES_MAX, SCAN_ROWS_MAX};
use crate::mutants::{Mutant, Rules};
use crate::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request, Scan,
};
use crate::session::Context;
use crate::topology::ValueType;

/// The page size at level strong, where each row of a page is a separate concurrent operation.
const STRONG_PAGE_ROWS: usize = 100;

/// A request that deletes some rows of one page.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// The request to send.
    pub request: Request,
    /// The number of rows that it deletes.
    pub rows: u64,
}

/// The progress of deleting a range of rows within one partition key.
#[derive(Clone, Debug)]
pub struct Clear {
    value_type: ValueType,
    /// The request from which every listing and deletion copies its options, such as the level and the deadline.
    template: Request,
    /// Any row under the partition key that is being cleared.
    key: Row,
    /// The storage key at which the next listing starts, or `None` after the last page.
    next: Option<Bytes>,
    /// The first storage key after the range.
    end: Bytes,
    page_rows: usize,
    deleted: u64,
    /// The number of rows whose deletion has an unknown outcome.
    uncertain: u64,
    /// All replies so far, combined into one.
    summary: Option<Reply>,
    rules: Rules,
}

impl Clear {
    /// Prepares to delete the rows whose storage keys start with `prefix`, which must lie within the partition key of `key`.
    ///
    /// `template` supplies the level, the session, `ack_regions` and the deadline. Its command is ignored. In a bundle keyspace, which
    /// stores all registers under a partition key in one row, `key` must be that row.
    ///
    /// # Errors
    /// Fails if rows of this type cannot be deleted, or if the template has a request ID.
    pub fn new(
        value_type: ValueType,
        key: Row,
        prefix: Bytes,
        template: Request,
    ) -> Result<Clear, Refusal> {
        let refuse = |reason, message: &str| Err(Refusal::not_applied(reason, message));
        if matches!(value_type, ValueType::Quota | ValueType::Distinct) {
            let message = "quotas and distinct counts cannot be deleted, so clear does not support this keyspace";
            return refuse(Reason::WrongType, message);
        }
        if template.request_id.is_some() {
            let message = "clear consists of several writes and does not accept a request ID; omit the ID, and repeat \
                           the request if it fails";
            return refuse(Reason::Invalid, message);
        }
        let Some(end) = prefix_end(&prefix) else {
            let message = "the key is outside the range that can be scanned";
            return refuse(Reason::Invalid, message);
        };
        Ok(Clear {
            value_type,
            page_rows: match template.level {
                Level::Strong => STRONG_PAGE_ROWS,
                Level::Eventual | Level::Session => SCAN_ROWS_MAX,
            },
            template,
            key,
            next: Some(prefix),
            end,
            deleted: 0,
            uncertain: 0,
            summary: None,
            rules: Rules::default(),
        })
    }

    /// Sets the page size and the enabled mutants (deliberate bugs), for tests.
    #[must_use]
    pub fn with_test_settings(self, page_rows: usize, rules: Rules) -> Clear {
        Clear {
            page_rows,
            rules,
            ..self
        }
    }

    /// Skips to the [`position`](Clear::position) at which an earlier clear stopped. Returns `false` if the position is outside the
    /// remaining range.
    pub fn resume_at(&mut self, position: Bytes) -> bool {
        let is_ahead = self.next.as_ref().is_some_and(|next| *next <= position);
        let is_inside = is_ahead && position < self.end;
        if is_inside {
            self.next = Some(position);
        }
        is_inside
    }

    /// The storage key at which the next listing starts, or `None` after the last page.
    pub fn position(&self) -> Option<&Bytes> {
        self.next.as_ref()
    }

    /// The request that lists the next page, or `None` after the last page.
    pub fn listing(&self) -> Option<Request> {
        let from = self.next.clone()?;
        let command = match self.value_type {
            ValueType::Bundle => Command::Get(self.key.clone()),
            _ => {
                let keyspace = self.key.shard().keyspace;
                let scan = Scan::ascending(keyspace, from, self.end.clone(), self.page_rows);
                Command::Scan(scan)
            }
        };
        let level = match self.rules.broken(Mutant::StrongClearListsLocally) {
            true => self.template.level.min(Level::Session),
            false => self.template.level,
        };
        Some(Request {
            level,
            ack_regions: 0,
            ..self.request(command, &Context::new())
        })
    }

    /// Takes the reply to a listing, and returns the requests that delete its rows.
    pub fn plan(&mut self, listing: &Reply) -> Vec<Deletion> {
        let (commands, next) = match &listing.answer {
            Answer::Page { rows, next } => {
                let commands = rows.iter().map(|it| match it.found {
                    Found::Member => Command::RemoveElement(it.row.clone()),
                    _ => Command::Delete(it.row.clone()),
                });
                (commands.collect(), next.clone())
            }
            Answer::Read { found, .. } if *found != Found::Nothing => {
                (vec![Command::Delete(self.key.clone())], None)
            }
            Answer::Read { .. }
            | Answer::Written { .. }
            | Answer::Intent(_)
            | Answer::IndexPage(_) => (Vec::new(), None),
        };
        self.next = next.filter(|_| !self.rules.broken(Mutant::ClearEndsAfterPage));
        self.summarize(listing);
        // The session context from the listing's reply makes a deletion at level session or strong wait until it observes the listed rows.
        let deletion = |command, rows: usize| Deletion {
            request: self.request(command, &listing.context),
            rows: rows as u64,
        };
        if self.template.level == Level::Strong || self.value_type == ValueType::Bundle {
            return commands.into_iter().map(|it| deletion(it, 1)).collect();
        }
        let atomic = |batch: Vec<Command>| {
            let rows = batch.len();
            deletion(Command::Atomic(self.key.clone(), batch), rows)
        };
        batches(commands).into_iter().map(atomic).collect()
    }

    /// Records the outcome of a deletion.
    pub fn record(&mut self, deletion: &Deletion, outcome: Result<&Reply, Applied>) {
        match outcome {
            Ok(reply) => {
                self.summarize(reply);
                if let Some(summary) = &mut self.summary {
                    let regions = &mut summary.receipt.durable_regions;
                    match self.deleted {
                        0 => regions.clone_from(&reply.receipt.durable_regions),
                        _ => regions.retain(|it| reply.receipt.durable_regions.contains(it)),
                    }
                }
                self.deleted += deletion.rows;
            }
            Err(Applied::Maybe) => self.uncertain += deletion.rows,
            Err(Applied::No) => {}
        }
    }

    /// The number of rows that were deleted.
    pub fn deleted(&self) -> u64 {
        self.deleted
    }

    /// The number of further rows that may have been deleted.
    pub fn uncertain(&self) -> u64 {
        self.uncertain
    }

    /// Whether the clear has taken effect, for the error that is reported if it stops now.
    pub fn applied(&self) -> Applied {
        let is_unchanged = self.deleted + self.uncertain == 0;
        if is_unchanged || self.rules.broken(Mutant::PartialClearSaysNotApplied) {
            return Applied::No;
        }
        Applied::Maybe
    }

    /// The combined session context, clock and receipt of all replies. The receipt has the round trips of the slowest request, and
    /// the regions that have stored every deletion.
    pub fn summary(&self) -> Option<&Reply> {
        self.summary.as_ref()
    }

    fn summarize(&mut self, reply: &Reply) {
        let summary = self.summary.get_or_insert_with(|| Reply {
            answer: Answer::Written {
                etag: Bytes::new(),
                total: 0,
            },
            level: reply.level,
            context: Context::new(),
            hlc: reply.hlc,
            receipt: reply.receipt.clone(),
        });
        summary.join(reply);
        summary.level = self.template.level;
        let trips = &mut summary.receipt.wan_round_trips;
        *trips = (*trips).max(reply.receipt.wan_round_trips);
    }

    fn request(&self, command: Command, seen: &Context) -> Request {
        let mut request = Request {
            command,
            ..self.template.clone()
        };
        request.context.join(seen);
        request
    }
}

/// Divides deletions into groups that fit into one atomic write.
fn batches(commands: Vec<Command>) -> Vec<Vec<Command>> {
    let (mut batches, mut bytes) = (Vec::<Vec<Command>>::new(), 0);
    for command in commands {
        let size = command.row().map_or(0, |row| row.as_bytes().len());
        bytes += size;
        match batches.last_mut() {
            Some(batch) if batch.len() < ATOMIC_CHANGES_MAX && bytes <= ATOMIC_BYTES_MAX => {
                batch.push(command);
            }
            _ => {
                batches.push(vec![command]);
                bytes = size;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    fn removals(count: usize, element_bytes: usize) -> Vec<Command> {
        // Zero bytes are escaped, which doubles the size of the key.
        let (key, element) = (vec![0; element_bytes], vec![1; element_bytes]);
        let row = Row::new(KeyspaceId(0), 1, &key, b"", Some(&element[..])).unwrap();
        vec![Command::RemoveElement(row); count]
    }

    #[test]
    fn deletion_batches_respect_the_row_and_byte_limits_of_an_atomic_write() {
        let sizes = |commands| batches(commands).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(removals(250, 1)), [100, 100, 50]);
        assert_eq!(sizes(removals(100, 4096)), [85, 15]);
        assert!(sizes(Vec::new()).is_empty());
    }
}
