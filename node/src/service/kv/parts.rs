//! Routes a request for a keyspace to the *part* that stores its key. A part is a separate keyspace for the keys with a
//! given prefix.
//!
//! A scan or an index query reads the keyspace and then each of its parts. A page never spans two of them, because they may be served in
//! different regions. The page token identifies the part.

use bytes::Bytes;
use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::QueriedIndex;
use crate::settings::Names;
use crate::wire;

/// The first byte of a page token that spans parts. The part's number and the part's own token follow. If the scan has a limit, the
/// number of remaining rows (u64) is between them. Tokens for a single keyspace begin with 1 or 3.
const TOKEN_VERSION: u8 = 2;

/// The progress of a scan across parts: the current page comes from part number `at`, out of `all`. There are at most 256 parts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartCursor {
    at: u8,
    all: usize,
    /// The number of rows that the scan's limit still allows, if it has a limit.
    remaining: Option<u64>,
    /// Whether the client's request has `start_after`.
    has_start: bool,
}

/// The fields of a scan or an index query that routing changes.
struct Paged<'a> {
    keyspace: &'a mut String,
    range: &'a mut Option<v1::Range>,
    page_token: &'a mut Bytes,
    start_after: &'a mut Option<v1::StartAfter>,
}

/// Returns the keyspace or part that stores a key. A request that names a part directly may use only that part's keys.
pub(in crate::service) fn part_for(
    names: &Names,
    named: KeyspaceId,
    key: &[u8],
) -> Result<KeyspaceId, Failure> {
    let part = names.part_for(named, key);
    match names.keyspace_names(named).and_then(|it| it.part_of) {
        Some(whole) if part != named => {
            let message = format!(
                "the key does not belong to this part; use keyspace `{}`, which routes each key \
                 to its part",
                names.keyspace_name(whole)
            );
            Err(Failure::invalid("key", message))
        }
        _ => Ok(part),
    }
}

/// Returns the routing table for clients. It has an entry for each part, and for each keyspace that only some regions may serve. An entry
/// lists the regions that may serve it, or no regions if all may.
pub(crate) fn homes(names: &Names) -> Vec<v1::Home> {
    let mut homes = Vec::new();
    for (id, it) in names.named_keyspaces() {
        let regions = it
            .encrypted_by
            .or(it.restricted.then_some(id))
            .map(|it| names.holder_names(it));
        let home = |named, prefix: &str| v1::Home {
            keyspace: names.keyspace_name(named).to_owned(),
            prefix: prefix.to_owned().into(),
            regions: regions.clone().unwrap_or_default(),
        };
        homes.extend(regions.is_some().then(|| home(id, "")));
        homes.extend(it.part_of.map(|whole| home(whole, &it.prefix)));
    }
    homes
}

/// Replaces the keyspace in a request with the part that stores its key. Batches and overlaps route each key themselves, and
/// index queries use `Service::route_index_query`.
pub(in crate::service) fn route(
    names: &Names,
    body: &mut RequestBody,
) -> Result<Option<PartCursor>, Failure> {
    let (keyspace, key) = match body {
        RequestBody::Scan(it) if it.key.is_empty() => return route_scan(names, it),
        RequestBody::Changes(it) if it.key.is_empty() => {
            return route_changes(names, it).map(|()| None);
        }
        RequestBody::BatchGet(_)
        | RequestBody::BatchWrite(_)
        | RequestBody::Overlap(_)
        | RequestBody::QueryIndex(_) => {
            return Ok(None);
        }
        // An index belongs to a whole keyspace.
        RequestBody::Indexes(_) => return Ok(None),
        // These requests need no routing, because a consumer follows only the keyspace or part for which it was created.
        RequestBody::Pull(_) | RequestBody::Ack(_) | RequestBody::Consumers(_) => return Ok(None),
        RequestBody::Transact(request) => {
            for (index, item) in request.items.iter_mut().enumerate() {
                route_key(names, &mut item.keyspace, &item.key).map_err(|it| it.in_item(index))?;
            }
            return Ok(None);
        }
        RequestBody::Changes(it) => (&mut it.keyspace, &it.key),
        RequestBody::Get(it) => (&mut it.keyspace, &it.key),
        RequestBody::Put(it) => (&mut it.keyspace, &it.key),
        RequestBody::Delete(it) => (&mut it.keyspace, &it.key),
        RequestBody::Touch(it) => (&mut it.keyspace, &it.key),
        RequestBody::Clear(it) => (&mut it.keyspace, &it.key),
        RequestBody::CompareAndSet(it) => (&mut it.keyspace, &it.key),
        RequestBody::Update(it) => (&mut it.keyspace, &it.key),
        RequestBody::Atomic(it) => (&mut it.keyspace, &it.key),
        RequestBody::Scan(it) => (&mut it.keyspace, &it.key),
        RequestBody::Members(it) => (&mut it.keyspace, &it.key),
    };
    route_key(names, keyspace, key).map(|()| None)
}

fn route_key(names: &Names, keyspace: &mut String, key: &[u8]) -> Result<(), Failure> {
    if let Some((named, ..)) = names.keyspace(keyspace) {
        let part = part_for(names, named, key)?;
        if part != named {
            names.keyspace_name(part).clone_into(keyspace);
        }
    }
    Ok(())
}

/// Routes a change stream to one keyspace or part. Fails if that would omit other parts, unless the request sets `without_parts`.
pub(in crate::service) fn route_changes(
    names: &Names,
    request: &mut v1::ChangesRequest,
) -> Result<(), Failure> {
    let Some((whole, ..)) = names.keyspace(&request.keyspace) else {
        return Ok(());
    };
    let is_whole = names.parts(whole).next().is_some();
    let first = if is_whole {
        names.part_for(whole, &request.key_prefix)
    } else {
        whole
    };
    let below = names.parts(whole);
    let below =
        below.filter(|(part, prefix)| *part != first && prefix.starts_with(&request.key_prefix));
    let below: Vec<&str> = below.map(|(part, _)| names.keyspace_name(part)).collect();
    names.keyspace_name(first).clone_into(&mut request.keyspace);
    if below.is_empty() || request.without_parts {
        return Ok(());
    }
    let message = format!(
        "some of these keys are stored in parts, and each part has its own change stream; follow \
         {} by name, and set `without_parts` to follow the remaining keys",
        below.join(", ")
    );
    Err(Failure::invalid("keyspace", message))
}

/// The keyspaces that store the keys with a prefix, in the order of a scan. Returns `None` if the named keyspace has no parts.
fn parts_under(names: &Names, keyspace: &str, key_prefix: &[u8]) -> Option<Vec<KeyspaceId>> {
    let named = names.keyspace(keyspace).map(|(id, ..)| id);
    let whole = named.filter(|id| names.parts(*id).next().is_some())?;
    let first = names.part_for(whole, key_prefix);
    let below = names
        .parts(whole)
        .filter(|(part, prefix)| *part != first && prefix.starts_with(key_prefix));
    let all = std::iter::once(first).chain(below.map(|(part, _)| part));
    Some(all.collect())
}

fn route_scan(names: &Names, scan: &mut v1::ScanRequest) -> Result<Option<PartCursor>, Failure> {
    let Some(all) = parts_under(names, &scan.keyspace, &scan.key_prefix) else {
        return Ok(None);
    };
    // Check every part now, so that a part with fewer shards does not fail the scan halfway.
    for part in &all {
        wire::target(names, names.keyspace_name(*part))?.slice(scan.slice, scan.slices)?;
    }
    let paged = Paged {
        keyspace: &mut scan.keyspace,
        range: &mut scan.range,
        page_token: &mut scan.page_token,
        start_after: &mut scan.start_after,
    };
    route_page(names, &all, paged).map(Some)
}

impl Service {
    /// Routes an index query, and returns the index of the part that it reads.
    pub(in crate::service) fn route_index_query(
        &self,
        names: &Names,
        query: &mut v1::QueryIndexRequest,
    ) -> Result<(QueriedIndex, Option<PartCursor>), Failure> {
        let (named, mut cursor) = (self.queried_index(names, query)?, None);
        if let Some(key) = named.partition() {
            route_key(names, &mut query.keyspace, key).map_err(|it| it.at("match"))?;
        } else if let Some(all) = parts_under(names, &query.keyspace, named.keys()) {
            let paged = Paged {
                keyspace: &mut query.keyspace,
                range: &mut query.range,
                page_token: &mut query.page_token,
                start_after: &mut query.start_after,
            };
            cursor = Some(route_page(names, &all, paged)?);
        }
        match query.keyspace == names.keyspace_name(named.index.id.keyspace) {
            true => Ok((named, cursor)),
            false => Ok((self.queried_index(names, query)?, cursor)),
        }
    }
}

/// Routes a page to one of the keyspaces in `all`.
fn route_page(names: &Names, all: &[KeyspaceId], paged: Paged<'_>) -> Result<PartCursor, Failure> {
    let has_start = paged.start_after.is_some();
    let (at, mut token) = match paged.page_token[..] {
        [] => {
            // If no part has the key, the handler rejects it.
            let key = paged.start_after.as_ref().map(|it| &it.key);
            let part = key.map(|key| names.part_for(all[0], key));
            let at = all.iter().position(|it| Some(*it) == part);
            (at.unwrap_or(0) as u8, Bytes::new())
        }
        [TOKEN_VERSION, at, ..] if usize::from(at) < all.len() => {
            // The part's own token is empty on its first page, where `start_after` would apply again.
            *paged.start_after = None;
            (at, paged.page_token.slice(2..))
        }
        _ => return Err(Failure::page_token()),
    };
    // The limit covers all parts together, so reduce it to the number of remaining rows that the page token records.
    let mut remaining = None;
    if let Some(range) = paged.range.as_mut().filter(|it| it.limit > 0) {
        if !paged.page_token.is_empty() {
            let left = token.first_chunk().map(|it| u64::from_be_bytes(*it));
            let left = left.filter(|it| *it > 0).ok_or_else(Failure::page_token)?;
            range.limit = range.limit.min(left);
            token = token.slice(size_of::<u64>()..);
        }
        remaining = Some(range.limit);
    }
    names
        .keyspace_name(all[usize::from(at)])
        .clone_into(paged.keyspace);
    *paged.page_token = token;
    Ok(PartCursor {
        at,
        all: all.len(),
        remaining,
        has_start,
    })
}

impl PartCursor {
    /// Converts a page of one part into a page of the whole scan.
    pub(in crate::service) fn continue_scan(self, page: &mut v1::ScanReply) {
        let returned = page.count.unwrap_or(page.rows.len() as u64);
        page.next_page_token = self.next_token(&page.next_page_token, returned);
        page.position_applied |= self.has_start;
        page.read_permille = match page.next_page_token.is_empty() {
            true => 1000,
            false => (u32::from(self.at) * 1000 + page.read_permille) / self.all as u32,
        };
    }

    /// Converts a page of one part into a page of the whole index query.
    pub(in crate::service) fn continue_query(self, page: &mut v1::QueryIndexReply) {
        let returned = page.count.unwrap_or(page.rows.len() as u64);
        page.next_page_token = self.next_token(&page.next_page_token, returned);
    }

    /// The client's token after a page with `returned` rows. `own` is the part's own token.
    fn next_token(self, own: &[u8], returned: u64) -> Bytes {
        let next = usize::from(self.at) + usize::from(own.is_empty());
        let remaining = self.remaining.map(|it| it.saturating_sub(returned));
        if remaining == Some(0) || next >= self.all {
            return Bytes::new();
        }
        let mut token = vec![TOKEN_VERSION, next as u8];
        token.extend(remaining.into_iter().flat_map(u64::to_be_bytes));
        token.extend_from_slice(own);
        token.into()
    }
}
