//! The hub's side of edge sites: describes a site's links, lists the sites, and resets one. `sites.rs` defines the terms.
//!
//! | File | Contents |
//! | --- | --- |
//! | `hub/download.rs` | `Sites.Download` |
//! | `hub/upload.rs` | `Sites.Upload` |
//! | `hub/record.rs` | The storage of each site's record |
//! | `hub/report.rs` | The part of that record in which the site describes itself |
//! | `hub/keyspace.rs` | The description of a keyspace |
//! | `hub/findings.rs` | The warnings about sites, and their part of the residency report |

mod download;
mod findings;
mod keyspace;
mod record;
mod report;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_consistency::request::Level;
use hansa_consistency::sites::{
    HubKeyspace, RecordHost as _, UploadRecord, awaiting_restore, change_record, is_unrestored_for,
};
use hansa_proto::v1;

use self::findings::Reported;
pub(super) use self::findings::SiteFindings;
use self::record::{RecordRegister, status_of};
use super::sites::ROWS_AT_ONCE;
use super::sites::messages::Convert as _;
use crate::access::grant::{Need, Verb};
use crate::access::{Credentials, Denial, Principal};
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::parts::part_for;
use crate::wire::{self, Target};

/// How often each node refreshes the metrics and the reports of the sites.
const METRICS_EVERY: Duration = Duration::from_secs(15);

impl Service {
    /// Serves `Sites.Describe`.
    pub(crate) async fn describe_site(
        &self,
        shown: &Credentials,
    ) -> Result<v1::DescribeSiteReply, Failure> {
        let user = self.identify(shown).await;
        let described = self.links_of(&user);
        let outcome = described.as_ref().map_or_else(|it| it.reason, |_| "ok");
        self.count(&user, "describe_site", None, outcome);
        let ((rules_version, links), status) = (described?, self.driver.status());
        Ok(v1::DescribeSiteReply {
            cluster_id: self.names().cluster_id().to_owned(),
            name: user.name.to_string(),
            links,
            server_hlc: match status.writable && status.strong_available {
                true => crate::service::now(&self.driver).0,
                false => 0,
            },
            rules_version,
            restricted: self.restricted_for(&user),
        })
    }

    /// The version of the access rules and the caller's links. Fails unless the caller is a user of those rules and this node serves clients.
    fn links_of(&self, user: &Principal) -> Result<(u64, Vec<v1::KeyspaceLink>), Failure> {
        let names = self.names();
        self.check_accepts_clients()?;
        self.check_not_witness(&names)?;
        let (version, mut links) = user.links(&names);
        if version == 0 || *user.name == *crate::access::ANONYMOUS {
            user.check(&names, Need::to(Verb::Link))?;
            let why = "an edge site must connect as a user of the hub's access rules; add a user with `download` or `upload` grants, \
                       and give the site that user's token";
            return Err(Denial::NotGranted(why.to_owned()).into());
        }
        user.spend(self.driver.monotonic())?;
        for link in links.iter_mut().filter(|it| it.problem.is_empty()) {
            match self.hub_keyspace(&link.keyspace) {
                Ok(keyspace) => link.hub_keyspace = keyspace.convert(),
                Err(problem) => link.problem = problem,
            }
        }
        Ok((version, links))
    }

    /// Rejects a call from the data of another site, or for a keyspace whose link has become invalid since it was granted. `known` is the
    /// keyspace's ID according to the site. Returns the keyspace's description.
    fn check_link(
        &self,
        user: &Principal,
        site: &str,
        keyspace: &str,
        known: u64,
    ) -> Result<Option<HubKeyspace>, Failure> {
        let (_, links) = self.links_of(user)?;
        if site != &*user.name {
            return Err(Denial::NotGranted(format!(
                "the token belongs to `{}`, but the data directory belongs to another site. Give the site its own token, or an empty directory",
                user.name
            )).into());
        }
        let Some(link) = links.into_iter().find(|it| it.keyspace == keyspace) else {
            return Ok(None);
        };
        let described: Option<HubKeyspace> = link.hub_keyspace.convert();
        match described {
            _ if !link.problem.is_empty() => Err(Failure::invalid("keyspace", link.problem)),
            Some(it) if is_unrestored_for(&it, known) => {
                let message = awaiting_restore(keyspace);
                Err(Failure::invalid("keyspace", message))
            }
            described => Ok(described),
        }
    }

    /// Returns the keyspace or part that stores a key or prefix, if the caller has the permission for it.
    fn linked_target(
        &self,
        user: &Principal,
        verb: Verb,
        keyspace: &str,
        key: &[u8],
    ) -> Result<Target, Failure> {
        let names = self.names();
        let part = part_for(&names, wire::target(&names, keyspace)?.id, key)?;
        self.permit(user, Need::to(verb).of(part, key))?;
        wire::target(&names, names.keyspace_name(part))
    }

    /// Reads the record of each site, ordered by name.
    async fn site_records(&self) -> Result<Vec<(String, UploadRecord)>, Failure> {
        let deadline = self.after(wire::budget(0, None)?);
        let read = |name: String| async move {
            let (record, _) = self.upload_record(&name, Level::Eventual, deadline).await?;
            Ok::<_, Failure>((name, record))
        };
        let records = stream::iter(self.access().site_names()).map(read);
        records.buffered(ROWS_AT_ONCE).try_collect().await
    }

    fn site_statuses(&self, records: Vec<(String, UploadRecord)>) -> Vec<v1::SiteStatus> {
        let now_ms = self.driver.now().wall_ms;
        let statuses = records
            .into_iter()
            .map(|(name, it)| status_of(&it, name, now_ms));
        statuses.collect()
    }

    /// Serves `Sites.List`.
    pub(crate) async fn list_sites(&self) -> Result<v1::ListSitesReply, Failure> {
        let records = self.site_records().await?;
        Ok(v1::ListSitesReply {
            sites: self.site_statuses(records),
            hub: self.hub_status(),
        })
    }

    /// Serves `Sites.Reset`.
    pub(crate) async fn reset_site(
        self: &Arc<Service>,
        user: &Principal,
        request: &v1::ResetSiteRequest,
    ) -> Result<v1::ResetSiteReply, Failure> {
        let name = &request.name;
        if !self.access().site_names().contains(name) {
            let message = match self.hub_status() {
                Some(_) => "this node is itself a site; send the request to a node of its hub",
                None => {
                    "no user with this name has a `download` or `upload` grant; run `hansa site list` to see the sites"
                }
            };
            return Err(Failure::invalid("name", message));
        }
        let register = RecordRegister {
            service: Arc::clone(self),
            name: name.clone(),
            deadline: self.after(wire::budget(0, None)?),
        };
        let reset = async {
            let read = register.read_record().await?;
            change_record(&register, read, |it| Ok(it.reset())).await
        };
        let (record, _) = self
            .recorded(user, "reset_site", None, name.clone(), reset)
            .await?;
        Ok(v1::ResetSiteReply {
            site: Some(status_of(&record, name.clone(), self.driver.now().wall_ms)),
        })
    }

    /// Keeps the metrics and the reports of the sites current, until the future is dropped.
    pub(in crate::service) async fn watch_sites(&self) {
        let mut sites = Vec::new();
        loop {
            tokio::time::sleep(METRICS_EVERY).await;
            match self.site_records().await {
                Ok(records) => {
                    let (names, mut reported) = (self.names(), Reported::default());
                    for (name, record) in &records {
                        reported.add(names.cluster_id(), name, record);
                    }
                    self.sites.set_reported(reported);
                    sites = self.site_statuses(records);
                }
                Err(failure) => tracing::debug!(
                    failure.message,
                    "cannot read the records of the edge sites; retrying"
                ),
            }
            self.metrics
                .sites
                .set_sites(&sites, self.driver.now().wall_ms);
        }
    }
}
