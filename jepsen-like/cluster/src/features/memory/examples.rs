//! The examples of a call, and the node that receives them and stores their data.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use hansa_certs::{Dialler, Folder, tls};
use hansa_proto::v1::{DescribeSiteReply, StatusReply};
use hyper::Method;
use prost::Message;
use prost_reflect::DescriptorPool;
use serde_json::{Value, json};

use super::connection::{Api, Connection, Request, frame};
use super::definitions::{self, Call};
use crate::dynamodb::{self, AccessKey};
use crate::features::cli::retry;
use crate::features::runner::Stage;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum User {
    /// Has all permissions except those of a site.
    #[default]
    Heavy,
    Site,
    /// Has no token, or a wrong signature.
    Anonymous,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Legal,
    Illegal,
    /// Would disturb the node, so it is sent only without credentials.
    Disruptive,
    /// A flood of a call that may ignore the flooded part.
    Unspecified,
}

pub(super) struct Example {
    pub(super) kind: Kind,
    pub(super) name: &'static str,
    /// The request as JSON. For a call with a stream of requests, it is a list.
    pub(super) request: Value,
}

#[derive(Default)]
pub(super) struct Examples {
    /// The floods copy the short members of the first example.
    pub(super) all: Vec<Example>,
    pub(super) user: User,
    /// Whether each request is also sent with gzip.
    pub(super) has_gzip: bool,
}

impl Examples {
    pub(super) fn with(mut self, kind: Kind, name: &'static str, request: Value) -> Examples {
        self.all.push(Example {
            kind,
            name,
            request,
        });
        self
    }

    pub(super) fn legal(self, name: &'static str, request: Value) -> Examples {
        self.with(Kind::Legal, name, request)
    }

    pub(super) fn illegal(self, name: &'static str, request: Value) -> Examples {
        self.with(Kind::Illegal, name, request)
    }

    pub(super) fn has_legal(&self) -> bool {
        self.all.iter().any(|it| it.kind == Kind::Legal)
    }
}

pub(super) fn text(bytes: usize) -> String {
    "x".repeat(bytes)
}

pub(super) fn list(count: usize, element: impl Fn(usize) -> Value) -> Value {
    (0..count).map(element).collect()
}

pub(super) struct Node {
    pub(super) pool: DescriptorPool,
    http2: Dialler,
    http1: Dialler,
    grpc_address: SocketAddr,
    http_address: SocketAddr,
    dynamodb_address: SocketAddr,
    heavy_token: String,
    site_token: String,
    key: AccessKey,
    /// The names of the data that has been stored.
    stored: BTreeSet<String>,
}

impl Node {
    /// Creates the credentials, and waits until the node accepts them.
    pub(super) async fn connect(stage: &Stage) -> Result<Node> {
        let (cluster, cli) = (stage.cluster(), stage.cli()?);
        let mut config = tls::dialling(&Folder::read(&cluster.certs_folder(), None)?)?;
        let http2 = Dialler::new(Arc::clone(&config));
        Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
        let node = Node {
            pool: DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET)?,
            http2,
            http1: Dialler::new(config),
            grpc_address: cluster.addresses(0).client,
            http_address: cluster.addresses(0).metrics,
            dynamodb_address: cluster.dynamodb_addresses()[0],
            heavy_token: cli.token("heavy").await?.secret,
            site_token: cli.token("shop").await?.secret,
            key: cli.access_key("heavy").await?,
            stored: BTreeSet::new(),
        };
        retry(async || {
            let _: StatusReply = node.grpc(User::Heavy, "Admin.Status", json!({})).await?;
            let _: DescribeSiteReply = node.grpc(User::Site, "Sites.Describe", json!({})).await?;
            Ok(node.tables().call("ListTables", &json!({})).await?)
        })
        .await?;
        Ok(node)
    }

    /// Returns true only for the first use of a name. Data is stored on demand, so that a run of a few calls starts quickly.
    pub(super) fn lacks(&mut self, data: &str) -> bool {
        self.stored.insert(data.to_owned())
    }

    pub(super) fn request(&self, call: &Call, user: User, body: &Bytes, is_gzip: bool) -> Request {
        let mut request = self.post(call.api, &call.path, user, body.clone());
        if call.api == Api::Dynamodb {
            let target = format!("DynamoDB_20120810.{}", call.message);
            // The node can detect this wrong signature only after it has read the body.
            let signed: &[u8] = match user {
                User::Anonymous => b"another body",
                User::Heavy | User::Site => body,
            };
            request.headers += &format!("X-Amz-Target: {target}\n");
            request.headers += &self.key.sign(request.address, &target, signed);
        }
        if call.is_get() {
            request.method = Method::GET;
        }
        if is_gzip {
            request.headers += "Content-Encoding: gzip\n";
        }
        request
    }

    fn post(&self, api: Api, path: &str, user: User, body: Bytes) -> Request {
        let (dialler, address, content_type) = match api {
            Api::Grpc => (&self.http2, self.grpc_address, "grpc"),
            Api::Http => (&self.http1, self.http_address, "json"),
            Api::Dynamodb => (&self.http1, self.dynamodb_address, "x-amz-json-1.0"),
        };
        let token = match user {
            User::Heavy => Some(&self.heavy_token),
            User::Site => Some(&self.site_token),
            User::Anonymous => None,
        };
        let mut headers = format!("Content-Type: application/{content_type}\n");
        if let Some(token) = token.filter(|_| api != Api::Dynamodb) {
            headers += &format!("Authorization: Bearer {token}\n");
        }
        Request {
            api,
            dialler: dialler.clone(),
            address,
            method: Method::POST,
            path: path.to_owned(),
            headers,
            body,
        }
    }

    pub(super) async fn openapi(&self) -> Result<Value> {
        let mut request = self.post(Api::Http, "/openapi.json", User::Heavy, Bytes::new());
        request.method = Method::GET;
        let document = Connection::default().succeed(&request).await?;
        serde_json::from_slice(&document).context("cannot parse the OpenAPI document")
    }

    /// Encodes the request of a call such as `Kv.Put`.
    pub(super) fn grpc_request(&self, user: User, name: &str, request: Value) -> Result<Request> {
        let (calls, name) = (definitions::grpc(&self.pool), format!("grpc:{name}"));
        let call = calls.iter().find(|it| it.name == name);
        let call = call.with_context(|| format!("unknown call {name}"))?;
        let body = frame(&definitions::protobuf(&self.pool, &call.message, request)?);
        Ok(self.post(Api::Grpc, &call.path, user, body.into()))
    }

    /// Makes a call, which must succeed, and returns its first reply.
    pub(super) async fn grpc<R: Message + Default>(
        &self,
        user: User,
        name: &str,
        request: Value,
    ) -> Result<R> {
        let request = self.grpc_request(user, name, request)?;
        let reply = Connection::default().succeed(&request).await?;
        Ok(R::decode(reply)?)
    }

    /// Returns a client of the DynamoDB endpoint.
    pub(super) fn tables(&self) -> dynamodb::Connection {
        dynamodb::Connection::signed(self.dynamodb_address, &self.key)
    }
}
