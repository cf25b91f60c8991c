//! The settings that decide what an archive contains and keeps. The catalog stores them, so that a process with other settings cannot
//! delete a backup by mistake.

use std::fmt;

use hansa_backup::format::Keyspace;
use serde::{Deserialize, Serialize};

use crate::clock::format_period;

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct Policy {
    /// Sorted, like `without`. Empty for all keyspaces.
    pub(crate) keyspaces: Vec<String>,
    pub(crate) without: Vec<String>,
    pub(crate) full_every_ms: u64,
    pub(crate) keep_ms: u64,
    /// The address of the key store. An instance without it would stop removing erased keys.
    #[serde(default)]
    pub(crate) keys_to: Option<String>,
}

impl Policy {
    pub(crate) fn selects(&self, keyspace: &Keyspace) -> bool {
        let is_excluded = !self.without.is_empty() && keyspace.is_among(&self.without);
        keyspace.is_among(&self.keyspaces) && !is_excluded
    }

    /// The name of each setting in the configuration file, and its value.
    fn settings(&self) -> [(&'static str, String); 5] {
        let list = |names: &[String], if_empty: &str| match names {
            [] => if_empty.to_owned(),
            _ => format!("{names:?}"),
        };
        [
            ("keyspaces", list(&self.keyspaces, "all")),
            ("without", list(&self.without, "none")),
            ("full_every", format_period(self.full_every_ms)),
            ("keep", format_period(self.keep_ms)),
            (
                "keys_to",
                self.keys_to.as_deref().unwrap_or("none").to_owned(),
            ),
        ]
    }

    /// Describes how the settings of a configuration file differ from these stored settings.
    pub(crate) fn differences(&self, file: &Policy) -> String {
        let mut differences = Vec::new();
        for ((name, stored), (_, value)) in self.settings().into_iter().zip(file.settings()) {
            if stored != value {
                differences.push(format!(
                    "`{name}` is {stored} in the backup and {value} in the file"
                ));
            }
        }
        differences.join(", ")
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = self.settings();
        let settings = settings.map(|(name, value)| format!("{name} = {value}"));
        f.write_str(&settings.join(", "))
    }
}
