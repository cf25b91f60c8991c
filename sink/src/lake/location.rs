//! The location of a table: a local directory or an object storage bucket.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};
use percent_encoding::percent_decode_str;
use url::Url;

/// How often the S3 client repeats a request before the sink reports that it is waiting, and retries with its own backoff.
const REQUEST_RETRIES: usize = 2;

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
    /// Its errors do not repeat the address, which may hold a password.
    pub(crate) fn parse(address: &str) -> anyhow::Result<TableLocation> {
        match address.split_once("://") {
            Some(("file", folder)) if folder.starts_with('/') => {
                let path = percent_decode_str(folder).decode_utf8().context(
                    "`to` is not UTF-8 after percent-decoding: write a literal % as %25",
                )?;
                Ok(TableLocation::Folder {
                    path: path.into_owned().into(),
                    literal: folder.into(),
                })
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
                std::fs::create_dir_all(path)
                    .with_context(|| format!("cannot create directory {}", path.display()))?;
                // Without a sync, which is off by default, a commit could outlive the file that it names.
                let store = LocalFileSystem::new_with_prefix(path)?.with_fsync(true);
                Ok((Arc::new(store), Url::parse("file:///")?))
            }
            TableLocation::Bucket { name, prefix } => {
                let retry = RetryConfig {
                    max_retries: REQUEST_RETRIES,
                    ..RetryConfig::default()
                };
                let bucket = AmazonS3Builder::from_env()
                    .with_bucket_name(name)
                    .with_retry(retry)
                    .build()?;
                let store = PrefixStore::new(bucket, prefix.clone());
                Ok((Arc::new(store), Url::parse(&format!("s3://{name}/"))?))
            }
        }
    }
}

/// Whether an error means that the object store is unreachable or overloaded, as opposed to rejecting the request.
///
/// `object_store` does not export the type that holds the status, and the kernel keeps only the text of some errors.
/// This function therefore reads the message, and a test checks it against the real client.
pub(super) fn is_outage(error: &anyhow::Error) -> bool {
    let message = format!("{error:#}");
    if let Some((_, status)) = message.split_once("non-2xx status code: ") {
        let is_server_error = status.starts_with('5') && !status.starts_with("501");
        return is_server_error
            || status.starts_with("408")
            || status.starts_with("429")
            || status.contains("<Code>RequestTimeout</Code>");
    }
    // A builder error is an invalid request, for example plain HTTP without AWS_ALLOW_HTTP.
    message.contains("HTTP error: ") && !message.contains("builder error")
}
