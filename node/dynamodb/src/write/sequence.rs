//! Commits one or more mutations of the same item in one transaction, which writes only the last value.
//!
//! The rows of the transaction are the item, the rows of its stream, and the markers of the mutations that have an ID.

use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::{Observed, Write};
use hansa_node::endpoint::{Access, Failure};
use hansa_proto::v1::ReplyHeader;

use super::markers::Claimant;
use super::{Effect, Images, Mutation};
use crate::error::{Error, Result};
use crate::limits::STORED_BYTES_MAX;
use crate::native::Native;
use crate::streams::recording::Recording;

/// The results of the first mutations, and the writes to all rows.
type Evaluation = (Vec<Result<Images>>, Vec<Option<Write>>);

struct Sequence {
    mutations: Vec<(Arc<Mutation>, Option<Claimant>)>,
    recording: Recording,
}

/// Returns the results of the first mutations that fit into a record row. There is at least one result. The mutations must have different
/// IDs and the same stream.
pub(super) async fn commit(
    native: &Native,
    mutations: Vec<Arc<Mutation>>,
) -> Result<(Vec<Result<Images>>, ReplyHeader)> {
    let (first, node) = (Arc::clone(&mutations[0]), &native.node);
    let mut sequence = Sequence {
        mutations: Vec::new(),
        recording: Recording::new(node, &first.table, &first.address)?,
    };
    let item = (first.address.clone(), Access::Update);
    let mut rows: Vec<_> = once(item).chain(sequence.recording.rows()).collect();
    for mutation in mutations {
        let (claimant, row) = mutation.marker(node)?.unzip();
        rows.extend(row.map(|it| (it, Access::Update)));
        sequence.mutations.push((mutation, claimant));
    }
    // An error commits nothing, which confirms the values that caused it.
    let evaluate = move |values: &[Observed]| match sequence.evaluate(values) {
        Ok((results, writes)) => (Ok(results), writes),
        Err(error) => (Err(error), vec![None; values.len()]),
    };
    let bytes = first.encoded.as_ref().map_or(0, Bytes::len);
    let committed = native.transact_for(rows, bytes, evaluate).await;
    let (results, header) = committed.map_err(error_of)?;
    Ok((results?, header))
}

impl Sequence {
    fn evaluate(&self, values: &[Observed]) -> Result<Evaluation> {
        let (of_stream, markers) = values[1..].split_at(self.recording.len());
        let stored = values[0].value.as_ref();
        let (mut item, mut markers) = (stored.cloned(), markers.chunks(1));
        let (mut results, mut marks) = (Vec::new(), Vec::new());
        let (mut combined, mut bytes) = (None::<Effect>, 0);
        for (mutation, claimant) in &self.mutations {
            if let Some(claimant) = claimant
                && let Some(earlier) = claimant
                    .check(markers.next().unwrap_or_default())
                    .transpose()
            {
                results.push(earlier.map(Images::replayed));
                marks.push(None);
                continue;
            }
            let (result, effect) = match mutation.apply(item.as_ref()) {
                Ok((images, effect)) => (Ok(images), effect),
                Err(error) => (Err(error), None),
            };
            // An attempt without an effect needs a marker only to stop the earlier attempts. A rejection needs their numbers.
            let mark = match (claimant, &result) {
                (Some(it), Ok(images)) if effect.is_some() || it.may_be_retry() => {
                    Some(it.applied(mutation.returned_image(images).unwrap_or_default()))
                }
                (Some(it), Err(_)) if it.is_in_doubt() => Some(it.rejected(0)?),
                _ => None,
            };
            // The values count too, which limits the images in memory.
            let marked = mark.as_ref().and_then(|it| it.value.as_ref());
            bytes += effect.as_ref().map_or(0, Effect::size) + marked.map_or(0, Bytes::len);
            if bytes > STORED_BYTES_MAX && !results.is_empty() {
                break;
            }
            if let (Some(effect), Ok(images)) = (effect, &result) {
                item.clone_from(&images.new);
                combined = Some(effect.after(combined));
            }
            marks.extend(claimant.as_ref().map(|_| mark));
            results.push(result);
        }
        let mut writes = vec![combined.as_ref().map(Effect::write)];
        let recorded = combined.as_mut().and_then(|it| it.recorded(stored));
        writes.extend(self.recording.writes(of_stream, recorded)?);
        writes.extend(marks);
        writes.resize(values.len(), None);
        Ok((results, writes))
    }
}

/// The client has sent a single write, so its error must not name a transaction.
fn error_of(mut failure: Failure) -> Error {
    if failure.has_reason(Reason::Overloaded) {
        failure.message = "Too many writes are in progress on this node; retry later".to_owned();
    }
    failure.into()
}
