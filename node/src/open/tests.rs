//! Tests of opening a data directory in each possible state.
//!
//! A *renewal* replaces the outdated store of a node whose region was evicted (`open/renewal.rs`). An *incarnation* is the random
//! number under which a node writes its logs. The node takes a new incarnation whenever it may have lost data.
//!
//! The *sequence file* holds a copy of the store's write counter. A test simulates a truncated store by raising that copy.

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::codec::{Encode as _, FORMAT};
use hansa_consistency::configuration::Configuration;
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::{KeyspaceId, OpId, RegionId, Row};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::session::Context;
use tempfile::TempDir;

mod large;
mod redo;

use super::*;
use crate::configuration;
use crate::settings::{
    KeyspaceSettings, NodeSettings, RegionSettings, TopologySettings, TopologySpec,
};

/// Opens a node without ever requesting a stop.
fn open(plan: Plan<'_>) -> Result<Node, OpenError> {
    super::open(plan, &AtomicBool::new(false))
}

fn names() -> Names {
    names_with("register", None)
}

fn names_with(value_type: &str, ttl: Option<&str>) -> Names {
    let node = |name: &str, port: u16| NodeSettings {
        name: name.to_owned(),
        peer_address: format!("127.0.0.1:{port}"),
        client_address: format!("127.0.0.1:{}", port + 1),
    };
    TopologySpec::from(TopologySettings {
        cluster_id: "opening".to_owned(),
        epoch: 1,
        regions: vec![RegionSettings {
            name: "here".to_owned(),
            nodes: vec![node("one", 7001), node("two", 7003)],
        }],
        keyspaces: vec![KeyspaceSettings {
            name: "things".to_owned(),
            value_type: value_type.to_owned(),
            regions: vec!["here".to_owned()],
            replicas: 1,
            shards: 1,
            default_level: "eventual".to_owned(),
            mixing: "strong_wins".to_owned(),
            ttl: ttl.map(str::to_owned),
            stated: crate::settings::Stated::ALL,
        }],
    })
    .names()
    .unwrap()
}

struct Fixture {
    dir: TempDir,
    names: Names,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture {
            dir: tempfile::tempdir().unwrap(),
            names: names(),
        }
    }

    fn plan(&self) -> Plan<'_> {
        Plan {
            dir: self.dir.path(),
            engine: Engine::Fjall,
            options: Options {
                reserve_bytes: 0,
                ..Options::default()
            },
            names: &self.names,
            node: self.holder(),
            rebuild: false,
            retention: Retention::default(),
        }
    }

    /// The node, out of two, that holds the keyspace's only shard.
    fn holder(&self) -> NodeId {
        let topology = self.names.topology();
        let shard = topology.shards().next().unwrap();
        topology.replicas(shard).into_values().next().unwrap()[0]
    }

    fn open(&self) -> Result<Node, OpenError> {
        open(self.plan())
    }

    fn rebuild(&self) -> Result<Node, OpenError> {
        open(Plan {
            rebuild: true,
            ..self.plan()
        })
    }

    /// Asserts that a failed open has changed nothing: the node still opens with its earlier incarnation and without data loss.
    fn same_as_before(&self, before: &Identity) {
        let node = self.open().unwrap();
        assert!(!node.opened.lost);
        assert_eq!(node.opened.incarnation, before.incarnation);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Opens the node, writes a row, and closes the node cleanly.
    fn used(&self) -> Identity {
        let mut node = self.open().unwrap();
        write(&mut node);
        node.identity
    }
}

/// Performs one eventual write and makes it durable, as the driver would.
fn write(node: &mut Node) {
    let mut effects = Vec::new();
    let nothing = Pending::default();
    let now = Now {
        // The wall time below may be far from the time at which the store was opened. Writes then briefly wait for the peers' clocks,
        // so advance the monotonic clock past that wait.
        monotonic: crate::driver::now().monotonic + std::time::Duration::from_secs(10),
        wall_ms: 1_800_000_000_000,
    };
    let request = Request {
        command: Command::Put(
            Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap(),
            Bytes::from_static(b"value"),
        ),
        level: Level::Eventual,
        context: Context::new(),
        request_id: None,
        retry_of: None,
        ttl: None,
        keeps_ttl: false,
        item_sessions: Vec::new(),
        max_staleness: None,
        ack_regions: 0,
        catalog: 0,
        deadline: now.monotonic * 2,
    };
    let id = OpId(1);
    let event = Event::Request { id, request };
    let reader = Overlay::new(&*node.store, &nothing);
    for event in [event, Event::EndBatch] {
        node.replica.handle(now, event, &reader, &mut effects);
    }
    for effect in effects {
        match effect {
            Effect::Persist(writes) => node.store.apply(&writes).unwrap(),
            Effect::StoreSequence { sequence, .. } => node.sequence.write(sequence).unwrap(),
            _ => {}
        }
    }
    node.store.sync().unwrap();
    assert!(node.sequence.current() > 0);
}

fn refusal(result: Result<Node, OpenError>) -> String {
    result.err().expect("must be refused").to_string()
}

#[test]
fn a_clean_restart_keeps_the_incarnation_and_raises_the_start_number() {
    let fixture = Fixture::new();
    let first = fixture.used();
    let again = fixture.open().unwrap();
    assert_eq!(again.opened.incarnation, first.incarnation);
    assert!(again.opened.start > first.start);
    assert!(!again.opened.lost);
    assert!(again.replica.store_sequence() >= again.sequence.current());
}

#[test]
fn two_processes_cannot_share_a_directory() {
    let fixture = Fixture::new();
    let _node = fixture.open().unwrap();
    let text = refusal(fixture.open());
    assert!(text.contains("in use by another process"), "{text}");
}

#[test]
fn another_nodes_directory_is_rejected_even_with_rebuild() {
    let fixture = Fixture::new();
    fixture.used();
    let other = Plan {
        node: NodeId(1 - fixture.holder().0),
        rebuild: true,
        ..fixture.plan()
    };
    let text = refusal(open(other));
    assert!(text.contains("belongs to node"), "{text}");
    assert!(fixture.open().is_ok(), "nothing was changed");
}

#[test]
fn a_truncated_store_is_rejected_and_rebuilt_on_request() {
    let fixture = Fixture::new();
    let before = fixture.used();
    let mut sequence = SequenceFile::open(&fixture.path("sequence")).unwrap();
    sequence.write(sequence.current() + 1).unwrap();
    let text = refusal(fixture.open());
    assert!(text.contains("was acknowledged"), "{text}");
    assert!(text.contains("hansa serve --rebuild"), "{text}");

    let rebuilt = fixture.rebuild().unwrap();
    assert!(rebuilt.opened.lost);
    assert_ne!(rebuilt.opened.incarnation, before.incarnation);
    assert_eq!(rebuilt.replica.store_sequence(), 0);
    let aside = fixture.path(&format!("quarantine-{}", rebuilt.opened.start));
    assert!(aside.join("store").join("current").exists());
    assert!(aside.join("sequence").exists());
    let incarnation = rebuilt.opened.incarnation;
    drop(rebuilt);

    let later = fixture.rebuild().unwrap();
    assert!(later.opened.lost, "it stays so until it is readmitted");
    assert_eq!(later.opened.incarnation, incarnation, "and is rebuilt once");
}

const EVICTION: Eviction = Eviction {
    region: RegionId(0),
    at: Hlc(77),
    known: Hlc(7),
};

/// Prepares a node that has learned of its region's eviction and has stopped.
fn evicted(fixture: &Fixture) -> Identity {
    fixture.used();
    let node = fixture.open().unwrap();
    let dir = fixture.dir.path();
    Renewal::begin(dir, &*node.store, fixture.holder(), EVICTION).unwrap();
    node.identity
}

fn is_renewed(fixture: &Fixture, node: &Node, before: &Identity) {
    assert!(node.opened.lost);
    assert_ne!(node.opened.incarnation, before.incarnation);
    let key = layout::renewed(fixture.holder());
    let renewed = node.store.get(Family::Meta, &key).unwrap().unwrap();
    assert_eq!(Hlc::from_record(&renewed).unwrap(), EVICTION.at);
    let aside = fixture.path("outdated-77");
    let late = Renewal::read(&aside.join("late")).unwrap().unwrap();
    assert_eq!(late.unwrap().eviction, EVICTION);
    let old = store::open(Engine::Fjall, &aside.join("store"), Options::default()).unwrap();
    let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
    assert!(old.get(Family::Data, row.as_bytes()).unwrap().is_some());
}

#[test]
fn an_outdated_store_is_set_aside_and_some_records_are_carried_over() {
    let fixture = Fixture::new();
    let before = evicted(&fixture);
    let node = fixture.open().unwrap();
    is_renewed(&fixture, &node, &before);
    let incarnation = node.opened.incarnation;
    drop(node);
    assert_eq!(fixture.open().unwrap().opened.incarnation, incarnation);
}

#[test]
fn a_renewal_resumes_after_a_crash() {
    let fixture = Fixture::new();
    let before = evicted(&fixture);
    let aside = fixture.path("outdated-77");
    fs::create_dir(&aside).unwrap();
    fs::rename(fixture.path("sequence"), aside.join("sequence")).unwrap();
    let node = fixture.open().unwrap();
    is_renewed(&fixture, &node, &before);
    drop(node);
    // Simulate a crash before the last step of a renewal, which moves the file `renewal` to `late` in the old store's directory.
    fs::rename(aside.join("late"), fixture.path("renewal")).unwrap();
    is_renewed(&fixture, &fixture.open().unwrap(), &before);
}

#[test]
fn a_renewal_by_the_first_release_resumes_after_a_crash_at_any_step() {
    // The first release of Hansa renewed a store in another order: it moved the old store away before it wrote the identity file. Replay
    // the first `steps` operations of that order, as if that release had crashed after them.
    for steps in 1..=5 {
        let fixture = Fixture::new();
        let before = evicted(&fixture);
        let aside = fixture.path("outdated-77");
        let put_aside = |name| fs::rename(fixture.path(name), aside.join(name)).unwrap();
        let unprepared = after_loss(before.clone());
        let all: [&dyn Fn(); 5] = [
            &|| fs::create_dir(&aside).unwrap(),
            &|| put_aside("sequence"),
            &|| put_aside("store"),
            &|| unprepared.write(&fixture.path("identity")).unwrap(),
            &|| drop(open_store(fixture.plan(), None).unwrap()),
        ];
        all[..steps].iter().for_each(|step| step());
        is_renewed(&fixture, &fixture.open().unwrap(), &before);
    }
}

#[test]
fn a_store_created_with_the_peers_configuration_has_a_new_incarnation() {
    let fixture = Fixture::new();
    let node = fixture.open().unwrap();
    let offered = Configuration::of_files(Arc::clone(fixture.names.topology()));
    let is_taken = configuration::begin_anew(fixture.dir.path(), &*node.store, &offered);
    assert!(is_taken.unwrap());
    let before = node.opened.incarnation;
    drop(node);
    let node = fixture.open().unwrap();
    assert!(node.opened.incarnation != before && !node.opened.lost);
}

#[test]
fn a_store_is_abandoned_with_its_copied_settings_unless_it_has_a_configuration() {
    for is_applied in [false, true] {
        let fixture = Fixture::new();
        let node = fixture.open().unwrap();
        let theirs = Configuration::of_files(Arc::clone(fixture.names.topology()));
        if is_applied {
            let own = Configuration {
                version: 1,
                description: Bytes::from_static(b"applied"),
                ..theirs.clone()
            };
            let write = Write {
                family: Family::Meta,
                key: Bytes::from_static(layout::CONFIGURATION),
                value: Some(own.to_record()),
            };
            node.store.apply(&[write]).unwrap();
        }
        let copies = ["access", "access-keys", "default-levels"].map(|it| fixture.path(it));
        for copy in &copies {
            fs::write(copy, b"{}").unwrap();
        }
        let abandoned = configuration::abandon_store(fixture.dir.path(), &*node.store, &theirs);
        assert_eq!(abandoned.unwrap(), !is_applied);
        assert_eq!(copies.map(|it| it.exists()), [is_applied; 3]);
    }
}

#[test]
fn a_damaged_renewal_file_is_rejected() {
    let fixture = Fixture::new();
    evicted(&fixture);
    fs::write(fixture.path("renewal"), b"nothing of this").unwrap();
    let text = refusal(fixture.open());
    assert!(text.contains("`renewal` is damaged"), "{text}");
    assert!(fixture.rebuild().is_ok());
}

#[test]
fn a_missing_store_counts_as_data_loss() {
    let fixture = Fixture::new();
    let before = fixture.used();
    fs::remove_dir_all(fixture.path("store")).unwrap();
    let node = fixture.open().unwrap();
    assert!(node.opened.lost);
    assert_ne!(node.opened.incarnation, before.incarnation);
}

#[test]
fn a_damaged_engine_file_is_rejected() {
    let fixture = Fixture::new();
    fixture.used();
    let journal = files_under(&fixture.path("store").join("current").join("db"))
        .into_iter()
        .max_by_key(|path| fs::metadata(path).unwrap().len())
        .unwrap();
    fs::write(&journal, b"").unwrap();
    let text = refusal(fixture.open());
    assert!(text.contains("hansa serve --rebuild"), "{text}");
    assert!(fixture.rebuild().unwrap().opened.lost);
}

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => files.extend(files_under(&path)),
            false => files.push(path),
        }
    }
    files
}

#[test]
fn a_missing_or_damaged_metadata_file_is_rejected() {
    for name in ["sequence", "identity"] {
        for damage in [
            |path: &Path| fs::remove_file(path),
            |path: &Path| fs::write(path, b"nothing of the kind"),
        ] {
            let fixture = Fixture::new();
            fixture.used();
            damage(&fixture.path(name)).unwrap();
            let text = refusal(fixture.open());
            assert!(text.contains("hansa serve --rebuild"), "{name}: {text}");
            assert!(fixture.rebuild().unwrap().opened.lost, "{name}");
        }
    }
}

#[test]
fn an_interrupted_first_startup_does_not_count_as_data_loss() {
    let fixture = Fixture::new();
    let mut identity = fixture.used();
    identity.prepared = false;
    identity.write(&fixture.path("identity")).unwrap();
    let node = fixture.open().unwrap();
    assert!(!node.opened.lost);
    assert_eq!(node.replica.store_sequence(), 0);
}

#[test]
fn the_memory_engine_rejects_an_existing_store_and_keeps_no_data() {
    let fixture = Fixture::new();
    let memory = |fixture: &Fixture| {
        open(Plan {
            engine: Engine::Memory,
            ..fixture.plan()
        })
    };
    assert!(!memory(&fixture).unwrap().opened.lost);
    assert!(memory(&fixture).unwrap().opened.lost);

    let fixture = Fixture::new();
    fixture.used();
    let text = refusal(memory(&fixture));
    assert!(text.contains("engine"), "{text}");
    assert!(!fixture.open().unwrap().opened.lost, "nothing was changed");
}

#[test]
fn an_inaccessible_path_is_not_a_missing_store() {
    use std::os::unix::fs::symlink;
    // Neither path can be resolved: one leads through a file, and the other is a symlink loop.
    let through_a_file = |path: &Path| fs::write(path, b"a file");
    let in_a_circle = |path: &Path| symlink(path, path);
    for name in ["store", "store/current"] {
        let fixture = Fixture::new();
        let before = fixture.used();
        let path = fixture.path(name);
        let away = fixture.path("away");
        fs::rename(&path, &away).unwrap();
        match name {
            "store" => through_a_file(&path).unwrap(),
            _ => in_a_circle(&path).unwrap(),
        }
        for rebuild in [false, true] {
            let plan = Plan {
                rebuild,
                ..fixture.plan()
            };
            let text = refusal(open(plan));
            assert!(text.contains("nothing was changed"), "{name}: {text}");
        }
        fs::remove_file(&path).unwrap();
        fs::rename(&away, &path).unwrap();
        fixture.same_as_before(&before);
    }
}

#[test]
fn an_inaccessible_path_without_an_identity_is_not_an_empty_directory() {
    let fixture = Fixture::new();
    fixture.used();
    for name in ["identity", "sequence"] {
        fs::remove_file(fixture.path(name)).unwrap();
    }
    fs::remove_dir_all(fixture.path("store")).unwrap();
    let circle = fixture.path("store");
    std::os::unix::fs::symlink(&circle, &circle).unwrap();
    let text = refusal(fixture.open());
    assert!(text.contains("nothing was changed"), "{text}");
}

/// Prepares a used store with one additional record.
fn with_record(fixture: &Fixture, value: Bytes) -> Identity {
    let mut node = fixture.open().unwrap();
    write(&mut node);
    let record = Write {
        family: Family::Data,
        key: Bytes::from_static(b"zzz"),
        value: Some(value),
    };
    node.store.apply(&[record]).unwrap();
    node.store.sync().unwrap();
    node.identity
}

#[test]
fn a_record_in_a_newer_format_is_reported_as_such_and_its_store_is_not_quarantined() {
    let fixture = Fixture::new();
    let before = with_record(&fixture, Bytes::from_static(&[FORMAT + 1, 7, 7]));
    for refused in [fixture.open(), fixture.rebuild()] {
        let text = refusal(refused);
        assert!(
            text.contains("format 2") && text.contains("run the version that wrote it"),
            "{text}"
        );
        assert!(!text.contains("--rebuild"), "{text}");
    }
    assert!(fixture.path("store/current").exists());
    let identity = Identity::read(&fixture.path("identity")).unwrap().unwrap();
    assert_eq!(identity.incarnation, before.incarnation);
    assert!(!identity.lost);
}

#[test]
fn opening_stops_on_request_and_changes_nothing() {
    let fixture = Fixture::new();
    let before = fixture.used();
    let stop = AtomicBool::new(true);
    for rebuild in [false, true] {
        let plan = Plan {
            rebuild,
            ..fixture.plan()
        };
        let stopped = super::open(plan, &stop);
        assert!(matches!(stopped.err(), Some(OpenError::Stopped)));
    }
    fixture.same_as_before(&before);
    let fresh = Fixture::new();
    let stopped = super::open(fresh.plan(), &stop);
    assert!(matches!(stopped.err(), Some(OpenError::Stopped)));
    assert!(!fresh.path("store").exists());
}

#[cfg(feature = "mutants")]
mod mutants {
    use super::*;
    use crate::mutant::breaking;

    #[test]
    fn a_truncated_store_is_served_if_the_sequence_check_is_disabled() {
        let fixture = Fixture::new();
        fixture.used();
        let mut sequence = SequenceFile::open(&fixture.path("sequence")).unwrap();
        sequence.write(sequence.current() + 1).unwrap();
        assert!(fixture.open().is_err());
        let served = breaking(DiskMutant::ShortStoreAccepted, || fixture.open());
        assert!(!served.unwrap().opened.lost);
    }

    #[test]
    fn a_store_with_a_record_in_a_newer_format_opens_if_verification_is_disabled() {
        let fixture = Fixture::new();
        let node = fixture.open().unwrap();
        let tomorrow = Write {
            family: Family::Data,
            key: Bytes::from_static(b"of no row"),
            value: Some(vec![u8::MAX; 8].into()),
        };
        node.store.apply(&[tomorrow]).unwrap();
        node.store.sync().unwrap();
        drop(node);
        assert!(fixture.open().is_err());
        assert!(breaking(DiskMutant::VerifySkipped, || fixture.open()).is_ok());
    }

    #[test]
    fn a_copied_directory_repeats_start_numbers_if_they_are_simply_incremented() {
        let fixture = Fixture::new();
        let before = fixture.used();
        let path = fixture.path("identity");
        let starts = || [(); 2].map(|()| before.clone().begin_start(&path).unwrap());
        let [one, other] = starts();
        assert_ne!(one, other);
        let [one, other] = breaking(DiskMutant::StartCounted, starts);
        assert_eq!(one, other);
    }
}

#[test]
fn topology_file_cannot_remove_the_ttl_of_a_counter() {
    for (value_type, is_rejected) in [("counter", true), ("register", false)] {
        let mut fixture = Fixture::new();
        let mut start = |ttl| {
            fixture.names = names_with(value_type, ttl);
            fixture.open().map(drop)
        };
        start(None).unwrap();
        start(Some("1h")).unwrap();
        let is_changed = matches!(
            start(None),
            Err(OpenError::Identity(IdentityError::TopologyChanged { .. }))
        );
        assert_eq!(is_changed, is_rejected, "{value_type}");
        start(Some("3650d")).unwrap();
    }
}
