//! The calls that record a restore, restore a keyspace to a time, and undo changes.

use hansa_proto::v1;

use super::Admin;
use crate::error::{Applied, Error};

impl Admin {
    /// Records that `keyspace` is being restored in place of a lost keyspace, or that this restore
    /// has `finished`. Returns the record as it is afterwards. The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails if a majority of regions does not respond in time. The restore may then have been
    /// recorded anyway.
    #[doc(hidden)]
    pub async fn record_restore(
        &self,
        keyspace: &str,
        restore: &v1::KeyspaceRestore,
        finished: bool,
    ) -> Result<v1::KeyspaceRestore, Error> {
        let request = v1::RecordRestoreRequest {
            keyspace: keyspace.to_owned(),
            restore: Some(restore.clone()),
            finished,
            abandon: false,
        };
        Ok(self.change_restore(request).await?.unwrap_or_default())
    }

    /// Removes the record of an unfinished restore. Returns the keyspace's record as it is
    /// afterwards. The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails like [`Admin::record_restore`].
    #[doc(hidden)]
    pub async fn abandon_restore(
        &self,
        keyspace: &str,
        restore: &v1::KeyspaceRestore,
    ) -> Result<Option<v1::KeyspaceRestore>, Error> {
        let request = v1::RecordRestoreRequest {
            keyspace: keyspace.to_owned(),
            restore: Some(restore.clone()),
            finished: false,
            abandon: true,
        };
        self.change_restore(request).await
    }

    async fn change_restore(
        &self,
        request: v1::RecordRestoreRequest,
    ) -> Result<Option<v1::KeyspaceRestore>, Error> {
        let mut client = self.client.clone();
        let call = client.record_restore(self.with_timeout(request));
        Ok(self.bounded(call, Applied::Maybe).await?.restore)
    }

    /// Like [`Admin::merge_page`], but takes the whole request and returns the whole reply.
    ///
    /// # Errors
    ///
    /// Fails like [`Admin::merge_page`].
    #[doc(hidden)]
    pub async fn restore_page(
        &self,
        request: v1::MergePageRequest,
    ) -> Result<v1::MergePageReply, Error> {
        let mut client = self.client.clone();
        let lost = match request.check_only {
            true => Applied::No,
            false => Applied::Maybe,
        };
        let call = client.merge_page(self.with_timeout(request));
        self.bounded(call, lost).await
    }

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
