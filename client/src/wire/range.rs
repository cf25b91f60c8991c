//! Detects a node that is too old for ranges, `start_after` or slices. Such a node ignores them, and would return the wrong rows.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::error::{Applied, Error, ErrorKind};
use crate::key::Key;

/// The position after a row whose `order` fields have these values.
pub(crate) fn start_after(key: Key, order: Vec<Bytes>) -> v1::StartAfter {
    v1::StartAfter {
        key: key.partition,
        sort: key.sort,
        order,
    }
}

/// Whether a scan has `start_after` or covers only some shards.
pub(crate) fn has_position(scan: &v1::ScanRequest) -> bool {
    scan.start_after.is_some() || scan.slices > 1
}

/// Rejects a reply that does not confirm the range and the position of its request.
pub(crate) fn check_applied(request: &RequestBody, reply: &ReplyBody) -> Result<(), Error> {
    let ignored = match (request, reply) {
        (RequestBody::Scan(sent), ReplyBody::Scan(page))
            if has_position(sent) && !page.position_applied =>
        {
            "`start_after` or slices"
        }
        (RequestBody::Scan(sent), ReplyBody::Scan(page))
            if sent.range.is_some() && !page.range_applied =>
        {
            "ranges"
        }
        (RequestBody::Members(sent), ReplyBody::Members(page))
            if sent.range.is_some() && !page.range_applied =>
        {
            "ranges"
        }
        _ => return Ok(()),
    };
    let message =
        format!("this node does not support {ignored}; upgrade it, or connect to an upgraded node");
    Err(Error::new(
        ErrorKind::Invalid,
        Applied::No,
        "NOT_SERVED",
        message,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_of_a_node_that_ignored_the_position_is_rejected() {
        for (start_after, slices) in [(Some(v1::StartAfter::default()), 0), (None, 2)] {
            let request = RequestBody::Scan(v1::ScanRequest {
                start_after,
                slices,
                ..Default::default()
            });
            for position_applied in [false, true] {
                let reply = ReplyBody::Scan(v1::ScanReply {
                    position_applied,
                    ..Default::default()
                });
                assert_eq!(check_applied(&request, &reply).is_ok(), position_applied);
            }
        }
    }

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
