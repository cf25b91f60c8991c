//! Requests that are limited to some fields, and the checks of their replies.

use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::error::{Applied, Error, ErrorKind};

/// The error for an empty list. A node would return all fields.
pub(crate) fn empty_list() -> Error {
    Error::invalid("the list of fields is empty: name at least one field, or omit `fields`")
        .with_field("options.fields")
}

/// Limits a request to these fields.
pub(crate) fn set(body: &mut RequestBody, names: Vec<String>) -> Result<(), Error> {
    let options = match body {
        _ if names.is_empty() => return Err(empty_list()),
        RequestBody::Get(request) => &mut request.options,
        RequestBody::BatchGet(request) => &mut request.options,
        RequestBody::Scan(request) => &mut request.options,
        RequestBody::QueryIndex(request) => &mut request.options,
        _ => {
            let message =
                "only gets, batch gets, scans and index queries accept `fields`: remove it";
            return Err(Error::invalid(message).with_field("options.fields"));
        }
    };
    options.get_or_insert_default().fields = names;
    Ok(())
}

/// The fields to which a reply was limited.
pub(crate) fn projection(header: Option<&v1::ReplyHeader>) -> Option<Vec<String>> {
    let projection = header?.receipt.as_ref()?.projection.as_ref()?;
    Some(projection.fields.clone())
}

/// Whether the reply is a page of a scan with a withheld value.
pub(crate) fn has_withheld_row(reply: &ReplyBody) -> bool {
    matches!(reply, ReplyBody::Scan(page) if page.rows.iter().any(|it| it.withheld))
}

/// The error for a withheld value in a scan whose reply type cannot represent it.
pub(crate) fn withheld_row() -> Error {
    let message = "the scan is limited to some fields, and the node has withheld a value that is not a JSON \
         object: add `projected()` to the call to receive such rows without their values";
    Error::new(ErrorKind::Invalid, Applied::No, "NOT_JSON_OBJECT", message)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::wire::{self, CallSummary};

    fn reply(withheld: bool) -> ReplyBody {
        ReplyBody::Scan(v1::ScanReply {
            header: Some(v1::ReplyHeader {
                receipt: Some(v1::Receipt::default()),
                ..Default::default()
            }),
            rows: vec![v1::ScanRow {
                withheld,
                ..Default::default()
            }],
            ..Default::default()
        })
    }

    #[test]
    fn a_withheld_value_is_not_decoded_as_a_row() {
        let about = CallSummary {
            attempts: 1,
            elapsed: Duration::ZERO,
            named: None,
            is_retry: false,
        };
        assert!(wire::page(reply(false), about.clone()).is_some());
        assert!(wire::page(reply(true), about).is_none());
    }
}
