//! The rules for the requests of applications at a site.
//!
//! Every request to the core passes here, so the rules also hold for clears, restores and dead letters. A write must be under an upload
//! prefix. A downloaded row is only as fresh as its download, so it has no level `strong`, and its staleness counts from the hub.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, Row, key_prefix, prefix_end};
use hansa_consistency::request::{Answer, Applied, Command, Found, Level, Reason, Reply, Request};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use tokio::time::{sleep, timeout};

use super::Link;
use super::keyspaces::name_conflict;
use super::view::{Download, Linked};
use crate::access::Denial;
use crate::failure::Failure;
use crate::service::Service;
use crate::settings::Names;

/// The longest time for which a read with a staleness bound waits for the hub, and how often it looks.
const REFRESH_WITHIN: Duration = Duration::from_secs(2);
const REFRESH_LOOK: Duration = Duration::from_millis(5);

fn has_prefix(row: &Row, prefix: &[u8]) -> bool {
    row.as_bytes().starts_with(&key_prefix(row.shard(), prefix))
}

/// Whether a command may read or write any row under a prefix.
fn touches(command: &Command, prefix: &[u8]) -> bool {
    if let Command::QueryIndex(query) = command {
        let partition = query.selection.partition.as_ref();
        return partition.is_none_or(|key| key.starts_with(prefix));
    }
    let Command::Scan(scan) = command else {
        return command.row().is_some_and(|it| has_prefix(it, prefix));
    };
    let start = key_prefix(command.shard(), prefix);
    start < *scan.range.end() && prefix_end(&start).is_none_or(|end| *scan.range.start() < end)
}

/// The greatest staleness of the downloads that `selects` chooses. `None` if one of them has not caught up since the site started.
fn lag_of(linked: &Linked, now: Duration, selects: impl Fn(&Bytes) -> bool) -> Option<Duration> {
    let lag = |it: &Download| Some(now.saturating_sub(it.complete_at?));
    let mut selected = linked.downloads.iter().filter(|it| selects(it.0));
    selected.try_fold(Duration::ZERO, |most, it| Some(most.max(lag(it.1)?)))
}

/// Whether a command depends on a prefix that the site has never received completely.
fn is_first_load(link: &Link, keyspace: &str, command: &Command) -> bool {
    link.view().keyspaces.get(keyspace).is_some_and(|linked| {
        let mut downloads = linked.downloads.iter();
        downloads.any(|(prefix, it)| !it.has_loaded && touches(command, prefix))
    })
}

fn denied(why: String) -> Failure {
    Denial::NotGranted(why).into()
}

impl Service {
    pub(in crate::service) async fn execute_at_site(
        &self,
        link: &Link,
        mut request: Request,
    ) -> Result<Reply, Failure> {
        let id = request.command.shard().keyspace;
        if id == KeyspaceId::SYSTEM || request.command.row().is_some_and(Row::is_internal) {
            return self.submit(request).await;
        }
        self.await_links(link, request.deadline).await?;
        let names = self.names();
        let name = names.keyspace_name(id);
        if !link.view().keyspaces.contains_key(name) {
            check_local_request(link, name, &request.command)?;
            return self.submit(request).await;
        }
        check_request(link, &names, &request)?;
        if is_first_load(link, name, &request.command) {
            return self.execute_during_first_load(&names, request).await;
        }
        if !request.command.is_read() {
            let _reservation = self.reserve_backlog(link, &request).await?;
            return self.submit(request).await;
        }
        let (command, bound) = (request.command.clone(), request.max_staleness.take());
        let lag = || {
            lag_of(
                link.view().keyspaces.get(name)?,
                self.driver.monotonic(),
                |it| touches(&command, it),
            )
        };
        let waits_until = request.deadline.min(self.after(REFRESH_WITHIN));
        let lag = loop {
            let (lag, contact) = (lag(), link.connection.contact());
            if bound.is_none_or(|bound| lag.is_some_and(|it| it <= bound)) {
                break lag;
            }
            if contact.error.is_some() || self.after(REFRESH_LOOK) >= waits_until {
                let known = lag.map_or("an unknown time".to_owned(), |it| {
                    format!("{} ms", it.as_millis())
                });
                let why = format!(
                    "this site's copy may be {known} behind its hub; allow more staleness, read at another level, or read at the hub"
                );
                return Err(Failure::rejected(Reason::TooStale, why));
            }
            link.refresh.send_replace(());
            sleep(REFRESH_LOOK).await;
        };
        request.max_staleness = bound;
        let mut reply = self.submit(request).await?;
        reply.receipt.staleness = reply
            .receipt
            .staleness
            .zip(lag)
            .map(|(own, lag)| own.max(lag));
        Ok(reply)
    }

    /// Waits until the view has the stored links.
    async fn await_links(&self, link: &Link, deadline: Duration) -> Result<(), Failure> {
        if *link.is_loaded.borrow() {
            return Ok(());
        }
        let mut is_loaded = link.is_loaded.subscribe();
        let left = deadline.saturating_sub(self.driver.monotonic());
        let waited = timeout(left, is_loaded.wait_for(|it| *it)).await;
        waited.map(drop).map_err(|_| Failure::late(Applied::No))
    }

    /// At a site, rejects a transaction that includes a linked keyspace. Its rows would not reach the hub atomically.
    pub(in crate::service) async fn check_transaction_at_site(
        &self,
        keyspaces: &[KeyspaceId],
        deadline: Duration,
    ) -> Result<(), Failure> {
        let Some(link) = self.link.get() else {
            return Ok(());
        };
        self.await_links(link, deadline).await?;
        let (names, view) = (self.names(), link.view());
        for name in keyspaces.iter().map(|it| names.keyspace_name(*it)) {
            if view.shadowed.contains_key(name) {
                return Err(shadowed(name));
            }
            if view.keyspaces.contains_key(name) {
                let why = format!(
                    "keyspace `{name}` is linked to the hub, so a transaction at this site cannot include it; nothing was applied. Use an \
                     atomic write under one key, or send the transaction to the hub"
                );
                return Err(Failure::level_not_supported(why));
            }
        }
        Ok(())
    }

    /// Serves only the rows that have arrived. A missing row, a short scan or a counter without the hub's part would be a wrong answer.
    async fn execute_during_first_load(
        &self,
        names: &Names,
        request: Request,
    ) -> Result<Reply, Failure> {
        let name = names.keyspace_name(request.command.shard().keyspace);
        if matches!(request.command, Command::Get(_)) && request.max_staleness.is_none() {
            let mut reply = self.submit(request).await?;
            if let Answer::Read { found, .. } = &reply.answer
                && matches!(found, Found::Value(_) | Found::Member)
            {
                reply.receipt.staleness = None;
                return Ok(reply);
            }
        }
        let why = format!(
            "this site is still loading keyspace `{name}` from its hub; nothing was applied, so retry shortly. `hansa site list` shows the link"
        );
        Err(Failure::rejected(Reason::Overloaded, why))
    }

    /// Raises the staleness of a change stream to that of the downloads that it follows.
    pub(in crate::service) fn with_download_lag(
        &self,
        id: KeyspaceId,
        request: &v1::ChangesRequest,
        own: Option<Duration>,
    ) -> Option<Duration> {
        let Some(link) = self.link.get() else {
            return own;
        };
        let follows = |prefix: &Bytes| match request.key.is_empty() {
            true => {
                request.key_prefix.starts_with(prefix) || prefix.starts_with(&request.key_prefix)
            }
            false => request.key.starts_with(prefix),
        };
        match link.view().keyspaces.get(self.names().keyspace_name(id)) {
            Some(linked) => Some(own?.max(lag_of(linked, self.driver.monotonic(), follows)?)),
            None => own,
        }
    }

    /// Rejects a topology change that would break a site's link or discard writes that can still be sent.
    pub(in crate::service) fn check_site_topology(
        &self,
        now: &Names,
        next: &Names,
    ) -> Result<(), Failure> {
        let Some(link) = self.link.get() else {
            return Ok(());
        };
        let rejected = |why: String| Err(Failure::change_refused(why));
        if !next.members().map(|it| it.0).eq([self.node]) {
            return rejected(
                "an edge site has exactly one node; to add a node, change the topology of the hub"
                    .to_owned(),
            );
        }
        let view = link.view();
        for (name, linked) in &view.keyspaces {
            let Some((id, policy, _)) = next.keyspace(name) else {
                let backlog = now.keyspace(name).and_then(|it| view.backlogs.get(&it.0));
                if backlog.is_some_and(|it| {
                    (it.unsent_bytes() > it.held_bytes || it.is_resending) && it.error.is_empty()
                }) {
                    return rejected(format!(
                        "keyspace `{name}` has writes that the hub has not received; drop it after they are sent"
                    ));
                }
                continue;
            };
            let may_expire =
                policy.value_type == ValueType::Register && linked.downloads.is_empty();
            if policy.ttl.is_some()
                && !may_expire
                && now.keyspace(name).is_none_or(|it| it.1.ttl != policy.ttl)
            {
                return rejected(format!(
                    "keyspace `{name}` is linked to the hub, and only a keyspace of uploaded registers can have its own `ttl` at a site"
                ));
            }
            if next.parts(id).next().is_some() {
                return rejected(format!(
                    "keyspace `{name}` is linked to the hub, so it cannot have parts at a site"
                ));
            }
        }
        Ok(())
    }
}

fn shadowed(name: &str) -> Failure {
    let conflict = name_conflict(name);
    denied(format!(
        "nothing was written, because keyspace `{name}` cannot be uploaded: {conflict}"
    ))
}

/// Rejects a write that the hub expects, but that would stay in a local keyspace with the same name.
fn check_local_request(link: &Link, name: &str, command: &Command) -> Result<(), Failure> {
    let view = link.view();
    let mut uploads = view.shadowed.get(name).into_iter().flatten();
    // Transactions from before the grant must still be able to finish.
    let is_write = !command.is_read() && !matches!(command, Command::Intent(..));
    match is_write && uploads.any(|it| touches(command, it)) {
        true => Err(shadowed(name)),
        false => Ok(()),
    }
}

/// Checks a request for a linked keyspace.
fn check_request(link: &Link, names: &Names, request: &Request) -> Result<(), Failure> {
    let (command, view) = (&request.command, link.view());
    let id = command.shard().keyspace;
    let name = names.keyspace_name(id);
    let Some(linked) = view.keyspaces.get(name) else {
        return Ok(());
    };
    let is_uploaded = linked.uploads.iter().any(|it| touches(command, it));
    if !command.is_read() && !is_uploaded {
        let prefixes: Vec<_> = linked
            .uploads
            .iter()
            .map(|it| format!("`{}`", String::from_utf8_lossy(it)))
            .collect();
        return Err(denied(match prefixes.is_empty() {
            true => format!(
                "this site does not upload keyspace `{name}`, so it cannot write it; nothing was written. Write at the hub"
            ),
            false => format!(
                "this site can write only the keys of `{name}` that start with {}; nothing was written",
                prefixes.join(" or ")
            ),
        }));
    }
    if request.level == Level::Strong && linked.downloads.keys().any(|it| touches(command, it)) {
        return Err(Failure::level_not_supported(
            "this site has only a copy of the row, so it cannot serve level strong; use another level, or send the request to the hub",
        ));
    }
    if command.is_read() {
        return Ok(());
    }
    let is_counter = names
        .topology()
        .keyspace(id)
        .is_some_and(|it| it.value_type == ValueType::Counter);
    for part in command.parts() {
        match part {
            Command::Merge(..) => {
                return Err(denied(format!(
                    "keyspace `{name}` is linked to the hub; restore its rows at the hub"
                )));
            }
            // An upload carries no expiry, and the hub would take the touched value for a new write.
            Command::Touch(_) => {
                return Err(denied(format!(
                    "keyspace `{name}` is linked to the hub, so its rows can be touched only there; nothing was written"
                )));
            }
            Command::Delete(_) if is_counter => {
                return Err(denied(
                    "a linked counter can be deleted only at the hub; nothing was written"
                        .to_owned(),
                ));
            }
            _ => {}
        }
    }
    if let Some(why) = &view.diverged {
        return Err(Failure::site_diverged(format!(
            "nothing was written, because the hub rejects this site: {why}"
        )));
    }
    if linked.id != Some(id) {
        let why = format!(
            "this site is still setting up keyspace `{name}`; nothing was written, so retry shortly"
        );
        return Err(Failure::rejected(Reason::Overloaded, why));
    }
    Ok(())
}
