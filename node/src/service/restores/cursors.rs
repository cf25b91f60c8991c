//! Change streams and consumers of a restored keyspace.
//!
//! | Position | Result |
//! | --- | --- |
//! | A cursor of a predecessor | `CURSOR_TOO_OLD`, on which a copy restarts with the existing rows |
//! | The existing rows, while a restore fills an empty keyspace | A temporary error, so that a partial listing does not replace a copy |
//! | A cursor of this keyspace | No error. The restored rows arrive as changes. |

use hansa_consistency::changes::{Cursor, CursorError};
use hansa_consistency::key::{ClusterId, KeyspaceId};
use hansa_consistency::request::Reason;
use hansa_consistency::session::TokenError;

use super::{restored_time, stopped_restore_advice};
use crate::failure::Failure;
use crate::service::Service;
use crate::service::indexes::catalog::restores::{Predecessor, RESUMED};

impl Service {
    /// The failure for a cursor that could not be decoded for `keyspace`.
    pub(in crate::service) fn cursor_failure(
        &self,
        keyspace: KeyspaceId,
        cursor: &[u8],
        error: &CursorError,
    ) -> Failure {
        let to_ms = self.with_restores(|records| {
            let record = records.get(keyspace).filter(|it| it.id != RESUMED)?;
            let mut all = record.predecessors().into_iter();
            let issuer = all.find(|it| self.is_of_predecessor(*it, cursor, error))?;
            Some(issuer.to_ms)
        });
        let Some(to_ms) = to_ms else {
            return Failure::cursor(error);
        };
        let message = format!(
            "the cursor is from before keyspace `{}` was restored to {}, and later changes may be missing from the keyspace; start again \
             from the existing rows, and remove every other row from your copy",
            self.names().keyspace_name(keyspace),
            restored_time(to_ms)
        );
        Failure::cursor_before_restore(message, to_ms)
    }

    fn is_of_predecessor(
        &self,
        predecessor: Predecessor<'_>,
        cursor: &[u8],
        error: &CursorError,
    ) -> bool {
        let (names, Some(named)) = (self.names(), Cursor::keyspace_of(cursor)) else {
            return false;
        };
        let may_be_its_keyspace = match error {
            // The predecessor's keyspace numbers are unknown, so any cursor of its cluster counts.
            CursorError::Token(TokenError::OtherCluster) => true,
            // The cluster forgets the names of purged keyspaces, so any keyspace that no longer exists counts.
            CursorError::OtherKeyspace => {
                let existing = names.named_keyspaces().find(|(id, _)| *id == named);
                existing.is_none_or(|(_, it)| it.name == predecessor.keyspace)
            }
            CursorError::Token(_) => false,
        };
        let of = (ClusterId::of(predecessor.cluster), named);
        may_be_its_keyspace
            && match Cursor::decode(of, self.driver.now(), cursor) {
                Ok(it) => it.times.newest().ms() >= predecessor.since_ms,
                Err(error) => matches!(error, CursorError::Token(TokenError::FromFuture(_))),
            }
    }

    /// Fails with a temporary error if a listing of the existing rows could miss rows that are still being restored.
    pub(in crate::service) fn check_can_list_rows(
        &self,
        keyspace: KeyspaceId,
    ) -> Result<(), Failure> {
        if self
            .restore_of(keyspace)
            .is_none_or(|it| it.finished_ms > 0 || it.is_merge)
        {
            return Ok(());
        }
        let names = self.names();
        let name = names.keyspace_name(keyspace);
        let message = format!(
            "keyspace `{name}` is being restored, so a stream cannot list its rows yet; retry when the restore has finished. {}",
            stopped_restore_advice(name)
        );
        Err(Failure::rejected(Reason::TooStale, message))
    }
}
