//! Fetches the changes of shards that this node cannot serve.
//!
//! The node queries the nodes of its region that hold those shards, over the connections of its peer links, and
//! [joins](hansa_consistency::changes::join) their pages. The shards that one node serves for a call are that node's *share*. Each node
//! is queried twice: first to learn whether it has changes, and then to read up to timestamps that all the nodes have reached.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use hansa_consistency::changes::{self, Cursor};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Stage;
use hansa_consistency::key::{NodeId, RegionId, ShardId};
use hansa_consistency::request::Reason;
use hansa_consistency::session::Context;
use hansa_proto::v1;
use hansa_proto::v1::peer_changes_reply::Outcome;
use hansa_proto::v1::peer_client::PeerClient;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::wire::ReplyOptions;
use super::{ChangesQuery, FeedRead, Start, StoreRead, late};
use crate::failure::Failure;
use crate::limits::{
    GATHERED_CALLS_MAX, GATHERED_ROUNDS, GATHERED_WITHIN, MESSAGE_BYTES_MAX, PAGE_BYTES_MAX,
};
use crate::mutant::core_rules;
use crate::service::Service;
use crate::wire::{ServedPage, decode_changes_error};

/// How long a request waits during rebalancing for the nodes of a region to agree on whether the old or the new replicas serve a shard.
/// The nodes learn of a new rebalancing stage within a few round trips of each other.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);

/// The pause between two attempts during that wait.
const HANDOVER_PAUSE: Duration = Duration::from_millis(50);

/// A failure, and the node that caused it, if a single node did.
type NodeFailure = (Option<NodeId>, Failure);

/// One call that reads from several nodes, with the shards that each node serves.
struct Gathering<'a> {
    service: &'a Service,
    request: &'a v1::ChangesRequest,
    reply_options: &'a ReplyOptions,
    wanted: &'a ChangesQuery,
    shares: BTreeMap<NodeId, Vec<u32>>,
}

/// Where the next page of a gathered call ends.
enum PageEnd {
    At(Context),
    /// No node has a change, according to these replies.
    Quiet(Vec<ServedPage>),
}

fn not_here(why: &str) -> Failure {
    Failure::rejected(
        Reason::NotHere,
        format!("{why}; send the request to another node"),
    )
}

/// Whether a node has failed because it does not have the requested changes, for example after it has lost its disk.
fn is_missing_history(failure: &Failure) -> bool {
    failure.is_cursor_too_old()
        || failure.is_history_arriving()
        || failure.has_reason(Reason::AwaitingReadmission)
}

/// The error to report after two nodes have failed. The error of a node that is down must not hide that the cursor is too old. That
/// error is permanent, so it must in turn not hide that another node is about to receive the history.
fn decisive(earlier: Failure, later: Failure) -> Failure {
    let is_kept = earlier.is_history_arriving()
        || (earlier.is_cursor_too_old() && !later.is_history_arriving());
    if is_kept { earlier } else { later }
}

impl Service {
    /// Serves a request that failed at this node with the error `local`. If another node also fails, tries the remaining replicas of
    /// its shards.
    pub(super) async fn gather(
        &self,
        request: &v1::ChangesRequest,
        reply_options: &ReplyOptions,
        wanted: &ChangesQuery,
        local: Failure,
    ) -> Result<ServedPage, Failure> {
        let _call = self.streams.changes.gatherings.try_acquire().map_err(|_| {
            let why = format!(
                "this node is already gathering changes from other nodes for the maximum of \
                 {GATHERED_CALLS_MAX} calls; retry later or send the request to another node"
            );
            Failure::rejected(Reason::Overloaded, why)
        })?;
        let mut failed = BTreeSet::new();
        let mut lacks_history = is_missing_history(&local);
        let mut last = if reply_options.region != self.region() {
            not_here("another region may have the requested changes, but is unreachable")
        } else if local.has_reason(Reason::NotHere) {
            not_here("some of the requested shards have no replica that this node can reach")
        } else {
            failed.insert(self.node);
            local
        };
        let (mut handover_ends, mut may_be_handover) = (None, false);
        loop {
            let Some(shares) = self.shares(
                reply_options.region,
                &wanted.filter.shards,
                &failed,
                lacks_history,
            ) else {
                // Between two rebalancing stages, the old replica may have stopped serving before the new replica has started.
                let retry_at = Instant::now() + HANDOVER_PAUSE;
                let ends = *handover_ends.get_or_insert(retry_at + HANDOVER_WAIT);
                if !std::mem::take(&mut may_be_handover) || retry_at >= ends.min(wanted.deadline) {
                    return Err(last);
                }
                sleep(HANDOVER_PAUSE).await;
                failed.clear();
                continue;
            };
            let is_rebalancing = self.names().under_way().is_some();
            let gathering = Gathering {
                service: self,
                request,
                reply_options,
                wanted,
                shares,
            };
            let closing = self.streams.changes.closing.notified();
            self.check_accepts_clients()?;
            let outcome = tokio::select! {
                outcome = timeout_at(wanted.deadline, gathering.page()) => outcome,
                () = closing => continue,
            };
            match outcome.map_err(|_| late())? {
                Ok(served) => return Ok(served),
                Err((None, failure)) => return Err(failure),
                Err((Some(node), failure)) => {
                    failed.insert(node);
                    lacks_history |= node == self.node && is_missing_history(&failure);
                    may_be_handover |= failure.has_reason(Reason::NotHere)
                        && (is_rebalancing || self.names().under_way().is_some());
                    last = decisive(last, failure);
                }
            }
        }
    }

    /// Assigns the shards to reachable replicas in a region. Greedily uses few nodes, and prefers this node. If the replicas of a
    /// shard in this node's region are unreachable or have failed, the nearest replica in another region serves it. For a shard of this
    /// node, that applies only if the node `lacks_history`.
    fn shares(
        &self,
        region: RegionId,
        shards: &[ShardId],
        failed: &BTreeSet<NodeId>,
        lacks_history: bool,
    ) -> Option<BTreeMap<NodeId, Vec<u32>>> {
        let (names, status) = (self.names(), self.driver.status());
        let mut shares: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        let peer = |node: &NodeId| {
            status
                .peers
                .iter()
                .find(|it| it.node == *node && it.reachable)
        };
        let answers =
            |node: &NodeId| (*node == self.node || peer(node).is_some()) && !failed.contains(node);
        let round_trip = |node: &NodeId| peer(node).map(|it| it.round_trip);
        // The old replicas serve until the last stage of rebalancing.
        let before_handover = names.under_way().filter(|it| it.stage < Stage::Moved);
        let serving = before_handover.map_or(names.topology(), |it| &it.from);
        for shard in shards {
            let mut others = serving.replicas(*shard);
            let replicas = others.remove(&region)?;
            let is_away = region == self.region()
                && !replicas.iter().any(answers)
                && (lacks_history || !replicas.contains(&self.node));
            let node = match is_away {
                true => (others.into_values().flatten().filter(answers)).min_by_key(round_trip),
                false => (replicas.into_iter().filter(answers))
                    .max_by_key(|it| (*it == self.node, shares.contains_key(it))),
            }?;
            shares.entry(node).or_default().push(shard.index.into());
        }
        Some(shares)
    }

    /// Serves this node's share of a gathered call, for another node or for itself.
    pub(crate) async fn read_share(
        &self,
        share: v1::PeerChangesRequest,
    ) -> Result<ServedPage, Failure> {
        let (mut reply_options, mut wanted) =
            self.parse_changes_request(&share.request.unwrap_or_default(), None)?;
        wanted.is_log = share.log;
        if share.endpoint_rows {
            super::endpoint::select_endpoint_rows(&mut reply_options, &mut wanted);
        }
        let shards = &mut wanted.filter.shards;
        shards.retain(|it| share.shards.contains(&it.index.into()));
        let Some(until) = share.until else {
            return self.read_here(&reply_options, wanted).await;
        };
        let mut until = Context::from_record(&until)
            .map_err(|_| Failure::invalid("until", "the value cannot be decoded"))?;
        until.set_stage(share.until_stage);
        let until = Cursor {
            times: until,
            place: None,
        };
        let cursor = wanted.start.cursor().cloned();
        let cursor =
            cursor.ok_or_else(|| Failure::invalid("until", "this field requires a cursor"))?;
        let feed = self.feed(&reply_options);
        let covered_by = Instant::now() + GATHERED_WITHIN;
        // A write to any row can bring this node up to `until`.
        let _interest = feed.demand.follow(bytes::Bytes::new());
        self.await_deferred_writes(&feed, reply_options.source, covered_by)
            .await;
        wanted.start = Start::Now;
        let room = (share.room as usize).min(PAGE_BYTES_MAX);
        let (mut page, tip) = loop {
            let (moved, is_over) = (feed.moved.notified(), Instant::now() >= covered_by);
            let waits_until = match self.look(&feed, &wanted).await? {
                FeedRead::Page(_, newest) if is_over || until.is_covered(&newest.resolved) => {
                    let tip = newest.between(&cursor.times, &until.times, room);
                    let page = self.read_store(feed.clone(), tip.clone(), cursor.clone(), &wanted);
                    if let StoreRead::Page(page) = page.await? {
                        break (*page, tip);
                    }
                    if Instant::now() >= wanted.deadline {
                        return Err(late());
                    }
                    // The read starts before the cursor if `until` is behind it. The scan uses the newest tip, so that its index also
                    // serves the later pages.
                    feed.find_ends_after(&newest, &cursor.within(&tip.resolved), &self.driver)
                        .map_err(|it| self.stream_failure(&wanted.filter, it))?;
                    wanted.deadline
                }
                _ if is_over => return Err(late()),
                _ => covered_by,
            };
            tokio::select! {
                () = moved => {}
                () = sleep_until(waits_until) => {}
            }
        };
        page.changes.retain(|it| it.current || !wanted.current_only);
        Ok(self.served(&reply_options, page, &tip))
    }

    async fn fetch_share(
        &self,
        node: NodeId,
        share: v1::PeerChangesRequest,
    ) -> Result<ServedPage, Failure> {
        if node == self.node {
            return self.read_share(share).await;
        }
        let names = self.names();
        let failed = |why: &str| not_here(&format!("node `{}` {why}", names.node_name(node)));
        let channel = self.neighbours().get(node);
        let mut peer =
            PeerClient::new(channel.ok_or_else(|| failed("is not connected to this node"))?)
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let reply = peer.changes(share).await;
        let reply =
            reply.map_err(|it| failed(&format!("did not return its changes ({})", it.code())))?;
        let reply = reply.into_inner();
        match reply.outcome {
            Some(Outcome::Page(page)) => {
                ServedPage::from_wire(page).map_err(|it| failed(&it.to_string()))
            }
            Some(Outcome::Refusal(error)) => Err(decode_changes_error(
                error,
                reply.cause,
                reply.history_start_ms,
            )),
            None => Err(failed("returned an empty reply")),
        }
    }
}

impl Gathering<'_> {
    async fn page(&self) -> Result<ServedPage, NodeFailure> {
        if let (1, Some(node)) = (self.shares.len(), self.shares.keys().next()) {
            return self
                .query_node(*node, self.request.clone(), self.wanted.waits_until, None)
                .await;
        }
        let cursor = match &self.wanted.start {
            Start::Cursor(cursor) => cursor.clone(),
            start => {
                let now = self.all(&self.from(None), None).await?;
                let times = self.meet(&now, &[]);
                let cursor = Cursor { times, place: None };
                match start {
                    Start::Time(moment) => return self.page_since(cursor, *moment).await,
                    Start::Rows => cursor.with_rows(),
                    _ => return self.empty_page(now),
                }
            }
        };
        self.page_after(cursor).await
    }

    /// Returns the first page of changes since the time `moment`. `now` is the current position of the stream.
    async fn page_since(&self, now: Cursor, moment: Hlc) -> Result<ServedPage, NodeFailure> {
        match self.page_after(now.clone().before(moment)).await {
            // A start time before the cluster was created is valid, but a cursor from that time is rejected as too old. So retry from
            // the start of the history, which succeeds only if no entries have been discarded.
            Err((_, failure)) if failure.is_cursor_too_old() => {
                self.page_after(now.before(Hlc::ZERO)).await
            }
            outcome => outcome,
        }
    }

    /// Returns the first page after `cursor` that has something to report, or an empty page when the wait is over.
    async fn page_after(&self, mut cursor: Cursor) -> Result<ServedPage, NodeFailure> {
        loop {
            let until = match self.until(&cursor).await? {
                PageEnd::At(until) => until,
                PageEnd::Quiet(shares) => return self.empty_page(shares),
            };
            let served = self.read(&cursor, until).await?;
            if served.page.has_news()
                || cursor.place.is_some()
                || Instant::now() >= self.wanted.waits_until
            {
                return Ok(served);
            }
            cursor = served.page.cursor;
        }
    }

    /// Determines the timestamps at which the next page ends. If no node has a change, waits for one until the request's wait time is
    /// over.
    async fn until(&self, cursor: &Cursor) -> Result<PageEnd, NodeFailure> {
        let times = Cursor {
            place: None,
            ..cursor.clone()
        };
        let request = v1::ChangesRequest {
            keys_only: true,
            ..self.from(Some(&times))
        };
        let mut looks = self.all(&request, None).await?;
        if looks.iter().any(|it| it.page.again) {
            return Ok(PageEnd::At(self.meet(&looks, &[&cursor.times])));
        }
        let is_quiet = |it: &ServedPage| !it.page.has_news() && !it.page.more;
        if looks.iter().all(is_quiet)
            && cursor.place.is_none()
            && Instant::now() < self.wanted.waits_until
        {
            let wait =
                |it: &NodeId| self.query_node(*it, request.clone(), self.wanted.waits_until, None);
            let waits = self.shares.keys().map(|it| Box::pin(wait(it)));
            let (first, _, others) = select_all(waits).await;
            let mut waited = vec![first?];
            if waited.iter().all(is_quiet) {
                // The wait is over for all nodes. If none has a change, they need not read the logs of that time again.
                waited.extend(try_join_all(others).await?);
                if waited.iter().all(is_quiet) {
                    return Ok(PageEnd::Quiet(waited));
                }
            }
            looks.extend(waited);
        }
        let reached: Vec<&Context> = looks.iter().map(|it| &it.page.cursor.times).collect();
        Ok(PageEnd::At(changes::next_end(&cursor.times, &reached)))
    }

    /// Joins shares that have no changes into a page that ends where the earliest of them ends.
    fn empty_page(&self, mut shares: Vec<ServedPage>) -> Result<ServedPage, NodeFailure> {
        let times = self.meet(&shares, &[]);
        for share in &mut shares {
            share.page.cursor = Cursor {
                times: times.clone(),
                place: None,
            };
        }
        self.join(shares).map_err(|_| (None, late()))
    }

    /// Reads every node's share up to the timestamps `until`. If a node's page ends earlier, repeats with the earlier timestamps, until
    /// all pages end at the same timestamps.
    async fn read(&self, cursor: &Cursor, mut until: Context) -> Result<ServedPage, NodeFailure> {
        let (request, mut more) = (self.from(Some(cursor)), false);
        for _ in 0..GATHERED_ROUNDS {
            let shares = self.all(&request, Some(&until)).await?;
            more |= shares.iter().any(|it| it.page.more);
            match self.join(shares) {
                Ok(mut served) => {
                    served.page.more = more;
                    return Ok(served);
                }
                Err(sooner) => until = sooner,
            }
        }
        Err((
            None,
            not_here(
                "the nodes of this region could not align their changes to a common timestamp",
            ),
        ))
    }

    fn join(&self, shares: Vec<ServedPage>) -> Result<ServedPage, Context> {
        let staleness = shares.iter().map(|it| it.staleness);
        let staleness = staleness.reduce(|a, b| Some(a?.max(b?))).flatten();
        let waits_for: BTreeSet<NodeId> =
            shares.iter().flat_map(|it| it.waits_for.clone()).collect();
        let pages = shares.into_iter().map(|it| it.page).collect();
        Ok(ServedPage {
            page: changes::join(pages, core_rules())?,
            staleness,
            waits_for: waits_for.into_iter().collect(),
        })
    }

    fn meet(&self, shares: &[ServedPage], more: &[&Context]) -> Context {
        let names = self.service.names();
        let ends = shares.iter().map(|it| &it.page.cursor.times);
        let all: Vec<&Context> = ends.chain(more.iter().copied()).collect();
        let keyspace = self.reply_options.source.0;
        changes::meet(&all, |region| {
            // A read-only region can still write until the rebalancing that makes it read-only has ended.
            let mut voters = names.topology().voting_regions(keyspace);
            names.holders(keyspace).contains(&region)
                && (names.under_way().is_some() || voters.any(|it| it == region))
        })
    }

    /// The request that starts at a cursor, or at the current time.
    fn from(&self, cursor: Option<&Cursor>) -> v1::ChangesRequest {
        let text = cursor.map(|it| self.service.cursor_text(self.reply_options, it));
        v1::ChangesRequest {
            from: text.map(v1::changes_request::From::Cursor),
            ..self.request.clone()
        }
    }

    /// Queries every node, without waiting for changes.
    async fn all(
        &self,
        request: &v1::ChangesRequest,
        until: Option<&Context>,
    ) -> Result<Vec<ServedPage>, NodeFailure> {
        let query_node = |it: &NodeId| self.query_node(*it, request.clone(), Instant::now(), until);
        try_join_all(self.shares.keys().map(query_node)).await
    }

    async fn query_node(
        &self,
        node: NodeId,
        mut request: v1::ChangesRequest,
        waits_until: Instant,
        until: Option<&Context>,
    ) -> Result<ServedPage, NodeFailure> {
        let left = |it: Instant| {
            it.saturating_duration_since(Instant::now())
                .as_micros()
                .div_ceil(1000) as u32
        };
        request.wait_ms = left(waits_until).min(self.request.wait_ms);
        request.options = Some(v1::RequestOptions {
            level: self.request.options.as_ref().map_or(0, |it| it.level),
            deadline_ms: left(self.wanted.deadline).max(1),
            ..v1::RequestOptions::default()
        });
        let names = self.service.names();
        let share = v1::PeerChangesRequest {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.service.node).to_owned(),
            request: Some(request),
            shards: self.shares.get(&node).cloned().unwrap_or_default(),
            until: until.map(Context::to_record),
            until_stage: until.map_or(0, Context::stage),
            room: (PAGE_BYTES_MAX / self.shares.len()) as u32,
            log: self.wanted.is_log,
            endpoint_rows: self.wanted.filter.selects_endpoint_rows(),
        };
        let served = self.service.fetch_share(node, share).await;
        served.map_err(|it| (Some(node), it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::encode_changes_error;

    #[test]
    fn arriving_history_at_another_node_outranks_a_cursor_that_is_too_old() {
        let reply = encode_changes_error(Failure::history_arriving(), Hlc::ZERO);
        let Some(Outcome::Refusal(error)) = reply.outcome else {
            panic!("an error was encoded as a page");
        };
        let arriving = decode_changes_error(error, reply.cause, reply.history_start_ms);
        assert!(super::super::is_specific_to_node(&arriving) && is_missing_history(&arriving));
        let ranked = [
            not_here("down"),
            Failure::cursor_too_old(1, Duration::ZERO),
            arriving,
        ];
        for (index, higher) in ranked.iter().enumerate() {
            for lower in &ranked[..index] {
                assert_eq!(decisive(lower.clone(), higher.clone()), *higher);
                assert_eq!(decisive(higher.clone(), lower.clone()), *higher);
            }
        }
    }
}
