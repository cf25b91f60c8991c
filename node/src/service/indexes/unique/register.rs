//! *Registers* a row that was written without a check: makes it the owner of its unique value, unless another row has that value.

use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::index::{IndexId, UniqueIndex};
use hansa_consistency::key::Row;
use hansa_consistency::request::{Found, Reason};
use hansa_consistency::transaction::{Call, Target, Verdict};

use crate::failure::Failure;
use crate::service::Service;

impl Service {
    /// Registers a row that a strong read has returned. Returns `false` if another row owns its value.
    pub(super) async fn register_found(
        &self,
        index: &UniqueIndex,
        row: &Row,
        found: &Found,
        expires_at: Hlc,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        let Found::Value(value) = found else {
            return Ok(true);
        };
        let times = (self.hlc(), expires_at);
        let Some(request) = index.first_registration(row, value, times, deadline) else {
            self.indexes.unique.sightings.inspect(index, row, value);
            return Ok(true);
        };
        match self.execute(request).await {
            Err(failure) if failure.has_reason(Reason::ConditionFailed) => {
                self.register(index, row.clone(), deadline).await
            }
            result => result.map(|_| true),
        }
    }

    /// Makes a row the owner of its current value with a transaction. Returns `false` if another row owns that value.
    pub(in crate::service::indexes) async fn register(
        &self,
        index: &UniqueIndex,
        row: Row,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        let target = Target {
            row,
            reads: true,
            reads_expiry: true,
            writes: false,
        };
        let call = Call {
            unique: vec![index.clone()],
            registers_owners: true,
            ..Call::new(vec![target], deadline)
        };
        let service = self.shared()?;
        match service
            .run_transaction(call, 0, |_| Ok(Verdict::Commit(vec![None])))
            .await
        {
            Err(failure) if failure.has_reason(Reason::NotUnique) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Registers a row that a restore has merged, so that its value is taken when the restore returns. If the row is a duplicate, the index
    /// stops being ready. The replicas have also queued the row, and `queue.rs` restarts a check that is already running.
    pub(in crate::service) async fn register_restored_row(
        &self,
        row: Row,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        let covering: Vec<&UniqueIndex> = applied.covering(&row).collect();
        for index in covering {
            if !self.register(index, row.clone(), deadline).await? {
                self.restart_check(index.index.id, None).await?;
            }
        }
        Ok(())
    }

    /// Starts a new check of the whole index because of a duplicate. A check that is in progress is replaced only if it has the round
    /// `outdated`. The whole index is checked, because a restore may be about to change the other row.
    pub(in crate::service::indexes) async fn restart_check(
        &self,
        id: IndexId,
        outdated: Option<u32>,
    ) -> Result<(), Failure> {
        let _turn = self.indexes.unique.restarting.lock().await;
        let state = self.applied_catalog().catalog.uniqueness(id.number);
        let state = state.filter(|it| it.duplicates.is_some() || Some(it.round) == outdated);
        let Some(round) = state.map(|it| it.round) else {
            return Ok(());
        };
        let service = self.shared()?;
        // If several nodes replace the same round, only the first change has an effect.
        service
            .change_catalog(|it| Ok(it.set_check(id.number, round, None)))
            .await
            .map(drop)
    }
}
