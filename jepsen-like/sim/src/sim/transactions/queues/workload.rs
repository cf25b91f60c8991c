//! Draws the commands, transactions and options of a run with queues.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyRange, NodeId, Order, Row};
use hansa_consistency::limits::TTL_MS_MIN;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Command, Level, Request, Scan};
use hansa_consistency::transaction::{Condition, Item, ItemChange};

use super::{Body, FIRST_SESSION, Mix, Queues, ROWS_US};
use crate::sim::options::{Chances, LASTING_MS, decorate};
use crate::sim::sdk::Sdk;
use crate::sim::world::World;

/// The share of the requests that start a new session of request IDs, in permille. The last ID of the old session is never overtaken.
const NEW_SESSION_PERMILLE: u64 = 100;
/// Weak puts and deletes are sent only in every third period of this length, in microseconds. They would otherwise starve the transactions.
const WEAK_WRITES_US: u64 = 400_000;

impl Queues {
    /// Draws a client's next request, which it sends to `node`.
    pub(super) fn draw(&mut self, world: &World, client: usize, node: NodeId) -> Body {
        let sdk = &mut self.clients[client].sdk;
        if self.random.chance(NEW_SESSION_PERMILLE) {
            let issued = sdk.issued;
            *sdk = Sdk::new(FIRST_SESSION + self.sessions);
            sdk.issued = issued;
            self.sessions += 1;
        }
        sdk.connect(world.nodes.get(&node), world.now_us);
        let context = self.clients[client].context.clone().unwrap_or_default();

        let (mix, period) = (self.settings.mix, (world.now_us / ROWS_US) as usize);
        let which = match mix {
            Mix::Plain => period % 2,
            Mix::Transactions | Mix::AllLevels => self.random.below(2) as usize,
        };
        let [row, other] = [which, 1 - which].map(|it| self.rows[2 * period + it].clone());
        // Strong requests take so long that a few clients must send most of the weak requests.
        let weak_permille = if client % 5 < 2 { 950 } else { 150 };
        let (command, level) = if mix == Mix::AllLevels && self.random.chance(weak_permille) {
            self.weak_command(world, row.clone())
        } else if mix != Mix::Plain && self.random.chance(350) {
            let rows = [row, other]
                .into_iter()
                .take(self.random.between(1, 2) as usize);
            let items = rows.map(|it| self.item(it)).collect();
            return Body::Transaction(items, self.clients[client].sdk.request_id(), context);
        } else {
            (self.strong_command(row.clone()), Level::Strong)
        };

        let ttl_ms = self.ttl_ms();
        let request = Request {
            context,
            ttl: matches!(command, Command::Touch(_)).then(|| Duration::from_millis(ttl_ms)),
            ..Request::new(command, level, Duration::ZERO)
        };
        let chances = Chances {
            request_id: 750,
            ack_regions: 300,
            ttl: 500,
            ttl_ms: (ttl_ms, ttl_ms),
            keeps_ttl: 400,
            staleness: 500,
            deadline: 250,
        };
        let mut request = decorate(
            request,
            chances,
            &mut self.clients[client].sdk,
            world.now_us,
        );
        let is_unprotected = request.request_id.is_none() && !request.command.is_read();
        if self.settings.is_calm && level == Level::Strong && is_unprotected {
            request.deadline = Duration::ZERO;
        }
        Body::Plain(row, Box::new(request))
    }

    fn strong_command(&mut self, row: Row) -> Command {
        match self.random.below(20) {
            0..2 => Command::Get(row),
            2..4 => self.scan(&row),
            4..8 => Command::Put(row, self.value("plain")),
            8..10 => Command::Delete(row),
            10..13 => Command::Touch(row),
            kind => {
                let expect = match self.condition(&row) {
                    Condition::Etag(etag) | Condition::EtagAndExpiry(etag, _) => Expect::Etag(etag),
                    Condition::Value(value) => Expect::Value(value),
                    Condition::Found(_) | Condition::AtLeast(_) => Expect::Absent,
                };
                Command::CompareAndSet(row, expect, (kind < 17).then(|| self.value("plain")))
            }
        }
    }

    fn weak_command(&mut self, world: &World, row: Row) -> (Command, Level) {
        let level = if self.random.chance(600) {
            Level::Eventual
        } else {
            Level::Session
        };
        let may_write = (world.now_us / WEAK_WRITES_US).is_multiple_of(3);
        let command = match self.random.below(if may_write { 30 } else { 10 }) {
            0..2 => Command::Get(row),
            2..6 => self.scan(&row),
            // The ledger must know these touches, and ignores the entries from before the first attempt.
            6..8 if world.invariants.transactions.commit_count() == 0 => Command::Get(row),
            6..8 => Command::Touch(row),
            8..10 => match self.saved.remove(&row) {
                Some(state) => {
                    return (
                        Command::Merge(row, world.topology().cluster, state),
                        Level::Eventual,
                    );
                }
                None => Command::GetState(row),
            },
            kind => {
                let change = match self.random.chance(800) {
                    true => Command::Put(row.clone(), self.value("plain")),
                    false => Command::Delete(row.clone()),
                };
                if kind < 14 {
                    Command::Atomic(row, vec![change])
                } else {
                    change
                }
            }
        };
        (command, level)
    }

    /// A scan whose range has only this row.
    fn scan(&mut self, row: &Row) -> Command {
        let start = row.as_bytes().clone();
        let end = Bytes::from([&start[..], &[0]].concat());
        let order = if self.random.chance(500) {
            Order::Descending
        } else {
            Order::Ascending
        };
        Command::Scan(Scan::new(
            row.shard().keyspace,
            &KeyRange::new(start, end),
            order,
            2,
        ))
    }

    fn item(&mut self, row: Row) -> Item {
        let change = match self.random.below(10) {
            0..3 => None,
            3 => Some(ItemChange::Delete),
            _ => Some(ItemChange::Put(self.value("item"))),
        };
        let is_put = matches!(change, Some(ItemChange::Put(_)));
        Item {
            condition: self.random.chance(200).then(|| self.condition(&row)),
            ttl: (is_put && self.random.chance(500)).then(|| Duration::from_millis(self.ttl_ms())),
            keeps_ttl: is_put && self.random.chance(400),
            read: change.is_none() || self.random.chance(300),
            change,
            row,
        }
    }

    /// A condition that the latest reply about a row suggests.
    fn condition(&mut self, row: &Row) -> Condition {
        let latest = self.latest.get(row).cloned().unwrap_or_default();
        match self.random.below(4) {
            0 => Condition::Found(false),
            1 if self.random.chance(500) => Condition::Found(latest.value.is_some()),
            1 | 2 => Condition::Etag(latest.etag),
            _ => Condition::Value(latest.value.unwrap_or_else(|| self.value("plain"))),
        }
    }

    /// A value to write. `sim/rejections.rs` does not see the writes of transactions, so their values have another prefix.
    fn value(&mut self, prefix: &str) -> Bytes {
        let number = match self.settings.has_ties {
            true => self.random.below(2),
            false => self.requests.len() as u64,
        };
        format!("{prefix}{number}").into()
    }

    /// A time to live in milliseconds. Most outlast the run, so the checker knows that their values are present.
    fn ttl_ms(&mut self) -> u64 {
        match self.random.chance(200) {
            true => self.random.between(TTL_MS_MIN, 2 * TTL_MS_MIN),
            false if self.settings.has_ties => LASTING_MS,
            false => self.random.between(LASTING_MS / 2, LASTING_MS),
        }
    }
}
