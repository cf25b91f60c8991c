//! The limits on the number of keyspaces.
//!
//! [`KEYSPACES_MAX`] limits the keyspaces that have data. [`KEYSPACE_NUMBERS_MAX`] limits the keyspaces that a cluster creates over its
//! lifetime, because a purged keyspace keeps its number (`dropped.rs`).

use crate::limits::{KEYSPACE_NUMBERS_MAX, KEYSPACES_MAX};
use crate::settings::{ChangeRefused, Names};

/// The node's status shows a warning when fewer numbers than this are left. With one new keyspace a day, more than a year remains.
const WARN_BELOW: usize = 512;

/// Rejects a change from `running` to `next` that adds keyspaces beyond a limit.
pub(super) fn check(running: &Names, next: &Names) -> Result<(), ChangeRefused> {
    let numbers = next.keyspaces().len();
    if numbers <= running.keyspaces().len() {
        return Ok(());
    }
    let unpurged = next.topology().unpurged_keyspaces().count();
    let why = if unpurged > KEYSPACES_MAX {
        format!(
            "a cluster can have at most {KEYSPACES_MAX} keyspaces, including dropped keyspaces that are not purged yet, but this \
             change would result in {unpurged}; nothing was changed. Permanently delete a keyspace that you no longer need with \
             `hansa keyspace drop NAME --purge`"
        )
    } else if numbers > KEYSPACE_NUMBERS_MAX {
        format!(
            "a cluster can create at most {KEYSPACE_NUMBERS_MAX} keyspaces over its lifetime, including purged keyspaces, and this \
             cluster has created {}; nothing was changed. Use an existing keyspace, or restore a backup into a new cluster",
            running.keyspaces().len()
        )
    } else {
        return Ok(());
    };
    Err(ChangeRefused::new(why))
}

impl Names {
    /// Returns a warning if keyspace numbers are running out.
    pub(crate) fn keyspace_number_shortage(&self) -> Option<String> {
        let left = KEYSPACE_NUMBERS_MAX.saturating_sub(self.keyspaces().len());
        (left < WARN_BELOW).then(|| {
            format!(
                "only {left} more keyspaces can be created, because a cluster can create {KEYSPACE_NUMBERS_MAX} over its lifetime; \
                 create temporary keyspaces in another cluster, or restore a backup into a new cluster"
            )
        })
    }
}

#[cfg(test)]
mod tests;
