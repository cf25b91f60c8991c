//! A small file outside the store that only its owner can read, and that encryption at rest covers like a record.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use hansa_consistency::port::Family;

use super::directory::sync_names;
use super::keyring::Keyring;
use super::record;
use crate::format::FIRST;
use crate::lock::lock;

/// The record key that the checksum and the encryption cover. No record of the store has it.
const RECORD_KEY: &[u8] = b"secret-file";

/// One such file.
pub(crate) struct SecretFile {
    path: PathBuf,
    keys: Option<Arc<Keyring>>,
    /// The content that this process has saved, and the ID of its data key. The lock is held while the file is written.
    saved: Mutex<Option<(Vec<u8>, Option<u32>)>>,
}

impl SecretFile {
    pub(crate) fn new(path: PathBuf, keys: Option<Arc<Keyring>>) -> SecretFile {
        SecretFile {
            path,
            keys,
            saved: Mutex::default(),
        }
    }

    /// Returns the content, or `None` if the file does not exist.
    pub(crate) fn read(&self) -> io::Result<Option<Bytes>> {
        let stored = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => Bytes::from(read?),
        };
        let content = record::unwrap(self.keys.as_deref(), Family::Meta, RECORD_KEY, stored);
        content
            .map(Some)
            .map_err(|it| io::Error::other(it.to_string()))
    }

    /// Replaces the file atomically, unless it already has this content under the current data key. Empty content removes the file.
    ///
    /// Startup drops the data keys that no record of the store uses, so call this again after a rotation.
    pub(crate) fn save(&self, content: &[u8]) -> io::Result<()> {
        let mut saved = self.saved();
        let wanted = Some((content.to_vec(), self.current_key()));
        if *saved == wanted {
            return Ok(());
        }
        match content.is_empty() {
            true => self.remove()?,
            false => self.replace(content)?,
        }
        *saved = wanted;
        Ok(())
    }

    fn replace(&self, content: &[u8]) -> io::Result<()> {
        let keys = self.keys.as_deref();
        let stored = record::wrap(keys, FIRST, Family::Meta, RECORD_KEY, content);
        let temporary = self.path.with_extension("creating");
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&temporary)?;
        file.write_all(&stored)?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;
        self.path.parent().map_or(Ok(()), sync_names)
    }

    fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn current_key(&self) -> Option<u32> {
        let keys = self.keys.as_ref()?.ready();
        keys.writing(Family::Meta, RECORD_KEY).map(|(id, _)| id)
    }

    fn saved(&self) -> MutexGuard<'_, Option<(Vec<u8>, Option<u32>)>> {
        // The value is only ever replaced as a whole, so a poisoned lock is harmless.
        lock(&self.saved)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use hansa_consistency::key::KeyspaceId;

    use super::*;
    use crate::store::keyring::Rotation;

    #[test]
    fn secret_file_is_private_encrypted_and_follows_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let provider = crate::provider::tests::in_file(&dir.path().join("master"));
        let keys = Keyring::open(dir.path(), &provider, [KeyspaceId(0)]).unwrap();
        keys.complete(false).unwrap();
        let path = dir.path().join("secrets");
        let file = SecretFile::new(path.clone(), Some(Arc::clone(&keys)));
        assert_eq!(file.read().unwrap(), None);

        file.save(b"swordfish").unwrap();
        let before = fs::read(&path).unwrap();
        assert!(!before.windows(9).any(|it| it == b"swordfish"));
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
        assert!(SecretFile::new(path.clone(), None).read().is_err());

        file.save(b"swordfish").unwrap();
        assert_eq!(fs::read(&path).unwrap(), before);
        keys.rotate(Rotation::All).unwrap();
        file.save(b"swordfish").unwrap();
        assert_ne!(fs::read(&path).unwrap(), before);
        assert_eq!(file.read().unwrap(), Some(Bytes::from("swordfish")));

        file.save(b"").unwrap();
        assert!(!path.exists());
    }
}
