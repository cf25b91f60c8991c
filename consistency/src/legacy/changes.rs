//! The released interface for updating an index of expiry times.

use crate::changes::{ChangesError, Ends, RowChange};
use crate::replica::Resolved;

impl Ends {
    /// Updates the index with the keyspace's latest changes, which must be complete up to the timestamps in `resolved`. Also drops the rows
    /// that expired so long ago that they may have been garbage-collected.
    ///
    /// # Errors
    /// None. The result type remains for compatibility.
    #[deprecated(since = "0.4.0", note = "use the client SDK or the gRPC API")]
    pub fn follow(
        &mut self,
        changes: &[RowChange],
        resolved: &Resolved,
    ) -> Result<(), ChangesError> {
        self.apply(changes, resolved.times.newest(), resolved.forgotten);
        Ok(())
    }
}
