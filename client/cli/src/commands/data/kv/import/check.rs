//! Reads the whole input before the first write, so that an error leaves the cluster unchanged.

use std::io;

use super::args::ImportArgs;
use super::copy::CopyCheck;
use super::duplicates::{Duplicates, KeyLog};
use super::file::ChangeReader;
use super::source::Source;
use super::wanted;
use crate::commands::data::kv::line::Change;
use crate::terminal::exit::Failure;
use crate::terminal::progress::ProgressBar;

const DUPLICATE_RECORDS: &str = "To keep all records, choose a unique --key, or add --sort with a column or field that distinguishes \
     them. To keep only the last record of each key, add --last-wins";

const DUPLICATE_SIBLINGS: &str = "These are concurrent values from a keyspace of type multi. To keep them all, import into a keyspace \
     of that type. To keep only the last value of each key, add --last-wins";

fn temporary_file_failure(error: io::Error) -> Failure {
    Failure::local(format!(
        "cannot use a temporary file: {error}; set TMPDIR to a directory with 24 free bytes for each record; nothing was imported"
    ))
}

/// Checks the input. Returns it again from its start, and the records that `--last-wins` leaves out.
pub(super) fn run(
    mut source: Source,
    args: &ImportArgs,
    copy: Option<CopyCheck>,
) -> Result<(Source, Duplicates), Failure> {
    let recording = (!source.is_regular_file).then(|| source.record());
    let changes = ChangeReader::of(source, args.encoding, args.records().as_ref())?;
    let duplicates = check_writes(changes, args, copy)?;
    let again = match recording {
        Some(recording) => recording.replay().map_err(temporary_file_failure)?,
        None => Source::open(&args.file)?,
    };
    Ok((again, duplicates))
}

fn check_writes(
    changes: ChangeReader,
    args: &ImportArgs,
    mut copy: Option<CopyCheck>,
) -> Result<Duplicates, Failure> {
    let (origin, has_records) = (changes.origin.clone(), args.records().is_some());
    let (bar, mut keys) = (ProgressBar::new(), KeyLog::new());
    for (number, write) in wanted(changes, args) {
        bar.show(origin.taken(), origin.size, || format!("checked {number}"));
        let wrong = |what: String| origin.wrong(number, &format!("{what}; nothing was imported"));
        let write = write.map_err(wrong)?;
        if let Some(copy) = &mut copy {
            copy.check(&write).map_err(wrong)?;
        }
        // Increments add up, and elements join their set, so only a put can lose a record. In the export format, a later write to a
        // row is an intended change.
        let must_be_unique = has_records || copy.as_ref().is_some_and(CopyCheck::loses_siblings);
        if must_be_unique && matches!(write.change, Change::Put(_)) {
            let added = keys.add(number, &write.key);
            added.map_err(temporary_file_failure)?;
        }
    }
    let duplicates = keys.into_duplicates().map_err(temporary_file_failure)?;
    if duplicates.count() == 0 || args.last_wins {
        return Ok(duplicates);
    }
    let advice = match has_records {
        true => DUPLICATE_RECORDS,
        false => DUPLICATE_SIBLINGS,
    };
    Err(Failure::local(format!(
        "{}: some records have the same key, and would overwrite each other: {}. Nothing was imported. {advice}",
        origin.name,
        duplicates.describe(origin.unit)
    )))
}
