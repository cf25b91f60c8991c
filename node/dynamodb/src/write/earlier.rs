//! Finds out whether an earlier attempt has applied the mutation of a single item.
//!
//! An attempt that is not in doubt can write without a marker. It then sends at most [`SWAPS_MAX`] native writes, whose request IDs follow
//! from the write's ID, and the item's row remembers their outcomes. An attempt in doubt *probes* each of those IDs with a compare-and-set
//! that cannot succeed. The row reports the earlier outcome, or else records the failure, so that a delayed write is never applied. The
//! attempt then continues as a transaction with a marker.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hansa_consistency::clock::Hlc;
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::Verdict;
use hansa_node::endpoint::Access;
use hansa_proto::v1::{Level, ReplyHeader};

use super::markers::is_applied;
use super::{Images, Mutation, Returned};
use crate::error::{Error, Result};
use crate::limits::CLIENT_TOKEN_LASTS;
use crate::native::{Native, SingleUseId, at};
use crate::retries::WriteId;

/// The native writes of one attempt. The first one often fails only because the local replica lags.
pub(super) const SWAPS_MAX: u32 = 2;

/// The longest time from one attempt to the next. The SDKs wait up to 60 seconds for a response, and pause for up to 20 seconds.
const ATTEMPT_EVERY: Duration = Duration::from_secs(90);

/// The time for which a busy row remembers its request IDs. A retry that comes later is recognized unless the row has dropped its ID.
pub(super) const ATTEMPTS_WITHIN: Duration = Duration::from_secs(180);

/// The request ID of a native write of a mutation. `swap` counts from 0.
pub(super) fn request_id(id: WriteId, swap: u32, issued: u64) -> SingleUseId {
    SingleUseId {
        session: (id.digest as u64).wrapping_add(swap.into()).max(1),
        issued,
    }
}

/// Returns the result of an earlier attempt. After `None`, only a transaction with the marker can still apply the mutation.
pub(super) async fn find(
    native: &Native,
    mutation: &Mutation,
    id: WriteId,
) -> Result<Option<(Images, ReplyHeader)>> {
    // The item can be too busy for the transaction that would also find the marker.
    if let Some((claimant, row)) = mutation.marker(&native.node)?
        && is_applied(&native.get(&row, at(Level::Eventual)).await?.0)
    {
        let rows = vec![(row, Access::Read)];
        let read = native.transact(rows, 0, |_| Verdict::Commit(vec![None]));
        let (values, header) = read.await?;
        if let Some(item) = claimant.check(&values)? {
            return Ok(Some((Images::replayed(item), header)));
        }
    }
    let now_ms = native.node.now_ms();
    let since_ms = now_ms.saturating_sub(CLIENT_TOKEN_LASTS.as_millis() as u64);
    if mutation
        .table
        .enabled_stream()
        .is_some_and(|it| it.created_ms < since_ms)
    {
        return Ok(None);
    }
    // If the row has forgotten an ID from after this time, the outcome is unknown.
    let age = ATTEMPT_EVERY
        .saturating_mul((id.attempt.number - 1).max(1))
        .min(ATTEMPTS_WITHIN);
    let issued = Hlc::from_ms(now_ms.saturating_sub(age.as_millis() as u64)).0;
    let probes: Vec<_> = (0..SWAPS_MAX)
        .map(|swap| native.probe(&mutation.address, request_id(id, swap, issued)))
        .collect();
    let mut outcomes = join_all(probes).await;
    if let Some((etag, header)) = outcomes.iter_mut().find_map(|it| it.as_mut().ok()?.take()) {
        return Ok(Some((images_at(native, mutation, etag).await?, header)));
    }
    outcomes.into_iter().try_for_each(|it| it.map(drop))?;
    Ok(None)
}

/// Handles the error of a compare-and-set. Its outcome is unknown if an attempt with the same number has already used the request ID.
pub(super) async fn find_after(
    native: &Native,
    mutation: &Mutation,
    error: Error,
) -> Result<(Images, ReplyHeader)> {
    let is_unknown = error.has_reason(Reason::UnknownOutcome);
    let Some(id) = mutation.id.filter(|_| is_unknown) else {
        return Err(error);
    };
    match find(native, mutation, id).await {
        Ok(Some(earlier)) => Ok(earlier),
        Err(later) if later.may_have_applied() => Err(later),
        Ok(None) | Err(_) => Err(error),
    }
}

/// The images for the response to a write that has given its item this etag.
async fn images_at(native: &Native, mutation: &Mutation, etag: Bytes) -> Result<Images> {
    let lost = || {
        Error::internal(
            "An earlier attempt of this request was applied, but its return values are no longer known; read the item instead of repeating the request",
        )
    };
    let new = match mutation.returned {
        Returned::Nothing => mutation.encoded.clone(),
        Returned::Old => return Err(lost()),
        Returned::New => {
            let value = native
                .node
                .value_at(&mutation.address, etag, native.time_left());
            let value = value.await.ok().flatten().ok_or_else(lost)?;
            mutation.image_of(value.as_ref())?.map(|it| it.1)
        }
    };
    Ok(Images { old: None, new })
}
