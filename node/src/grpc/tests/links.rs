//! Tests the service of the peer port, on which a node accepts *links*: the streams that carry messages from other nodes.

use hansa_consistency::key::{KeyspaceId, ShardId};
use hansa_consistency::message::Message;
use hansa_consistency::version::Origin;
use hansa_proto::v1::peer_client::PeerClient;
use hansa_proto::v1::{PeerFrame, peer_frame::Body};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::*;
use crate::settings::TOPOLOGY_EXAMPLE;

fn frame(body: Body) -> PeerFrame {
    PeerFrame {
        body: Some(body),
        mark: None,
    }
}

/// Connects to a node and sends one frame.
async fn dial(
    node: &Running,
    first: Body,
) -> Result<(mpsc::Sender<PeerFrame>, Streaming<PeerFrame>), Status> {
    let (say, said) = mpsc::channel(16);
    say.send(frame(first)).await.unwrap();
    let mut client = PeerClient::new(channel(node.peers).await);
    let heard = client.link(ReceiverStream::new(said)).await?;
    Ok((say, heard.into_inner()))
}

fn message(node: &Running, from: u16) -> Body {
    Body::Envelope(crate::wire::encode_envelope(Envelope {
        cluster: node.service.names().cluster(),
        from: NodeId(from),
        start: 1,
        incarnation: 1,
        store_sequence: 0,
        configuration: 0,
        hlc: Hlc(1),
        clocks: None,
        marks_weak_writes: false,
        omitted: Vec::new(),
        also: Vec::new(),
        message: Message::StartAsk,
    }))
}

/// A shared frame with one acknowledgement from each of these nodes.
fn packed(node: &Running, senders: &[u16]) -> Body {
    let mut bytes = Vec::new();
    for from in senders {
        let message = Message::Acknowledge {
            shard: ShardId {
                keyspace: KeyspaceId(0),
                index: 0,
            },
            origin: Origin {
                node: NodeId(0),
                incarnation: 1,
            },
            seq: 0,
            continuation: 0,
        };
        let envelope = Envelope::new(node.service.names().cluster(), NodeId(*from), message);
        let message = crate::wire::Packable::of(&envelope).unwrap();
        message.pack(&mut bytes);
    }
    Body::Packed(bytes.into())
}

#[tokio::test]
async fn link_counts_and_checks_each_message_of_a_shared_frame() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let hello = greeting(&node.service.names(), "eu-central-1", "eu-central");
    let (say, mut heard) = dial(&node, Body::Hello(hello)).await.unwrap();
    heard.message().await.unwrap().unwrap();
    say.send(frame(packed(&node, &[1, 1]))).await.unwrap();
    say.send(frame(packed(&node, &[1, 2]))).await.unwrap();
    let status = heard.message().await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    let text = node.service.metrics.encode().unwrap();
    let counted = "direction=\"received\",kind=\"acknowledge\"} 3";
    assert!(text.contains(counted), "{text}");
}

#[tokio::test]
async fn peer_reports_are_sent_only_to_members_of_the_cluster() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let names = node.service.names();
    let mut client = PeerClient::new(channel(node.peers).await);
    let request = |cluster_id: &str, node: &str| v1::PeerReportRequest {
        cluster_id: cluster_id.to_owned(),
        node: node.to_owned(),
        ..v1::PeerReportRequest::default()
    };
    let report = client
        .report(request(names.cluster_id(), "eu-central-1"))
        .await;
    let report = report.unwrap().into_inner();
    assert_eq!(report.node, "us-east-1");
    let usage = report.usage.unwrap();
    assert!(usage.disk_bytes > Some(0), "{usage:?}");
    for stranger in [
        request("other", "eu-central-1"),
        request(names.cluster_id(), "mars-1"),
    ] {
        client.report(stranger).await.unwrap_err();
    }
}

#[tokio::test]
async fn link_from_a_member_completes_the_handshake_and_delivers_messages() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let names = &node.service.names();
    let hello = greeting(names, "eu-central-1", "eu-central");
    let (say, mut heard) = dial(&node, Body::Hello(hello)).await.unwrap();
    let first = heard.message().await.unwrap().unwrap();
    let Some(Body::Hello(ours)) = first.body else {
        panic!("no hello");
    };
    assert_eq!(ours.node, "us-east-1");
    say.send(frame(message(&node, 1))).await.unwrap();
    drop(say);
    // The link ends after the peer's last frame, which has reached the driver by then.
    assert!(heard.message().await.unwrap().is_none());
    let text = node.service.metrics.encode().unwrap();
    let counted = "peer=\"eu-central-1\",peer_region=\"eu-central\",direction=\"received\",kind=\"start_ask\"} 1";
    assert!(text.contains(counted), "{text}");
}

#[tokio::test]
async fn link_that_is_already_open_announces_the_switch_of_the_stored_format() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let current = u32::from(crate::format::CURRENT);
    // A format that this build cannot write is ignored.
    for (format_version, expected) in [(1, current - 1), (200, current - 1), (current, current)] {
        let hello = greeting(&node.service.names(), "eu-central-1", "eu-central");
        let (say, mut heard) = dial(&node, Body::Hello(hello)).await.unwrap();
        heard.message().await.unwrap().unwrap();
        let known = v1::PeerKnown {
            format_version,
            ..v1::PeerKnown::default()
        };
        say.send(frame(Body::Known(known))).await.unwrap();
        drop(say);
        assert!(heard.message().await.unwrap().is_none());
        assert_eq!(node.service.known().format_version, expected);
    }
}

#[tokio::test]
async fn link_with_a_mismatched_handshake_is_rejected_with_the_reason() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let names = &node.service.names();
    let changed = |change: fn(&mut v1::PeerHello)| {
        let mut hello = greeting(names, "eu-central-1", "eu-central");
        change(&mut hello);
        hello
    };
    type Case = (fn(&mut v1::PeerHello), &'static str);
    let cases: [Case; 8] = [
        (
            |hello| (hello.format_version, hello.newest_format) = (5, 5),
            "formats only up to 5",
        ),
        (
            |hello| hello.format_version = 5,
            "neither of the two nodes knows",
        ),
        (|hello| hello.format_version = 9, "version 9"),
        (
            |hello| hello.cluster_id = "mars".to_owned(),
            "cluster `mars`",
        ),
        (
            |hello| hello.topology_digest = "x".into(),
            "give all nodes the same file",
        ),
        (|hello| hello.node = "mars-1".to_owned(), "no node `mars-1`"),
        (
            |hello| hello.region = "us-east".to_owned(),
            "in region `us-east`",
        ),
        (
            |hello| {
                hello.node = "us-east-1".to_owned();
                hello.region = "us-east".to_owned();
            },
            "which is this node",
        ),
    ];
    for (change, expected) in cases {
        let status = dial(&node, Body::Hello(changed(change))).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert!(status.message().contains(expected), "{expected}: {status}");
    }
    let status = dial(&node, message(&node, 1)).await.unwrap_err();
    assert!(status.message().contains("not a handshake"), "{status}");
}

#[tokio::test]
async fn link_ends_if_a_message_names_another_node_as_its_sender() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let hello = greeting(&node.service.names(), "eu-central-1", "eu-central");
    let (say, mut heard) = dial(&node, Body::Hello(hello)).await.unwrap();
    heard.message().await.unwrap().unwrap();
    say.send(frame(message(&node, 2))).await.unwrap();
    let status = heard.message().await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
}
