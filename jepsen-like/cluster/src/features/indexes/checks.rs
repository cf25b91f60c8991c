//! The properties that an index run checks. Each check is a pure function, and shares no code with the nodes' indexes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use hansa_client::Key;
use serde_json::Value;

use super::plan::{BY_NAME, Index};

/// The number of rows that a violation shows.
const EXAMPLES: usize = 5;

/// The rows of a scan or a snapshot.
pub(super) type Rows = BTreeMap<Key, Bytes>;

/// A put of a name that is never released.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) name: String,
    pub(super) row: String,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The put is in flight, or it failed and may have been applied.
    Unknown,
    Acknowledged,
    NotUnique,
    /// The put failed with another reason, and was not applied.
    Failed,
}

/// Returns the `match` field and the `order` field of an indexed value. The order is 0 if the index has no such field.
pub(super) fn fields(index: &Index, value: &[u8]) -> Option<(String, f64)> {
    let json: Value = serde_json::from_slice(value).ok()?;
    let matched = json.pointer(index.matched)?.as_str()?.to_owned();
    let order = match index.order {
        Some(pointer) => match json.pointer(pointer)? {
            Value::String(text) => text.parse().ok()?,
            other => other.as_f64()?,
        },
        None => 0.0,
    };
    Some((matched, order))
}

/// Describes the first rows that differ. Returns an empty string if all rows are equal.
pub(super) fn difference(expected: &Rows, actual: &Rows) -> String {
    let keys: BTreeSet<&Key> = expected.keys().chain(actual.keys()).collect();
    let lines = keys.into_iter().filter_map(|key| {
        let (expected, actual) = (expected.get(key), actual.get(key));
        (expected != actual).then(|| format!("\n  {key:?}: expected {expected:?}, got {actual:?}"))
    });
    lines.take(EXAMPLES).collect()
}

/// Checks the result of a query for the value `matched`. Rows with equal `order` fields may have any order.
pub(super) fn query_equals_scan(
    index: &Index,
    scanned: &Rows,
    matched: &str,
    is_descending: bool,
    result: &[(Key, Bytes)],
) -> Result<()> {
    let mut expected = scanned.clone();
    expected.retain(|_, value| fields(index, value).is_some_and(|it| it.0 == matched));
    let difference = difference(&expected, &result.iter().cloned().collect());
    ensure!(
        difference.is_empty(),
        "VIOLATED query_equals_scan: rows differ{difference}"
    );
    ensure!(
        result.len() == expected.len(),
        "VIOLATED query_equals_scan: a row is repeated in {result:?}"
    );
    let orders = result.iter().filter_map(|it| fields(index, &it.1));
    let orders: Vec<f64> = orders.map(|it| it.1).collect();
    ensure!(
        orders.is_sorted_by(|a, b| if is_descending { a >= b } else { a <= b }),
        "VIOLATED query_equals_scan: the rows have the order {orders:?}"
    );
    Ok(())
}

/// Checks the result of a strong query that began after the rows `written` were acknowledged.
pub(super) fn strong_writes_are_seen(written: &Rows, result: &[(Key, Bytes)]) -> Result<()> {
    let mut seen: Rows = result.iter().cloned().collect();
    // A put that failed may still have been applied.
    seen.retain(|key, _| written.contains_key(key));
    let difference = difference(written, &seen);
    ensure!(
        difference.is_empty(),
        "VIOLATED strong_writes_are_seen: rows differ{difference}"
    );
    Ok(())
}

/// Returns the row of each name in a snapshot of the users. Fails if two rows have the same name.
pub(super) fn no_duplicate(snapshot: &Rows) -> Result<BTreeMap<String, Key>> {
    let mut holders = BTreeMap::new();
    for (key, value) in snapshot {
        let Some((name, _)) = fields(&BY_NAME, value) else {
            bail!("VIOLATED replies_are_expected: no client wrote {value:?} to {key:?}");
        };
        if let Some(other) = holders.insert(name.clone(), key.clone()) {
            bail!("VIOLATED no_duplicate: {other:?} and {key:?} both have the name {name}");
        }
    }
    Ok(holders)
}

/// Checks that at most one claim of each name was acknowledged.
pub(super) fn one_claim_wins(claims: &[Claim]) -> Result<()> {
    let mut winners = BTreeMap::new();
    for claim in acknowledged(claims) {
        if let Some(other) = winners.insert(&claim.name, claim) {
            bail!("VIOLATED one_claim_wins: {other:?} and {claim:?}");
        }
    }
    Ok(())
}

/// Checks that the rows of the acknowledged claims still have their names.
pub(super) fn claims_are_held(claims: &[Claim], holders: &BTreeMap<String, Key>) -> Result<()> {
    for claim in acknowledged(claims) {
        let holder = holders.get(&claim.name);
        ensure!(
            holder.is_some_and(|it| it.partition == claim.row),
            "VIOLATED one_claim_wins: {claim:?}, but the name's row is {holder:?}"
        );
    }
    Ok(())
}

/// Checks that the claims have tested the unique index.
pub(super) fn claims_are_contested(claims: &[Claim]) -> Result<()> {
    for outcome in [Outcome::Acknowledged, Outcome::NotUnique] {
        ensure!(
            claims.iter().any(|it| it.outcome == outcome),
            "VIOLATED claims_are_contested: none of {} claims has the outcome {outcome:?}",
            claims.len()
        );
    }
    Ok(())
}

fn acknowledged(claims: &[Claim]) -> impl Iterator<Item = &Claim> {
    claims
        .iter()
        .filter(|it| it.outcome == Outcome::Acknowledged)
}

#[cfg(test)]
mod tests;
