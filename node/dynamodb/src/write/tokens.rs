//! The markers of a transaction's client token.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use hansa_consistency::transaction::{Observed, Verdict, Write};
use hansa_node::endpoint::{Access, Address, LocalNode};
use hansa_proto::v1::{Level, ReplyHeader};

use super::markers::{self, Claimant, is_applied};
use super::migration;
use crate::catalog::rows::{DEFAULT_KEYSPACE, REGIONAL_KEYSPACE};
use crate::digest::digest;
use crate::error::Result;
use crate::native::{Native, at};
use crate::table::Table;

/// The time for a transaction on the markers alone, also if the request's time is over.
const SETTLE_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Token {
    pub(super) claimant: Claimant,
    pub(super) rows: Vec<(Address, Access)>,
    /// Whether the nearest replicas show that a request with this token was applied.
    pub(super) is_used: bool,
}

/// The keyspaces of the markers. One is a keyspace of the transaction, so it is available whenever the items are. Another is `dynamodb` or
/// `dynamodb-regional` if that involves no further region, so that the token is also recognized for items of other keyspaces.
fn keyspaces<'a>(node: &LocalNode, tables: &'a [Arc<Table>]) -> BTreeSet<&'a str> {
    let used = BTreeSet::from_iter(tables.iter().map(|it| it.keyspace.as_str()));
    let placement = |name: &str| {
        let facts = node.keyspace(name).ok();
        facts.map(|it| (it.regions, it.voters, it.is_regional))
    };
    let shared = [DEFAULT_KEYSPACE, REGIONAL_KEYSPACE]
        .into_iter()
        .find(|shared| used.iter().all(|it| placement(it) == placement(shared)));
    used.first().copied().into_iter().chain(shared).collect()
}

/// Returns the markers of a token in one keyspace, and whether the nearest replicas show that the token was used.
async fn markers_in(
    native: &Native,
    keyspace: &str,
    key: &Bytes,
    started: Instant,
) -> Result<(Vec<(Address, Access)>, bool)> {
    let row = markers::row(
        keyspace,
        native.node.shard_of(keyspace, key)?,
        digest(&[key]),
    );
    let old = migration::marker_of_format_4(native, keyspace, key, started);
    let (old, (marker, _)) = try_join(old, native.get(&row, at(Level::Eventual))).await?;
    let is_used = old.is_some() || is_applied(&marker);
    let rows = old.into_iter().chain([row]);
    Ok((rows.map(|it| (it, Access::Update)).collect(), is_used))
}

impl Token {
    /// `started` is the time at which this node's endpoint started.
    pub(crate) async fn new(
        native: &Native,
        started: Instant,
        [user, token]: [&str; 2],
        claimant: Claimant,
        tables: &[Arc<Table>],
    ) -> Result<Token> {
        // No table's name has a `#`.
        let key = Bytes::from(format!("#token/{user}/{token}"));
        let mut reads = Vec::new();
        for keyspace in keyspaces(&native.node, tables) {
            reads.push(markers_in(native, keyspace, &key, started));
        }
        let found = try_join_all(reads).await?;
        Ok(Token {
            claimant,
            is_used: found.iter().any(|it| it.1),
            rows: found.into_iter().flat_map(|it| it.0).collect(),
        })
    }

    pub(super) fn applied(&self) -> Vec<Option<Write>> {
        vec![Some(self.claimant.applied(&[])); self.rows.len()]
    }

    pub(super) fn rejected(&self, before_ms: u64) -> Result<Vec<Option<Write>>> {
        let write = self.claimant.rejected(before_ms)?;
        let to = |it: &(Address, Access)| it.0.is_internal().then(|| write.clone());
        Ok(self.rows.iter().map(to).collect())
    }

    /// Returns a header if the request was applied earlier. Otherwise stops its attempts in progress if `rejects` is set. This does not
    /// touch the items, which may be busy.
    pub(super) async fn settle(
        &self,
        native: &Native,
        rejects: bool,
    ) -> Result<Option<ReplyHeader>> {
        let native = Native {
            deadline: native.deadline.max(Instant::now() + SETTLE_WITHIN),
            ..native.clone()
        };
        let (claimant, rejection) = (self.claimant.clone(), self.rejected(native.node.now_ms())?);
        let verdict = move |values: &[Observed]| match claimant.check(values) {
            Ok(None) if rejects => Verdict::Commit(rejection.clone()),
            _ => Verdict::Commit(vec![None; values.len()]),
        };
        let (values, header) = native.transact(self.rows.clone(), 0, verdict).await?;
        match values.iter().any(is_applied) {
            true => self.claimant.check(&values).map(|_| Some(header)),
            false => Ok(None),
        }
    }
}
