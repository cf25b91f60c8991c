//! Breaks a request for data down into *needs*: the permissions that it requires on specific rows. A request that
//! exceeds the caller's grants is rejected as a whole, and never answered in part. The exception is a batch write,
//! which needs only one permitted item here, because `kv/batch_write/permissions.rs` checks each item.

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::transaction::TRANSACTION_ITEMS_MAX;
use hansa_proto::batch::ITEMS_MAX;
use hansa_proto::v1;
use hansa_proto::v1::atomic_change::Change;
use hansa_proto::v1::consumers_request::Action;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::access::GrantLevel;
use crate::access::grant::{Need, Verb};
use crate::failure::Failure;
use crate::limits::{BATCH_KEYS_MAX, WISHES_MAX};
use crate::mutant::{DiskMutant, DiskRules};
use crate::settings::Names;

/// Calls `each` for every need of a request, and at least once. `wishes` are the request's
/// ranked consistency preferences. Keys after the first `BATCH_KEYS_MAX` and preferences after the first `WISHES_MAX` are ignored,
/// because a request with that many is rejected anyway. `unnamed_keys` supplies the keys of a pull, an acknowledgment or an index
/// query, which do not name them.
pub(in crate::service) fn each_need(
    names: &Names,
    id: Option<KeyspaceId>,
    body: &RequestBody,
    level: v1::Level,
    wishes: &[v1::Wish],
    unnamed_keys: impl FnOnce() -> Vec<u8>,
    mut each: impl FnMut(Need<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if let RequestBody::Transact(request) = body
        && !request.items.is_empty()
    {
        return each_item_need(names, &request.items, each);
    }
    let needs = |verb, key: &[u8]| {
        // Managing indexes returns no rows, so it has no level, and works in every region.
        if matches!(body, RequestBody::Indexes(_)) {
            return each(Need::to(verb));
        }
        // Each item of a batch write has its own part and its own level.
        if matches!(body, RequestBody::BatchWrite(_)) {
            let rows = id.map(|id| (names.part_for(id, key), key));
            return each(Need {
                verb,
                rows,
                level: None,
            });
        }
        // A batch get or an overlap can have keys in different parts (keyspaces for a key prefix), so route each key here. All other
        // requests have already been routed to their part.
        let part = |id| {
            if matches!(body, RequestBody::BatchGet(_) | RequestBody::Overlap(_)) {
                names.part_for(id, key)
            } else {
                id
            }
        };
        let rows = id.map(|id| (part(id), key));
        levels(level, wishes).try_for_each(|level| each(Need { verb, rows, level }))
    };
    each_verb(body, unnamed_keys, needs)
}

/// Calls `each` for the needs of a transaction's items, each of which has its own keyspace.
fn each_item_need(
    names: &Names,
    items: &[v1::TransactItem],
    mut each: impl FnMut(Need<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let level = Some(GrantLevel::Strong);
    for (index, item) in items.iter().take(TRANSACTION_ITEMS_MAX).enumerate() {
        let rows = names
            .keyspace(&item.keyspace)
            .map(|it| (it.0, &item.key[..]));
        for verb in item_verbs(item) {
            each(Need { verb, rows, level }).map_err(|it| {
                if it.is_forbidden() {
                    it.in_item(index)
                } else {
                    it
                }
            })?;
        }
    }
    Ok(())
}

/// The permissions that an item of a transaction requires. There is at least one. A condition or an `add` reveals the current value.
pub(in crate::service) fn item_verbs(item: &v1::TransactItem) -> impl Iterator<Item = Verb> {
    use v1::transact_item::Change::{Add, Delete, Put};
    let reads = item.read || item.expect.is_some() || matches!(item.change, None | Some(Add(_)));
    let write = item.change.as_ref().map(|change| match change {
        Put(_) | Add(_) => Verb::Put,
        Delete(_) => Verb::Delete,
    });
    reads.then_some(Verb::Get).into_iter().chain(write)
}

/// The level that a grant must cover. It is `None` if the request has ranked preferences, whose levels are checked separately, or is
/// rejected later.
pub(in crate::service) fn grant_level(level: v1::Level) -> Option<GrantLevel> {
    match level {
        v1::Level::Eventual | v1::Level::Bounded | v1::Level::Stable => Some(GrantLevel::Eventual),
        v1::Level::Session => Some(GrantLevel::Session),
        v1::Level::Strong | v1::Level::Regional => Some(GrantLevel::Strong),
        v1::Level::Sla | v1::Level::Unspecified => None,
    }
}

/// The levels at which a request needs its permissions. There is at least one item.
pub(in crate::service) fn levels(
    level: v1::Level,
    wishes: &[v1::Wish],
) -> impl Iterator<Item = Option<GrantLevel>> {
    let all = [
        GrantLevel::Eventual,
        GrantLevel::Session,
        GrantLevel::Strong,
    ];
    let wished = all.into_iter().filter(move |level| {
        wishes
            .iter()
            .take(WISHES_MAX)
            .any(|it| grant_level(it.level()).unwrap_or(GrantLevel::Eventual) == *level)
    });
    std::iter::once(grant_level(level)).chain(wished.map(Some))
}

/// Calls `needs` with each permission that a request requires, and the partition key or key prefix that it applies to.
fn each_verb<E>(
    body: &RequestBody,
    unnamed_keys: impl FnOnce() -> Vec<u8>,
    mut needs: impl FnMut(Verb, &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    match body {
        RequestBody::Get(it) => needs(Verb::Get, &it.key),
        RequestBody::Put(it) => needs(Verb::Put, &it.key),
        RequestBody::Touch(it) => needs(Verb::Put, &it.key),
        RequestBody::Delete(it) => needs(Verb::Delete, &it.key),
        // A clear also needs `scan`, because its reply reveals the number of rows, and its page token contains a row's key.
        RequestBody::Clear(it) => {
            needs(Verb::Delete, &it.key)?;
            needs(Verb::Scan, &it.key)
        }
        RequestBody::Update(it) => needs(Verb::Update, &it.key),
        RequestBody::Members(it) => needs(Verb::Scan, &it.key),
        RequestBody::Scan(it) if it.key.is_empty() => needs(Verb::Scan, &it.key_prefix),
        RequestBody::Scan(it) => needs(Verb::Scan, &it.key),
        RequestBody::Changes(it) if it.key.is_empty() => needs(Verb::Scan, &it.key_prefix),
        RequestBody::Changes(it) => needs(Verb::Scan, &it.key),
        RequestBody::Pull(_) | RequestBody::Ack(_) | RequestBody::QueryIndex(_) => {
            needs(Verb::Scan, &unnamed_keys())
        }
        RequestBody::Indexes(it) if it.action.is_none() => needs(Verb::Status, b""),
        RequestBody::Indexes(_) => needs(Verb::Access, b""),
        RequestBody::Consumers(it) => match &it.action {
            None => needs(Verb::Status, b""),
            // The handler also requires `operate` if the consumer does not exist yet.
            Some(Action::Create(spec)) => needs(Verb::Scan, &spec.key_prefix),
            Some(_) => needs(Verb::Operate, b""),
        },
        RequestBody::Overlap(it) => {
            needs(Verb::Overlap, &it.key)?;
            needs(Verb::Overlap, &it.other_key)
        }
        // A compare-and-set also needs `get`, because a failed condition reveals the current value.
        RequestBody::CompareAndSet(it) => {
            needs(Verb::Get, &it.key)?;
            needs(
                if it.value.is_some() {
                    Verb::Put
                } else {
                    Verb::Delete
                },
                &it.key,
            )
        }
        RequestBody::Atomic(it) => {
            if !it.conditions.is_empty() || it.expect_etag.is_some() || it.changes.is_empty() {
                needs(Verb::Get, &it.key)?;
            }
            let done = [Verb::Put, Verb::Delete, Verb::Update].into_iter();
            let mut done = done.filter(|verb| it.changes.iter().any(|it| verb_of(it) == *verb));
            done.try_for_each(|verb| needs(verb, &it.key))
        }
        // Only a transaction without items gets here.
        RequestBody::Transact(_) => needs(Verb::Get, b""),
        RequestBody::BatchWrite(it) if it.items.is_empty() => needs(Verb::Put, b""),
        RequestBody::BatchWrite(it) => {
            let mut check = |item: &v1::BatchWriteItem| needs(verb_of_item(item), &item.key);
            let first = check(&it.items[0]);
            let mut others = it.items.iter().take(ITEMS_MAX).skip(1);
            match first.is_err() && others.any(|item| check(item).is_ok()) {
                true => Ok(()),
                false => first,
            }
        }
        RequestBody::BatchGet(it) if it.keys.is_empty() => needs(Verb::Get, b""),
        RequestBody::BatchGet(it)
            if DiskRules::of_process().broken(DiskMutant::FirstKeyChecked) =>
        {
            needs(Verb::Get, &it.keys[0].key)
        }
        RequestBody::BatchGet(it) => it
            .keys
            .iter()
            .take(BATCH_KEYS_MAX)
            .try_for_each(|it| needs(Verb::Get, &it.key)),
    }
}

fn verb_of_item(item: &v1::BatchWriteItem) -> Verb {
    use v1::batch_write_item::Change::{Add, Delete, Increment, Put, Remove, Turn};
    match item.change {
        Some(Put(_)) | None => Verb::Put,
        Some(Delete(_)) => Verb::Delete,
        Some(Increment(_) | Add(_) | Remove(_) | Turn(_)) => Verb::Update,
    }
}

fn verb_of(change: &v1::AtomicChange) -> Verb {
    match change.change {
        Some(Change::Put(_)) | None => Verb::Put,
        Some(Change::Delete(_)) => Verb::Delete,
        Some(Change::Increment(_) | Change::Add(_) | Change::Remove(_)) => Verb::Update,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_needs_the_permissions_delete_and_scan() {
        let clear = RequestBody::Clear(v1::ClearRequest {
            key: "ada".into(),
            ..v1::ClearRequest::default()
        });
        let mut needs = Vec::new();
        let collect = |verb: Verb, key: &[u8]| {
            needs.push((verb, key.to_vec()));
            Ok::<(), ()>(())
        };
        each_verb(&clear, Vec::new, collect).unwrap();
        let key = b"ada".to_vec();
        assert_eq!(needs, [(Verb::Delete, key.clone()), (Verb::Scan, key)]);
    }

    #[test]
    fn batch_get_checks_each_key_against_the_keyspace_that_stores_it() {
        crate::mutant::holds_unless(DiskMutant::FirstKeyChecked, || {
            let keys = ["fr/1", "de/1"].map(|key| v1::BatchKey {
                key: key.into(),
                ..v1::BatchKey::default()
            });
            let batch = RequestBody::BatchGet(v1::BatchGetRequest {
                keys: keys.into(),
                ..v1::BatchGetRequest::default()
            });
            let refuse = |need: Need<'_>| match need.rows {
                Some((KeyspaceId(1), b"de/1")) => Err(Failure::unknown_keyspace()),
                _ => Ok(()),
            };
            each_need(
                &crate::residency::tests::names(),
                Some(KeyspaceId(0)),
                &batch,
                v1::Level::Eventual,
                &[],
                Vec::new,
                refuse,
            )
            .is_err()
        });
    }
}
