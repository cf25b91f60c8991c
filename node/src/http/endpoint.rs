//! The HTTP server of `dynamodb_listen`. It applies the limits and the browser checks of the gateway, and passes each request to the
//! [`Endpoint`] that the program has supplied.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request};
use axum::http::header::CONNECTION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use hansa_consistency::request::Level;
use tokio::time::timeout;

use super::outgoing::charge_response;
use super::probes::Accepted;
use super::{body, guard};
use crate::access::Credentials;
use crate::driver::Charge;
use crate::limits::{
    ENDPOINT_BODY_BYTES_MAX, ENDPOINT_BODY_WITHIN, ENDPOINT_UNSCREENED_BYTES_MAX,
    REQUEST_BASE_BYTES,
};
use crate::service::request::endpoint::{LocalNode, Tables};
use crate::settings::HttpSettings;

/// The server of another protocol over HTTP.
pub trait Endpoint: Tables {
    /// Returns the response to a request whose headers suffice to reject it.
    fn screen<'a>(&'a self, head: &'a Parts) -> BoxFuture<'a, Option<Response<Vec<u8>>>>;

    /// Answers a request, or reports in the protocol's own form why it was rejected.
    fn respond(
        self: Arc<Self>,
        head: Parts,
        body: Result<Vec<u8>, Rejection>,
    ) -> BoxFuture<'static, Response<Vec<u8>>>;
}

/// Creates an endpoint. It is called on the node's runtime, so the tasks that it spawns end with the node.
pub type StartEndpoint = fn(LocalNode) -> Arc<dyn Endpoint>;

/// The reason why the body of a request was not read.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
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

struct Server {
    endpoint: Arc<dyn Endpoint>,
    node: LocalNode,
    allowed: HttpSettings,
}

pub(crate) fn routes(start: StartEndpoint, node: LocalNode, allowed: &HttpSettings) -> Router {
    let endpoint = start(node.clone());
    node.register(Arc::<dyn Endpoint>::clone(&endpoint));
    let server = Arc::new(Server {
        endpoint,
        node,
        allowed: allowed.clone(),
    });
    Router::new().fallback(move |request: Request| Arc::clone(&server).serve(request))
}

impl Server {
    async fn serve(self: Arc<Server>, request: Request) -> Response {
        let (mut head, body) = request.into_parts();
        if matches!(head.method, Method::GET | Method::HEAD) {
            return match self.node.0.levels() {
                // The level `session` is missing if the node cannot write.
                Ok(levels) if !levels.contains(&Level::Session) => (
                    StatusCode::SERVICE_UNAVAILABLE,
                    "this node cannot write; run `hansa check`\n",
                )
                    .into_response(),
                Ok(_) => "healthy: this port serves the DynamoDB API\n".into_response(),
                Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
            };
        }
        if let Some(ConnectInfo::<Accepted>(accepted)) = head.extensions.remove() {
            head.extensions.insert(ConnectInfo(accepted.shown));
        }
        let declared = body.size_hint().upper();
        if declared.is_none_or(|it| it > ENDPOINT_UNSCREENED_BYTES_MAX)
            && guard::origin_refusal(&self.allowed, &head.uri, &head.headers).is_none()
            && let Some(mut response) = self.endpoint.screen(&head).await
        {
            body::discard(Request::from_parts(head.clone(), body)).await;
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
            return response.map(Body::from);
        }
        let (edge, shown) = (
            &self.node.0,
            Credentials::of(&head.extensions, &head.headers),
        );
        let read = timeout(ENDPOINT_BODY_WITHIN, self.read(&head, body, &shown)).await;
        // The body stays charged until the endpoint has responded.
        let (body, _charge) = match read.unwrap_or(Err(Rejection::Incomplete)) {
            Ok((body, charge)) => (Ok(body), Some(charge)),
            Err(rejection) => (Err(rejection), None),
        };
        let is_rejected = body.is_err();
        let mut response = Arc::clone(&self.endpoint).respond(head, body).await;
        // After a 503, the client's retry must open a new connection, which a load balancer can give to another node.
        if is_rejected || response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        charge_response(
            response.map(Body::from),
            edge,
            &shown,
            shown.connection,
            None,
        )
    }

    /// Reads the body at the expense of the connection, because the caller's signature covers the body.
    async fn read(
        &self,
        head: &Parts,
        body: Body,
        shown: &Credentials,
    ) -> Result<(Vec<u8>, Charge), Rejection> {
        if let Some((_, why)) = guard::origin_refusal(&self.allowed, &head.uri, &head.headers) {
            body::discard(Request::from_parts(head.clone(), body)).await;
            return Err(Rejection::Forbidden(why));
        }
        let cost = |bytes: usize| REQUEST_BASE_BYTES + bytes;
        body::read(
            &self.node.0,
            head,
            body,
            shown,
            shown.connection,
            ENDPOINT_BODY_BYTES_MAX,
            cost,
        )
        .await
    }
}
