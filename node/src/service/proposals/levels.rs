//! Reads the keyspaces' default consistency levels from the configuration.

use std::sync::Arc;

use hansa_consistency::configuration::Configuration;

use crate::defaults::Chosen;
use crate::failure::Failure;
use crate::service::Service;

impl Service {
    /// The default levels on which a change of the configuration `known` must be based.
    pub(in crate::service) async fn newest_levels(
        self: &Arc<Service>,
        known: Option<&Configuration>,
    ) -> Result<Chosen, Failure> {
        let decided = match known.and_then(levels_in) {
            Some(decided) => decided?,
            None => self.levels_of_format_1().await?,
        };
        // This node's copy can be newer if it is from the register of stored format 1.
        let own = self
            .blocking(|service| service.default_levels().chosen())
            .await?;
        Ok(match own.version > decided.version {
            true => own,
            false => decided,
        })
    }
}

/// The default levels in a configuration, if it has any.
pub(in crate::service) fn levels_in(version: &Configuration) -> Option<Result<Chosen, Failure>> {
    let unread = |why| Failure::internal(format!("cannot decode the default levels: {why}"));
    let levels = &version.default_levels;
    (!levels.is_empty()).then(|| Chosen::from_bytes(levels).map_err(unread))
}
