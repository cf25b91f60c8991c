//! The records of one `GetRecords` response.

use serde::Serialize;
use serde_json::{Value as Json, json};

use crate::call::{Call, Response};
use crate::error::Result;
use crate::limits::PAGE_BYTES_MAX;
use crate::records::{Image, Record};
use crate::table::Stream;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Event<'a> {
    #[serde(rename = "eventID")]
    event_id: String,
    event_name: &'a str,
    event_version: &'a str,
    event_source: &'a str,
    aws_region: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_identity: Option<Json>,
    dynamodb: Change<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Change<'a> {
    approximate_creation_date_time: u64,
    keys: &'a Image,
    #[serde(skip_serializing_if = "Option::is_none")]
    old_image: Option<&'a Image>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_image: Option<&'a Image>,
    sequence_number: String,
    size_bytes: usize,
    stream_view_type: &'a str,
}

pub(super) struct Events<'a> {
    call: &'a Call<'a>,
    stream: &'a Stream,
    limit: usize,
    count: usize,
    bytes: usize,
    /// Whether the last record did not fit into the memory budget. The response has that record, and ends with it.
    is_out_of_memory: bool,
    /// Has the open list `Records`.
    response: Response,
}

impl<'a> Events<'a> {
    pub(super) fn new(call: &'a Call<'a>, stream: &'a Stream, limit: usize) -> Events<'a> {
        let mut response = Response::default();
        response.begin_list("Records");
        Events {
            call,
            stream,
            limit,
            count: 0,
            bytes: 0,
            is_out_of_memory: false,
            response,
        }
    }

    /// The number of records that still fit, unless they are large.
    pub(super) fn room(&self) -> usize {
        match self.bytes < PAGE_BYTES_MAX && !self.is_out_of_memory {
            true => self.limit - self.count,
            false => 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// Adds nothing if it fails.
    pub(super) fn push(
        &mut self,
        record: &Record,
        sequence: u128,
        event_id: u128,
        written_ms: u64,
    ) -> Result<()> {
        let view = &self.stream.view;
        let old_image = record.old.as_ref().filter(|_| view.contains("OLD"));
        let new_image = record.new.as_ref().filter(|_| view.contains("NEW"));
        let mut size_bytes = 0;
        for image in [old_image, new_image, Some(&record.keys)]
            .into_iter()
            .flatten()
        {
            size_bytes += image.size()?;
        }
        let (dates, before) = (self.call.service.node.dates(), self.response.bytes());
        self.response.push(&Event {
            event_id: format!("{event_id:032x}"),
            event_name: &record.event,
            event_version: "1.1",
            event_source: "aws:dynamodb",
            aws_region: self.call.region,
            user_identity: record
                .is_expiry
                .then(|| json!({"PrincipalId": "dynamodb.amazonaws.com", "Type": "Service"})),
            dynamodb: Change {
                approximate_creation_date_time: dates.date_of(written_ms) / 1000,
                keys: &record.keys,
                old_image,
                new_image,
                sequence_number: sequence.to_string(),
                size_bytes,
                stream_view_type: view,
            },
        });
        self.is_out_of_memory |= !self.call.memory.try_add(self.response.bytes() - before);
        self.count += 1;
        self.bytes += size_bytes;
        Ok(())
    }

    pub(super) fn into_response(mut self) -> Response {
        self.response.end_list();
        self.response
    }
}
