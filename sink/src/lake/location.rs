//! The location of a table: a local directory or an object storage bucket.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use object_store::ObjectStore;
use object_store::path::Path;
use url::Url;

use crate::store;
pub(super) use crate::store::is_outage;

pub(crate) enum TableLocation {
    Folder {
        path: PathBuf,
        /// The path as the address spells it, without percent-decoding.
        literal: PathBuf,
    },
    Bucket {
        name: String,
        prefix: Path,
    },
}

impl TableLocation {
    /// Errors do not quote the address, which may contain a password.
    pub(crate) fn parse(address: &str) -> anyhow::Result<TableLocation> {
        match address.split_once("://") {
            Some(("file", folder)) if folder.starts_with('/') => {
                let path = store::parse_folder(folder).context(
                    "`to` is not UTF-8 after percent-decoding: write a literal % as %25",
                )?;
                Ok(TableLocation::Folder {
                    path,
                    literal: folder.into(),
                })
            }
            Some(("s3", rest)) => {
                let (name, prefix) = store::parse_bucket(rest).context(
                    "`to` is not a valid S3 location: write s3://BUCKET/PREFIX, and pass \
                     credentials in environment variables",
                )?;
                Ok(TableLocation::Bucket { name, prefix })
            }
            _ => bail!(
                "`to` is not a valid table location: write file:///FOLDER or s3://BUCKET/PREFIX"
            ),
        }
    }

    /// Returns a store whose root is the table's directory, and the URL of that root.
    ///
    /// The URL has no path, so the kernel does not have to escape the directory's name. Its scheme and host tell the
    /// kernel whether listings are sorted.
    pub(super) fn open(&self) -> anyhow::Result<(Arc<dyn ObjectStore>, Url)> {
        match self {
            TableLocation::Folder { path, literal } => {
                let has_table = |it: &PathBuf| it.join("_delta_log").exists();
                ensure!(
                    has_table(path) || !has_table(literal),
                    "`to` refers to {}, but the table is in {}: write each % in `to` as %25",
                    path.display(),
                    literal.display()
                );
                store::create_folder(path)?;
                let store = store::open_folder(path)?;
                Ok((Arc::new(store), Url::parse("file:///")?))
            }
            TableLocation::Bucket { name, prefix } => {
                let store = store::open_bucket(name, prefix)?;
                Ok((store, Url::parse(&format!("s3://{name}/"))?))
            }
        }
    }
}
