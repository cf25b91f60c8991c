//! The HTTP server of `dynamodb_listen`. It applies the limits and the browser checks of the gateway, and passes each request to the
//! [`Endpoint`] that the program has supplied.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::handler::Handler;
use axum::http::header::CONNECTION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hansa_consistency::request::Level;
use tokio::time::timeout;

use super::body::IncomingBody;
use super::guard;
use super::outgoing::charge_response;
use super::probes::Accepted;
use crate::access::Credentials;
use crate::driver::{Charge, Holder};
use crate::limits::{ENDPOINT_BODY_BYTES_MAX, ENDPOINT_BODY_WITHIN, ENDPOINT_UNSCREENED_BYTES_MAX};
use crate::service::request::arrival::{BodyError, Encoding};
use crate::service::request::endpoint::{LocalNode, Tables};
use crate::settings::HttpSettings;

/// The server of another protocol over HTTP.
pub trait Endpoint: Tables {
    /// Answers a request, or reports in the protocol's own form why it was rejected.
    fn respond<'a>(
        &'a self,
        head: &'a Parts,
        body: EndpointBody<'a>,
    ) -> BoxFuture<'a, Response<Vec<u8>>>;
}

/// The body of a request to an endpoint. It stays charged until the endpoint has responded.
pub enum EndpointBody<'a> {
    /// The server has already read or rejected the body.
    Read(Result<Bytes, Rejection>),
    /// The future reads the body.
    Unread(BoxFuture<'a, Result<Bytes, Rejection>>),
}

impl EndpointBody<'_> {
    /// Whether the body may be large, so that the request's headers must be checked before it is read.
    pub fn is_unread(&self) -> bool {
        matches!(self, EndpointBody::Unread(_))
    }

    /// Returns the complete body.
    pub async fn read(self) -> Result<Bytes, Rejection> {
        match self {
            EndpointBody::Read(read) => read,
            EndpointBody::Unread(read) => read.await,
        }
    }
}

/// Creates an endpoint. It is called on the node's runtime, so the tasks that it spawns end with the node.
pub type StartEndpoint = fn(LocalNode) -> Arc<dyn Endpoint>;

/// The reason why the body of a request was not read.
#[derive(Clone, Copy, Debug)]
pub enum Rejection {
    /// The request may come from another website. Holds the message.
    Forbidden(&'static str),
    /// The body exceeds this number of bytes.
    TooLarge(usize),
    /// The node's memory budget has no room for the body.
    Overloaded,
    /// The body is malformed, or did not arrive in time.
    Incomplete,
}

/// The encoding of an endpoint's requests. The endpoint itself charges their parsed form.
#[derive(Clone, Copy)]
struct Opaque;

impl Encoding for Opaque {
    type Error = axum::Error;

    const COPIES: usize = 1;

    fn list_allowance(self, _: usize) -> usize {
        0
    }

    fn list_bytes(self, _: &[u8]) -> Result<usize, BodyError<axum::Error>> {
        Ok(0)
    }
}

struct Server {
    endpoint: Arc<dyn Endpoint>,
    node: LocalNode,
    allowed: HttpSettings,
}

/// Serves all paths. A router would only add work to each request.
#[derive(Clone)]
pub(crate) struct EndpointHandler(Arc<Server>);

impl Handler<(), ()> for EndpointHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, (): ()) -> Self::Future {
        Box::pin(self.0.serve(request))
    }
}

pub(crate) fn handler(
    start: StartEndpoint,
    node: LocalNode,
    allowed: &HttpSettings,
) -> EndpointHandler {
    let endpoint = start(node.clone());
    node.register(Arc::<dyn Endpoint>::clone(&endpoint));
    EndpointHandler(Arc::new(Server {
        endpoint,
        node,
        allowed: allowed.clone(),
    }))
}

impl Server {
    async fn serve(self: Arc<Server>, request: Request) -> Response {
        let (mut head, body) = request.into_parts();
        if matches!(head.method, Method::GET | Method::HEAD) {
            let health = match self.node.0.levels() {
                // The level `session` is missing if the node cannot write.
                Ok(levels) if !levels.contains(&Level::Session) => (
                    StatusCode::SERVICE_UNAVAILABLE,
                    "this node cannot write; run `hansa check`\n",
                )
                    .into_response(),
                Ok(_) => "healthy: this port serves the DynamoDB API\n".into_response(),
                Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
            };
            return match head.method == Method::HEAD {
                true => health.map(|_| Body::empty()),
                false => health,
            };
        }
        if let Some(ConnectInfo::<Accepted>(accepted)) = head.extensions.remove() {
            head.extensions.insert(ConnectInfo(accepted.shown));
        }
        let shown = Credentials::of(&head.extensions, &head.headers);
        let (mut incoming, mut charge) = (IncomingBody::new(&head, body), None);
        let is_large = incoming
            .length
            .is_none_or(|it| it > ENDPOINT_UNSCREENED_BYTES_MAX);
        let body = match guard::origin_refusal(&self.allowed, &head.uri, &head.headers) {
            Some((_, why)) => EndpointBody::Read(Err(Rejection::Forbidden(why))),
            None if is_large => {
                EndpointBody::Unread(Box::pin(self.read(&mut incoming, &shown, &mut charge)))
            }
            None => EndpointBody::Read(self.read(&mut incoming, &shown, &mut charge).await),
        };
        let mut response = self.endpoint.respond(&head, body).await;
        if charge.is_none() {
            incoming.discard().await;
            // The body may not have been drained completely.
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let response = response.map(Body::from);
        charge_response(
            response,
            &self.node.0,
            &shown,
            Holder::alone(shown.connection),
            None,
        )
    }

    /// Reads the body at the expense of the connection, because the caller's signature covers the body. Sets `charge` if that succeeds.
    async fn read(
        &self,
        incoming: &mut IncomingBody,
        shown: &Credentials,
        charge: &mut Option<Charge>,
    ) -> Result<Bytes, Rejection> {
        let (service, holder) = (&self.node.0, Holder::alone(shown.connection));
        let admit = incoming.admit(service, shown, holder, Opaque, ENDPOINT_BODY_BYTES_MAX);
        let received = timeout(ENDPOINT_BODY_WITHIN, admit).await;
        match received {
            Ok(Ok((bytes, admitted))) => {
                *charge = Some(admitted);
                Ok(bytes)
            }
            Ok(Err(BodyError::TooLarge(most))) => Err(Rejection::TooLarge(most)),
            Ok(Err(BodyError::Unavailable(_))) => Err(Rejection::Overloaded),
            Ok(Err(BodyError::Unreadable(_) | BodyError::TooManyItems(_))) => {
                Err(Rejection::Incomplete)
            }
            Err(_) => {
                incoming.abandon();
                Err(Rejection::Incomplete)
            }
        }
    }
}
