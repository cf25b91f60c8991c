//! Replies with fencing numbers.

use hansa_proto::v1::pipe_reply::Body as ReplyBody;

use crate::call::Call;
use crate::reply::{Batch, Got, Written};
use crate::wire::{self, CallSummary};

/// A reply with its fencing number.
///
/// Every strong write to a register or bundle has a fencing number that is greater than that of all
/// earlier strong writes to the row, even if the row expired or was deleted in between. A strong
/// read returns the number of the write whose value it found.
///
/// Send the number with each request to an external resource. The resource can then reject a client
/// whose number is lower than the highest that it has seen.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Fenced<R, F = Option<u64>> {
    /// The call's ordinary reply.
    pub reply: R,
    /// The fencing number, or one for each row of a batch.
    ///
    /// It is `None` at levels other than strong, for other value types, for an absent row, for a
    /// value that was written at a weaker level, and for a write that returns no
    /// [`etag`](Written::etag).
    pub fence: F,
}

fn number(fence: u64) -> Option<u64> {
    (fence > 0).then_some(fence)
}

impl Call<Written> {
    /// Also returns the write's [fencing number](Fenced). Set options such as
    /// [`ttl`](Call::ttl) first.
    pub fn fenced(self) -> Call<Fenced<Written>> {
        self.decoded_by(|body, about| {
            let fence = number(wire::header(&body)?.fence);
            let reply = wire::written(body, about)?;
            Some(Fenced { reply, fence })
        })
    }
}

impl Call<Got> {
    /// Also returns the value's [fencing number](Fenced).
    pub fn fenced(self) -> Call<Fenced<Got>> {
        self.decoded_by(got)
    }
}

pub(crate) fn got(body: ReplyBody, about: CallSummary) -> Option<Fenced<Got>> {
    let fence = number(wire::header(&body)?.fence);
    let reply = wire::got(body, about)?;
    Some(Fenced { reply, fence })
}

impl Call<Batch> {
    /// Also returns the [fencing number](Fenced) of each row, in the order of the rows.
    pub fn fenced(self) -> Call<Fenced<Batch, Vec<Option<u64>>>> {
        self.decoded_by(|body, about| {
            let ReplyBody::BatchGet(batch) = &body else {
                return None;
            };
            let fence: Vec<_> = batch.rows.iter().map(|row| number(row.fence)).collect();
            let reply = wire::batch(body, about)?;
            Some(Fenced { reply, fence })
        })
    }
}
