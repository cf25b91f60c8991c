//! Runs backups in virtual time, against a model of a cluster and an object store in memory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Mutex, MutexGuard};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use hansa_backup::log::{LoggedChange, RowState};
use hansa_backup::page::PageBuilder;
use hansa_client::admin::{LostWrites, ReadLogReply};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{ClusterId, RowParts};
use hansa_consistency::value::{Actor, Counter, State};
use object_store::ObjectStore;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::cluster::{LogError, Snapshot};
use super::*;
use crate::archive::layout::DataFile;
use crate::archive::{Archive, Chain, Full, inspect};

const CLUSTER: ClusterId = ClusterId(7);
const KEYSPACE: &str = "stock";
const START_MS: u64 = 1_800_000_000_000;

/// The model increments one of two counters at every multiple of this time. Each counter has its own shard.
const WRITE_EVERY_MS: u64 = 2300;

/// The time that one page of changes covers.
const PAGE_MS: u64 = 20_000;

const KEEP_S: u64 = 400;

#[derive(Clone, Default)]
struct Conditions {
    /// The stable time does not pass this time.
    paused_at_ms: Option<u64>,
    is_cut_off: bool,
    /// Whether the nodes that serve shards know the keyspace as restricted to another region.
    is_restricted: bool,
    history_from_ms: u64,
    idle_from_ms: Option<u64>,
    lost: Vec<LostWrites>,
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

    fn changes(&self, after_ms: u64, until_ms: u64) -> Vec<LoggedChange> {
        let until_ms = until_ms.min(self.conditions().idle_from_ms.unwrap_or(u64::MAX));
        let number = |ms: u64| ms.saturating_sub(START_MS) / WRITE_EVERY_MS;
        let change = |number: u64| {
            let row = RowParts {
                partition: format!("secret-{}", number % 2).into(),
                sort: Bytes::new(),
                element: None,
            };
            let state = State::Counter(Counter::of(Actor::Strong, (number, 0)));
            LoggedChange::new(
                row,
                state,
                Hlc::from_ms(START_MS + number * WRITE_EVERY_MS),
                Hlc::ZERO,
            )
        };
        (number(after_ms) + 1..=number(until_ms))
            .map(change)
            .collect()
    }

    fn rows_at(&self, time_ms: u64) -> BTreeMap<Bytes, State> {
        let changes = self.changes(0, time_ms).into_iter();
        changes.map(|it| (it.row.partition, it.state)).collect()
    }
}

fn keyspace(name: &str, value_type: &str) -> KeyspaceInfo {
    KeyspaceInfo {
        name: name.to_owned(),
        r#type: value_type.to_owned(),
        shards: 2,
        ..KeyspaceInfo::default()
    }
}

impl Cluster for Model {
    async fn survey(&self) -> anyhow::Result<Survey> {
        Ok(Survey {
            cluster_id: "home".to_owned(),
            clock_ms: self.now_ms(),
            keyspaces: vec![keyspace(KEYSPACE, "counter"), keyspace("people", KEYS_TYPE)],
            has_quorum: !self.conditions().is_cut_off,
            ..Survey::default()
        })
    }

    async fn read_log(&self, _: &str, cursor: &str) -> Result<ReadLogReply, LogError> {
        sleep(Duration::from_millis(100)).await;
        let conditions = self.conditions().clone();
        let stable_ms = conditions.paused_at_ms.unwrap_or(self.now_ms() - 1000);
        let from_ms = cursor.parse::<u64>().unwrap_or(stable_ms);
        if from_ms < conditions.history_from_ms {
            return Err(LogError::CursorRejected("the history ran out"));
        }
        let to_ms = stable_ms.clamp(from_ms, from_ms + PAGE_MS);
        let changes = self.changes(from_ms, to_ms);
        Ok(ReadLogReply {
            changes: (!changes.is_empty()).then(|| hansa_backup::log::page(CLUSTER, changes)),
            cursor: to_ms.to_string(),
            more: to_ms < stable_ms,
            through_ms: to_ms,
            waits_for: Vec::new(),
            lost: std::mem::take(&mut self.conditions().lost),
        })
    }

    async fn read_shard(
        &self,
        _: &str,
        shard: u32,
        _: u64,
        attempt: usize,
    ) -> anyhow::Result<Snapshot> {
        sleep(Duration::from_secs(3 + 4 * u64::from(shard))).await;
        let (complete_ms, mut page) = (self.now_ms(), PageBuilder::new(CLUSTER));
        for (partition, state) in self.rows_at(complete_ms) {
            if partition == format!("secret-{shard}") {
                page.put(
                    &RowParts {
                        partition,
                        sort: Bytes::new(),
                        element: None,
                    },
                    &state,
                );
            }
        }
        let mut pages = vec![Ok(page.finish())];
        if (shard, attempt) == (0, 0) {
            pages.push(Err(anyhow::anyhow!("the first node always fails")));
        }
        let restricted = self.conditions().is_restricted;
        Ok(Snapshot {
            keyspace: Some(KeyspaceInfo {
                restricted,
                ..keyspace(KEYSPACE, "counter")
            }),
            complete_ms,
            pages: stream::iter(pages).boxed(),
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
    storage: Storage,
    settings: Backup,
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

impl World {
    fn new() -> World {
        World {
            model: Model {
                began: Instant::now(),
                conditions: Arc::default(),
            },
            storage: Storage {
                objects: Arc::new(InMemory::new()),
                folder: None,
            },
            settings: Backup {
                location: ArchiveLocation::Folder("unused".into()),
                keyspaces: Vec::new(),
                without: Vec::new(),
                every: Duration::from_secs(10),
                full_every: Duration::from_secs(150),
                keep: Duration::from_secs(KEEP_S),
                provider: None,
            },
        }
    }

    fn start(&self) -> Instance {
        let objects = Arc::clone(&self.storage.objects);
        let store = Arc::new(ThrottledStore::new(objects, ThrottleConfig::default()));
        let health = Health::new("test");
        let job = Job {
            settings: self.settings.clone(),
            cluster: self.model.clone(),
            storage: Storage {
                objects: store.clone(),
                folder: None,
            },
            health: Arc::clone(&health),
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

    /// Checks that no file is damaged, and that restores to times all over the archive equal the model.
    async fn check(&self) -> Catalog {
        let archive = self.archive().await;
        let report = inspect::verify(&archive).await.unwrap();
        assert!(report.damaged.is_empty(), "{report:?}");
        for range in archive.catalog().ranges(KEYSPACE) {
            let last = *range.end();
            for time_ms in range.step_by(37_777).chain([last]) {
                let restored = restore(&archive, time_ms).await.unwrap();
                assert_eq!(restored, self.model.rows_at(time_ms), "{time_ms}");
            }
        }
        archive.catalog().clone()
    }

    /// The age of the newest restorable time, in seconds.
    fn at_risk(&self, catalog: &Catalog) -> u64 {
        (self.model.now_ms() - catalog.ranges(KEYSPACE).last().unwrap().end()) / 1000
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
    let point = archive.point(KEYSPACE, time_ms)?;
    let mut rows = BTreeMap::new();
    let mut reader = archive.rows(&point, 0..point.chain.keyspace.shards).await?;
    while let Some((_, page)) = reader.next().await? {
        for (row, state) in page {
            rows.insert(
                row.partition,
                RowState::from_full_backup(state, point.full.started_ms),
            );
        }
    }
    let mut reader = archive.changes(&point, time_ms)?;
    while let Some((_, page)) = reader.next().await? {
        for change in page {
            let row = rows.entry(change.row.partition.clone());
            row.or_insert_with(|| RowState::from_change(&change))
                .apply(&change);
        }
    }
    Ok(rows
        .into_iter()
        .map(|(key, row)| (key, row.into_state()))
        .collect())
}

#[tokio::test(start_paused = true)]
async fn retention_keeps_the_window_and_little_more() {
    let world = World::new();
    let instance = world.start();
    pass(KEEP_S + 100).await;
    for _ in 0..8 {
        pass(67).await;
        let catalog = world.check().await;
        assert_eq!(catalog.keyspaces(), [KEYSPACE]);
        let ranges = catalog.ranges(KEYSPACE);
        let oldest_s = (world.model.now_ms() - ranges[0].start()) / 1000;
        assert!(
            ranges.len() == 1 && (KEEP_S..KEEP_S + 190).contains(&oldest_s),
            "{oldest_s}"
        );
        assert!(world.at_risk(&catalog) < 15);
    }
    // At most 59 segments, 5 full backups of 4 files, and 8 catalogs.
    assert!(world.files().await.len() < 90);
    assert!(instance.health.backup().newest_ms + 15_000 > world.model.now_ms());
}

#[tokio::test(start_paused = true)]
async fn idle_keyspace_stays_restorable_without_segments() {
    let world = World::new();
    world.model.conditions().idle_from_ms = Some(START_MS + 30_000);
    let _instance = world.start();
    pass(60).await;
    let segments = world.check().await.chains[0].next_segment;
    pass(300).await;
    let catalog = world.check().await;
    assert_eq!(catalog.chains[0].next_segment, segments);
    assert!(world.at_risk(&catalog) < 15);
}

#[tokio::test(start_paused = true)]
async fn kills_at_any_moment_leave_an_unbroken_chain() {
    let world = World::new();
    let first = world.start();
    pass(60).await;
    drop(first);
    for round in 0..40 {
        let instance = world.start();
        sleep(Duration::from_millis(30_000 + round * 650)).await;
        drop(instance);
        if round % 4 == 0 {
            assert_eq!(world.check().await.ranges(KEYSPACE).len(), 1);
        }
    }
    let _last = world.start();
    pass(100).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).is_empty() && world.at_risk(&catalog) < 15);
    world.assert_no_garbage(&catalog).await;
}

#[tokio::test(start_paused = true)]
async fn standby_takes_over_and_a_paused_writer_cannot_damage_the_chain() {
    // After the longer pause, the catalog that the old writer creates has already been deleted again.
    for pause_s in [70, 300] {
        let world = World::new();
        let (one, other) = (world.start(), world.start());
        pass(95).await;
        let is_writer = |it: &Instance| it.health.backup().is_writer;
        assert_ne!(is_writer(&one), is_writer(&other));
        let (old, new) = if is_writer(&one) {
            (one, other)
        } else {
            (other, one)
        };
        old.delay_writes(Duration::from_secs(pause_s));
        for _ in 0..12 {
            pass(5).await;
            assert!(world.at_risk(world.archive().await.catalog()) < 60);
        }
        assert!(is_writer(&new) && is_writer(&old));
        old.delay_writes(Duration::ZERO);
        let term = world.check().await.term;
        pass(pause_s).await;
        assert!(is_writer(&new) && !is_writer(&old));
        let catalog = world.check().await;
        assert_eq!((catalog.term, catalog.ranges(KEYSPACE).len()), (term, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn exhausted_history_leaves_a_named_gap_until_it_expires() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    drop(instance);
    pass(100).await;
    let inside_ms = world.model.now_ms();
    world.model.conditions().history_from_ms = inside_ms;
    let instance = world.start();
    pass(120).await;
    let catalog = world.check().await;
    assert_eq!(
        (
            catalog.ranges(KEYSPACE).len(),
            instance.health.backup().gaps
        ),
        (2, 1)
    );
    let archive = world.archive().await;
    let error = archive.point(KEYSPACE, inside_ms).unwrap_err().to_string();
    assert!(
        error.contains("gap between") && error.contains("the history ran out"),
        "{error}"
    );
    assert!(!inspect::verify(&archive).await.unwrap().is_intact());
    pass(KEEP_S).await;
    let catalog = world.check().await;
    assert_eq!(catalog.chains.len(), 1);
    world.assert_no_garbage(&catalog).await;
}

#[tokio::test(start_paused = true)]
async fn paused_stream_keeps_its_last_time_and_full_backups_continue() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    let paused_ms = world.model.now_ms();
    world.model.conditions().paused_at_ms = Some(paused_ms);
    pass(3 * KEEP_S).await;
    let catalog = world.check().await;
    assert_eq!(*catalog.ranges(KEYSPACE)[0].end(), paused_ms);
    assert!(catalog.chains[0].fulls.len() <= 5);
    assert!(instance.health.backup().full_ms + 200_000 > world.model.now_ms());
    world.model.conditions().paused_at_ms = None;
    pass(60).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).is_empty() && world.at_risk(&catalog) < 15);
}

#[tokio::test(start_paused = true)]
async fn writer_in_a_region_that_is_cut_off_yields_to_a_standby() {
    let mut world = World::new();
    let _cut_off = world.start();
    pass(45).await;
    let now_ms = world.model.now_ms();
    *world.model.conditions() = Conditions {
        paused_at_ms: Some(now_ms),
        is_cut_off: true,
        ..Conditions::default()
    };
    world.model.conditions = Arc::default();
    let standby = world.start();
    pass(90).await;
    assert!(standby.health.backup().is_writer);
    assert!(world.at_risk(&world.check().await) < 15);
}

#[tokio::test(start_paused = true)]
async fn rejected_cursor_does_not_end_the_chain_without_a_quorum() {
    let world = World::new();
    let _instance = world.start();
    pass(45).await;
    world.model.conditions().is_cut_off = true;
    pass(15).await;
    world.model.conditions().history_from_ms = u64::MAX;
    pass(100).await;
    *world.model.conditions() = Conditions::default();
    pass(40).await;
    let catalog = world.check().await;
    assert!(catalog.chains.len() == 1 && world.at_risk(&catalog) < 15);
}

#[tokio::test(start_paused = true)]
async fn paused_stream_starts_extra_full_backups_and_keeps_the_newest() {
    let mut world = World::new();
    world.settings.full_every = Duration::from_secs(86_400);
    world.settings.keep = world.settings.full_every;
    let instance = world.start();
    pass(45).await;
    let paused_ms = world.model.now_ms();
    world.model.conditions().paused_at_ms = Some(paused_ms);
    for _ in 0..3 {
        pass(630).await;
        assert!(instance.health.backup().full_ms + 200_000 > world.model.now_ms());
        let fulls = world.check().await.chains.remove(0).fulls;
        assert!(fulls.len() == 2 && fulls[1].is_extra, "{fulls:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_backup_stores_no_shard_of_a_keyspace_that_became_restricted() {
    let world = World::new();
    world.model.conditions().is_restricted = true;
    let _instance = world.start();
    for _ in 0..10 {
        pass(10).await;
        assert!(
            world
                .files()
                .await
                .iter()
                .all(|it| it.extension() != Some("rows"))
        );
    }
}

#[test]
fn gap_is_kept_while_it_overlaps_the_window() {
    let mut catalog = Catalog::new("home".to_owned(), None);
    for (id, complete_ms, through_ms) in [(1, 10, 20), (2, 600, 900)] {
        let mut chain = Chain::new(id);
        chain.define(&keyspace(KEYSPACE, "counter"));
        chain.through_ms = through_ms;
        chain.fulls.push(Full {
            complete_ms,
            ..Full::default()
        });
        catalog.chains.push(chain);
    }
    catalog.chains[0].ended = Some("the history ran out".to_owned());
    for (cutoff_ms, gaps) in [(599, 1), (600, 0)] {
        retention::expire(&mut catalog, cutoff_ms, &[KEYSPACE]);
        assert_eq!(catalog.gaps(KEYSPACE).len(), gaps);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_writes_are_recorded_and_start_a_full_backup() {
    let world = World::new();
    let _instance = world.start();
    pass(45).await;
    let to_ms = world.model.now_ms();
    world.model.conditions().lost = vec![LostWrites {
        region: "eu".to_owned(),
        from_ms: 0,
        to_ms,
    }];
    pass(45).await;
    let catalog = world.check().await;
    assert_eq!(
        (
            catalog.chains[0].lost_writes.len(),
            catalog.chains[0].fulls.len()
        ),
        (1, 2)
    );
}

#[tokio::test(start_paused = true)]
async fn every_damaged_or_missing_file_is_named() {
    let world = World::new();
    let instance = world.start();
    pass(55).await;
    drop(instance);
    let archive = world.archive().await;
    let newest_ms = *archive.catalog().ranges(KEYSPACE)[0].end();
    let files = world.files().await;
    let is_referenced = |path: &&Path| {
        DataFile::parse(path.as_ref()).is_some_and(|it| it.is_referenced(archive.catalog()))
    };
    let referenced: Vec<&Path> = files.iter().filter(is_referenced).collect();
    assert!(referenced.len() >= 8);
    for (index, path) in referenced.iter().copied().enumerate() {
        let intact = world.read(path).await;
        let mut flipped = intact.to_vec();
        flipped[intact.len() / 2] ^= 1;
        let neighbor = world.read(referenced[(index + 1) % referenced.len()]).await;
        let mut damages = vec![
            None,
            Some(flipped.into()),
            Some(intact.slice(..intact.len() - 1)),
        ];
        // A manifest contains its plan, so it can stand in for the plan.
        damages.extend((path.filename() != Some("plan")).then_some(Some(neighbor)));
        for damage in damages {
            match damage {
                Some(bytes) => world.write(path, bytes).await,
                None => world.storage.objects.delete(path).await.unwrap(),
            }
            let report = inspect::verify(&archive).await.unwrap();
            assert!(
                report.damaged.len() == 1 && report.damaged[0].0 == *path,
                "{path}: {report:?}"
            );
            if path.filename() != Some("plan") {
                let point = archive.point(KEYSPACE, newest_ms).unwrap();
                let checked = archive.check(&point, newest_ms).await.unwrap_err();
                let restored = restore(&archive, newest_ms).await.unwrap_err();
                assert_eq!(
                    [checked.to_string(), restored.to_string()],
                    [path.to_string(), path.to_string()]
                );
            }
            world.write(path, intact.clone()).await;
        }
    }

    let catalogs = files
        .iter()
        .filter(|it| DataFile::parse(it.as_ref()).is_none());
    let catalogs: Vec<&Path> = catalogs.collect();
    world
        .write(catalogs[catalogs.len() - 1], "hansa".into())
        .await;
    assert!(
        world
            .start()
            .error()
            .await
            .contains("the catalog file is damaged")
    );
    for path in catalogs {
        world.storage.objects.delete(path).await.unwrap();
    }
    assert!(
        world
            .start()
            .error()
            .await
            .contains("backup files but no catalog")
    );
}

#[tokio::test(start_paused = true)]
async fn encrypted_archive_has_no_plaintext_and_needs_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let provider = |byte: u8| {
        let path = directory.path().join(byte.to_string());
        fs::write(&path, [byte; 32]).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        Some(Provider::File(path))
    };
    let mut world = World::new();
    world.settings.provider = provider(1);
    let _instance = world.start();
    pass(60).await;
    assert_eq!(world.check().await.ranges(KEYSPACE).len(), 1);
    for path in world.files().await {
        assert!(
            !world
                .read(&path)
                .await
                .windows(7)
                .any(|it| it == b"secret-"),
            "{path}"
        );
    }
    for (wrong, expected) in [(None, "is encrypted"), (provider(2), "is not the key")] {
        world.settings.provider = wrong;
        let error = world.start().error().await;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn selection_omits_subject_keys_and_keyspaces_of_other_regions() {
    let part = KeyspaceInfo {
        part_of: "users".to_owned(),
        restricted: true,
        regions: vec!["eu".to_owned()],
        ..keyspace("users-de", "register")
    };
    let mut survey = Survey {
        keyspaces: vec![
            keyspace("users", "register"),
            part,
            keyspace("people", KEYS_TYPE),
        ],
        ..Survey::default()
    };
    let words = |text: &str| {
        text.split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    for (region, keyspaces, without, readable, blocked) in [
        ("eu", "", "", "users users-de", ""),
        ("us", "users", "", "users", "users-de"),
        ("us", "", "users-de", "users", ""),
        ("eu", "people typo", "", "", "people typo"),
    ] {
        survey.near = words(region);
        let settings = Backup {
            keyspaces: words(keyspaces),
            without: words(without),
            ..World::new().settings
        };
        let selection = Selection::new(&settings, &survey);
        assert_eq!(
            selection.names(),
            [words(readable), words(blocked)].concat()
        );
        assert_eq!(selection.blocked.len(), words(blocked).len());
    }
}

#[tokio::test]
async fn sweep_removes_the_partial_files_of_earlier_terms() {
    let directory = tempfile::tempdir().unwrap();
    let storage = ArchiveLocation::Folder(directory.path().to_owned())
        .open()
        .unwrap();
    let files = [
        ("catalog/00000000000000000005#1", false),
        ("catalog/00000000000000000006#1", true),
        ("keyspaces/stock/1/full/2-1/stock-0000.rows#1", false),
        ("keyspaces/stock/1/changes/000000000000-1", false),
        ("keyspaces/stock/9/changes/000000000000-5#1", true),
        ("keyspaces/stock/1/changes/000000000000-9", true),
        ("keyspaces/notes.txt", true),
    ];
    for (name, _) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }
    let catalog = Catalog {
        term: 5,
        sequence: 5,
        next_id: 3,
        ..Catalog::new("home".to_owned(), None)
    };
    retention::sweep(&storage, &catalog).await.unwrap();
    for (name, is_kept) in files {
        assert_eq!(directory.path().join(name).exists(), is_kept, "{name}");
    }
}
