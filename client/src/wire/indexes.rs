//! Decodes replies about indexes.

use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body;

use super::CallSummary;

pub(crate) fn reply(body: Body, _: CallSummary) -> Option<v1::IndexesReply> {
    match body {
        Body::Indexes(reply) => Some(reply),
        _ => None,
    }
}

/// Converts a page of an index to a page of a scan, so that both share their decoders. Other replies are unchanged.
pub(crate) fn as_scan(body: Body) -> Body {
    let Body::QueryIndex(page) = body else {
        return body;
    };
    Body::Scan(v1::ScanReply {
        header: page.header,
        rows: page.rows,
        read_permille: if page.next_page_token.is_empty() {
            1000
        } else {
            0
        },
        next_page_token: page.next_page_token,
        count: page.count,
        ..v1::ScanReply::default()
    })
}
