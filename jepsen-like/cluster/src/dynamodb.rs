//! A minimal DynamoDB client, and a cluster that serves it. The client sends the headers with which an AWS SDK identifies its attempts,
//! but leaves the retries to its caller.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::cluster::{Extras, Spec};
use crate::target::hansa::HansaTarget;

mod signature;

pub(crate) use signature::AccessKey;

/// The default timeout. It exceeds the server's deadline of 10 seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(12);

/// The time in which a new server must listen and activate a table.
const CREATE_WITHIN: Duration = Duration::from_secs(30);

/// A server without access rules accepts any well-formed signature.
const DUMMY_SIGNATURE: &str = "X-Amz-Date: 20260101T000000Z\r\n\
    Authorization: AWS4-HMAC-SHA256 Credential=dummy/20260101/us-east-1/dynamodb/aws4_request, \
    SignedHeaders=host;x-amz-date, Signature=0\r\n";

/// Starts a cluster, and returns it with each node's DynamoDB address. `keyspaces` is additional topology file text.
///
/// # Errors
/// Fails like [`HansaTarget::start`].
pub async fn start(spec: Spec, keyspaces: &str) -> Result<(HansaTarget, Vec<SocketAddr>)> {
    let extras = Extras {
        has_dynamodb: true,
        ..Extras::with_keyspaces(own_keyspaces(&spec) + keyspaces)
    };
    let target = HansaTarget::start_with(spec, &extras).await?;
    let addresses = target.cluster().dynamodb_addresses();
    Ok((target, addresses))
}

/// Returns the topology file text of the keyspaces that the endpoint needs.
pub(crate) fn own_keyspaces(spec: &Spec) -> String {
    keyspace(spec, "dynamodb-catalog") + &keyspace(spec, "dynamodb")
}

/// Returns the topology file text of a keyspace that can hold tables.
#[must_use]
pub fn keyspace(spec: &Spec, name: &str) -> String {
    let mut text = format!(
        "\n[[keyspaces]]\nname = \"{name}\"\ntype = \"register\"\nreplicas = 1\nmixing = \"strong_only\"\n"
    );
    text.extend(spec.shards.map(|shards| format!("shards = {shards}\n")));
    text
}

/// One attempt of an SDK call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    invocation: u128,
    /// Counts from 1.
    number: u32,
}

impl Attempt {
    /// The attempts of one call, as in the standard retry mode of the AWS SDKs.
    const MAX: u32 = 3;

    /// Returns the first attempt of a new call.
    pub(crate) fn first() -> Attempt {
        Attempt {
            invocation: rand::random(),
            number: 1,
        }
    }

    /// Returns the next attempt of the same call, unless this attempt is the last.
    pub(crate) fn retry(self) -> Option<Attempt> {
        let number = self.number + 1;
        (number <= Attempt::MAX).then_some(Attempt { number, ..self })
    }

    fn headers(self) -> String {
        format!(
            "amz-sdk-invocation-id: {:032x}\r\namz-sdk-request: attempt={}; max={}\r\n",
            self.invocation,
            self.number,
            Attempt::MAX
        )
    }
}

/// The reason why a request did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The request was not sent.
    #[error("cannot connect: {0}")]
    NotSent(std::io::Error),
    /// The request timed out, or the connection broke.
    #[error("no valid response: {0:#}")]
    NoResponse(anyhow::Error),
    /// The server returned this status and body.
    #[error("status {0}: {1}")]
    Status(u16, String),
}

impl Failure {
    /// Returns whether the request may have been applied.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        match self {
            Failure::Status(400, _) => self.has_type("TransactionInProgress"),
            Failure::NotSent(_) | Failure::Status(409 | 503, _) => false,
            _ => true,
        }
    }

    /// Returns whether an AWS SDK would retry the request.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            Failure::Status(400, _) => self.is_unknown() || self.has_type("Throttling"),
            Failure::Status(status, _) => matches!(status, 409 | 500 | 503),
            _ => true,
        }
    }

    /// Returns whether a valid request can fail like this because of a fault, contention or its condition.
    #[must_use]
    pub fn is_expected(&self) -> bool {
        let types = [
            "ConditionalCheckFailed",
            "Throttling",
            "TransactionCanceled",
            "TransactionConflict",
            "TransactionInProgress",
        ];
        match self {
            Failure::Status(400, _) => types.iter().any(|it| self.has_type(it)),
            Failure::Status(status, _) => matches!(status, 409 | 500 | 503),
            _ => true,
        }
    }

    pub(crate) fn has_type(&self, name: &str) -> bool {
        matches!(self, Failure::Status(_, body) if body.contains(&format!("{name}Exception\"")))
    }
}

/// A persistent HTTP/1.1 connection, which is opened when a request needs it.
#[derive(Debug)]
pub struct Connection {
    address: SocketAddr,
    socket: Option<BufReader<TcpStream>>,
    pub(crate) timeout: Duration,
    key: Option<AccessKey>,
}

impl Connection {
    /// Returns a connection that is not open yet.
    #[must_use]
    pub fn new(address: SocketAddr) -> Connection {
        Connection {
            address,
            socket: None,
            timeout: TIMEOUT,
            key: None,
        }
    }

    /// Like [`Connection::new`], for a server with access rules.
    pub(crate) fn signed(address: SocketAddr, key: &AccessKey) -> Connection {
        Connection {
            key: Some(key.clone()),
            ..Connection::new(address)
        }
    }

    /// Sends a request, and parses the response.
    ///
    /// # Errors
    /// Fails like [`Connection::send`], or if the response is not JSON.
    pub async fn call(&mut self, operation: &str, request: &Value) -> Result<Value, Failure> {
        self.call_as(Attempt::first(), operation, request).await
    }

    /// Like [`Connection::call`], for any attempt of a call.
    pub(crate) async fn call_as(
        &mut self,
        attempt: Attempt,
        operation: &str,
        request: &Value,
    ) -> Result<Value, Failure> {
        let body = self
            .send_as(attempt, operation, &request.to_string())
            .await?;
        serde_json::from_str(&body).map_err(|_| Failure::Status(200, body))
    }

    /// Sends a request, and returns the body of the response.
    ///
    /// # Errors
    /// Fails unless a response with status 200 arrives in time.
    pub async fn send(&mut self, operation: &str, body: &str) -> Result<String, Failure> {
        self.send_as(Attempt::first(), operation, body).await
    }

    async fn send_as(
        &mut self,
        attempt: Attempt,
        operation: &str,
        body: &str,
    ) -> Result<String, Failure> {
        let service = match operation {
            "DescribeStream" | "GetShardIterator" | "GetRecords" => "DynamoDBStreams",
            _ => "DynamoDB",
        };
        let target = format!("{service}_20120810.{operation}");
        let signed = (self.key.as_ref()).map(|it| it.sign(self.address, &target, body.as_bytes()));
        let signature = signed.as_deref().unwrap_or(DUMMY_SIGNATURE);
        let headers = format!(
            "Content-Type: application/x-amz-json-1.0\r\nX-Amz-Target: {target}\r\n{signature}{}",
            attempt.headers()
        );
        self.post("/", &headers, body).await
    }

    /// Like [`Connection::send`], for any HTTP API. Each header ends with a line break.
    pub(crate) async fn post(
        &mut self,
        path: &str,
        headers: &str,
        body: &str,
    ) -> Result<String, Failure> {
        let (host, length) = (self.address, body.len());
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        );
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => {
                let socket = TcpStream::connect(host).await.map_err(Failure::NotSent)?;
                socket.set_nodelay(true).map_err(Failure::NotSent)?;
                BufReader::new(socket)
            }
        };
        match timeout(self.timeout, self.exchange(socket, &request)).await {
            Ok(Ok((200, body))) => Ok(body),
            Ok(Ok((status, body))) => Err(Failure::Status(status, body)),
            Ok(Err(error)) => Err(Failure::NoResponse(error)),
            Err(elapsed) => Err(Failure::NoResponse(elapsed.into())),
        }
    }

    /// Keeps the socket only after a complete response, so that a late response cannot answer the next request.
    async fn exchange(
        &mut self,
        mut socket: BufReader<TcpStream>,
        request: &str,
    ) -> Result<(u16, String)> {
        socket.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(
                socket.read_line(&mut head).await? > 0,
                "the server closed the connection"
            );
        }
        head.make_ascii_lowercase();
        let header = |name: &str| {
            head.lines()
                .find_map(|it| it.strip_prefix(name))
                .map(str::trim)
        };
        let status = head.split(' ').nth(1).context("the status is missing")?;
        let length = header("content-length:").context("Content-Length is missing")?;
        let mut body = vec![0; length.parse()?];
        socket.read_exact(&mut body).await?;
        self.socket = (header("connection:") != Some("close")).then_some(socket);
        Ok((status.parse()?, String::from_utf8(body)?))
    }

    /// Returns the IDs of a stream's shards.
    pub(crate) async fn stream_shards(&mut self, arn: &Value) -> Result<Vec<Value>> {
        let reply = self
            .call("DescribeStream", &json!({"StreamArn": arn}))
            .await?;
        let shards = reply["StreamDescription"]["Shards"].as_array();
        let shards = shards
            .filter(|it| !it.is_empty())
            .context("the stream does not have shards")?;
        Ok(shards.iter().map(|it| it["ShardId"].clone()).collect())
    }

    /// Creates a table whose key is the string `pk`, and returns its description once it is active.
    ///
    /// # Errors
    /// Fails if the server rejects the table, or the table is not active in time.
    pub async fn create_table(
        &mut self,
        name: &str,
        has_stream: bool,
        keyspace: Option<&str>,
    ) -> Result<Value> {
        let mut request = json!({
            "TableName": name,
            "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
            "BillingMode": "PAY_PER_REQUEST",
        });
        if has_stream {
            request["StreamSpecification"] =
                json!({"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"});
        }
        if let Some(keyspace) = keyspace {
            request["Tags"] = json!([{"Key": "hansa:keyspace", "Value": keyspace}]);
        }
        self.create(name, &request).await
    }

    /// Like [`Connection::create_table`], for any `CreateTable` request.
    ///
    /// # Errors
    /// Fails if the request is rejected, or the table is not active in time.
    pub async fn create(&mut self, name: &str, request: &Value) -> Result<Value> {
        let began = Instant::now();
        loop {
            let created = self.call("CreateTable", request).await;
            if let Err(failure) = &created {
                ensure!(
                    failure.is_expected() || failure.has_type("ResourceInUse"),
                    "CreateTable {name}: {failure}"
                );
            }
            match self
                .call("DescribeTable", &json!({"TableName": name}))
                .await
            {
                Ok(mut it) if it["Table"]["TableStatus"] == "ACTIVE" => {
                    return Ok(it["Table"].take());
                }
                other => ensure!(
                    began.elapsed() < CREATE_WITHIN,
                    "{name} is not active: CreateTable returned {created:?}, and DescribeTable {other:?}"
                ),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}
