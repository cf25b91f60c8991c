//! Tests of when messages to a peer are sent. The test acts as the peer.

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::message::{Append, Message, Run};
use hansa_consistency::record::{Change, Entry, RequestId};
use hansa_consistency::replica::Standing;
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Dot, Origin, Stamp, Tag};

use super::*;

pub(super) const PEER: NodeId = NodeId(1);

/// A cluster of two nodes, in one region if `near` is set and otherwise in two regions.
pub(super) fn pair(near: bool) -> Config {
    let regions: Vec<_> = match near {
        true => vec![(RegionId(0), vec![NodeId(0), PEER])],
        false => vec![(RegionId(0), vec![NodeId(0)]), (RegionId(1), vec![PEER])],
    };
    let one = config();
    let mut keyspace = one.topology.keyspaces[0].clone();
    keyspace.regions = regions.iter().map(|(region, _)| *region).collect();
    keyspace.replicas = if near { 2 } else { 1 };
    Config {
        topology: Arc::new(Topology {
            cluster: ClusterId(1),
            regions: regions.into_iter().collect(),
            system: None,
            former: Default::default(),
            read_only: [].into(),
            keyspaces: vec![keyspace],
        }),
        ..one
    }
}

pub(super) fn from_peer(message: Message) -> Envelope {
    Envelope {
        cluster: ClusterId(1),
        from: PEER,
        start: 1,
        incarnation: 3,
        store_sequence: 0,
        configuration: 0,
        hlc: Hlc::from_ms(now().wall_ms),
        clocks: None,
        marks_weak_writes: false,
        omitted: Vec::new(),
        also: Vec::new(),
        message,
    }
}

/// An `Append` message with one entry of the peer's own log.
pub(super) fn pushed(seq: u64) -> Envelope {
    let row = row("pushed");
    let origin = Origin {
        node: PEER,
        incarnation: 3,
    };
    let hlc = Hlc::from_ms(now().wall_ms);
    let stamp = Stamp {
        strong_version: 0,
        hlc,
        tag: Tag::Entry(Dot { origin, seq }),
    };
    let entry = Entry {
        hlc,
        deps: Context::new(),
        request: None,
        changes: vec![Change {
            row: row.clone(),
            state: State::register(stamp, Some(Bytes::from_static(b"value"))),
            chosen: Ballot::ZERO,
        }],
        extension: Bytes::new(),
    };
    from_peer(Message::Append(Append {
        shard: row.shard(),
        run: Run {
            origin,
            first: seq,
            entries: vec![entry.to_record()],
        },
        committed: seq,
        silent: false,
        others: Vec::new(),
        place: None,
        term: 0,
        roster: 0,
    }))
}

impl SentMessages {
    /// The number of sent messages with the name `kind`.
    pub(super) fn count(&self, kind: &str) -> usize {
        count(&self.0.borrow(), kind)
    }

    /// Waits until the node has sent a message with the name `kind`.
    pub(super) async fn wait_for(&self, kind: &str) {
        let mut sent = self.0.subscribe();
        let left = sent.wait_for(|sent| count(sent, kind) > 0);
        // The timeout is generous, and exists only so that a failing test ends.
        let left = tokio::time::timeout(Duration::from_secs(60), left)
            .await
            .is_ok();
        assert!(left, "no {kind} among {:?}", self.0.borrow());
    }

    /// Returns whether the node has sent more than `limit` messages with the name `kind`, after waiting briefly for them.
    async fn exceeds_soon(&self, kind: &str, limit: usize) -> bool {
        let mut sent = self.0.subscribe();
        let mut left = Box::pin(sent.wait_for(|sent| count(sent, kind) > limit));
        !is_waiting(&mut left).await
    }
}

fn count(sent: &[Envelope], kind: &str) -> usize {
    sent.iter().filter(|e| e.message.name() == kind).count()
}

/// Waits until the replica has applied this many log entries, which may not be durable yet.
async fn applied(handle: &DriverHandle, entries: u64) {
    until(handle, |driver| driver.status().entries_applied >= entries).await;
}

#[tokio::test]
async fn an_entry_is_acknowledged_only_after_its_sync_even_if_it_is_resent() {
    a_repeated_entry_is_acknowledged(Fixture::with(pair(false))).await;
}

pub(super) async fn a_repeated_entry_is_acknowledged(fixture: Fixture) {
    let driver = fixture.start();
    let handle = driver.handle();
    handle.link_up(PEER);
    fixture.sent.wait_for("start_ask").await;
    fixture.store.set(Disk::Hangs);
    let entry = pushed(1);
    for _ in 0..3 {
        handle.deliver(entry.clone(), 0).await;
    }
    applied(&handle, 1).await;
    // Entry 9 leaves a gap in the log, so the node requests the missing entries with a `pull`. That message promises nothing about stored
    // data, so it does not wait for the disk. Seeing it proves that the replica has handled the earlier messages.
    handle.deliver(pushed(9), 0).await;
    fixture.sent.wait_for("pull").await;
    assert_eq!(fixture.sent.count("acknowledge"), 0, "before the sync");

    fixture.store.set(Disk::Works);
    fixture.sent.wait_for("acknowledge").await;
}

#[tokio::test]
async fn a_local_entry_is_not_resent_before_its_sync() {
    let fixture = Fixture::with(pair(true));
    let driver = fixture.start();
    let handle = driver.handle();
    handle.link_up(PEER);
    fixture.sent.wait_for("heartbeat").await;
    // The node sends no log entries until the peer has confirmed that the node's store has lost no data, so send that confirmation.
    let answer = Message::StartAnswer {
        seen: 0,
        seen_start: 1,
        lost: false,
    };
    handle.deliver(from_peer(answer), 0).await;
    until(&handle, |it| it.status().standing == Standing::Voting).await;
    fixture.store.set(Disk::Hangs);
    let mut write = Box::pin(put(&handle, "own", Level::Eventual));
    assert!(is_waiting(&mut write).await);
    // Wait longer than the heartbeat interval, after which entries are resent. The node stores an upper bound of its clock, and raises it
    // as time passes. If the resend raised the bound, that write would delay the message and hide a bug. So keep delivering peer messages,
    // which make the node raise the bound before the resend.
    for _ in 0..130 {
        handle.deliver(pushed(9), 0).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(fixture.sent.count("append"), 0, "before the sync");

    fixture.store.set(Disk::Works);
    fixture.sent.wait_for("append").await;
}

#[tokio::test]
async fn a_forwarded_write_is_answered_only_after_its_sync_even_if_it_is_retried() {
    let fixture = Fixture::with(pair(false));
    let driver = fixture.start();
    let handle = driver.handle();
    // A peer's first message causes writes. Let them become durable before the disk hangs.
    handle.deliver(from_peer(Message::StartAsk), 0).await;
    fixture.sent.wait_for("start_answer").await;
    fixture.store.set(Disk::Hangs);
    let command = Command::Put(row("forwarded"), Bytes::from_static(b"value"));
    let mut asked = request(command, Level::Eventual);
    asked.deadline = Duration::from_secs(20);
    asked.request_id = Some(RequestId {
        session: 1,
        seq: 1,
        issued: Hlc::from_ms(now().wall_ms),
    });
    for id in 1..=3 {
        let request = asked.clone();
        let forward = Message::Forward {
            id,
            start: 1,
            request,
        };
        handle.deliver(from_peer(forward), 0).await;
    }
    applied(&handle, 1).await;
    handle.deliver(pushed(9), 0).await;
    fixture.sent.wait_for("pull").await;
    assert_eq!(fixture.sent.count("forwarded"), 0, "before the sync");

    fixture.store.set(Disk::Works);
    fixture.sent.wait_for("forwarded").await;
    let sent = fixture.sent.0.borrow().clone();
    for envelope in sent {
        if let Message::Forwarded { result, .. } = envelope.message {
            assert!(matches!(result.unwrap().answer, Answer::Written { .. }));
        }
    }
}

#[tokio::test]
async fn a_flush_returns_after_a_forwarded_write_was_rejected_at_shutdown() {
    let fixture = Fixture::with(pair(false));
    let driver = fixture.start();
    let handle = driver.handle();
    handle.link_up(PEER);
    handle.begin_shutdown();
    let put = Command::Put(row("late"), Bytes::from_static(b"value"));
    let forward = Message::Forward {
        id: 1,
        start: handle.status().start,
        request: Request::new(put, Level::Eventual, Duration::from_secs(20)),
    };
    handle.deliver(from_peer(forward), 0).await;
    assert!(handle.flush().await);
    let refusal = fixture
        .sent
        .0
        .borrow()
        .iter()
        .find_map(|it| match &it.message {
            Message::Forwarded { result, .. } => result.clone().err(),
            _ => None,
        });
    let refusal = refusal.map(|it| (it.reason, it.applied));
    assert_eq!(refusal, Some((Reason::ShuttingDown, Applied::No)));
    assert_eq!(get(&handle, "late", Level::Eventual).await.unwrap(), None);
    driver.stop(Duration::from_secs(5)).await.unwrap();
    assert!(!handle.flush().await);
}

#[tokio::test]
async fn a_promise_is_sent_before_its_sync_but_an_acceptance_waits_for_its_sync() {
    use hansa_consistency::message::Vote;

    let fixture = Fixture::with(pair(false));
    let driver = fixture.start();
    let handle = driver.handle();
    handle.link_up(PEER);
    fixture.sent.wait_for("start_ask").await;
    let answer = Message::StartAnswer {
        seen: 0,
        seen_start: 1,
        lost: false,
    };
    handle.deliver(from_peer(answer), 0).await;
    until(&handle, |it| it.status().standing == Standing::Voting).await;
    // The node stores an upper bound of its clock. If the clock has passed that bound, even a promise must wait for a sync. On a busy
    // machine, this can happen in any round, so the test repeats until one promise is sent before its sync.
    for round in 0..200 {
        let vote = Vote {
            row: row(&format!("key {round}")),
            epoch: Default::default(),
            round: round as u64,
        };
        let ballot = Ballot {
            n: Hlc::from_ms(now().wall_ms).0,
            origin: Origin {
                node: PEER,
                incarnation: 3,
            },
        };
        let prepare = Message::Prepare {
            vote: vote.clone(),
            ballot,
        };
        let accept = Message::Accept {
            vote,
            ballot,
            value: Arc::default(),
            next: None,
        };
        fixture.store.set(Disk::Hangs);
        handle.deliver(from_peer(prepare), 0).await;
        handle.deliver(from_peer(accept), 0).await;
        let left_early = fixture.sent.exceeds_soon("promised", round).await;
        let accepted_early = match left_early {
            true => fixture.sent.exceeds_soon("accepted", round).await,
            // Check without waiting, because a second wait could let the clock pass its bound again before the next round.
            false => fixture.sent.count("accepted") > round,
        };
        fixture.store.set(Disk::Works);
        assert!(!accepted_early, "before the sync");
        assert!(handle.flush().await);
        assert_eq!(fixture.sent.count("accepted"), round + 1);
        if left_early {
            return;
        }
    }
    panic!("every promise waited for its sync");
}
