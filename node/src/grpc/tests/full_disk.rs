//! Tests a node whose disk is so full that it drops the log entries of its peers, although it still writes.

use std::sync::atomic::Ordering;
use std::thread::{self, ThreadId};

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Family, Write};
use tokio::sync::Notify;

use super::*;
use crate::store::{Stats, StoreError, View, VisitEach};

/// A second region for [`ALONE`]. Its node never starts.
const OTHER_REGION: &str = r#"
[[regions]]
name = "there"
nodes = [{ name = "other", peer_address = "127.0.0.1:3", client_address = "127.0.0.1:4" }]
"#;

struct Disk {
    is_full: AtomicBool,
    test_thread: ThreadId,
    /// Notified when a call of the test has checked the free space. The driver checks it on another thread.
    checked: Notify,
}

struct NearlyFull {
    inner: Arc<dyn Store>,
    disk: Arc<Disk>,
}

impl View for NearlyFull {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(family, key)
    }

    fn scan_each_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError> {
        self.inner.scan_each_ordered(family, from, to, order, visit)
    }
}

impl Store for NearlyFull {
    fn shortage(&self) -> Option<(u64, u64)> {
        let is_full = self.disk.is_full.load(Ordering::SeqCst);
        if thread::current().id() == self.disk.test_thread {
            self.disk.checked.notify_waiters();
        }
        is_full.then_some((60, 100))
    }

    fn engine(&self) -> Engine {
        self.inner.engine()
    }

    fn snapshot(&self) -> Result<Box<dyn View>, StoreError> {
        self.inner.snapshot()
    }

    fn apply(&self, batch: &[Write]) -> Result<(), StoreError> {
        self.inner.apply(batch)
    }

    fn forget(&self, family: Family, from: Bytes, to: Bytes) {
        self.inner.forget(family, from, to);
    }

    fn write_format(&self, format: u8) {
        self.inner.write_format(format);
    }

    fn room_for(&self, bytes: u64) -> Result<(), StoreError> {
        self.inner.room_for(bytes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.inner.sync()
    }

    fn maintain(&self) -> Result<(), StoreError> {
        self.inner.maintain()
    }

    fn stats(&self) -> Stats {
        self.inner.stats()
    }
}

/// Starts a node, and returns it with its disk.
async fn run_fillable(topology: &str) -> (Running, Arc<Disk>) {
    let disk = Arc::new(Disk {
        is_full: AtomicBool::new(false),
        test_thread: thread::current().id(),
        checked: Notify::new(),
    });
    let wrap = |inner: Arc<dyn Store>| -> Arc<dyn Store> {
        let disk = Arc::clone(&disk);
        Arc::new(NearlyFull { inner, disk })
    };
    let node = run_with_store(topology, |_| Traces::default(), wrap).await;
    (node, disk)
}

/// Fills the disk while a call waits for changes, and returns the outcome of that call.
async fn wait_while_the_disk_fills(
    topology: &str,
    wait_ms: u32,
) -> Result<v1::ChangesReply, Failure> {
    let (node, disk) = run_fillable(topology).await;
    let mut request = v1::ChangesRequest {
        keyspace: "profiles".into(),
        ..v1::ChangesRequest::default()
    };
    let now = node.service.changes(request.clone(), None).await.unwrap();
    request.from = Some(v1::changes_request::From::Cursor(now.cursor));
    request.wait_ms = wait_ms;
    request.options.get_or_insert_default().deadline_ms = 60_000;
    let checked = disk.checked.notified();
    let fill = async {
        checked.await;
        disk.is_full.store(true, Ordering::SeqCst);
    };
    let both = async { tokio::join!(node.service.changes(request, None), fill) };
    let ended = tokio::time::timeout(Duration::from_secs(20), both).await;
    ended.unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_ends_a_wait_for_changes_only_if_another_replica_exists() {
    let two_regions = format!("{ALONE}{OTHER_REGION}");
    let (replicated, alone) = tokio::join!(
        wait_while_the_disk_fills(&two_regions, 30_000),
        wait_while_the_disk_fills(ALONE, 2500),
    );
    assert_eq!(replicated.unwrap_err().reason, "STORE_FAILED");
    assert!(alone.unwrap().changes.is_empty());
}

#[tokio::test]
async fn full_disk_without_another_replica_rejects_puts_until_it_has_space() {
    let (node, disk) = run_fillable(ALONE).await;
    disk.is_full.store(true, Ordering::SeqCst);
    let rejected = node.service.put(put(b"a", b"1"), None).await.unwrap_err();
    assert_eq!(rejected.reason, "STORE_FAILED");
    assert!(rejected.message.contains("MiB are free"), "{rejected:?}");
    disk.is_full.store(false, Ordering::SeqCst);
    node.service.put(put(b"a", b"1"), None).await.unwrap();
}
