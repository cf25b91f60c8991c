//! The errors of a store.

use std::io;
use std::path::PathBuf;

use hansa_consistency::port::{Damaged, Family};
use rustix::io::Errno;

use super::Engine;

/// The `what` of the `StoreError::Io` that reports a missing or wrong encryption key. Such errors are recognized by this text.
const NO_KEY: &str = "encryption at rest";

/// An error of a store. No message contains a key or a value.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A call to the operating system failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// A record fails its checksum. Other records are not affected.
    #[error(transparent)]
    Damaged(#[from] Damaged),
    /// An earlier sync or batch failed, so the store's files may lack applied batches. Writes are rejected until the store is
    /// reopened. Reads continue.
    #[error(
        "the store rejects writes until the node restarts, because of an earlier error: {cause}"
    )]
    Poisoned {
        /// The first failure.
        cause: String,
    },
    /// Free disk space is below the reserve that the store keeps for flushes and compactions. Nothing was applied. Writes are accepted
    /// again as soon as there is space.
    #[error("the disk is full: {free} bytes free, {needed} bytes needed")]
    Full {
        /// Free bytes on the store's file system.
        free: u64,
        /// The reserve plus the size of the batch, in bytes.
        needed: u64,
    },
    /// Another process, or another part of this one, has the directory open.
    #[error("the store in {} is in use; only one node can open a store at a time", dir.display())]
    InUse {
        /// The store's directory.
        dir: PathBuf,
    },
    /// Another engine created the directory.
    #[error("the store in {} {}", dir.display(), engine_mismatch(found, *wanted))]
    WrongEngine {
        /// The store's directory.
        dir: PathBuf,
        /// The engine its `FORMAT` file names.
        found: String,
        /// The requested engine.
        wanted: Engine,
    },
    /// A later version of Hansa wrote this data. It was not changed.
    #[error(
        "{what} has format {found}, but this version of Hansa reads formats up to {known}; run the version that wrote it"
    )]
    NewerFormat {
        /// A description of the data.
        what: String,
        /// Its format.
        found: u32,
        /// The newest format known here.
        known: u32,
    },
    /// A version that was never released wrote the store. It was not changed.
    #[error(
        "the store in {} has format {found}, which predates version 0.1.0, and this version of Hansa reads format \
         {known}; export the data with the version that wrote it, then start with an empty data directory", dir.display()
    )]
    OlderFormat {
        /// The store's directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
        /// The format that this version reads.
        known: u32,
    },
    /// The directory is not empty, but does not contain a recognizable store.
    #[error("{} is not a usable store directory: {what}", dir.display())]
    NotAStore {
        /// The directory.
        dir: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// The engine found its own files damaged, or failed with an unclassified error.
    #[error("storage engine {engine} failed: {what}")]
    Broken {
        /// The engine.
        engine: Engine,
        /// The engine's message.
        what: String,
    },
    /// A key is empty or too long. Nothing was applied.
    #[error("invalid key of {bytes} bytes in column family {}: a key must have 1 to {max} bytes", family.name(), max = super::KEY_BYTES_MAX)]
    KeyLength {
        /// The record's family.
        family: Family,
        /// The key's length.
        bytes: usize,
    },
    /// A value is too long. Nothing was applied.
    #[error(
        "a value of {bytes} bytes is too large for column family {}: the limit is {max} bytes",
        family.name(),
        max = super::VALUE_BYTES_MAX
    )]
    ValueTooLong {
        /// The record's family.
        family: Family,
        /// The value's length.
        bytes: usize,
    },
    /// The engine does not support the operation.
    #[error("storage engine {engine} cannot {what}")]
    Unsupported {
        /// The engine.
        engine: Engine,
        /// The unsupported operation.
        what: &'static str,
    },
}

impl StoreError {
    /// Whether the error shows that stored bytes differ from what was written, as opposed to a rejected system call. Engines report
    /// truncated or missing files as ordinary read errors, so those count too.
    pub fn is_damage(&self) -> bool {
        match self {
            StoreError::Damaged(_) => true,
            StoreError::Io { source, .. } => matches!(
                source.kind(),
                io::ErrorKind::InvalidInput
                    | io::ErrorKind::InvalidData
                    | io::ErrorKind::UnexpectedEof
                    | io::ErrorKind::NotFound
            ),
            _ => false,
        }
    }

    /// Whether this error, if found during verification, means that the store is unusable: damage, an engine failure or a failing
    /// device. An operator can fix the cause of any other error.
    pub fn condemns(&self) -> bool {
        match self {
            StoreError::Broken { .. } | StoreError::NotAStore { .. } => true,
            error => error.is_device_failure() || error.is_damage(),
        }
    }

    pub(super) fn is_device_failure(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if Errno::from_io_error(source) == Some(Errno::IO))
    }

    /// Whether the cause is a shortage of file descriptors, memory or disk space. The same call may succeed later.
    pub fn may_pass(&self) -> bool {
        let StoreError::Io { source, .. } = self else {
            return false;
        };
        matches!(
            Errno::from_io_error(source),
            Some(
                Errno::MFILE
                    | Errno::NFILE
                    | Errno::NOMEM
                    | Errno::NOBUFS
                    | Errno::NOSPC
                    | Errno::DQUOT
                    | Errno::AGAIN
                    | Errno::INTR
            )
        )
    }

    /// Creates the error for a missing or wrong encryption key. Such an error does not indicate damage.
    pub(crate) fn no_key(why: String) -> StoreError {
        StoreError::io(NO_KEY)(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }

    /// Whether an encryption key is missing or wrong, including during an outage of the key provider.
    pub(crate) fn is_no_key(&self) -> bool {
        matches!(self, StoreError::Io { what: NO_KEY, .. })
    }

    /// Creates the error for a key that is missing because the key provider is unavailable. A later attempt may succeed.
    pub(crate) fn provider_outage(why: String) -> StoreError {
        StoreError::io(NO_KEY)(io::Error::new(io::ErrorKind::NotConnected, why))
    }

    /// Whether [`StoreError::provider_outage`] created this error.
    pub(crate) fn is_provider_outage(&self) -> bool {
        matches!(self, StoreError::Io { what: NO_KEY, source } if source.kind() == io::ErrorKind::NotConnected)
    }

    /// For `map_err`: wraps an I/O error of the operation `what`.
    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> StoreError {
        move |source| StoreError::Io { what, source }
    }
}

/// The message for a store that was created by engine `found` while the node is configured for engine `wanted`. If `wanted` is the memory
/// engine, the message omits `found`, because such a node does not read the `FORMAT` file that names the store's engine.
fn engine_mismatch(found: &str, wanted: Engine) -> String {
    if wanted == Engine::Memory {
        return "was created by an on-disk engine, but the node is configured for memory; set `engine` to the engine \
                that created the store (fjall or sled), or start with an empty data directory"
            .to_owned();
    }
    format!(
        "was created by engine {found:?}, but the node is configured for {wanted}; set `engine = {found:?}`, or \
         start with an empty data directory"
    )
}
