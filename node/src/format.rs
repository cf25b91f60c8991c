//! Stored formats: the version number of the on-disk records and the peer protocol.
//!
//! A build reads the records of every format up to [`newest`], but writes only [`OLDEST`] and later formats. Nodes negotiate the format
//! that they write (`greeting.rs`), so a cluster can be upgraded one node at a time and can be rolled back. An older store is migrated at
//! startup (`open/migration.rs`).
//!
//! [`Capability`] lists the changes since [`OLDEST`].

use hansa_consistency::capability::Capability;

/// The format of the first release.
pub const FIRST: u8 = 1;

/// The oldest format that a node writes, which is the format of the previous release.
pub const OLDEST: u8 = hansa_consistency::configuration::FORMAT_6;

/// The newest format of this version of Hansa.
pub const CURRENT: u8 = hansa_consistency::configuration::FORMAT_7;

/// The environment variable that makes a development build act as the next version, for upgrade tests. The build then also reads and writes
/// format `CURRENT + 1`. A release build rejects the variable.
pub const NEXT_VERSION: &str = "HANSA_NEXT_VERSION";

/// The newest format that this process reads.
pub fn newest() -> u8 {
    #[cfg(debug_assertions)]
    {
        static NEXT: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
        CURRENT + u8::from(*NEXT.get_or_init(|| std::env::var_os(NEXT_VERSION).is_some()))
    }
    #[cfg(not(debug_assertions))]
    {
        CURRENT
    }
}

/// The error message for a request that needs a capability which the cluster does not allow yet.
pub(crate) fn upgrade_needed(capability: Capability) -> String {
    let feature = capability.description();
    format!(
        "support for {feature} requires stored format {}, which the cluster does not write yet; nothing was changed. Upgrade and start \
         all nodes, remove any `format_max` setting, and try again",
        capability.first_format()
    )
}
