//! `GetShardIterator` and `GetRecords`.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hansa_node::access::Verb;
use hansa_proto::v1::Level;

use super::events::Events;
use super::shards::{ShardId, Shards};
use super::{Start, StreamRequest, find, logged, paged};
use crate::call::{Call, Response, end};
use crate::catalog::rows::encode;
use crate::constraints::Constraints;
use crate::error::{Error, NOT_FOUND, Result, invalid};

const RECORDS_MAX: i64 = 1000;

/// A shard iterator. It grants nothing, because every read is authorized for the iterator's table.
enum ShardIterator {
    Logged(logged::Position),
    Paged(paged::Position),
}

impl ShardIterator {
    fn encode(&self) -> Result<String> {
        Ok(BASE64_URL_SAFE_NO_PAD.encode(match self {
            ShardIterator::Logged(it) => encode(it)?,
            ShardIterator::Paged(it) => encode(it)?,
        }))
    }

    fn decode(text: &str) -> Option<ShardIterator> {
        let json = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let paged = serde_json::from_slice(&json).map(ShardIterator::Paged);
        paged
            .or_else(|_| serde_json::from_slice(&json).map(ShardIterator::Logged))
            .ok()
    }

    /// The name of the table, and the creation time of the stream.
    fn stream(&self) -> (&str, u64) {
        match self {
            ShardIterator::Logged(it) => (&it.table, it.stream),
            ShardIterator::Paged(it) => (&it.table, it.stream),
        }
    }
}

pub(in crate::operations) async fn shard_iterator(
    call: &Call<'_>,
    request: StreamRequest,
) -> Result<Response> {
    let mut check = Constraints::default();
    check.required_text("shardId", &request.shard_id, 28..=65);
    check.required_one_of(
        "shardIteratorType",
        &request.shard_iterator_type,
        &[
            "AFTER_SEQUENCE_NUMBER",
            "LATEST",
            "AT_SEQUENCE_NUMBER",
            "TRIM_HORIZON",
        ],
    );
    check.text("sequenceNumber", &request.sequence_number, 21..=40);
    let (table, stream) = find(call, &request, check).await?;
    let shard =
        Shards::of(call, &table, &stream)?.find(request.shard_id.as_deref().unwrap_or_default());
    let shard = shard.ok_or_else(|| {
        Error::new(
            NOT_FOUND,
            "Requested resource not found: Shard does not exist",
        )
    })?;
    let kind = request.shard_iterator_type.as_deref().unwrap_or_default();
    let start = match (kind, &request.sequence_number) {
        ("TRIM_HORIZON", None) => Start::Horizon,
        ("LATEST", None) => Start::Latest,
        ("TRIM_HORIZON" | "LATEST", Some(_)) | (_, None) => {
            return Err(invalid(
                "Must either specify (1) AT_SEQUENCE_NUMBER or AFTER_SEQUENCE_NUMBER and SequenceNumber or (2) TRIM_HORIZON or LATEST and no SequenceNumber.",
            ));
        }
        (_, Some(text)) => Start::Sequence {
            number: text.parse().map_err(|_| super::invalid_sequence())?,
            is_after: kind == "AFTER_SEQUENCE_NUMBER",
        },
    };
    let iterator = match shard {
        ShardId::Logged(slice) => {
            ShardIterator::Logged(logged::position(call, &table, &stream, slice, start)?)
        }
        ShardId::Paged(shard) => {
            ShardIterator::Paged(paged::position(call, &table, &stream, shard, start).await?)
        }
    };
    Ok(Response::of("ShardIterator", iterator.encode()?))
}

pub(in crate::operations) async fn get_records(
    call: &Call<'_>,
    request: StreamRequest,
) -> Result<Response> {
    let mut check = Constraints::default();
    check.required_text("shardIterator", &request.shard_iterator, 1..=2048);
    check.number("limit", request.limit, 1..=RECORDS_MAX);
    check.finish()?;
    let iterator = ShardIterator::decode(&request.shard_iterator.unwrap_or_default());
    let iterator = iterator.ok_or_else(|| invalid("Invalid ShardIterator"))?;
    let (name, created_ms) = iterator.stream();
    let mut table = call.table(Some(name), false).await?;
    // The end of a stream is not announced to the nodes.
    let is_known = table.streams.iter().any(|it| {
        it.created_ms == created_ms
            && (it.is_enabled || it.closed_ms.is_some())
            && (it.paged_from_ms.is_some() || matches!(iterator, ShardIterator::Logged(_)))
    });
    if !is_known {
        table = call.definition(Some(name)).await?;
    }
    let stream = table.streams.iter().find(|it| it.created_ms == created_ms);
    let stream = stream.ok_or_else(Error::not_found)?;
    let shards = Shards::of(call, &table, stream)?;
    let admitted = call.admit(&table, "changes", Level::Stable, &[Verb::Scan])?;
    let mut events = Events::new(call, stream, request.limit.unwrap_or(RECORDS_MAX) as usize);
    let next = match iterator {
        ShardIterator::Logged(at) => {
            logged::read(call, &table, stream, shards.slices, at, &mut events)
                .await
                .map(|it| it.map(ShardIterator::Logged))
        }
        // The table was empty, and has become regional. The reader must list the shards again.
        ShardIterator::Paged(at) if !shards.has(ShardId::Paged(at.shard)) => Ok(None),
        ShardIterator::Paged(at) => paged::read(call, &table, stream, at, &mut events)
            .await
            .map(|it| it.map(ShardIterator::Paged)),
    };
    let next = end(admitted, next)?.map(|it| it.encode()).transpose()?;
    Ok(events.into_response().with("NextShardIterator", next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iterator_of_version_0_3_keeps_its_form() {
        let json = r#"{"table":"Orders","stream":1800000000000,"slice":2,"from":117964800000000000000000000000000000,"cursor":null,"read_ms":1800000000000,"is_at_horizon":true,"issued_ms":0}"#;
        let text = BASE64_URL_SAFE_NO_PAD.encode(json);
        let iterator = ShardIterator::decode(&text).unwrap();
        assert!(matches!(iterator, ShardIterator::Logged(_)));
        assert_eq!(iterator.encode(), Ok(text));
    }
}
