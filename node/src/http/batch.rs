//! The error of a batch write in which an item failed.
//!
//! Over gRPC such a call succeeds, and the SDKs raise the error. An HTTP client has no SDK, and relies on the status.

use hansa_proto::v1;

/// Returns the error of the first failed item, with a message and an `applied` that describe the whole batch.
pub(super) fn error_of(reply: &v1::BatchWriteReply) -> Option<v1::Error> {
    let results = reply.results.iter().enumerate();
    let failed: Vec<(usize, &v1::Error)> = results
        .filter_map(|(index, result)| Some((index, result.error.as_ref()?)))
        .collect();
    let &(index, first) = failed.first()?;
    let (count, total) = (failed.len(), reply.results.len());
    let is_unapplied = count == total && failed.iter().all(|it| it.1.applied() == v1::Applied::No);
    let (applied, advice) = match is_unapplied {
        true => (v1::Applied::No, "nothing was applied"),
        false => (v1::Applied::Maybe, "check `results` before you retry"),
    };
    Some(v1::Error {
        applied: applied.into(),
        message: format!(
            "{count} of {total} items failed; {advice}. The first is items[{index}]: {}",
            first.message
        ),
        ..first.clone()
    })
}
