//! The site's side: the *link* to its hub.
//!
//! Several kinds of task run the link, and share one [`View`] with the requests of applications. Each task owns the registers in which it
//! stores its state, so that state is encrypted and verified like any other data.
//!
//! | File | Contents |
//! | --- | --- |
//! | `link/keyspaces.rs` | The task that follows the grants, creates the keyspaces, and starts the downloads |
//! | `link/download.rs` | The task that copies one prefix. `link/sweep.rs` removes the rows that the hub no longer has. |
//! | `link/upload.rs` | The task that sends pages |
//! | `link/host.rs`, `link/stored.rs` | The I/O and the encodings for the rules in the core |
//! | `link/erasure.rs` | The erasure of copies that data residency no longer allows |
//! | `link/pace.rs` | The size of a page |
//! | `link/ballast.rs` | The task that holds disk space for uploads |
//! | `link/backlog.rs` | The task that counts the unsent writes |
//! | `link/gate.rs` | The rules for the requests of applications |
//! | `link/connection.rs`, `link/silence.rs` | The connection to the hub, and the detection of a silent node |
//! | `link/view.rs` | The shared state, and the status that operators see |

mod backlog;
mod ballast;
mod connection;
mod download;
mod erasure;
mod gate;
mod host;
mod keyspaces;
mod pace;
mod silence;
mod stored;
mod sweep;
mod upload;
mod view;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::request::{Answer, Command, Found, Level};
use hansa_proto::v1;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use self::connection::{Connection, LinkError};
use self::view::View;
use crate::driver::plain;
use crate::failure::Failure;
use crate::lock::lock;
use crate::service::Service;
use crate::settings::{HubSettings, Settings};

/// The time limit for the link's reads and writes at the site itself.
const LOCAL_WITHIN: Duration = Duration::from_secs(30);

/// How often the link's metrics are refreshed.
const METRICS_EVERY: Duration = Duration::from_secs(1);

/// The shortest time for which a site keeps an acknowledged page. It is the default retention of a continuous backup.
const UPLOADS_KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3600);

/// The link of a site to its hub.
pub(in crate::service) struct Link {
    connection: Connection,
    view: Mutex<View>,
    /// The size of the unsent writes at which the site rejects further writes, in bytes.
    backlog_limit: u64,
    /// How long the site keeps an acknowledged page.
    keep_for: Duration,
    /// The address that the site's topology must report to clients.
    client_address: String,
    data_dir: PathBuf,
    /// When the link started, on the monotonic clock.
    started: Duration,
    /// Becomes true when the view has the stored links. Requests wait for it.
    is_loaded: watch::Sender<bool>,
    /// Notified when an application may have written a linked row.
    written: Notify,
    /// Notified when the count of the unsent writes has caught up.
    counted: Notify,
    /// Notified when there are unsent writes, or the uploads have something else to do.
    has_unsent: Notify,
    /// Notified when the hub first accepts the site, so that the keyspaces can be created.
    accepted: Notify,
    /// Changes when a read needs a fresher copy than the waiting downloads have confirmed.
    refresh: watch::Sender<()>,
}

impl Link {
    fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.view)
    }
}

/// The growing pause between the attempts of a task.
#[derive(Default)]
struct Backoff {
    failures: u32,
}

impl Backoff {
    /// The pause after another failure. It is random, so that sites do not all return to a hub at once.
    fn after(&mut self, error: &LinkError) -> Duration {
        // A rejected page is sent again in full, so wait longer when only an operator can help.
        let longest = Duration::from_secs(if error.is_rejection() { 15 } else { 4 });
        self.failures = self.failures.saturating_add(1);
        let pause = Duration::from_millis(100 << self.failures.min(8)).min(longest);
        pause.mul_f64(rand::random_range(0.5..1.0))
    }
}

impl Service {
    /// Makes this node a site. Call this before the node serves.
    pub(crate) fn become_site(&self, hub: &HubSettings, settings: &Settings) {
        let node = settings.topology.nodes().next();
        self.link.get_or_init(|| {
            Arc::new(Link {
                connection: Connection::new(hub.clone()),
                view: Mutex::default(),
                backlog_limit: settings.history_bytes,
                keep_for: settings.history.max(UPLOADS_KEPT_FOR),
                client_address: node
                    .map(|it| it.1.client_address.clone())
                    .unwrap_or_default(),
                data_dir: settings.data_dir.clone(),
                started: self.driver.monotonic(),
                is_loaded: watch::Sender::new(false),
                written: Notify::new(),
                counted: Notify::new(),
                has_unsent: Notify::new(),
                accepted: Notify::new(),
                refresh: watch::Sender::new(()),
            })
        });
    }

    /// The state of the link, if this node is a site.
    pub(crate) fn hub_status(&self) -> Option<v1::HubStatus> {
        Some(self.link.get()?.status(self.driver.monotonic()))
    }

    /// Runs the link, if this node is a site, until the future is dropped.
    pub(in crate::service) async fn run_link(self: Arc<Service>) {
        if let Some(link) = self.link.get() {
            tokio::join!(
                self.synchronize(link),
                self.export_link_metrics(link),
                link.keep_ballast()
            );
        }
    }

    async fn export_link_metrics(&self, link: &Link) {
        loop {
            self.metrics
                .sites
                .set_hub(&link.status(self.driver.monotonic()));
            sleep(METRICS_EVERY).await;
        }
    }

    /// Loads the link's state, and then runs the downloads and uploads.
    async fn synchronize(self: &Arc<Service>, link: &Arc<Link>) {
        let mut backoff = Backoff::default();
        let (uploader, links) = loop {
            match tokio::try_join!(self.load_outbox(link), self.load_links()) {
                Ok(loaded) => break loaded,
                Err(failure) => {
                    // The first attempts fail while the node is still starting.
                    if backoff.failures == 5 {
                        tracing::error!(
                            failure.message,
                            "cannot read the state of the link to the hub; retrying"
                        );
                    }
                    link.view().local_error.clone_from(&failure.message);
                    sleep(backoff.after(&failure.into())).await;
                }
            }
        };
        link.view().local_error.clear();
        tokio::join!(
            self.follow_grants(link, links),
            self.upload_pages(link, uploader),
            self.count_backlog(link)
        );
    }

    async fn load_register(&self, row: Row) -> Result<Option<Bytes>, Failure> {
        // A strong read also finds a write that a crash has interrupted, and that would otherwise take effect later.
        let read = plain(
            Command::Get(row),
            Level::Strong,
            0,
            self.after(LOCAL_WITHIN),
        );
        Ok(match self.submit(read).await?.answer {
            Answer::Read {
                found: Found::Value(value),
                ..
            } => Some(value),
            _ => None,
        })
    }

    async fn load_message<T: prost::Message + Default>(&self, row: Row) -> Result<T, Failure> {
        let stored = self.load_register(row).await?.unwrap_or_default();
        T::decode(stored).map_err(|error| {
            Failure::internal(format!("cannot decode the state of the link: {error}"))
        })
    }

    /// Durably writes or deletes a register. Returns a timestamp that is below those of all later writes.
    async fn save_register(&self, row: Row, value: Option<Bytes>) -> Result<Hlc, Failure> {
        let write = match value {
            Some(value) => Command::Put(row, value),
            None => Command::Delete(row),
        };
        let reply = self
            .submit(plain(write, Level::Strong, 0, self.after(LOCAL_WITHIN)))
            .await?;
        Ok(reply.context.newest())
    }
}
