//! Opens the object stores of Delta tables and backups: a local directory or an S3-compatible bucket.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};
use percent_encoding::percent_decode_str;

/// How often the S3 client repeats a request before the sink reports that it is waiting, and retries with its own backoff.
const REQUEST_RETRIES: usize = 2;

/// Decodes the path of a `file://` address. Returns `None` if the result is not UTF-8.
pub(crate) fn parse_folder(path: &str) -> Option<PathBuf> {
    let path = percent_decode_str(path).decode_utf8().ok()?;
    Some(path.into_owned().into())
}

/// Splits the rest of an `s3://` address into the bucket and the prefix.
pub(crate) fn parse_bucket(rest: &str) -> Option<(String, Path)> {
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    let prefix = Path::parse(prefix).ok()?;
    (!name.is_empty() && name.chars().all(is_plain)).then(|| (name.to_owned(), prefix))
}

pub(crate) fn create_folder(path: &std::path::Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(path)
        .with_context(|| format!("cannot create directory {}", path.display()))
}

/// Opens an existing directory.
pub(crate) fn open_folder(path: &std::path::Path) -> anyhow::Result<LocalFileSystem> {
    // Without a sync, which is off by default, a commit could outlive the file that it names.
    Ok(LocalFileSystem::new_with_prefix(path)?.with_fsync(true))
}

/// Opens a bucket with the endpoint and credentials from the environment.
pub(crate) fn open_bucket(name: &str, prefix: &Path) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let retry = RetryConfig {
        max_retries: REQUEST_RETRIES,
        ..RetryConfig::default()
    };
    let bucket = AmazonS3Builder::from_env()
        .with_bucket_name(name)
        .with_retry(retry)
        .build()?;
    Ok(Arc::new(PrefixStore::new(bucket, prefix.clone())))
}

/// Whether an error means that the object store is unreachable or overloaded, as opposed to rejecting the request.
///
/// `object_store` does not export the type that holds the status, and the kernel keeps only the text of some errors.
/// This function therefore reads the message, and a test checks it against the real client.
pub(crate) fn is_outage(error: &anyhow::Error) -> bool {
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
