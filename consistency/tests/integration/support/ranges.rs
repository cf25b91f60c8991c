//! The script commands that read or delete a range of rows. They also take the options of other requests (`play.rs`).
//!
//! ```text
//! NODE rows KEY                        lists the rows of a partition key
//! NODE members KEY                     lists the elements of a set, or the fields of a map
//! NODE query INDEX VALUE..             lists the rows with these values in the index's `match` fields
//!      fixed=VALUE,..                  the values of the leading `order` fields
//!      gt=V gte=V lt=V lte=V           bounds on the sort key, the element of a set, or the next `order` field
//!      prefix=P                        a prefix of the sort key or the next `order` field
//!      order=descending                reverses the order
//!      limit=N                         the rows of one page, by default 100; a page prints `...` if another one follows
//!      pages=N                         reads up to N pages, and prints one line for each
//!      cursor=NAME                     continues after the last page that was read with this name
//! NODE clear KEY                       deletes the rows of a partition key, in pages of `limit` rows
//! ```

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::index::{Criteria, IndexQuery};
use hansa_consistency::key::{Bounds, KeyRange, NodeId, Order, Row, partition_prefix};
use hansa_consistency::request::clear::Clear;
use hansa_consistency::request::{Command, Refusal, Reply, Request, Scan};

use super::cluster::Cluster;
use super::words::{self, Words};

/// The options of `rows`, `members` and `query`.
pub(super) const OPTIONS: [&str; 10] = [
    "fixed", "gt", "gte", "lt", "lte", "prefix", "order", "limit", "pages", "cursor",
];

/// The command for the page of `rows`, `members` or `query` that starts at the position `from`.
pub(super) fn page(
    cluster: &Cluster,
    words: &Words<'_>,
    plain: &[&str],
    from: Option<Bytes>,
) -> Result<Command, String> {
    let order = match words.named("order") {
        None | Some("ascending") => Order::Ascending,
        Some("descending") => Order::Descending,
        Some(other) => panic!("not an order: {other}"),
    };
    let rest = |range: &KeyRange| from.map_or(range.clone(), |it| range.remainder(order, it));
    let prefix = words.named("prefix").unwrap_or_default().as_bytes();
    if plain[0] == "query" {
        let index = cluster.indexes.get(plain[1]);
        let matched: Vec<Bytes> = plain[2..].iter().copied().map(words::bytes).collect();
        let fixed: Vec<Bytes> = words.list("fixed").map(words::bytes).collect();
        let criteria = Criteria {
            matched: &matched,
            fixed: &fixed,
            prefix,
            bounds: bounds(words),
        };
        let mut selection = index.select(criteria).map_err(|it| it.message)?;
        selection.range = rest(&selection.range);
        let query = IndexQuery::new(index.id, selection, order, limit(words));
        return Ok(Command::QueryIndex(Box::new(query)));
    }
    let field = words.named("field").map(|it| words::field(it, b""));
    let row = words::row(plain[1], field.as_deref()).map_err(|it| it.to_string())?;
    let range = match plain[0] {
        "rows" => KeyRange::sort_keys(&row, prefix, bounds(words)),
        _ => KeyRange::elements(&row, bounds(words)),
    };
    let scan = Scan::new(row.shard().keyspace, &rest(&range), order, limit(words));
    Ok(Command::Scan(scan))
}

fn limit(words: &Words<'_>) -> usize {
    words.number("limit").unwrap_or(100)
}

fn bounds<'a>(words: &Words<'a>) -> Bounds<'a> {
    let value = |name| words.named(name).map(str::as_bytes);
    let bound = |excluded, included| match (value(excluded), value(included)) {
        (Some(value), _) => Bound::Excluded(value),
        (None, Some(value)) => Bound::Included(value),
        (None, None) => Bound::Unbounded,
    };
    (bound("gt", "gte"), bound("lt", "lte"))
}

/// Clears the partition key of `key`, with the options of `template`. Returns the combined reply, and the number of deleted rows.
pub(super) fn clear(
    cluster: &mut Cluster,
    node: NodeId,
    words: &Words<'_>,
    key: Row,
    template: Request,
) -> Result<(Reply, u64), Refusal> {
    let keyspace = cluster.topology.keyspace(key.shard().keyspace);
    let value_type = keyspace.expect("a keyspace").value_type;
    let prefix = Bytes::copy_from_slice(partition_prefix(key.as_bytes()).expect("a key"));
    let mut clear = Clear::new(value_type, key, prefix, template)?
        .with_test_settings(limit(words), cluster.rules);
    while let Some(listing) = clear.listing() {
        for deletion in clear.plan(&call(cluster, node, listing)?) {
            let reply = call(cluster, node, deletion.request.clone())?;
            clear.record(&deletion, Ok(&reply));
        }
    }
    Ok((clear.summary().expect("a listing").clone(), clear.deleted()))
}

fn call(cluster: &mut Cluster, node: NodeId, request: Request) -> Result<Reply, Refusal> {
    let end = request.deadline + Duration::from_secs(1);
    let id = cluster.ask(node, request);
    cluster.run_until_answered(id, end);
    cluster.outcomes.remove(&id).expect("a reply").1
}
