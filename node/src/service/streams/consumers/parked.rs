//! Stores, restores and deletes the snapshots of parked changes. A consumer *parks* the changes of failing keys: it copies them aside and
//! keeps retrying them, so that its position can move past them. A *snapshot* is a copy of the parked changes of one *slice* (a subset of
//! the keyspace's shards), and is stored in *chunks*. Its *manifest* describes it, so that any node can find and delete it
//! (`state/parked.rs`).
//!
//! A snapshot's chunks are [internal rows](Row::internal) of the consumer's own keyspace. They therefore stay in that keyspace's
//! regions, also if the keyspace is moved or restricted later. The manifests are rows of [`KeyspaceId::SYSTEM`].
//!
//! A snapshot holds changes in their stored form. Values that are encrypted per data subject stay encrypted, so destroying the subject's
//! key also makes its parked changes unreadable.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::request::{Answer, Command, Found, Level};
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1;
use prost::Message as _;
use tokio::time::sleep;

use super::member::HeldSlice;
use super::state::{Manifest, Parked, Parking, Stored, Usage};
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::{
    CONSUMER_SAVED_EVERY, PARKED_AFTER, PARKED_CHUNK_BYTES, PARKED_SWEPT_EVERY,
    PARKED_WRITTEN_WITHIN,
};
use crate::service::Service;

/// The partition key of all manifests. The sort key is the snapshot's ID.
const MANIFESTS: &[u8] = b"parked";

impl Service {
    /// Restores the slice's parked changes, and then parks failing changes until the future is dropped.
    pub(super) async fn park_failing_changes(&self, held: HeldSlice<'_>) {
        self.restore_parked(held).await;
        loop {
            let obstacle = held.until(|_, it| it.obstacle()).await;
            sleep(PARKED_AFTER).await;
            let remains = held.until(|_, it| Some(it.obstacle() == Some(obstacle)));
            let trouble = if !remains.await {
                String::new()
            } else {
                let failure = self.park(held).await.err();
                failure.map_or_else(String::new, |it| trouble("park failing changes", &it))
            };
            held.change(|it| it.parking_trouble = trouble);
        }
    }

    async fn park(&self, held: HeldSlice<'_>) -> Result<(), Failure> {
        let begun =
            held.until(|state, it| Some((it.begin_parking(), state.run, state.seen.clone())));
        let (mut parking, run, seen) = begun.await;
        let written = self.write_snapshot(held, &mut parking, run, &seen).await;
        held.change(|it| it.finish_parking(parking, written.as_ref().ok().cloned()));
        held.member.send_modify(|it| it.is_busy = true);
        // Limits a slice to writing one chunk per second on average.
        sleep(CONSUMER_SAVED_EVERY * written?.chunks.saturating_sub(1)).await;
        Ok(())
    }

    /// Writes a snapshot of the changes. It is encoded as a `PullReply`, with a session token that covers the changes.
    async fn write_snapshot(
        &self,
        held: HeldSlice<'_>,
        parking: &mut Parking,
        run: u64,
        seen: &Context,
    ) -> Result<Parked, Failure> {
        let (names, deadline) = (self.names(), self.after(PARKED_WRITTEN_WITHIN));
        let target = self.target(&held.spec.keyspace)?;
        let delivery = |change| v1::Delivery {
            change: Some(change),
            ..v1::Delivery::default()
        };
        let snapshot = v1::PullReply {
            header: Some(v1::ReplyHeader {
                session_token: SessionToken::encode(names.cluster(), seen),
                ..v1::ReplyHeader::default()
            }),
            deliveries: parking.changes.drain(..).map(delivery).collect(),
            ..v1::PullReply::default()
        };
        let bytes = snapshot.encode_to_vec();
        let manifest = Manifest {
            consumer: held.name.to_owned(),
            run,
            slice: held.slice,
            node: names.node_name(self.node).to_owned(),
            written_ms: self.driver.now().wall_ms,
            sequence: parking.sequence,
            parked: Parked {
                id: rand::random(),
                keyspace: target.id.0,
                shard: held.slice as u16 % target.policy.shards,
                chunks: bytes.len().div_ceil(PARKED_CHUNK_BYTES) as u32,
                oldest_ms: parking.oldest_ms,
            },
        };
        let text = serde_json::to_vec(&manifest).map_err(|it| Failure::internal(it.to_string()))?;
        let put = Command::Put(manifest_row(&manifest.parked)?, text.into());
        self.run_strong(put, deadline).await?;
        for (index, chunk) in (0..).zip(bytes.chunks(PARKED_CHUNK_BYTES)) {
            let row = chunk_row(&manifest.parked, index);
            let put = Command::Put(row, Bytes::copy_from_slice(chunk));
            self.run_strong(put, deadline).await?;
        }
        Ok(manifest.parked)
    }

    /// Restores the slice's parked changes, and retries until that succeeds. The slice delivers nothing in the meantime, because
    /// later changes would overtake the parked changes.
    async fn restore_parked(&self, held: HeldSlice<'_>) {
        let Some(parked) = held.until(|_, it| Some(it.to_restore().cloned())).await else {
            return;
        };
        let snapshot = loop {
            let trouble = match self.read_snapshot(held, &parked).await {
                Ok(Some(snapshot)) => break snapshot,
                Ok(None) => format!(
                    "the slice's parked changes are missing, so the slice delivers nothing; run \
                     `hansa consumer rewind {} --to rows`, or use `--to now` if the keyspace \
                     is restricted",
                    held.name
                ),
                Err(failure) => trouble("read the parked changes", &failure),
            };
            held.change(|it| it.parking_trouble = trouble);
            sleep(CONSUMER_SAVED_EVERY).await;
        };
        self.note_seen(held, snapshot.header.as_ref());
        let changes = snapshot.deliveries.into_iter().filter_map(|it| it.change);
        held.change(|window| {
            window.parking_trouble.clear();
            window.restore(changes.collect());
        });
    }

    /// Reads a snapshot. Returns `None` if a chunk does not exist, or if the snapshot belongs to a dropped keyspace of the same name.
    async fn read_snapshot(
        &self,
        held: HeldSlice<'_>,
        parked: &Parked,
    ) -> Result<Option<v1::PullReply>, Failure> {
        if self.target(&held.spec.keyspace)?.id != parked.shard_id().keyspace {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        for index in 0..parked.chunks {
            let get = Command::Get(chunk_row(parked, index));
            match self.run_strong(get, self.soon()).await? {
                Answer::Read {
                    found: Found::Value(chunk),
                    ..
                } => bytes.extend_from_slice(&chunk),
                _ => return Ok(None),
            }
        }
        let snapshot = v1::PullReply::decode(&bytes[..]);
        snapshot
            .map(Some)
            .map_err(|it| Failure::internal(it.to_string()))
    }

    /// Deletes the snapshots that no consumer needs, until the future is dropped.
    pub(super) async fn sweep_parked(&self) {
        loop {
            sleep(PARKED_SWEPT_EVERY).await;
            if let Err(Failure { message, .. }) = self.sweep_parked_once().await {
                tracing::debug!(message, "cannot delete unused parked changes; retrying");
            }
        }
    }

    async fn sweep_parked_once(&self) -> Result<(), Failure> {
        let rows = self.system_rows(MANIFESTS, self.soon()).await?;
        if rows.is_empty() {
            return Ok(());
        }
        let consumers = self.all_consumers(self.soon()).await?;
        // After a failure, skip the other snapshots of that keyspace, so that an unavailable keyspace does not hold up deletions in
        // other keyspaces.
        let (mut failed, mut outcome) = (BTreeSet::new(), Ok(()));
        for (_, text) in rows {
            let manifest: Manifest =
                serde_json::from_slice(&text).map_err(|it| Failure::internal(it.to_string()))?;
            if failed.contains(&manifest.parked.keyspace) {
                continue;
            }
            let local = consumers.iter().find(|it| it.0 == manifest.consumer);
            let local = local.map(|it| &it.1);
            if let Err(failure) = self.sweep_snapshot(&manifest, local).await {
                failed.insert(manifest.parked.keyspace);
                outcome = Err(failure);
            }
        }
        outcome
    }

    /// Deletes a snapshot if it is garbage. `local` is the consumer's state from an eventual read, which a strong read confirms before
    /// the deletion.
    async fn sweep_snapshot(
        &self,
        manifest: &Manifest,
        local: Option<&Stored>,
    ) -> Result<(), Failure> {
        let (names, parked) = (self.names(), &manifest.parked);
        let keyspace = names.topology().keyspace(parked.shard_id().keyspace);
        let is_purged = keyspace.is_some_and(|it| it.regions.is_empty());
        // Only a node in the keyspace's regions deletes the chunks, because the keyspace may be restricted to those regions.
        let is_in_region = keyspace.is_some_and(|it| it.regions.contains(&self.region()));
        // A writer stops after `PARKED_WRITTEN_WITHIN`. A snapshot that is twice that old can be deleted, because no chunk can arrive
        // after the deletion.
        let now_ms = self.driver.now().wall_ms;
        let age = Duration::from_millis(now_ms.saturating_sub(manifest.written_ms));
        let is_old = age > 2 * PARKED_WRITTEN_WITHIN;
        let is_mine = manifest.node == names.node_name(self.node);
        let is_garbage = |usage: Usage| match usage {
            Usage::Needed => false,
            Usage::Superseded => is_mine || is_old,
            Usage::Abandoned => is_old,
        };
        if !is_purged {
            if !is_in_region || !is_garbage(manifest.usage(local)) {
                return Ok(());
            }
            let latest = self.consumer(&manifest.consumer, self.soon()).await?;
            if !is_garbage(manifest.usage(latest.as_ref().map(|it| &it.0))) {
                return Ok(());
            }
            for index in 0..parked.chunks {
                let delete = Command::Delete(chunk_row(parked, index));
                self.run_strong(delete, self.soon()).await?;
            }
        }
        // The manifest is deleted last, so that a later sweep completes an interrupted deletion.
        let delete = Command::Delete(manifest_row(parked)?);
        self.run_strong(delete, self.soon()).await.map(drop)
    }

    async fn run_strong(&self, command: Command, deadline: Duration) -> Result<Answer, Failure> {
        let reply = self
            .execute(plain(command, Level::Strong, 0, deadline))
            .await?;
        Ok(reply.answer)
    }
}

fn trouble(action: &str, failure: &Failure) -> String {
    format!("cannot {action}: {}: {}", failure.reason, failure.message)
}

fn manifest_row(parked: &Parked) -> Result<Row, Failure> {
    let sort = format!("{:016x}", parked.id);
    let row = Row::new(KeyspaceId::SYSTEM, 1, MANIFESTS, sort.as_bytes(), None);
    row.map_err(|error| Failure::internal(error.to_string()))
}

fn chunk_row(parked: &Parked, index: u32) -> Row {
    let name = format!("parked/{:016x}/{index}", parked.id);
    Row::internal(parked.shard_id(), name.as_bytes())
}
