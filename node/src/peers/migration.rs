//! Looks for running peers of an older stored format, before a node migrates its store (`open/migration.rs`).
//!
//! The check calls `Peer.Report`, which changes nothing at the peer. A handshake would count toward the peer's choice of its format.
//!
//! | The peer runs | Its reply |
//! | --- | --- |
//! | 0.1.0 | The status `UNIMPLEMENTED` |
//! | 0.2.0 to 0.4.0 | A report whose `stored_format` is 0 |
//! | 0.5.0 or later | A report with the format that the peer writes |

use std::collections::BTreeSet;

use futures_util::future::join_all;
use hansa_consistency::key::NodeId;
use hansa_proto::v1::PeerReportRequest;
use hansa_proto::v1::peer_client::PeerClient;
use tokio::time::timeout;
use tonic::Code;

use super::link::endpoint;
use crate::certs::Certs;
use crate::format::OLDEST;
use crate::limits::{HELLO_WITHIN, MESSAGE_BYTES_MAX};
use crate::settings::{Names, Settings};

/// Returns the names of the peers that answer with an older format. A peer that does not answer in time counts as stopped.
pub(crate) async fn older_peers(
    settings: &Settings,
    names: &Names,
    me: NodeId,
    certs: Option<&Certs>,
) -> BTreeSet<String> {
    let mut targets = BTreeSet::new();
    for (_, peer) in names.members().filter(|(node, _)| *node != me) {
        // As for a link, `dial` overrides the addresses in the topology file and in the cluster's configuration.
        let in_file = settings.topology.nodes().find(|it| it.1.name == peer.name);
        let in_file = in_file.map_or(&peer.peer_address, |it| &it.1.peer_address);
        for address in [in_file, &peer.peer_address] {
            targets.insert((&peer.name, settings.dial.get(&peer.name).unwrap_or(address)));
        }
    }
    let request = &PeerReportRequest {
        cluster_id: names.cluster_id().to_owned(),
        node: settings.node.clone(),
        ..PeerReportRequest::default()
    };
    let calls = targets.into_iter().map(|(peer, address)| async move {
        let format = timeout(
            HELLO_WITHIN,
            format_of(peer, address, certs, request.clone()),
        );
        (format.await.ok()?? < OLDEST.into()).then(|| peer.clone())
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// The format that a peer writes, or 0 if its release does not report that. `None` if no node of this cluster answers.
async fn format_of(
    peer: &str,
    address: &str,
    certs: Option<&Certs>,
    request: PeerReportRequest,
) -> Option<u32> {
    let endpoint = endpoint(address).ok()?;
    let channel = match certs {
        Some(certs) => match endpoint
            .connect_with_connector(certs.dialler(peer).ok()?)
            .await
        {
            Err(_) if certs.plain_links() => endpoint.connect().await,
            secured => secured,
        },
        None => endpoint.connect().await,
    };
    let mut client = PeerClient::new(channel.ok()?).max_decoding_message_size(MESSAGE_BYTES_MAX);
    match client.report(request).await {
        Ok(report) => Some(report.into_inner().status?.stored_format),
        Err(status) => (status.code() == Code::Unimplemented).then_some(0),
    }
}
