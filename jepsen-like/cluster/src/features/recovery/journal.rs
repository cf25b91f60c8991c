//! The workload that keeps writing during the backup and until the disaster, at the hub and at an edge site.
//!
//! A path may lose writes of the hub, as its [`Loss`] states. It may lose none of the site's, because the site sends them again.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_client::Consistency::{self, Eventual};
use hansa_client::{Applied, Call, Client, IndexSpec, IndexType, Session, Value, Written};
use serde_json::json;
use tokio::time::sleep;
use tonic::async_trait;

use super::checks::{History, Loss, Rows, Write, all_pass, same_rows};
use crate::cluster::site::Site;
use crate::features::cli::retry;
use crate::features::clients::scan;
use crate::features::keyspace_text;
use crate::features::runner::{Control, Stage, Step, Workload};

/// The hub writes this keyspace, and the site downloads it.
pub(super) const DRAFTS: &str = "drafts";

/// Each sale at the site puts a receipt, and adds 1 to the counter [`OPEN_TILL`].
const RECEIPTS: &str = "receipts";
const TILLS: &str = "tills";
const OPEN_TILL: &str = "open";

/// A counter of the site that the hub deletes before the backup.
const DELETED_TILL: &str = "deleted";

pub(super) const KEYSPACES: [&str; 3] = [DRAFTS, RECEIPTS, TILLS];

const SITE: &str = "kiosk";

pub(super) const RULES: &str = r#"
roles.kiosk = [
  { may = ["download"], keyspace = "drafts" },
  { may = ["upload"], keyspace = "receipts" },
  { may = ["upload"], keyspace = "tills" },
]
users.kiosk = { roles = ["kiosk"] }
"#;

/// The pause between two rounds, each of which has a sale and a write in each region.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// A copy has exactly the rows of the hub.
pub(super) const COPIES_FOLLOW: &str = "copies_follow";

/// The hub has each write of the site exactly once.
const UPLOADS_ARRIVE_ONCE: &str = "uploads_arrive_once";

/// Returns the keyspaces as topology file text. With `has_one_region`, only the first region stores them.
pub(super) fn keyspaces(has_one_region: bool) -> String {
    let more = match has_one_region {
        true => "regions = [\"us-east\"]\n",
        false => "",
    };
    let types = KEYSPACES
        .into_iter()
        .zip(["register", "register", "counter"]);
    types
        .map(|(name, kind)| keyspace_text(name, kind, 4, more))
        .collect()
}

pub(super) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_millis() as u64
}

/// Returns the contents of a register as a string.
pub(super) fn value_text(value: &Value) -> String {
    match value {
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => format!("{other:?}"),
    }
}

pub(super) struct Journal {
    /// A client for each region that writes, starting with the first region. The site and the followers use the last of these regions.
    clients: RefCell<Vec<Client>>,
    history: RefCell<History>,
    rounds: Cell<usize>,
    site: Site,
    sales: Cell<i64>,
    /// The expected total of [`DELETED_TILL`].
    deleted_total: Cell<i64>,
}

impl Journal {
    pub(super) async fn set_up(stage: &Stage, has_one_region: bool) -> Result<Journal> {
        let regions = if has_one_region { 1 } else { 2 };
        let root = stage.target.clients().next().context("no node")?;
        let spec = IndexSpec::new().match_field("/round", IndexType::String);
        retry(async || Ok(root.create_index(DRAFTS, "by-round", &spec).await?)).await?;
        let token = stage.cli()?.token(SITE).await?.secret;
        let hub = [stage.layout().nodes_of(regions - 1).start];
        let journal = Journal {
            clients: RefCell::new(connect(stage, regions).await?),
            history: RefCell::default(),
            rounds: Cell::default(),
            site: Site::start(stage.cluster(), &hub, SITE.to_owned(), &token, false).await?,
            sales: Cell::default(),
            deleted_total: Cell::default(),
        };
        journal.add_to_deleted_till(500).await?;
        let client = journal.client();
        retry(async || Ok(client.delete(TILLS, DELETED_TILL).level(Eventual).await?)).await?;
        journal.deleted_total.set(0);
        Ok(journal)
    }

    /// Returns the client in the region of the site and the followers.
    pub(super) fn client(&self) -> Client {
        let clients = self.clients.borrow();
        clients[clients.len() - 1].clone()
    }

    /// Returns the rows that [`DRAFTS`] must have.
    pub(super) fn rows(&self) -> Rows {
        self.history.borrow().rows()
    }

    /// Connects the clients with the new token of `app`, and gives the running site a new token.
    pub(super) async fn renew_tokens(&self, stage: &Stage) -> Result<()> {
        let regions = self.clients.borrow().len();
        let clients = connect(stage, regions).await?;
        self.clients.replace(clients);
        let token = stage.cli()?.token(SITE).await?;
        self.site.set_token(stage.cluster(), &token.secret)
    }

    /// Keeps writing until `work` has ended.
    pub(super) async fn while_writing<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let is_done = Cell::new(false);
        let rounds = async {
            while !is_done.get() {
                self.round().await?;
                sleep(ROUND_PAUSE).await;
            }
            anyhow::Ok(())
        };
        let work = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        Ok(tokio::try_join!(rounds, work)?.1)
    }

    /// Writes this many rounds.
    pub(super) async fn write(&self, rounds: usize) -> Result<()> {
        for _ in 0..rounds {
            self.round().await?;
            sleep(ROUND_PAUSE).await;
        }
        Ok(())
    }

    /// Each region creates, overwrites or deletes one of its own rows.
    async fn round(&self) -> Result<()> {
        let round = self.rounds.replace(self.rounds.get() + 1);
        let clients = self.clients.borrow().clone();
        let writes = clients.iter().enumerate().map(async |(region, client)| {
            let prefix = format!("{region}-");
            let own = Vec::from_iter(self.rows().into_keys().filter(|it| it.starts_with(&prefix)));
            let value = json!({"round": round.to_string()}).to_string();
            let (key, value) = match (round % 4, own.get(round / 4 % own.len().max(1))) {
                (2, Some(key)) => (key.clone(), Some(value)),
                (3, Some(_)) => (own[own.len() / 2].clone(), None),
                _ => (format!("{prefix}{round}"), Some(value)),
            };
            let call = || match &value {
                Some(value) => client.put(DRAFTS, key.as_str(), value.clone()),
                None => client.delete(DRAFTS, key.as_str()),
            };
            self.record(region, &key, value.as_deref(), || call().level(Eventual))
                .await
        });
        tokio::try_join!(try_join_all(writes), self.sell()).map(drop)
    }

    /// Repeats a write until it is acknowledged, and records it.
    async fn record(
        &self,
        region: usize,
        key: &str,
        value: Option<&str>,
        call: impl Fn() -> Call<Written>,
    ) -> Result<()> {
        let sent_ms = now_ms();
        let written = retry(async || Ok(call().await?)).await;
        written.with_context(|| format!("VIOLATED progress: cannot write {key}"))?;
        self.history.borrow_mut().writes.push(Write {
            region,
            key: key.to_owned(),
            value: value.map(str::to_owned),
            sent_ms,
            acknowledged_ms: now_ms(),
        });
        Ok(())
    }

    /// Writes a new row in a session of [`Journal::client`], and reads it back.
    pub(super) async fn write_in_session(&self, session: &Session, key: &str) -> Result<()> {
        let region = self.clients.borrow().len() - 1;
        let (value, level) = (json!({"round": key}).to_string(), Consistency::Session);
        let put = || session.put(DRAFTS, key, value.clone()).level(level);
        self.record(region, key, Some(&value), put).await?;
        let got = retry(async || Ok(session.get(DRAFTS, key).level(level).await?)).await?;
        ensure!(
            got.bytes().is_some(),
            "VIOLATED read_your_writes: the session does not find {key}"
        );
        Ok(())
    }

    /// Makes a sale at the site, which must work without the hub.
    pub(super) async fn sell(&self) -> Result<()> {
        let (client, key) = (&self.site.client, self.sales.get().to_string());
        apply_once(|| client.put(RECEIPTS, key.as_str(), key.clone())).await?;
        apply_once(|| client.increment(TILLS, OPEN_TILL, 1)).await?;
        self.sales.set(self.sales.get() + 1);
        Ok(())
    }

    /// Checks that the site's next increment does not bring the deleted total back.
    pub(super) async fn reopen_deleted_till(&self) -> Result<()> {
        self.add_to_deleted_till(7).await
    }

    async fn add_to_deleted_till(&self, amount: i64) -> Result<()> {
        apply_once(|| self.site.client.increment(TILLS, DELETED_TILL, amount)).await?;
        self.deleted_total.set(self.deleted_total.get() + amount);
        self.check_uploads().await
    }

    /// Waits until the site's region has each of the site's writes once.
    pub(super) async fn check_uploads(&self) -> Result<()> {
        let (client, sales) = (self.client(), self.sales.get());
        let receipts = Rows::from_iter((0..sales).map(|it| (it.to_string(), it.to_string())));
        retry(async || {
            let actual = scan_rows(&client, RECEIPTS).await?;
            same_rows(UPLOADS_ARRIVE_ONCE, "the hub", &receipts, &actual)?;
            for (key, total) in [(OPEN_TILL, sales), (DELETED_TILL, self.deleted_total.get())] {
                let found = client.get(TILLS, key).level(Eventual).await?.found.value;
                let found = found.unwrap_or(Value::Total(0));
                ensure!(
                    found == Value::Total(total),
                    "VIOLATED {UPLOADS_ARRIVE_ONCE}: the counter {key} is {found:?} instead of {total}"
                );
            }
            Ok(())
        })
        .await
    }

    /// Waits for the uploads, and until the site has exactly the rows of the hub.
    pub(super) async fn check_site(&self) -> Result<()> {
        let downloads = retry(async || {
            let actual = scan_rows(&self.site.client, DRAFTS).await?;
            same_rows(COPIES_FOLLOW, "the site", &self.rows(), &actual)
        });
        let (uploads, downloads) = tokio::join!(self.check_uploads(), downloads);
        all_pass([uploads, downloads])
    }

    /// Checks that the hub has lost exactly what `loss` allows, and continues from its rows. Returns the number of lost writes.
    pub(super) async fn accept_loss(&self, loss: &Loss) -> Result<usize> {
        let accepted = retry(async || {
            let rows = self.converged_rows().await?;
            self.history.borrow_mut().accept(loss, rows)
        })
        .await;
        // The copies must follow the hub even if its loss is wrong.
        if accepted.is_err()
            && let Ok(rows) = self.converged_rows().await
        {
            self.history.borrow_mut().restart(rows);
        }
        accepted
    }

    /// A restore writes each row to a majority of the regions, so two regions that agree have all rows.
    async fn converged_rows(&self) -> Result<Rows> {
        let clients = self.clients.borrow().clone();
        let rows = scan_rows(&clients[0], DRAFTS).await?;
        for client in &clients[1..] {
            let others = scan_rows(client, DRAFTS).await?;
            same_rows(COPIES_FOLLOW, "the second region", &rows, &others)?;
        }
        Ok(rows)
    }
}

#[async_trait(?Send)]
impl Workload for Rc<Journal> {
    fn name(&self) -> &'static str {
        "journal"
    }

    async fn load(&self, control: &Control) -> Result<()> {
        while control.sleep(ROUND_PAUSE).await {
            self.round().await?;
        }
        Ok(())
    }

    async fn check(&self, stage: &Stage, _: &Step) -> Result<String> {
        retry(async || {
            let actual = self.converged_rows().await?;
            same_rows("loss_is_exact", "the hub", &self.rows(), &actual)
        })
        .await?;
        self.check_site().await?;
        let panics = self.site.panics(stage.cluster());
        ensure!(panics.is_empty(), "the site has panicked: {panics:?}");
        Ok(format!("{} sales", self.sales.get()))
    }

    fn save(&self, folder: &Path) -> Result<()> {
        let listing = format!("{:#?}\n", self.history.borrow());
        Ok(fs::write(folder.join("journal.txt"), listing)?)
    }
}

async fn connect(stage: &Stage, regions: usize) -> Result<Vec<Client>> {
    let layout = stage.layout();
    try_join_all((0..regions).map(|it| stage.connect(it, layout.nodes_of(it)))).await
}

async fn scan_rows(client: &Client, keyspace: &str) -> Result<Rows> {
    let rows = scan(client, keyspace, "").await?.into_iter();
    Ok(rows.map(|(key, value)| (key, value_text(&value))).collect())
}

/// Sends a write to the site. Repeats it only while the site states that it was not applied.
async fn apply_once(call: impl Fn() -> Call<Written>) -> Result<()> {
    let written = retry(async || match call().level(Eventual).await {
        Err(error) if error.applied() == Applied::No => Err(error.into()),
        other => Ok(other.map(drop)),
    });
    let outcome = written.await;
    let outcome = outcome.context("VIOLATED progress: the site does not accept a write")?;
    outcome.context("the outcome of a write at the site is unknown")
}
