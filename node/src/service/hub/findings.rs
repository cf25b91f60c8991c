//! What `hansa check`, `hansa topology plan` and `hansa residency verify` report about a hub's sites.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_consistency::request::Level;
use hansa_consistency::sites::{UploadRecord, awaiting_restore, is_unrestored_for};
use hansa_proto::v1;

use super::record::{counter_keyspaces, known_keyspaces};
use super::report::possible_copies;
use crate::access::{BlockedUploads, ForeignUser, Principal};
use crate::failure::Failure;
use crate::lock::lock;
use crate::residency::permits;
use crate::service::Service;
use crate::service::sites::ROWS_AT_ONCE;
use crate::settings::Names;
use crate::wire;

/// The number of sites that a finding names.
const NAMED_MAX: usize = 3;

/// What a node has last found out about the sites.
#[derive(Default)]
pub(in crate::service) struct SiteFindings {
    from_rules: Mutex<Option<RuleFindings>>,
    reported: Mutex<Reported>,
}

/// The warnings about one topology and one version of the access rules. Computing them takes time for each site.
struct RuleFindings {
    names: Arc<Names>,
    version: Option<u64>,
    warnings: Vec<String>,
}

/// The names of the sites, by what their records state.
#[derive(Default)]
pub(super) struct Reported {
    /// By the name of a keyspace, and its ID as the sites know it.
    users: BTreeMap<(String, u64), BTreeSet<String>>,
    /// The sites with unsent writes, by the name and ID of each keyspace to which they have last uploaded counters.
    counting: BTreeMap<(String, u64), BTreeSet<String>>,
    /// By the keyspace for which they hold writes back.
    holders: BTreeMap<String, BTreeSet<String>>,
}

impl Reported {
    pub(super) fn add(&mut self, cluster: &str, site: &str, record: &UploadRecord) {
        for keyspace in known_keyspaces(record, cluster) {
            self.users
                .entry(keyspace)
                .or_default()
                .insert(site.to_owned());
        }
        if record.unsent_bytes > 0 {
            for keyspace in counter_keyspaces(record, cluster) {
                let sites = self.counting.entry(keyspace).or_default();
                sites.insert(site.to_owned());
            }
        }
        for keyspace in record.report.iter().flat_map(|it| &it.held) {
            let sites = self.holders.entry(keyspace.clone()).or_default();
            sites.insert(site.to_owned());
        }
    }
}

impl SiteFindings {
    pub(super) fn set_reported(&self, reported: Reported) {
        *lock(&self.reported) = reported;
    }
}

fn listed(sites: &BTreeSet<String>) -> String {
    let named: Vec<&str> = sites.iter().take(NAMED_MAX).map(String::as_str).collect();
    match sites.len() {
        1 => format!("site {}", named[0]),
        count if count <= NAMED_MAX => format!("sites {}", named.join(", ")),
        count => format!("sites {} and {} more", named.join(", "), count - NAMED_MAX),
    }
}

/// Describes the problems of `blocked` that `before` does not have.
fn upload_warnings(blocked: &BlockedUploads, before: &BlockedUploads) -> Vec<String> {
    let new = blocked.iter().filter(|it| !before.contains_key(it.0));
    new.map(|((keyspace, problem), sites)| {
        format!(
            "{} cannot upload to keyspace {keyspace}: {problem}",
            listed(sites)
        )
    })
    .collect()
}

impl Service {
    /// A warning for each reason why sites cannot upload or download, although they reach this hub.
    pub(in crate::service) fn site_warnings(&self) -> Vec<String> {
        let (names, version) = (self.names(), self.access().version());
        let mut warnings = {
            let mut cached = lock(&self.sites.from_rules);
            cached.take_if(|it| it.version != version || !Arc::ptr_eq(&it.names, &names));
            let compute = || RuleFindings {
                warnings: upload_warnings(
                    &self.access().blocked_uploads(&names),
                    &BlockedUploads::new(),
                ),
                names: Arc::clone(&names),
                version,
            };
            cached.get_or_insert_with(compute).warnings.clone()
        };
        let reported = lock(&self.sites.reported);
        for ((keyspace, known), sites) in &reported.users {
            let problem = match self.hub_keyspace(keyspace) {
                Ok(Some(it)) if is_unrestored_for(&it, *known) => awaiting_restore(keyspace),
                Ok(_) => continue,
                Err(problem) => problem,
            };
            warnings.push(format!(
                "{} cannot use keyspace {keyspace}: {problem}",
                listed(sites)
            ));
        }
        for ((keyspace, known), sites) in &reported.counting {
            if matches!(self.hub_keyspace(keyspace), Ok(Some(it)) if it.replaces.contains(known)) {
                warnings.push(format!(
                    "{} cannot upload counters to keyspace {keyspace}, because it was purged and created again; restore it, run \
                     `hansa site resume {keyspace}` to accept the old totals, or purge the keyspace at each site to start from zero",
                    listed(sites)
                ));
            }
        }
        for (keyspace, sites) in reported
            .holders
            .iter()
            .filter(|it| names.keyspace(it.0).is_some())
        {
            warnings.push(format!(
                "{} cannot upload some writes to keyspace {keyspace}, because an `upload` grant was withdrawn; grant the prefix again",
                listed(sites)
            ));
        }
        warnings
    }

    /// A warning for each way in which a topology change would block uploads.
    pub(in crate::service) fn site_warnings_for_change(
        &self,
        now: &Names,
        next: &Names,
    ) -> Vec<String> {
        let access = self.access();
        upload_warnings(&access.blocked_uploads(next), &access.blocked_uploads(now))
    }

    /// The restricted keyspaces and parts that the user's own region may not store.
    pub(super) fn restricted_for(&self, user: &Principal) -> Vec<v1::SitePrefix> {
        let (names, Some(region)) = (self.names(), user.own_region()) else {
            return Vec::new();
        };
        let barred = names
            .named_keyspaces()
            .filter(|it| !permits(&names, it.0, region));
        let prefixes = barred.map(|(id, keyspace)| v1::SitePrefix {
            keyspace: names
                .keyspace_name(keyspace.part_of.unwrap_or(id))
                .to_owned(),
            prefix: keyspace.prefix.clone().into(),
        });
        prefixes.collect()
    }

    /// For each restricted keyspace, the sites outside its regions that have not confirmed that they store none of its values.
    pub(in crate::service) async fn foreign_sites(
        &self,
    ) -> Result<BTreeMap<String, BTreeSet<String>>, Failure> {
        let (names, deadline) = (self.names(), self.after(wire::budget(0, None)?));
        let read = |user: ForeignUser| async move {
            let (record, _) = self
                .upload_record(&user.name, Level::Eventual, deadline)
                .await?;
            Ok::<_, Failure>((user, record))
        };
        let records = stream::iter(self.access().foreign_users(&names)).map(read);
        let records: Vec<_> = records.buffered(ROWS_AT_ONCE).try_collect().await?;
        let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (user, record) in records.iter().filter(|it| it.1.site_id.is_some()) {
            let copies = possible_copies(&names, &user.links, record.report.as_ref());
            for id in copies
                .into_iter()
                .filter(|it| !permits(&names, *it, user.region))
            {
                let sites = found.entry(names.keyspace_name(id).to_owned()).or_default();
                sites.insert(user.name.clone());
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_name_a_few_sites_and_only_new_problems() {
        let blocked = |keyspace: &str, count| {
            let sites = (1..=count).map(|it: usize| format!("s{it}")).collect();
            ((keyspace.to_owned(), "why".to_owned()), sites)
        };
        let before = BlockedUploads::from([blocked("a", 1)]);
        let after = BlockedUploads::from([blocked("a", 1), blocked("b", 1), blocked("c", 5)]);
        let expected = [
            "site s1 cannot upload to keyspace b: why",
            "sites s1, s2, s3 and 2 more cannot upload to keyspace c: why",
        ];
        assert_eq!(upload_warnings(&after, &before), expected);
    }
}
