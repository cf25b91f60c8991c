//! Key providers: files or commands that wrap and unwrap the encryption keys of a store. They are defined in
//! [`hansa_backup::provider`], because backups also use them.

pub use hansa_backup::provider::{Provider, ProviderError};

#[cfg(test)]
pub(crate) mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    use super::*;
    use crate::cipher::fresh_secret;

    /// A provider with a new key in this file.
    pub(crate) fn in_file(path: &Path) -> Provider {
        fs::write(path, fresh_secret()).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
        Provider::File(path.to_owned())
    }
}
