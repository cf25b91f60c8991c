//! Sessions that began before a restore.
//!
//! A token of a predecessor's cluster names regions and logs that no longer exist, so the session continues with a token of this cluster
//! that requires no writes. If the old token is newer than the restored data, the session first gets `SESSION_LOST`.
//!
//! After a restore in place, the token stays valid. A session gets `SESSION_LOST` if its newest timestamp is between the restored time and
//! the end of the restore. The token in that error has the end of the restore as its newest timestamp, so the error occurs once.

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{ClusterId, KeyspaceId};
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::session::{Context, SessionToken, TokenError};

use super::restored_time;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::indexes::catalog::restores::{Predecessor, RESUMED, RestoreRecords};
use crate::settings::Names;

impl Service {
    /// Replaces a session token of a predecessor's cluster, or fails if the session may have seen writes that were not restored.
    /// `keyspace` is the keyspace of the request. Leaves an invalid token for the request's handler to reject.
    pub(in crate::service) fn continue_session(
        &self,
        token: &mut Bytes,
        keyspace: Option<KeyspaceId>,
    ) -> Result<(), Failure> {
        if token.is_empty() {
            return Ok(());
        }
        self.with_restores(|records| {
            if records.is_empty() {
                return Ok(());
            }
            let (names, now) = (self.names(), self.driver.now());
            match (SessionToken::decode(names.cluster(), now, token), keyspace) {
                (Ok(context), Some(id)) => check_own_session(&names, records, id, context),
                (Err(TokenError::OtherCluster), _) => replace_token(&names, records, now, token),
                _ => Ok(()),
            }
        })
    }
}

fn check_own_session(
    names: &Names,
    records: &RestoreRecords,
    keyspace: KeyspaceId,
    mut context: Context,
) -> Result<(), Failure> {
    let seen_ms = context.newest().ms();
    let record = records.get(keyspace);
    let Some(record) = record.filter(|it| it.id != RESUMED && seen_ms < it.finished_ms) else {
        return Ok(());
    };
    // A keyspace that gets back a copy of its own rows has lost nothing.
    if names.purged_before(keyspace).next().is_none() && record.cluster != names.cluster_id() {
        return Ok(());
    }
    let seen = record.predecessors().into_iter().find(|it| {
        it.cluster == names.cluster_id()
            && it.keyspace == names.keyspace_name(keyspace)
            && it.since_ms <= seen_ms
    });
    let Some(lost) = seen.filter(|it| it.to_ms < seen_ms) else {
        return Ok(());
    };
    context.pass(Hlc::from_ms(record.finished_ms));
    Err(session_lost(names, context, lost.to_ms))
}

/// The time of a token, if the token belongs to this predecessor.
fn time_seen_in(predecessor: Predecessor<'_>, now: Now, token: &Bytes) -> Option<u64> {
    let seen_ms = match SessionToken::decode(ClusterId::of(predecessor.cluster), now, token) {
        Ok(seen) => seen.newest().ms(),
        Err(TokenError::FromFuture(_)) => u64::MAX,
        Err(_) => return None,
    };
    (predecessor.since_ms <= seen_ms).then_some(seen_ms)
}

fn replace_token(
    names: &Names,
    records: &RestoreRecords,
    now: Now,
    token: &mut Bytes,
) -> Result<(), Failure> {
    // An empty token would not replace the old one in a client. A time alone makes no replica wait.
    let (mut context, mut missing) = (Context::new(), None);
    for record in records.of_existing_keyspaces(names) {
        let mut all = record.predecessors().into_iter();
        let seen = all.find_map(|it| Some((it, time_seen_in(it, now, token)?)));
        let Some((predecessor, seen_ms)) = seen else {
            continue;
        };
        if record.finished_ms == 0 {
            let message = format!(
                "the session began in cluster `{}`, whose data is still being restored; retry when the restore has finished",
                predecessor.cluster
            );
            return Err(Failure::rejected(Reason::SessionUnavailable, message));
        }
        context.pass(Hlc::from_ms(record.finished_ms));
        missing = missing.or((predecessor.to_ms < seen_ms).then_some(predecessor.to_ms));
    }
    if let Some(to_ms) = missing {
        return Err(session_lost(names, context, to_ms));
    }
    if !context.is_empty() {
        *token = SessionToken::encode(names.cluster(), &context);
    }
    Ok(())
}

/// The session continues with `context`.
fn session_lost(names: &Names, context: Context, to_ms: u64) -> Failure {
    let message = format!(
        "data was restored to {}, and this session may have seen later writes; read any data that you depend on again. This error is \
         reported once, and the session remains usable",
        restored_time(to_ms)
    );
    let mut refusal = Refusal::not_applied(Reason::SessionLost, message);
    refusal.context = context;
    Failure::from_refusal(names.cluster(), refusal)
}
