//! The files of an audit log. `N.log` starts with line N. Lines are appended to the newest file, and the oldest files
//! are deleted.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::line::{DROPPED, Event, Head, parse};
use crate::limits::{AUDIT_FILES_MAX, PAGE_BYTES_MAX};
use crate::mutant::{DiskMutant, DiskRules};
use crate::store::directory::{make_durable, sync_names};

/// The writer of a log's files.
pub(super) struct Files {
    folder: PathBuf,
    node: String,
    /// A new file is started when the newest file exceeds this size.
    file_bytes: u64,
    /// The number and hash of the log's last line. It is `None` until the files have been read, and after a failed write, which leaves the
    /// end unknown.
    head: Option<Head>,
}

pub(super) fn path_of(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number}.log"))
}

/// The numbers of the files, in order.
pub(super) fn numbers(folder: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        numbers.extend(
            name.to_str()
                .and_then(|it| it.strip_suffix(".log")?.parse::<u64>().ok()),
        );
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Reads at most one page of a file, starting at `offset`.
fn read_at(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    file.take(PAGE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The length in bytes of the complete lines at the start of `bytes`, or `None` if there is no complete line.
fn whole(bytes: &[u8]) -> Option<usize> {
    bytes.iter().rposition(|it| *it == b'\n').map(|at| at + 1)
}

/// Reads a page of lines, starting at a file number and an offset. Also returns the position of the next page. The page is empty at
/// the end of the log.
pub(super) fn page(
    folder: &Path,
    (first, offset): (u64, u64),
) -> io::Result<(Vec<u8>, (u64, u64))> {
    for number in numbers(folder)?.into_iter().filter(|it| *it >= first) {
        let offset = if number == first { offset } else { 0 };
        let mut bytes = read_at(&path_of(folder, number), offset)?;
        bytes.truncate(whole(&bytes).unwrap_or(bytes.len()));
        if !bytes.is_empty() {
            let next = offset + bytes.len() as u64;
            return Ok((bytes, (number, next)));
        }
    }
    Ok((Vec::new(), (first, offset)))
}

impl Files {
    pub(super) fn new(folder: PathBuf, node: &str, file_bytes: u64) -> Files {
        Files {
            folder,
            node: node.to_owned(),
            file_bytes,
            head: None,
        }
    }

    /// Appends one line for each event durably, and returns the new head of the log: the number and hash of its last line.
    pub(super) fn append(&mut self, mut events: Vec<Event>) -> io::Result<Head> {
        make_durable(&self.folder)?;
        let mut numbers = numbers(&self.folder)?;
        let mut head = self
            .head
            .take()
            .map_or_else(|| self.recover(&numbers), Ok)?;
        let mut newest = numbers.last().copied().unwrap_or(0);
        if numbers.is_empty()
            || fs::metadata(path_of(&self.folder, newest))?.len() > self.file_bytes
        {
            newest = newest.max(head.n) + 1;
            numbers.push(newest);
        }
        let (old, kept) = numbers.split_at(numbers.len().saturating_sub(AUDIT_FILES_MAX));
        if !old.is_empty() {
            events.push(Event::new(DROPPED, kept.first().map(u64::to_string)));
        }
        let text: String = events
            .into_iter()
            .map(|it| head.next(&self.node, it))
            .collect();
        let mut file = File::options()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(path_of(&self.folder, newest))?;
        let length = file.metadata()?.len();
        if length == 0 {
            sync_names(&self.folder)?;
        }
        let skips = DiskRules::of_process().broken(DiskMutant::AuditNotSynced);
        let written = file.write_all(text.as_bytes());
        if let Err(error) = written.and_then(|()| if skips { Ok(()) } else { file.sync_data() }) {
            // Remove the lines, because the caller writes its request counts again after a failure, which would log them twice. If
            // this also fails, `recover` continues after the last complete line.
            let _ = file.set_len(length);
            return Err(error);
        }
        for number in old {
            if let Err(error) = fs::remove_file(path_of(&self.folder, *number)) {
                tracing::warn!(%error, number, "cannot delete an old audit log file");
            }
        }
        Ok(self.head.insert(head).clone())
    }

    /// Finds the last valid line, and truncates a partial line that a crash left. Other invalid lines are kept as evidence.
    fn recover(&self, numbers: &[u64]) -> io::Result<Head> {
        for number in numbers.iter().rev() {
            let path = path_of(&self.folder, *number);
            let from = fs::metadata(&path)?
                .len()
                .saturating_sub(PAGE_BYTES_MAX as u64);
            let bytes = read_at(&path, from)?;
            let whole = whole(&bytes).unwrap_or(0);
            if whole < bytes.len() {
                File::options()
                    .write(true)
                    .open(&path)?
                    .set_len(from + whole as u64)?;
            }
            if let Some((_, head)) = bytes[..whole].rsplit(|it| *it == b'\n').find_map(parse) {
                return Ok(head);
            }
        }
        Ok(Head::default())
    }
}
