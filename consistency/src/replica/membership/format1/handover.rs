//! Translates a [shard transfer](crate::replica::membership::transfer) into the messages of stored format 1. A transfer copies a shard's
//! rows and then its *votes*, the values that Paxos acceptors have accepted, in pages. Format 1 uses transfers only after a data loss.
//!
//! Format 1 has no last page for rows: the rows are complete when an anti-entropy pull has returned all of a peer's
//! data. [`Readmit`] replaces the request for votes, and [`Handover`] replaces the page of votes.

use bytes::Bytes;

use crate::codec::{Decoded, Encode};
use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::message::{
    Fetch, Handover, HandoverRest, Message, Need, Page, Readmit, Rejoin, Remains, Voted, Votes,
};
use crate::register::acceptor::Accepted;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::version::{Ballot, ShardEpoch};

/// The requesting side.
impl Replica {
    pub(crate) fn fetch_in_format_1(&mut self, step: &mut Step<'_>, to: NodeId, fetch: Fetch) {
        let Need::Votes(rejoin) = fetch.need else {
            return self.pull_in_turn(step, to, fetch.shard);
        };
        let request = Readmit {
            shard: fetch.shard,
            epoch: rejoin.epoch,
            ballot: rejoin.ballot,
            after: fetch.after,
            logs: rejoin.logs,
        };
        self.send(step, to, Message::Readmit(request));
    }

    fn open_recovery_fetch(&self, shard: ShardId, of: NodeId) -> Option<(u64, &Bytes)> {
        let loss = self.membership.loss.as_ref()?;
        loss.fetches.open_request(shard, of)
    }

    /// Handles a pull that has returned all of a peer's data for a shard.
    pub(crate) fn on_pulled_whole(&mut self, step: &mut Step<'_>, from: NodeId, shard: ShardId) {
        if !self.may_configure()
            && self.is_hidden(shard)
            && let Some((round, _)) = self.open_recovery_fetch(shard, from)
        {
            self.on_page(step, from, Page::empty(shard, round, ShardEpoch::default()));
        }
    }

    pub(crate) fn on_handover(&mut self, step: &mut Step<'_>, from: NodeId, told: Handover) {
        let fetch = self.open_recovery_fetch(told.shard, from);
        let fetch = fetch.filter(|(_, after)| **after == told.after && !self.is_hidden(told.shard));
        match fetch.map(|(round, _)| page_of(told, round)) {
            Some(Ok(page)) => self.on_page(step, from, page),
            // The page cannot be decoded. Drop it, because the request will be repeated.
            Some(Err(_)) => step.note(Note::DamageMet),
            None => {}
        }
    }
}

fn page_of(told: Handover, round: u64) -> Decoded<Page> {
    let mut page = Page::empty(told.shard, round, told.epoch);
    for (key, record) in &told.slots {
        if let Some((row, layout::ACCEPTED)) = layout::slot_row(key) {
            let Accepted { ballot, value } = Accepted::from_record(record)?;
            page.votes.push(Voted {
                row,
                ballot,
                value: Some(value),
                bare: None,
            });
        }
    }
    let Some(rest) = told.rest else {
        page.next = Some(told.slots.last().map_or(told.after, |(key, _)| key.clone()));
        return Ok(page);
    };
    (page.watermark, page.retired) = (rest.floor, rest.retired);
    page.remains = Some(Box::new(Remains {
        logs: rest.logs,
        tails: rest.tails,
        closed: rest.safe,
        seen: rest.seen,
        acceptor: rest.acceptor,
        roster: rest.roster,
    }));
    Ok(page)
}

/// The side of the node that has the data.
impl Replica {
    pub(crate) fn on_readmit(&mut self, step: &mut Step<'_>, from: NodeId, request: Readmit) {
        let fetch = Fetch {
            shard: request.shard,
            round: 0,
            need: Need::Votes(Rejoin {
                epoch: request.epoch,
                ballot: request.ballot,
                logs: request.logs,
            }),
            votes: Votes::Values,
            after: request.after,
        };
        if let Some(page) = self.answer_fetch(step, from, &fetch) {
            let told = handover_of(page, fetch.after);
            self.send(step, from, Message::Handover(told));
        }
    }
}

fn handover_of(page: Page, after: Bytes) -> Handover {
    let slot = |vote: Voted| {
        let (ballot, value) = (vote.ballot, vote.value?);
        let key = layout::slot(&vote.row, layout::ACCEPTED);
        Some((key, Accepted { ballot, value }.to_record()))
    };
    let mut slots: Vec<_> = page.votes.into_iter().filter_map(slot).collect();
    // The requester continues after the last key in `slots`. An acceptor stores promises and accepted values under separate keys, and only
    // accepted values are sent. If the page ends at the key of a promise, add that key with a zero ballot to mark the position.
    let is_promise = |next: &Bytes| slots.last().is_none_or(|(key, _)| key != next);
    if let Some(next) = page.next.filter(is_promise) {
        slots.push((next, Ballot::ZERO.to_record()));
    }
    Handover {
        shard: page.shard,
        epoch: page.epoch,
        after,
        slots,
        rest: page.remains.map(|it| HandoverRest {
            logs: it.logs,
            tails: it.tails,
            safe: it.closed,
            seen: it.seen,
            acceptor: it.acceptor,
            roster: it.roster,
            floor: page.watermark,
            retired: page.retired,
        }),
    }
}
