//! Sends requests whose bodies are already encoded, so that all clients can share one body, and classifies the replies.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::{Bytes, BytesMut};
use hansa_certs::Dialler;
use hansa_proto::v1::{PipeReply, pipe_reply};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Method, Response, Uri};
use hyper_util::rt::TokioExecutor;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tower_service::Service as _;

use crate::dynamodb::Failure;
use crate::features::cli::{PATIENCE, RETRY_PAUSE};

/// This exceeds the longest deadline of a request.
const REPLY_WITHIN: Duration = Duration::from_secs(90);

/// The start of an HTTP response that is kept. It fits the OpenAPI document.
const KEPT_BYTES: usize = 1 << 20;

/// A gRPC message follows a flag for compression and its length.
const FRAME_HEADER_BYTES: usize = 5;

/// The errors with which the DynamoDB endpoint denies access.
const DENIALS: [&str; 3] = ["AccessDenied", "InvalidSignature", "UnrecognizedClient"];

/// The only call that reports errors in its messages.
const PIPE: &str = "/hansa.v1.Kv/Pipe";

/// The route whose response is an endless stream of events.
pub(super) const CHANGES_PATH: &str = "/v1/changes/";

/// The route that serves DynamoDB operations to the console, and returns their errors.
pub(super) const TABLES_PATH: &str = "/ui/tables/";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Api {
    Grpc,
    Http,
    Dynamodb,
}

#[derive(Clone)]
pub(super) struct Request {
    pub(super) api: Api,
    pub(super) dialler: Dialler,
    pub(super) address: SocketAddr,
    pub(super) method: Method,
    pub(super) path: String,
    /// Lines of the form `Name: value`.
    pub(super) headers: String,
    pub(super) body: Bytes,
}

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// Holds the first gRPC message, or the start of the HTTP body.
    Success(Bytes),
    /// The client is meant to retry, usually because the node is overloaded.
    Retryable(String),
    Rejected(String),
    /// The credentials or the permissions were not sufficient, so the node may not have looked at the request.
    Denied(String),
    /// The connection broke before the reply.
    Broken(String),
    /// An internal error, or no reply in time.
    Fault(String),
}

impl Outcome {
    fn of_error(code: Code, message: &str) -> Outcome {
        let text = format!("{code:?}: {message:.300}");
        match code {
            Code::ResourceExhausted | Code::Unavailable | Code::DeadlineExceeded => {
                Outcome::Retryable(text)
            }
            Code::Ok | Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
                Outcome::Fault(text)
            }
            Code::Unauthenticated | Code::PermissionDenied => Outcome::Denied(text),
            _ => Outcome::Rejected(text),
        }
    }

    fn of_http(api: Api, status: u16, body: Bytes) -> Outcome {
        if status == 200 {
            return Outcome::Success(body);
        }
        let body = String::from_utf8_lossy(&body).into_owned();
        // A transaction is also canceled if one of its items is invalid.
        let has_invalid_item = body.contains("ValidationError");
        let failure = Failure::Status(status, body);
        let is_retryable = match api {
            Api::Dynamodb if has_invalid_item => false,
            // The last two occur while another request changes the same table.
            Api::Dynamodb => {
                matches!(status, 429 | 504)
                    || failure.is_expected()
                    || failure.has_type("ResourceInUse")
                    || failure.has_type("LimitExceeded")
            }
            Api::Grpc | Api::Http => matches!(status, 429 | 503 | 504),
        };
        let text = format!("{:.300}", failure.to_string().trim_end());
        match status {
            _ if is_retryable => Outcome::Retryable(text),
            401 | 403 => Outcome::Denied(text),
            400 if DENIALS.iter().any(|it| failure.has_type(it)) => Outcome::Denied(text),
            400..500 => Outcome::Rejected(text),
            _ => Outcome::Fault(text),
        }
    }

    pub(super) fn describe(&self) -> &str {
        match self {
            Outcome::Success(_) => "the request succeeded",
            Outcome::Retryable(it)
            | Outcome::Rejected(it)
            | Outcome::Denied(it)
            | Outcome::Broken(it)
            | Outcome::Fault(it) => it,
        }
    }
}

/// Returns a message as it is sent in the body of a gRPC call.
pub(super) fn frame(message: &[u8]) -> Vec<u8> {
    let length = (message.len() as u32).to_be_bytes();
    [&[0][..], &length[..], message].concat()
}

/// Removes the first message from the received bytes, if it is complete.
fn take_message(received: &mut BytesMut) -> Option<Bytes> {
    let length: [u8; 4] = received.get(1..FRAME_HEADER_BYTES)?.try_into().ok()?;
    let end = FRAME_HEADER_BYTES + u32::from_be_bytes(length) as usize;
    (received.len() >= end).then(|| received.split_to(end).freeze().slice(FRAME_HEADER_BYTES..))
}

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Sender {
    async fn open(request: &Request) -> Result<Sender> {
        let uri: Uri = format!("http://{}", request.address).parse()?;
        let mut dialler = request.dialler.clone();
        let stream = dialler.call(uri).await?;
        // Each task ends with its sender, which also receives the task's errors.
        if request.api == Api::Grpc {
            let (sender, task) = http2::handshake(TokioExecutor::new(), stream).await?;
            tokio::spawn(task);
            return Ok(Sender::Http2(sender));
        }
        let (sender, task) = http1::handshake(stream).await?;
        tokio::spawn(task);
        Ok(Sender::Http1(sender))
    }

    /// Waits until the previous body has been sent. Returns false if the connection was closed.
    async fn is_usable(&mut self) -> bool {
        match self {
            Sender::Http1(it) => it.ready().await.is_ok(),
            Sender::Http2(it) => it.ready().await.is_ok(),
        }
    }
}

/// A TLS connection to one API, which is opened when a request needs it.
#[derive(Default)]
pub(super) struct Connection {
    sender: Option<Sender>,
}

impl Connection {
    pub(super) async fn send(&mut self, request: &Request) -> Outcome {
        match timeout(REPLY_WITHIN, self.exchange(request)).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => Outcome::Broken(format!("{error:#}")),
            Err(_) => Outcome::Fault(format!("no reply in {} s", REPLY_WITHIN.as_secs())),
        }
    }

    /// Repeats a request while a retry could help.
    pub(super) async fn persist(&mut self, request: &Request) -> Outcome {
        let began = Instant::now();
        loop {
            let outcome = self.send(request).await;
            let may_help = matches!(outcome, Outcome::Retryable(_) | Outcome::Broken(_));
            if !may_help || began.elapsed() >= PATIENCE {
                return outcome;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`Connection::persist`], for a request that must succeed.
    pub(super) async fn succeed(&mut self, request: &Request) -> Result<Bytes> {
        match self.persist(request).await {
            Outcome::Success(reply) => Ok(reply),
            other => bail!("{} failed: {}", request.path, other.describe()),
        }
    }

    async fn exchange(&mut self, request: &Request) -> Result<Outcome> {
        let mut sender = match self.sender.take() {
            Some(sender) => sender,
            None => Sender::open(request).await?,
        };
        if !sender.is_usable().await {
            sender = Sender::open(request).await?;
        }
        let mut head = hyper::Request::builder().method(request.method.clone());
        for (name, value) in request.headers.lines().filter_map(|it| it.split_once(": ")) {
            head = head.header(name, value);
        }
        let (address, path) = (request.address, request.path.as_str());
        let body = Full::new(request.body.clone());
        let outcome = match &mut sender {
            Sender::Http1(it) => {
                let head = head.uri(path).header("host", address.to_string());
                let response = it.send_request(head.body(body)?).await?;
                read_http(request, response).await?
            }
            Sender::Http2(it) => {
                let head = head.uri(format!("https://{address}{path}"));
                let response = it.send_request(head.body(body)?).await?;
                read_grpc(path == PIPE, response).await?
            }
        };
        // A node can reject a request before it has read the body. The rest of that body still belongs to this request.
        if !path.starts_with(CHANGES_PATH) && sender.is_usable().await {
            self.sender = Some(sender);
        }
        Ok(outcome)
    }
}

/// Reads the response, or the first event of a stream.
async fn read_http(request: &Request, response: Response<Incoming>) -> Result<Outcome> {
    let is_stream = request.path.starts_with(CHANGES_PATH);
    let (head, mut body) = response.into_parts();
    let mut kept = BytesMut::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            kept.extend_from_slice(&data[..data.len().min(KEPT_BYTES - kept.len())]);
            if is_stream && data.ends_with(b"\n\n") {
                break;
            }
        }
    }
    // A stream reports a temporary error as an event, and a permanent error as its status.
    if is_stream
        && let Some((_, error)) = String::from_utf8_lossy(&kept).split_once("\nevent: refused\n")
    {
        return Ok(Outcome::Retryable(format!("{error:.300}")));
    }
    let api = match request.path.starts_with(TABLES_PATH) {
        true => Api::Dynamodb,
        false => request.api,
    };
    Ok(Outcome::of_http(api, head.status.as_u16(), kept.freeze()))
}

async fn read_grpc(is_pipe: bool, response: Response<Incoming>) -> Result<Outcome> {
    let (head, mut body) = response.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Ok(Outcome::of_error(status.code(), status.message()));
    }
    let (mut received, mut first, mut errors) = (BytesMut::new(), None, Vec::new());
    let status = loop {
        let frame = body.frame().await.context("the status is missing")??;
        if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
            break status;
        }
        if let Some(data) = frame.data_ref() {
            received.extend_from_slice(data);
        }
        while let Some(message) = take_message(&mut received) {
            if is_pipe {
                match PipeReply::decode(message.clone())?.body {
                    Some(pipe_reply::Body::Hello(_)) | None => continue,
                    Some(pipe_reply::Body::Error(it)) => {
                        errors.push(Outcome::of_error(Code::from_i32(it.code), &it.message));
                        continue;
                    }
                    Some(_) => {}
                }
            }
            first = first.or(Some(message));
        }
    };
    if status.code() != Code::Ok {
        return Ok(Outcome::of_error(status.code(), status.message()));
    }
    // A pipe has succeeded if it has served a request, and the others can be retried.
    let permanent = errors
        .iter()
        .find(|it| !matches!(it, Outcome::Retryable(_)));
    let outcome = permanent.cloned().or(first.map(Outcome::Success));
    let outcome = outcome.or(errors.pop());
    Ok(outcome.unwrap_or_else(|| Outcome::Fault("the call ended without a reply".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_taken_only_when_they_are_complete() {
        let sent = [frame(b"one"), frame(b""), frame(b"three")].concat();
        let mut received = BytesMut::from(&sent[..sent.len() - 1]);
        assert_eq!(take_message(&mut received).unwrap(), "one");
        assert_eq!(take_message(&mut received).unwrap(), "");
        assert_eq!(take_message(&mut received), None);
        received.extend_from_slice(b"e");
        assert_eq!(take_message(&mut received).unwrap(), "three");
    }
}
