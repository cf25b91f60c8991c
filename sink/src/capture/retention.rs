//! Retention. [`expire`] removes from the catalog what no restore within the window needs. After that catalog is
//! committed, [`sweep`] deletes the files.

use std::fs;
use std::io;
use std::path::Path as FilePath;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;

use crate::archive::settings::Kind;
use crate::archive::storage::Storage;
use crate::archive::{Catalog, Chain, Full, layout};

/// The number of files that are deleted together, which is the limit of one S3 request.
const DELETES_AT_ONCE: usize = 1000;

/// Removes what is needed only to restore times before the cutoff. Returns whether any files have become garbage.
///
/// A selected keyspace always keeps its newest restorable time, however old that time is. Held full backups also stay. Incomplete times
/// count like any others, so that the archive does not grow while a region stays away.
pub(super) fn expire(catalog: &mut Catalog, cutoff_ms: u64, selected: &[&str]) -> bool {
    let mut protected = Vec::new();
    for name in selected {
        let chains = catalog.chains_of(name);
        protected.extend(chains.last().map(|it| it.id));
        protected.extend(
            chains
                .iter()
                .rfind(|it| it.range().is_some())
                .map(|it| it.id),
        );
        let with_keys = chains.iter().rfind(|it| it.range_with_keys().is_some());
        protected.extend(with_keys.map(|it| it.id));
    }
    // The chain before a gap is the record of that gap, so it stays while the gap overlaps the window.
    for name in catalog.keyspaces() {
        let gaps = catalog.gaps(name);
        for gap in gaps
            .iter()
            .filter(|it| it.to_ms.is_some_and(|to_ms| to_ms > cutoff_ms))
        {
            let chains = catalog.chains_of(name).into_iter();
            protected.extend(
                chains
                    .filter(|it| it.end_ms() == gap.from_ms)
                    .map(|it| it.id),
            );
        }
    }
    let running_ms = catalog.timeline.running_ms;
    let is_needed = |chain: &Chain| {
        protected.contains(&chain.id)
            || chain.end_ms() >= cutoff_ms
            || chain.unfinished.is_some()
            || chain
                .fulls
                .iter()
                .any(|it| it.complete_ms >= cutoff_ms || is_held(it, running_ms))
    };
    let before = catalog.chains.len();
    catalog.chains.retain(is_needed);
    let mut has_garbage = catalog.chains.len() < before;
    for chain in &mut catalog.chains {
        has_garbage |= trim(chain, cutoff_ms, running_ms);
    }
    has_garbage |= trim_settings(catalog);
    has_garbage
}

/// Removes the versions of the settings that were replaced before the oldest full backup.
fn trim_settings(catalog: &mut Catalog) -> bool {
    let fulls = catalog.chains.iter().flat_map(|it| &it.fulls);
    let Some(oldest_ms) = fulls.map(|it| it.complete_ms).min() else {
        return false;
    };
    let mut has_garbage = false;
    for kind in Kind::ALL {
        let versions = catalog.versions_mut(kind);
        let first = versions.iter().rposition(|it| it.since_ms <= oldest_ms);
        let first = first.unwrap_or(0);
        versions.drain(..first);
        has_garbage |= first > 0;
    }
    has_garbage
}

pub(super) fn is_held(full: &Full, running_ms: u64) -> bool {
    full.held_until_running_ms > running_ms
}

/// Removes the full backups that a later one replaces for every time from the cutoff on, and the segments before the remaining ones
/// and the anchor.
fn trim(chain: &mut Chain, cutoff_ms: u64, running_ms: u64) -> bool {
    let before = (chain.fulls.len(), chain.first_segment);
    let newest_by = |time_ms: u64| {
        chain
            .fulls
            .iter()
            .rfind(|it| it.complete_ms <= time_ms)
            .map(|it| it.id)
    };
    // While the change stream is paused or the keys of data subjects are not saved, the newer full backups are not restorable yet.
    let needed = [
        newest_by(cutoff_ms),
        newest_by(cutoff_ms.min(chain.end_ms())),
        chain.keys_ms.and_then(|it| newest_by(cutoff_ms.min(it))),
    ];
    chain.fulls.retain(|it| {
        it.complete_ms > cutoff_ms || needed.contains(&Some(it.id)) || is_held(it, running_ms)
    });

    chain.release_anchor();
    let fulls = chain.fulls.iter().chain(&chain.unfinished);
    let anchor = chain.anchor.iter().filter(|_| chain.ended.is_none());
    let starts = fulls.map(|it| it.first_segment);
    let first = starts.chain(anchor.map(|it| it.next_segment)).min();
    chain.first_segment = first.unwrap_or(chain.next_segment);
    let first_term = chain.term_of(chain.first_segment);
    chain.terms.retain(|it| it.term >= first_term);

    let oldest_id = chain.fulls.first().map_or(0, |it| it.id);
    chain.holes.retain(|it| oldest_id < it.filled_from);
    let oldest_ms = chain.range().map_or(0, |it| *it.start());
    chain
        .lost_writes
        .retain(|it| it.to_ms >= cutoff_ms.min(oldest_ms));
    before != (chain.fulls.len(), chain.first_segment)
}

/// Deletes expired files, and the files that interrupted writers have left. The catalog must have been committed.
pub(super) async fn sweep(storage: &Storage, catalog: &Catalog) -> anyhow::Result<()> {
    let mut garbage = Vec::new();
    for directory in [layout::KEYSPACES, layout::SETTINGS] {
        let mut files = storage.objects.list(Some(&Path::from(directory)));
        while let Some(file) = files.try_next().await? {
            if layout::is_garbage(file.location.as_ref(), catalog) {
                garbage.push(Ok(file.location));
            }
            if garbage.len() == DELETES_AT_ONCE {
                delete(storage, std::mem::take(&mut garbage)).await?;
            }
        }
    }
    delete(storage, garbage).await?;
    if let Some(folder) = storage.folder.clone() {
        let term = catalog.term;
        let remove = move || {
            remove_partial_files(&folder, layout::CATALOG, term)?;
            remove_partial_files(&folder, layout::SETTINGS, term)?;
            remove_partial_files(&folder, layout::KEYSPACES, term)
        };
        tokio::task::spawn_blocking(remove).await??;
    }
    Ok(())
}

async fn delete(storage: &Storage, paths: Vec<object_store::Result<Path>>) -> anyhow::Result<()> {
    let mut outcomes = storage.objects.delete_stream(stream::iter(paths).boxed());
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Deletes the partial files that earlier terms have left in one directory of a local archive and below it. The object store names
/// such a file `PATH#NUMBER`, and omits it from listings.
fn remove_partial_files(root: &FilePath, directory: &str, term: u64) -> io::Result<()> {
    let entries = match fs::read_dir(root.join(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
        let Some((target, _)) = path.split_once('#') else {
            if entry.file_type()?.is_dir() {
                remove_partial_files(root, &path, term)?;
            }
            continue;
        };
        let written_in = layout::catalog_sequence(target).or_else(|| layout::term_of(target));
        // The partial catalog of a killed writer has the number with which this term began.
        if layout::catalog_sequence(target) == Some(term) || written_in.is_some_and(|it| it < term)
        {
            fs::remove_file(entry.path())?;
            // This succeeds only if the directory is now empty.
            let _ = fs::remove_dir(root.join(directory));
        }
    }
    Ok(())
}
