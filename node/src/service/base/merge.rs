//! Merges rows that come from outside the cluster: from a backup or from an edge site.

use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::key::Row;
use hansa_consistency::quorum::majority;
use hansa_consistency::request::{Applied, Command, Level, Reason};
use hansa_consistency::topology::{Keyspace, Mixing};

use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;

impl Service {
    /// Runs a merge, or an atomic write of merges, so that all later strong operations see it.
    pub(in crate::service) async fn merge_durably(
        &self,
        policy: &Keyspace,
        deadline: Duration,
        merge: Command,
    ) -> Result<(), Failure> {
        let rows: Vec<Row> = merge
            .parts()
            .iter()
            .filter_map(Command::row)
            .cloned()
            .collect();
        // Write to enough regions that every majority includes one of them.
        let names = self.names();
        let regions = names
            .topology()
            .voting_regions(merge.shard().keyspace)
            .count()
            .max(1);
        let further = (regions - majority(regions)) as u8;
        self.execute(plain(merge, Level::Eventual, further, deadline))
            .await?;
        // If the keyspace accepts eventual writes and has one replica per region, the strong read below is not needed. With several
        // replicas, the merge may be acknowledged before every replica in a quorum has applied it.
        if policy.mixing == Mixing::StrongWins && policy.replicas == 1 {
            return Ok(());
        }
        // A later conditional write must see the merged row. But a proposer may skip the prepare phase with a ballot that it reserved
        // during its previous write, and would then miss the row. A strong read prevents this, because it makes a quorum accept, under a
        // new ballot, a value that includes the row.
        let get = |row| plain(Command::Get(row), Level::Strong, 0, deadline);
        let read = |row| self.read_within_budget(get(row), drop);
        for absorbed in join_all(rows.into_iter().map(read)).await {
            match absorbed {
                // The read has merged the row into the chosen value. It failed only because the counter's total overflows.
                Err(failure) if failure.has_reason(Reason::Overflow) => {}
                other => other?,
            }
        }
        Ok(())
    }
}

/// Marks a row's failure as possibly applied, because the request may have written other rows.
pub(in crate::service) fn partly_applied(mut failure: Failure) -> Failure {
    failure.applied = Applied::Maybe;
    failure
}
