//! Tests of the metrics and their HTTP endpoints. `metrics/tests/reference.rs` generates the reference page.

use std::collections::BTreeSet;
use std::path::Path;

use hansa_consistency::clock::Hlc;
use hansa_consistency::flow::Class;
use hansa_consistency::index::{IndexId, IndexProgress};
use hansa_consistency::key::{KeyspaceId, RegionId};
use hansa_consistency::replica::{PairProgress, PeerStatus, RepairProgress, Standing};
use hansa_consistency::request::Level;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

mod reference;

fn metrics() -> Arc<Metrics> {
    let topology = TopologySpec::from_text(Path::new("t"), TOPOLOGY_EXAMPLE).unwrap();
    Arc::new(Metrics::new(Arc::new(topology.names().unwrap()), NodeId(0)))
}

/// Records a value in every metric, because a family without series is not exported.
fn fill(metrics: &Arc<Metrics>) {
    metrics.security.crossing("profiles", "us-east");
    let spent = Duration::from_millis(90);
    metrics.operation(Some(KeyspaceId(0)), ("get", "strong"), "ok", spent);
    metrics.message(NodeId(1), Direction::Sent, "append", 100);
    metrics.link(NodeId(1), true);
    let sent = [(Class::Bulk, Some(KeyspaceId(0)), 100)];
    metrics.link_meter(NodeId(1)).count(Instant::now(), sent);
    metrics.connections("clients", 1);
    metrics.connection_refused("clients");
    metrics.handshake("clients", "tls");
    metrics.plain_connections("clients", 1);
    metrics.note(Note::Absorbed);
    metrics.condition(&Condition::DiskFull);
    metrics.sequence_synced(Duration::from_millis(1));
    metrics.group(&GroupStats {
        events: 7,
        writes: 21,
        bytes: 2100,
        took: Duration::from_millis(1),
    });
    metrics.status(&status());
    metrics.set_time_lead(-90_500);
    metrics.count_batch_write_items("ok", 2);
    metrics.transactions.count_call("committed");
    metrics.transactions.count_attempt();
    metrics.transactions.count_recovery("released");
    let progress = IndexProgress {
        id: IndexId {
            keyspace: KeyspaceId(0),
            number: 1,
        },
        shards: 4,
        complete_shards: 1,
        backfilled_rows: 9,
        is_dropped: false,
    };
    let indexes = [("profiles", "by-name", &progress)];
    metrics.indexes.set(indexes.into_iter());
    metrics.indexes.set_unique(std::iter::once(UniqueFigures {
        keyspace: "profiles",
        index: "by-name",
        duplicates: Some(2),
        unchecked_rows: 3,
    }));
    let consumer = hansa_proto::v1::ConsumerStatus::default();
    metrics.streams.consumers(&[(consumer, 0)]);
    metrics.streams.count_stalled("profiles", "stable");
    let site = hansa_proto::v1::SiteStatus {
        name: "shop".to_owned(),
        last_contact_ms: 1,
        ..Default::default()
    };
    metrics.sites.set_sites(&[site], 2);
    metrics.sites.count_rejection("shop", "SITE_DIVERGED");
    metrics.sites.set_hub(&Default::default());
}

pub(super) fn status() -> Status {
    Status {
        node: NodeId(0),
        region: RegionId(0),
        start: 1,
        standing: Standing::Voting,
        writable: true,
        strong_available: true,
        quorum_round_trip: None,
        store_sequence: 9,
        hlc: Hlc(1),
        present_ms: 0,
        clock_off_ms: Some(-2000),
        clock_ahead: Duration::ZERO,
        peers: vec![PeerStatus {
            node: NodeId(1),
            region: RegionId(1),
            reachable: true,
            votes: true,
            lost: false,
            clock_disputed: false,
            quorum_round_trip: None,
            evicted: false,
            round_trip: Some(Duration::from_millis(90)),
            staleness: None,
            shards_behind: 2,
            link_saturated: false,
            link_rejects_writes: false,
            sends_bulk: false,
        }],
        shards: 208,
        entries_applied: 12,
        entries_uncommitted: 0,
        shards_refilling: 0,
        open_requests: 3,
        sessions_waiting: 1,
        unsettled: 0,
        ended_logs: 0,
        configuration: None,
        deciders_missed: Vec::new(),
        moves: hansa_consistency::replica::MoveStatus::default(),
        obstacle: None,
        conflicts: [(KeyspaceId(0), 3)].into(),
        damage: None,
        history: Duration::from_secs(3600),
        stable_behind: Duration::from_secs(1),
        repair: RepairProgress {
            pairs: [(NodeId(1), PairProgress::default())].into(),
            ..RepairProgress::default()
        },
    }
}

#[test]
fn the_catalog_lists_exactly_the_exported_metrics() {
    let metrics = metrics();
    fill(&metrics);
    let text = metrics.encode().unwrap();
    let mut shown = BTreeSet::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            let suffix = if kind == "counter" { "_total" } else { "" };
            shown.insert((format!("{name}{suffix}"), kind.to_owned()));
        }
    }
    let told: BTreeSet<_> = METRICS
        .iter()
        .map(|row| (row.name.to_owned(), row.kind.to_owned()))
        .collect();
    assert_eq!(shown, told);
    assert_eq!(told.len(), METRICS.len());
}

#[test]
fn counts_carry_their_labels() {
    let metrics = metrics();
    fill(&metrics);
    let text = metrics.encode().unwrap();
    for line in [
        "hansa_operations_total{region=\"us-east\",node=\"us-east-1\",keyspace=\"profiles\",command=\"get\",level=\"strong\",outcome=\"ok\"} 1",
        "hansa_group_events_total{region=\"us-east\",node=\"us-east-1\"} 7",
        "hansa_syncs_total{region=\"us-east\",node=\"us-east-1\",file=\"store\"} 1",
        "peer=\"eu-central-1\",peer_region=\"eu-central\",direction=\"sent\",kind=\"append\"} 1",
        "peer=\"eu-central-1\",peer_region=\"eu-central\",direction=\"sent\"} 100",
        "hansa_peer_link_up{region=\"us-east\",node=\"us-east-1\",peer=\"eu-central-1\",peer_region=\"eu-central\"} 1",
        "peer=\"eu-central-1\",peer_region=\"eu-central\",class=\"bulk\"} 100",
        "keyspace=\"profiles\",peer_region=\"eu-central\"} 100",
        "note=\"absorbed\"} 1",
        "note=\"merged\"} 0",
        "hansa_conflicts_total{region=\"us-east\",node=\"us-east-1\",keyspace=\"profiles\"} 3",
        "condition=\"disk_full\"} 1",
        "condition=\"serving\"} 0",
        "standing=\"voting\"} 1",
        "standing=\"lost\"} 0",
        "hansa_clock_off_seconds{region=\"us-east\",node=\"us-east-1\"} -2.0",
        "hansa_time_lead_seconds{region=\"us-east\",node=\"us-east-1\"} -90.5",
        "hansa_peer_rtt_seconds{region=\"us-east\",node=\"us-east-1\",peer=\"eu-central-1\",peer_region=\"eu-central\"} 0.09",
        "hansa_peer_staleness_seconds{region=\"us-east\",node=\"us-east-1\",peer=\"eu-central-1\",peer_region=\"eu-central\"} -1.0",
    ] {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
}

#[test]
fn disk_silence_is_measured_only_while_a_link_is_up() {
    let begun = Instant::now();
    let after = |s| begun + Duration::from_secs(s);
    let mut disk_timer = DiskWaitTimer {
        links: BTreeSet::new(),
        since: begun,
    };
    disk_timer.link(NodeId(1), false, begun);
    assert_eq!(disk_timer.silent_for(after(9)), Duration::ZERO);
    disk_timer.link(NodeId(1), true, after(10));
    disk_timer.link(NodeId(2), true, after(12));
    assert_eq!(disk_timer.silent_for(after(14)), Duration::from_secs(4));
    disk_timer.since = after(14);
    disk_timer.link(NodeId(1), false, after(15));
    assert_eq!(disk_timer.silent_for(after(16)), Duration::from_secs(2));
    disk_timer.link(NodeId(2), false, after(16));
    assert_eq!(disk_timer.silent_for(after(99)), Duration::ZERO);
}

struct Sick;

impl Health for Sick {
    fn refresh(&self, metrics: &Metrics) {
        metrics.pipes(3);
    }
    fn check(&self) -> Result<String, String> {
        Err("no quorum".to_owned())
    }
    fn serves(&self, _: Level) -> bool {
        false
    }
}

#[tokio::test]
async fn both_pages_are_served_and_shutdown_ends_the_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = axum::serve(listener, pages(metrics(), Arc::new(Sick)));
    let server = tokio::spawn(
        server
            .with_graceful_shutdown(async { stopped.await.unwrap() })
            .into_future(),
    );
    let page = |path: &'static str| async move {
        let mut socket = TcpStream::connect(address).await.unwrap();
        let ask = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        socket.write_all(ask.as_bytes()).await.unwrap();
        let mut text = String::new();
        socket.read_to_string(&mut text).await.unwrap();
        text
    };
    let text = page("/metrics").await;
    assert!(text.starts_with("HTTP/1.1 200"), "{text}");
    assert!(
        text.contains("hansa_pipes{region=\"us-east\",node=\"us-east-1\"} 3"),
        "{text}"
    );
    let text = page("/healthz").await;
    assert!(
        text.starts_with("HTTP/1.1 503") && text.contains("no quorum"),
        "{text}"
    );
    let text = page("/healthz?level=regional").await;
    assert!(text.starts_with("HTTP/1.1 503"), "{text}");
    assert!(page("/").await.starts_with("HTTP/1.1 404"));
    stop.send(()).unwrap();
    server.await.unwrap().unwrap();
}
