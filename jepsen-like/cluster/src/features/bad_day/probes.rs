//! A workload that uses every feature on every shard, from two regions, and checks that the stored rows agree with each reply.
//!
//! A *probe* works in rounds. In a round, it repeats one task for each shard until that task succeeds, as an application would. So one
//! unavailable shard stops the probe, although most requests could succeed. Every recorded write has its own key.
//!
//! | Module | Probes |
//! | --- | --- |
//! | [`requests`] | Requests of the SDK and of the HTTP API |
//! | [`readers`] | Streams, consumers, a sink and a continuous backup |
//! | [`shared_rows`] | Users in all regions who share rows and fail over |
//! | [`tables`] | The DynamoDB endpoint |
//! | [`site`] | An edge site |

use std::cell::{Cell, RefCell};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use hansa_client::{Call, Client, Consistency, IndexSpec, IndexType, Written};
use hansa_consistency::availability::Feature;
use hansa_consistency::key::{KeyspaceId, shard_of};
use hansa_jepsen_check::nemesis::NodeIndex;
use tonic::async_trait;

use super::Selection;
use crate::dynamodb::AccessKey;
use crate::features::checks::{OUTCOMES_ARE_TRUE, Outcome, Record};
use crate::features::cli::retry;
use crate::features::clients::{Shared, await_writes, lock, outcome, record_losses};
use crate::features::runner::{
    Control, Situation, Stage, Step, Workload, isolate, permanent_nodes,
};
use crate::features::{STRONG_ONLY, keyspace_text};

mod readers;
mod requests;
mod shared_rows;
mod site;
mod tables;

use readers::{Readers, Sink};
use shared_rows::SharedRows;
use site::Shop;
use tables::Tables;

pub(super) use site::RULES;

/// The shards of each keyspace. There are few, to keep the load low. [`check_placement`] verifies that there are enough.
pub(super) const SHARDS: u16 = 4;

/// The regions of the clients. A single condition strikes the first.
const PLACES: [usize; 2] = [0, 1];

/// The pause between two rounds is between this time and twice this time, for each node of a region.
const ROUND_PAUSE_MS: u64 = 1000;

/// The pause between two attempts of a task.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(800);

/// The number of rejected writes that a check reads at once.
const CONCURRENT_READS: usize = 32;

const REGISTERS: &str = "registers";
const LEDGER: &str = "ledger";
const PLANS: &str = "plans";
const NAMES: &str = "names";
const STOCK: &str = "stock";
const LOCKS: &str = "locks";
const COMMON: &str = "common";

/// The keyspaces whose writes are recorded, with their types and further settings.
const RECORDED: [(&str, &str, &str); 12] = [
    (REGISTERS, "register", ""),
    (LEDGER, "register", STRONG_ONLY),
    (NAMES, "register", STRONG_ONLY),
    (PLANS, "register", "quorum = \"region\"\n"),
    (site::UPLOADS, "register", ""),
    ("counters", "counter", ""),
    ("sets", "set", ""),
    ("maps", "map", ""),
    ("bundles", "bundle", ""),
    ("quotas", "quota", ""),
    ("siblings", "multi", ""),
    ("distincts", "distinct", ""),
];

/// The index of [`REGISTERS`], and the unique index of [`NAMES`].
const INDEX: &str = "by-key";

/// Returns the keyspaces as topology file text. A keyspace's position determines which nodes hold its shards.
pub(super) fn keyspaces() -> String {
    let others = [
        (STOCK, "register", STRONG_ONLY),
        (site::DOWNLOADS, "register", ""),
        (Stage::NEIGHBOR_KEYSPACE, "register", STRONG_ONLY),
        (LOCKS, "register", STRONG_ONLY),
        (COMMON, "register", ""),
        (Stage::BULK_KEYSPACE, "register", ""),
    ];
    let section = |(name, kind, more)| keyspace_text(name, kind, SHARDS, more);
    RECORDED.into_iter().chain(others).map(section).collect()
}

/// Checks that a fault of any node affects the probes that use every shard in each round.
async fn check_placement(stage: &Stage) -> Result<()> {
    for node in 0..stage.layout().nodes() {
        let admin = stage.admin(node).await?;
        for keyspace in [REGISTERS, LEDGER, PLANS, LOCKS, COMMON] {
            let reply = retry(async || Ok(admin.digest(keyspace, true).await?)).await?;
            ensure!(
                reply.keyspaces.iter().any(|it| !it.shards.is_empty()),
                "{} does not hold a shard of {keyspace}: raise SHARDS, or reorder the keyspaces",
                stage.cluster().spec().node_name(node)
            );
        }
    }
    Ok(())
}

/// The clients in one region.
struct Place {
    region: usize,
    /// Uses only the region's nodes.
    local: Client,
    /// Fails over to the other regions.
    roaming: Client,
}

async fn connect_places(
    stage: &Stage,
    regions: impl IntoIterator<Item = usize>,
) -> Result<Vec<Place>> {
    let (layout, mut places) = (stage.layout(), Vec::new());
    for region in regions {
        places.push(Place {
            region,
            local: stage.connect(region, layout.nodes_of(region)).await?,
            roaming: stage.connect(region, 0..layout.nodes()).await?,
        });
    }
    Ok(places)
}

/// One attempt of a probe's task.
#[derive(Clone, Copy)]
struct Task<'a> {
    control: &'a Control,
    place: &'a Place,
    client: &'a Client,
    /// The task's number within its round. For most probes, this is a shard.
    slot: u16,
    round: u16,
    /// A random number that selects the node for all HTTP requests of this attempt.
    draw: u64,
    /// A shard that changes with each round, for probes that do not use all shards in one round.
    rotating_shard: u16,
    /// The number of recorded writes, and the time, at the start of the round.
    first_write: usize,
    began_at: SystemTime,
}

impl Task<'_> {
    /// Chooses a node, as a load balancer would.
    fn server(&self) -> Result<NodeIndex> {
        let nodes = self.control.situation().servers(self.place.region);
        let chosen = self.draw as usize % nodes.len().max(1);
        nodes.get(chosen).copied().context("no node is reachable")
    }
}

/// A probe's feature, its name, and the number of tasks in a round.
type Probe = (Feature, &'static str, u16);

pub(super) struct Probes {
    /// The selected features, or none for all.
    features: Vec<Feature>,
    record: Shared<Record>,
    /// The number of writes before the current step, all of which are replicated.
    first_write: Cell<usize>,
    /// The keys that a strong read or a session did not find after writing them.
    missed: RefCell<Vec<String>>,
    places: Vec<Place>,
    round_pause_ms: u64,
    /// The number of shards to use. One is enough if every node holds every shard.
    shards: u16,
    /// The address of each node's HTTP API, and the token for it.
    http: (Vec<SocketAddr>, String),
    readers: Vec<Readers>,
    shared_rows: SharedRows,
    sink: Option<Sink>,
    tables: Tables,
    shop: Shop,
}

impl Probes {
    pub(super) async fn set_up(
        stage: &Stage,
        key: &AccessKey,
        selection: &Selection,
    ) -> Result<Probes> {
        let (layout, places) = (stage.layout(), connect_places(stage, PLACES).await?);
        check_placement(stage).await?;
        let root = stage.target.clients().next().context("no node")?;
        let by_key = IndexSpec::new().match_field("/key", IndexType::String);
        let index = async |keyspace, spec: &IndexSpec| {
            retry(async || Ok(root.create_index(keyspace, INDEX, spec).await?)).await
        };
        index(REGISTERS, &by_key).await?;
        index(NAMES, &by_key.unique()).await?;
        let sink = async {
            match &selection.sink {
                Some(program) => Sink::start(stage, program).await.map(Some),
                None => Ok(None),
            }
        };
        let readers = try_join_all(places.iter().map(|it| Readers::start(stage, it, "now")));
        let (readers, sink, tables, shop) = tokio::try_join!(
            readers,
            sink,
            Tables::create(stage, key),
            Shop::start(stage)
        )?;
        let addresses = (0..layout.nodes()).map(|it| stage.cluster().addresses(it).metrics);
        Ok(Probes {
            features: selection.features.clone(),
            record: Shared::default(),
            first_write: Cell::default(),
            missed: RefCell::default(),
            shards: if stage.replicas == layout.nodes_per_region {
                1
            } else {
                SHARDS
            },
            places,
            round_pause_ms: ROUND_PAUSE_MS * layout.nodes_per_region as u64,
            http: (addresses.collect(), stage.token.clone()),
            readers,
            shared_rows: SharedRows::connect(stage).await?,
            sink,
            tables,
            shop,
        })
    }

    /// Chooses the place and the client for an attempt of a probe that belongs to `home`.
    fn route<'a>(
        &'a self,
        feature: Feature,
        home: &'a Place,
        now: &Situation,
    ) -> (&'a Place, &'a Client) {
        // The site may use any region, so it need not receive the writes of a region that is cut off.
        let place = match feature {
            Feature::SiteLink if now.is_cut(home.region) => &self.places[0],
            _ => home,
        };
        // A session stays in its region while any node there works. Failing over would hide a wait for a failed node.
        let stays = matches!(feature, Feature::Session | Feature::StrongInSession)
            && !now.is_region_down(place.region);
        match now.allows_failover(place.region) && !stays {
            true => (place, &place.roaming),
            false => (place, &place.local),
        }
    }

    /// Runs one probe in one place.
    async fn probe(
        &self,
        control: &Control,
        place: &Place,
        (feature, name, tasks): Probe,
        attempt: impl AsyncFn(Task<'_>) -> Result<()>,
    ) {
        let is_needed_by = |selected| match feature {
            // Readers wait for these writes.
            Feature::EventualWrite => true,
            Feature::TableWrite if selected == Feature::TableStream => true,
            _ => selected == feature,
        };
        if !self.features.is_empty() && !self.features.iter().copied().any(is_needed_by) {
            return;
        }
        let region = place.region;
        let activity = control.activity(
            format!("{name} in region {}", region + 1),
            Some(feature),
            // The site reaches every region, so a quorum anywhere must accept its uploads.
            (feature != Feature::SiteUpload).then_some(region),
        );
        let (mut round, mut pause_ms) = (0_u16, 0);
        while control
            .sleep(Duration::from_millis(
                pause_ms + control.below(self.round_pause_ms),
            ))
            .await
        {
            activity.begin();
            let (first_write, began_at) = (lock(&self.record).writes.len(), SystemTime::now());
            let tasks = (0..tasks.min(self.shards)).map(async |slot| {
                let task = || {
                    let (place, client) = self.route(feature, place, &control.situation());
                    Task {
                        draw: control.below(u64::MAX),
                        control,
                        place,
                        client,
                        slot,
                        round,
                        rotating_shard: round.wrapping_add(slot) % self.shards,
                        first_write,
                        began_at,
                    }
                };
                while let Err(error) = attempt(task()).await {
                    activity.fail(error);
                    if !control.sleep(ATTEMPT_PAUSE).await {
                        break;
                    }
                }
            });
            isolate(join_all(tasks)).await;
            activity.succeed();
            (round, pause_ms) = (round.wrapping_add(1), self.round_pause_ms);
        }
    }

    /// Records a write to a new key in a shard. Returns its index and its key, which is `PREFIX-INDEX-SALT`.
    fn begin_write(
        &self,
        keyspace: &'static str,
        prefix: &str,
        shard: u16,
        is_strong: bool,
    ) -> (usize, String) {
        let mut record = lock(&self.record);
        let key = key_in_shard(format!("{prefix}-{}-", record.writes.len()), shard);
        (record.begin(keyspace, &key, is_strong), key)
    }

    fn end_write(&self, index: usize, outcome: Outcome) {
        lock(&self.record).writes[index].outcome = outcome;
    }

    /// Sends the write that `call` returns for a new key, and records its outcome. Returns the key.
    async fn write(
        &self,
        task: Task<'_>,
        (keyspace, shard): (&'static str, u16),
        level: Consistency,
        call: impl FnOnce(&str) -> Call<Written>,
    ) -> Result<String> {
        let prefix = task.place.region.to_string();
        let (index, key) = self.begin_write(keyspace, &prefix, shard, level == Consistency::Strong);
        let written = call(&key).level(level).await;
        self.end_write(index, outcome(written.as_ref().map(|it| &it.receipt)));
        written?;
        Ok(key)
    }

    /// A strong read completes a write that only a minority has accepted, which a scan would miss.
    async fn read_rejected_writes(&self, client: &Client) -> Result<()> {
        let mut writes = lock(&self.record).writes[self.first_write.get()..].to_vec();
        writes.retain(|it| {
            it.strong
                && matches!(it.outcome, Outcome::Rejected(_))
                && [LEDGER, NAMES].contains(&it.keyspace)
        });
        for chunk in writes.chunks(CONCURRENT_READS) {
            let reads = chunk.iter().map(|it| {
                let get = client
                    .get(it.keyspace, it.key.as_str())
                    .level(Consistency::Strong);
                retry(async move || Ok(get.clone().await?))
            });
            try_join_all(reads).await?;
        }
        Ok(())
    }
}

fn shard_of_key(key: &str) -> u16 {
    shard_of(KeyspaceId(0), SHARDS, key.as_bytes()).index
}

/// Extends a key until it belongs to a shard.
fn key_in_shard(mut key: String, shard: u16) -> String {
    while shard_of_key(&key) != shard {
        key.push('x');
    }
    key
}

/// Returns the value of a register, which both indexes cover.
fn value(key: &str) -> String {
    serde_json::json!({ "key": key }).to_string()
}

#[async_trait(?Send)]
impl Workload for Probes {
    fn name(&self) -> &'static str {
        "outcomes"
    }

    async fn load(&self, control: &Control) -> Result<()> {
        self.first_write.set(lock(&self.record).writes.len());
        let places = self
            .places
            .iter()
            .zip(&self.readers)
            .map(async |(place, readers)| {
                tokio::join!(
                    isolate(self.probe_requests(control, place)),
                    isolate(self.probe_readers(control, place, readers)),
                    isolate(self.probe_tables(control, place))
                )
            });
        // These programs prefer the first region, and must deliver the writes of the second.
        let elsewhere = &self.places[1];
        tokio::join!(
            join_all(places),
            isolate(self.probe_shared_rows(control)),
            isolate(self.probe_sink(control, elsewhere)),
            isolate(self.probe_site(control, elsewhere))
        );
        Ok(())
    }

    async fn before(&self, stage: &Stage, step: &Step) -> Result<()> {
        self.shared_rows.start_writers(stage, step).await
    }

    async fn during(&self, stage: &Stage, step: &Step) -> Result<()> {
        record_losses(&mut lock(&self.record), stage, step, self.first_write.get());
        self.shared_rows.fail_over().await;
        Ok(())
    }

    async fn check(&self, stage: &Stage, _: &Step) -> Result<String> {
        let missed = self.missed.take();
        ensure!(missed.is_empty(), "VIOLATED read_your_writes: {missed:?}");
        let clients = Vec::from_iter(stage.target.clients());
        self.read_rejected_writes(clients[0]).await?;
        let record = lock(&self.record).clone();
        let end = record.writes.len();
        for (region, node) in permanent_nodes(stage.layout()).into_iter().enumerate() {
            let region = stage.cluster().spec().region_name(region);
            let checks = RECORDED.map(async |(keyspace, ..)| {
                let (name, client) = (format!("{keyspace} in {region}"), clients[node]);
                await_writes(OUTCOMES_ARE_TRUE, &name, client, keyspace, &record, end).await
            });
            try_join_all(checks).await?;
        }
        self.shop.check(stage)?;
        self.tables.check()?;
        Ok(String::new())
    }

    async fn resume(&mut self, stage: &Stage, key: &AccessKey) -> Result<()> {
        self.places = connect_places(stage, PLACES).await?;
        self.shared_rows = SharedRows::connect(stage).await?;
        self.http.1.clone_from(&stage.token);
        let readers = self.places.iter();
        let readers = try_join_all(readers.map(|it| Readers::start(stage, it, "rows"))).await?;
        self.readers = readers;
        self.tables = Tables::create(stage, key).await?;
        self.shop.resume(stage).await
    }

    fn save(&self, folder: &Path) -> Result<()> {
        Ok(fs::write(
            folder.join("probes.txt"),
            lock(&self.record).listing(),
        )?)
    }
}
