//! Keeps the client from sending a request to a region that may not have its rows.
//!
//! A node in such a region would reject the request, but the key and value would already have left the allowed regions.
//! This could happen during failover from the home region. Each node's handshake lists the regions that may serve each
//! restricted keyspace or key prefix.

use bytes::Bytes;
use hansa_proto::v1::pipe_request::Body;
use hansa_proto::v1::range::{Lower, Upper};
use hansa_proto::v1::{Hello, QueryIndexRequest, ScanRequest};

use crate::error::{Applied, Error, ErrorKind};
use crate::wire;

/// Checks that a request may go to the node that sent this handshake.
pub(crate) fn check(hello: &Hello, body: &Body) -> Result<(), Error> {
    let keyspace = wire::keyspace(body);
    let check_key = |key: &[u8]| of_key(hello, keyspace, key);
    match body {
        Body::Get(it) => check_key(&it.key),
        Body::Put(it) => check_key(&it.key),
        Body::Delete(it) => check_key(&it.key),
        Body::Touch(it) => check_key(&it.key),
        Body::Clear(it) => check_key(&it.key),
        Body::CompareAndSet(it) => check_key(&it.key),
        Body::Update(it) => check_key(&it.key),
        Body::Atomic(it) => check_key(&it.key),
        Body::Transact(it) => of_keys(hello, it.items.iter().map(|it| (&it.keyspace[..], &it.key))),
        Body::BatchWrite(it) => of_keys(hello, it.items.iter().map(|it| (keyspace, &it.key))),
        Body::Members(it) => check_key(&it.key),
        Body::BatchGet(batch) => batch.keys.iter().try_for_each(|it| check_key(&it.key)),
        Body::Changes(it) if it.key.is_empty() => check_key(&it.key_prefix),
        Body::Changes(it) => check_key(&it.key),
        Body::Pull(_) | Body::Ack(_) => check_key(b""),
        Body::Consumers(_) | Body::Indexes(_) => Ok(()),
        Body::Overlap(it) => check_key(&it.key).and(check_key(&it.other_key)),
        Body::Scan(it) => of_scan(hello, it),
        Body::QueryIndex(it) => of_index_query(hello, it),
    }
}

fn of_scan(hello: &Hello, scan: &ScanRequest) -> Result<(), Error> {
    let check_key = |key: &[u8]| of_key(hello, &scan.keyspace, key);
    let prefix = &scan.key_prefix;
    let start = scan.start_after.as_ref().map(|it| &it.key);
    start.map_or(Ok(()), |it| check_key(it))?;
    if !scan.key.is_empty() {
        return check_key(&scan.key);
    }
    let spans_parts = hello.homes.iter().any(|it| {
        it.keyspace == scan.keyspace && it.prefix != *prefix && it.prefix.starts_with(prefix)
    });
    // The start determines the part of the first page. Only nodes know which part a later page belongs to.
    let is_started = start.is_some_and(|it| it.starts_with(prefix));
    match is_started || (spans_parts && !scan.page_token.is_empty()) {
        true => Ok(()),
        false => check_key(prefix),
    }
}

/// The client does not know which fields of an index are the partition key, so it treats every value of a query as one.
fn of_index_query(hello: &Hello, query: &QueryIndexRequest) -> Result<(), Error> {
    let (keyspace, values) = (&query.keyspace, values_of(query));
    if values.is_empty() {
        // Only nodes know which parts an index covers, so the region of any part may receive the query.
        let mut homes = hello.homes.iter().filter(|it| it.keyspace == *keyspace);
        return match homes.any(|it| it.regions.is_empty() || it.regions.contains(&hello.region)) {
            true => Ok(()),
            false => of_key(hello, keyspace, b""),
        };
    }
    let mut homes = values.iter().map(|it| home_regions(hello, keyspace, it));
    let Some(regions) = homes.find(|it| !it.is_empty() && !it.contains(&hello.region)) else {
        return Ok(());
    };
    let message = format!(
        "a value of this query could be a key of `{keyspace}` that must stay in {}: connect to a node there, and query the \
         parts of other regions by their own names",
        regions.join(", ")
    );
    Err(denied(message, regions.to_vec()))
}

/// The values of a query that are not empty.
fn values_of(query: &QueryIndexRequest) -> Vec<&Bytes> {
    let mut values: Vec<&Bytes> = query.r#match.iter().chain(&query.order).collect();
    values.push(&query.prefix);
    if let Some(range) = &query.range {
        if let Some(Lower::Gte(bound) | Lower::Gt(bound)) = &range.lower {
            values.push(bound);
        }
        if let Some(Upper::Lte(bound) | Upper::Lt(bound)) = &range.upper {
            values.push(bound);
        }
    }
    if let Some(start) = &query.start_after {
        values.push(&start.key);
        values.extend(&start.order);
    }
    values.retain(|it| !it.is_empty());
    values
}

/// The regions that may serve a key. Empty if the key is not restricted.
fn home_regions<'a>(hello: &'a Hello, keyspace: &str, key: &[u8]) -> &'a [String] {
    let fitting = hello
        .homes
        .iter()
        .filter(|it| it.keyspace == keyspace && key.starts_with(&it.prefix));
    fitting
        .max_by_key(|it| it.prefix.len())
        .map_or(&[][..], |it| &it.regions)
}

/// A transaction or a batch write may go only to a region that may serve all of its keys. Each key comes with its keyspace.
fn of_keys<'a>(
    hello: &Hello,
    keys: impl Iterator<Item = (&'a str, &'a Bytes)>,
) -> Result<(), Error> {
    let homes = keys.map(|(keyspace, key)| home_regions(hello, keyspace, key));
    let mut homes = homes.filter(|regions| !regions.is_empty());
    let Some(mut common) = homes.next().map(<[String]>::to_vec) else {
        return Ok(());
    };
    for regions in homes {
        common.retain(|region| regions.contains(region));
    }
    if common.contains(&hello.region) {
        return Ok(());
    }
    let message = match common.is_empty() {
        true => {
            "no region may serve all of these keys: use keys with the same home regions".to_owned()
        }
        false => format!(
            "these keys are served only in {}: connect to a node there",
            common.join(", ")
        ),
    };
    Err(denied(message, common))
}

fn of_key(hello: &Hello, keyspace: &str, key: &[u8]) -> Result<(), Error> {
    let regions = home_regions(hello, keyspace, key);
    if regions.is_empty() || regions.contains(&hello.region) {
        return Ok(());
    }
    let message = format!(
        "these keys of `{keyspace}` are served only in {}: connect to a node there",
        regions.join(", ")
    );
    Err(denied(message, regions.to_vec()))
}

fn denied(message: String, regions: Vec<String>) -> Error {
    Error::new(ErrorKind::Denied, Applied::No, "RESIDENCY", message).with_regions(regions)
}
