//! Routes a request for a keyspace to the *part* that stores its key. A part is a separate keyspace for the keys with a
//! given prefix.
//!
//! A scan reads the keyspace and then each of its parts. A page never spans two of them, because they may be served in
//! different regions. The page token identifies the part.

use bytes::Bytes;
use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::failure::Failure;
use crate::settings::Names;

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

/// Replaces the keyspace in a request with the part that stores its key. Batch reads and overlaps route each key themselves.
pub(super) fn route(names: &Names, body: &mut RequestBody) -> Result<Option<PartCursor>, Failure> {
    let (keyspace, key) = match body {
        RequestBody::Scan(it) if it.key.is_empty() => return route_scan(names, it),
        RequestBody::Changes(it) if it.key.is_empty() => {
            return route_changes(names, it).map(|()| None);
        }
        RequestBody::BatchGet(_) | RequestBody::Overlap(_) => return Ok(None),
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
        names
            .keyspace_name(part_for(names, named, key)?)
            .clone_into(keyspace);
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

fn route_scan(names: &Names, scan: &mut v1::ScanRequest) -> Result<Option<PartCursor>, Failure> {
    let named = names.keyspace(&scan.keyspace).map(|(id, ..)| id);
    let Some(whole) = named.filter(|id| names.parts(*id).next().is_some()) else {
        return Ok(None);
    };
    let first = names.part_for(whole, &scan.key_prefix);
    let below = names
        .parts(whole)
        .filter(|(part, prefix)| *part != first && prefix.starts_with(&scan.key_prefix));
    let all: Vec<KeyspaceId> = std::iter::once(first)
        .chain(below.map(|(part, _)| part))
        .collect();
    let (at, mut token) = match scan.page_token[..] {
        [] => (0, Bytes::new()),
        [TOKEN_VERSION, at, ..] if usize::from(at) < all.len() => (at, scan.page_token.slice(2..)),
        _ => return Err(Failure::page_token()),
    };
    // The limit covers all parts together, so reduce it to the number of remaining rows that the page token records.
    let mut remaining = None;
    if let Some(range) = scan.range.as_mut().filter(|it| it.limit > 0) {
        if !scan.page_token.is_empty() {
            let left = token.first_chunk().map(|it| u64::from_be_bytes(*it));
            let left = left.filter(|it| *it > 0).ok_or_else(Failure::page_token)?;
            range.limit = range.limit.min(left);
            token = token.slice(size_of::<u64>()..);
        }
        remaining = Some(range.limit);
    }
    names
        .keyspace_name(all[usize::from(at)])
        .clone_into(&mut scan.keyspace);
    scan.page_token = token;
    Ok(Some(PartCursor {
        at,
        all: all.len(),
        remaining,
    }))
}

impl PartCursor {
    /// Converts a page of one part into a page of the whole scan.
    pub(super) fn go_on(self, page: &mut v1::ScanReply) {
        page.read_permille = (u32::from(self.at) * 1000 + page.read_permille) / self.all as u32;
        let next = usize::from(self.at) + usize::from(page.next_page_token.is_empty());
        let returned = page.count.unwrap_or(page.rows.len() as u64);
        let remaining = self.remaining.map(|it| it.saturating_sub(returned));
        if remaining == Some(0) {
            (page.next_page_token, page.read_permille) = (Bytes::new(), 1000);
        } else if next < self.all {
            let mut token = vec![TOKEN_VERSION, next as u8];
            token.extend(remaining.into_iter().flat_map(u64::to_be_bytes));
            token.extend_from_slice(&page.next_page_token);
            page.next_page_token = token.into();
        }
    }
}
