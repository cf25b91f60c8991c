//! An object store in memory that can be full, slow or unavailable.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::memory::InMemory;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::time::sleep;

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Faults {
    pub(super) is_down: bool,
    /// The size of the disk, in bytes.
    pub(super) capacity: Option<u64>,
    /// How long the upload of a part or a segment takes.
    pub(super) part_time: Duration,
    pub(super) segment_time: Duration,
    /// Whether the reply to the next completed upload is lost.
    pub(super) loses_completion: bool,
    pub(super) stored_parts: usize,
    pub(super) has_versioning: bool,
}

#[derive(Default, Debug)]
pub(super) struct FaultyStore {
    files: InMemory,
    faults: Mutex<Faults>,
}

fn outage() -> Error {
    Error::Generic {
        store: "test",
        source: "HTTP error: connection refused".into(),
    }
}

impl FaultyStore {
    pub(super) fn settings(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    pub(super) async fn used_bytes(&self) -> u64 {
        let files: Vec<ObjectMeta> = self.files.list(None).try_collect().await.unwrap();
        files.iter().map(|it| it.size).sum()
    }

    /// Returns the current faults, or the error of an outage.
    fn connect(&self) -> Result<Faults> {
        let faults = *self.settings();
        match faults.is_down {
            true => Err(outage()),
            false => Ok(faults),
        }
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a faulty store")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let faults = self.connect()?;
        if !faults.segment_time.is_zero() && path.to_string().contains("/changes/") {
            sleep(faults.segment_time).await;
        }
        if let Some(capacity) = faults.capacity
            && self.used_bytes().await + payload.content_length() as u64 > capacity
        {
            return Err(Error::Generic {
                store: "test",
                source: Box::new(io::Error::from(io::ErrorKind::StorageFull)),
            });
        }
        let mut result = self.files.put_opts(path, payload, options).await?;
        result.version = faults.has_versioning.then(|| "1".to_owned());
        Ok(result)
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.connect()?;
        self.files.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.connect()?;
        self.files.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        match self.connect() {
            Ok(_) => self.files.delete_stream(paths),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.connect() {
            Ok(_) => self.files.list(prefix),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.connect()?;
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.connect()?;
        self.files.copy_opts(from, to, options).await
    }
}

#[async_trait]
impl MultipartStore for FaultyStore {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.connect()?;
        self.files.create_multipart(path).await
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        index: usize,
        payload: PutPayload,
    ) -> Result<PartId> {
        let faults = self.connect()?;
        sleep(faults.part_time).await;
        self.connect()?;
        self.settings().stored_parts += 1;
        self.files.put_part(path, id, index, payload).await
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.connect()?;
        let result = self.files.complete_multipart(path, id, parts).await?;
        let is_lost = std::mem::take(&mut self.settings().loses_completion);
        match is_lost {
            true => Err(outage()),
            false => Ok(result),
        }
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.connect()?;
        self.files.abort_multipart(path, id).await
    }
}
