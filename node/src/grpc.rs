//! The gRPC transport: tonic services that pass each call to the node's `Service`.
//!
//! A node serves gRPC on two ports. `client_routes` builds the services for clients and operators, and
//! `peer_routes` builds the service for other nodes, which `peers/inbound.rs` implements. Behavior that must be the
//! same over HTTP belongs in `service/`, not here.
//!
//! Every call of `hansa.v1` on the client port is authorized. `Kv` calls are checked in `service/request/serve.rs`,
//! because their permissions depend on the keys in the request. `Cluster.Join` and `Sites.Describe` do their own checks. All other calls pass
//! the middleware in `grpc/gate.rs`, which rejects any call that it does not know.
//!
//! # Reading order
//!
//! 1. `grpc/kv.rs`: `hansa.v1.Kv`, the calls for data.
//! 2. `grpc/pipe.rs`: `Kv.Pipe`, one stream that carries many concurrent requests. `grpc/progress.rs` reports slow uploads.
//!    `grpc/intake.rs` admits and decodes its requests.
//! 3. `grpc/gate.rs`: the middleware that admits a call. `grpc/reader.rs` and `grpc/schema.rs` inspect a request before it is decoded.
//! 4. `grpc/admin.rs`: `hansa.v1.Admin`, for status, backups and other operations.
//! 5. `grpc/cluster.rs`: `hansa.v1.Cluster`, for topology changes and joining.
//! 6. `grpc/security.rs`: `hansa.v1.Security`, for access rules, auditing, keys and erasure.
//! 7. `grpc/sites.rs`: `hansa.v1.Sites`, for edge sites.
//! 8. `grpc/health.rs`: the standard health service.

pub mod admin;
mod cluster;
mod gate;
pub(crate) mod health;
mod intake;
mod kv;
mod pipe;
mod progress;
mod reader;
mod schema;
mod security;
mod sites;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::middleware::{from_fn_with_state, map_response_with_state};
use axum::response::Response;
use hansa_proto::v1::admin_server::AdminServer;
use hansa_proto::v1::cluster_server::ClusterServer;
use hansa_proto::v1::kv_server::KvServer;
use hansa_proto::v1::peer_server::PeerServer;
use hansa_proto::v1::security_server::SecurityServer;
use hansa_proto::v1::sites_server::SitesServer;
use tonic::Status;
use tonic::service::Routes;
use tonic_health::pb::health_server::{Health, HealthServer};

use crate::access::{Principal, credentials_of};
use crate::failure::{Failure, unreadable};
use crate::greeting::Greeting;
use crate::limits::{MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, SMALL_BODY_BYTES_MAX};
use crate::peers::inbound::PeerService;
use crate::service::Service;

impl Service {
    /// Converts an outcome to the response of a unary call.
    fn answer<T>(&self, outcome: Result<T, Failure>) -> Result<tonic::Response<T>, Status> {
        outcome
            .map(tonic::Response::new)
            .map_err(|failure| self.refusal(failure))
    }

    /// Identifies the caller of a call that the middleware has authorized.
    fn principal<T>(&self, request: &tonic::Request<T>) -> Principal {
        self.identify_now(&credentials_of(request))
    }
}

/// Builds all services of the client port.
///
/// # Errors
/// If the descriptors for server reflection are corrupted, which cannot happen in a build of this crate.
pub(crate) fn client_routes<H: Health>(
    service: &Arc<Service>,
    health: HealthServer<H>,
    reflection: bool,
) -> Result<Routes, tonic_reflection::server::Error> {
    let kv = KvServer::new(kv::KvService::new(Arc::clone(service)))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let admin = AdminServer::new(admin::NodeAdmin::new(Arc::clone(service)));
    let security = SecurityServer::new(security::NodeSecurity {
        service: Arc::clone(service),
    });
    let ours = Routes::new(kv)
        .add_service(admin)
        .add_service(security)
        .add_service(SitesServer::new(sites::NodeSites {
            service: Arc::clone(service),
        }))
        .add_service(ClusterServer::new(cluster::NodeCluster {
            service: Arc::clone(service),
        }))
        .into_axum_router();
    let gate = gate::Gate {
        service: Arc::clone(service),
        schema: schema::Schema::get()
            .map_err(tonic_reflection::server::Error::InvalidFileDescriptorSet)?,
    };
    let ours = ours.route_layer(from_fn_with_state(gate, gate::gate));
    // The standard services need no credentials and are not charged to the memory budget, so their requests must be small.
    let mut routes =
        Routes::from(ours.layer(map_response_with_state(Arc::clone(service), explained)))
            .add_service(health.max_decoding_message_size(SMALL_BODY_BYTES_MAX));
    if reflection {
        // Serve both versions, because some gRPC tools know only v1alpha.
        let described = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(hansa_proto::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        routes = routes
            .add_service(
                described()
                    .build_v1()?
                    .max_decoding_message_size(SMALL_BODY_BYTES_MAX),
            )
            .add_service(
                described()
                    .build_v1alpha()?
                    .max_decoding_message_size(SMALL_BODY_BYTES_MAX),
            );
    }
    Ok(routes)
}

/// Adds the standard error details to the response for a request that the transport rejected without reading it.
async fn explained(State(service): State<Arc<Service>>, response: Response) -> Response {
    let status = Status::from_header_map(response.headers());
    match status.as_ref().and_then(unreadable) {
        Some(failure) => service.refusal(failure).into_http(),
        None => response,
    }
}

/// Builds the service of the peer port. `greeting` provides this node's handshake.
pub(crate) fn peer_routes(service: &Arc<Service>, greeting: Arc<Greeting>) -> Routes {
    service.set_greeting(&greeting);
    let peer = PeerServer::new(PeerService::new(Arc::clone(service), greeting))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    Routes::new(peer)
}

/// The timeout of a unary call from its `grpc-timeout` header, if it has one.
fn transport_deadline(metadata: &tonic::metadata::MetadataMap) -> Option<Duration> {
    timeout_in(metadata.as_ref())
}

fn timeout_in(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
pub(crate) mod tests;
