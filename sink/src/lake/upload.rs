//! Writes the table's Parquet files in requests of bounded size, so that they also finish on a slow link.
//!
//! The kernel would send a data file of 64 MiB in one request, and a large checkpoint as eight concurrent parts of 10 MiB. At
//! 2 Mbit/s, each of those requests takes minutes, and starts again from its first byte after a timeout or a lost connection.

use std::sync::Arc;

use bytes::Bytes;
use delta_kernel::arrow::datatypes::SchemaRef;
use delta_kernel_default_engine::executor::TaskExecutor as _;
use delta_kernel_default_engine::executor::tokio::TokioMultiThreadExecutor;
use object_store::path::Path;
use object_store::{ObjectStore, PutMultipartOptions, PutOptions};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use url::Url;

/// The size of the largest request. It is the smallest part that S3 accepts, and takes 21 s at 2 Mbit/s.
pub(super) const PART_BYTES: usize = 5 << 20;

/// Starts a Parquet file in memory. The engine's own writer does not compress.
pub(super) fn parquet_writer(schema: SchemaRef) -> anyhow::Result<ArrowWriter<Vec<u8>>> {
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY);
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_skip_arrow_metadata(true);
    let writer = ArrowWriter::try_new_with_options(Vec::new(), schema, options)?;
    Ok(writer)
}

/// Uploads files to the store of a table.
#[derive(Clone)]
pub(super) struct Uploader {
    store: Arc<dyn ObjectStore>,
    executor: Arc<TokioMultiThreadExecutor>,
}

impl Uploader {
    /// Must be called in a multi-threaded Tokio runtime, which then runs the requests.
    pub(super) fn new(store: Arc<dyn ObjectStore>) -> Uploader {
        let executor = TokioMultiThreadExecutor::new(tokio::runtime::Handle::current());
        Uploader {
            store,
            executor: Arc::new(executor),
        }
    }

    /// Creates or replaces a file atomically, and blocks until it is stored.
    pub(super) fn put(&self, url: &Url, bytes: Vec<u8>) -> anyhow::Result<()> {
        let path = Path::from_url_path(url.path())?;
        let task = upload(Arc::clone(&self.store), path, Bytes::from(bytes));
        Ok(self.executor.block_on(task)?)
    }
}

/// Sends one part at a time, because concurrent parts would share the link and each take longer.
async fn upload(
    store: Arc<dyn ObjectStore>,
    path: Path,
    mut bytes: Bytes,
) -> object_store::Result<()> {
    if bytes.len() <= PART_BYTES {
        let options = PutOptions::default();
        store.put_opts(&path, bytes.into(), options).await?;
        return Ok(());
    }
    let options = PutMultipartOptions::default();
    let mut parts = store.put_multipart_opts(&path, options).await?;
    let mut outcome: object_store::Result<()> = Ok(());
    while outcome.is_ok() && !bytes.is_empty() {
        let length = bytes.len().min(PART_BYTES);
        outcome = parts.put_part(bytes.split_to(length).into()).await;
    }
    if outcome.is_ok() {
        outcome = parts.complete().await.map(drop);
    }
    if outcome.is_err() {
        // The first error is the one to report. If the abort fails too, the bucket's lifecycle rule removes the parts.
        let _ = parts.abort().await;
    }
    outcome
}
