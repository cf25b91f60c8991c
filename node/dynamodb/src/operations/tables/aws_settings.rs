//! The rules that all *AWS settings* share. These are encryption, point-in-time recovery and the settings of replicas.

use hansa_consistency::capability::Capability;

use crate::call::Call;
use crate::error::{Error, Result, ensure, invalid};

/// Whether all nodes can read a definition that has AWS settings. The nodes of a development cluster all have this version.
pub(super) fn are_storable(call: &Call<'_>) -> bool {
    call.service.protection.is_pretended || call.service.node.allows(Capability::AwsSettings)
}

pub(super) fn check_storable(call: &Call<'_>, feature: &str) -> Result<()> {
    ensure!(
        are_storable(call),
        invalid(format!(
            "{feature} requires stored format {}, which the cluster does not write yet, so nothing was changed; upgrade and start all \
             nodes, remove any `format_max` setting, and try again",
            Capability::AwsSettings.first_format()
        ))
    );
    Ok(())
}

/// Extends the error of a request that Terraform sends after `CreateTable`. If that request fails, Terraform plans to replace the table.
pub(super) fn with_untaint_advice(mut error: Error) -> Error {
    error.message = format!(
        "{}. If Terraform has just created the table, run `terraform untaint` on it, because the next run would otherwise delete the table \
         with all items",
        error.message.trim_end_matches('.')
    );
    error
}
