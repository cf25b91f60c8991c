//! Dead letters: changes that have used up their delivery attempts, stored as rows of a keyspace that the user chooses.
//!
//! The partition key is the consumer's name, the sort key is `SLICE/CLOCK/HASH`, and the value is a `DeadLetter` as JSON. `SLICE` is the
//! number of the consumer's slice (a subset of the shards), `CLOCK` is the change's timestamp, and `HASH` identifies its row and version.
//! Values that are encrypted per data subject stay encrypted, so destroying the subject's key also makes its dead letters unreadable.

use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::future::join_all;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::limits::VALUE_BYTES_MAX;
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use prost::Message as _;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use super::member::HeldSlice;
use super::state::DeadLetterWrite;
use crate::failure::Failure;
use crate::json::Messages;
use crate::limits::{CONSUMER_SAVED_EVERY, DEAD_LETTERS_AT_ONCE, DEAD_LETTERS_LIVE};
use crate::service::Service;

const MESSAGE: &str = "DeadLetter";

static MESSAGES: LazyLock<Result<Messages, String>> =
    LazyLock::new(|| Messages::new().map_err(|it| it.to_string()));

impl Service {
    /// Checks that the keyspace `name` can store the dead letters of `source`.
    pub(super) fn check_dead_letters(&self, source: KeyspaceId, name: &str) -> Result<(), Failure> {
        const FIELD: &str = "create.dead_letters";
        if name.is_empty() {
            return Ok(());
        }
        let (names, target) = (self.names(), self.target(name).map_err(|it| it.at(FIELD))?);
        let is_restricted = |id| names.keyspace_names(id).is_some_and(|it| it.restricted);
        let (home, holders) = (names.holders(source), names.holders(target.id));
        let stays_home = is_restricted(target.id) && holders.iter().all(|it| home.contains(it));
        let why = if names.whole_of(target.id) == names.whole_of(source) {
            "dead letters cannot be stored in the keyspace that the consumer follows; choose \
             another keyspace"
        } else if target.policy.value_type != ValueType::Register || names.holds_keys(target.id) {
            "dead letters must be stored in a keyspace of registers; choose a keyspace of type \
             register"
        } else if self.encrypts(target.id) || names.parts(names.whole_of(target.id)).count() > 0 {
            "dead letters cannot be stored in a keyspace that has parts or is encrypted by \
             subject; choose another keyspace"
        } else if is_restricted(source) && !stays_home {
            "dead letters would copy rows of a restricted keyspace out of its regions; choose a \
             dead-letter keyspace that is restricted to those regions"
        } else {
            return Ok(());
        };
        Err(Failure::invalid(FIELD, why))
    }

    /// Writes and deletes dead letters until the future is dropped. A change counts as done only when the strong write of its dead
    /// letter has succeeded.
    pub(super) async fn write_dead_letters(&self, held: HeldSlice<'_>) {
        loop {
            let letter_writes = held.until(|_, window| {
                let letter_writes: Vec<DeadLetterWrite> =
                    window.letter_writes().take(DEAD_LETTERS_AT_ONCE).collect();
                Some(letter_writes).filter(|it| !it.is_empty())
            });
            let letter_writes = letter_writes.await;
            let outcomes = join_all(
                letter_writes
                    .iter()
                    .map(|it| self.apply_dead_letter_write(held, it)),
            )
            .await;
            let failure = outcomes.iter().find_map(|it| it.as_ref().err());
            held.change(|window| {
                let done = letter_writes
                    .iter()
                    .zip(&outcomes)
                    .filter(|it| it.1.is_ok());
                done.for_each(|(letter_write, _)| window.finish(letter_write));
                window.read.trouble = failure.map(trouble).unwrap_or_default();
            });
            held.member.send_modify(|it| it.is_busy = true);
            if failure.is_some() {
                sleep(CONSUMER_SAVED_EVERY).await;
            }
        }
    }

    async fn apply_dead_letter_write(
        &self,
        held: HeldSlice<'_>,
        letter_write: &DeadLetterWrite,
    ) -> Result<(), Failure> {
        let (keyspace, key) = (held.spec.dead_letters.clone(), held.name.to_owned().into());
        // Check the dead-letter keyspace again, because the topology may have changed since the consumer was created.
        self.check_dead_letters(self.target(&held.spec.keyspace)?.id, &keyspace)?;
        let options = Some(v1::RequestOptions {
            level: v1::Level::Strong.into(),
            ..v1::RequestOptions::default()
        });
        let Some(letter) = &letter_write.letter else {
            let request = v1::DeleteRequest {
                keyspace,
                key,
                sort: letter_write.sort.clone().unwrap_or_default(),
                options,
                ..v1::DeleteRequest::default()
            };
            return self.delete(request, None).await.map(drop);
        };
        let request = v1::PutRequest {
            keyspace,
            key,
            sort: (letter_write.sort.clone()).unwrap_or_else(|| sort_key(held.slice, letter)),
            value: encode(letter).map_err(Failure::internal)?,
            options,
            ttl_ms: DEAD_LETTERS_LIVE.as_millis() as u64,
            ..v1::PutRequest::default()
        };
        self.put(request, None).await.map(drop)
    }

    /// Redelivers the dead letters whenever a retry is requested, until the future is dropped.
    pub(super) async fn retry_dead_letters(&self, held: HeldSlice<'_>) {
        loop {
            let retries = held.until(|state, window| {
                (state.retries > window.read.retried && !window.has_letters())
                    .then_some(state.retries)
            });
            let retries = retries.await;
            match self.read_dead_letters(held).await {
                Ok(()) => {
                    held.until(|_, it| (!it.has_letters()).then_some(())).await;
                    held.change(|it| it.read.retried = retries);
                }
                Err(failure) => {
                    held.change(|it| it.read.trouble = trouble(&failure));
                    sleep(CONSUMER_SAVED_EVERY).await;
                }
            }
        }
    }

    async fn read_dead_letters(&self, held: HeldSlice<'_>) -> Result<(), Failure> {
        let mut request = v1::ScanRequest {
            keyspace: held.spec.dead_letters.clone(),
            key: held.name.to_owned().into(),
            sort_prefix: format!("{:02}/", held.slice).into(),
            ..v1::ScanRequest::default()
        };
        loop {
            held.until(|_, it| it.has_room().then_some(())).await;
            let page = self.scan_stored(request.clone(), None).await?;
            held.change(|window| {
                window.read.trouble.clear();
                for row in page.rows {
                    match decode(row.content) {
                        // An earlier consumer with this name has left the letter, and this consumer's workers may not be allowed to read it.
                        Some(change) if !change.key.starts_with(&held.spec.key_prefix) => {}
                        Some(change) => window.add_letter(row.sort, change),
                        None => {
                            "a dead letter was not retried because it is truncated or cannot be \
                             decoded"
                                .clone_into(&mut window.read.trouble)
                        }
                    }
                }
            });
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok(());
            }
        }
    }
}

fn trouble(failure: &Failure) -> String {
    format!(
        "cannot access the dead letters: {}: {}",
        failure.reason, failure.message
    )
}

/// The sort key of a dead letter. A change that becomes a dead letter twice, for example after a failover, gets the same sort key both
/// times.
fn sort_key(slice: u32, letter: &v1::DeadLetter) -> Bytes {
    let change = letter.change.clone().unwrap_or_default();
    let name = v1::Change {
        key: change.key,
        sort: change.sort,
        element: change.element,
        field: change.field,
        etag: change.etag,
        ..v1::Change::default()
    };
    let hash = xxh3_64(&name.encode_to_vec());
    format!("{slice:02}/{:016x}/{hash:016x}", change.hlc).into()
}

fn encode(letter: &v1::DeadLetter) -> Result<Bytes, String> {
    let text = to_json(letter)?;
    if text.len() <= VALUE_BYTES_MAX {
        return Ok(text.into());
    }
    let mut cut = letter.clone();
    (cut.change.get_or_insert_default().content, cut.is_cut) = (None, true);
    Ok(to_json(&cut)?.into())
}

fn to_json(letter: &v1::DeadLetter) -> Result<String, String> {
    let mut written = MESSAGES.as_ref()?.write(MESSAGE, letter)?;
    // The stored form omits `withheld`, which is never set, and an empty `transaction_id`.
    if let Some(change) = written.get_mut("change").and_then(|it| it.as_object_mut()) {
        change.remove("withheld");
        change.retain(|name, value| name != "transaction_id" || value != "");
    }
    Ok(written.to_string())
}

/// Decodes the change in a dead letter. The change is marked as not being the row's current version, because workers may already have
/// processed later changes of that row.
fn decode(content: Option<v1::scan_row::Content>) -> Option<v1::Change> {
    let Some(v1::scan_row::Content::Value(text)) = content else {
        return None;
    };
    let value = serde_json::from_slice(&text).ok()?;
    let letter: v1::DeadLetter = MESSAGES.as_ref().ok()?.read(MESSAGE, value).ok()?;
    let change = letter.change.filter(|_| !letter.is_cut)?;
    Some(v1::Change {
        current: false,
        ..change
    })
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::change::Content;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Returns text or binary data, which have different forms in JSON.
    fn random_bytes(random: &mut StdRng) -> Bytes {
        let (length, max) = match random.random::<bool>() {
            true => (random.random_range(0..8_u8), 0x7f),
            false => (8, u8::MAX),
        };
        (0..length).map(|_| random.random::<u8>() & max).collect()
    }

    fn random_change(random: &mut StdRng) -> v1::Change {
        let content = match random.random_range(0..4_u8) {
            0 => None,
            1 => Some(Content::Value(random_bytes(random))),
            2 => Some(Content::Total(random.random())),
            _ => Some(Content::Siblings(v1::Siblings {
                values: vec![random_bytes(random), random_bytes(random)],
            })),
        };
        let of = Some(v1::field::Of::Set(random_bytes(random)));
        v1::Change {
            kind: v1::ChangeKind::Put.into(),
            key: random_bytes(random),
            sort: random_bytes(random),
            element: random.random::<bool>().then(|| random_bytes(random)),
            field: random.random::<bool>().then_some(v1::Field { of }),
            content,
            etag: random_bytes(random),
            // `decode` always clears this flag, so it must be `false` for the round trip to match.
            current: false,
            expires_at_ms: random.random(),
            hlc: random.random(),
            region: random.random::<u32>().to_string(),
            withheld: false,
            transaction_id: "7".repeat(random.random_range(0..2_u8).into()),
        }
    }

    #[test]
    fn dead_letter_of_a_plain_write_has_no_field_that_older_nodes_reject() {
        let letter = v1::DeadLetter {
            change: Some(v1::Change::default()),
            ..v1::DeadLetter::default()
        };
        let text = to_json(&letter).unwrap();
        assert!(
            !text.contains("transaction") && !text.contains("withheld"),
            "{text}"
        );
    }

    #[test]
    fn random_dead_letters_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..128 {
            let letter = v1::DeadLetter {
                change: Some(random_change(&mut random)),
                ..v1::DeadLetter::default()
            };
            let row = v1::scan_row::Content::Value(encode(&letter).unwrap());
            assert_eq!(decode(Some(row)), letter.change);
        }
    }
}
