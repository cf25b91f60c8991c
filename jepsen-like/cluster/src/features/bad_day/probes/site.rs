//! The probes of an edge site.

use std::cell::RefCell;

use anyhow::{Context as _, Result, ensure};
use hansa_client::Client;
use hansa_client::Consistency::Eventual;
use hansa_consistency::availability::Feature;

use super::{Place, Probes, SHARDS, Task, value};
use crate::cluster::site::Site;
use crate::features::clients::outcome;
use crate::features::runner::{Control, Stage, permanent_nodes};

pub(super) const UPLOADS: &str = "sales";
pub(super) const DOWNLOADS: &str = "prices";

const USER: &str = "shop";

pub(in crate::features::bad_day) const RULES: &str = r#"
roles.shop = [{ may = ["upload"], keyspace = "sales" }, { may = ["download"], keyspace = "prices" }]
users.shop = { roles = ["shop"] }
"#;

pub(super) struct Shop {
    site: Site,
    /// For each region of the hub, a client that uses only its nodes.
    regions: Vec<Client>,
}

impl Shop {
    pub(super) async fn start(stage: &Stage) -> Result<Shop> {
        let (token, nodes) = (
            stage.cli()?.token(USER).await?,
            permanent_nodes(stage.layout()),
        );
        let site = Site::start(
            stage.cluster(),
            &nodes,
            USER.to_owned(),
            &token.secret,
            false,
        )
        .await?;
        let regions = connect_regions(stage).await?;
        Ok(Shop { site, regions })
    }

    /// Continues with a restored hub. The site keeps running, and gets a new token.
    pub(super) async fn resume(&mut self, stage: &Stage) -> Result<()> {
        self.regions = connect_regions(stage).await?;
        let token = stage.cli()?.token(USER).await?;
        self.site.set_token(stage.cluster(), &token.secret)
    }

    /// Returns the client of a connected region without failed nodes. A node with a full disk answers `eventual` reads with old rows, which
    /// would hide the uploads.
    fn observer(&self, task: Task<'_>) -> Result<&Client> {
        let now = task.control.situation();
        let mut regions = std::iter::once(task.place.region).chain(0..self.regions.len());
        let intact = regions.find(|it| !now.is_cut(*it) && !now.allows_failover(*it));
        Ok(&self.regions[intact.context("no region is intact")?])
    }

    pub(super) fn check(&self, stage: &Stage) -> Result<()> {
        let panics = self.site.panics(stage.cluster());
        ensure!(panics.is_empty(), "the site has panicked: {panics:?}");
        Ok(())
    }
}

async fn connect_regions(stage: &Stage) -> Result<Vec<Client>> {
    let (layout, mut regions) = (stage.layout(), Vec::new());
    for region in 0..layout.regions {
        regions.push(stage.connect(region, layout.nodes_of(region)).await?);
    }
    Ok(regions)
}

/// For each task, the start of a round and the keys that the task has written in that round.
type Sent = RefCell<[(usize, Vec<String>); SHARDS as usize]>;

/// Adds a key to those of the task's round, and returns all of them. An earlier write may be stuck on a failed node.
fn remember(sent: &Sent, task: Task<'_>, key: String) -> Vec<String> {
    let (round, keys) = &mut sent.borrow_mut()[usize::from(task.slot)];
    if std::mem::replace(round, task.first_write) != task.first_write {
        keys.clear();
    }
    keys.push(key);
    keys.clone()
}

impl Probes {
    pub(super) async fn probe_site(&self, control: &Control, place: &Place) {
        let (uploads, downloads) = (&Sent::default(), &Sent::default());
        tokio::join!(
            self.probe(
                control,
                place,
                (Feature::SiteRequest, "the site, seen from the clients", 1),
                async |it| self.sell(it).await.map(drop)
            ),
            self.probe(
                control,
                place,
                (
                    Feature::SiteUpload,
                    "the site's uploads, seen from the clients",
                    2
                ),
                async |it| self.upload(it, uploads).await
            ),
            self.probe(
                control,
                place,
                (Feature::SiteLink, "downloads of the writes", 2),
                async |it| self.download(it, downloads).await
            ),
        );
    }

    /// Writes a row at the site, and returns its key.
    async fn sell(&self, task: Task<'_>) -> Result<String> {
        let (index, key) = self.begin_write(UPLOADS, USER, task.rotating_shard, false);
        let put = self
            .shop
            .site
            .client
            .put(UPLOADS, key.as_str(), value(&key));
        let written = put.level(Eventual).await;
        self.end_write(index, outcome(written.as_ref().map(|it| &it.receipt)));
        written?;
        Ok(key)
    }

    async fn upload(&self, task: Task<'_>, sent: &Sent) -> Result<()> {
        let keys = remember(sent, task, self.sell(task).await?);
        has_any(self.shop.observer(task)?, UPLOADS, keys).await
    }

    async fn download(&self, task: Task<'_>, sent: &Sent) -> Result<()> {
        let put = |key: &str| task.client.put(DOWNLOADS, key, value(key));
        let key = self
            .write(task, (DOWNLOADS, task.rotating_shard), Eventual, put)
            .await?;
        has_any(&self.shop.site.client, DOWNLOADS, remember(sent, task, key)).await
    }
}

async fn has_any(client: &Client, keyspace: &str, keys: Vec<String>) -> Result<()> {
    let batch = client.batch_get(keyspace, keys).level(Eventual).await?;
    ensure!(
        batch.rows.iter().any(|it| it.bytes().is_some()),
        "no new row of {keyspace} has arrived"
    );
    Ok(())
}
