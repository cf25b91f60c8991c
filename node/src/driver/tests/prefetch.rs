//! Tests of prefetching, in which a pool of threads loads an event's records before the driver thread passes the event to the replica. The
//! store's reads block at a *gate* until the test opens it.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Waker};

use hansa_consistency::key::{KeyRange, Order};
use hansa_consistency::message::{Message, Vote};
use hansa_consistency::replica::Standing;
use hansa_consistency::request::Scan;
use hansa_consistency::version::{Ballot, ShardEpoch};

use super::peers::{PEER, from_peer, pair, pushed};
use super::*;
use crate::driver::prefetch::Work;
use crate::limits::{FORWARDS_OVERTAKING_MAX, PREFETCH_AHEAD_BYTES_MAX, PREFETCH_THREADS_MAX};

/// Bounds every wait, so that a failing test ends.
const PATIENCE: Duration = Duration::from_secs(60);

/// The kind of a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Get,
    Scan,
}

/// Selects reads by their kind, their family and their first key.
type Selector = Box<dyn Fn(Access, Family, &[u8]) -> bool + Send>;

/// Blocks selected reads after they have read the store, so that their results can become stale.
#[derive(Default)]
pub(super) struct Gate {
    closed_for: Mutex<Option<Selector>>,
    opened: Condvar,
    blocked: watch::Sender<usize>,
}

impl Gate {
    pub(super) fn pass(&self, access: Access, family: Family, key: &[u8]) {
        let is_closed = |selector: &mut Option<Selector>| {
            selector.as_ref().is_some_and(|it| it(access, family, key))
        };
        let mut selector = lock(&self.closed_for);
        if is_closed(&mut selector) {
            assert_ne!(std::thread::current().name(), Some("hansa-driver"));
            self.blocked.send_modify(|blocked| *blocked += 1);
            drop(
                self.opened
                    .wait_timeout_while(selector, PATIENCE, is_closed),
            );
        }
    }

    fn close(&self, selector: impl Fn(Access, Family, &[u8]) -> bool + Send + 'static) {
        *lock(&self.closed_for) = Some(Box::new(selector));
    }

    /// Blocks the reads of these rows and of their *slots*, the records that hold a row's acceptor state for strong operations.
    fn close_for(&self, rows: Vec<Row>) {
        self.close(move |access, _, key| {
            access == Access::Get && rows.iter().any(|row| key.starts_with(row.as_bytes()))
        });
    }

    fn open(&self) {
        *lock(&self.closed_for) = None;
        self.opened.notify_all();
    }

    /// Waits until this many reads have been blocked.
    async fn holds(&self, reads: usize) {
        let mut blocked = self.blocked.subscribe();
        let reached = tokio::time::timeout(PATIENCE, blocked.wait_for(|it| *it >= reads));
        assert!(reached.await.is_ok(), "too few reads reached the gate");
    }
}

/// A node that treats its store as slow, and therefore prefetches the records for all requests.
fn slow(config: Config) -> Fixture {
    Fixture {
        is_slow: true,
        ..Fixture::with(config)
    }
}

/// Polls a call once, which queues its request for the driver. Panics if the call completes, so the test must already be blocking the
/// reply.
fn begin<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    let polled = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending(), "the request did not wait");
    call
}

/// Starts a node with an empty cache on a store that holds these keys.
async fn restarted_with(fixture: &Fixture, keys: &[String]) -> Driver {
    let driver = fixture.start();
    for key in keys {
        put(&driver.handle(), key, Level::Eventual).await.unwrap();
    }
    driver.stop(PATIENCE).await.unwrap();
    fixture.start()
}

fn sorted_row(sort: &str) -> Row {
    Row::new(KeyspaceId(0), SHARDS, b"key", sort.as_bytes(), None).unwrap()
}

/// The values of the rows whose sort keys are digits.
async fn scan(handle: &DriverHandle, limit: usize) -> Vec<Found> {
    let scan = Scan::ascending(
        KeyspaceId(0),
        sorted_row("0").as_bytes().clone(),
        sorted_row("a").as_bytes().clone(),
        limit,
    );
    let reply = handle.submit(request(Command::Scan(scan), Level::Eventual));
    match reply.await.unwrap().answer {
        Answer::Page { rows, .. } => rows.into_iter().map(|it| it.found).collect(),
        other => panic!("{other:?}"),
    }
}

async fn write(handle: &DriverHandle, sort: &str, value: Option<&'static str>) {
    let command = match value {
        Some(value) => Command::Put(sorted_row(sort), value.into()),
        None => Command::Delete(sorted_row(sort)),
    };
    let reply = handle.submit(request(command, Level::Eventual));
    reply.await.unwrap();
}

fn forwarded_get(id: u64, key: &str) -> Envelope {
    from_peer(Message::Forward {
        id,
        start: 1,
        request: Request::new(Command::Get(row(key)), Level::Eventual, PATIENCE),
    })
}

#[tokio::test]
async fn disk_reads_run_concurrently_and_do_not_delay_requests_for_a_cached_key() {
    let fixture = slow(config());
    let gate = &fixture.store.gate;
    let cold: Vec<String> = (0..40).map(|it| format!("cold {it}")).collect();
    let driver = restarted_with(&fixture, &cold).await;
    let handle = driver.handle();
    put(&handle, "hot", Level::Strong).await.unwrap();

    // Close the gate for the cached key `hot` too, so that its requests would hang if they read the store.
    let rows = cold.iter().map(|key| row(key));
    gate.close_for(rows.chain([row("hot")]).collect());
    let read = |key| begin(get(&handle, key, Level::Eventual));
    let reads: Vec<_> = cold.iter().map(String::as_str).map(read).collect();
    gate.holds(cold.len()).await;
    for level in LEVELS {
        put(&handle, "hot", level).await.unwrap();
        assert_eq!(get(&handle, "hot", level).await.unwrap().unwrap(), "hot");
    }
    put(&handle, "uncached", Level::Strong).await.unwrap();

    gate.open();
    for (read, key) in reads.into_iter().zip(&cold) {
        assert_eq!(read.await.unwrap().unwrap(), key.as_str());
    }
}

#[tokio::test]
async fn requests_do_not_read_on_the_driver_thread() {
    let fixture = slow(config());
    let keys = LEVELS.map(|level| level.name().to_owned());
    let driver = restarted_with(&fixture, &keys).await;
    let handle = driver.handle();
    for level in LEVELS {
        assert!(get(&handle, level.name(), level).await.unwrap().is_some());
        put(&handle, &format!("new {level:?}"), level)
            .await
            .unwrap();
    }
    // The deleted rows make the scan need a second page.
    for sort in ["1", "2", "3", "4"] {
        write(&handle, sort, None).await;
    }
    write(&handle, "5", Some("five")).await;
    assert_eq!(scan(&handle, 1).await, [Found::Value("five".into())]);
    driver.stop(PATIENCE).await.unwrap();
    assert_eq!(fixture.seen.direct_reads.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_descending_page_is_prefetched_from_the_end_of_its_range() {
    let fixture = slow(config());
    let driver = fixture.start();
    let handle = driver.handle();
    for number in 100..160 {
        write(&handle, &number.to_string(), Some("value")).await;
    }
    // The deleted rows make the scan need a second page.
    for sort in ["159", "158", "157"] {
        write(&handle, sort, None).await;
    }
    let scan = Scan::new(
        KeyspaceId(0),
        &KeyRange::new(
            sorted_row("0").as_bytes().clone(),
            sorted_row("a").as_bytes().clone(),
        ),
        Order::Descending,
        2,
    );
    let reply = handle.submit(request(Command::Scan(scan), Level::Eventual));
    let Answer::Page { rows, .. } = reply.await.unwrap().answer else {
        panic!("a scan returns a page");
    };
    let rows: Vec<Row> = rows.into_iter().map(|it| it.row).collect();
    assert_eq!(rows, ["156", "155"].map(sorted_row));
    driver.stop(PATIENCE).await.unwrap();
    assert_eq!(fixture.seen.direct_reads.load(Ordering::SeqCst), 0);
    // The first page has a limit of 2 records and the second a limit of 8. The pool reads one record beyond each limit.
    assert_eq!(fixture.store.descended.load(Ordering::SeqCst), 3 + 9);
}

#[tokio::test]
async fn requests_for_one_key_keep_their_order() {
    let fixture = slow(config());
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    assert_eq!(get(&handle, "key", Level::Eventual).await.unwrap(), None);
    // The strong read blocks on the row's acceptor state. The row itself is cached, so the write waits only because it arrived after
    // that read.
    gate.close_for(vec![row("key")]);
    let strong = begin(get(&handle, "key", Level::Strong));
    let written = begin(put(&handle, "key", Level::Eventual));
    let read = begin(get(&handle, "key", Level::Eventual));
    until(&handle, |it| it.status().open_requests == 3).await;
    assert_eq!(handle.status().entries_applied, 0);
    gate.open();
    strong.await.unwrap();
    written.await.unwrap();
    assert_eq!(read.await.unwrap().unwrap(), "key");
}

#[tokio::test]
async fn a_prefetched_page_includes_the_writes_made_while_it_was_loading() {
    let fixture = slow(config());
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    write(&handle, "1", Some("old")).await;
    write(&handle, "2", Some("deleted")).await;
    let first = sorted_row("0");
    gate.close(move |_, _, key| key == &first.as_bytes()[..]);
    let page = begin(scan(&handle, 10));
    gate.holds(1).await;
    write(&handle, "1", Some("new")).await;
    write(&handle, "2", None).await;
    write(&handle, "3", Some("added")).await;
    // After two further group commits, the driver has dropped the three writes above from its buffer of pending writes, so the scan can see
    // them only through the prefetched page.
    for key in ["one", "two"] {
        put(&handle, key, Level::Eventual).await.unwrap();
    }
    gate.open();
    let expected = ["new", "added"].map(|it| Found::Value(it.into()));
    assert_eq!(page.await, expected);
}

#[tokio::test]
async fn a_waiting_write_is_not_applied_after_its_deadline_or_a_cancellation() {
    let fixture = slow(config());
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    gate.close_for(vec![row("key")]);
    let cancelled = begin(put(&handle, "key", Level::Eventual));
    until(&handle, |it| it.status().open_requests == 1).await;
    let late = Request {
        deadline: now().monotonic + Duration::from_millis(10),
        ..request(Command::Put(row("key"), "late".into()), Level::Eventual)
    };
    let refusal = handle.submit(late).await.unwrap_err();
    assert_eq!(
        (refusal.reason, refusal.applied),
        (Reason::DeadlineExceeded, Applied::No)
    );
    drop(cancelled);
    until(&handle, |it| it.status().open_requests == 0).await;
    gate.open();
    assert_eq!(get(&handle, "key", Level::Eventual).await.unwrap(), None);
}

#[tokio::test]
async fn shutdown_rejects_waiting_requests_and_releases_the_store() {
    let fixture = slow(config());
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    gate.close_for(vec![row("key")]);
    let waiting = begin(put(&handle, "key", Level::Eventual));
    gate.holds(1).await;
    let stopped = begin(driver.stop(PATIENCE));
    let refusal = waiting.await.unwrap_err();
    assert_eq!(
        (refusal.reason, refusal.applied),
        (Reason::ShuttingDown, Applied::No)
    );
    gate.open();
    stopped.await.unwrap();
    assert_eq!(Arc::strong_count(&fixture.store), 1);
}

#[tokio::test]
async fn a_disk_failure_rejects_a_waiting_write_as_not_applied() {
    let fixture = slow(config());
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    put(&handle, "first", Level::Eventual).await.unwrap();
    gate.close_for(vec![row("key")]);
    let waiting = begin(put(&handle, "key", Level::Eventual));
    gate.holds(1).await;
    fixture.store.set(Disk::FailsToSync);
    put(&handle, "other", Level::Eventual).await.unwrap_err();
    let refusal = waiting.await.unwrap_err();
    assert_eq!(
        (refusal.reason, refusal.applied),
        (Reason::StoreFailed, Applied::No)
    );
    gate.open();
}

#[tokio::test]
async fn a_failed_prefetch_is_reported_like_a_failed_read() {
    const EIO: i32 = 5;
    for (disk, reason) in [
        (Disk::DamagesRows, Reason::Damaged),
        (Disk::FailsToRead(EIO), Reason::StoreFailed),
    ] {
        let fixture = slow(config());
        let driver = fixture.start();
        let handle = driver.handle();
        put(&handle, "first", Level::Eventual).await.unwrap();
        fixture.store.set(disk);
        let refusal = put(&handle, "key", Level::Eventual).await.unwrap_err();
        assert_eq!((refusal.reason, refusal.applied), (reason, Applied::No));
    }
}

#[tokio::test]
async fn a_power_cut_keeps_acknowledged_writes_that_were_prefetched() {
    the_power_is_cut(slow(config())).await;
}

#[tokio::test]
async fn a_vote_overtakes_waiting_log_entries_and_the_entries_keep_their_order() {
    let fixture = slow(pair(true));
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    handle.link_up(PEER);
    fixture.sent.wait_for("heartbeat").await;
    let answer = Message::StartAnswer {
        seen: 0,
        seen_start: 1,
        lost: false,
    };
    handle.deliver(from_peer(answer), 0).await;
    until(&handle, |it| it.status().standing == Standing::Voting).await;

    gate.close_for(vec![row("pushed")]);
    for seq in 1..=3 {
        handle.deliver(pushed(seq), 0).await;
    }
    let read = Message::Read {
        vote: Vote {
            row: row("other"),
            epoch: ShardEpoch::default(),
            round: 1,
        },
        have: Ballot::ZERO,
    };
    handle.deliver(from_peer(read), 0).await;
    fixture.sent.wait_for("read_answer").await;
    let flushed = begin(handle.flush());
    gate.holds(1).await;
    gate.open();
    assert!(flushed.await);
    assert_eq!(handle.status().entries_applied, 3);
}

#[tokio::test]
async fn log_entries_that_a_peer_requests_are_read_on_the_pool_even_if_the_store_is_fast() {
    let fixture = Fixture::with(pair(false));
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    put(&handle, "key", Level::Eventual).await.unwrap();
    gate.close(|access, family, _| access == Access::Scan && family == Family::Log);
    let pull = Message::Pull {
        shard: row("key").shard(),
        have: Vec::new(),
        after: None,
        retired: None,
    };
    handle.deliver(from_peer(pull), 0).await;
    gate.holds(1).await;
    handle.deliver(from_peer(Message::StartAsk), 0).await;
    fixture.sent.wait_for("start_answer").await;
    gate.open();
    fixture.sent.wait_for("entries").await;
}

#[tokio::test]
async fn a_background_scan_does_not_delay_requests() {
    let fixture = Fixture::new();
    let gate = &fixture.store.gate;
    // Block the background scan of acceptor states that the replica runs after every startup.
    gate.close(|access, family, _| access == Access::Scan && family == Family::Slot);
    let driver = fixture.start();
    gate.holds(1).await;
    put(&driver.handle(), "key", Level::Strong).await.unwrap();
    gate.open();
}

#[tokio::test]
async fn a_waiting_forwarded_request_is_answered_even_if_many_later_requests_arrive() {
    const FORWARDS: usize = 4200;
    let fixture = slow(pair(false));
    let gate = &fixture.store.gate;
    let driver = fixture.start();
    let handle = driver.handle();
    get(&handle, "hot", Level::Eventual).await.unwrap();
    gate.close_for(vec![row("cold")]);
    for id in 1..=FORWARDS as u64 {
        let key = if id == 1 { "cold" } else { "hot" };
        handle.deliver(forwarded_get(id, key), 0).await;
    }
    let waiting = FORWARDS - (FORWARDS_OVERTAKING_MAX as usize - 1);
    let all_arrived = until(&handle, |it| it.status().open_requests == waiting);
    tokio::time::timeout(PATIENCE, all_arrived).await.unwrap();
    gate.open();
    assert!(handle.flush().await);
    assert_eq!(fixture.sent.count("forwarded"), FORWARDS);
}

#[test]
fn prefetching_pauses_at_its_memory_limit_while_the_driver_cannot_handle_events() {
    let store = TestStore::new();
    let pending = Pending::default();
    let opened = Opened {
        incarnation: 7,
        start: 1,
        lost: false,
    };
    let overlay = Overlay::new(&*store, &pending);
    let replica = Replica::open(config(), opened, 1, now(), &overlay).unwrap();
    let mailbox = Mailbox::new(MAILBOX_REQUEST_BYTES_MAX, MAILBOX_PEER_BYTES_MAX);
    let mailbox = Arc::new(mailbox);
    let meter = Meter::fixed(true);
    let mut loader = Prefetch::start(store.clone(), Arc::clone(&mailbox), meter).unwrap();

    // Size the values so that one read on each thread reaches the memory limit, and queue one more read than there are threads.
    let value = Bytes::from(vec![0_u8; PREFETCH_AHEAD_BYTES_MAX / PREFETCH_THREADS_MAX]);
    for number in 0..=PREFETCH_THREADS_MAX as u64 {
        let cold = row(&format!("cold {number}"));
        let stored = Write {
            family: Family::Data,
            key: cold.as_bytes().clone(),
            value: Some(value.clone()),
        };
        store.apply(&[stored]).unwrap();
        let work = Work::Request {
            caller: Caller::NODE,
            id: OpId(number),
            request: Box::new(request(Command::Get(cold), Level::Eventual)),
            reply_to: oneshot::channel().0.into(),
        };
        assert!(loader.admit(work, &replica, &pending).is_none());
    }
    loader.dispatch(false);
    assert_eq!(loader.reads_in_flight(), PREFETCH_THREADS_MAX);
    while loader.reads_in_flight() > 0 {
        mailbox.take(&mut VecDeque::new(), 0, Some(PATIENCE));
        loader.collect();
    }

    loader.dispatch(false);
    assert_eq!(loader.reads_in_flight(), 0);
    loader.dispatch(true);
    assert_eq!(loader.reads_in_flight(), 1);
}
