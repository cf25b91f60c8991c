//! Tests of *tips*, the positions up to which change streams may read, and of when the driver publishes them.

use hansa_consistency::changes::{self, Cursor, Filter};
use hansa_consistency::clock::Hlc;
use hansa_consistency::port::Reader;
use hansa_consistency::request::ChangeLevel;

use super::*;

pub(super) fn with_history() -> Config {
    let mut config = config();
    config.retention.history = Duration::from_secs(3600);
    config
}

/// The number of changes that the newest tip covers.
fn told(tips: &watch::Receiver<NewestTip>) -> usize {
    let Some(Ok(tip)) = tips.borrow().clone() else {
        return 0;
    };
    let all = Filter {
        shards: tip.resolved.shards.clone(),
        prefix: Bytes::new(),
    };
    let from = Cursor::at(&tip.resolved, Hlc::ZERO);
    tip.read((&from, &all), None).unwrap().changes.len()
}

pub(super) async fn a_change_waits_for_its_sync(fixture: Fixture) {
    let driver = fixture.start();
    let handle = driver.handle();
    let mut tips = handle.listen((KeyspaceId(0), ChangeLevel::Eventual), Arc::default());
    put(&handle, "first", Level::Eventual).await.unwrap();
    while told(&tips) < 1 {
        tips.changed().await.unwrap();
    }
    fixture.store.set(Disk::Hangs);
    let mut write = Box::pin(put(&handle, "second", Level::Eventual));
    for _ in 0..5 {
        assert!(is_waiting(&mut write).await);
    }
    let before_sync = told(&tips);
    fixture.store.set(Disk::Works);
    assert_eq!(before_sync, 1);
    write.await.unwrap();
    while told(&tips) < 2 {
        tips.changed().await.unwrap();
    }
}

/// A reader that panics on a scan of the metadata. Such a scan is slow, because the storage engine has to skip every overwritten
/// version of the log positions.
struct WithoutMetadataScans<'a>(Overlay<'a>);

impl Reader for WithoutMetadataScans<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        self.0.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        assert_ne!(family, Family::Meta);
        self.0.scan(family, from, to, visit)
    }
}

#[tokio::test]
async fn reading_a_change_does_not_scan_the_metadata() {
    let fixture = Fixture::with(with_history());
    let driver = fixture.start();
    let handle = driver.handle();
    let mut tips = handle.listen((KeyspaceId(0), ChangeLevel::Eventual), Arc::default());
    put(&handle, "first", Level::Eventual).await.unwrap();
    while told(&tips) < 1 {
        tips.changed().await.unwrap();
    }
    let tip = tips.borrow().clone().unwrap().unwrap();
    let nothing = Pending::default();
    let reader = WithoutMetadataScans(Overlay::new(&*fixture.store, &nothing));
    let from = Cursor::at(&tip.resolved, Hlc::ZERO);
    let all = Filter::all(&tip.resolved);
    let page = changes::read(&reader, &tip.resolved, (&from, &all), None, usize::MAX);
    assert_eq!(page.unwrap().changes.len(), 1);
}

#[tokio::test]
async fn a_change_is_not_published_before_its_sync() {
    a_change_waits_for_its_sync(Fixture::with(with_history())).await;
}

#[tokio::test]
async fn only_a_followed_write_gets_a_tip_of_its_own() {
    let fixture = Fixture::with(with_history());
    let driver = fixture.start();
    let (handle, demand) = (driver.handle(), Arc::new(Demand::default()));
    let _interest = demand.follow("shop/".into());
    let mut tips = handle.listen((KeyspaceId(0), ChangeLevel::Eventual), Arc::clone(&demand));
    let mut puts = 0;
    // A write can coincide with a periodic tip.
    while demand.deferred_at().is_zero() {
        assert!(puts < 1000, "every write gets a tip");
        put(&handle, "other", Level::Eventual).await.unwrap();
        puts += 1;
    }
    while told(&tips) < puts {
        tips.changed().await.unwrap();
    }
    for _ in 0..10 {
        put(&handle, "shop/1", Level::Eventual).await.unwrap();
        handle.flush().await;
        puts += 1;
        assert_eq!(told(&tips), puts);
    }
}

#[tokio::test]
async fn a_tip_with_a_later_snapshot_keeps_its_changes_and_its_age() {
    let fixture = Fixture::with(with_history());
    let driver = fixture.start();
    let handle = driver.handle();
    let mut tips = handle.listen((KeyspaceId(0), ChangeLevel::Eventual), Arc::default());
    let mut taken = Vec::new();
    for key in ["first", "second"] {
        put(&handle, key, Level::Eventual).await.unwrap();
        while told(&tips) <= taken.len() {
            tips.changed().await.unwrap();
        }
        taken.push(tips.borrow().clone().unwrap().unwrap());
    }
    let (earlier, later) = (&taken[0], &taken[1]);
    let renewed = earlier.with_snapshot_of(later).unwrap();
    let from = Cursor::at(&renewed.resolved, Hlc::ZERO);
    let all = Filter::all(&renewed.resolved);
    let page = renewed.read((&from, &all), None).unwrap();
    assert_eq!((page.changes.len(), page.more), (1, false));
    let rest = later.read((&page.cursor, &all), None).unwrap();
    assert_eq!(rest.changes.len(), 1);
    assert_ne!(rest.changes[0].row, page.changes[0].row);
    let now = handle.now();
    assert_eq!(renewed.staleness(now), earlier.staleness(now));
    assert!(later.with_snapshot_of(earlier).is_none());
}
