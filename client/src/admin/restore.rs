//! The calls with which `hansa-sink` restores a keyspace to a time, and undoes changes.

use hansa_proto::v1;

use super::Admin;
use crate::error::{Applied, Error};

impl Admin {
    /// Reads or replaces the record that a restore keeps in its target keyspace, and returns the
    /// record as it is afterwards. The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown or a majority of its regions does not respond in time. The
    /// record may then have been replaced anyway.
    pub async fn restore_progress(
        &self,
        request: v1::RestoreProgressRequest,
    ) -> Result<v1::RestoreProgressReply, Error> {
        let mut client = self.client.clone();
        let call = client.restore_progress(self.with_timeout(request));
        self.bounded(call, Applied::Maybe).await
    }

    /// Writes archived rows to a new keyspace. The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown or has a different type. After any other error, some rows
    /// may have been written.
    pub async fn restore_rows(
        &self,
        request: v1::RestoreRowsRequest,
    ) -> Result<v1::RestoreRowsReply, Error> {
        let mut client = self.client.clone();
        let call = client.restore_rows(self.with_timeout(request));
        self.bounded(call, Applied::Maybe).await
    }

    /// Puts rows back as they were before a time window, unless they were written after the window.
    /// The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails like [`Admin::restore_rows`].
    pub async fn undo_rows(
        &self,
        request: v1::UndoRowsRequest,
    ) -> Result<v1::UndoRowsReply, Error> {
        let mut client = self.client.clone();
        let lost = match request.plan_only {
            true => Applied::No,
            false => Applied::Maybe,
        };
        let call = client.undo_rows(self.with_timeout(request));
        self.bounded(call, lost).await
    }
}
