//! The holder's side of a shard transfer: decides whether it can respond to a `Fetch` yet, and builds the `Page`.
//!
//! A *holder* is a node that stores the shard, and its *votes* are the values that it has accepted for strong operations. `transfer.rs`
//! explains the protocol.

use std::collections::BTreeMap;

use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::limits::TRANSFER_PAGE_BYTES;
use crate::message::{Fetch, Need, Page, Prefix, Rejoin, Remains, Run, Votes};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::register::paged::Paging;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::{read_page, read_run};
use crate::value::State;

impl Replica {
    /// Builds the response to a request. `None` if this node cannot respond yet, in which case the requester retries.
    pub(super) fn answer_fetch(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        fetch: &Fetch,
    ) -> Option<Page> {
        let shard = fetch.shard;
        let may_answer = match fetch.need {
            Need::Rows => true,
            Need::Votes(_) => self.votes(),
            Need::Stage => {
                self.votes()
                    && !self.is_about_to_write_last(shard)
                    && !self.is_copying(shard)
                    && !self.stage_needs_seal(shard)
            }
        };
        if !may_answer || !self.shards.get(&shard)?.holders().contains(from) {
            return None;
        }
        let mut page = Page::empty(shard, fetch.round, self.epoch_of(shard)?);
        if let Need::Votes(Rejoin { epoch, .. }) = fetch.need {
            // The requester has lost its data. Mark the stores that it used before the loss as outdated, so that no vote that it cast from
            // those stores counts from now on.
            self.outdate_earlier_stores(step, from, epoch.n);
            if !self.rules.broken(Mutant::ReadmittedInOldEpoch) {
                self.adopt_epoch(step, shard, epoch);
                if page.epoch > epoch {
                    return Some(page);
                }
            }
            page.epoch = epoch;
        }
        let filled = self.fill_page(step, from, fetch, &mut page);
        let filled = filled.map_err(|damage| self.handle_damage(step, damage));
        filled.ok().map(|()| page)
    }

    fn page_bytes(&self) -> usize {
        self.retention.page_bytes.min(TRANSFER_PAGE_BYTES)
    }

    fn fill_page(
        &mut self,
        step: &mut Step<'_>,
        to: NodeId,
        fetch: &Fetch,
        page: &mut Page,
    ) -> Result<(), Damaged> {
        let (shard, room) = (fetch.shard, self.page_bytes());
        let (slots, more) = match fetch.votes {
            Votes::None => (Vec::new(), false),
            _ => read_page(step, Family::Slot, shard, &fetch.after, room, false)?,
        };
        let needs_request_ids = fetch.votes != Votes::Ballots;
        let (mut next, mut further_bytes) = (slots.last().filter(|_| more), 0);
        for slot @ (key, record) in &slots {
            let Some((row, layout::ACCEPTED)) = layout::slot_row(key) else {
                continue;
            };
            let Accepted { ballot, value } = match needs_request_ids {
                true => self.decode_accepted(step, &row, record)?,
                false => self.decode_vote(step, &row, record)?,
            };
            if Paging::of_record(record).is_some() {
                further_bytes += value.request_ids().estimated_bytes();
            }
            if VoteInRow::of_record(record).is_some() {
                further_bytes += value.state.as_ref().map_or(0, State::size);
            }
            let vote = self.voted(step, row, ballot, value, fetch.votes);
            page.votes.push(vote);
            // Limit the size of the request IDs and referenced rows separately, because `read_page` has not counted their records.
            if further_bytes > room {
                next = Some(slot);
                break;
            }
        }
        if next.is_some() {
            page.next = next.map(|(key, _)| key.clone());
            return Ok(());
        }
        (page.watermark, page.retired) = (self.watermark_of(shard), self.retired_in(shard));
        match &fetch.need {
            Need::Stage => {
                page.logs = self.logged_in(shard);
                (page.statements, page.seen) = self.report_absent_nodes(step, shard);
            }
            // List only applied entries. An uncommitted entry may need the requester's own acknowledgement to commit, so the requester must
            // not wait for it.
            Need::Rows => {
                let applied = self.prefixes(shard).into_iter();
                page.logs = applied.map(|it| (it.origin, it.seq)).collect();
            }
            Need::Votes(rejoin) => {
                page.remains = Some(Box::new(self.remains_of(step, shard, to, rejoin)?));
            }
        }
        Ok(())
    }

    fn remains_of(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        node: NodeId,
        rejoin: &Rejoin,
    ) -> Result<Remains, Damaged> {
        if self.is_near(node) && self.committers(shard).is_some() {
            // Abandon this node's attempts to *seal* logs of the shard, that is, to have the region agree on where those logs end. An
            // attempt may have counted a vote that `node` has forgotten in its data loss.
            self.membership.abandon_seals(shard);
        }
        let set = self.own_set(shard).filter(|it| it.has(node)).cloned();
        let (logs, tails) = self.logs_of(step, shard, node, &rejoin.logs)?;
        let peer = self.peers.get(&node);
        Ok(Remains {
            logs,
            tails,
            closed: self.closed_timestamp(shard, node),
            seen: peer.map_or(0, |peer| peer.seen_before.max(peer.seen_sequence)),
            roster: set.as_ref().map(|it| self.membership.rosters.known(it)),
            acceptor: set.and_then(|it| self.promise_next_roster(step, it, rejoin.ballot)),
        })
    }

    /// This node's positions in the logs that `node` wrote. The position is 0 for a log that `node` has announced, but of which this node
    /// has no entries. If the two nodes are in one region that has not decided its last roster (`roster.rs`), also returns the
    /// possibly uncommitted entries after the requester's positions `theirs`, because no other request fetches those entries.
    fn logs_of(
        &self,
        step: &Step<'_>,
        shard: ShardId,
        node: NodeId,
        theirs: &[Prefix],
    ) -> Result<(Vec<Prefix>, Vec<Run>), Damaged> {
        let (near, mut room) = (
            self.keeps_roster(shard) && self.is_near(node),
            self.page_bytes(),
        );
        let behind = self.peers.get(&node).and_then(|it| it.behind.get(&shard));
        let told = behind.into_iter().flat_map(|it| it.stated.keys());
        let told = told.filter(|it| it.node == node);
        let mut logs: BTreeMap<_, _> = told.map(|origin| (*origin, 0)).collect();
        let mut tails = Vec::new();
        let held = self.shards.get(&shard).into_iter().flat_map(|it| &it.logs);
        for (origin, log) in held.filter(|(origin, _)| origin.node == node) {
            logs.insert(*origin, if near { log.logged } else { log.applied });
            let has = Prefix::position(theirs, *origin);
            if near && has >= log.applied && has < log.logged && room > 0 {
                let seqs = has + 1..=log.logged;
                tails.push(read_run(step, shard, *origin, seqs, &mut room)?);
            }
        }
        let prefix = |(origin, seq)| Prefix { origin, seq };
        Ok((logs.into_iter().map(prefix).collect(), tails))
    }
}
