//! The location of a table: a local directory or an object storage bucket.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use object_store::ObjectStore;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;

pub(crate) enum TableLocation {
    Folder(PathBuf),
    Bucket { name: String, prefix: Path },
}

impl TableLocation {
    /// Its errors do not repeat the address, which may hold a password.
    pub(crate) fn parse(address: &str) -> anyhow::Result<TableLocation> {
        match address.split_once("://") {
            Some(("file", folder)) if folder.starts_with('/') => {
                Ok(TableLocation::Folder(folder.into()))
            }
            Some(("s3", rest)) => {
                let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
                match Path::parse(prefix) {
                    Ok(prefix) if !name.is_empty() && name.chars().all(is_plain) => {
                        Ok(TableLocation::Bucket {
                            name: name.to_owned(),
                            prefix,
                        })
                    }
                    _ => bail!(
                        "`to` is not a valid S3 location: write s3://BUCKET/PREFIX, and pass \
                         credentials in environment variables"
                    ),
                }
            }
            _ => bail!(
                "`to` is not a valid table location: write file:///FOLDER or s3://BUCKET/PREFIX"
            ),
        }
    }

    pub(super) fn open(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        Ok(match self {
            TableLocation::Folder(folder) => {
                std::fs::create_dir_all(folder)
                    .with_context(|| format!("cannot create directory {}", folder.display()))?;
                // Without a sync, which is off by default, a commit could outlive the file that it names.
                Arc::new(LocalFileSystem::new_with_prefix(folder)?.with_fsync(true))
            }
            TableLocation::Bucket { name, prefix } => {
                let bucket = AmazonS3Builder::from_env().with_bucket_name(name).build()?;
                Arc::new(PrefixStore::new(bucket, prefix.clone()))
            }
        })
    }
}
