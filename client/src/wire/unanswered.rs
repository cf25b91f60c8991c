//! Requests that a node had not read when it ended a Pipe.

use hansa_proto::UNANSWERED_TRAILER;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body;
use tonic::{Code, Status};

/// Returns the reply for every unanswered request of a Pipe, if the Pipe's final status guarantees that none of them was applied.
pub(crate) fn reply(status: &Status) -> Option<Body> {
    let (name, value) = UNANSWERED_TRAILER;
    (status.metadata().get(name)? == value).then(|| {
        Body::Error(v1::Error {
            code: Code::Unavailable.into(),
            reason: "SHUTTING_DOWN".to_owned(),
            applied: v1::Applied::No.into(),
            message: status.message().to_owned(),
            ..v1::Error::default()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_with_the_trailer_marks_requests_as_not_applied() {
        let mut status = Status::unavailable("stopping");
        assert!(reply(&status).is_none());
        let (name, value) = UNANSWERED_TRAILER;
        status.metadata_mut().insert(name, value.parse().unwrap());
        assert!(matches!(reply(&status), Some(Body::Error(it)) if it.applied() == v1::Applied::No));
    }
}
