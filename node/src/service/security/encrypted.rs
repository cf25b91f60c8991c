//! Encryption per data subject, for keyspaces with the setting `encrypted_by`.
//!
//! A *data subject* is a partition key whose values have their own encryption key. *Erasing* the subject destroys that key. A node in a
//! *home region*, which stores the subjects' keys, encrypts the values in requests and decrypts the values in replies. The core, other
//! regions and backups see only ciphertext. A value whose key was destroyed is treated as absent.
//!
//! A keyspace may store the keys with certain prefixes in separate keyspaces, its *parts*. A part can be encrypted even if the rest of
//! the keyspace is not.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_consistency::key::{KeyspaceId, Row, RowParts};
use hansa_consistency::limits::VALUE_BYTES_MAX;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason};
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::SUBJECTS_AT_ONCE;
use crate::service::Service;
use crate::settings::Names;
use crate::subjects::{ADDED_BYTES, SubjectKey, is_encrypted};
use crate::wire;

/// Identifies a subject's row: the keyspace or part, the partition key and the sort key.
pub(crate) type SubjectRow<'a> = (KeyspaceId, &'a [u8], &'a [u8]);

/// The subject of a write, and all values in it with their sort keys. A transaction uses [`RowCipher`] instead. The items of a
/// batch come here as single writes.
fn values(body: &mut RequestBody) -> Option<(&Bytes, Vec<(&Bytes, &mut Bytes)>)> {
    use v1::atomic_change::Change;
    use v1::{atomic_condition, compare_and_set_request};
    match body {
        RequestBody::Put(it) => Some((&it.key, vec![(&it.sort, &mut it.value)])),
        RequestBody::CompareAndSet(it) => {
            let expected = match &mut it.expect {
                Some(compare_and_set_request::Expect::ExpectValue(value)) => Some(value),
                _ => None,
            };
            let both = it.value.iter_mut().chain(expected);
            Some((&it.key, both.map(|value| (&it.sort, value)).collect()))
        }
        RequestBody::Atomic(it) => {
            let written = it.changes.iter_mut().filter_map(|it| match &mut it.change {
                Some(Change::Put(value)) => Some((&it.sort, value)),
                _ => None,
            });
            let expected = it
                .conditions
                .iter_mut()
                .filter_map(|it| match &mut it.expect {
                    Some(atomic_condition::Expect::Value(value)) => Some((&it.sort, value)),
                    _ => None,
                });
            Some((&it.key, written.chain(expected).collect()))
        }
        RequestBody::Get(_)
        | RequestBody::Delete(_)
        | RequestBody::Touch(_)
        | RequestBody::Clear(_)
        | RequestBody::Transact(_)
        | RequestBody::Update(_)
        | RequestBody::Scan(_)
        | RequestBody::QueryIndex(_)
        | RequestBody::Indexes(_)
        | RequestBody::BatchGet(_)
        | RequestBody::BatchWrite(_)
        | RequestBody::Changes(_)
        | RequestBody::Pull(_)
        | RequestBody::Ack(_)
        | RequestBody::Consumers(_)
        | RequestBody::Overlap(_)
        | RequestBody::Members(_) => None,
    }
}

/// Decrypts the content of a row, for any message type that has such content. Evaluates to whether any content remains.
macro_rules! decrypt_row {
    ($service:expr, $message:ident, $row:expr, $name:expr, $deadline:expr) => {{
        use v1::$message::Content;
        $row.content = match $row.content.take() {
            Some(Content::Value(value)) => {
                let mut values = $service.decrypt($name, vec![value], $deadline).await?;
                values.pop().map(Content::Value)
            }
            Some(Content::Siblings(it)) => {
                let values = $service.decrypt($name, it.values, $deadline).await?;
                (!values.is_empty()).then_some(Content::Siblings(v1::Siblings { values }))
            }
            other => other,
        };
        $row.content.is_some()
    }};
}

fn undecryptable() -> Failure {
    Failure::rejected(
        Reason::Damaged,
        "the stored value cannot be decrypted because it was not encrypted for this row; \
         overwrite or delete the row",
    )
}

fn unreachable(cause: Failure) -> Failure {
    match cause.has_reason(Reason::Overloaded) {
        true => cause,
        false => Failure::key_unreachable(format!(
            "the home regions cannot read or create the data subject's encryption key right now \
             ({}); retry later",
            cause.reason
        )),
    }
}

/// Checks that a value stays within the size limit when it is encrypted.
pub(in crate::service) fn check_encryptable(
    field: &'static str,
    value: &[u8],
) -> Result<(), Failure> {
    let (is, most) = (value.len(), VALUE_BYTES_MAX - ADDED_BYTES);
    if is > most {
        let message = format!(
            "the value is {is} bytes long, but at most {most} bytes are allowed in a keyspace that \
             is encrypted by subject"
        );
        return Err(Failure::invalid(field, message));
    }
    Ok(())
}

/// Encrypts and decrypts one row of a transaction. It keeps the keys that it has used, so that decryption cannot fail after the commit.
pub(in crate::service) struct RowCipher {
    /// The keyspace that holds the subject's key.
    keys: KeyspaceId,
    keyspace: String,
    row: RowParts,
    used: Vec<Arc<SubjectKey>>,
}

impl RowCipher {
    /// Returns `None` if the row is not encrypted by subject.
    pub(in crate::service) fn of(names: &Names, row: &Row) -> Option<RowCipher> {
        let id = row.shard().keyspace;
        Some(RowCipher {
            keys: names.keys_of(id)?,
            keyspace: names.keyspace_name(id).to_owned(),
            row: row.parts()?,
            used: Vec::new(),
        })
    }

    /// Decrypts a value, or removes it if its subject was erased.
    pub(in crate::service) async fn decrypt(
        &mut self,
        service: &Service,
        value: &mut Option<Bytes>,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let Some(stored) = value.take() else {
            return Ok(());
        };
        let key = service.key_to_read(
            self.keys,
            &self.row.partition,
            std::slice::from_ref(&stored),
            deadline,
        );
        match key.await?.filter(|it| it.is_of(&stored)) {
            Some(key) => {
                let written = key.decrypt((&self.keyspace, &self.row.sort), &stored);
                *value = Some(written.ok_or_else(undecryptable)?);
                self.used.push(key);
            }
            None => self.used.retain(|it| !it.is_of(&stored)),
        }
        Ok(())
    }

    /// Encrypts a value. A new subject gets a key.
    pub(in crate::service) async fn encrypt(
        &mut self,
        service: &Service,
        value: &mut Option<Bytes>,
        deadline: Duration,
    ) -> Result<(), Failure> {
        if let Some(value) = value {
            let row = service.key_row(self.keys, &self.row.partition)?;
            let key = service
                .key_to_write(&row, deadline)
                .await
                .map_err(unreachable)?;
            *value = key.encrypt((&self.keyspace, &self.row.sort), value);
            self.used.push(key);
        }
        Ok(())
    }

    /// Like [`Self::decrypt`], for a value that this cipher has already decrypted or encrypted.
    pub(in crate::service) fn decrypt_again(&self, value: &mut Option<Bytes>) {
        let (mut keys, place) = (self.used.iter(), (&self.keyspace[..], &self.row.sort[..]));
        *value = value
            .take()
            .and_then(|stored| keys.find_map(|it| it.decrypt(place, &stored)));
    }
}

impl Service {
    /// Whether values of a keyspace, or of one of its parts, are encrypted.
    pub(in crate::service) fn encrypts(&self, id: KeyspaceId) -> bool {
        let names = self.names();
        let mut all = names.parts(id).map(|(part, _)| part).chain([id]);
        all.any(|it| names.keys_of(it).is_some())
    }

    /// Encrypts the values of a request to this keyspace or part. A new subject gets a key.
    pub(in crate::service) async fn encrypt_request(
        &self,
        id: KeyspaceId,
        body: &mut RequestBody,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let written = values(body).filter(|(_, values)| !values.is_empty());
        let Some((keys, (subject, values))) = self.names().keys_of(id).zip(written) else {
            return Ok(());
        };
        values
            .iter()
            .try_for_each(|(_, it)| check_encryptable("value", it))?;
        let key = self
            .key_to_write(&self.key_row(keys, subject)?, deadline)
            .await
            .map_err(unreachable)?;
        for (sort, value) in values {
            *value = key.encrypt((self.names().keyspace_name(id), sort), value);
        }
        Ok(())
    }

    /// Decrypts the values of the reply to a request. A scan has already decrypted its rows, before it applied its limit.
    pub(in crate::service) async fn decrypt_reply(
        &self,
        id: KeyspaceId,
        request: &RequestBody,
        reply: &mut Reply,
        deadline: Duration,
    ) -> Result<(), Failure> {
        match (request, reply) {
            (RequestBody::Get(it), Reply::Get(row)) => {
                row.found = decrypt_row!(self, get_reply, row, (id, &it.key, &it.sort), deadline);
            }
            (RequestBody::BatchGet(request), Reply::BatchGet(batch)) => {
                try_join_all(request.keys.iter().zip(&mut batch.rows).map(
                    |(it, row)| async move {
                        row.found =
                            decrypt_row!(self, batch_row, row, (id, &it.key, &it.sort), deadline);
                        Ok::<_, Failure>(())
                    },
                ))
                .await?;
            }
            (_, Reply::Changes(page)) => {
                let changes = page.changes.iter_mut().collect();
                self.decrypt_changes(id, changes, deadline).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Decrypts scanned rows, and removes the rows of erased subjects.
    pub(in crate::service) async fn decrypt_rows(
        &self,
        id: KeyspaceId,
        rows: &mut Vec<v1::ScanRow>,
        deadline: Duration,
    ) -> Result<(), Failure> {
        for some in rows.chunks_mut(SUBJECTS_AT_ONCE) {
            try_join_all(some.iter_mut().map(|row| async move {
                Ok::<_, Failure>(decrypt_row!(
                    self,
                    scan_row,
                    row,
                    (id, &row.key, &row.sort),
                    deadline
                ))
            }))
            .await?;
        }
        rows.retain(|row| row.content.is_some());
        Ok(())
    }

    pub(in crate::service) async fn decrypt_changes(
        &self,
        id: KeyspaceId,
        mut changes: Vec<&mut v1::Change>,
        deadline: Duration,
    ) -> Result<(), Failure> {
        for some in changes.chunks_mut(SUBJECTS_AT_ONCE) {
            try_join_all(
                some.iter_mut()
                    .map(|it| self.decrypt_change(id, it, deadline)),
            )
            .await?;
        }
        Ok(())
    }

    /// Decrypts a change. If its subject was erased, the change becomes a deletion.
    async fn decrypt_change(
        &self,
        id: KeyspaceId,
        change: &mut v1::Change,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let is_left = match &mut change.content {
            None => true,
            Some(v1::change::Content::Bundle(bundle)) => {
                let mut left = Vec::new();
                for register in std::mem::take(&mut bundle.registers) {
                    let name = (id, &change.key[..], &register.sort[..]);
                    let value = self
                        .decrypt(name, vec![register.value.clone()], deadline)
                        .await?
                        .pop();
                    left.extend(value.map(|value| v1::BundleRegister { value, ..register }));
                }
                bundle.registers = left;
                !bundle.registers.is_empty()
            }
            Some(_) => decrypt_row!(
                self,
                change,
                change,
                (id, &change.key, &change.sort),
                deadline
            ),
        };
        if !is_left {
            change.content = None;
            change.set_kind(v1::ChangeKind::Delete);
        }
        Ok(())
    }

    /// Decrypts the stored values of a row, and omits those that were erased.
    pub(in crate::service) async fn decrypt(
        &self,
        (id, subject, sort): SubjectRow<'_>,
        stored: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<Vec<Bytes>, Failure> {
        let names = self.names();
        let id = names.part_for(id, subject);
        let Some(keys) = names.keys_of(id) else {
            return Ok(stored);
        };
        let Some(key) = self.key_to_read(keys, subject, &stored, deadline).await? else {
            return Ok(Vec::new());
        };
        let place = (names.keyspace_name(id), sort);
        let left = stored.iter().filter(|it| key.is_of(it));
        left.map(|it| key.decrypt(place, it).ok_or_else(undecryptable))
            .collect()
    }

    /// Decrypts a row's values that were stored in the keyspace `source`, and encrypts them again for the same row in the keyspace or
    /// part `id`. Omits the values that were erased.
    pub(in crate::service) async fn reencrypt(
        &self,
        (id, subject, sort): SubjectRow<'_>,
        source: &str,
        stored: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<Vec<Bytes>, Failure> {
        let names = self.names();
        let Some(keys) = names.keys_of(id) else {
            return Ok(stored);
        };
        let Some(key) = self.key_to_read(keys, subject, &stored, deadline).await? else {
            return Ok(Vec::new());
        };
        let mut values = Vec::new();
        for value in stored.iter().filter(|it| key.is_of(it)) {
            let written = key.decrypt((source, sort), value);
            let written = written.ok_or_else(undecryptable)?;
            values.push(key.encrypt((names.keyspace_name(id), sort), &written));
        }
        Ok(values)
    }

    /// Returns the subject's current key, or `None` if the subject was erased. If a stored value names another key ID, that value was
    /// written before an erasure.
    async fn key_to_read(
        &self,
        keys: KeyspaceId,
        subject: &[u8],
        stored: &[Bytes],
        deadline: Duration,
    ) -> Result<Option<Arc<SubjectKey>>, Failure> {
        if !stored.iter().all(|it| is_encrypted(it)) {
            return Err(undecryptable());
        }
        let row = self.key_row(keys, subject)?;
        let key = self.local_key(&row, deadline).await.map_err(unreachable)?;
        if let Some(key) = key.filter(|key| stored.iter().all(|it| key.is_of(it))) {
            return Ok(Some(key));
        }
        // The local key is missing or does not match. A value may be replicated before its key, so only a read from a majority can
        // confirm an erasure.
        self.read_key(&row, Level::Strong, deadline)
            .await
            .map_err(unreachable)
    }

    /// The row in the keyspace `keys` that stores a subject's encryption key.
    pub(in crate::service) fn key_row(
        &self,
        keys: KeyspaceId,
        subject: &[u8],
    ) -> Result<Row, Failure> {
        wire::target(&self.names(), self.names().keyspace_name(keys))?.any_row(subject, b"", None)
    }

    async fn key_to_write(
        &self,
        row: &Row,
        deadline: Duration,
    ) -> Result<Arc<SubjectKey>, Failure> {
        if let Some(key) = self.local_key(row, deadline).await? {
            return Ok(key);
        }
        let fresh = SubjectKey::fresh();
        let create = Command::CompareAndSet(row.clone(), Expect::Absent, Some(fresh.clone()));
        match self
            .execute(plain(create, Level::Strong, 0, deadline))
            .await
        {
            Ok(_) => key_of(&fresh),
            Err(lost) if lost.has_reason(Reason::ConditionFailed) => self
                .read_key(row, Level::Strong, deadline)
                .await?
                .ok_or(lost),
            Err(failure) => Err(failure),
        }
    }

    /// Whether to merge a subject's encryption key from a backup. An existing key is never replaced by a different key: the existing
    /// key is not in any backup, so the values that it encrypts would be lost.
    pub(in crate::service) async fn should_merge_key(
        &self,
        row: &Row,
        theirs: Option<&Bytes>,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        match (self.read_key(row, Level::Strong, deadline).await?, theirs) {
            (Some(ours), Some(theirs)) if !ours.is_in(theirs) => Err(Failure::invalid(
                "page",
                "the page contains the key of a data subject that already has a different key in \
                 this cluster; restore into an empty cluster, then export and import the data",
            )),
            (ours, _) => Ok(ours.is_none()),
        }
    }

    /// Returns a subject's key from the cache or from an eventual read.
    async fn local_key(
        &self,
        row: &Row,
        deadline: Duration,
    ) -> Result<Option<Arc<SubjectKey>>, Failure> {
        match self.security.subject_keys.get(row, self.driver.monotonic()) {
            Some(key) => Ok(Some(key)),
            None => self.read_key(row, Level::Eventual, deadline).await,
        }
    }

    async fn read_key(
        &self,
        row: &Row,
        level: Level,
        deadline: Duration,
    ) -> Result<Option<Arc<SubjectKey>>, Failure> {
        let began = self.driver.monotonic();
        let key = match self
            .execute(plain(Command::Get(row.clone()), level, 0, deadline))
            .await?
            .answer
        {
            Answer::Read {
                found: Found::Value(bytes),
                ..
            } => Some(key_of(&bytes)?),
            _ => None,
        };
        self.security.subject_keys.note(row, key.as_ref(), began);
        Ok(key)
    }
}

fn key_of(row: &[u8]) -> Result<Arc<SubjectKey>, Failure> {
    let key = SubjectKey::of(row).map(Arc::new);
    key.ok_or_else(|| {
        Failure::rejected(
            Reason::Damaged,
            "the data subject's row does not contain a valid encryption key",
        )
    })
}
