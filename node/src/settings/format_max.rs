//! Checks `format_max` against the topology file of a new cluster. Later topology changes have their own checks (`topology/apply.rs`).

use hansa_consistency::capability::Capability;

use super::node::Settings;
use super::{Join, Problem, SettingsError};

impl Settings {
    /// Rejects a topology file that needs a newer stored format than `format_max`, because no version with that format could read the file.
    /// A node that has a store or joins by URL only logs a warning, because its cluster already has the topology.
    pub(crate) fn check_format_max(&self) -> Result<(), SettingsError> {
        let Some(problem) = self.format_max_problem() else {
            return Ok(());
        };
        if self.join == Join::Auto && !self.data_dir.join("identity").exists() {
            return SettingsError::none_of(vec![problem]);
        }
        tracing::warn!(why = %problem.what, "`format_max` cannot keep a downgrade possible; remove the setting");
        Ok(())
    }

    fn format_max_problem(&self) -> Option<Problem> {
        let most = self.format_max?;
        let features = [
            (
                "a regional keyspace",
                Capability::RegionalKeyspaces,
                !self.regional.is_empty(),
            ),
            ("a zone", Capability::Zones, !self.zones.is_empty()),
        ];
        let (feature, capability, _) = features
            .into_iter()
            .find(|(_, capability, is_used)| *is_used && !capability.is_in(most))?;
        let format = capability.first_format();
        Some(Problem::new(
            "format_max",
            format!(
                "the topology has {feature}, which requires stored format {format}, but `format_max` is {most}"
            ),
            "remove `format_max`, or remove that feature from the topology file",
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::settings::Partial;

    fn settings(dir: &tempfile::TempDir, zone: &str, quorum: &str, format_max: u8) -> Settings {
        let topology = format!(
            r#"cluster_id = "c"
            epoch = 1
            regions = [{{ name = "eu", nodes = [{{ name = "a", {zone} peer_address = "a:1", client_address = "a:2" }}] }}]
            keyspaces = [{{ name = "r", type = "register", quorum = "{quorum}" }}]"#
        );
        fs::write(dir.path().join("t.toml"), topology).unwrap();
        let text =
            format!("node = 'a'\ndata_dir = '.'\ntopology = 't.toml'\nformat_max = {format_max}");
        let file = Partial::file_text(&dir.path().join("node.toml"), &text).unwrap();
        Settings::load(Partial::default(), Partial::default(), file).unwrap()
    }

    #[test]
    fn format_max_must_allow_the_topology_of_a_new_cluster() {
        for (zone, quorum, format) in [("", "region", 4), ("zone = 'x',", "global", 3)] {
            let dir = tempfile::tempdir().unwrap();
            let enough = settings(&dir, zone, quorum, format);
            enough.check_format_max().unwrap();
            let too_low = settings(&dir, zone, quorum, format - 1);
            let error = too_low.check_format_max().unwrap_err().to_string();
            let expected = format!("requires stored format {format}");
            assert!(error.contains(&expected), "{error}");

            // A node of an existing cluster still starts.
            let mut joining = too_low.clone();
            joining.join = Join::Url("b:2".to_owned());
            joining.check_format_max().unwrap();
            fs::write(dir.path().join("identity"), "").unwrap();
            too_low.check_format_max().unwrap();
        }
    }
}
