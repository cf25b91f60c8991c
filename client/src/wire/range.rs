//! Detects a node that is too old for ranges. Such a node ignores the range, and would return the wrong rows.

use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::error::{Applied, Error, ErrorKind};

/// Rejects a reply that does not confirm the range of its request.
pub(crate) fn check_applied(request: &RequestBody, reply: &ReplyBody) -> Result<(), Error> {
    let is_ignored = match (request, reply) {
        (RequestBody::Scan(sent), ReplyBody::Scan(page)) => {
            sent.range.is_some() && !page.range_applied
        }
        (RequestBody::Members(sent), ReplyBody::Members(page)) => {
            sent.range.is_some() && !page.range_applied
        }
        _ => false,
    };
    if is_ignored {
        let message =
            "this node does not support ranges; upgrade it, or connect to an upgraded node";
        return Err(Error::new(
            ErrorKind::Invalid,
            Applied::No,
            "NOT_SERVED",
            message,
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1;

    use super::*;

    #[test]
    fn the_reply_of_a_node_that_ignored_the_range_is_rejected() {
        let calls = |range: Option<v1::Range>| {
            let scan = v1::ScanRequest {
                range: range.clone(),
                ..Default::default()
            };
            let members = v1::MembersRequest {
                range,
                ..Default::default()
            };
            [
                (
                    RequestBody::Scan(scan),
                    ReplyBody::Scan(v1::ScanReply::default()),
                ),
                (
                    RequestBody::Members(members),
                    ReplyBody::Members(v1::MembersReply::default()),
                ),
            ]
        };
        for (request, reply) in calls(Some(v1::Range::default())) {
            assert_eq!(
                check_applied(&request, &reply).unwrap_err().reason(),
                "NOT_SERVED"
            );
        }
        for (request, reply) in calls(None) {
            assert!(check_applied(&request, &reply).is_ok());
        }
    }
}
