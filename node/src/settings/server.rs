//! The complete settings of a node. [`Settings`] is part of the released API and cannot gain fields, so
//! [`ServerSettings`] combines it with the settings that were added later.

use std::sync::Arc;

use super::topology::name_problem;
use super::{
    HttpSettings, Join, Names, Partial, Place, Problem, Settings, SettingsError, StorageSettings,
    TopologySpec, Zones, build,
};

/// All settings of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServerSettings {
    /// The node's own settings, and the topology without its zones.
    pub node: Settings,
    /// The settings of the store.
    pub storage: StorageSettings,
    /// The host names and origins that browsers may use.
    pub http: HttpSettings,
    /// The zones of the topology.
    pub zones: Zones,
    /// The zone that this node announces when it joins by URL.
    pub joining_zone: Option<String>,
}

impl From<Settings> for ServerSettings {
    /// Settings without zones, and with [`StorageSettings::default`].
    fn from(node: Settings) -> ServerSettings {
        ServerSettings {
            node,
            storage: StorageSettings::default(),
            http: HttpSettings::default(),
            zones: Zones::new(),
            joining_zone: None,
        }
    }
}

impl ServerSettings {
    /// Like [`Settings::load`], but also accepts a topology with zones.
    ///
    /// # Errors
    /// The errors of [`Settings::load`].
    pub fn load(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<ServerSettings, SettingsError> {
        ServerSettings::read(&Partial::merge(flags, environment, file))
    }

    /// Like [`Settings::load_joining`]: the settings with an empty topology if the node joins by URL, and otherwise `None`.
    ///
    /// # Errors
    /// The errors of [`Settings::load_joining`].
    pub fn load_joining(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Option<ServerSettings>, SettingsError> {
        let partial = Partial::merge(flags, environment, file);
        let joining =
            Settings::load_joining(partial.clone(), Partial::default(), Partial::default())?;
        joining
            .map(|it| ServerSettings::complete(it.settings, Zones::new(), &partial))
            .transpose()
    }

    pub(super) fn read(partial: &Partial) -> Result<ServerSettings, SettingsError> {
        let path = partial.path("topology")?;
        let named = match partial.place("topology") {
            // If the default file is missing, the usual cause is that no other file was named.
            Place::Unknown => partial.place_in_file("topology"),
            given => given,
        };
        let (topology, zones) = TopologySpec::read_own(&path, named)?.split_zones();
        let node = build(partial, topology)?;
        SettingsError::none_of(node.problems(|field| partial.place(field)))?;
        ServerSettings::complete(node, zones, partial)
    }

    /// Adds the settings that [`Settings`] does not contain.
    fn complete(
        node: Settings,
        zones: Zones,
        partial: &Partial,
    ) -> Result<ServerSettings, SettingsError> {
        let zone = Some(partial.text("zone")?).filter(|it| !it.is_empty());
        let problem = zone.and_then(|zone| match node.join {
            Join::Url(_) => name_problem("zone", zone),
            Join::No | Join::File => Some(Problem::new(
                "zone",
                "this setting applies only to a node that joins by URL",
                "remove it, and set `zone` for the node in the topology file",
            )),
        });
        if let Some(problem) = problem {
            return Err(problem.at(partial.place("zone")).into());
        }
        Ok(ServerSettings {
            node,
            storage: StorageSettings::read(partial)?,
            http: HttpSettings::read(partial)?,
            zones,
            joining_zone: zone.map(str::to_owned),
        })
    }

    /// The complete contents of the node's topology file.
    pub fn topology(&self) -> TopologySpec {
        TopologySpec {
            zones: self.zones.clone(),
            ..TopologySpec::from(self.node.described())
        }
    }

    /// The names and numbers of that topology.
    ///
    /// # Errors
    /// [`SettingsError`] if the topology has problems.
    pub fn names(&self) -> Result<Arc<Names>, SettingsError> {
        self.topology().names().map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::verify::Verification;

    const TOPOLOGY: &str = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", zone = "x", peer_address = "a:1", client_address = "a:2" }] }]"#;

    /// A `node.toml` with these further lines, next to a topology with a zone.
    fn file(dir: &tempfile::TempDir, lines: &str) -> Partial {
        std::fs::write(dir.path().join("t.toml"), TOPOLOGY).unwrap();
        let text = format!("node = 'a'\ndata_dir = 'data'\ntopology = 't.toml'\n{lines}");
        Partial::file_text(&dir.path().join("node.toml"), &text).unwrap()
    }

    #[test]
    fn only_server_settings_accept_a_topology_with_zones() {
        let (dir, none) = (tempfile::tempdir().unwrap(), Partial::default);
        let lines = "verify = 'full'\nscrub_period = '7d'";
        let settings = ServerSettings::load(none(), none(), file(&dir, lines)).unwrap();
        assert_eq!(settings.topology().zones["a"], "x");
        assert_eq!(settings.storage.verification, Verification::Full);
        assert_eq!(
            settings.storage.scrub_period,
            Duration::from_secs(7 * 24 * 3600)
        );
        let error = Settings::load(none(), none(), file(&dir, "")).unwrap_err();
        assert!(error.to_string().contains("has zones"), "{error}");
    }

    #[test]
    fn the_zone_setting_needs_a_join_url_and_a_valid_name() {
        let (dir, none) = (tempfile::tempdir().unwrap(), Partial::default);
        let error = ServerSettings::load(none(), none(), file(&dir, "zone = 'x'")).unwrap_err();
        assert!(error.to_string().contains("joins by URL"), "{error}");
        let joining = |zone: &str| {
            let lines = format!("join = 'b:2'\nregion = 'eu'\nzone = '{zone}'");
            ServerSettings::load_joining(none(), none(), file(&dir, &lines))
        };
        assert_eq!(joining("y").unwrap().unwrap().joining_zone.unwrap(), "y");
        assert!(
            joining("Y")
                .unwrap_err()
                .to_string()
                .contains("not a valid name")
        );
    }
}
