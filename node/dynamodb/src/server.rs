//! The protocol "AWS JSON 1.0" over HTTP, and Hansa's optional headers.

mod encoding;
mod signature;
mod signing_keys;

use std::sync::Arc;
use std::time::Instant;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_node::endpoint::{Endpoint, EndpointBody, LocalNode, Rejection, level_name};
use hansa_proto::v1::{Level, RequestOptions};
use http::header::{CONNECTION, CONTENT_TYPE, DATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};

use self::signature::{Signature, date_header};
use crate::audit::is_write;
use crate::call::{Call, Service, http_response};
use crate::catalog::Catalog;
use crate::error::{ACCESS_DENIED, Error, Result, SERIALIZATION, ensure, invalid};
use crate::lock::lock;
use crate::maintenance::{Maintenance, followers};
use crate::native::at;
use crate::operations::{self, Handler};
use crate::protection::{ClusterProtection, record_encrypting_nodes};
use crate::retries::{Attempt, Rejections, WriteId};

const LEVEL: &str = "x-hansa-level";
const SESSION: &str = "x-hansa-session";
const STALENESS: &str = "x-hansa-max-staleness-ms";
const LEVEL_NAME: HeaderName = HeaderName::from_static(LEVEL);
const SESSION_NAME: HeaderName = HeaderName::from_static(SESSION);
const CRC32: HeaderName = HeaderName::from_static("x-amz-crc32");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// The number of headers of a successful response.
const RESPONSE_HEADERS: usize = 6;

/// Creates a node's endpoint, and starts its background tasks on the current runtime.
pub fn start(node: LocalNode) -> Arc<dyn Endpoint> {
    start_service(node, false)
}

/// Like [`start`], but the endpoint pretends that the cluster is encrypted and backed up, so that it accepts the tables of production.
pub fn start_for_development(node: LocalNode) -> Arc<dyn Endpoint> {
    start_service(node, true)
}

fn start_service(node: LocalNode, is_pretended: bool) -> Arc<dyn Endpoint> {
    let (catalog, writers) = (Catalog::new(node.clone()), Arc::default());
    tokio::spawn(Arc::clone(&catalog).keep_lease());
    tokio::spawn(Maintenance::run(
        node.clone(),
        Arc::clone(&catalog),
        Arc::clone(&writers),
    ));
    tokio::spawn(followers::run(node.clone(), Arc::clone(&catalog)));
    tokio::spawn(record_encrypting_nodes(node.clone()));
    Arc::new(Service {
        protection: ClusterProtection::new(node.clone(), is_pretended),
        node,
        catalog,
        writers,
        started: Instant::now(),
        rejections: Rejections::default(),
    })
}

/// The value of a header. A value that is not text is returned as empty, so that it is rejected instead of ignored.
fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    let value = head
        .headers
        .get(name)
        .map(|it| it.to_str().unwrap_or_default());
    // HTTP/2 has no `Host` header.
    value.or_else(|| Some(head.uri.authority().filter(|_| name == "host")?.as_str()))
}

/// The header that names the operation.
fn target(head: &Parts) -> &str {
    header(head, "x-amz-target")
        .filter(|_| head.method == Method::POST)
        .unwrap_or_default()
}

fn add_token(headers: &mut HeaderMap, token: &[u8]) {
    if let Ok(value) = HeaderValue::try_from(BASE64_STANDARD.encode(token)) {
        headers.insert(SESSION_NAME, value);
    }
}

/// A number as 32 hexadecimal digits.
fn request_id(number: u128) -> Option<HeaderValue> {
    let digit = |at: usize| b"0123456789ABCDEF"[(number >> (124 - 4 * at)) as usize % 16];
    HeaderValue::from_bytes(&std::array::from_fn::<u8, 32, _>(digit)).ok()
}

fn error_of(rejection: Rejection) -> Error {
    match rejection {
        Rejection::Forbidden(why) => Error::new(ACCESS_DENIED, why),
        Rejection::TooLarge(limit) => Error::new(
            "RequestEntityTooLarge",
            format!("Request size exceeded {limit} bytes; send fewer items"),
        ),
        Rejection::Overloaded => {
            Error::throttled("Too many large requests are in progress on this node; retry later")
        }
        Rejection::Incomplete => Error::new(
            SERIALIZATION,
            "The request body is incomplete, and was not processed; send it again",
        ),
    }
}

/// A request whose signature has not been verified yet.
struct Received<'a> {
    handler: Handler,
    signature: Signature<'a>,
    body: Bytes,
}

impl Endpoint for Service {
    fn respond<'a>(
        &'a self,
        head: &'a Parts,
        body: EndpointBody<'a>,
    ) -> BoxFuture<'a, Response<Vec<u8>>> {
        async move {
            let received = self.receive(head, body).await;
            let (attempt, mut headers) = (
                self.attempt(head),
                HeaderMap::with_capacity(RESPONSE_HEADERS),
            );
            let served = match received {
                Ok(request) => self.serve(head, &request, attempt, &mut headers).await,
                Err(error) => Err(error),
            };
            self.finish(attempt, served, headers)
        }
        .boxed()
    }
}

impl Service {
    /// Returns `None` unless the request is a write.
    fn attempt(&self, head: &Parts) -> Option<Attempt> {
        is_write(target(head)).then(|| {
            self.rejections
                .begin(Attempt::of(|name| header(head, name)))
        })
    }

    fn finish(
        &self,
        attempt: Option<Attempt>,
        mut served: Result<Vec<u8>>,
        mut headers: HeaderMap,
    ) -> Response<Vec<u8>> {
        // The retry must open a new connection, which a load balancer can give to another node. This precedes `Rejections::end`, which can
        // turn the 503 into a 500.
        if served.as_ref().is_err_and(|it| it.status() == 503) {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(attempt) = attempt {
            served = self.rejections.end(attempt, served);
        }
        let mut response = http_response(served);
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("application/x-amz-json-1.0"),
        );
        // The SDKs correct their clocks by this header, so it must not come from this machine's clock.
        let now = self.node.dates().earlier_ms() / 1000;
        headers.extend(date_header(now as i64).map(|it| (DATE, it)));
        headers.insert(CRC32, crc32fast::hash(response.body()).into());
        headers.extend(request_id(rand::random()).map(|it| (REQUEST_ID, it)));
        *response.headers_mut() = headers;
        response
    }

    /// The earlier and the later of the cluster's two times, as Unix time in seconds.
    fn now(&self) -> [i64; 2] {
        let dates = self.node.dates();
        [dates.earlier_ms(), dates.later_ms()].map(|ms| (ms / 1000) as i64)
    }

    /// Parses the headers and reads the body. A large body is read only if the headers pass all checks that do not need it.
    async fn receive<'a>(&self, head: &'a Parts, body: EndpointBody<'a>) -> Result<Received<'a>> {
        if let EndpointBody::Read(Err(rejection)) = body {
            return Err(error_of(rejection));
        }
        let handler = operations::handler(target(head))?;
        let signature = Signature::parse(head)?;
        if body.is_unread() {
            let verify = |_: &str| signature.check_headers(head, self.now());
            self.node
                .check_key(&head.extensions, signature.key_id, verify)
                .await?;
        }
        let body = body.read().await.map_err(error_of)?;
        Ok(Received {
            handler,
            signature,
            body,
        })
    }

    /// `attempt` is given for a write.
    async fn serve(
        &self,
        head: &Parts,
        request: &Received<'_>,
        attempt: Option<Attempt>,
        headers: &mut HeaderMap,
    ) -> Result<Vec<u8>> {
        let (target, handler) = (target(head), request.handler);
        let (signature, body) = (&request.signature, &request.body[..]);
        let verify = |secret: &str| signature.verify(head, body, secret, self.now());
        let client = self
            .node
            .identify(&head.extensions, signature.key_id, verify)
            .await?;
        let mut call = Call::begin(self, client, target, signature.region)?;
        // The signature covers the bytes that were sent, and the operation's size limit applies after decompression.
        let decoded = encoding::decode(&head.headers, body, handler, &call).await;
        let decoded = decoded.inspect_err(|it| call.trail.end(it.reason.name()))?;
        let json: &[u8] = &decoded;
        call.attempt = attempt.unwrap_or(Attempt::ONLY);
        call.id = attempt.and_then(|it| WriteId::new(it, call.client.name(), target, json));
        call.host = header(head, "host").unwrap_or_default();
        call.reads = self
            .read_options(head, headers)
            .inspect_err(|it| call.trail.end(it.reason.name()))?;
        let served = handler.run_charged(&call, json).await;
        self.add_session(&call, headers);
        served
    }

    fn read_options(&self, head: &Parts, response: &mut HeaderMap) -> Result<RequestOptions> {
        let name = header(head, LEVEL).unwrap_or("eventual");
        let level = [Level::Eventual, Level::Session, Level::Bounded]
            .into_iter()
            .find(|it| level_name(*it) == name);
        let level = level.ok_or_else(|| invalid(format!("The header {LEVEL} must be eventual, session or bounded; for strong, set ConsistentRead")))?;
        let staleness = header(head, STALENESS).map(|it| it.parse().unwrap_or(0));
        ensure!(
            staleness != Some(0) && staleness.is_some() == (level == Level::Bounded),
            invalid(format!(
                "The header {STALENESS} must be a positive number at level bounded, and must be absent at other levels"
            ))
        );
        let mut options = RequestOptions {
            max_staleness_ms: staleness.unwrap_or(0),
            ..at(level)
        };
        if let Some(token) = head.headers.get(SESSION) {
            let token = BASE64_STANDARD.decode(token).map_err(|_| {
                invalid(format!(
                    "The header {SESSION} is not Base64; copy it from a response"
                ))
            })?;
            let joined = self.node.join_sessions(&[token.into()]);
            if let Err(failure) = &joined
                && !failure.session_token.is_empty()
            {
                add_token(response, &failure.session_token);
            }
            options.session_token = joined?;
        }
        Ok(options)
    }

    /// Reports the weakest level that was served, and the session token after the request.
    fn add_session(&self, call: &Call<'_>, headers: &mut HeaderMap) {
        let served = std::mem::take(&mut *lock(&call.served));
        let levels = served.iter().map(|it| it.0);
        let Some(level) = levels.min_by_key(|it| (*it == Level::Strong, *it == Level::Regional))
        else {
            return;
        };
        headers.insert(LEVEL_NAME, HeaderValue::from_static(level_name(level)));
        // Writes and consistent reads run without the request's token, because a quorum decides them.
        let given = &call.reads.session_token;
        let adds_given = matches!(level, Level::Strong | Level::Regional) && !given.is_empty();
        if !adds_given && let [(_, only)] = &served[..] {
            return add_token(headers, only);
        }
        let tokens = served.into_iter().map(|it| it.1);
        let tokens: Vec<Bytes> = tokens.chain(adds_given.then(|| given.clone())).collect();
        match self.node.join_sessions(&tokens) {
            Ok(token) => add_token(headers, &token),
            Err(failure) => tracing::warn!(
                error = failure.message,
                "cannot combine the session tokens of a DynamoDB request"
            ),
        }
    }
}
