//! The clients that compete for the names in the unique index, and the final check of those names.
//!
//! A *racer* takes, releases and swaps a few names in rows that all regions share. A *claim* takes a new name in a row of its own.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::Consistency::Eventual;
use hansa_client::{Applied, Client, Error, Expect, Item, Key};
use serde_json::json;

use super::checks::{self, Claim, Outcome, Rows};
use super::load::{Load, NOT_UNIQUE, StepLoad, persist, tolerate};
use super::plan::{BY_NAME, USERS};
use crate::features::REGIONS;
use crate::features::runner::Control;

/// The rows of the racers. There are more names than rows, so a name is always free.
const SHARED_ROWS: [&str; 4] = ["user-0", "user-1", "user-2", "user-3"];

/// The row with which the final check tries to take names.
const SPARE_ROW: &str = "spare";

/// The most rows of the keyspace. A snapshot reads all of them, and a transaction can have 100 items.
const ROWS_MAX: usize = 100;

/// One in this many requests of a racer is a snapshot.
const SNAPSHOT_EVERY: usize = 6;

/// The longest pause between two requests of a racer.
const RACE_PAUSE_MAX_MS: u64 = 100;

/// The longest pause between two rounds of claims.
const CLAIM_PAUSE_MAX_MS: u64 = 3000;

/// The number of held names that the final check tries to take.
const HELD_NAMES_TRIED: usize = 8;

impl Load {
    pub(super) async fn keep_racing(&self, step: &StepLoad<'_>, region: usize) -> Result<()> {
        // The regions take their snapshots at different times.
        let mut turn = region * SNAPSHOT_EVERY / REGIONS;
        while step.control.pause(RACE_PAUSE_MAX_MS).await {
            let client = self.any_client(region);
            if turn.is_multiple_of(SNAPSHOT_EVERY) {
                let rows = all_rows(&self.claims.borrow());
                let holders = tolerate(snapshot(client, &rows).await)?;
                step.snapshots.add(holders.is_some());
            } else {
                let written = self.race(client).await;
                step.not_unique
                    .update(|it| it + usize::from(is_not_unique(&written)));
                step.users.add(tolerate(written)?.is_some());
            }
            turn += 1;
        }
        Ok(())
    }

    /// The local client is `root`, which a node accepts even before it has received the access rules and the indexes.
    fn any_client(&self, region: usize) -> &Client {
        match self.below(2) {
            0 => self.local_client(region),
            _ => self.app_client(region),
        }
    }

    async fn race(&self, client: &Client) -> Result<()> {
        let row = self.pick(&SHARED_ROWS);
        let value = user(self.pick(BY_NAME.values), self.next_serial());
        let written = match self.below(8) {
            0..3 => return Ok(client.put(USERS, row, value).await.map(drop)?),
            3..5 => {
                let current = read(client, row).await?;
                let expect = current.map_or(Expect::Absent, Expect::Value);
                return Ok(client
                    .cas(USERS, row, expect, Some(value))
                    .await
                    .map(drop)?);
            }
            5 => client
                .delete(USERS, row)
                .await
                .map(drop)
                .map_err(Into::into),
            _ => {
                let others = Vec::from_iter(SHARED_ROWS.into_iter().filter(|it| *it != row));
                swap(client, row, self.pick(&others)).await
            }
        };
        ensure!(
            !is_not_unique(&written),
            "VIOLATED only_held_values_are_rejected: a delete or swap of {row} gave {written:?}"
        );
        written
    }

    /// Lets all regions claim a new name at once, until the keyspace is full.
    pub(super) async fn keep_claiming(&self, control: &Control) -> Result<()> {
        while all_rows(&self.claims.borrow()).len() + REGIONS <= ROWS_MAX {
            let name = format!("new-{}", self.next_serial());
            try_join_all((0..REGIONS).map(|it| self.claim(it, &name))).await?;
            checks::one_claim_wins(&self.claims.borrow())?;
            if !control.pause(CLAIM_PAUSE_MAX_MS).await {
                break;
            }
        }
        Ok(())
    }

    async fn claim(&self, region: usize, name: &str) -> Result<()> {
        let (position, row) = self.begin_claim(region, name);
        let put = self.any_client(region).put(USERS, row, user(name, 0)).await;
        self.claims.borrow_mut()[position].outcome = match &put {
            Ok(_) => Outcome::Acknowledged,
            Err(error) if error.applied() == Applied::Maybe => Outcome::Unknown,
            Err(error) if error.reason() == NOT_UNIQUE => Outcome::NotUnique,
            Err(_) => Outcome::Failed,
        };
        let put = tolerate(put.map_err(Into::into));
        put.map(drop).with_context(|| format!("a claim of {name}"))
    }

    /// Records a claim before it is sent, so that snapshots include its row. Returns its position and its row. A region uses a row again
    /// if the previous claim was not applied, which keeps the snapshots small.
    fn begin_claim(&self, region: usize, name: &str) -> (usize, String) {
        let (mut claims, prefix) = (self.claims.borrow_mut(), format!("claim-{region}-"));
        let is_used = |it: &&Claim| {
            it.row.starts_with(&prefix)
                && matches!(it.outcome, Outcome::Acknowledged | Outcome::Unknown)
        };
        let row = format!("{prefix}{}", claims.iter().filter(is_used).count());
        claims.push(Claim {
            name: name.to_owned(),
            row: row.clone(),
            outcome: Outcome::Unknown,
        });
        (claims.len() - 1, row)
    }
}

/// Checks a cluster without load: the claims still hold, each free name can be taken, and held names cannot.
pub(super) async fn check_names(client: &Client, claims: &[Claim]) -> Result<()> {
    let rows = all_rows(claims);
    let holders = persist(async || snapshot(client, &rows).await).await?;
    checks::claims_are_held(claims, &holders)?;
    let claimed = claims.iter().map(|it| it.name.as_str());
    let mut free: BTreeSet<&str> = claimed.chain(BY_NAME.values.iter().copied()).collect();
    free.retain(|it| !holders.contains_key(*it));
    let held = holders.keys().take(HELD_NAMES_TRIED).map(String::as_str);
    for name in held.chain(free) {
        let is_rejected =
            persist(
                async || match client.put(USERS, SPARE_ROW, user(name, 0)).await {
                    Err(error) if error.reason() == NOT_UNIQUE => Ok(true),
                    put => Ok(put.map(|_| false)?),
                },
            );
        let (is_rejected, holder) = (is_rejected.await?, holders.get(name));
        ensure!(
            is_rejected == holder.is_some(),
            "VIOLATED only_held_values_are_rejected: the row of {name} is {holder:?}, but a put of that name was {}",
            if is_rejected { "rejected" } else { "accepted" }
        );
    }
    Ok(())
}

fn user(name: &str, serial: u64) -> Bytes {
    json!({ "name": name, "n": serial }).to_string().into()
}

/// Returns every row of the keyspace that can exist.
fn all_rows(claims: &[Claim]) -> BTreeSet<String> {
    let claimed = claims.iter().map(|it| it.row.as_str());
    let all = claimed.chain(SHARED_ROWS).chain([SPARE_ROW]);
    all.map(str::to_owned).collect()
}

/// Reads the rows in one transaction, and returns the row of each name. Fails if a name occurs twice.
async fn snapshot(client: &Client, rows: &BTreeSet<String>) -> Result<BTreeMap<String, Key>> {
    let items = rows.iter().map(|it| Item::new(USERS, it.as_str()).read());
    let committed = client.transact().items(items).await?;
    let mut found = Rows::new();
    for (position, row) in rows.iter().enumerate() {
        if let Some(value) = committed.row(position)?.bytes() {
            found.insert(row.as_str().into(), value.clone());
        }
    }
    checks::no_duplicate(&found)
}

/// The value may be outdated, in which case a condition on it must fail.
async fn read(client: &Client, row: &str) -> Result<Option<Bytes>> {
    let got = client.get(USERS, row).level(Eventual).await?;
    Ok(got.bytes().cloned())
}

/// Exchanges the values of two rows, either of which may be absent.
async fn swap(client: &Client, first: &str, second: &str) -> Result<()> {
    let item = |row: &str, old: Option<Bytes>, new: Option<Bytes>| {
        let item = match old {
            Some(old) => Item::new(USERS, row).if_value(old),
            None => Item::new(USERS, row).if_absent(),
        };
        match new {
            Some(new) => item.put(new),
            None => item.delete(),
        }
    };
    let (a, b) = (read(client, first).await?, read(client, second).await?);
    let items = [item(first, a.clone(), b.clone()), item(second, b, a)];
    client.transact().items(items).await?;
    Ok(())
}

fn is_not_unique(written: &Result<()>) -> bool {
    let error = written.as_ref().err().and_then(|it| it.downcast_ref());
    error.is_some_and(|it: &Error| it.reason() == NOT_UNIQUE)
}
