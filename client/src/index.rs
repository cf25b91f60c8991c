//! Secondary indexes, which find rows by fields of their values. See `docs/build/indexes.md`.
//!
//! This file creates, lists, verifies and drops indexes. `query.rs` builds their queries.

pub(crate) mod query;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::indexes_request::Action;
use hansa_proto::v1::pipe_request::Body;

use crate::admin::{IndexInfo, IndexVerification};
use crate::call::{Call, Effect};
use crate::client::Client;
use crate::consistency::Consistency;
use crate::error::Error;
use crate::{scope, wire};

/// The most keys of invalid rows in the result of one node.
const SAMPLES_MAX: usize = 10;

/// The type of an indexed field. A row whose field has another type is not indexed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum IndexType {
    /// UTF-8 text, compared byte by byte.
    String,
    /// Any bytes.
    Bytes,
    /// Base64 text with padding, compared by its decoded bytes.
    Base64,
    /// A JSON number or a decimal string with up to 38 significant digits, compared exactly.
    Number,
}

impl IndexType {
    /// All types.
    pub const ALL: &'static [IndexType] = &[
        IndexType::String,
        IndexType::Bytes,
        IndexType::Base64,
        IndexType::Number,
    ];

    /// Returns the lowercase name that definitions use.
    pub fn name(self) -> &'static str {
        match self {
            IndexType::String => "string",
            IndexType::Bytes => "bytes",
            IndexType::Base64 => "base64",
            IndexType::Number => "number",
        }
    }

    fn field(self, source: impl Into<String>) -> v1::IndexField {
        v1::IndexField {
            source: source.into(),
            r#type: self.name().to_owned(),
        }
    }
}

/// The definition of an index. Its fields cannot be changed after the index is created.
///
/// An index needs at least one field. The *source* of a field is a JSON pointer into the value, such
/// as `/status`, or one of the words `value`, `key` and `sort`. A row is indexed only if it has all
/// fields.
#[derive(Clone, PartialEq, Debug, Default)]
#[must_use]
pub struct IndexSpec {
    spec: v1::IndexSpec,
    has_prefix: bool,
}

impl IndexSpec {
    /// Creates a definition without fields.
    pub fn new() -> IndexSpec {
        IndexSpec::default()
    }

    /// Adds a `match` field, which queries compare for equality. An index can have four.
    pub fn match_field(mut self, source: impl Into<String>, of: IndexType) -> IndexSpec {
        self.spec.r#match.push(of.field(source));
        self
    }

    /// Adds an `order` field, by which the results are sorted. An index can have four.
    pub fn order_field(mut self, source: impl Into<String>, of: IndexType) -> IndexSpec {
        self.spec.order.push(of.field(source));
        self
    }

    /// Limits the index to partition keys that start with `prefix`, which must not be empty.
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> IndexSpec {
        self.spec.key_prefix = Bytes::from(prefix.into());
        self.has_prefix = true;
        self
    }

    /// Selects the register field that holds the indexed value. Required in a map keyspace.
    pub fn map_field(mut self, name: impl Into<String>) -> IndexSpec {
        self.spec.map_field = Some(name.into());
        self
    }

    /// Makes a write fail with `NOT_UNIQUE` if another row has the same `match` fields.
    ///
    /// The index needs `match` fields, and a `strong_only` register keyspace without parts or
    /// `encrypted_by`. Uniqueness is guaranteed once the index is ready.
    pub fn unique(mut self) -> IndexSpec {
        self.spec.unique = true;
        self
    }

    /// States the default of a new unique index: a write fails with `INVALID` if its value is not
    /// valid JSON, for example because it contains `NaN`.
    ///
    /// The index must be [unique](IndexSpec::unique), and have a field with a JSON pointer. To add
    /// this check to an existing index that lacks it, create the index again.
    pub fn require_json(mut self) -> IndexSpec {
        self.spec.require_json = true;
        self
    }

    /// States the default of a new unique index: a write fails with `INVALID` if a field of the
    /// index has another type or exceeds its size limit, for example a JSON number in a string
    /// field. A field may still be absent or `null`.
    ///
    /// The index must be [unique](IndexSpec::unique). To add this check to an existing index that
    /// lacks it, create the index again.
    pub fn require_types(mut self) -> IndexSpec {
        self.spec.require_types = true;
        self
    }

    /// Confirms that `order` fields from values, and hashes of unique values, may be stored
    /// unencrypted. A cluster with encryption at rest requires this for such an index.
    pub fn order_unencrypted(mut self) -> IndexSpec {
        self.spec.order_unencrypted = true;
        self
    }
}

/// Converts the definition in an [`IndexInfo`], for example to create the index in another cluster.
impl From<v1::IndexSpec> for IndexSpec {
    fn from(spec: v1::IndexSpec) -> IndexSpec {
        let has_prefix = !spec.key_prefix.is_empty();
        IndexSpec { spec, has_prefix }
    }
}

/// Managing indexes. All of these methods are safe to cancel and to repeat.
impl Client {
    /// Creates an index. Returns false if it already exists with the same definition, which can
    /// also be the result of this call's own earlier attempt.
    ///
    /// The name can have up to 64 letters, digits, `-`, `_` and `.`. The nodes index the existing
    /// rows in the background. Until [`list_indexes`](Client::list_indexes) reports the index as
    /// ready, a query can fail with `INDEX_BUILDING`.
    ///
    /// A [unique](IndexSpec::unique) index does not become ready if existing rows are
    /// [duplicates](crate::IndexQuery::duplicates). Change or delete those rows, and create the
    /// index again. That call repeats the check and returns true.
    ///
    /// # Errors
    ///
    /// Fails with `INDEX_EXISTS` if the index exists with a different definition. The call needs a
    /// majority of the regions.
    pub async fn create_index(
        &self,
        keyspace: &str,
        name: &str,
        spec: &IndexSpec,
    ) -> Result<bool, Error> {
        let name_call = |error: Error| error.in_call("create_index", keyspace);
        if spec.has_prefix {
            scope::check_prefix("key_prefix", &spec.spec.key_prefix).map_err(name_call)?;
        }
        let action = Action::Create(spec.spec.clone());
        let reply = self
            .change_index("create_index", keyspace, name, action)
            .await?;
        Ok(reply.changed)
    }

    /// Drops an index. Returns false if it does not exist. The rows are kept.
    ///
    /// # Errors
    ///
    /// Fails if no majority of the regions is reachable.
    pub async fn drop_index(&self, keyspace: &str, name: &str) -> Result<bool, Error> {
        let reply = self.change_index("drop_index", keyspace, name, Action::Drop(true));
        Ok(reply.await?.changed)
    }

    /// Lists the indexes of a keyspace, with their progress on each node.
    ///
    /// # Errors
    ///
    /// Fails like any other read, and with `INVALID` if `keyspace` is empty.
    pub async fn list_indexes(&self, keyspace: &str) -> Result<Vec<IndexInfo>, Error> {
        let advice = "name a keyspace, or call `list_all_indexes`";
        let checked = scope::require("keyspace", keyspace.as_bytes(), advice);
        let call = self.index_listing("list_indexes", keyspace);
        Ok(call.checked(checked).await?.indexes)
    }

    /// Like [`list_indexes`](Client::list_indexes), for all keyspaces.
    ///
    /// # Errors
    ///
    /// Fails like any other read.
    pub async fn list_all_indexes(&self) -> Result<Vec<IndexInfo>, Error> {
        Ok(self.index_listing("list_all_indexes", "").await?.indexes)
    }

    fn index_listing(&self, method: &'static str, keyspace: &str) -> Call<v1::IndexesReply> {
        let body = Body::Indexes(request(keyspace, "", None));
        Call::new(self, method, Effect::Read, body, wire::indexes::reply)
    }

    /// Compares the entries of an index with the rows on every node, and returns one result per node.
    ///
    /// The index is correct if no result has `missing` entries, `duplicates` or an `error`. One of
    /// the nodes counts the `duplicates` and the rows with `invalid_json` or a `wrong_type` for all
    /// nodes. If a ready unique index has duplicates, its check starts again.
    ///
    /// The comparison reads all indexed rows. It takes many requests, each with its own deadline.
    ///
    /// # Errors
    ///
    /// Fails with `UNKNOWN_INDEX` if the index does not exist. A node that cannot be checked does
    /// not fail the call, but has an `error` in its result.
    pub async fn verify_index(
        &self,
        keyspace: &str,
        name: &str,
    ) -> Result<Vec<IndexVerification>, Error> {
        self.verify_pages(keyspace, name, false).await
    }

    /// Like [`verify_index`](Client::verify_index), but only counts the rows with `invalid_json` or a
    /// `wrong_type`.
    #[doc(hidden)]
    pub async fn find_invalid_json(
        &self,
        keyspace: &str,
        name: &str,
    ) -> Result<Vec<IndexVerification>, Error> {
        self.verify_pages(keyspace, name, true).await
    }

    async fn verify_pages(
        &self,
        keyspace: &str,
        name: &str,
        json_only: bool,
    ) -> Result<Vec<IndexVerification>, Error> {
        let body = Body::Indexes(v1::IndexesRequest {
            json_only,
            ..request(keyspace, name, Some(Action::Verify(true)))
        });
        let mut call = Call::new(
            self,
            "verify_index",
            Effect::Read,
            body,
            wire::indexes::reply,
        );
        let mut nodes = Vec::new();
        loop {
            let reply = call.clone().await?;
            if let Some(page) = reply.verification {
                add_page(&mut nodes, page);
            }
            if reply.next_page_token.is_empty() {
                return Ok(nodes);
            }
            wire::set_page_token(&mut call.body, reply.next_page_token);
        }
    }

    async fn change_index(
        &self,
        method: &'static str,
        keyspace: &str,
        name: &str,
        action: Action,
    ) -> Result<v1::IndexesReply, Error> {
        let body = Body::Indexes(request(keyspace, name, Some(action)));
        let call = Call::new(self, method, Effect::Write, body, wire::indexes::reply);
        let reply = call.level(Consistency::Strong).await;
        // The request ID is not sent, so the error must not offer it for a retry.
        reply.map_err(|error| error.of_write(None))
    }
}

fn request(keyspace: &str, name: &str, action: Option<Action>) -> v1::IndexesRequest {
    v1::IndexesRequest {
        keyspace: keyspace.to_owned(),
        name: name.to_owned(),
        action,
        ..v1::IndexesRequest::default()
    }
}

/// Adds one page of a verification to the result of its node.
fn add_page(nodes: &mut Vec<IndexVerification>, page: IndexVerification) {
    let Some(sum) = nodes.iter_mut().find(|it| it.node == page.node) else {
        nodes.push(page);
        return;
    };
    sum.rows += page.rows;
    sum.missing += page.missing;
    sum.entries += page.entries;
    sum.stale += page.stale;
    sum.duplicates += page.duplicates;
    sum.invalid_json += page.invalid_json;
    sum.wrong_type += page.wrong_type;
    for (samples, more) in [
        (&mut sum.invalid_json_keys, page.invalid_json_keys),
        (&mut sum.invalid_json_sorts, page.invalid_json_sorts),
        (&mut sum.wrong_type_keys, page.wrong_type_keys),
        (&mut sum.wrong_type_sorts, page.wrong_type_sorts),
    ] {
        samples.extend(more);
        samples.truncate(SAMPLES_MAX);
    }
    if sum.error.is_empty() {
        sum.error = page.error;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_adds_the_pages_of_each_node_and_keeps_a_late_error() {
        let page = |node: &str, count: u64, error: &str| IndexVerification {
            node: node.to_owned(),
            rows: 4 * count,
            missing: 3 * count,
            entries: 2 * count,
            stale: count,
            duplicates: 5 * count,
            invalid_json: 6 * count,
            invalid_json_keys: vec![Bytes::from_static(b"key"); count as usize],
            invalid_json_sorts: vec![Bytes::new(); count as usize],
            wrong_type: 7 * count,
            wrong_type_keys: vec![Bytes::from_static(b"other"); count as usize],
            wrong_type_sorts: vec![Bytes::new(); count as usize],
            error: error.to_owned(),
            ..IndexVerification::default()
        };
        let mut nodes = Vec::new();
        for it in [
            page("a", 1, ""),
            page("a", 2, "UNREACHABLE"),
            page("b", 5, ""),
        ] {
            add_page(&mut nodes, it);
        }
        assert_eq!(nodes, [page("a", 3, "UNREACHABLE"), page("b", 5, "")]);
    }
}
