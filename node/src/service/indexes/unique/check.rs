//! Makes the existing rows the owners of their unique values, and counts the duplicates among them.
//!
//! The check of a whole index runs on one node, which holds the keyspace and is therefore allowed to read it. Registering a row twice does
//! no harm, so the check simply starts again after a restart, and two nodes may run it during a partition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use hansa_consistency::index::{IndexId, UniqueIndex};
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId, key_prefix, prefix_end};
use hansa_consistency::replica::Standing;
use hansa_consistency::request::{Answer, Command, Level, Request, Scan, ScannedRow};
use hansa_proto::v1;
use tokio::time::{Instant, timeout};

use super::{PAGE_WITHIN, RETRY_AFTER};
use crate::failure::Failure;
use crate::limits::{APPLY_WITHIN, STATUS_INTERVAL};
use crate::lock::lock;
use crate::service::Service;
use crate::service::indexes::AppliedCatalog;

/// The rows in one page, which are registered concurrently.
const PAGE_ROWS: usize = 256;

/// The pages that are read or registered at once, so that their round trips overlap.
const PAGES_AT_ONCE: usize = 4;

/// The pages after which the check of another index has its turn.
const PAGES_IN_TURN: usize = 32;

/// How long a waiting check polls the reports often. A longer wait has a lasting cause, such as a node that is down.
const POLL_OFTEN_FOR: Duration = Duration::from_secs(10);

/// A check that cannot start yet.
pub(super) struct Wait {
    pub(super) since: Instant,
    pub(super) nodes: Vec<v1::AwaitedNode>,
}

/// The start of a page.
#[derive(Clone, Default)]
struct Position {
    shard: u16,
    /// A storage key, or `None` for the shard's first page.
    from: Option<Bytes>,
}

struct Page {
    rows: Vec<ScannedRow>,
    next: Position,
}

/// The progress of a check. It stays valid while the catalog has the same round.
#[derive(Clone)]
pub(super) struct Check {
    id: IndexId,
    round: u32,
    next: Position,
    rows: u64,
    duplicates: u64,
}

impl Check {
    fn new(id: IndexId, round: u32) -> Check {
        Check {
            id,
            round,
            next: Position::default(),
            rows: 0,
            duplicates: 0,
        }
    }
}

impl AppliedCatalog {
    /// The indexes whose check has not ended, with their rounds.
    pub(in crate::service::indexes) fn open_checks(&self) -> Vec<(IndexId, u32)> {
        let checking = self.catalog.definitions().filter(|it| it.is_checking());
        let open = checking.filter_map(|it| Some((it.own_id(), it.unique?.round)));
        open.filter(|it| self.unique_index(it.0).is_some())
            .collect()
    }
}

impl Service {
    pub(in crate::service::indexes) fn checked_rows(&self, id: IndexId) -> u64 {
        let checks = lock(&self.indexes.unique.checks);
        checks.get(&id).map_or(0, |it| it.rows)
    }

    /// Runs this node's checks of whole indexes until the future is dropped.
    pub(super) async fn check_existing_rows(self: &Arc<Service>) {
        let mut configuration = self.watch_configuration();
        let (checks, waits) = (&self.indexes.unique.checks, &self.indexes.unique.waits);
        loop {
            let applied = self.applied_catalog();
            let open = applied.open_checks();
            lock(checks).retain(|_, it| open.contains(&(it.id, it.round)));
            lock(waits).retain(|id, _| open.iter().any(|it| it.0 == *id));
            let (mut has_advanced, mut has_failed) = (false, false);
            for &(id, round) in &open {
                let running = lock(checks).get(&id).cloned();
                if running.is_none() && !self.may_start_check(&applied, id).await {
                    continue;
                }
                let mut check = running.unwrap_or_else(|| Check::new(id, round));
                match self.advance_check(&mut check).await {
                    Ok(()) => has_advanced = true,
                    Err(failure) => {
                        has_failed = true;
                        tracing::warn!(
                            keyspace = self.names().keyspace_name(check.id.keyspace),
                            reason = failure.reason,
                            why = failure.message,
                            "cannot check a unique index for duplicates; retrying"
                        );
                    }
                }
                lock(checks).insert(id, check);
            }
            if open.is_empty() {
                // The sender belongs to `self`, so it is never dropped.
                let _ = configuration.changed().await;
            } else if !has_advanced {
                let is_new = |it: &Wait| it.since.elapsed() < POLL_OFTEN_FOR;
                let pause = match !has_failed && lock(waits).values().any(is_new) {
                    true => STATUS_INTERVAL,
                    false => RETRY_AFTER,
                };
                let _ = timeout(pause, configuration.changed()).await;
            }
        }
    }

    /// Whether this node is the first holder of a keyspace that it can reach and that votes. Witnesses come last.
    pub(super) fn is_checker(&self, keyspace: KeyspaceId) -> bool {
        let (names, status) = (self.names(), self.driver.status());
        let working = status.peers.iter().filter(|it| it.reachable && it.votes);
        let local = (status.standing == Standing::Voting).then_some(self.node);
        let working: BTreeSet<NodeId> = working.map(|it| it.node).chain(local).collect();
        let holders = self.current_holders(&names, keyspace).into_iter();
        let candidates = holders.filter(|it| working.contains(it));
        candidates.min_by_key(|it| names.is_witness(names.region_of(*it))) == Some(self.node)
    }

    /// Whether this node should run the check of an index in `applied`, and has no node to wait for.
    async fn may_start_check(&self, applied: &AppliedCatalog, id: IndexId) -> bool {
        let waits = &self.indexes.unique.waits;
        if !self.is_checker(id.keyspace) {
            lock(waits).remove(&id);
            return false;
        }
        let (names, deadline) = (self.names(), Instant::now() + APPLY_WITHIN);
        let progress = self.cluster_progress(&names, deadline).await;
        let nodes = self.awaited_by_check(&names, applied, id, &progress);
        let mut waits = lock(waits);
        let since = waits.remove(&id).map_or_else(Instant::now, |it| it.since);
        if nodes.is_empty() {
            return true;
        }
        waits.insert(id, Wait { since, nodes });
        false
    }

    /// Checks the next pages, or stores the result after the last page.
    async fn advance_check(self: &Arc<Service>, check: &mut Check) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        let Some(index) = applied.unique_index(check.id) else {
            return Ok(());
        };
        if check.next.shard == index.shards {
            let (number, round, found) = (check.id.number, check.round, check.duplicates);
            let until_ms = self.request_ids_until_ms();
            let ended = self.change_catalog(|it| Ok(it.end_check(number, round, found, until_ms)));
            return ended.await.map(drop);
        }
        let mut pages = stream::try_unfold(check.next.clone(), move |at| {
            self.read_page_to_check(index, at)
        })
        .take(PAGES_IN_TURN)
        .map_ok(move |page| self.register_page(index, page))
        .try_buffered(PAGES_AT_ONCE)
        .boxed();
        // The results come in order, so the progress never passes a page that has failed.
        while let Some((page, duplicates)) = pages.try_next().await? {
            check.rows += page.rows.len() as u64;
            check.duplicates += duplicates;
            check.next = page.next;
            lock(&self.indexes.unique.checks).insert(check.id, check.clone());
            let open = self.applied_catalog().open_checks();
            if !open.contains(&(check.id, check.round)) {
                break;
            }
        }
        Ok(())
    }

    /// Returns a page and the start of the next one, or `None` after the last shard.
    async fn read_page_to_check(
        &self,
        index: &UniqueIndex,
        at: Position,
    ) -> Result<Option<(Page, Position)>, Failure> {
        if at.shard == index.shards {
            return Ok(None);
        }
        let shard = ShardId {
            keyspace: index.index.id.keyspace,
            index: at.shard,
        };
        let start = key_prefix(shard, &index.index.key_prefix);
        let end = prefix_end(&start).unwrap_or_default();
        let scan = Scan::ascending(shard.keyspace, at.from.unwrap_or(start), end, PAGE_ROWS);
        let deadline = self.after(PAGE_WITHIN);
        let reply = self
            .execute(Request::new(Command::Scan(scan), Level::Strong, deadline))
            .await?;
        let Answer::Page { rows, next: from } = reply.answer else {
            return Err(Failure::internal("internal error: a scan returned no page"));
        };
        let next = Position {
            shard: shard.index + u16::from(from.is_none()),
            from,
        };
        let after = next.clone();
        Ok(Some((Page { rows, next }, after)))
    }

    /// Returns the page and the number of its duplicates.
    async fn register_page(&self, index: &UniqueIndex, page: Page) -> Result<(Page, u64), Failure> {
        let (deadline, mut duplicates) = (self.after(PAGE_WITHIN), 0);
        let registrations = page
            .rows
            .iter()
            .map(|it| self.register_found(index, &it.row, &it.found, it.expires_at, deadline));
        for is_unique in join_all(registrations).await {
            duplicates += u64::from(!is_unique?);
        }
        Ok((page, duplicates))
    }
}
