//! Changes the *catalog*, the definitions of all indexes, in the cluster's configuration. A change moves no data, so it does not wait for
//! rebalancing.

use std::sync::Arc;

use hansa_consistency::configuration::Change;

use super::Catalog;
use crate::failure::Failure;
use crate::service::Service;

impl Service {
    /// Proposes the result of `edit` until it is in effect on this node. `edit` returns whether it has changed the catalog, and so does
    /// this function. Even an empty or rejected change makes a proposal, to confirm that this node knew the newest catalog.
    pub(in crate::service) async fn change_catalog(
        self: &Arc<Service>,
        mut edit: impl FnMut(&mut Catalog) -> Result<bool, Failure>,
    ) -> Result<bool, Failure> {
        let mut turn = self.lock_for_change().await?;
        let (mut has_proposed, mut has_changed) = (false, false);
        loop {
            let known = turn.newest();
            let catalog = known.as_deref().map(Catalog::of).transpose()?;
            let mut catalog = catalog.unwrap_or_default();
            let mut edited = catalog.clone();
            let is_change = match edit(&mut edited) {
                Err(_) if !has_proposed => false,
                result => result?,
            };
            if is_change {
                catalog = edited;
            }
            if has_proposed && !is_change {
                return Ok(has_changed);
            }
            self.check_can_configure()?;
            let levels = self.newest_levels(known.as_deref()).await?;
            let change = Change::DefaultLevels(catalog.encode_with(&levels));
            turn.propose(known.map_or(0, |it| it.version), change)
                .await?;
            (has_proposed, has_changed) = (true, has_changed || is_change);
        }
    }
}
