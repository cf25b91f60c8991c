//! The bytes of the input, and a copy of them if a pipe must be read twice.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _, stdin};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tempfile::SpooledTempFile;

use crate::terminal::exit::Failure;

/// A copy of up to this many bytes stays in memory, so that a small import needs no temporary directory.
const COPY_MEMORY_BYTES: usize = 32 << 20;

/// An open file, pipe or standard input.
pub(super) struct Source {
    pub(super) bytes: Box<dyn Read + Send>,
    /// The name to use in messages.
    pub(super) name: String,
    /// The size in bytes, or 0 if it is unknown.
    pub(super) size: u64,
    /// Whether opening the path again gives the same bytes.
    pub(super) is_regular_file: bool,
}

/// The bytes that have been read from a source.
#[derive(Clone)]
pub(super) struct Recording {
    name: String,
    file: Arc<Mutex<SpooledTempFile>>,
}

/// A reader that adds all bytes to a recording.
struct Recorder {
    bytes: Box<dyn Read + Send>,
    recording: Recording,
}

impl Source {
    /// Opens the file at `path`, or standard input for `-`.
    pub(super) fn open(path: &Path) -> Result<Source, Failure> {
        if path.as_os_str() == "-" {
            return Ok(Source {
                bytes: Box::new(stdin()),
                name: "standard input".to_owned(),
                size: 0,
                is_regular_file: false,
            });
        }
        let name = path.display().to_string();
        let file = File::open(path).and_then(|file| Ok((file.metadata()?, file)));
        let (metadata, file) =
            file.map_err(|error| Failure::local(format!("cannot open {name}: {error}")))?;
        Ok(Source {
            bytes: Box::new(file),
            name,
            size: metadata.len(),
            is_regular_file: metadata.is_file(),
        })
    }

    /// Starts to record the bytes that are read from this source.
    pub(super) fn record(&mut self) -> Recording {
        let recording = Recording {
            name: self.name.clone(),
            file: Arc::new(Mutex::new(SpooledTempFile::new(COPY_MEMORY_BYTES))),
        };
        let bytes = std::mem::replace(&mut self.bytes, Box::new(io::empty()));
        self.bytes = Box::new(Recorder {
            bytes,
            recording: recording.clone(),
        });
        recording
    }
}

impl Recording {
    fn file(&self) -> MutexGuard<'_, SpooledTempFile> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a source that reads the recorded bytes from their start.
    pub(super) fn replay(self) -> io::Result<Source> {
        let size = self.file().stream_position()?;
        self.file().rewind()?;
        Ok(Source {
            name: self.name.clone(),
            bytes: Box::new(self),
            size,
            is_regular_file: false,
        })
    }
}

impl Read for Recording {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.file().read(into)
    }
}

impl Read for Recorder {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.bytes.read(into)?;
        let written = self.recording.file().write_all(&into[..read]);
        written.map_err(|error| {
            io::Error::other(format!(
                "cannot copy the input to a temporary file: {error}; import a regular file, or set TMPDIR to a directory with \
                 enough free space"
            ))
        })?;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_replays_a_pipe_that_does_not_fit_in_memory() {
        let size = COPY_MEMORY_BYTES as u64 + 5;
        let mut source = Source {
            bytes: Box::new(io::repeat(b'x').take(size)),
            name: "pipe".to_owned(),
            size: 0,
            is_regular_file: false,
        };
        let recording = source.record();
        io::copy(&mut source.bytes, &mut io::sink()).unwrap();
        assert!(recording.file().is_rolled());
        let mut again = recording.replay().unwrap();
        assert_eq!(again.size, size);
        assert_eq!(io::copy(&mut again.bytes, &mut io::sink()).unwrap(), size);
    }
}
