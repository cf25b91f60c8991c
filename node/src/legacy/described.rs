//! [`Described`] and the methods of [`Fleet`] that return it. They are the public API of version 0.1.0, whose structs
//! cannot gain a field for zones. Each method delegates to [`TopologySpec`], and rejects a topology that has zones.

use std::collections::BTreeSet;
use std::path::Path;

use crate::settings::{
    Change, ChangeRefused, Fleet, Names, NodePool, Problem, Procedure, Protections, SettingsError,
    TopologySettings, TopologySpec, Zones,
};

/// The contents of a topology file without zones. [`TopologySpec`] can hold any topology.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Described {
    /// The regions, nodes and keyspaces.
    pub topology: TopologySettings,
    /// The protections and read-only regions of the keyspaces.
    pub protections: Protections,
    /// The regions that vote but do not serve clients: `serves = false`.
    pub witnesses: BTreeSet<String>,
}

impl From<TopologySettings> for Described {
    /// A topology without protections and witnesses.
    fn from(topology: TopologySettings) -> Described {
        TopologySpec::from(topology).split_zones().0
    }
}

impl From<Described> for TopologySpec {
    fn from(described: Described) -> TopologySpec {
        TopologySpec {
            topology: described.topology,
            protections: described.protections,
            witnesses: described.witnesses,
            zones: Zones::new(),
            regional: BTreeSet::new(),
        }
    }
}

impl TopologySpec {
    /// Separates the zones from the rest of the topology.
    pub(super) fn split_zones(self) -> (Described, Zones) {
        let described = Described {
            topology: self.topology,
            protections: self.protections,
            witnesses: self.witnesses,
        };
        (described, self.zones)
    }

    /// Converts a topology that has no zones.
    pub(super) fn without_zones(self) -> Result<Described, SettingsError> {
        let has_regional = !self.regional.is_empty();
        let (described, zones) = self.split_zones();
        if zones.is_empty() && !has_regional {
            return Ok(described);
        }
        let what = "the topology has zones or regional keyspaces, which this type cannot represent";
        Err(Problem::new("", what, "use `TopologySpec` or `ServerSettings`").into())
    }
}

impl Described {
    fn spec(&self) -> TopologySpec {
        self.clone().into()
    }

    /// See [`TopologySpec::read`].
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found, or if the topology has zones.
    pub fn read(path: &Path) -> Result<Described, SettingsError> {
        TopologySpec::read(path)?.without_zones()
    }

    /// See [`TopologySpec::text_of`].
    ///
    /// # Errors
    /// [`SettingsError`] if the file cannot be read.
    pub fn text_of(path: &Path) -> Result<String, SettingsError> {
        TopologySpec::text_of(path)
    }

    /// See [`TopologySpec::from_text`].
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found, or if the topology has zones.
    pub fn from_text(path: &Path, text: &str) -> Result<Described, SettingsError> {
        TopologySpec::from_text(path, text)?.without_zones()
    }

    /// See [`TopologySpec::to_text`].
    ///
    /// # Errors
    /// [`SettingsError`] for values that TOML cannot represent.
    pub fn to_text(&self) -> Result<String, SettingsError> {
        self.spec().to_text()
    }

    /// See [`TopologySpec::names`].
    ///
    /// # Errors
    /// [`SettingsError`] if the topology has problems.
    pub fn names(&self) -> Result<Names, SettingsError> {
        self.spec().names()
    }

    /// See [`TopologySpec::problems`].
    pub fn problems(&self) -> Vec<Problem> {
        self.spec().problems()
    }

    /// See [`TopologySpec::set_read_only`].
    pub fn set_read_only(&mut self, keyspace: &str, regions: &BTreeSet<String>) {
        let mut spec = self.spec();
        spec.set_read_only(keyspace, regions);
        self.protections = spec.protections;
    }

    /// See [`TopologySpec::with_values`].
    ///
    /// # Errors
    /// [`SettingsError`] if a value is invalid, or if the result has problems or zones.
    pub fn with_values(&self, set: &[String]) -> Result<Described, SettingsError> {
        self.spec().with_values(set)?.without_zones()
    }

    /// See [`TopologySpec::changes_to`].
    pub fn changes_to(&self, next: &Described) -> Vec<Change> {
        self.spec().changes_to(&next.spec())
    }

    /// See [`TopologySpec::drift_of`].
    pub fn drift_of(&self, file: &Described) -> Vec<Change> {
        self.spec().drift_of(&file.spec())
    }

    /// See [`TopologySpec::procedure_to`].
    ///
    /// # Errors
    /// [`SettingsError`] if either topology has problems.
    pub fn procedure_to(&self, next: &Described) -> Result<Procedure, SettingsError> {
        self.spec().procedure_to(&next.spec())
    }

    /// See [`TopologySpec::followed_by`].
    ///
    /// # Errors
    /// [`ChangeRefused`] if a running cluster does not support the change.
    pub fn followed_by(
        &self,
        wanted: &Described,
    ) -> Result<(Described, Vec<Change>), ChangeRefused> {
        let (next, changes) = self.spec().followed_by(&wanted.spec())?;
        Ok((next.split_zones().0, changes))
    }
}

#[doc(hidden)]
impl Fleet {
    /// See [`NodePool::parse`].
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found, or if the topology has zones.
    pub fn parse(&self, path: &Path, text: &str) -> Result<Described, SettingsError> {
        NodePool::new(self.clone(), Zones::new())
            .parse(path, text)?
            .without_zones()
    }

    /// See [`NodePool::with_values`].
    ///
    /// # Errors
    /// The errors of that method, or if the result has zones.
    pub fn with_values(
        &self,
        topology: &Described,
        set: &[String],
    ) -> Result<Described, SettingsError> {
        let pool = NodePool::new(self.clone(), Zones::new());
        pool.with_values(&topology.spec(), set)?.without_zones()
    }
}
