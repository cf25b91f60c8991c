//! The topology that an operator requests: a file or the running topology, with single values overridden.
//!
//! Commands add keyspaces that no file lists. A file drops such an *unlisted* keyspace, unless the request keeps it.

use std::collections::BTreeSet;
use std::path::Path;

use crate::settings::{KeyspaceSettings, NodePool, Problem, SettingsError, TopologySpec};

/// The override that has the effect of the file's key. Versions before 0.5.0 reject it, whereas they would ignore a new field of the
/// request and drop the keyspaces.
#[doc(hidden)]
pub const KEEP_UNLISTED: &str = "keep_unlisted_keyspaces=true";

/// The start of the override that undoes the drop of the keyspace whose name follows. A node of stored format 6 rejects it, whereas it
/// would ignore a new field of the request and report success.
pub const UNDROP: &str = "undrop=";

/// The result of [`NodePool::requested`].
#[doc(hidden)]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RequestedTopology {
    /// The complete topology.
    pub spec: TopologySpec,
    /// The unlisted keyspaces that stay.
    pub kept: Vec<String>,
    /// The unlisted keyspaces that are dropped, although no override names them.
    pub omitted: Vec<String>,
}

impl NodePool {
    /// Applies the overrides `set` to a file, given by its path and text, or else to `running`. The keyspaces in `protected` are kept even
    /// if the request does not keep unlisted keyspaces.
    ///
    /// # Errors
    /// [`SettingsError`] if the file, an override or the result is invalid.
    #[doc(hidden)]
    pub fn requested(
        &self,
        running: &TopologySpec,
        file: Option<(&Path, &str)>,
        set: &[String],
        protected: &BTreeSet<String>,
    ) -> Result<RequestedTopology, SettingsError> {
        let (flag, set): (Vec<String>, Vec<String>) =
            set.iter().cloned().partition(|it| it == KEEP_UNLISTED);
        let (mut base, has_key) = match file {
            Some((path, text)) => self.parse_for_change(path, text)?,
            None => (running.clone(), false),
        };
        base.inherit_unstated(running);
        let keeps_all = has_key || !flag.is_empty();
        let (mut kept, mut omitted) = (Vec::new(), Vec::new());
        for name in running.topology.keyspaces.iter().map(|it| &it.name) {
            if base.has_keyspace(name) {
                continue;
            }
            // An override can remove only a keyspace that exists.
            let is_named = set.contains(&format!("keyspaces.{name}=none"));
            if keeps_all || is_named || protected.contains(name) {
                base.copy_keyspace(running, name);
                kept.push(name.clone());
            } else {
                omitted.push(name.clone());
            }
        }
        let spec = self.with_values(&base, &set).map_err(|error| {
            let problems = base.problems().into_iter().map(|it| base.of_kept(it));
            let of_kept = SettingsError::none_of(problems.collect()).err();
            of_kept.unwrap_or(error)
        })?;
        kept.retain(|it| spec.has_keyspace(it));
        omitted.retain(|it| !spec.has_keyspace(it));
        Ok(RequestedTopology {
            spec,
            kept,
            omitted,
        })
    }
}

impl TopologySpec {
    /// Whether the topology lists this keyspace.
    #[doc(hidden)]
    pub fn has_keyspace(&self, name: &str) -> bool {
        self.keyspace(name).is_some()
    }

    /// The settings of a keyspace.
    pub fn keyspace(&self, name: &str) -> Option<&KeyspaceSettings> {
        self.topology.keyspaces.iter().find(|it| it.name == name)
    }

    /// Appends a keyspace of `running`, without the regions that this topology lacks.
    pub(super) fn copy_keyspace(&mut self, running: &TopologySpec, name: &str) {
        let exists = |region: &String| self.topology.regions.iter().any(|it| it.name == *region);
        let all = running.topology.keyspaces.iter();
        let mut copy: Vec<_> = all.filter(|it| it.name == name).cloned().collect();
        copy.iter_mut().for_each(|it| it.regions.retain(exists));
        self.topology.keyspaces.extend(copy);
        self.regional.extend(running.regional.get(name).cloned());
        let protection = running.protection(name);
        self.protections.insert(name.to_owned(), protection.clone());
        self.set_read_only(name, &protection.read_only);
    }

    /// Names the keyspace of a problem. The file was valid, so the keyspace is a kept one, whose position means nothing to the operator.
    fn of_kept(&self, problem: Problem) -> Problem {
        match self.keyspace_of(&problem.field) {
            Some((name, _)) => Problem::new(
                format!("keyspaces.{name}"),
                format!("the unlisted keyspace cannot be kept: {}", problem.what),
                "list the keyspace in the file with settings that fit, or drop it first",
            ),
            None => problem,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
                   { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] }]
        "#;

    const FIRST: &str = r#"keyspaces = [{ name = "first", type = "register" }]"#;

    const ALL: &str = r#"keyspaces = [
        { name = "first", type = "register" },
        { name = "carts.v2", type = "set", ttl = "1d", regions = ["eu", { name = "us", read_only = true }] },
        { name = "tables", type = "register", quorum = "region", regions = ["eu"], residency = "restricted" }]"#;

    fn running() -> TopologySpec {
        TopologySpec::from_text("t".as_ref(), &format!("{HEAD}{ALL}")).unwrap()
    }

    fn request(file: &str, set: &str, protected: &str) -> Result<RequestedTopology, SettingsError> {
        let words = |it: &str| Vec::from_iter(it.split_whitespace().map(str::to_owned));
        let (file, protected) = (Some((Path::new("t"), file)), words(protected));
        NodePool::default().requested(
            &running(),
            file,
            &words(set),
            &protected.into_iter().collect(),
        )
    }

    #[test]
    fn the_key_and_the_override_keep_unlisted_keyspaces_with_all_settings() {
        for (key, set) in [
            ("keep_unlisted_keyspaces = true\n", ""),
            ("", KEEP_UNLISTED),
            ("keep_unlisted_keyspaces = false\n", KEEP_UNLISTED),
        ] {
            let wanted = request(&format!("{key}{HEAD}{FIRST}"), set, "").unwrap();
            assert_eq!(wanted.spec, running());
            assert_eq!(wanted.kept, ["carts.v2", "tables"]);
            assert!(wanted.omitted.is_empty());
        }
    }

    #[test]
    fn an_unlisted_keyspace_is_omitted_unless_it_is_protected_or_named() {
        for (set, protected, kept, omitted) in [
            ("", "", "", "carts.v2 tables"),
            ("", "tables", "tables", "carts.v2"),
            ("keyspaces.tables=none", "tables", "", "carts.v2"),
            ("keyspaces.carts.v2=none", "", "", "tables"),
            ("keyspaces.carts.v2.type=set", "", "", "tables"),
        ] {
            let wanted = request(&format!("{HEAD}{FIRST}"), set, protected).unwrap();
            assert_eq!(wanted.kept.join(" "), kept, "{set}");
            assert_eq!(wanted.omitted.join(" "), omitted, "{set}");
            assert_eq!(wanted.spec.has_keyspace("tables"), kept == "tables");
        }
    }

    #[test]
    fn a_kept_keyspace_leaves_a_removed_region_unless_it_has_no_other() {
        let without = |region: &str| {
            let file = format!("{HEAD}{FIRST}").replace(region, r#""ap""#);
            request(&file, KEEP_UNLISTED, "")
        };
        let wanted = without(r#""us""#).unwrap().spec;
        assert_eq!(wanted.topology.keyspaces[1].regions, ["eu"]);
        assert!(!wanted.protections.contains_key("carts.v2"));
        let error = without(r#""eu""#).unwrap_err().to_string();
        assert!(
            error.contains("keyspaces.tables: the unlisted keyspace cannot be kept"),
            "{error}"
        );
    }
}
