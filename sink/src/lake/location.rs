//! The location of a table: a local directory or an object storage bucket.

use std::fs;
use std::io::ErrorKind;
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
        /// The directory of a new table: the percent-decoded path, or `literal` if decoding does not give a valid path.
        decoded: PathBuf,
        /// The path as the address spells it. Version 0.1.0 created its tables there.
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
                let decoded = store::parse_folder(folder).filter(|_| !folder.contains("%00"));
                Ok(TableLocation::Folder {
                    decoded: decoded.unwrap_or_else(|| folder.into()),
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

    /// Returns the directory of a local table.
    pub(super) fn folder(&self) -> anyhow::Result<Option<PathBuf>> {
        match self {
            TableLocation::Folder { decoded, literal } => {
                Ok(Some(choose_folder(decoded, literal)?.to_owned()))
            }
            TableLocation::Bucket { .. } => Ok(None),
        }
    }

    /// Returns a store whose root is the table's directory, and the URL of that root.
    ///
    /// The URL has no path, so the kernel does not have to escape the directory's name. Its scheme and host tell the
    /// kernel whether listings are sorted.
    pub(super) fn open(&self) -> anyhow::Result<(Arc<dyn ObjectStore>, Url)> {
        match self {
            TableLocation::Folder { decoded, literal } => {
                let path = choose_folder(decoded, literal)?;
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

/// Returns the reading of the address that holds a table, or the decoded path if there is no table yet.
fn choose_folder<'a>(
    decoded: &'a std::path::Path,
    literal: &'a std::path::Path,
) -> anyhow::Result<&'a std::path::Path> {
    if decoded == literal || !has_table(literal)? {
        return Ok(decoded);
    }
    // One directory can be a symbolic link to the other.
    ensure!(
        !has_table(decoded)? || decoded.canonicalize()? == literal.canonicalize()?,
        "`to` is ambiguous, so the sink did not commit: there is a table in {}, which is the path \
         as written, and another table in {}, which is the percent-decoded path. Rename the \
         directory of the table that this sink must not continue",
        literal.display(),
        decoded.display()
    );
    Ok(literal)
}

/// Whether the directory has a transaction log with at least one file.
fn has_table(folder: &std::path::Path) -> anyhow::Result<bool> {
    let log = folder.join("_delta_log");
    match fs::read_dir(&log) {
        Ok(mut files) => Ok(files.next().is_some()),
        Err(error) => match error.kind() {
            // A percent-encoded name can be too long for a file name.
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename => {
                Ok(false)
            }
            _ => Err(error).with_context(|| format!("cannot read directory {}", log.display())),
        },
    }
}
