//! `Admin.RecordRestore`: records that a keyspace continues another one, its *predecessor*.
//!
//! The predecessor is a keyspace of a lost cluster, or a lost keyspace of this cluster. Its cursors, session tokens and other positions
//! mean nothing in the restored keyspace. The *restore record* lets their holders recognize that, and says which writes may be missing.
//! Every node knows the records without a read.
//!
//! A backup of another cluster can also be *merged* into a keyspace that is in use. The rows alone do not show whether that cluster was
//! lost, so both cases get a record. Each reader therefore decides by its own position: one from this keyspace stays valid.
//!
//! # Reading order
//!
//! 1. `indexes/catalog/restores.rs`: the stored records.
//! 2. This file: changing and reporting them.
//! 3. `restores/cursors.rs`: change streams and consumers.
//! 4. `restores/sessions.rs`: session tokens.
//! 5. `restores/losses.rs`: whether a keyspace is lost at the time of its purge.

mod cursors;
mod losses;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;

use super::Service;
use super::indexes::Catalog;
use super::indexes::catalog::restores::{RESUMED, RestoreRecord};
use crate::access::Principal;
use crate::audit::timestamp;
use crate::failure::Failure;

/// The longest name of a predecessor's cluster or keyspace, in bytes. It bounds the size of the configuration.
const PREDECESSOR_NAME_BYTES_MAX: usize = 255;

impl Service {
    /// The recorded restore of a keyspace. Each part of a keyspace has its own record.
    pub(crate) fn restore_of(&self, keyspace: KeyspaceId) -> Option<v1::KeyspaceRestore> {
        self.with_restores(|it| it.get(keyspace).map(RestoreRecord::to_wire))
    }

    /// Like [`Service::restore_of`], but ignores the record of `hansa site resume`, which concerns only edge sites.
    pub(super) fn restore_of_rows(&self, keyspace: KeyspaceId) -> Option<v1::KeyspaceRestore> {
        self.restore_of(keyspace).filter(|it| it.id != RESUMED)
    }

    /// The IDs of the other clusters that keyspaces continue. Omits a cluster while any restore from it is unfinished.
    pub(crate) fn predecessor_clusters(&self) -> Vec<String> {
        let (names, mut finished) = (self.names(), BTreeMap::new());
        self.with_restores(|records| {
            for it in records.of_existing_keyspaces(&names) {
                for predecessor in it.predecessors() {
                    let cluster = predecessor.cluster.to_owned();
                    *finished.entry(cluster).or_insert(true) &= it.finished_ms > 0;
                }
            }
        });
        finished.retain(|id, is_finished| *is_finished && id != names.cluster_id());
        finished.into_keys().collect()
    }

    /// Whether a keyspace was known to be lost before it was dropped or purged.
    pub(super) fn was_lost(&self, keyspace: KeyspaceId) -> bool {
        self.with_restores(|it| it.was_lost(keyspace))
    }

    /// Records the keyspaces that the nodes report as lost, because those reports end with the purge. Edge sites wait for the restore of
    /// such a keyspace, and continue after any other purge. `purge` has the names of the keyspaces that are about to be purged.
    pub(super) async fn record_lost_keyspaces(
        self: &Arc<Service>,
        purge: &[String],
    ) -> Result<(), Failure> {
        let names = self.names();
        let mut checked = self.check_for_losses(&names, purge).await;
        let peers = names.members().filter(|it| it.0 != self.node);
        let reports = peers.filter_map(|it| self.heard().of(it.0));
        let reported: BTreeSet<KeyspaceId> = reports
            .chain([self.known()])
            .flat_map(|it| it.lost_keyspaces)
            .filter_map(|it| u16::try_from(it).ok().map(KeyspaceId))
            .filter(|it| *it != KeyspaceId::SYSTEM)
            .collect();
        let is_change = self.with_restores(|it| it.clone().record_losses(&reported, &checked));
        if !is_change {
            return Ok(());
        }
        let edit = |catalog: &mut Catalog| {
            // If another node has purged a keyspace meanwhile, its voters no longer report the loss.
            let names = self.names();
            let unpurged: BTreeSet<KeyspaceId> = names.topology().unpurged_keyspaces().collect();
            checked.retain(|id, _| unpurged.contains(id));
            Ok(catalog.restores.record_losses(&reported, &checked))
        };
        self.change_catalog(edit).await.map(drop)
    }

    /// Authorizes, audits and serves `Admin.RecordRestore`.
    pub(crate) async fn serve_record_restore(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::RecordRestoreRequest,
    ) -> Result<v1::RecordRestoreReply, Failure> {
        let did = "record_restore";
        let id = self.may_back_up(principal, did, &request.keyspace)?;
        let abandons = request.abandon;
        let record = requested_record(request, self.hlc().ms())?;
        let about = format!(
            "{} of the restore of {} from cluster {} to Unix time {} ms",
            match record.finished_ms {
                _ if abandons => "abandonment",
                0 => "start",
                _ => "end",
            },
            record.keyspace,
            record.cluster,
            record.to_ms
        );
        let work = self.record_restore(id, &record, abandons);
        self.recorded(principal, did, Some(id), about, work).await
    }

    async fn record_restore(
        self: &Arc<Service>,
        id: KeyspaceId,
        record: &RestoreRecord,
        abandons: bool,
    ) -> Result<v1::RecordRestoreReply, Failure> {
        let edit = |catalog: &mut Catalog| {
            // A purged keyspace keeps its record as long as its name, because an offline site knows the keyspace by the record's ID.
            let names = self.names();
            catalog.restores.retain(|it| !names.is_placeholder(it));
            Ok(match abandons {
                true => catalog.restores.abandon(id, record.id),
                false => catalog.restores.set(id, record),
            })
        };
        self.change_catalog(edit).await?;
        Ok(v1::RecordRestoreReply {
            restore: self.restore_of(id),
        })
    }

    /// A warning with advice for each keyspace whose restore has not finished.
    pub(super) fn restore_warnings(&self) -> Vec<String> {
        let names = self.names();
        let warnings = names.named_keyspaces().filter_map(|(id, keyspace)| {
            let restore = self.restore_of(id).filter(|it| it.finished_ms == 0)?;
            Some(format!(
                "the restore of keyspace {} to {} has not finished, so rows may be missing; wait for it. {}",
                keyspace.name,
                restored_time(restore.to_ms),
                stopped_restore_advice(&keyspace.name)
            ))
        });
        warnings.collect()
    }
}

fn stopped_restore_advice(keyspace: &str) -> String {
    format!(
        "If it has stopped, run the restore command again, or abandon the restore with `hansa backup abandon {keyspace}`"
    )
}

/// A record's `to_ms` for a message.
fn restored_time(to_ms: u64) -> String {
    match to_ms {
        0 => "an unknown time".to_owned(),
        _ => timestamp(to_ms / 1000),
    }
}

/// Validates a request. `now_ms` is the cluster time.
fn requested_record(
    request: v1::RecordRestoreRequest,
    now_ms: u64,
) -> Result<RestoreRecord, Failure> {
    let is_name = |it: &str| {
        (1..=PREDECESSOR_NAME_BYTES_MAX).contains(&it.len()) && !it.contains(char::is_control)
    };
    let is_valid_earlier = |it: &v1::EarlierRestore| {
        is_name(&it.cluster) && (it.keyspace.is_empty() || is_name(&it.keyspace))
    };
    let is_valid = |it: &v1::KeyspaceRestore| {
        is_name(&it.cluster) && is_name(&it.keyspace) && it.earlier.iter().all(is_valid_earlier)
    };
    let Some(restore) = request.restore.filter(is_valid) else {
        let message = format!(
            "the predecessor is missing or invalid, so nothing was changed; set `cluster` and `keyspace` to names of 1 to \
             {PREDECESSOR_NAME_BYTES_MAX} bytes, also in `earlier`"
        );
        return Err(Failure::invalid("restore", message));
    };
    let finished_ms = if request.finished { now_ms } else { 0 };
    Ok(RestoreRecord::new(restore, finished_ms))
}
