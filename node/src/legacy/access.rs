//! The released types of the access rules.
//!
//! They convert through JSON. Both sides reject unknown fields and permissions, so a conversion fails instead of dropping a limit that
//! these types cannot represent. A check that cannot convert its arguments allows nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use hansa_consistency::key::{KeyspaceId, RegionId};
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use crate::access::{GrantLevel, Token};
use crate::settings::{Names, Problem, SettingsError};
use crate::unstable as new;

/// The released checks take no user name. Only `download` and `upload` grants use it, and these types cannot hold those grants.
const UNNAMED: &str = "";

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
    serde_json::to_value(value)
        .and_then(serde_json::from_value)
        .map_err(|it| it.to_string())
}

/// Declares the released permissions, whose successor has the same variants and more.
macro_rules! verbs {
    ($($verb:ident),+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[serde(rename_all = "lowercase")]
        pub enum Verb {
            $($verb,)+
        }

        impl Verb {
            fn successor(self) -> new::Verb {
                match self {
                    $(Verb::$verb => new::Verb::$verb,)+
                }
            }
        }
    };
}

verbs! {
    Get, Scan, Overlap, Put, Update, Delete, Read, Write, Status, Metrics, Operate, Backup, Erase, Audit, Access
}

impl Verb {
    pub fn is_global(self) -> bool {
        self.successor().is_global()
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Verb {
    type Err = Error;

    fn from_str(word: &str) -> Result<Verb, Error> {
        Verb::deserialize(StrDeserializer::new(word))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Need<'a> {
    pub verb: Verb,
    pub rows: Option<(KeyspaceId, &'a [u8])>,
    pub level: Option<GrantLevel>,
}

impl<'a> Need<'a> {
    pub fn to(verb: Verb) -> Need<'a> {
        Need {
            verb,
            rows: None,
            level: None,
        }
    }

    pub fn touches_keys(self, names: &Names) -> bool {
        self.successor().touches_keys(names)
    }

    #[must_use]
    pub fn of(self, keyspace: KeyspaceId, key: &'a [u8]) -> Need<'a> {
        Need {
            rows: Some((keyspace, key)),
            ..self
        }
    }

    fn successor(self) -> new::Need<'a> {
        new::Need {
            rows: self.rows,
            level: self.level,
            ..new::Need::to(self.verb.successor())
        }
    }
}

pub fn barred_by(names: &Names, need: Need<'_>, regions: [RegionId; 2]) -> Option<KeyspaceId> {
    need.successor().barred_by(names, regions)
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    pub may: Vec<Verb>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub levels: Option<Vec<GrantLevel>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_in: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_least: Option<u32>,
}

impl Grant {
    pub fn covers(&self, names: &Names, from: RegionId, need: Need<'_>) -> bool {
        convert::<new::Grant>(self)
            .is_ok_and(|it| it.covers(UNNAMED, names, from, need.successor()))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct User {
    pub roles: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offline: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<Token>,
}

impl User {
    pub fn region(&self, names: &Names) -> Option<RegionId> {
        names.region(self.region.as_ref()?)
    }

    pub fn caller_region(&self, names: &Names, default: RegionId) -> Result<RegionId, &str> {
        match self.region.as_deref() {
            Some(name) => names.region(name).ok_or(name),
            None => Ok(default),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Rules {
    format: u32,
    pub version: u64,
    pub denied: BTreeSet<String>,
    pub roles: BTreeMap<String, Vec<Grant>>,
    pub users: BTreeMap<String, User>,
}

impl Default for Rules {
    fn default() -> Rules {
        Rules {
            format: 1,
            version: 0,
            denied: BTreeSet::new(),
            roles: BTreeMap::new(),
            users: BTreeMap::new(),
        }
    }
}

impl Rules {
    pub fn replaced_by(&self, path: &Path, names: &Names) -> Result<Rules, SettingsError> {
        let unsupported = |why: String| {
            let what = format!("this type cannot represent the access rules: {why}");
            Problem::new("", what, "use `hansa access apply`")
        };
        let current: new::Rules = convert(self).map_err(unsupported)?;
        let next: Rules = convert(&current.replaced_by(path, names)?).map_err(unsupported)?;
        Ok(next)
    }

    pub fn from_json(bytes: &[u8]) -> Result<Rules, String> {
        convert(&new::Rules::from_json(bytes)?)
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    pub fn granting<'a>(
        &self,
        user: &'a User,
        names: &Names,
        from: RegionId,
        need: Need<'_>,
    ) -> Option<&'a String> {
        let rules: new::Rules = convert(self).ok()?;
        let successor: new::User = convert(user).ok()?;
        let role = rules.granting(UNNAMED, &successor, names, from, need.successor())?;
        user.roles.get(role)
    }

    #[must_use]
    pub fn has_administrator_without_certificate(&self, names: &Names, now: u64) -> bool {
        convert::<new::Rules>(self)
            .is_ok_and(|it| it.has_administrator_without_certificate(names, now))
    }
}
