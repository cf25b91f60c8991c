//! The grants of edge sites.
//!
//! An *edge site* is a one-node cluster that connects to this cluster as a user. The user's `download` and `upload` grants for one
//! keyspace form a *link*. `links/validation.rs` decides which links are valid, both when the rules change and when a site requests its
//! links, because the topology can change in between.

mod findings;
#[cfg(test)]
mod tests;
mod validation;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::key::RegionId;
use hansa_proto::v1;

pub(crate) use self::findings::{BlockedUploads, ForeignUser};
pub(super) use self::validation::problems;
use super::grant::{Grant, USER_PLACEHOLDER, Verb};
use super::rules::{Rules, User};
use super::{Access, Principal};
use crate::settings::Names;

/// The expanded prefixes of one user in one keyspace.
#[derive(Default)]
struct Prefixes {
    downloads: Vec<String>,
    uploads: Vec<String>,
}

impl Prefixes {
    fn add(&mut self, grant: &Grant, prefix: &str) {
        if grant.may.contains(&Verb::Download) {
            self.downloads.push(prefix.to_owned());
        }
        if grant.may.contains(&Verb::Upload) {
            self.uploads.push(prefix.to_owned());
        }
    }

    /// Sorts both lists, and removes each prefix that another prefix of its list covers.
    fn normalize(&mut self) {
        for list in [&mut self.downloads, &mut self.uploads] {
            list.sort_unstable();
            list.dedup_by(|later, kept| later.starts_with(kept.as_str()));
        }
    }

    /// Returns a download prefix that shares keys with `prefix`. The lists must be normalized, so that only the two neighbors of
    /// `prefix` can overlap it.
    fn download_overlapping(&self, prefix: &str) -> Option<&String> {
        let at = self.downloads.partition_point(|it| it.as_str() < prefix);
        let (before, after) = self.downloads.split_at(at);
        let outer = before.last().filter(|it| prefix.starts_with(it.as_str()));
        outer.or(after.first().filter(|it| it.starts_with(prefix)))
    }
}

impl Rules {
    /// The links of the user with this name, who calls from the region `from`, ordered by keyspace name.
    ///
    /// A link that the topology does not allow is listed with its `problem`. If it were omitted, the site would treat the grant as
    /// withdrawn and delete its rows. The prefixes that the user's own `region` may not store are omitted for exactly that reason.
    pub fn links(
        &self,
        name: &str,
        user: &User,
        names: &Names,
        from: RegionId,
    ) -> Vec<v1::KeyspaceLink> {
        let mut by_keyspace: BTreeMap<&str, Prefixes> = BTreeMap::new();
        let roles = user.roles.iter().filter_map(|it| self.roles.get(it));
        for grant in roles.flatten().filter(|it| it.is_link()) {
            let Some(keyspace) = grant.keyspace.as_deref() else {
                continue;
            };
            let prefix = grant.prefix_for(name);
            let is_held = names.keyspace(keyspace).is_none_or(|(id, ..)| {
                grant.covers_keyspace(names, names.part_for(id, prefix.as_bytes()))
            });
            if is_held {
                by_keyspace.entry(keyspace).or_default().add(grant, &prefix);
            }
        }
        let mut links = Vec::new();
        for (keyspace, mut prefixes) in by_keyspace {
            prefixes.normalize();
            let id = names.keyspace(keyspace).map(|(id, ..)| id);
            let problem = validation::link_problem(names, keyspace, &prefixes, from);
            // Without its own region, the user calls from the region of whichever node it has reached.
            if let Some(id) = id.filter(|_| user.region.is_some()) {
                for list in [&mut prefixes.downloads, &mut prefixes.uploads] {
                    list.retain(|it| validation::residency_problem(names, id, it, from).is_none());
                }
            }
            links.push(v1::KeyspaceLink {
                keyspace: keyspace.to_owned(),
                r#type: id
                    .map_or("", |it| validation::type_name(names, it))
                    .to_owned(),
                downloads: prefixes.downloads.into_iter().map(Bytes::from).collect(),
                uploads: prefixes.uploads.into_iter().map(Bytes::from).collect(),
                problem: problem
                    .map(|it| format!("{}; {}", it.what, it.advice))
                    .unwrap_or_default(),
                hub_keyspace: None,
            });
        }
        links
    }

    /// Describes each grant that is valid but is probably a mistake.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (role, grants) in &self.roles {
            for (at, grant) in grants.iter().enumerate() {
                if grant.has_placeholder() && !grant.is_link() {
                    warnings.push(format!(
                        "roles.{role}[{at}].prefix: `{USER_PLACEHOLDER}` expands only in \
                         `download` and `upload` grants, so this grant matches the literal text; \
                         to give each user its own prefix, define a role for each user"
                    ));
                }
            }
        }
        warnings
    }

    /// The names of the users with a `download` or `upload` grant, in order.
    pub(super) fn site_names(&self) -> Vec<String> {
        let site_roles: BTreeSet<&String> = self
            .roles
            .iter()
            .filter(|(_, grants)| grants.iter().any(Grant::is_link))
            .map(|(role, _)| role)
            .collect();
        self.users
            .iter()
            .filter(|(_, user)| user.roles.iter().any(|it| site_roles.contains(it)))
            .map(|(name, _)| name.clone())
            .collect()
    }
}

impl Principal {
    /// The version of the rules, and the caller's [links](Rules::links). Returns version 0 and no links if the caller is rejected or is
    /// not a user of the rules.
    pub(crate) fn links(&self, names: &Names) -> (u64, Vec<v1::KeyspaceLink>) {
        let Some((rules, user)) = self.user() else {
            return (0, Vec::new());
        };
        let links = rules.links(&self.name, user, names, self.region);
        (rules.version, links)
    }
}

impl Access {
    /// The names of the users with a `download` or `upload` grant, in order.
    pub(crate) fn site_names(&self) -> Vec<String> {
        let users = self.users();
        users.map(|it| it.site_names.clone()).unwrap_or_default()
    }
}
