//! The settings of the local store.

use std::time::Duration;

use super::memory;
use super::problem::{Problem, SettingsError};
use super::source::Partial;
use super::units::{Size, Span};
use crate::store::Options;
use crate::store::verify::Verification;

/// With `auto`, the cache takes the available memory divided by this number. The rest is left to requests and to the
/// operating system's cache of the store's files.
const MEMORY_DIVISOR: u64 = 4;

/// The smallest cache, in bytes. The engine divides its cache into up to 256 shards, and each must hold a block.
const CACHE_BYTES_MIN: u64 = 4 << 20;

/// The settings of a node's store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageSettings {
    /// Memory for the storage engine's cache and write buffers, in bytes.
    pub cache_bytes: u64,
    /// How much of the store the node verifies at startup.
    pub verification: Verification,
    /// The time in which the background scrub aims to read the whole store.
    pub scrub_period: Duration,
}

/// The default has a small cache, which suits a program that embeds nodes. [`StorageSettings::load`] sizes the cache for the machine
/// instead.
impl Default for StorageSettings {
    fn default() -> StorageSettings {
        StorageSettings {
            cache_bytes: Options::default().cache_bytes,
            verification: Verification::default(),
            scrub_period: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl StorageSettings {
    /// Merges the sources, and reads these settings from them.
    ///
    /// # Errors
    /// [`SettingsError`] with the first invalid value.
    pub fn load(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<StorageSettings, SettingsError> {
        StorageSettings::read(&Partial::merge(flags, environment, file))
    }

    pub(super) fn read(partial: &Partial) -> Result<StorageSettings, SettingsError> {
        Ok(StorageSettings {
            cache_bytes: cache_bytes(partial, memory::available_bytes)?,
            verification: partial.parse("verify", "use auto or full")?,
            scrub_period: partial
                .parse::<Span>("scrub_period", "use a duration such as 24h or 7d")?
                .0,
        })
    }

    /// The options with which the store is opened.
    pub fn options(&self) -> Options {
        Options {
            cache_bytes: self.cache_bytes,
            ..Options::default()
        }
    }
}

/// Reads the `cache` setting.
fn cache_bytes(
    partial: &Partial,
    available_bytes: impl FnOnce() -> Option<u64>,
) -> Result<u64, SettingsError> {
    let text = partial.text("cache")?;
    if text == "auto" {
        let share = available_bytes().map_or(0, |it| it / MEMORY_DIVISOR);
        return Ok(share.max(Options::default().cache_bytes));
    }
    let advice = "use auto or a size such as 256MiB";
    let Size(bytes) = partial.parse::<Size>("cache", advice)?;
    if bytes < CACHE_BYTES_MIN {
        let what = format!(
            "`{text}`: the cache must have at least {}MiB",
            CACHE_BYTES_MIN >> 20
        );
        return Err(Problem::new("cache", what, advice)
            .at(partial.place("cache"))
            .into());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn flag(value: &str) -> Partial {
        Partial::flags([("cache", value.to_owned())]).unwrap()
    }

    #[test]
    fn cache_defaults_to_a_quarter_of_the_available_memory() {
        let default =
            |available: Option<u64>| cache_bytes(&Partial::defaults(), || available).unwrap();
        assert_eq!(default(Some(8 << 30)), 2 << 30);
        assert_eq!(default(Some(32 << 20)), 16 << 20);
        assert_eq!(default(None), 16 << 20);
    }

    #[test]
    fn cache_comes_from_the_flag_the_environment_or_the_file() {
        let file = || Partial::file_text(Path::new("node.toml"), "cache = \"1GiB\"").unwrap();
        let environment = || Partial::environment([("HANSA_CACHE".to_owned(), "64MiB".to_owned())]);
        let load = |flags, environment| {
            let storage = StorageSettings::load(flags, environment, file()).unwrap();
            storage.options().cache_bytes
        };
        assert_eq!(load(flag("256MiB"), environment()), 256 << 20);
        assert_eq!(load(Partial::default(), environment()), 64 << 20);
        assert_eq!(load(Partial::default(), Partial::default()), 1 << 30);
    }

    #[test]
    fn cache_rejects_invalid_and_tiny_sizes() {
        for (value, problem) in [("256", "the unit must be"), ("0MiB", "at least 4MiB")] {
            let error = cache_bytes(&flag(value), || None).unwrap_err().to_string();
            assert!(
                error.contains("--cache") && error.contains(problem),
                "{error}"
            );
        }
    }
}
