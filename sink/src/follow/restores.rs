//! Finds out whether a sink's keyspace was restored in place of a lost one, and waits for an unfinished restore.
//!
//! A restore concerns a sink only if the sink has no position in the restored keyspace. With a position, it receives the restored rows as
//! changes. The record of a restore is part of the topology reply, which needs the `status` permission.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use hansa_client::admin::{KeyspaceInfo, KeyspaceRestore, TopologyReply};
use hansa_client::{Admin, Builder, Error};
use tokio::time::sleep;

use super::{PAUSE, Source, may_pass};
use crate::connect::ConnectionOptions;
use crate::health::Dependency;

/// A restore of a sink's keyspace. The times are Unix times in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Restore {
    pub(crate) id: u64,
    /// The keyspace has all writes up to this time. Later writes may be lost.
    pub(crate) to_ms: u64,
    /// 0 while the restore runs.
    pub(crate) finished_ms: u64,
}

impl Restore {
    /// The newest of the selected restores of a keyspace and its parts. An unfinished restore counts as the newest.
    fn of(
        keyspaces: &[KeyspaceInfo],
        name: &str,
        is_selected: impl Fn(&KeyspaceRestore) -> bool,
    ) -> Option<Restore> {
        let records = keyspaces
            .iter()
            .filter(|it| it.name == name || it.part_of == name)
            .filter_map(|it| it.restore.as_ref())
            // `hansa site resume` records the ID 0, and restores nothing.
            .filter(|it| it.id != 0 && is_selected(it));
        let newest = records.max_by_key(|it| (it.finished_ms == 0, it.finished_ms))?;
        Some(Restore {
            id: newest.id,
            to_ms: newest.to_ms,
            finished_ms: newest.finished_ms,
        })
    }

    /// The ID, as destinations see it.
    pub(crate) fn name(self) -> String {
        format!("{:016x}", self.id)
    }

    /// Whether a position at this time is from before the restore. A node cannot tell that if the position is from an abandoned restore
    /// with the same cluster ID, and reports only that it has left the history.
    #[cfg(feature = "delta")]
    pub(crate) fn ended_after(self, position_ms: Option<i64>) -> bool {
        position_ms.is_some_and(|it| it.unsigned_abs() < self.finished_ms)
    }

    /// Whether the operator lets a destination that was written from another cluster follow this restore.
    pub(crate) fn is_among(self, accepted: &[String]) -> bool {
        accepted.contains(&self.name())
    }

    /// The sentence that tells how to accept this restore. A sink cannot tell an abandoned restore from an unrelated cluster.
    pub(crate) fn advice(self) -> String {
        format!(
            "If that was an abandoned restore of this keyspace, start `hansa-sink run` once with `--accept-restore {}`.",
            self.name()
        )
    }

    /// The first time after the restore's own writes.
    pub(crate) fn end(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.finished_ms + 1)
    }
}

/// Whether a restore had finished when a consumer began to read the keyspace at `since_ms`. Without that time, only a merge is taken to
/// have come later.
fn precedes(restore: &KeyspaceRestore, since_ms: u64) -> bool {
    match since_ms {
        _ if restore.finished_ms == 0 => false,
        0 => !restore.is_merge,
        _ => restore.finished_ms <= since_ms,
    }
}

/// Whether a stream or a consumer failed because its position is from before a restore.
pub(crate) fn is_restored(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<Error>();
    error.is_some_and(|it| it.restored_to_ms().is_some())
}

/// Reads the restore records from the configured endpoints.
pub(crate) struct Restores<'a> {
    source: &'a Source,
    builder: Builder,
    /// The URL of each endpoint, and the connection to it.
    endpoints: Vec<(String, Option<Admin>)>,
}

impl<'a> Restores<'a> {
    pub(crate) fn new(
        connection: &ConnectionOptions,
        source: &'a Source,
    ) -> anyhow::Result<Restores<'a>> {
        Ok(Restores {
            source,
            builder: connection.builder()?,
            endpoints: connection.urls().into_iter().map(|it| (it, None)).collect(),
        })
    }

    /// Waits while a restore is unfinished, and returns the newest restore. Returns `None` if there was none, or if the sink's user
    /// may not read the records.
    pub(crate) async fn finished(&mut self) -> Option<Restore> {
        self.newest(|_| true).await.0
    }

    /// Like [`Restores::finished`], but ignores an unfinished merge, during which applications keep writing. Also returns
    /// the time at which the call began to wait, if it did.
    pub(crate) async fn finished_unless_merging(
        &mut self,
    ) -> (Option<Restore>, Option<SystemTime>) {
        self.newest(|it| it.finished_ms > 0 || !it.is_merge).await
    }

    /// The newest restore that had finished when a consumer began to read the keyspace. `since_ms` is from the consumer's status.
    pub(crate) async fn before(&mut self, since_ms: u64) -> Option<Restore> {
        self.newest(|it| precedes(it, since_ms)).await.0
    }

    async fn newest(
        &mut self,
        is_selected: impl Fn(&KeyspaceRestore) -> bool,
    ) -> (Option<Restore>, Option<SystemTime>) {
        let (source, name) = (self.source, &self.source.keyspace);
        let mut waited_since = None;
        loop {
            let keyspaces = self.read().await;
            let why = match keyspaces.map(|it| Restore::of(&it, name, &is_selected)) {
                Ok(Some(restore)) if restore.finished_ms == 0 => {
                    waited_since.get_or_insert_with(SystemTime::now);
                    format!(
                        "waiting for the restore of keyspace {name} to finish; if it will not, run `hansa backup abandon {name}`"
                    )
                }
                Ok(restore) => return (restore, waited_since),
                Err(error) if is_temporary(&error) => format!("retrying after an error: {error}"),
                Err(error) => {
                    source.health.log(&format!(
                        "skipping the check for a restore of the keyspace, which needs the `status` permission: {error}"
                    ));
                    return (None, waited_since);
                }
            };
            source.health.waiting(Dependency::Cluster, &why);
            sleep(PAUSE).await;
        }
    }

    /// Uses the endpoint with the newest configuration.
    async fn read(&mut self) -> Result<Vec<KeyspaceInfo>, Error> {
        let mut calls = Vec::new();
        for (url, admin) in &mut self.endpoints {
            calls.push(topology(&self.builder, url, admin));
        }
        let (mut replies, mut errors) = (Vec::new(), Vec::new());
        for outcome in join_all(calls).await {
            match outcome {
                Ok(reply) => replies.push(reply),
                Err(error) => errors.push(error),
            }
        }
        match replies
            .into_iter()
            .max_by_key(|it| it.configuration_version)
        {
            Some(newest) => Ok(newest.keyspaces),
            // An endpoint that is down must not hide that the others deny access.
            None => errors
                .into_iter()
                .min_by_key(is_temporary)
                .map_or(Ok(Vec::new()), Err),
        }
    }
}

/// Keeps the connection only after a success, so that a new connection picks up renewed certificates.
async fn topology(
    builder: &Builder,
    url: &str,
    connected: &mut Option<Admin>,
) -> Result<TopologyReply, Error> {
    let admin = match connected.take() {
        Some(admin) => admin,
        None => builder.connect_admin(url).await?,
    };
    let reply = admin.topology().await?;
    *connected = Some(admin);
    Ok(reply)
}

fn is_temporary(error: &Error) -> bool {
    may_pass(error) || matches!(error.reason(), "DEADLINE_EXCEEDED" | "CONNECTION_BROKEN")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumed_sites_do_not_look_like_a_restore() {
        let restore = |id| {
            let keyspace = KeyspaceInfo {
                name: "orders".to_owned(),
                restore: Some(KeyspaceRestore {
                    id,
                    finished_ms: 20,
                    ..KeyspaceRestore::default()
                }),
                ..KeyspaceInfo::default()
            };
            Restore::of(&[keyspace], "orders", |_| true)
        };
        assert!(restore(0).is_none() && restore(1).is_some());
    }

    #[test]
    fn advice_accepts_only_its_own_restore() {
        let restore = |id| Restore {
            id,
            to_ms: 1,
            finished_ms: 20,
        };
        let accepted = ["00000000000000ab".to_owned()];
        assert!(
            restore(0xab)
                .advice()
                .contains("`--accept-restore 00000000000000ab`")
        );
        assert!(restore(0xab).is_among(&accepted) && !restore(0xac).is_among(&accepted));
    }

    #[test]
    #[cfg(feature = "delta")]
    fn restore_explains_only_a_position_from_before_its_end() {
        let restore = Restore {
            id: 1,
            to_ms: 1,
            finished_ms: 20,
        };
        assert!(restore.ended_after(Some(19)));
        assert!(!restore.ended_after(Some(20)) && !restore.ended_after(None));
    }

    #[test]
    fn consumer_follows_only_a_restore_that_finished_before_it_began() {
        for (finished_ms, is_merge, since_ms, expected) in [
            (20, false, 20, true),
            (20, true, 21, true),
            (20, false, 19, false),
            (0, false, 19, false),
            (20, false, 0, true),
            (20, true, 0, false),
        ] {
            let restore = KeyspaceRestore {
                finished_ms,
                is_merge,
                ..KeyspaceRestore::default()
            };
            assert_eq!(
                precedes(&restore, since_ms),
                expected,
                "{restore:?} {since_ms}"
            );
        }
    }
}
