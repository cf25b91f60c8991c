//! Reads a whole archive, and works out which restorable times its damaged files cost.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::RangeInclusive;

use anyhow::ensure;
use hansa_backup::format::{MANIFEST, PLAN, Plan, TextFormat};
use object_store::path::Path;

use super::calendar::Calendar;
use super::catalog::format_range;
use super::keys::KeyStore;
use super::segment::Segment;
use super::settings::Kind;
use super::{Archive, Chain, Full, ShardReader, layout};
use crate::store::is_outage;

/// The result of reading a whole archive.
#[derive(Default, Debug)]
pub(crate) struct Report {
    pub(super) files: u64,
    gaps: usize,
    /// Each damaged or missing file, and what is wrong with it.
    pub(crate) damaged: Vec<(Path, String)>,
    /// The times that the catalog lists as restorable, but to which a restore fails, each with its keyspace.
    pub(crate) lost: Vec<(String, RangeInclusive<u64>)>,
    /// The keyspaces that have damaged files, but have lost no time.
    unharmed: Vec<String>,
}

impl Report {
    pub(crate) fn is_intact(&self) -> bool {
        self.damaged.is_empty() && self.gaps == 0
    }

    /// Records the outcome of reading one file. An outage says nothing about the file, so it ends the verification.
    fn add<T>(&mut self, path: Path, outcome: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        self.files += 1;
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_outage(&error) => Err(error.context(path.to_string())),
            Err(error) => {
                self.damaged.push((path, format!("{error:#}")));
                Ok(None)
            }
        }
    }

    pub(super) fn text(&self, calendar: &Calendar) -> String {
        let mut text = String::new();
        for (path, what) in &self.damaged {
            let _ = writeln!(text, "{path}: {what}");
        }
        for (name, range) in &self.lost {
            let range = format_range(range, calendar);
            let _ = writeln!(text, "lost: `{name}` cannot be restored {range}");
        }
        for name in &self.unharmed {
            let _ = writeln!(
                text,
                "no time is lost: `{name}` can be restored from its other files"
            );
        }
        let (files, damaged, gaps) = (self.files, self.damaged.len(), self.gaps);
        let _ = match self.is_intact() {
            true => writeln!(text, "intact: {files} files"),
            false => writeln!(
                text,
                "not intact: {damaged} of {files} files are damaged or missing, gaps: {gaps}"
            ),
        };
        text
    }
}

/// The state of one chain's files.
#[derive(Default)]
struct Findings {
    intact_fulls: Vec<Full>,
    /// The `through_ms` of each segment, or `None` if the segment is damaged.
    segments: BTreeMap<u64, Option<u64>>,
}

impl Findings {
    /// The last time to which a restore from this full backup reads no damaged segment. See `Segments` in `archive.rs`.
    fn last_ms(&self, chain: &Chain, full: &Full) -> u64 {
        let mut passed_ms: u64 = 0;
        for (_, through_ms) in self.segments.range(full.first_segment..) {
            match through_ms {
                Some(through_ms) => passed_ms = passed_ms.max(*through_ms),
                None => return passed_ms.saturating_sub(chain.late_ms),
            }
        }
        chain.end_ms()
    }

    /// The restorable times that no intact full backup reaches.
    fn lost_times(&self, chain: &Chain) -> Vec<RangeInclusive<u64>> {
        let Some((mut next_ms, end_ms)) = chain.range().map(RangeInclusive::into_inner) else {
            return Vec::new();
        };
        let fulls = self.intact_fulls.iter();
        let mut reached: Vec<(u64, u64)> = fulls
            .map(|it| (it.complete_ms, self.last_ms(chain, it).min(end_ms)))
            .filter(|it| it.0 <= it.1)
            .collect();
        reached.sort_unstable();
        let mut lost = Vec::new();
        for (from_ms, to_ms) in reached {
            if next_ms < from_ms {
                lost.push(next_ms..=from_ms - 1);
            }
            next_ms = next_ms.max(to_ms + 1);
        }
        if next_ms <= end_ms {
            lost.push(next_ms..=end_ms);
        }
        lost
    }
}

/// Reads every file in the archive's own location.
pub(crate) async fn verify(archive: &Archive) -> anyhow::Result<Report> {
    let (catalog, mut report) = (archive.catalog(), Report::default());
    report.gaps = catalog
        .keyspaces()
        .into_iter()
        .map(|it| catalog.gaps(it).len())
        .sum();
    let mut chains = Vec::new();
    for chain in &catalog.chains {
        let mut findings = Findings::default();
        for full in &chain.fulls {
            if verify_full(archive, chain, full, &mut report).await? {
                findings.intact_fulls.push(full.clone());
            }
        }
        for index in chain.first_segment..chain.next_segment {
            let path = layout::segment(chain, index, chain.term_of(index));
            let segment = Segment::read(&archive.storage, catalog.id, &path).await;
            let through_ms = report.add(path, segment)?.map(|it| it.through_ms);
            findings.segments.insert(index, through_ms);
        }
        chains.push((chain, findings));
    }
    for kind in Kind::ALL {
        for version in catalog.versions(kind).iter().filter(|it| !it.is_denied) {
            let path = layout::settings(kind, version);
            let file = Segment::read(&archive.storage, catalog.id, &path).await;
            report.add(path, file)?;
        }
    }
    if report.damaged.is_empty() {
        return Ok(report);
    }
    // A running backup may have deleted expired files in the meantime.
    let newest = archive.storage.newest_catalog().await?;
    let newest = newest.as_ref().unwrap_or(catalog);
    report
        .damaged
        .retain(|(path, _)| !layout::is_garbage(path.as_ref(), newest));
    for (chain, findings) in chains {
        let (name, directory) = (&chain.keyspace.name, layout::chain_directory(chain));
        let mut damaged = report.damaged.iter();
        if !damaged.any(|it| it.0.prefix_matches(&directory)) {
            continue;
        }
        let oldest_ms = newest.ranges(name).first().map_or(0, |it| *it.start());
        for lost in findings.lost_times(chain) {
            let (from_ms, to_ms) = (oldest_ms.max(*lost.start()), *lost.end());
            if from_ms <= to_ms {
                report.lost.push((name.clone(), from_ms..=to_ms));
            }
        }
        if !report.unharmed.contains(name) {
            report.unharmed.push(name.clone());
        }
    }
    let lost = &report.lost;
    report
        .unharmed
        .retain(|name| lost.iter().all(|it| it.0 != *name));
    Ok(report)
}

/// Returns whether a restore can use the full backup. A restore does not read the plan.
async fn verify_full(
    archive: &Archive,
    chain: &Chain,
    full: &Full,
    report: &mut Report,
) -> anyhow::Result<bool> {
    let path = layout::full_file(chain, full, PLAN);
    let plan = archive.storage.read_text(&path).await.and_then(|bytes| {
        let plan = TextFormat::backup().decode::<Plan>(PLAN, &bytes);
        let plan = plan.map_err(anyhow::Error::msg)?;
        ensure!(
            plan.id == full.plan_id,
            "the file belongs to another backup"
        );
        Ok(())
    });
    report.add(path, plan)?;
    let damaged_before = report.damaged.len();
    let path = layout::full_file(chain, full, MANIFEST);
    let manifest = archive.read_manifest(&path, full).await;
    let notes = report.add(path, manifest)?.map(|it| it.files);
    for note in notes.unwrap_or_default() {
        let path = layout::full_file(chain, full, &note.file);
        let shard = ShardReader::new(&archive.storage, path.clone(), &note, full.plan_id);
        report.add(path, shard.check().await)?;
    }
    Ok(report.damaged.len() == damaged_before)
}

/// Adds the saved keys of data subjects to a report.
pub(crate) async fn verify_keys(
    archive: &Archive,
    store: &KeyStore,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut listing = store.list().await?;
    for (keyspace, saved) in &archive.catalog().keys {
        for shard in 0..saved.shards {
            let file = store.read_stored(&mut listing, keyspace, shard).await;
            let name = Path::from(format!("keys_to/{keyspace}/{shard:04}"));
            report.add(name, file)?;
        }
    }
    Ok(())
}
