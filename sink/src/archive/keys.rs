//! The *key store*: the location `keys_to`, which holds the current keys of data subjects and no history.
//!
//! ```text
//! ARCHIVE/KEYSPACE/SHARD-TERM-PASS     the keys in one shard, in the format of a segment, encrypted with the archive's key
//! versioning-check                     a file whose upload shows whether the store keeps old versions
//! ```
//!
//! A *pass* is one reading of all keys by the writer. Only the file of a shard with the highest term and pass counts, so a late write of a
//! former writer changes nothing. A reader never falls back to an older file, which may contain an erased key. The catalog does not name
//! these files, so that an older catalog or a copy of the archive also finds the current keys.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use futures::TryStreamExt as _;
use hansa_backup::encryption::Key;
use hansa_client::admin::ShardPage;
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, PutResult};
use serde::{Deserialize, Serialize};

use super::catalog::Incarnations;
use super::segment::{self, Segment};
use super::storage::Storage;
use super::{Archive, ArchiveLocation};

const VERSIONING_CHECK: &str = "versioning-check";

/// How often a reader tries a shard. The writer may replace its file between the listing and the read.
const READ_ATTEMPTS: usize = 3;

/// The catalog's record of a keyspace of type `keys` whose shards have all been saved.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub(crate) struct SavedKeys {
    pub(crate) shards: u32,
    /// The nodes from which the last complete pass has read.
    pub(crate) replicas: Incarnations,
}

/// The name of a file. The files of a shard are ordered from the oldest to the newest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyFile {
    pub(crate) keyspace: String,
    pub(crate) shard: u32,
    pub(crate) term: u64,
    pub(crate) pass: u64,
}

impl KeyFile {
    /// Returns the ID of the archive to which the file belongs, and its name.
    fn parse(path: &str) -> Option<(u64, KeyFile)> {
        let parts: Vec<&str> = path.split('/').collect();
        let [archive, keyspace, name] = parts[..] else {
            return None;
        };
        let (shard, rest) = name.split_once('-')?;
        let (term, pass) = rest.split_once('-')?;
        let file = KeyFile {
            keyspace: keyspace.to_owned(),
            shard: shard.parse().ok()?,
            term: term.parse().ok()?,
            pass: pass.parse().ok()?,
        };
        Some((u64::from_str_radix(archive, 16).ok()?, file))
    }
}

/// The files in a key store at one moment.
#[derive(Default)]
pub(crate) struct KeyListing {
    /// The files of this archive, by keyspace and shard.
    shards: BTreeMap<(String, u32), BTreeSet<KeyFile>>,
    pub(crate) has_other_archive: bool,
}

impl KeyListing {
    /// The files of a shard, oldest first.
    pub(crate) fn files(&self, keyspace: &str, shard: u32) -> Vec<KeyFile> {
        let files = self.shards.get(&(keyspace.to_owned(), shard));
        files.into_iter().flatten().cloned().collect()
    }
}

/// The files of one archive in a key store.
pub(crate) struct KeyStore {
    storage: Storage,
    archive: u64,
}

impl KeyStore {
    pub(crate) fn new(storage: Storage, archive: u64) -> KeyStore {
        KeyStore { storage, archive }
    }

    fn directory(&self, keyspace: &str) -> String {
        format!("{:016x}/{keyspace}", self.archive)
    }

    fn path(&self, file: &KeyFile) -> Path {
        let directory = self.directory(&file.keyspace);
        let (shard, term, pass) = (file.shard, file.term, file.pass);
        Path::from(format!("{directory}/{shard:04}-{term}-{pass}"))
    }

    pub(crate) async fn list(&self) -> anyhow::Result<KeyListing> {
        let (mut objects, mut listing) = (self.storage.objects.list(None), KeyListing::default());
        while let Some(object) = objects.try_next().await? {
            match KeyFile::parse(object.location.as_ref()) {
                Some((archive, file)) if archive == self.archive => {
                    let shard = (file.keyspace.clone(), file.shard);
                    listing.shards.entry(shard).or_default().insert(file);
                }
                Some(_) => listing.has_other_archive = true,
                None => {}
            }
        }
        Ok(listing)
    }

    /// Fails if the store keeps deleted files. Object Lock needs versioning, so this also detects a lock.
    pub(crate) async fn check_unversioned(&self) -> anyhow::Result<()> {
        let path = Path::from(VERSIONING_CHECK);
        self.put(&path, Bytes::from_static(b"hansa\n")).await
    }

    async fn put(&self, path: &Path, bytes: Bytes) -> anyhow::Result<()> {
        let outcome = self.storage.objects.put(path, bytes.into()).await;
        let PutResult { version, .. } = outcome.with_context(|| format!("cannot write {path}"))?;
        // S3 reports the version `null` while versioning is suspended.
        ensure!(
            version.is_none_or(|it| it == "null"),
            "the bucket of `keys_to` has versioning or Object Lock, so it would keep the keys of erased subjects: use a bucket \
             that has neither"
        );
        Ok(())
    }

    pub(crate) async fn write(
        &self,
        file: &KeyFile,
        key: &Key,
        pages: Vec<ShardPage>,
    ) -> anyhow::Result<()> {
        let path = self.path(file);
        let bytes = segment::encode(self.archive, &path, key, 0, pages)?;
        self.put(&path, bytes).await
    }

    pub(crate) async fn delete(&self, file: &KeyFile) -> anyhow::Result<()> {
        let path = self.path(file);
        match self.storage.objects.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(anyhow::Error::from(error).context(format!("cannot delete {path}"))),
        }
    }

    /// Deletes the partial files that killed writers have left in a local store. They are named `PATH#NUMBER`, and listings omit them.
    pub(crate) fn delete_partial_files(&self, keyspace: &str, term: u64) -> io::Result<()> {
        let Some(folder) = &self.storage.folder else {
            return Ok(());
        };
        let directory = self.directory(keyspace);
        let entries = match fs::read_dir(folder.join(&directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
            let file = path.split_once('#').and_then(|it| KeyFile::parse(it.0));
            if file.is_some_and(|it| it.1.term <= term) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Reads the newest file of a shard, and verifies its checksums. Updates the listing if it is outdated.
    pub(super) async fn read_stored(
        &self,
        listing: &mut KeyListing,
        keyspace: &str,
        shard: u32,
    ) -> anyhow::Result<(Path, Segment)> {
        for _ in 1..READ_ATTEMPTS {
            let file = listing.files(keyspace, shard).pop();
            if let Ok(read) = self.read_file(file.as_ref()).await {
                return Ok(read);
            }
            *listing = self.list().await?;
        }
        let file = listing.files(keyspace, shard).pop();
        self.read_file(file.as_ref()).await
    }

    async fn read_file(&self, file: Option<&KeyFile>) -> anyhow::Result<(Path, Segment)> {
        let path = self.path(file.context("the file is missing")?);
        let segment = Segment::read(&self.storage, self.archive, &path).await;
        let segment = segment.with_context(|| path.to_string())?;
        Ok((path, segment))
    }

    /// Returns the saved keys of a shard, as pages of rows.
    pub(crate) async fn read(
        &self,
        listing: &mut KeyListing,
        keyspace: &str,
        shard: u32,
        key: &Key,
    ) -> anyhow::Result<Vec<ShardPage>> {
        let (path, segment) = self.read_stored(listing, keyspace, shard).await?;
        let mut pages = Vec::new();
        for stored in segment.pages {
            let page = key.decrypt(path.as_ref(), stored);
            let page = page.map_err(|why| anyhow!("{path}: {why}"))?;
            pages.push(ShardPage {
                page: page.page.into(),
                check: page.check,
                rows: page.rows,
                ..ShardPage::default()
            });
        }
        Ok(pages)
    }
}

impl Archive {
    /// The address of the key store, as the backup's settings give it.
    pub(crate) fn keys_to(&self) -> Option<&str> {
        self.catalog.policy.as_ref()?.keys_to.as_deref()
    }

    /// Opens the key store at the location that the backup's settings give, or at the location to which it has moved.
    pub(crate) fn key_store(&self, moved: Option<&ArchiveLocation>) -> anyhow::Result<KeyStore> {
        let location = match moved {
            Some(location) => location.clone(),
            None => {
                let address = self.keys_to().context("the backup has no `keys_to`")?;
                address.parse::<ArchiveLocation>()?
            }
        };
        let storage = location.open().context(
            "cannot open the saved keys of data subjects (if they have moved, give their location with --saved-keys)",
        )?;
        Ok(KeyStore::new(storage, self.catalog.id))
    }
}
