//! Keeps the client from sending a request to a region that may not have its rows.
//!
//! A node in such a region would reject the request, but the key and value would already have left the allowed regions.
//! This could happen during failover from the home region. Each node's handshake lists the regions that may serve each
//! restricted keyspace or key prefix.

use hansa_proto::v1::pipe_request::Body;
use hansa_proto::v1::{Hello, QueryIndexRequest, ScanRequest, TransactItem};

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
        Body::Clear(it) => check_key(&it.key),
        Body::CompareAndSet(it) => check_key(&it.key),
        Body::Update(it) => check_key(&it.key),
        Body::Atomic(it) => check_key(&it.key),
        Body::Transact(it) => of_items(hello, &it.items),
        Body::Members(it) => check_key(&it.key),
        Body::BatchGet(batch) => batch.keys.iter().try_for_each(|it| check_key(&it.key)),
        Body::Changes(it) if it.key.is_empty() => check_key(&it.key_prefix),
        Body::Changes(it) => check_key(&it.key),
        Body::Pull(_) | Body::Ack(_) => check_key(b""),
        Body::Consumers(_) | Body::Indexes(_) => Ok(()),
        Body::Overlap(it) => check_key(&it.key).and(check_key(&it.other_key)),
        Body::Scan(it) if !it.key.is_empty() => check_key(&it.key),
        Body::Scan(ScanRequest {
            start_after: Some(after),
            ..
        })
        | Body::QueryIndex(QueryIndexRequest {
            start_after: Some(after),
            ..
        }) => check_key(&after.key),
        Body::QueryIndex(_) => {
            // Only nodes know which parts an index covers, so the region of any part may receive the query.
            let mut homes = hello.homes.iter();
            match homes.any(|it| it.keyspace == keyspace && it.regions.contains(&hello.region)) {
                true => Ok(()),
                false => check_key(b""),
            }
        }
        Body::Scan(it) => {
            let mut parts = hello
                .homes
                .iter()
                .filter(|home| home.keyspace == keyspace && home.prefix != it.key_prefix);
            // Only nodes know which part a later page belongs to.
            match !it.page_token.is_empty()
                && parts.any(|home| home.prefix.starts_with(&it.key_prefix))
            {
                true => Ok(()),
                false => check_key(&it.key_prefix),
            }
        }
    }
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

/// A transaction may go only to a region that may serve all of its items.
fn of_items(hello: &Hello, items: &[TransactItem]) -> Result<(), Error> {
    let homes = items
        .iter()
        .map(|it| home_regions(hello, &it.keyspace, &it.key));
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
    Err(Error::new(ErrorKind::Denied, Applied::No, "RESIDENCY", message).with_regions(common))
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
    Err(
        Error::new(ErrorKind::Denied, Applied::No, "RESIDENCY", message)
            .with_regions(regions.to_vec()),
    )
}
