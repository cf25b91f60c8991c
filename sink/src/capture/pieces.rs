//! Encodes the pages of a shard as a file, and cuts that file into pieces for an upload.
//!
//! A node aborts the read of a shard if no page is taken for a minute. When the store is slow or unavailable, the rest of the shard is
//! therefore *spooled*: read at full speed into a temporary file.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use hansa_backup::cipher::{Cipher, fresh_secret};
use hansa_backup::encryption::Key;
use hansa_backup::format::{Note, ShardEncoder};
use hansa_client::admin::ShardPage;
use tokio::task::spawn_blocking;

use crate::file::temporary_directory;
use crate::health::Health;

/// The size of the first parts of an upload. S3 requires at least 5 MiB.
const PART_BYTES: usize = 8 << 20;

/// The part size doubles after this many parts. The 10,000 parts that S3 allows then hold about 500 GB.
const PARTS_PER_SIZE: usize = 2000;

pub(super) enum Piece {
    Part(Bytes),
    /// The rest of the file, and the file's description.
    End(Bytes, Note),
}

/// The pieces of one file. The spooled parts come first, then the held piece, and then the pages that the node has yet to send.
pub(super) struct Pieces {
    pages: BoxStream<'static, anyhow::Result<ShardPage>>,
    /// `None` after the last page.
    encoder: Option<ShardEncoder<Vec<u8>>>,
    key: Arc<Key>,
    file: String,
    parts: usize,
    spool: Spool,
    /// The piece at which spooling has stopped.
    held: Option<Piece>,
}

impl Pieces {
    pub(super) fn new(
        pages: BoxStream<'static, anyhow::Result<ShardPage>>,
        key: Arc<Key>,
        file: String,
        plan_id: u64,
    ) -> anyhow::Result<Pieces> {
        Ok(Pieces {
            pages,
            encoder: Some(ShardEncoder::new(Vec::new(), file.clone(), plan_id)?),
            key,
            file,
            parts: 0,
            spool: Spool::default(),
            held: None,
        })
    }

    pub(super) async fn next(&mut self) -> anyhow::Result<Piece> {
        if let Some(part) = self.spool.pop().await? {
            return Ok(Piece::Part(part));
        }
        match self.held.take() {
            Some(piece) => Ok(piece),
            None => self.read().await,
        }
    }

    /// Reads the remaining pages from the node, as far as the spool has space for them.
    pub(super) async fn spool_rest(&mut self, health: &Health) -> anyhow::Result<()> {
        while self.held.is_none() {
            let piece = self.read().await?;
            if let Piece::Part(part) = &piece {
                let Err(error) = self.spool.push(part.clone()).await else {
                    continue;
                };
                health.warn(&format!(
                    "the store is slow, and {} cannot be buffered in {}, so the shard may have to be read again \
                     (set TMPDIR to use another directory): {error:#}",
                    self.file,
                    temporary_directory().display()
                ));
            }
            self.held = Some(piece);
        }
        Ok(())
    }

    async fn read(&mut self) -> anyhow::Result<Piece> {
        let size = PART_BYTES << (self.parts / PARTS_PER_SIZE).min(4);
        let mut encoder = self
            .encoder
            .take()
            .context("internal error: the shard has no more pages")?;
        while encoder.output().len() <= size {
            let Some(page) = self.pages.try_next().await? else {
                let (rest, note) = encoder.finish()?;
                return Ok(Piece::End(rest.into(), note));
            };
            encoder.add(&self.key.encrypt(&self.file, &page))?;
        }
        let rest = encoder.output().split_off(size);
        let part = std::mem::replace(encoder.output(), rest);
        self.encoder = Some(encoder);
        self.parts += 1;
        Ok(Piece::Part(part.into()))
    }
}

/// A queue of parts in a temporary file.
#[derive(Default)]
struct Spool {
    /// `None` until the first part is added.
    file: Option<Arc<SpoolFile>>,
    /// The offset and the stored length of each part.
    parts: VecDeque<(u64, usize)>,
    end: u64,
}

impl Spool {
    async fn push(&mut self, part: Bytes) -> anyhow::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => Arc::new(spawn_blocking(SpoolFile::create).await??),
        };
        self.file = Some(Arc::clone(&file));
        let offset = self.end;
        let length = spawn_blocking(move || file.write(offset, &part)).await??;
        self.parts.push_back((offset, length));
        self.end += length as u64;
        Ok(())
    }

    async fn pop(&mut self) -> anyhow::Result<Option<Bytes>> {
        let (Some(file), Some((offset, length))) = (self.file.clone(), self.parts.pop_front())
        else {
            return Ok(None);
        };
        let part = spawn_blocking(move || file.read(offset, length)).await?;
        Ok(Some(part.context("cannot read a temporary file")?))
    }
}

/// A file without a name, which disappears when the process is killed. Its key exists only in memory.
struct SpoolFile {
    file: File,
    cipher: Cipher,
}

impl SpoolFile {
    fn create() -> anyhow::Result<SpoolFile> {
        Ok(SpoolFile {
            file: tempfile::tempfile_in(temporary_directory())?,
            cipher: Cipher::new(&fresh_secret()),
        })
    }

    /// Appends a part, and returns its stored length.
    fn write(&self, offset: u64, part: &[u8]) -> anyhow::Result<usize> {
        let stored = self.cipher.wrap(b"", part);
        // The disk may also hold the data of a node.
        let disk = rustix::fs::fstatvfs(&self.file)?;
        ensure!(
            offset + 2 * stored.len() as u64 <= disk.f_bavail.saturating_mul(disk.f_frsize),
            "the file would take more than half of the free space"
        );
        self.file.write_all_at(&stored, offset)?;
        Ok(stored.len())
    }

    fn read(&self, offset: u64, length: usize) -> anyhow::Result<Bytes> {
        let mut stored = vec![0_u8; length];
        self.file.read_exact_at(&mut stored, offset)?;
        let part = self.cipher.unwrap(b"", &stored);
        Ok(Bytes::from(part.context("the file is damaged")?))
    }
}
