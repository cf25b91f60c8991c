//! One `[[backup]]` table of the configuration file.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use hansa_backup::provider::Provider;
use serde::Deserialize;

use super::sink::{check_name, time};
use crate::archive::ArchiveLocation;
use crate::capture::Backup;
use crate::clock::format_period;

const DAY_S: u64 = 24 * 3600;

const EVERY: Duration = Duration::from_secs(10);

/// The range of `every`. A takeover leaves up to five intervals at risk, which must stay below a minute.
const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=EVERY;

const FULL_EVERY: Duration = Duration::from_secs(DAY_S);

const KEEP: Duration = Duration::from_secs(7 * DAY_S);

/// The range of `full_every` and `keep`, which ends at ten years.
const PERIODS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(3652 * DAY_S + DAY_S / 2);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupTable {
    /// The name in logs and metrics, made of letters, digits, `-` and `_`. It must be unique in the file.
    pub(super) name: String,
    /// The location: `file:///FOLDER` or `s3://BUCKET/PREFIX`. Each backup needs its own location.
    to: String,
    /// The keyspaces to back up, with their parts. Default: all keyspaces, including those created later.
    keyspaces: Option<Vec<String>>,
    /// The keyspaces or parts to exclude. Default: none.
    #[serde(default)]
    without: Vec<String>,
    /// The interval at which changes are saved, from 1 s to 10 s. Default: `"10s"`.
    every: Option<String>,
    /// The interval between the full backups of a keyspace, from 1 s to 10 years. A restore replays the changes since
    /// the last one. Default: `"24h"`.
    full_every: Option<String>,
    /// The retention window, from 1 s to 10 years. Default: `"7d"`.
    keep: Option<String>,
    /// The key provider that encrypts the backup: `file:PATH` or `command:PATH`. Default: no encryption.
    encrypt_with: Option<String>,
    /// The location for the keys of data subjects: `file:///FOLDER` or `s3://BUCKET/PREFIX`. It must not keep deleted files, and needs
    /// `encrypt_with`. Default: the keys are not saved.
    keys_to: Option<String>,
}

impl BackupTable {
    pub(super) fn settings(&self) -> anyhow::Result<Backup> {
        check_name(&self.name)?;
        ensure!(
            self.to.starts_with("file://") || self.to.starts_with("s3://"),
            "`to` must start with file:// or s3://"
        );
        ensure!(
            self.keyspaces.as_ref().is_none_or(|it| !it.is_empty()),
            "`keyspaces` is empty: list at least one keyspace, or remove the setting to back up all keyspaces"
        );
        let keyspaces = self.keyspaces.clone().unwrap_or_default();
        ensure!(
            !keyspaces.iter().chain(&self.without).any(String::is_empty),
            "`keyspaces` or `without` contains an empty name: remove it"
        );
        let provider = self.encrypt_with.as_ref().map(|it| {
            let provider = it.parse::<Provider>().ok();
            provider
                .context("`encrypt_with` is not a key provider: write file:PATH or command:PATH")
        });
        let duration = |setting: &str,
                        text: Option<&str>,
                        default: Duration,
                        range: RangeInclusive<Duration>| {
            text.map_or(Ok(default), |it| time(setting, it, range))
        };
        let location: ArchiveLocation = self.to.parse()?;
        if let Some(address) = &self.keys_to {
            self.check_keys_to(address, &location)?;
        }
        Ok(Backup {
            location,
            keyspaces,
            without: self.without.clone(),
            every: duration("every", self.every.as_deref(), EVERY, INTERVALS)?,
            full_every: duration(
                "full_every",
                self.full_every.as_deref(),
                FULL_EVERY,
                PERIODS,
            )?,
            keep: duration("keep", self.keep.as_deref(), KEEP, PERIODS)?,
            provider: provider.transpose()?,
            keys_to: self.keys_to.clone(),
        })
    }

    fn check_keys_to(&self, address: &str, archive: &ArchiveLocation) -> anyhow::Result<()> {
        ensure!(
            address.starts_with("file://") || address.starts_with("s3://"),
            "`keys_to` must start with file:// or s3://"
        );
        let location = address.parse::<ArchiveLocation>().context("`keys_to`")?;
        ensure!(
            !location.overlaps(archive),
            "`keys_to` and `to` overlap, so a copy of the backup could contain the keys of erased subjects: use separate locations"
        );
        ensure!(
            self.encrypt_with.is_some(),
            "`keys_to` needs `encrypt_with`, because the keys of data subjects are saved only in encrypted form"
        );
        Ok(())
    }
}

/// Describes settings that are valid, but probably a mistake.
pub(super) fn warning(backup: &Backup) -> Option<String> {
    let [keep, full_every] =
        [backup.keep, backup.full_every].map(|it| format_period(it.as_millis() as u64));
    (backup.keep < backup.full_every).then(|| {
        format!(
            "warning: `keep` ({keep}) is shorter than `full_every` ({full_every}), so only the last {keep} are sure to be \
             restorable. The unit `m` means minutes: for three months, write \"90d\""
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(lines: &str) -> anyhow::Result<Backup> {
        toml::from_str::<BackupTable>(&format!("name = 'main'\n{lines}"))?.settings()
    }

    #[test]
    fn keep_that_is_shorter_than_full_every_causes_a_warning() {
        let warn = |line: &str| warning(&settings(&format!("to = 'file:///b'\n{line}")).unwrap());
        let text = warn("keep = '3m'").unwrap();
        assert!(
            text.contains("`keep` (3m) is shorter than `full_every` (1d)"),
            "{text}"
        );
        assert_eq!(warn("keep = '24h'"), None);
    }

    #[test]
    fn backup_table_has_defaults_and_rejects_invalid_settings() {
        let backup = settings("to = 's3://bucket/hansa'").unwrap();
        assert_eq!(
            (backup.every, backup.full_every, backup.keep),
            (EVERY, FULL_EVERY, KEEP)
        );
        assert!(settings("to = 'file:///b'\nkeep = '10years'").is_ok());
        let with_keys = "to = 's3://b/main'\nkeys_to = 's3://b/main-keys'\nencrypt_with = 'file:k'";
        assert!(settings(with_keys).unwrap().keys_to.is_some());
        for (lines, expected) in [
            ("to = 'file:///b'\nkeys_to = 'k'", "`keys_to` must start"),
            ("to = 'file:///b'\nkeys_to = 'file:///b/k'", "overlap"),
            ("to = 's3://b/main'\nkeys_to = 's3://b'", "overlap"),
            ("to = 'file:///b'\nkeys_to = 'file:///k'", "`encrypt_with`"),
            ("to = 'backups'", "must start with"),
            ("to = 's3://user:secret@bucket'", "invalid backup location"),
            ("to = 'file:///b'\nkeyspaces = []", "`keyspaces` is empty"),
            ("to = 'file:///b'\nwithout = ['']", "empty name"),
            ("to = 'file:///b'\nevery = '1m'", "from 1s to 10s"),
            ("to = 'file:///b'\nkeep = '0s'", "`keep`"),
            (
                "to = 'file:///b'\nencrypt_with = 'secret'",
                "not a key provider",
            ),
        ] {
            let error = settings(lines).err().unwrap().to_string();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
