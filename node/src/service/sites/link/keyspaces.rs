//! Follows the site's grants: creates the linked keyspaces, starts and stops their downloads, and removes the rows of withdrawn grants.
//!
//! The links are stored before they take effect, so a site that starts offline enforces the same rules. Every step can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::site_rows::{DiscardedHistory, HeldHistory, link_row};
use hansa_consistency::sites::{SiteRow, keyed};
use hansa_proto::v1;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::Link;
use super::download::Source;
use super::erasure::StaleCopies;
use super::sweep::Sweep;
use super::view::Download;
use crate::failure::Failure;
use crate::service::Service;
use crate::settings::UNDROP;
use crate::wire::Target;

/// How often the site asks the hub for its grants.
const GRANTS_EVERY: Duration = Duration::from_secs(10);

/// How often the site checks the progress of an erasure.
const ERASURE_EVERY: Duration = Duration::from_secs(1);

/// For this long, the site ignores a hub node with older access rules. Only a hub that was rebuilt has older rules for longer.
const OLDER_RULES_IGNORED_FOR: Duration = Duration::from_secs(60);

/// The number of shards of a linked keyspace at a site. One node gains nothing from more.
const SHARDS: u16 = 4;

/// The keyspaces that the link has created, by name.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Links {
    #[prost(btree_map = "string, message", tag = "1")]
    keyspaces: BTreeMap<String, StoredLink>,
    /// The links with upload prefixes that cannot be set up, because a local keyspace has their name.
    #[prost(message, repeated, tag = "2")]
    shadowed: Vec<v1::KeyspaceLink>,
    #[prost(message, required, tag = "3")]
    stale: StaleCopies,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredLink {
    /// The last usable grants, and the present problem.
    #[prost(message, required, tag = "1")]
    link: v1::KeyspaceLink,
    /// The prefixes that are no longer downloaded, and whose rows may not be deleted yet.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    withdrawn: Vec<Bytes>,
    /// Whether the keyspace has ever had an upload prefix, so that its log may have unsent writes.
    #[prost(bool, tag = "3")]
    is_uploaded: bool,
    /// A time before the first write to an upload prefix, from which on the history is held. 0 until the keyspace is set up.
    #[prost(uint64, tag = "4")]
    uploads_start: u64,
}

impl StoredLink {
    fn take(&mut self, link: v1::KeyspaceLink) {
        let withdrawn = self
            .link
            .downloads
            .iter()
            .filter(|it| !link.downloads.contains(it));
        self.withdrawn.extend(withdrawn.cloned());
        self.is_uploaded |= !link.uploads.is_empty();
        self.link = v1::KeyspaceLink {
            hub_keyspace: None,
            ..link
        };
    }

    /// Records why the link cannot be used. It gains no prefix meanwhile, but loses those that the hub no longer grants.
    fn suspend(&mut self, granted: &v1::KeyspaceLink, problem: String) {
        let mut link = self.link.clone();
        let covers = |list: &[Bytes], prefix: &Bytes| list.iter().any(|it| prefix.starts_with(it));
        link.downloads.retain(|it| covers(&granted.downloads, it));
        link.uploads.retain(|it| covers(&granted.uploads, it));
        self.take(v1::KeyspaceLink { problem, ..link });
    }
}

fn purge_advice(name: &str) -> String {
    format!(
        "save its rows if you need them, and run `hansa keyspace drop {name} --purge` at the site"
    )
}

/// The problem of a granted keyspace whose name a local keyspace has.
pub(super) fn name_conflict(name: &str) -> String {
    format!(
        "the site has a local keyspace with this name; {}",
        purge_advice(name)
    )
}

impl Links {
    /// Applies the hub's description. `exists` tells whether the site has a keyspace. Returns the keyspaces that cannot be linked, with the reasons.
    fn update(
        &mut self,
        granted: &[v1::KeyspaceLink],
        exists: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, String> {
        let mut conflicts = BTreeMap::new();
        for (name, purged) in self.keyspaces.extract_if(.., |name, _| !exists(name)) {
            let prefixes = purged.link.downloads.iter().chain(&purged.withdrawn);
            self.stale.add(&name, prefixes);
        }
        self.shadowed.clear();
        for (name, stored) in self
            .keyspaces
            .iter_mut()
            .filter(|(name, _)| granted.iter().all(|it| it.keyspace != **name))
        {
            let (keyspace, r#type) = (name.clone(), stored.link.r#type.clone());
            stored.take(v1::KeyspaceLink {
                keyspace,
                r#type,
                ..v1::KeyspaceLink::default()
            });
        }
        for link in granted {
            let name = &link.keyspace;
            let purge = purge_advice(name);
            match self.keyspaces.get_mut(name) {
                Some(stored) if !link.problem.is_empty() => {
                    stored.suspend(link, link.problem.clone())
                }
                Some(stored) if stored.link.r#type != link.r#type => {
                    let problem = format!("the hub's keyspace now has another type; {purge}");
                    stored.suspend(link, problem);
                }
                Some(stored) => stored.take(link.clone()),
                None if !link.problem.is_empty() => {
                    drop(conflicts.insert(name.clone(), link.problem.clone()))
                }
                None if exists(name) => {
                    conflicts.insert(name.clone(), name_conflict(name));
                    if !link.uploads.is_empty() {
                        self.shadowed.push(link.clone());
                    }
                }
                None => self
                    .keyspaces
                    .entry(name.clone())
                    .or_default()
                    .take(link.clone()),
            }
        }
        conflicts
    }

    /// The prefixes of which the site may store downloaded values.
    fn copies(&self) -> Vec<v1::SitePrefix> {
        let mut copies: Vec<_> = self.stale.prefixes().collect();
        for (name, stored) in &self.keyspaces {
            let prefixes = stored.link.downloads.iter().chain(&stored.withdrawn);
            copies.extend(prefixes.map(|it| v1::SitePrefix {
                keyspace: name.clone(),
                prefix: it.clone(),
            }));
        }
        copies
    }
}

struct Follower<'a> {
    service: &'a Arc<Service>,
    link: &'a Arc<Link>,
    links: Links,
    /// The task of each download. Dropping a set stops its task.
    downloads: BTreeMap<Source, JoinSet<()>>,
    /// The record that was last stored.
    held: Option<HeldHistory>,
    /// The newest version of the access rules, and when the hub last reported it.
    rules: (u64, Instant),
    /// The record of the histories to discard that was last stored.
    discarded: Option<DiscardedHistory>,
    /// For each keyspace whose history is discarded, the time up to which it is, and the request to erase the files.
    erasures: BTreeMap<String, (Hlc, u64)>,
}

impl Service {
    pub(super) async fn load_links(&self) -> Result<Links, Failure> {
        self.load_message(link_row("keyspaces")).await
    }

    /// Follows the grants until the future is dropped.
    pub(super) async fn follow_grants(self: &Arc<Service>, link: &Arc<Link>, links: Links) {
        let mut follower = Follower {
            service: self,
            link,
            links,
            downloads: BTreeMap::new(),
            held: None,
            rules: (0, Instant::now()),
            discarded: None,
            erasures: BTreeMap::new(),
        };
        follower.announce();
        follower.set_up().await;
        link.is_loaded.send_replace(true);
        loop {
            if let Err(failure) = follower.query_hub().await {
                tracing::warn!(failure.message, "cannot store the site's grants; retrying");
            }
            follower.set_up().await;
            let due = Instant::now() + GRANTS_EVERY;
            loop {
                let is_erasing = follower.erase().await.unwrap_or_else(|failure| {
                    tracing::warn!(failure.message, "cannot erase restricted values; retrying");
                    false
                });
                // The uploads send what the site has to report, and follow a restore of the hub.
                link.has_unsent.notify_one();
                let until = match is_erasing {
                    true => due.min(Instant::now() + ERASURE_EVERY),
                    false => due,
                };
                if timeout_at(until, link.accepted.notified()).await.is_ok() || until == due {
                    break;
                }
            }
        }
    }
}

impl Follower<'_> {
    async fn query_hub(&mut self) -> Result<(), Failure> {
        // The connection records why a call fails. Another user's grants must not change this site's rows.
        let described = self.link.connection.describe().await.ok();
        // A site without writes would otherwise notice this only at its next contact.
        self.link.connection.leave_isolated_node();
        let Some(hub) = described.filter(|it| it.name == self.link.view().name) else {
            return Ok(());
        };
        if hub.rules_version < self.rules.0 && self.rules.1.elapsed() < OLDER_RULES_IGNORED_FOR {
            return Ok(());
        }
        self.rules = (hub.rules_version, Instant::now());
        let (names, mut next) = (self.service.names(), self.links.clone());
        // A dropped keyspace has its rows until it is purged.
        let exists =
            |name: &str| names.keyspace(name).is_some() || names.dropped().any(|it| it.0 == name);
        let conflicts = next.update(&hub.links, exists);
        self.link.view().conflicts = conflicts;
        self.store(next).await?;
        self.link.view().described = Some(Arc::new(hub));
        Ok(())
    }

    /// Takes the next steps of the erasures (`erasure.rs`). Returns whether any is unfinished.
    async fn erase(&mut self) -> Result<bool, Failure> {
        let (service, described) = (self.service, self.link.view().described.clone());
        let mut next = self.links.clone();
        if let Some(hub) = &described {
            next.stale.begin(&hub.restricted, service.hlc());
        }
        self.store(next.clone()).await?;
        let (erasing, mut discarded) = (next.stale.erasing(), BTreeSet::new());
        self.erasures
            .retain(|name, it| erasing.get(name) == Some(&it.0));
        for (name, until) in erasing {
            let requests = service.erasure_requests()?;
            if let Some((_, number)) = self.erasures.get(&name) {
                if requests.is_served(*number) {
                    next.stale.finish(&name, until);
                    tracing::info!(
                        keyspace = name,
                        "erased the values that data residency restricts"
                    );
                }
                continue;
            }
            // A keyspace that was dropped at the site has its history until it is purged.
            if service.names().dropped().any(|it| it.0 == name) {
                continue;
            }
            let id = service.target(&name).ok().map(|it| it.id);
            match id {
                Some(id) if service.keeps_history_until(id, until).await? => {
                    discarded.insert(id);
                }
                _ => {
                    self.erasures.insert(name, (until, requests.request()));
                }
            }
        }
        let (discarded, row) = (DiscardedHistory(discarded), DiscardedHistory::row());
        if self.discarded.is_none() {
            let stored = service.load_register(row.clone()).await?;
            self.discarded = stored.is_none().then(DiscardedHistory::default);
        }
        if self.discarded.as_ref() != Some(&discarded) {
            let record = (!discarded.0.is_empty()).then(|| discarded.to_record());
            service.save_register(row, record).await?;
            self.discarded = Some(discarded);
        }
        let is_erasing = !next.stale.erasing().is_empty();
        self.store(next).await?;
        Ok(is_erasing)
    }

    async fn store(&mut self, next: Links) -> Result<(), Failure> {
        if next != self.links {
            self.service
                .save_register(link_row("keyspaces"), Some(next.encode_to_vec().into()))
                .await?;
            self.links = next;
            self.announce();
        }
        Ok(())
    }

    /// Lists the keyspaces in the view, so that applications cannot write one before it is set up.
    fn announce(&self) {
        let mut view = self.link.view();
        view.copies = self.links.copies();
        view.erasing = self.links.stale.erasing().into_keys().collect();
        let shadowed = self.links.shadowed.iter();
        view.shadowed = shadowed
            .map(|it| (it.keyspace.clone(), it.uploads.clone()))
            .collect();
        view.keyspaces
            .retain(|name, _| self.links.keyspaces.contains_key(name));
        for (name, stored) in &self.links.keyspaces {
            let shown = view.keyspaces.entry(name.clone()).or_default();
            let granted = &stored.link.uploads;
            match shown.id {
                None => shown.uploads.clone_from(granted),
                // A new prefix takes effect when it is set up, but a withdrawn one at once.
                Some(_) => shown
                    .uploads
                    .retain(|old| granted.iter().any(|it| old.starts_with(it))),
            }
        }
    }

    /// Makes the site match the stored links.
    async fn set_up(&mut self) {
        let service = self.service;
        let is_wanted = |it: &Source| {
            let stored = self.links.keyspaces.get(&it.keyspace).map(|it| &it.link);
            stored
                .is_some_and(|link| link.problem.is_empty() && link.downloads.contains(&it.prefix))
                && service
                    .target(&it.keyspace)
                    .is_ok_and(|target| target.id == it.id)
        };
        let stopped: Vec<_> = self
            .downloads
            .extract_if(.., |it, _| !is_wanted(it))
            .collect();
        for (_, mut task) in stopped {
            task.shutdown().await;
        }
        let names = service.names();
        self.link
            .view()
            .backlogs
            .retain(|id, _| !names.holders(*id).is_empty());
        for (name, stored) in self.links.keyspaces.clone() {
            let outcome = self.set_up_keyspace(&name, &stored).await;
            if let Some(shown) = self.link.view().keyspaces.get_mut(&name) {
                let problem = outcome.map_or_else(
                    |it| format!("cannot set up the keyspace: {}", it.message),
                    |()| stored.link.problem,
                );
                if shown.problem != problem && !problem.is_empty() {
                    tracing::warn!(keyspace = name, problem, "a linked keyspace cannot be used");
                }
                shown.problem = problem;
            }
        }
        if let Err(failure) = self.hold_history().await.and(self.report_address().await) {
            tracing::warn!(
                failure.message,
                "cannot update the site's own settings; retrying"
            );
        }
    }

    async fn set_up_keyspace(&mut self, name: &str, stored: &StoredLink) -> Result<(), Failure> {
        let (service, granted) = (self.service, &stored.link);
        if service.target(name).is_err() {
            if granted.downloads.is_empty() && granted.uploads.is_empty()
                || !granted.problem.is_empty()
            {
                return Ok(());
            }
            if let Some(shown) = self.link.view().keyspaces.get_mut(name) {
                // Applications can read the keyspace as soon as it exists, and must not take it for empty.
                let unloaded = |it: &Bytes| (it.clone(), Download::default());
                shown.downloads = granted.downloads.iter().map(unloaded).collect();
            }
            let set = match service.names().dropped().any(|(it, _)| it == name) {
                // The dropped keyspace may have writes that the hub lacks.
                true => vec![format!("{UNDROP}{name}")],
                false => vec![
                    format!("keyspaces.{name}.type={}", granted.r#type),
                    format!("keyspaces.{name}.shards={SHARDS}"),
                    // A copy of the hub's rows cannot serve level strong.
                    format!("keyspaces.{name}.default_level=eventual"),
                ],
            };
            service
                .decide(&v1::ApplyTopologyRequest {
                    set,
                    ..v1::ApplyTopologyRequest::default()
                })
                .await?;
            tracing::info!(keyspace = name, "created a keyspace that the hub grants");
        }
        let target = service.target(name)?;
        if stored.is_uploaded {
            self.start_backlog(name, target.id, stored).await?;
        }
        if !stored.withdrawn.is_empty() {
            self.remove_withdrawn(name, target, stored).await?;
        }
        let source = |prefix: &Bytes| Source {
            keyspace: name.to_owned(),
            id: target.id,
            prefix: prefix.clone(),
        };
        let mut stopped = BTreeMap::new();
        for source in granted.downloads.iter().map(source) {
            if !self.downloads.contains_key(&source) {
                let progress = service.stored_download(&source).await?;
                stopped.insert(source.prefix, progress);
            }
        }
        let mut view = self.link.view();
        let shown = view.keyspaces.entry(name.to_owned()).or_default();
        if shown.id.replace(target.id) != Some(target.id) {
            shown.downloads.clear();
        }
        shown.uploads.clone_from(&granted.uploads);
        shown
            .downloads
            .retain(|prefix, _| granted.downloads.contains(prefix));
        for (prefix, progress) in stopped {
            let source = source(&prefix);
            let known = shown.downloads.get(&prefix);
            if known.is_none_or(|it| it.has_loaded != progress.has_loaded) {
                shown.downloads.insert(prefix, progress);
            }
            if granted.problem.is_empty() {
                self.downloads.entry(source.clone()).or_insert_with(|| {
                    let mut task = JoinSet::new();
                    task.spawn(Arc::clone(service).follow_prefix(Arc::clone(self.link), source));
                    task
                });
            }
        }
        Ok(())
    }

    /// Holds a keyspace's history, and then lets the other tasks count and send its writes.
    async fn start_backlog(
        &mut self,
        name: &str,
        id: KeyspaceId,
        stored: &StoredLink,
    ) -> Result<(), Failure> {
        if self
            .link
            .view()
            .backlogs
            .entry(id)
            .or_default()
            .starts
            .is_some()
        {
            return Ok(());
        }
        self.hold_history().await?;
        let mut starts = Hlc(stored.uploads_start);
        if starts == Hlc::ZERO {
            let mut next = self.links.clone();
            starts = self
                .service
                .save_register(link_row("keyspaces"), Some(next.encode_to_vec().into()))
                .await?;
            next.keyspaces
                .entry(name.to_owned())
                .or_default()
                .uploads_start = starts.0;
            self.store(next).await?;
        }
        let mut view = self.link.view();
        let backlog = view.backlogs.entry(id).or_default();
        (backlog.starts, backlog.counted_until) = (Some(starts), backlog.counted_until.max(starts));
        self.link.written.notify_one();
        self.link.has_unsent.notify_one();
        Ok(())
    }

    /// Deletes the rows and the positions of the withdrawn prefixes.
    async fn remove_withdrawn(
        &mut self,
        name: &str,
        target: Target,
        stored: &StoredLink,
    ) -> Result<(), Failure> {
        let (service, downloads) = (self.service, &stored.link.downloads);
        for prefix in stored.withdrawn.iter().collect::<BTreeSet<_>>() {
            let source = Source {
                keyspace: name.to_owned(),
                id: target.id,
                prefix: prefix.clone(),
            };
            // The prefix may have been granted again since an interrupted removal, which leaves an incomplete copy.
            if let Some(mut task) = self.downloads.remove(&source) {
                task.shutdown().await;
            }
            service.save_register(source.row(), None).await?;
            let mut sweep = Sweep::new(target, prefix.clone(), Hlc(u64::MAX));
            while let Some(rows) = sweep.next(service).await? {
                let mut rows: Vec<SiteRow> = rows.iter().map(keyed).collect::<Result<_, _>>()?;
                rows.retain(|row| !downloads.iter().any(|it| row.key.starts_with(it)));
                service.write_copies(target, &rows, 0).await?;
            }
        }
        let mut next = self.links.clone();
        next.stale.add(name, &stored.withdrawn);
        next.keyspaces
            .entry(name.to_owned())
            .or_default()
            .withdrawn
            .clear();
        self.store(next).await
    }

    /// Tells the core which log entries are still unsent.
    async fn hold_history(&mut self) -> Result<(), Failure> {
        let held: BTreeMap<KeyspaceId, Hlc> = self
            .link
            .view()
            .backlogs
            .iter()
            .map(|(id, it)| (*id, it.stored_until.max(it.starts.unwrap_or_default())))
            .collect();
        let held = HeldHistory(held);
        if self.held.as_ref() != Some(&held) {
            self.service
                .save_register(HeldHistory::row(), Some(held.to_record()))
                .await?;
            self.held = Some(held);
        }
        Ok(())
    }

    /// Updates the address that the topology reports to clients, if the site now listens elsewhere.
    async fn report_address(&self) -> Result<(), Failure> {
        let (names, wanted) = (self.service.names(), &self.link.client_address);
        match names
            .node_names(self.service.node)
            .filter(|it| it.client_address != *wanted)
        {
            Some(node) => {
                let set = vec![format!("nodes.{}.client_address={wanted}", node.name)];
                self.service
                    .decide(&v1::ApplyTopologyRequest {
                        set,
                        ..v1::ApplyTopologyRequest::default()
                    })
                    .await
                    .map(drop)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_with_a_problem_loses_withdrawn_prefixes_and_gains_none() {
        let link = |prefixes: [&'static str; 2], problem: &str| v1::KeyspaceLink {
            keyspace: "users".to_owned(),
            downloads: prefixes.map(Bytes::from).into(),
            uploads: prefixes.map(Bytes::from).into(),
            problem: problem.to_owned(),
            ..v1::KeyspaceLink::default()
        };
        let mut links = Links::default();
        links.update(&[link(["de/", "fr/1/"], "")], |_| false);
        links.update(&[link(["fr/", "it/"], "residency")], |_| true);
        let stored = &links.keyspaces["users"];
        assert_eq!(stored.withdrawn, ["de/"]);
        assert_eq!(stored.link.downloads, ["fr/1/"]);
        assert_eq!(stored.link.uploads, ["fr/1/"]);
        assert_eq!(stored.link.problem, "residency");
    }
}
