//! The settings of a Delta table sink.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::{SPANS, Sink, SinkKind, time};
use crate::lake::{Lake, TableLocation};

/// The default commit interval of a Delta table. It gives reasonably large files that are still fresh enough for reports.
const EVERY: Duration = Duration::from_secs(300);

/// The range of `keep`. A table loses whole days, so a shorter period would promise more than it does.
const KEEPS: RangeInclusive<Duration> =
    Duration::from_secs(24 * 3600)..=Duration::from_secs(36_525 * 24 * 3600);

/// The S3 storage classes whose objects can be read without a restore request.
const STORAGE_CLASSES: [&str; 5] = [
    "STANDARD",
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "GLACIER_IR",
];

impl Sink {
    pub(super) fn lake(&self, to: &str) -> anyhow::Result<SinkKind> {
        self.takes_only(
            "a table",
            &[&["every", "keep", "storage_class", "writers_only"]],
        )?;
        let location = TableLocation::parse(to)?;
        ensure!(
            self.storage_class.is_none() || matches!(location, TableLocation::Bucket { .. }),
            "`storage_class` does not apply to a table in a directory: remove it"
        );
        let (every, keep) = (self.every.as_ref(), self.keep.as_deref());
        let class = self.storage_class.as_deref();
        Ok(SinkKind::Lake(Lake {
            location,
            every: every.map_or(Ok(EVERY), |it| time("every", it, SPANS))?,
            keep: keep.map(|it| time("keep", it, KEEPS)).transpose()?,
            storage_class: class.map(storage_class).transpose()?,
            has_existed: false.into(),
        }))
    }
}

fn storage_class(name: &str) -> anyhow::Result<&'static str> {
    let class = STORAGE_CLASSES.into_iter().find(|it| *it == name);
    class.with_context(|| {
        format!(
            "`storage_class` is {name:?}: use a class that can be read without a restore request, \
             which is one of {}",
            STORAGE_CLASSES.join(", ")
        )
    })
}
