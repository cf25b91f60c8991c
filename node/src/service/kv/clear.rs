//! `Kv.Clear`: deletes a whole partition key, set or map. The core's [`Clear`] plans the requests, and this file sends them.

use bytes::Bytes;
use futures_util::future::join_all;
use hansa_consistency::key::{Row, sort_prefix};
use hansa_consistency::request::clear::Clear;
use hansa_consistency::request::{Applied, Command};
use hansa_consistency::session::SessionToken;
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::TransportTimeout;
use crate::failure::Failure;
use crate::service::Service;
use crate::wire::{self, Target};

impl Service {
    pub(crate) async fn clear(
        &self,
        request: v1::ClearRequest,
        within: TransportTimeout,
    ) -> Result<v1::ClearReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let key = target.any_row(&request.key, b"", None)?;
        let prefix = prefix_of(target, &request)?;
        let (now, default) = (self.driver.now(), target.write_level());
        let options = wire::options(&self.names(), now, request.options, default, within)?;
        if options.is_lowered() {
            let message = "the levels bounded and sla apply only to reads; clear at level \
                           eventual, session or strong";
            return Err(Failure::level_not_supported(message));
        }
        let template = options.request(Command::Delete(key.clone()));
        let mut clear = Clear::new(target.policy.value_type, key, prefix.clone(), template)
            .map_err(|refusal| Failure::from_refusal(self.names().cluster(), refusal))?;
        let deadline = options.deadline;
        let token = &request.page_token;
        if !token.is_empty() && !position_of(token, &prefix).is_some_and(|it| clear.resume_at(it)) {
            return Err(Failure::page_token());
        }
        // Start new pages only in the first half of the remaining time, so that the last page can finish before the deadline.
        let pause_at = now.monotonic + deadline.saturating_sub(now.monotonic) / 2;
        while clear.position().is_some() {
            if let Err(cause) = self.clear_page(&mut clear).await {
                return Err(self.clear_failure(&clear, cause));
            }
            if self.driver.monotonic() >= pause_at || self.check_accepts_clients().is_err() {
                break;
            }
        }
        let header = clear.summary();
        Ok(v1::ClearReply {
            header: header.map(|it| self.header_at(wire::reached(it.level, None), it)),
            deleted: clear.deleted(),
            next_page_token: clear
                .position()
                .map_or_else(Bytes::new, |it| token_of(it, &prefix)),
        })
    }

    /// Deletes the next page of rows. Waits for all deletions even if one fails, so that the progress is exact.
    async fn clear_page(&self, clear: &mut Clear) -> Result<(), Failure> {
        let Some(listing) = clear.listing() else {
            return Ok(());
        };
        let listed = self.execute(listing).await?;
        let deletions = clear.plan(&listed);
        drop(listed);
        let mut sent = Vec::with_capacity(deletions.len());
        for deletion in &deletions {
            sent.push(self.execute(deletion.request.clone()));
        }
        let results = join_all(sent).await;
        for (deletion, result) in deletions.iter().zip(&results) {
            clear.record(deletion, result.as_ref().map_err(|it| it.applied));
        }
        results
            .into_iter()
            .find_map(Result::err)
            .map_or(Ok(()), Err)
    }

    /// Adds the progress of a clear to the failure that stopped it.
    fn clear_failure(&self, clear: &Clear, mut cause: Failure) -> Failure {
        if clear.applied() == Applied::No {
            return cause;
        }
        cause.applied = Applied::Maybe;
        cause.message = format!(
            "the clear stopped after it had deleted {} rows, and {} more may have been deleted; \
             repeat the request to delete the remaining rows. It stopped because one step failed: {}",
            clear.deleted(),
            clear.uncertain(),
            cause.message
        );
        if let Some(summary) = clear.summary().filter(|_| cause.session_token.is_empty()) {
            let token = SessionToken::encode(self.names().cluster(), &summary.context);
            cause.session_token = token[..].into();
        }
        cause
    }
}

/// The storage key prefix that selects exactly the requested rows.
fn prefix_of(target: Target, request: &v1::ClearRequest) -> Result<Bytes, Failure> {
    let (key, sort) = (&request.key[..], request.sort.as_deref());
    let storage_key = |row: Row| row.as_bytes().clone();
    let has_collections = matches!(target.policy.value_type, ValueType::Set | ValueType::Map);
    match (sort, &request.field) {
        (None, None) => Ok(sort_prefix(target.id, target.policy.shards, key, b"")),
        (Some(sort), None) if has_collections => target.any_row(key, sort, None).map(storage_key),
        (Some(_), None) => {
            let message = "a sort key selects a set or a map, but this keyspace has neither; omit \
                           the sort key to delete the whole partition key, or delete one row with \
                           delete";
            Err(Failure::wrong_type("sort", message))
        }
        // Select all elements of a set that is a field of a map. The storage key of the empty element is a prefix of the keys of all
        // elements.
        (sort, Some(field)) => target
            .row(key, sort.unwrap_or_default(), Some(&[]), Some(field))
            .map(storage_key)
            .map_err(|it| match it.field {
                "element" => it.at("field"),
                _ => it,
            }),
    }
}

/// Builds a page token: a checksum, followed by the storage key at which to continue. The checksum also covers `prefix`, so the token
/// is valid only for the same range.
fn token_of(position: &[u8], prefix: &[u8]) -> Bytes {
    let checksum = xxh3_64_with_seed(position, xxh3_64(prefix)).to_be_bytes();
    [&checksum[..], position].concat().into()
}

fn position_of(token: &[u8], prefix: &[u8]) -> Option<Bytes> {
    let position = token.get(size_of::<u64>()..)?;
    (token_of(position, prefix)[..] == *token).then(|| Bytes::copy_from_slice(position))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_tokens_round_trip_only_within_their_range() {
        let token = token_of(b"cart/tea", b"cart/");
        assert_eq!(position_of(&token, b"cart/").unwrap(), "cart/tea");
        assert_eq!(position_of(&token, b"cart"), None);
        for length in 0..token.len() {
            assert_eq!(position_of(&token[..length], b"cart/"), None);
        }
    }
}
