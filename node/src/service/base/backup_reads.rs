//! Remembers the keyspaces whose changes a continuous backup has recently read from this node.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use hansa_consistency::key::KeyspaceId;
use tokio::time::Instant;

use crate::lock::lock;
use crate::service::Service;

/// How long a read counts. A backup reads each keyspace at least every 10 seconds, and this time also covers its restart.
const READ_LASTS: Duration = Duration::from_secs(600);

/// The time of each keyspace's last read.
#[derive(Default)]
pub(super) struct BackupReads(Mutex<BTreeMap<KeyspaceId, Instant>>);

impl BackupReads {
    fn note(&self, keyspace: KeyspaceId) {
        let mut reads = lock(&self.0);
        reads.insert(keyspace, Instant::now());
    }

    fn recent(&self) -> Vec<u32> {
        let mut reads = lock(&self.0);
        reads.retain(|_, at| at.elapsed() < READ_LASTS);
        reads.keys().map(|it| u32::from(it.0)).collect()
    }
}

impl Service {
    pub(in crate::service) fn note_backup_read(&self, keyspace: KeyspaceId) {
        self.base.backup_reads.note(keyspace);
    }

    /// The numbers of the keyspaces that a continuous backup has recently read from this node.
    pub(in crate::service) fn backed_up_keyspaces(&self) -> Vec<u32> {
        self.base.backup_reads.recent()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keyspace_stops_counting_as_backed_up_when_its_reads_stop() {
        let reads = BackupReads::default();
        reads.note(KeyspaceId(1));
        reads.note(KeyspaceId(2));
        advance(READ_LASTS / 2).await;
        reads.note(KeyspaceId(2));
        assert_eq!(reads.recent(), [1, 2]);
        advance(READ_LASTS / 2).await;
        assert_eq!(reads.recent(), [2]);
    }
}
