//! Sends signed requests to DynamoDB and DynamoDB Streams, and repeats them after temporary errors.

use std::cell::Cell;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use hyper::{Request, StatusCode};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpRequest};
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tokio::time::sleep;
use uuid::Uuid;

use super::address::Address;
use crate::backoff::Backoff;
use crate::health::{Dependency, Health};

pub(super) const NOT_FOUND: &str = "ResourceNotFoundException";

/// The errors with which a healthy server limits its load.
const THROTTLED: [&str; 6] = [
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "ReplicatedWriteConflictException",
    "RequestLimitExceeded",
    "ThrottlingException",
    "TransactionConflictException",
];

const STREAM_OPERATIONS: [&str; 3] = ["DescribeStream", "GetRecords", "GetShardIterator"];

/// The attempts at an endpoint that has never responded, whose URL is probably wrong. Later requests are repeated indefinitely.
const FIRST_ATTEMPTS: u32 = 4;

/// The attempts that share an invocation ID. Hansa applies them at most once, but recognizes them only for ten minutes.
const ATTEMPTS_PER_ID: u32 = 10;

/// The delays between attempts. They are shorter than those of sinks, because an application may be waiting for `--finish`.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(3));

/// The part of a response that an error shows if the response is not an error of DynamoDB.
const QUOTED_CHARS_MAX: usize = 200;

/// An error response.
#[derive(Debug)]
struct Rejection {
    status: StatusCode,
    kind: String,
    message: String,
}

impl Rejection {
    fn parse(status: StatusCode, body: &[u8]) -> Rejection {
        let json: Json = serde_json::from_slice(body).unwrap_or_default();
        let kind = json["__type"].as_str().and_then(|it| it.rsplit('#').next());
        let message = match json["message"].as_str().or(json["Message"].as_str()) {
            Some(message) => message.to_owned(),
            None => String::from_utf8_lossy(body)
                .chars()
                .take(QUOTED_CHARS_MAX)
                .collect(),
        };
        Rejection {
            status,
            kind: kind.map_or_else(|| format!("HTTP status {status}"), str::to_owned),
            message,
        }
    }

    fn is_throttled(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS || THROTTLED.contains(&self.kind.as_str())
    }

    fn is_temporary(&self) -> bool {
        self.is_throttled()
            || self.status.is_server_error()
            || self.status == StatusCode::REQUEST_TIMEOUT
    }
}

impl Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.kind, self.message)
    }
}

impl std::error::Error for Rejection {}

/// Whether the server rejected a request with this kind of error.
pub(super) fn is_kind(error: &anyhow::Error, kind: &str) -> bool {
    error
        .downcast_ref::<Rejection>()
        .is_some_and(|it| it.kind == kind)
}

pub(super) struct Api {
    pub(super) address: Address,
    pub(super) health: Arc<Health>,
    region: String,
    credentials: AwsCredentialProvider,
    http: HttpClient,
    side: Dependency,
    has_responded: Cell<bool>,
    outages: Cell<u64>,
}

impl Api {
    pub(super) fn new(
        address: Address,
        region: String,
        credentials: AwsCredentialProvider,
        http: HttpClient,
        health: &Arc<Health>,
        side: Dependency,
    ) -> Api {
        Api {
            address,
            health: Arc::clone(health),
            region,
            credentials,
            http,
            side,
            has_responded: Cell::new(false),
            outages: Cell::new(0),
        }
    }

    /// The number of attempts that found the server unavailable, as opposed to throttling.
    pub(super) fn outages(&self) -> u64 {
        self.outages.get()
    }

    /// Sends a request, which must be safe to repeat.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        operation: &str,
        request: &Json,
    ) -> anyhow::Result<T> {
        let (service, url) = if STREAM_OPERATIONS.contains(&operation) {
            ("DynamoDBStreams", &self.address.streams_url)
        } else {
            ("DynamoDB", &self.address.url)
        };
        let what = || format!("{operation} of {url}/{} failed", self.address.table);
        let body = Bytes::from(serde_json::to_vec(request)?);
        let (mut id, mut failures, mut backoff) = (Uuid::new_v4(), 0_u32, BACKOFF);
        loop {
            let attempt = failures % ATTEMPTS_PER_ID + 1;
            let request: HttpRequest = Request::post(format!("{url}/"))
                .header("content-type", "application/x-amz-json-1.0")
                .header("x-amz-target", format!("{service}_20120810.{operation}"))
                .header("amz-sdk-invocation-id", id.to_string())
                .header(
                    "amz-sdk-request",
                    format!("attempt={attempt}; max={ATTEMPTS_PER_ID}"),
                )
                .body(body.clone().into())?;
            let error = match self.send(request).await {
                Ok(response) => {
                    self.has_responded.set(true);
                    self.health.reached(self.side);
                    return serde_json::from_slice(&response)
                        .context("the response is not that of the DynamoDB API: check the URL")
                        .with_context(what);
                }
                Err(error) => error.context(what()),
            };
            failures += 1;
            let rejection = error.downcast_ref::<Rejection>();
            if rejection.is_some_and(|it| !it.is_temporary()) {
                return Err(error);
            }
            if !rejection.is_some_and(Rejection::is_throttled) {
                self.outages.set(self.outages.get() + 1);
                if !self.has_responded.get() && failures >= FIRST_ATTEMPTS {
                    if format!("{error:#}").contains("UnknownIssuer") {
                        return Err(error.context(format!(
                            "the certificate of {url} is not trusted: set {}AWS_CA_BUNDLE to its CA's file, or end the URL with \
                             ?env=NAME to use NAME_AWS_CA_BUNDLE",
                            self.address.prefix
                        )));
                    }
                    return Err(error);
                }
            }
            self.health
                .waiting(self.side, &format!("retrying after an error: {error:#}"));
            if attempt == ATTEMPTS_PER_ID {
                id = Uuid::new_v4();
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn send(&self, mut request: HttpRequest) -> anyhow::Result<Bytes> {
        let credential = self
            .credentials
            .get_credential()
            .await
            .context("cannot get the keys of the machine's role: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        AwsAuthorizer::new(&credential, "dynamodb", &self.region)
            .try_authorize(&mut request, None)?;
        let response = self.http.execute(request).await?;
        let status = response.status();
        let body = response.into_body().bytes().await?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(Rejection::parse(status, &body).into())
        }
    }
}
