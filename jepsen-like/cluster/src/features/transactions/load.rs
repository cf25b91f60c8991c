//! The clients of a transaction run. They turn the workloads' transactions into SDK calls, and record the outcomes.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use hansa_client::{Applied, Client, Committed, Consistency, Error, Expect, Found, Item};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::transactions::{
    Access, BankWorkload, Body, ListWorkload, Outcome, decode_list, encode_list,
};

use super::ledger::parse_number;
use super::log::{Kind, Log, REPLAYED};
use super::plan::{ACCOUNTS, Row};
use crate::features::clients::{is_expected, lock};
use crate::features::runner::{Activity, Control};

/// The deadline of most calls. It outlasts the recovery of an abandoned transaction.
const DEADLINE: Duration = Duration::from_secs(5);

/// The longest pause between two transactions of a client. It is short, so that a fault usually interrupts a transaction.
const PAUSE_MAX_MS: u64 = 40;

/// The way in which a transaction is sent.
#[derive(Clone, Copy)]
pub(super) enum Method {
    /// `Transact`, with this deadline for the first call.
    Transact(Duration),
    /// A strong get or compare-and-set of one list.
    Plain,
}

/// The client of one node.
pub(super) struct App {
    pub(super) number: u64,
    pub(super) client: Client,
    /// A client in another region, which repeats a call whose outcome is unknown.
    pub(super) second_client: Client,
    pub(super) log: Arc<Log>,
}

impl App {
    /// Sends the transactions of both workloads, one at a time. `commits` has an activity for each of [`Kind::CHECKED`].
    pub(super) async fn keep_sending(
        &self,
        control: &Control,
        lists: &Mutex<ListWorkload>,
        commits: &[Rc<Activity>],
    ) -> Result<()> {
        let seed = control.below(u64::MAX);
        let (mut random, mut bank) = (Random::new(seed), BankWorkload::new(!seed, ACCOUNTS));
        while control.pause(PAUSE_MAX_MS).await {
            // A short deadline ends a call in the middle of the protocol.
            let transact = Method::Transact(match random.chance(150) {
                true => Duration::from_millis(random.between(10, 150)),
                false => DEADLINE,
            });
            let (body, method) = match random.below(8) {
                0 => (Body::Lists(vec![lock(lists).single()]), Method::Plain),
                1..4 => (Body::Lists(lock(lists).transaction()), transact),
                _ => (bank.transaction(), transact),
            };
            let activity = commits.get(Kind::of(&body) as usize);
            match (self.execute(body, method).await, activity) {
                (Err(error), _) if !error.downcast_ref().is_some_and(is_expected) => {
                    return Err(error.context(format!(
                        "VIOLATED replies_are_expected: client {}",
                        self.number
                    )));
                }
                (Ok(()), Some(activity)) => activity.succeed(),
                (Err(error), Some(activity)) => activity.fail(error),
                (_, None) => {}
            }
        }
        Ok(())
    }

    /// Reads all accounts, and records the snapshot.
    pub(super) async fn snapshot(&self) -> Result<()> {
        let body = Body::Snapshot {
            total: ACCOUNTS as i64 * BankWorkload::OPENING_BALANCE,
            balances: Vec::new(),
        };
        self.execute(body, Method::Transact(DEADLINE)).await
    }

    /// Sends a transaction, and records its outcome.
    pub(super) async fn execute(&self, mut body: Body, method: Method) -> Result<()> {
        let updates = match &mut body {
            Body::Lists(accesses) => {
                try_join_all(accesses.iter_mut().map(|it| self.update(it))).await?
            }
            _ => Vec::new(),
        };
        let position = self.log.begin(self.number, body.clone());
        let sent = match (method, &mut body) {
            (Method::Plain, Body::Lists(accesses)) => {
                self.send_plain(&mut accesses[0], &updates[0]).await
            }
            (Method::Plain, _) => unreachable!("only a list has plain operations"),
            (Method::Transact(deadline), body) => {
                let committed = self
                    .transact(items(body, position, updates), deadline)
                    .await;
                committed.and_then(|it| fill_in_reads(body, &it))
            }
        };
        let (outcome, note) = match &sent {
            Ok(note) => (Outcome::Ok, note.clone()),
            Err(error) => match error.downcast_ref().map(Error::applied) {
                Some(Applied::No) => (Outcome::Fail, error.to_string()),
                _ => (Outcome::Unknown, error.to_string()),
            },
        };
        self.log.complete(position, outcome, body, note);
        sent.map(drop)
    }

    /// Prepares an append. The read may be stale, in which case the condition must fail.
    async fn update(&self, access: &mut Access) -> Result<Option<Update>> {
        let (Some(element), row) = (access.append, Row::List(access.key)) else {
            return Ok(None);
        };
        let get = self.client.get(row.keyspace(), row.key());
        let found = get.level(Consistency::Eventual).await?.found;
        let mut list = parse_list(&found)?;
        access.read = Some(list.clone());
        list.push(element);
        Ok(Some(Update {
            expect: unchanged(&found),
            value: encode_list(&list),
        }))
    }

    /// Returns the note for the history.
    async fn send_plain(&self, access: &mut Access, update: &Option<Update>) -> Result<String> {
        let row = Row::List(access.key);
        if let Some(Update { expect, value }) = update.clone() {
            let cas = self
                .client
                .cas(row.keyspace(), row.key(), expect, Some(value.into()));
            cas.level(Consistency::Strong).await?;
        } else {
            let get = self.client.get(row.keyspace(), row.key());
            access.read = Some(parse_list(&get.level(Consistency::Strong).await?.found)?);
        }
        Ok("plain".to_owned())
    }

    async fn transact(&self, items: Vec<Item>, deadline: Duration) -> Result<Committed> {
        let first = self
            .client
            .transact()
            .items(items.clone())
            .deadline(deadline)
            .await;
        let expected_error = first.as_ref().err().filter(|it| is_expected(it));
        let Some(unfinished) = expected_error.and_then(Error::unfinished) else {
            return Ok(first?);
        };
        let second = self
            .second_client
            .transact()
            .items(items)
            .repeat(unfinished);
        Ok(second.deadline(DEADLINE).await?)
    }

    /// Writes a row's value again, which any lock prevents.
    pub(super) async fn rewrite(&self, row: Row) -> Result<()> {
        let get = self.client.get(row.keyspace(), row.key());
        let found = get.level(Consistency::Strong).await?.found;
        let cas = self.client.cas(
            row.keyspace(),
            row.key(),
            unchanged(&found),
            found.bytes().cloned(),
        );
        cas.level(Consistency::Strong).await?;
        Ok(())
    }
}

/// An append, as a conditional put of the whole list.
#[derive(Clone)]
struct Update {
    expect: Expect,
    value: Vec<u8>,
}

fn unchanged(found: &Found) -> Expect {
    match found.value {
        Some(_) => Expect::Etag(found.etag.clone()),
        None => Expect::Absent,
    }
}

fn items(body: &Body, position: usize, updates: Vec<Option<Update>>) -> Vec<Item> {
    let list_item = |(access, update): (&Access, Option<Update>)| {
        let item = Row::List(access.key).item();
        match update {
            Some(Update {
                expect: Expect::Etag(etag),
                value,
            }) => item.if_etag(etag).put(value),
            Some(update) => item.if_absent().put(update.value),
            None => item.read(),
        }
    };
    let account = |number| Row::Account(number).item();
    match body {
        Body::Lists(accesses) => accesses.iter().zip(updates).map(list_item).collect(),
        Body::Transfer(it) => vec![
            account(it.from).if_at_least(it.amount).add(-it.amount),
            account(it.to).add(it.amount),
            Row::Tally(position as u64).item().add(1),
        ],
        Body::Snapshot { .. } => (0..ACCOUNTS).map(|it| account(it).read()).collect(),
    }
}

/// Returns the note for the history.
fn fill_in_reads(body: &mut Body, committed: &Committed) -> Result<String> {
    if committed.replayed {
        return Ok(REPLAYED.to_owned());
    }
    let row = |index| committed.row(index).ok().context("the reply lacks a row");
    match body {
        Body::Lists(accesses) => {
            for (index, access) in accesses.iter_mut().enumerate() {
                if access.append.is_none() {
                    access.read = Some(parse_list(&row(index)?.found)?);
                }
            }
        }
        Body::Snapshot { balances, .. } => {
            for index in 0..ACCOUNTS as usize {
                let value = row(index)?.bytes().context("an account is missing")?;
                balances.push(parse_number(value)?);
            }
        }
        Body::Transfer(_) => {}
    }
    Ok(committed.transaction_id.clone().unwrap_or_default())
}

fn parse_list(found: &Found) -> Result<Vec<u64>> {
    let value = found.bytes().cloned().unwrap_or_default();
    decode_list(&value).with_context(|| format!("{value:?} is not a list"))
}
