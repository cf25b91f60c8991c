//! Runs backups in virtual time, against a model of a cluster and an object store in memory. This file has the model and the
//! helpers, and each submodule tests one subject.

mod changes_and_gaps;
mod cluster_loss;
mod commands;
mod expiry;
mod faulty_store;
mod integrity;
mod regions;
mod settings;
mod store_trouble;
mod subject_keys;
mod takeover;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hansa_backup::log::{LoggedChange, RowState};
use hansa_backup::page::PageBuilder;
use hansa_client::admin::{AccessReply, LostWrites, ReadLogReply, ShardPage, TopologyReply};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{ClusterId, NodeId, RowParts};
use hansa_consistency::value::{Actor, Counter, State};
use hansa_consistency::version::{Dot, Origin, Stamp, Tag};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::cluster::{KeyRows, LogError, NodesBehind, Snapshot};
use super::*;
use crate::archive::catalog::{Incarnations, Reach};
use crate::archive::indexes::SavedIndexes;
use crate::archive::layout::DataFile;
use crate::archive::verify::verify;
use crate::archive::{Archive, Chain, Full, RestorePoint, inspect};
use faulty_store::FaultyStore;

const CLUSTER: ClusterId = ClusterId(7);
const KEYSPACE: &str = "stock";
const NODE: &str = "node";
const START_MS: u64 = 1_800_000_000_000;

const REGIONS: [&str; 2] = ["near", "far"];

/// The model increments one of two counters at every multiple of this time. Each counter has its own shard and its own region.
const WRITE_EVERY_MS: u64 = 2300;

/// The time that one page of changes covers.
const PAGE_MS: u64 = 20_000;

const KEEP_S: u64 = 400;

/// A node aborts the read of a shard if no page is taken for this long.
const PAGE_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct Conditions {
    /// The stream does not pass this time in any region.
    paused_at_ms: Option<u64>,
    /// The nodes have the writes of the far region only up to this time.
    away_since_ms: Option<u64>,
    /// The time of a further write, and the later time at which the near region logs it.
    late: Option<(u64, u64)>,
    is_cut_off: bool,
    /// Whether the nodes that serve shards know the keyspace as restricted to another region.
    is_restricted: bool,
    history_from_ms: u64,
    /// The nodes have received the earlier writes of the far region as rows, and have no changes for them.
    far_history_from_ms: u64,
    idle_from_ms: Option<u64>,
    lost: Vec<LostWrites>,
    /// How far the clock in a survey, and the clock of the process, are ahead.
    cluster_clock_error_ms: i64,
    process_clock_error_ms: i64,
    /// The number of pages of 1 MiB that are added to shard 1. They contain no valid rows.
    large_pages: u8,
    large_shard_reads: usize,
    /// The number of changes to the topology and to the access rules.
    changes: u64,
    denies_rules: bool,
    /// The incarnation of the node that responds to surveys, and of the node that stores the keys of data subjects.
    incarnation: u32,
    home_incarnation: u32,
    is_erasable: bool,
    /// Whether each subject has a key or a tombstone. The length of its name selects the shard.
    subjects: BTreeMap<&'static str, bool>,
    key_reads: usize,
}

#[derive(Clone)]
struct Model {
    began: Instant,
    conditions: Arc<Mutex<Conditions>>,
}

impl Model {
    fn now_ms(&self) -> u64 {
        START_MS + self.began.elapsed().as_millis() as u64
    }

    fn conditions(&self) -> MutexGuard<'_, Conditions> {
        self.conditions.lock().unwrap()
    }

    fn nodes(&self) -> Incarnations {
        Incarnations::from([(NODE.to_owned(), self.conditions().incarnation)])
    }

    /// Starts the cluster again on empty disks, and returns the time.
    fn wipe(&self) -> u64 {
        let (now_ms, mut conditions) = (self.now_ms(), self.conditions());
        conditions.incarnation += 1;
        conditions.history_from_ms = now_ms;
        conditions.subjects.clear();
        now_ms
    }

    fn topology(&self) -> TopologyReply {
        let conditions = self.conditions();
        let mut stock = keyspace(KEYSPACE, "counter");
        stock.ttl_ms = conditions.changes * 1000;
        if conditions.is_erasable {
            stock.encrypted_by = "people".to_owned();
        }
        TopologyReply {
            cluster_id: "home".to_owned(),
            epoch: conditions.changes,
            keyspaces: vec![stock, keyspace("people", KEYS_TYPE)],
            ..TopologyReply::default()
        }
    }

    /// The changes that one region has logged in a period.
    fn changes(&self, region: usize, after_ms: u64, until_ms: u64) -> Vec<LoggedChange> {
        let conditions = self.conditions().clone();
        let until_ms = until_ms.min(conditions.idle_from_ms.unwrap_or(u64::MAX));
        let number = |ms: u64| ms.saturating_sub(START_MS) / WRITE_EVERY_MS;
        let mut changes = Vec::new();
        for total in number(after_ms) + 1..=number(until_ms) {
            if total % 2 == region as u64 {
                let time_ms = START_MS + total * WRITE_EVERY_MS;
                changes.push(increment(format!("secret-{region}"), total, time_ms));
            }
        }
        changes
    }

    /// The write that is logged late, and the time of its entry.
    fn late_change(&self) -> Option<(LoggedChange, u64)> {
        let (time_ms, entry_ms) = self.conditions().late?;
        Some((increment("late".to_owned(), 1, time_ms), entry_ms))
    }

    /// The rows that one region has written up to a time.
    fn rows_at(&self, region: usize, time_ms: u64) -> BTreeMap<Bytes, State> {
        let late = self.late_change().map(|it| it.0);
        let late = late.filter(|it| region == 0 && it.logged.ms() <= time_ms);
        let changes = self.changes(region, 0, time_ms).into_iter().chain(late);
        changes.map(|it| (it.row.partition, it.state)).collect()
    }
}

fn row(partition: Bytes) -> RowParts {
    RowParts {
        partition,
        sort: Bytes::new(),
        element: None,
    }
}

fn increment(key: String, total: u64, time_ms: u64) -> LoggedChange {
    let state = State::Counter(Counter::of(Actor::Strong, (total, 0)));
    LoggedChange::new(row(key.into()), state, Hlc::from_ms(time_ms), Hlc::ZERO)
}

/// The time of each region in a cursor of the model.
fn times_of(cursor: &str) -> Option<[u64; 2]> {
    let (near, far) = cursor.split_once(' ')?;
    Some([near.parse().ok()?, far.parse().ok()?])
}

fn keyspace(name: &str, value_type: &str) -> KeyspaceInfo {
    KeyspaceInfo {
        name: name.to_owned(),
        r#type: value_type.to_owned(),
        shards: 2,
        ..KeyspaceInfo::default()
    }
}

/// A provider whose key consists of this byte.
fn key_provider(directory: &std::path::Path, byte: u8) -> Provider {
    let path = directory.join(byte.to_string());
    fs::write(&path, [byte; 32]).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    Provider::File(path)
}

fn subject_key(subject: &str, is_live: bool) -> State {
    let origin = Origin {
        node: NodeId(1),
        incarnation: 1,
    };
    let stamp = Stamp {
        strong_version: 1,
        hlc: Hlc::from_ms(START_MS),
        tag: Tag::Entry(Dot { origin, seq: 1 }),
    };
    State::register(stamp, is_live.then(|| format!("key of {subject}").into()))
}

fn set_regions(reply: &mut ReadLogReply, times: [u64; 2]) {
    reply.regions.resize_with(REGIONS.len(), Default::default);
    for (index, region) in reply.regions.iter_mut().enumerate() {
        region.region = REGIONS[index].to_owned();
        region.through_ms = times[index];
    }
}

impl Cluster for Model {
    async fn survey(&self) -> anyhow::Result<Survey> {
        let error_ms = self.conditions().cluster_clock_error_ms;
        let has_quorum = !self.conditions().is_cut_off;
        Ok(Survey {
            cluster_id: "home".to_owned(),
            clock_ms: self.now_ms().saturating_add_signed(error_ms),
            topology: self.topology(),
            incarnations: self.nodes(),
            voters: [NODE.to_owned()].into(),
            reach: Reach {
                has_quorum,
                regions: 1,
            },
            ..Survey::default()
        })
    }

    async fn read_log(&self, _: &str, cursor: &str) -> Result<ReadLogReply, LogError> {
        sleep(Duration::from_millis(100)).await;
        let conditions = self.conditions().clone();
        let near_ms = conditions.paused_at_ms.unwrap_or(self.now_ms() - 1000);
        let far_ms = near_ms.min(conditions.away_since_ms.unwrap_or(u64::MAX));
        let resolved = [near_ms, far_ms];
        let from = times_of(cursor).unwrap_or(resolved);
        let lacks_far = from[1] < conditions.far_history_from_ms.min(resolved[1]);
        if from[0] < conditions.history_from_ms || lacks_far {
            return Err(LogError::CursorRejected("the history ran out"));
        }
        let behind = [0, 1]
            .into_iter()
            .filter(|it: &usize| from[*it] < resolved[*it]);
        let cut_ms = behind.map(|it| from[it] + PAGE_MS).min().unwrap_or(0);
        let to = [0, 1].map(|it: usize| from[it].max(resolved[it].min(cut_ms)));
        let mut changes = self.changes(0, from[0], to[0]);
        changes.extend(self.changes(1, from[1], to[1]));
        let late = self.late_change();
        let late = late.filter(|it| from[0] < it.1 && it.1 <= to[0]);
        changes.extend(late.map(|it| it.0));
        let earliest_ms = changes.iter().map(|it| it.logged.ms()).min();
        let mut reply = ReadLogReply {
            changes: (!changes.is_empty()).then(|| hansa_backup::log::page(CLUSTER, changes)),
            cursor: format!("{} {}", to[0], to[1]),
            more: to[0] < resolved[0] || to[1] < resolved[1],
            through_ms: to[0].min(to[1]),
            earliest_ms: earliest_ms.unwrap_or(0),
            lost: std::mem::take(&mut self.conditions().lost),
            ..ReadLogReply::default()
        };
        set_regions(&mut reply, to);
        Ok(reply)
    }

    fn skip_regions(
        &self,
        cursor: &str,
        position: &ReadLogReply,
        missing_ms: u64,
    ) -> Option<String> {
        let (old, new) = (times_of(cursor)?, times_of(&position.cursor)?);
        let times = [0, 1].map(|it: usize| match old[it] <= missing_ms {
            true => new[it],
            false => old[it],
        });
        Some(format!("{} {}", times[0], times[1]))
    }

    async fn read_shard(
        &self,
        chain: &Chain,
        shard: u32,
        attempt: usize,
    ) -> anyhow::Result<Snapshot> {
        sleep(Duration::from_secs(3 + 4 * u64::from(shard))).await;
        let (complete_ms, mut page) = (self.now_ms(), PageBuilder::new(CLUSTER));
        let far_ms = complete_ms.min(self.conditions().away_since_ms.unwrap_or(u64::MAX));
        if times_of(&chain.cursor).is_none_or(|it| it[1] > far_ms) {
            return Err(anyhow::anyhow!("the region is away").context(NodesBehind));
        }
        let region = shard as usize;
        for (partition, state) in self.rows_at(region, [complete_ms, far_ms][region]) {
            page.put(&row(partition), &state);
        }
        let mut pages = vec![Ok(page.finish())];
        if (shard, attempt) == (0, 0) {
            pages.push(Err(anyhow::anyhow!("the first node always fails")));
        }
        if shard == 1 {
            let mut conditions = self.conditions();
            conditions.large_shard_reads += 1;
            for number in 0..conditions.large_pages {
                let bytes = Bytes::from(vec![number; 1 << 20]);
                pages.push(Ok(ShardPage {
                    check: xxh3_64(&bytes),
                    page: bytes,
                    ..ShardPage::default()
                }));
            }
        }
        let mut taken_at = Instant::now();
        let take = move |page: anyhow::Result<ShardPage>| -> anyhow::Result<ShardPage> {
            anyhow::ensure!(taken_at.elapsed() < PAGE_WITHIN, "the read was aborted");
            taken_at = Instant::now();
            page
        };
        let restricted = self.conditions().is_restricted;
        let incarnation = self.conditions().incarnation;
        Ok(Snapshot {
            keyspace: Some(KeyspaceInfo {
                restricted,
                ..keyspace(KEYSPACE, "counter")
            }),
            complete_ms,
            node: NODE.to_owned(),
            incarnation,
            pages: stream::iter(pages).map(take).boxed(),
        })
    }

    async fn read_indexes(&self) -> SavedIndexes {
        SavedIndexes::default()
    }

    async fn read_rules(&self) -> anyhow::Result<Option<AccessReply>> {
        let conditions = self.conditions().clone();
        Ok((!conditions.denies_rules).then(|| AccessReply {
            version: conditions.changes,
            rules: format!("secret-rules-{}", conditions.changes),
        }))
    }

    async fn read_keys(
        &self,
        _: &KeyspaceInfo,
        shard: u32,
        known: &Incarnations,
    ) -> anyhow::Result<KeyRows> {
        anyhow::ensure!(*known == self.nodes(), "no known node is responding");
        self.conditions().key_reads += 1;
        let (conditions, mut page) = (self.conditions().clone(), PageBuilder::new(CLUSTER));
        for (subject, is_live) in conditions.subjects {
            if subject.len() % 2 == shard as usize {
                page.put(&row(subject.into()), &subject_key(subject, is_live));
            }
        }
        Ok(KeyRows {
            pages: vec![page.finish()],
            replicas: Incarnations::from([("home".to_owned(), conditions.home_incarnation)]),
        })
    }
}

/// A process that runs the backup. Dropping it kills the process.
struct Instance {
    task: JoinHandle<anyhow::Result<()>>,
    health: Arc<Health>,
    store: Arc<ThrottledStore<Arc<dyn ObjectStore>>>,
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Instance {
    /// Sets how long each write takes to arrive at the store.
    fn delay_writes(&self, delay: Duration) {
        self.store.config_mut(|it| it.wait_put_per_call = delay);
    }

    async fn error(mut self) -> String {
        format!("{:#}", (&mut self.task).await.unwrap().unwrap_err())
    }
}

struct World {
    model: Model,
    /// The store behind `storage`.
    faults: Arc<FaultyStore>,
    storage: Storage,
    /// The key store, if the settings have one.
    keys: Arc<FaultyStore>,
    settings: Backup,
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// The oldest restorable time.
fn oldest_ms(catalog: &Catalog) -> u64 {
    *catalog.ranges(KEYSPACE)[0].start()
}

impl World {
    fn new() -> World {
        let faults = Arc::new(FaultyStore::default());
        World {
            model: Model {
                began: Instant::now(),
                conditions: Arc::default(),
            },
            storage: Storage {
                objects: faults.clone(),
                folder: None,
            },
            faults,
            keys: Arc::default(),
            settings: World::settings(),
        }
    }

    fn settings() -> Backup {
        Backup {
            location: ArchiveLocation::Folder("unused".into()),
            keyspaces: Vec::new(),
            without: Vec::new(),
            every: Duration::from_secs(10),
            full_every: Duration::from_secs(150),
            keep: Duration::from_secs(KEEP_S),
            provider: None,
            keys_to: None,
        }
    }

    fn key_storage(&self) -> Storage {
        Storage {
            objects: self.keys.clone(),
            folder: None,
        }
    }

    /// The archive as a command opens it.
    fn destination(&self) -> Destination {
        Destination::new(self.storage.clone(), None, Health::new("command"))
    }

    /// Runs `backup configure` with the current settings.
    async fn configure(&self) -> String {
        let (destination, policy) = (self.destination(), self.settings.policy());
        control::store_policy(&destination, policy).await.unwrap()
    }

    fn start(&self) -> Instance {
        let objects = Arc::clone(&self.storage.objects);
        let store = Arc::new(ThrottledStore::new(objects, ThrottleConfig::default()));
        let storage = Storage {
            objects: store.clone(),
            folder: self.storage.folder.clone(),
        };
        let multipart: Arc<dyn MultipartStore> = self.faults.clone();
        let (health, model) = (Health::new("test"), self.model.clone());
        let job = Job {
            settings: self.settings.clone(),
            cluster: self.model.clone(),
            destination: Destination::new(storage, Some(multipart), Arc::clone(&health)),
            key_storage: self.settings.keys_to.is_some().then(|| self.key_storage()),
            health: Arc::clone(&health),
            process_clock: Box::new(move || {
                let error_ms = model.conditions().process_clock_error_ms;
                model.now_ms().saturating_add_signed(error_ms)
            }),
            storing_segments: AtomicUsize::new(0),
        };
        let instance = Instance {
            task: tokio::spawn(serve(Arc::new(job))),
            health,
            store,
        };
        instance.delay_writes(Duration::from_millis(900));
        instance
    }

    async fn archive(&self) -> Archive {
        let archive = Archive::load(self.storage.clone()).await.unwrap();
        archive.unlock(self.settings.provider.as_ref()).unwrap()
    }

    async fn files(&self) -> Vec<Path> {
        let files = self.storage.objects.list(None).map_ok(|it| it.location);
        files.try_collect().await.unwrap()
    }

    async fn read(&self, path: &Path) -> Bytes {
        self.storage.read_text(path).await.unwrap()
    }

    async fn write(&self, path: &Path, bytes: Bytes) {
        self.storage.objects.put(path, bytes.into()).await.unwrap();
    }

    /// Checks that no file is damaged, and that restores to times all over the archive equal the model. A restore may lack only the
    /// writes that it reports as missing.
    async fn check(&self) -> Catalog {
        let archive = self.archive().await;
        let report = verify(&archive).await.unwrap();
        assert!(report.damaged.is_empty(), "{report:?}");
        for range in archive.catalog().ranges(KEYSPACE) {
            let last = *range.end();
            for time_ms in range.step_by(37_777).chain([last]) {
                let restored = restore(&archive, time_ms).await.unwrap();
                let point = archive.point(KEYSPACE, time_ms).unwrap();
                let far_ms = point.missing().first().map_or(time_ms, |it| it.since_ms);
                let expected = |far_ms: u64| {
                    let mut rows = self.model.rows_at(0, time_ms);
                    rows.extend(self.model.rows_at(1, far_ms));
                    rows
                };
                // The first change after a hole contains the counter's whole total.
                if point.chain.holes.is_empty() || restored != expected(time_ms) {
                    assert_eq!(restored, expected(far_ms), "{time_ms}");
                }
            }
        }
        archive.catalog().clone()
    }

    /// The age of the newest restorable time, in seconds.
    fn at_risk(&self, catalog: &Catalog) -> u64 {
        (self.model.now_ms() - catalog.ranges(KEYSPACE).last().unwrap().end()) / 1000
    }

    /// Checks that the archive covers the retention window without a gap, and little more.
    fn assert_window(&self, catalog: &Catalog) {
        let age_s = (self.model.now_ms() - oldest_ms(catalog)) / 1000;
        assert!((KEEP_S..KEEP_S + 190).contains(&age_s), "{age_s}");
        assert!(catalog.ranges(KEYSPACE).len() == 1 && self.at_risk(catalog) < 15);
    }

    async fn assert_no_garbage(&self, catalog: &Catalog) {
        for path in self.files().await {
            let file = DataFile::parse(path.as_ref());
            assert!(
                file.is_none_or(|it| it.term == catalog.term || it.is_referenced(catalog)),
                "{path}"
            );
        }
    }
}

async fn restore(archive: &Archive, time_ms: u64) -> anyhow::Result<BTreeMap<Bytes, State>> {
    restore_from(archive, &archive.point(KEYSPACE, time_ms)?).await
}

async fn restore_from(
    archive: &Archive,
    point: &RestorePoint,
) -> anyhow::Result<BTreeMap<Bytes, State>> {
    let mut rows = BTreeMap::new();
    let mut reader = archive.rows(point, 0..point.chain.keyspace.shards).await?;
    while let Some((_, page)) = reader.next().await? {
        for (row, state) in page {
            rows.insert(
                row.partition,
                RowState::from_full_backup(state, point.full.started_ms),
            );
        }
    }
    let mut reader = archive.changes(point, point.time_ms)?;
    while let Some((_, page)) = reader.next().await? {
        for change in page {
            let entry = rows.entry(change.row.partition.clone());
            entry
                .or_insert_with(|| RowState::from_change(&change))
                .apply(&change);
        }
    }
    Ok(rows
        .into_iter()
        .map(|(key, row)| (key, row.into_state()))
        .collect())
}
