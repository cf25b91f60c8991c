//! Parses a request for changes and builds its reply.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hansa_consistency::changes::{Cursor, Filter, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{FieldType, RegionId, Row, ShardId, key_prefix, sort_prefix};
use hansa_consistency::limits::{DEADLINE_DEFAULT_MS, DEADLINE_MAX_MS};
use hansa_consistency::request::{ChangeLevel, Found, Level, Receipt};
use hansa_consistency::session::{Context, TokenError};
use hansa_consistency::topology::ValueType;
use hansa_consistency::transaction::TransactionNumber;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use prost::Message as _;

use super::{ChangesQuery, Start};
use crate::driver::ChangeSource;
use crate::failure::Failure;
use crate::feed::FeedKind;
use crate::limits::{CHANGES_WAIT_MAX_MS, CURSOR_BYTES_MAX, MESSAGE_BYTES_MAX, PIPE_REPLY_BYTES};
use crate::service::Service;
use crate::service::kv::{TransportTimeout, bundle};
use crate::wire::{self, ServedPage, Target};

/// The parts of a request that determine the form of its reply.
pub(super) struct ReplyOptions {
    pub(super) source: ChangeSource,
    /// The region whose replicas serve the shards that this node cannot serve.
    pub(super) region: RegionId,
    pub(super) feed: FeedKind,
    /// The row that a stream at level strong reads first.
    pub(super) strong_read: Option<Row>,
    target: Target,
    pub(super) keys_only: bool,
    /// The decoded session token of the caller: the timestamps of the writes that the session has seen.
    seen: Context,
}

/// If a request has no deadline, sets it to the wait time plus the default deadline.
pub(in crate::service) fn allow_for_waiting(body: &mut RequestBody) {
    let (wait_ms, options) = match body {
        RequestBody::Changes(it) => (it.wait_ms, it.options.get_or_insert_default()),
        RequestBody::Pull(it) => (it.wait_ms, it.options.get_or_insert_default()),
        _ => return,
    };
    if options.deadline_ms == 0 {
        let time = u64::from(wait_ms) + DEADLINE_DEFAULT_MS;
        options.deadline_ms = time.min(DEADLINE_MAX_MS) as u32;
    }
}

impl Service {
    pub(super) fn parse_changes_request(
        &self,
        request: &v1::ChangesRequest,
        within: TransportTimeout,
    ) -> Result<(ReplyOptions, ChangesQuery), Failure> {
        let target = self.target(&request.keyspace)?;
        let mut options = request.options.clone().unwrap_or_default();
        let level = level(target, request, std::mem::take(&mut options.level))?;
        let now = self.driver.now();
        let options = wire::options(&self.names(), now, Some(options), Level::Eventual, within)?;
        if request.wait_ms > CHANGES_WAIT_MAX_MS {
            let message = format!(
                "the wait time is {} ms, but at most {CHANGES_WAIT_MAX_MS} ms are allowed",
                request.wait_ms
            );
            return Err(Failure::invalid("wait_ms", message));
        }
        let wait = Duration::from_millis(request.wait_ms.into());
        let budget = options.deadline.saturating_sub(now.monotonic);
        let start = self.start(target, request.from.as_ref())?;
        let read = (level == ChangeLevel::Strong && matches!(start, Start::Rows))
            .then(|| target.any_row(&request.key, &request.sort_prefix, None));
        let wanted = ChangesQuery {
            current_only: request.current_only,
            ..ChangesQuery::new(start, filter(target, request)?, wait, budget)
        };
        let reply_options = ReplyOptions {
            source: (target.id, level),
            region: self.region(),
            feed: match request.ends {
                true => FeedKind::WithEnds,
                false => FeedKind::Changes,
            },
            strong_read: read.transpose()?,
            target,
            keys_only: request.keys_only,
            seen: options.context,
        };
        Ok((reply_options, wanted))
    }

    fn start(&self, target: Target, from: Option<&From>) -> Result<Start, Failure> {
        let now = self.driver.now();
        match from {
            None | Some(From::Rows(false)) => Ok(Start::Now),
            Some(From::Rows(true)) => Ok(Start::Rows),
            Some(From::TimeMs(ms)) if *ms <= now.wall_ms + DEADLINE_MAX_MS => {
                Ok(Start::Time(Hlc::from_ms(*ms)))
            }
            Some(From::TimeMs(_)) => {
                let message = "the start time is in the future; give a past time in \
                               milliseconds since the Unix epoch";
                Err(Failure::invalid("time_ms", message))
            }
            Some(From::Cursor(text)) => {
                let bytes =
                    (text.len() <= CURSOR_BYTES_MAX).then(|| URL_SAFE_NO_PAD.decode(text).ok());
                let of = (self.names().cluster(), target.id);
                let Some(bytes) = bytes.flatten() else {
                    return Err(Failure::cursor(&TokenError::Malformed.into()));
                };
                let cursor = Cursor::decode(of, now, &bytes).map(Start::Cursor);
                cursor.map_err(|it| self.cursor_failure(target.id, &bytes, &it))
            }
        }
    }

    /// Returns a cursor with the same timestamps that starts before the first existing row.
    pub(in crate::service::streams) fn with_rows(
        &self,
        keyspace: &str,
        cursor: String,
    ) -> Result<String, Failure> {
        let target = self.target(keyspace)?;
        let Start::Cursor(cursor) = self.start(target, Some(&From::Cursor(cursor)))? else {
            return Err(Failure::internal(
                "internal error: a cursor was decoded as a different kind of start position",
            ));
        };
        let cursor = cursor.with_rows().encode(self.names().cluster(), target.id);
        Ok(URL_SAFE_NO_PAD.encode(cursor))
    }

    /// If a cursor is listing the existing rows, replaces its position among those rows with the result of `moved`.
    pub(in crate::service) fn move_place(
        &self,
        keyspace: &str,
        text: &mut String,
        moved: impl FnOnce(Bytes) -> Bytes,
    ) -> Result<(), Failure> {
        let target = self.target(keyspace)?;
        if let Start::Cursor(mut cursor) = self.start(target, Some(&From::Cursor(text.clone())))?
            && let Some(place) = cursor.place.take()
        {
            cursor.place = Some(moved(place));
            *text = URL_SAFE_NO_PAD.encode(cursor.encode(self.names().cluster(), target.id));
        }
        Ok(())
    }

    pub(super) fn cursor_text(&self, reply_options: &ReplyOptions, cursor: &Cursor) -> String {
        URL_SAFE_NO_PAD.encode(cursor.encode(self.names().cluster(), reply_options.target.id))
    }

    /// Builds a reply header for a change stream or consumer call. Unlike a read or a write, such a call has no single reply of the core
    /// from which to take the header.
    pub(in crate::service::streams) fn own_header(
        &self,
        level: v1::Level,
        seen: &Context,
        staleness: Option<Duration>,
    ) -> v1::ReplyHeader {
        let receipt = Receipt {
            staleness,
            replicas: vec![self.node],
            regions: vec![self.region()],
            ..Receipt::default()
        };
        let hlc = crate::service::now(&self.driver);
        wire::header(&self.names(), self.node, level, seen, hlc, &receipt)
    }

    pub(super) fn changes_reply(
        &self,
        reply_options: &ReplyOptions,
        served: ServedPage,
    ) -> Result<v1::ChangesReply, Failure> {
        let (names, mut page) = (self.names(), served.page);
        let level = match reply_options.source.1 {
            ChangeLevel::Eventual | ChangeLevel::EventualByKey => v1::Level::Eventual,
            ChangeLevel::Stable | ChangeLevel::StableInWriters => v1::Level::Stable,
            ChangeLevel::Strong => v1::Level::Strong,
        };
        let staleness = served.staleness.filter(|_| !page.more);
        page.seen.join(&reply_options.seen);
        // Return the caller's loss mark unchanged, because a change stream does not check the session against lost writes. The mark is
        // the part of a session token that records the newest data loss against which the session has been checked.
        page.seen.set_loss_mark(reply_options.seen.loss_mark());
        if !page.seen.is_empty() {
            page.seen
                .set_stage(page.seen.stage().max(page.cursor.times.stage()));
        }
        let change = |it: RowChange| {
            let region = it.region.map_or("", |it| names.region_name(it)).to_owned();
            Ok(v1::Change {
                region,
                ..change(reply_options, it)?
            })
        };
        let lost = page.lost.iter().map(|(region, gap)| v1::Lost {
            region: names.region_name(*region).to_owned(),
            from_ms: gap.from.ms(),
            to_ms: gap.to.ms_rounded_up(),
        });
        let reply = v1::ChangesReply {
            header: Some(self.own_header(level, &page.seen, staleness)),
            changes: page
                .changes
                .into_iter()
                .map(change)
                .collect::<Result<_, Failure>>()?,
            cursor: self.cursor_text(reply_options, &page.cursor),
            more: page.more,
            again: page.again,
            waits_for: served
                .waits_for
                .iter()
                .map(|it| names.node_name(*it).to_owned())
                .collect(),
            lost: lost.collect(),
        };
        match reply.encoded_len() + PIPE_REPLY_BYTES <= MESSAGE_BYTES_MAX {
            true => Ok(reply),
            false => Err(Failure::changes_too_large()),
        }
    }
}

fn level(
    target: Target,
    request: &v1::ChangesRequest,
    requested: i32,
) -> Result<ChangeLevel, Failure> {
    if request.order_by_key && requested == i32::from(v1::Level::Stable) {
        let message = "level stable orders all changes; omit `order_by_key`, or use level eventual";
        return Err(Failure::invalid("order_by_key", message));
    }
    // The option does not change the order of a stream that follows one key.
    let eventual = match request.order_by_key || !request.key.is_empty() {
        true => ChangeLevel::EventualByKey,
        false => ChangeLevel::Eventual,
    };
    if request.writers_only {
        if requested == i32::from(v1::Level::Stable) {
            return Ok(ChangeLevel::StableInWriters);
        }
        let message =
            "`writers_only` applies only to level stable; set that level, or omit the option";
        return Err(Failure::invalid("writers_only", message));
    }
    let has_versions = matches!(
        target.policy.value_type,
        ValueType::Register | ValueType::Bundle
    );
    let refused = match v1::Level::try_from(requested) {
        Ok(v1::Level::Unspecified | v1::Level::Eventual) => return Ok(eventual),
        Ok(v1::Level::Stable) => return Ok(ChangeLevel::Stable),
        Ok(v1::Level::Strong) if !has_versions => {
            "only registers and bundles support change streams at level strong; use level \
             eventual or stable"
        }
        Ok(v1::Level::Strong) if request.ends => {
            "change streams at level strong do not report expirations; omit `ends` or use \
             another level"
        }
        Ok(v1::Level::Strong)
            if request.from == Some(From::Rows(true)) && request.key.is_empty() =>
        {
            "a change stream at level strong cannot start with the existing rows of a range; \
             specify a key, or start from now"
        }
        Ok(v1::Level::Strong) => return Ok(ChangeLevel::Strong),
        _ => "change streams support only the levels eventual, stable and strong",
    };
    Err(Failure::level_not_supported(refused))
}

/// The rows that a request follows.
fn filter(target: Target, request: &v1::ChangesRequest) -> Result<Filter, Failure> {
    let (keyspace, count) = (target.id, target.policy.shards);
    let (slice, slices) = target.slice(request.slice, request.slices)?;
    let first = ShardId { keyspace, index: 0 };
    let (shards, prefix): (Vec<u16>, Bytes) = match (&request.key[..], &request.key_prefix[..]) {
        ([], _) if !request.sort_prefix.is_empty() => {
            return Err(Failure::invalid(
                "sort_prefix",
                "a sort key prefix requires a partition key; set `key` or omit `sort_prefix`",
            ));
        }
        ([], prefix) => {
            if !prefix.is_empty() {
                target
                    .any_row(prefix, b"", None)
                    .map_err(|it| it.at("key_prefix"))?;
            }
            ((0..count).collect(), key_prefix(first, prefix))
        }
        (_, []) if target.is_bundle() && !request.sort_prefix.is_empty() => {
            return Err(Failure::invalid(
                "sort_prefix",
                "a bundle changes as a whole, so its changes cannot be filtered by sort key; \
                 omit `sort_prefix`",
            ));
        }
        (key, []) => {
            let row = target.any_row(key, &request.sort_prefix, None)?;
            (
                vec![row.shard().index],
                sort_prefix(keyspace, count, key, &request.sort_prefix),
            )
        }
        _ => {
            return Err(Failure::invalid(
                "key_prefix",
                "`key` and `key_prefix` cannot be combined; set only one of them",
            ));
        }
    };
    let of_slice = shards.into_iter().filter(|it| *it % slices == slice);
    Ok(Filter {
        shards: of_slice.map(|index| ShardId { keyspace, index }).collect(),
        prefix: prefix.slice(first.prefix().len()..),
    })
}

fn change(reply_options: &ReplyOptions, told: RowChange) -> Result<v1::Change, Failure> {
    let parts = told.row.parts();
    let parts = parts
        .ok_or_else(|| Failure::internal("internal error: a changed row has an invalid key"))?;
    let is_map = reply_options.target.policy.value_type == ValueType::Map;
    let field = told.row.field().filter(|_| is_map);
    let content = match told.found {
        found @ Found::Value(_) if reply_options.target.is_bundle() => {
            Some(bundle::content(&found)?)
        }
        found => wire::content!(change, found),
    };
    // The etag of siblings has another form, and could resemble a transaction's version.
    let has_registers = is_map || reply_options.target.policy.value_type == ValueType::Register;
    let transaction = TransactionNumber::of_etag(&told.etag).filter(|_| has_registers);
    Ok(v1::Change {
        kind: wire::kind_to_wire(told.kind),
        key: parts.partition,
        sort: parts.sort,
        element: match &field {
            None => parts.element,
            Some(field) => (field.field_type == FieldType::Set).then(|| field.element.clone()),
        },
        field: field.map(wire::field_to_wire),
        content,
        etag: told.etag,
        current: told.current,
        expires_at_ms: told.expires_at.ms_rounded_up(),
        hlc: told.hlc.0,
        region: String::new(),
        withheld: false,
        transaction_id: transaction.map(|it| it.to_string()).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::KeyspaceId;
    use hansa_consistency::topology::Mixing;

    use super::*;

    #[test]
    fn no_request_of_a_client_selects_internal_rows() {
        let target = Target {
            id: KeyspaceId(0),
            policy: wire::Policy {
                value_type: ValueType::Register,
                shards: 1,
                mixing: Mixing::StrongOnly,
            },
            default_level: Level::Strong,
        };
        let selected = |key: &[u8], sort_prefix: &[u8], key_prefix: &[u8]| {
            let request = v1::ChangesRequest {
                key: Bytes::copy_from_slice(key),
                sort_prefix: Bytes::copy_from_slice(sort_prefix),
                key_prefix: Bytes::copy_from_slice(key_prefix),
                ..v1::ChangesRequest::default()
            };
            filter(target, &request).ok()
        };
        let item = target.any_row(b"a\0b", b"", None).unwrap();
        let row = Row::of_endpoint(item.shard(), b"a\0b");
        let other = Row::internal(item.shard(), b"a\0b");
        let stored = &row.as_bytes()[item.shard().prefix().len()..];
        for text in (0..=stored.len()).map(|it| &stored[..it]) {
            let filters = [
                selected(text, b"", b""),
                selected(b"", text, b""),
                selected(b"", b"", text),
            ];
            for it in filters.into_iter().flatten() {
                assert!(!it.selects_endpoint_rows() && !it.passes(&row) && !it.passes(&other));
            }
        }
        let of_endpoint = |prefix: &[u8]| selected(b"", b"", prefix).unwrap().for_endpoint_rows();
        assert!(of_endpoint(b"a\0").passes(&row) && !of_endpoint(b"b").passes(&row));
        assert!(!of_endpoint(b"").passes(&other) && !of_endpoint(b"").passes(&item));
    }
}
