//! Tests of encrypted stores on real files: a stolen disk reveals no values, and rotations and restarts lose nothing.

use std::fs;

use bytes::Bytes;
use hansa_consistency::port::Write;
use tempfile::TempDir;

use super::*;
use crate::provider::tests::in_file;
use crate::store::verify::verify;
use crate::store::{Engine, Options, open_with, record};

/// The value that the tests search for in the store's files. It has no repeated part, so that compression leaves it unchanged.
const CANARY: &[u8] = b"Qx7-canary/Zp2+w9";

struct Disk {
    dir: TempDir,
    provider: Provider,
    engine: Engine,
}

impl Disk {
    fn new(engine: Engine) -> Disk {
        let dir = tempfile::tempdir().unwrap();
        let provider = in_file(&dir.path().join("region.key"));
        Disk {
            dir,
            provider,
            engine,
        }
    }

    fn keys(&self) -> Result<Arc<Keyring>, StoreError> {
        Keyring::open(self.dir.path(), &self.provider, [0, 1].map(KeyspaceId))
    }

    fn store(&self, keys: Option<&Arc<Keyring>>) -> Arc<dyn Store> {
        open_with(
            self.engine,
            &self.dir.path().join("store"),
            Options::default(),
            keys,
        )
        .unwrap()
    }

    /// Opens the store and its keys as a node does at startup.
    fn start(&self) -> (Arc<dyn Store>, Arc<Keyring>) {
        let keys = self.keys().unwrap();
        let store = self.store(Some(&keys));
        let counts = verify(&*store, &AtomicBool::new(false), &|_, _| Ok(())).unwrap();
        keys.drop_unused().unwrap();
        keys.complete(counts.records.iter().any(|it| *it > 0))
            .unwrap();
        (store, keys)
    }
}

fn shows_canary(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| shows_canary(&entry.unwrap().path())),
        Err(_) => {
            let canary = str::from_utf8(CANARY).unwrap();
            String::from_utf8_lossy(&fs::read(path).unwrap()).contains(canary)
        }
    }
}

/// A record key in keyspace 0 or 1.
fn name(number: u32) -> Bytes {
    [&[0, (number % 2) as u8][..], &number.to_be_bytes()]
        .concat()
        .into()
}

fn write(store: &dyn Store, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let write = |family| Write {
            family,
            key: name(number),
            value: Some(CANARY.into()),
        };
        store.apply(&Family::ALL.map(write)).unwrap();
    }
    store.sync().unwrap();
}

fn holds(store: &dyn Store, count: u32) -> bool {
    let is_there =
        |family, number| matches!(store.get(family, &name(number)), Ok(Some(it)) if it == CANARY);
    (0..count).all(|number| {
        Family::ALL
            .into_iter()
            .all(|family| is_there(family, number))
    })
}

#[test]
fn values_appear_in_no_file_and_cannot_be_read_without_the_key() {
    for engine in [Engine::Fjall, Engine::Sled] {
        let disk = Disk::new(engine);
        let (store, _) = disk.start();
        write(&*store, 0..10);
        assert!(!shows_canary(disk.dir.path()), "{engine}");
        drop(store);
        let refused = disk.store(None).get(Family::Data, &name(0)).unwrap_err();
        assert!(refused.to_string().contains("set `keys`"), "{refused}");
        assert!(!refused.condemns() && !refused.is_damage());
        assert!(holds(&*disk.start().0, 10), "{engine}");
    }
}

#[test]
fn a_plain_store_can_be_encrypted_and_decrypted_again() {
    let disk = Disk::new(Engine::Fjall);
    write(&*disk.store(None), 0..100);
    assert!(shows_canary(disk.dir.path()));
    let (store, keys) = disk.start();
    assert!(keys.is_rewrite_due());
    keys.rewrite(&*store).unwrap();
    drop(store);
    let (store, keys) = disk.start();
    assert!(!shows_canary(disk.dir.path()));
    write(&*store, 100..110);
    keys.rotate(Rotation::Plain).unwrap();
    keys.rewrite(&*store).unwrap();
    drop(store);
    assert!(holds(&*disk.store(None), 110));
}

#[test]
fn rotations_during_writes_lose_nothing_and_a_restart_drops_old_keys() {
    let disk = Disk::new(Engine::Fjall);
    let (store, keys) = disk.start();
    write(&*store, 0..100);
    std::thread::scope(|threads| {
        threads.spawn(|| write(&*store, 100..5000));
        for rotation in [Rotation::Keyspace(KeyspaceId(1)), Rotation::All] {
            keys.rotate(rotation).unwrap();
            assert!(holds(&*store, 100));
            keys.rewrite(&*store).unwrap();
        }
    });
    // Rotate the provider's own key too, and restart before the tables are rewritten.
    in_file(&disk.dir.path().join("region.key"));
    keys.rotate(Rotation::All).unwrap();
    drop(store);
    let (store, keys) = disk.start();
    assert_eq!(keys.overview().keys.len(), 3 + 2 + 3 + 3);
    assert!(keys.is_rewrite_due());
    keys.rewrite(&*store).unwrap();
    drop(store);
    let (store, keys) = disk.start();
    assert_eq!(keys.overview().keys.len(), 3);
    assert!(holds(&*store, 5000));
}

#[test]
fn provider_outage_wrong_key_and_damage_are_distinguished() {
    let disk = Disk::new(Engine::Memory);
    let (store, keys) = disk.start();
    let (file, region) = (
        disk.dir.path().join(FILE),
        disk.dir.path().join("region.key"),
    );
    let mut before = fs::read(&file).unwrap();
    let why = || disk.keys().err().unwrap().to_string();
    fs::remove_file(&region).unwrap();
    assert!(why().contains("region.key: No such file"), "{}", why());
    assert!(keys.rotate(Rotation::All).is_err());
    write(&*store, 0..1);
    assert!(holds(&*store, 1));
    in_file(&region);
    assert!(why().contains("is not the key"), "{}", why());
    assert_eq!(fs::read(&file).unwrap(), before);
    before[40] ^= 1;
    fs::write(&file, before).unwrap();
    assert!(why().contains("damaged"), "{}", why());
}

#[test]
fn a_flipped_bit_in_an_encrypted_record_is_damage_and_not_a_wrong_key() {
    let (_, keys) = Disk::new(Engine::Memory).start();
    let stored = record::wrap(Some(&keys), 1, Family::Data, b"key", CANARY);
    assert_eq!(stored.len(), 9 + CANARY.len() + 32);
    for bit in 0..stored.len() * 8 {
        let mut flipped = stored.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let read = record::unwrap(Some(&keys), Family::Data, b"key", flipped.into());
        assert!(read.unwrap_err().is_damage(), "bit {bit}");
    }
}

#[test]
fn a_record_copied_to_another_key_or_family_does_not_decrypt_even_with_a_valid_checksum() {
    crate::mutant::holds_unless(DiskMutant::PlaceNotAuthenticated, || {
        let (_, keys) = Disk::new(Engine::Memory).start();
        let stored = record::wrap(Some(&keys), 1, Family::Data, b"ada", CANARY);
        [(Family::Data, b"eve"), (Family::Slot, b"ada")]
            .into_iter()
            .all(|(family, name)| {
                let moved = record::summed(family, name, stored.to_vec());
                record::unwrap(Some(&keys), family, name, moved).is_err()
            })
    });
}

#[test]
fn records_stay_readable_after_a_key_rotation_before_they_are_reencrypted() {
    crate::mutant::holds_unless(DiskMutant::KeyDroppedAtRotation, || {
        let disk = Disk::new(Engine::Memory);
        let (store, keys) = disk.start();
        write(&*store, 0..2);
        keys.rotate(Rotation::All).unwrap();
        holds(&*store, 2)
    });
}

#[test]
fn the_key_of_a_purged_keyspace_is_dropped_after_the_next_rotation() {
    let disk = Disk::new(Engine::Fjall);
    let (store, keys) = disk.start();
    write(&*store, 0..10);
    let current = |keys: &Keyring| -> Vec<Option<KeyspaceId>> {
        let all = keys.overview().keys.into_iter();
        all.filter(|it| it.is_current)
            .map(|it| it.keyspace)
            .collect()
    };
    let unpurged = [None, Some(KeyspaceId(0)), Some(KeyspaceId(1))];
    keys.cover([0, 1, 9000].map(KeyspaceId)).unwrap();
    keys.cover([0, 1].map(KeyspaceId)).unwrap();
    assert_eq!(current(&keys)[3..], [Some(KeyspaceId(9000))]);
    keys.rotate(Rotation::All).unwrap();
    assert_eq!(current(&keys), unpurged);
    keys.rewrite(&*store).unwrap();
    drop(store);
    let (store, keys) = disk.start();
    assert_eq!(keys.overview().keys.len(), unpurged.len());
    assert!(holds(&*store, 10));
}

#[test]
fn the_keys_of_purged_keyspaces_do_not_prevent_a_rotation() {
    let disk = Disk::new(Engine::Memory);
    let (_, keys) = disk.start();
    let purged = DataKey {
        keyspace: Some(2),
        ..keys.kept().listed.keys[0].clone()
    };
    keys.kept().listed.keys.resize(DATA_KEYS_MAX, purged);
    keys.rotate(Rotation::All).unwrap();
    assert_eq!(keys.overview().keys.len(), DATA_KEYS_MAX + 3);
}

#[test]
fn the_number_of_rotations_between_restarts_is_limited() {
    let disk = Disk::new(Engine::Memory);
    let (_, keys) = disk.start();
    let any = keys.kept().listed.keys[0].clone();
    keys.kept().listed.keys.resize(DATA_KEYS_MAX - 3, any);
    keys.rotate(Rotation::All).unwrap();
    let refused = keys.rotate(Rotation::All).unwrap_err().to_string();
    assert!(refused.contains("restart the node"), "{refused}");
}
