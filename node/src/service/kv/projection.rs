//! Limits requests and replies to some fields.
//!
//! A *field* is a field of a map, or a top-level member of a register that holds a JSON object. A request is *projected* if its caller has
//! a grant with `fields` (`access/fields.rs`), or if it sets `RequestOptions.fields`. Other requests skip this file.
//!
//! `Projection::check_request` runs before a projected request, and `Projection::project_reply` runs after it, when the values are
//! decrypted. A new call does not compile without a rule in the first, and fails without a rule in the second.
//! `request/projection.rs` calls both, and adds the steps for cursors and consumers.
//!
//! # Invariants
//!
//! - Each row gets the fields that the caller has for the row's own key, also in a scan or a stream over a shorter prefix.
//! - A write never removes a field that the caller may not write.
//! - A value that cannot be parsed is never returned.
//! - A page token or a cursor never points into a hidden field of a map, because it would contain the field's name or a set element.
//!   Positions from a client are moved in the same way, so that forged positions cannot probe for hidden rows.
//! - An index is queried only by callers that have all of its fields, so its order, counts and page tokens reveal nothing hidden.
//! - Errors contain no names from a value.
//!
//! Keys, sort keys, expiry times and the times of writes are not hidden. The etag of a register is not derived from its value.

mod index;
mod items;
pub(in crate::service) mod object;

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use hansa_consistency::key::{KeyRange, KeyspaceId, Order, Row};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use hansa_proto::v1::atomic_change::Change;
use hansa_proto::v1::compare_and_set_request::Expect;
use hansa_proto::v1::field::Of;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::QueriedIndex;
use crate::access::fields::{Fields, limit_problem};
use crate::access::grant::{Need, Verb, has_fields};
use crate::access::{Denial, GrantLevel, Principal};
use crate::failure::Failure;
use crate::limits::BATCH_KEYS_MAX;
use crate::service::security::needs::levels;
use crate::settings::Names;

const OPTION: &str = "options.fields";

/// The member of a dead letter that holds the failed change.
const DEAD_LETTER_CHANGE: &[u8] = b"change";

/// Limits the content of a row to some members, for any message type that has such content. Evaluates to `false` if the content is not a
/// JSON object and was removed. The content of a map field is unchanged.
macro_rules! project_content {
    ($projection:expr, $message:ident, $row:expr, $fields:expr) => {{
        use v1::$message::Content;
        let is_limited = !$projection.is_map && $fields.is_limited();
        match $row.content.take_if(|_| is_limited) {
            Some(Content::Value(value)) => {
                $row.content = object::project(&value, &$fields).map(Content::Value);
                $row.content.is_some()
            }
            Some(_) => false,
            None => true,
        }
    }};
}
use project_content;

/// What a put can overwrite.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replaces {
    AnyValue,
    /// The put has the condition that its row is absent.
    Nothing,
}

impl Replaces {
    fn unless(is_absent: bool) -> Replaces {
        match is_absent {
            true => Replaces::Nothing,
            false => Replaces::AnyValue,
        }
    }
}

/// The fields that one request may read and write.
pub(in crate::service) struct Projection<'a> {
    principal: &'a Principal,
    names: &'a Names,
    /// `None` only for a request that manages consumers or indexes, or for a transaction with an unknown keyspace.
    keyspace: Option<KeyspaceId>,
    /// The index of an index query.
    index: Option<&'a QueriedIndex>,
    pub(in crate::service) is_map: bool,
    /// Whether the request's keys may be stored in different parts of the keyspace.
    spans_parts: bool,
    /// The levels at which the request may be served. A field must be granted at all of them.
    levels: Vec<Option<GrantLevel>>,
    requested: Fields<'a>,
}

/// The projection that a receipt reports: the union of the fields of all limited rows.
#[derive(Default)]
struct Reported<'a>(Option<BTreeSet<&'a str>>);

impl<'a> Reported<'a> {
    fn of(fields: &Fields<'a>) -> Reported<'a> {
        let mut reported = Reported::default();
        reported.add(fields);
        reported
    }

    fn add(&mut self, fields: &Fields<'a>) {
        if let Fields::Only(names) = fields {
            self.0.get_or_insert_default().extend(names.iter().copied());
        }
    }

    fn write_to(self, header: &mut Option<v1::ReplyHeader>) {
        if let Some(names) = self.0 {
            let fields = names.into_iter().map(str::to_owned).collect();
            let header = header.get_or_insert_default();
            header.receipt.get_or_insert_default().projection = Some(v1::Projection { fields });
        }
    }
}

/// Whether `fields` includes the map field of a row. It is true for a row that is not a map field.
fn includes(fields: &Fields<'_>, field: Option<&v1::Field>) -> bool {
    match field.and_then(|it| it.of.as_ref()) {
        Some(Of::Register(name) | Of::Counter(name) | Of::Set(name) | Of::Flag(name)) => {
            fields.includes(name)
        }
        None => true,
    }
}

/// The partition key of a scan or a stream, or else its key prefix. Grants only add fields for longer keys, so every row has at least the
/// fields of this prefix.
pub(in crate::service) fn common_prefix<'k>(key: &'k [u8], key_prefix: &'k [u8]) -> &'k [u8] {
    if key.is_empty() { key_prefix } else { key }
}

impl<'a> Projection<'a> {
    /// Whether a request is projected.
    pub(in crate::service) fn is_needed(
        principal: &Principal,
        options: Option<&v1::RequestOptions>,
    ) -> bool {
        principal.has_field_grants() || options.is_some_and(|it| !it.fields.is_empty())
    }

    /// Validates `RequestOptions.fields`.
    pub(in crate::service) fn new(
        principal: &'a Principal,
        names: &'a Names,
        keyspace: Option<KeyspaceId>,
        index: Option<&'a QueriedIndex>,
        level: v1::Level,
        options: Option<&'a v1::RequestOptions>,
        body: &RequestBody,
    ) -> Result<Projection<'a>, Failure> {
        let needs_keyspace = !matches!(
            body,
            RequestBody::Consumers(_) | RequestBody::Indexes(_) | RequestBody::Transact(_)
        );
        if keyspace.is_none() && needs_keyspace {
            return Err(Failure::unknown_keyspace());
        }
        let listed = options.map_or(&[][..], |it| &it.fields);
        let requested = if listed.is_empty() {
            Fields::All
        } else {
            check_option(names, keyspace, listed, body)?;
            Fields::Only(listed.iter().map(String::as_str).collect())
        };
        let policy = keyspace.and_then(|id| names.topology().keyspace(id));
        let wishes = options.map_or(&[][..], |it| &it.wishes);
        Ok(Projection {
            principal,
            names,
            keyspace,
            index,
            is_map: policy.is_some_and(|it| it.value_type == ValueType::Map),
            spans_parts: matches!(body, RequestBody::BatchGet(_)),
            levels: levels(level, wishes).collect(),
            requested,
        })
    }

    /// The fields for which the caller has a permission under a key.
    fn granted(&self, verb: Verb, key: &[u8]) -> Fields<'a> {
        let Some(mut id) = self.keyspace else {
            return Fields::Only(BTreeSet::new());
        };
        if self.spans_parts {
            id = self.names.part_for(id, key);
        }
        let (principal, mut granted) = (self.principal, Fields::All);
        for level in &self.levels {
            let need = Need {
                level: *level,
                ..Need::to(verb).of(id, key)
            };
            granted = principal.fields(self.names, need).intersection(&granted);
        }
        granted
    }

    /// The fields that a read returns under a key.
    fn returned(&self, verb: Verb, key: &[u8]) -> Fields<'a> {
        self.granted(verb, key).intersection(&self.requested)
    }

    fn denied(&self, verb: Verb, consequence: &str) -> Failure {
        let user = &self.principal.name;
        Failure::from(Denial::NotGranted(format!(
            "user `{user}` has the permission `{verb}` only for some fields, \
             {consequence}"
        )))
    }

    /// Checks the map field that a request names. The handler rejects a request that omits the field of a map.
    fn check_field(
        &self,
        verb: Verb,
        key: &[u8],
        field: Option<&v1::Field>,
    ) -> Result<(), Failure> {
        let field = field.filter(|_| self.is_map);
        if !includes(&self.granted(verb, key), field) {
            let consequence = "and not for this field; ask an administrator to add it to the grant";
            return Err(self.denied(verb, consequence).at("field"));
        }
        if !includes(&self.requested, field) {
            let message = "the list does not include the requested field; add it, or omit the list";
            return Err(Failure::invalid(OPTION, message));
        }
        Ok(())
    }

    fn check_put(
        &self,
        key: &[u8],
        field: Option<&v1::Field>,
        value: &[u8],
        replaces: Replaces,
    ) -> Result<(), Failure> {
        if self.is_map {
            return self.check_field(Verb::Put, key, field);
        }
        let granted = self.granted(Verb::Put, key);
        if !granted.is_limited() {
            return Ok(());
        }
        if replaces == Replaces::AnyValue {
            let consequence = "so it cannot replace a register, which would remove the other fields; write on the condition that the \
                               row is absent, or store the fields in a keyspace of type map";
            return Err(self.denied(Verb::Put, consequence));
        }
        let consequence = match object::has_only(value, &granted) {
            Some(true) => return Ok(()),
            Some(false) => {
                "and the value has another member; remove the members that are not granted"
            }
            None => "so the value must be a valid JSON object",
        };
        Err(self.denied(Verb::Put, consequence).at("value"))
    }

    fn check_delete(&self, key: &[u8], field: Option<&v1::Field>) -> Result<(), Failure> {
        if self.is_map {
            return self.check_field(Verb::Delete, key, field);
        }
        if self.granted(Verb::Delete, key).is_limited() {
            let consequence = "so it cannot delete a register, which would remove all fields; ask \
                               an administrator for a grant without `fields`";
            return Err(self.denied(Verb::Delete, consequence));
        }
        Ok(())
    }

    fn check_touch(&self, key: &[u8], field: Option<&v1::Field>) -> Result<(), Failure> {
        if self.is_map {
            return self.check_field(Verb::Put, key, field);
        }
        if self.granted(Verb::Put, key).is_limited() {
            let consequence = "so it cannot touch a register, which would keep all fields; ask an \
                               administrator for a grant without `fields`";
            return Err(self.denied(Verb::Put, consequence));
        }
        Ok(())
    }

    /// Rejects a condition on a value that is partly hidden, with which the caller could test guesses.
    fn check_value_condition(&self, key: &[u8]) -> Result<(), Failure> {
        if self.granted(Verb::Get, key).is_limited() {
            let consequence = "so it cannot use a condition on the value; use the etag instead";
            return Err(self.denied(Verb::Get, consequence));
        }
        Ok(())
    }

    /// Whether a scan under this key or key prefix may pass rows that it must not return.
    pub(in crate::service) fn hides_rows(&self, prefix: &[u8]) -> bool {
        self.is_map && self.returned(Verb::Scan, prefix).is_limited()
    }

    /// Whether a scan returns this row of a map.
    pub(in crate::service) fn shows(&self, row: &Row) -> bool {
        let named = row.parts().zip(row.field());
        named.is_some_and(|(parts, field)| {
            self.returned(Verb::Scan, &parts.partition)
                .includes(&field.name)
        })
    }

    /// Moves the position of a scan out of the hidden fields of a map, to the next visible field or to the end of that map. The position
    /// passes only hidden rows, and the result contains no hidden name or element.
    pub(in crate::service) fn skip_hidden(&self, position: Bytes, order: Order) -> Bytes {
        let Some(parts) = Row::from_bytes(position.clone()).and_then(|it| it.parts()) else {
            return position;
        };
        let (Some(element), Fields::Only(visible)) =
            (&parts.element, self.returned(Verb::Scan, &parts.partition))
        else {
            return position;
        };
        // The storage key of a field is the key of its map, one marker byte and the element.
        let Some(map) = Row::from_bytes(position.slice(..position.len() - element.len() - 1))
        else {
            return position;
        };
        let mut ranges = visible.iter().map(|name| {
            let bound = Bound::Included(name.as_bytes());
            KeyRange::fields(&map, (bound, bound))
        });
        if order.is_descending() {
            match ranges.rfind(|it| *it.start() < position) {
                Some(range) => Ord::min(position, range.end().clone()),
                None => map.as_bytes().clone(),
            }
        } else {
            match ranges.find(|it| position < *it.end()) {
                Some(range) => Ord::max(position, range.start().clone()),
                None => map.elements_end(),
            }
        }
    }

    /// Whether the caller may get a map field at any level.
    fn may_get(&self, key: &[u8], field: Option<&v1::Field>) -> bool {
        self.keyspace.is_some_and(|id| {
            let need = Need::to(Verb::Get).of(id, key);
            includes(&self.principal.fields(self.names, need), field)
        })
    }

    /// Whether the reply to a write must omit its etag and total. The etag of a counter or a set element is a digest of its state, from
    /// which the caller could guess the total.
    pub(in crate::service) fn hides_result(&self, write: &RequestBody) -> bool {
        match write {
            RequestBody::Update(it) => !self.may_get(&it.key, it.field.as_ref()),
            RequestBody::Delete(it) => !self.may_get(&it.key, it.field.as_ref()),
            _ => false,
        }
    }

    /// Projects the rows of a page, all of whose keys start with `prefix`.
    fn project_rows(
        &self,
        prefix: &[u8],
        rows: &mut Vec<v1::ScanRow>,
        header: &mut Option<v1::ReplyHeader>,
    ) {
        let mut reported = Reported::of(&self.returned(Verb::Scan, prefix));
        rows.retain_mut(|row| {
            let fields = self.returned(Verb::Scan, &row.key);
            reported.add(&fields);
            row.withheld = !project_content!(self, scan_row, row, fields);
            includes(&fields, row.field.as_ref())
        });
        reported.write_to(header);
    }

    /// Projects a change. Returns `false` if the change must be omitted.
    fn project_change(&self, change: &mut v1::Change, reported: &mut Reported<'a>) -> bool {
        let fields = self.returned(Verb::Scan, &change.key);
        reported.add(&fields);
        change.withheld = !project_content!(self, change, change, fields);
        includes(&fields, change.field.as_ref())
    }

    /// Projects the current value in the error of a failed condition, or removes a value that cannot be projected.
    pub(in crate::service) fn project_failure(
        &self,
        body: &RequestBody,
        mut failure: Failure,
    ) -> Failure {
        if let RequestBody::Transact(request) = body {
            self.project_failed_items(&request.items, &mut failure);
        }
        let (Some(mut row), RequestBody::CompareAndSet(request)) = (failure.take_current(), body)
        else {
            return failure;
        };
        let fields = self.granted(Verb::Get, &request.key);
        let is_projected = project_content!(self, batch_row, row, fields);
        if is_projected {
            failure.with_current(row)
        } else {
            failure
        }
    }
}

/// Checks a non-empty `RequestOptions.fields`.
fn check_option(
    names: &Names,
    keyspace: Option<KeyspaceId>,
    listed: &[String],
    body: &RequestBody,
) -> Result<(), Failure> {
    // An acknowledgment ignores the option, so that a worker can use the same options as for its pulls.
    let is_read = matches!(
        body,
        RequestBody::Get(_)
            | RequestBody::BatchGet(_)
            | RequestBody::Scan(_)
            | RequestBody::Members(_)
            | RequestBody::QueryIndex(_)
            | RequestBody::Changes(_)
            | RequestBody::Pull(_)
            | RequestBody::Ack(_)
    );
    let reads_items =
        matches!(body, RequestBody::Transact(it) if it.items.iter().any(|item| item.read));
    if !is_read && !reads_items {
        let message = "this option applies only to calls that return rows or changes; omit it";
        return Err(Failure::invalid(OPTION, message));
    }
    if is_read && !keyspace.is_some_and(|id| has_fields(names, id)) {
        let message = "only keyspaces of type register or map have fields; omit this option";
        return Err(Failure::wrong_type(OPTION, message));
    }
    limit_problem(listed).map_or(Ok(()), |why| Err(Failure::invalid(OPTION, why)))
}

impl Projection<'_> {
    /// Rejects a request that would read or write a hidden field.
    pub(in crate::service) fn check_request(&self, body: &RequestBody) -> Result<(), Failure> {
        match body {
            RequestBody::Get(it) => self.check_field(Verb::Get, &it.key, it.field.as_ref()),
            RequestBody::BatchGet(batch) => {
                let mut keys = batch.keys.iter().take(BATCH_KEYS_MAX);
                keys.try_for_each(|it| self.check_field(Verb::Get, &it.key, it.field.as_ref()))
            }
            RequestBody::Members(it) => self.check_field(Verb::Scan, &it.key, it.field.as_ref()),
            RequestBody::Put(it) => {
                self.check_put(&it.key, it.field.as_ref(), &it.value, Replaces::AnyValue)
            }
            RequestBody::Delete(it) => self.check_delete(&it.key, it.field.as_ref()),
            RequestBody::Touch(it) => self.check_touch(&it.key, it.field.as_ref()),
            RequestBody::Update(it) => self.check_field(Verb::Update, &it.key, it.field.as_ref()),
            RequestBody::Clear(it) if !self.is_map => self.check_delete(&it.key, None),
            RequestBody::Clear(it) => {
                for verb in [Verb::Delete, Verb::Scan] {
                    if self.granted(verb, &it.key).is_limited() {
                        let consequence =
                            "so it cannot clear a map; delete the fields individually";
                        return Err(self.denied(verb, consequence));
                    }
                }
                Ok(())
            }
            RequestBody::CompareAndSet(it) => {
                let field = it.field.as_ref();
                self.check_field(Verb::Get, &it.key, field)?;
                if matches!(it.expect, Some(Expect::ExpectValue(_))) {
                    self.check_value_condition(&it.key)?;
                }
                let replaces = Replaces::unless(it.expect == Some(Expect::ExpectAbsent(true)));
                match &it.value {
                    Some(value) => self.check_put(&it.key, field, value, replaces),
                    None => self.check_delete(&it.key, field),
                }
            }
            // An atomic write cannot name a field, so the handler rejects it in a map.
            RequestBody::Atomic(it) => {
                if !it.conditions.is_empty() {
                    self.check_value_condition(&it.key)?;
                }
                for change in &it.changes {
                    match &change.change {
                        Some(Change::Put(value)) => {
                            self.check_put(&it.key, None, value, Replaces::AnyValue)?
                        }
                        Some(Change::Delete(_)) => self.check_delete(&it.key, None)?,
                        _ => {}
                    }
                }
                Ok(())
            }
            // Each item comes here as a single write (`batch_write/permissions.rs`).
            RequestBody::BatchWrite(_) => Ok(()),
            RequestBody::QueryIndex(_) => self.check_index(),
            RequestBody::Transact(it) => self.check_items(&it.items),
            // These calls name no field. An overlap works only in keyspaces of type set, which have no fields.
            RequestBody::Scan(_)
            | RequestBody::Changes(_)
            | RequestBody::Pull(_)
            | RequestBody::Ack(_)
            | RequestBody::Consumers(_)
            | RequestBody::Indexes(_)
            | RequestBody::Overlap(_) => Ok(()),
        }
    }

    /// Removes the hidden fields from the reply to `body`. A pull uses `Projection::project_deliveries` instead.
    pub(in crate::service) fn project_reply(
        &self,
        body: &RequestBody,
        reply: &mut Reply,
    ) -> Result<(), Failure> {
        match (body, reply) {
            (RequestBody::Get(get), Reply::Get(row)) => {
                let fields = self.returned(Verb::Get, &get.key);
                let is_projected = project_content!(self, get_reply, row, fields);
                if !is_projected {
                    return Err(Failure::not_json_object());
                }
                Reported::of(&fields).write_to(&mut row.header);
            }
            (RequestBody::BatchGet(get), Reply::BatchGet(batch)) => {
                let mut reported = Reported::default();
                for (index, (key, row)) in get.keys.iter().zip(&mut batch.rows).enumerate() {
                    let fields = self.returned(Verb::Get, &key.key);
                    let is_projected = project_content!(self, batch_row, row, fields);
                    if !is_projected {
                        let mut failure = Failure::not_json_object();
                        failure.message =
                            format!("keys[{index}] of the request: {}", failure.message);
                        return Err(failure);
                    }
                    reported.add(&fields);
                }
                reported.write_to(&mut batch.header);
            }
            (RequestBody::Transact(request), Reply::Transact(reply)) => {
                self.project_items(&request.items, reply)
            }
            // The scan has already omitted the hidden fields of maps, because they must not affect its count, limit and page token.
            (RequestBody::Scan(scan), Reply::Scan(page)) => {
                let prefix = common_prefix(&scan.key, &scan.key_prefix);
                self.project_rows(prefix, &mut page.rows, &mut page.header);
            }
            (RequestBody::QueryIndex(_), Reply::QueryIndex(page)) => {
                let prefix = self.index.map_or(&[][..], QueriedIndex::keys);
                self.project_rows(prefix, &mut page.rows, &mut page.header);
            }
            (RequestBody::Members(members), Reply::Members(page)) => {
                let fields = self.returned(Verb::Scan, &members.key);
                Reported::of(&fields).write_to(&mut page.header);
            }
            (RequestBody::Changes(stream), Reply::Changes(page)) => {
                let prefix = common_prefix(&stream.key, &stream.key_prefix);
                let mut reported = Reported::of(&self.returned(Verb::Scan, prefix));
                page.changes
                    .retain_mut(|it| self.project_change(it, &mut reported));
                reported.write_to(&mut page.header);
            }
            (RequestBody::Update(_), Reply::Update(written)) => {
                if self.hides_result(body) {
                    (written.total, written.etag) = (None, Bytes::new());
                }
            }
            (RequestBody::Delete(_), Reply::Delete(written)) => {
                if self.hides_result(body) {
                    written.etag = Bytes::new();
                }
            }
            // Each result is already limited (`batch_write/permissions.rs`).
            (RequestBody::BatchWrite(_), Reply::BatchWrite(_)) => {}
            (RequestBody::Put(_), Reply::Put(_))
            | (RequestBody::Touch(_), Reply::Touch(_))
            | (RequestBody::Clear(_), Reply::Clear(_))
            | (RequestBody::CompareAndSet(_), Reply::CompareAndSet(_))
            | (RequestBody::Atomic(_), Reply::Atomic(_))
            | (RequestBody::Ack(_), Reply::Ack(_))
            | (RequestBody::Consumers(_), Reply::Consumers(_))
            | (RequestBody::Indexes(_), Reply::Indexes(_))
            | (RequestBody::Overlap(_), Reply::Overlap(_)) => {}
            _ => {
                return Err(Failure::internal(
                    "internal error: this kind of reply cannot be limited to some fields",
                ));
            }
        }
        Ok(())
    }

    /// Projects the deliveries of a consumer of `key_prefix`. Removes the changes of hidden map fields, and returns their handles.
    pub(in crate::service) fn project_deliveries(
        &self,
        key_prefix: &[u8],
        page: &mut v1::PullReply,
    ) -> Vec<String> {
        let mut reported = Reported::of(&self.returned(Verb::Scan, key_prefix));
        let mut hidden = Vec::new();
        page.deliveries.retain_mut(|delivery| {
            let change = delivery.change.as_mut();
            let is_shown = change.is_none_or(|it| self.project_change(it, &mut reported));
            if !is_shown {
                hidden.push(std::mem::take(&mut delivery.handle));
            }
            is_shown
        });
        reported.write_to(&mut page.header);
        hidden
    }

    /// Rejects a worker that has only some fields but can read its consumer's dead letters in `keyspace`. A dead letter holds the whole
    /// change, so the worker could get the hidden fields by failing the change.
    pub(in crate::service) fn check_dead_letter_access(
        &self,
        consumer: &str,
        key_prefix: &[u8],
        keyspace: &str,
    ) -> Result<(), Failure> {
        if !self.granted(Verb::Scan, key_prefix).is_limited() {
            return Ok(());
        }
        let Some((id, ..)) = self.names.keyspace(keyspace) else {
            return Ok(());
        };
        let can_read = [Verb::Get, Verb::Scan].into_iter().any(|verb| {
            let need = Need::to(verb).of(id, consumer.as_bytes());
            let fields = self.principal.fields(self.names, need);
            fields.includes(DEAD_LETTER_CHANGE)
        });
        if !can_read {
            return Ok(());
        }
        let consequence = format!(
            "but can read the consumer's dead letters in `{keyspace}`, which contain all fields; \
             remove the user's access to those dead letters, or use a consumer without dead letters"
        );
        Err(self.denied(Verb::Scan, &consequence))
    }
}
