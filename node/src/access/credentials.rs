//! The credentials that a caller presents: a certificate with the connection, and a token with the request.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use axum::http::header::AUTHORIZATION;
use axum::http::{Extensions, HeaderMap};
use hansa_certs::tls::names_in;
use hansa_certs::{Kind, dns_name};
use hansa_consistency::key::NodeId;

use crate::cipher::{fingerprint, sha256};
use crate::driver::{Caller, ReadAhead, Transfers};
use crate::settings::Names;

/// The authenticated identity of the other end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Who {
    /// The caller presented no certificate, and this node does not require one.
    Anybody,
    /// The caller presented no certificate that identifies a user or node of this cluster.
    Nobody,
    /// A user of the cluster. Holds the user's name as the certificate encodes it, which is a DNS label (`hansa_certs::names::label`).
    User(Arc<str>),
    /// A node of the cluster.
    Node(NodeId),
}

/// The credentials that a caller has presented. They are checked against the rules for each request.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) who: Who,
    /// Identifies the connection, so that a busy client can be told apart from the others.
    pub(crate) connection: Caller,
    /// The connection's unfinished transfers, which reveal a stalled client.
    pub(crate) transfers: Arc<Transfers>,
    /// The bytes that the connection has read ahead of its Pipes.
    pub(crate) read_ahead: Arc<ReadAhead>,
    /// The SHA-256 of the certificate's public key.
    pub(super) fingerprint: Option<Arc<str>>,
    /// The names in the certificate.
    certified: Option<Arc<[String]>>,
    /// Whether the connection is plaintext from another machine, so that others may have read it.
    pub(super) is_remote_plaintext: bool,
    /// The SHA-256 of the token, or the ID of the access key whose signature was verified. The two differ in length.
    pub(super) token: Option<Arc<str>>,
}

/// The credentials of a gRPC call.
pub(crate) fn credentials_of<T>(request: &tonic::Request<T>) -> Credentials {
    Credentials::of(request.extensions(), request.metadata().as_ref())
}

impl Credentials {
    /// The credentials of a TLS connection.
    pub(crate) fn secured(who: Who, certificate: Option<&[u8]>) -> Credentials {
        Credentials {
            who,
            connection: Caller::fresh(),
            transfers: Arc::default(),
            read_ahead: Arc::default(),
            fingerprint: certificate.and_then(fingerprint).map(Arc::from),
            certified: certificate.map(|it| names_in(&it.into()).into()),
            is_remote_plaintext: false,
            token: None,
        }
    }

    /// Whether the certificate belongs to a node with this name. The node need not be in the topology.
    pub(crate) fn proves_node(&self, name: &str, cluster: &str) -> bool {
        let wanted = dns_name(Kind::Node, name, cluster);
        self.certified
            .as_ref()
            .is_some_and(|it| it.contains(&wanted))
    }

    /// Whether the connection belongs to a removed node whose `NodeId` has since been reused for a node with another name. This can happen
    /// because a connection can outlive the removal of its node.
    pub(super) fn is_of_former_holder(&self, names: &Names) -> bool {
        matches!(self.who, Who::Node(node) if !self.proves_node(names.node_name(node), names.cluster_id()))
    }

    /// Returns these credentials, but without the node identity if that node was removed and another node has reused its `NodeId`.
    pub(crate) fn current(mut self, names: &Names) -> Credentials {
        if self.is_of_former_holder(names) {
            self.who = Who::Nobody;
        }
        self
    }

    /// Adds an access key. The caller must have verified the request's signature.
    pub(crate) fn signed_with(self, key_id: &str) -> Credentials {
        Credentials {
            token: Some(key_id.into()),
            ..self
        }
    }

    /// The credentials of a plaintext connection.
    pub(crate) fn plain(who: Who, from: IpAddr) -> Credentials {
        Credentials {
            is_remote_plaintext: !from.to_canonical().is_loopback(),
            ..Credentials::secured(who, None)
        }
    }

    /// The credentials of a gRPC or HTTP request. A request that did not arrive through a node's listener comes from the program that
    /// embeds the node as a library.
    pub(crate) fn of(extensions: &Extensions, headers: &HeaderMap) -> Credentials {
        let over_http = || extensions.get().map(|ConnectInfo(it)| it);
        let own = || Credentials {
            connection: Caller::NODE,
            ..Credentials::secured(Who::Anybody, None)
        };
        let connection = extensions
            .get()
            .or_else(over_http)
            .cloned()
            .unwrap_or_else(own);
        let header = headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok());
        let bearer = header.and_then(|it| it.split_once(' '));
        let bearer = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        Credentials {
            token: bearer.map(|(_, token)| sha256(token.trim().as_bytes()).into()),
            ..connection
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residency::tests::names;

    #[test]
    fn certificate_of_a_removed_node_does_not_identify_the_node_that_reuses_its_id() {
        let who = |name: &str| {
            let shown = Credentials {
                certified: Some(vec![dns_name(Kind::Node, name, "c")].into()),
                ..Credentials::secured(Who::Node(NodeId(1)), None)
            };
            shown.current(&names()).who
        };
        assert_eq!(who("b"), Who::Node(NodeId(1)));
        assert_eq!(who("removed"), Who::Nobody);
    }
}
