//! Middleware that admits a gRPC call before its request is decoded. It checks the credentials, then the memory budget, and then the
//! number of items.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use tonic::Status;

use super::reader::{Protobuf, Reader, malformed, prefix};
use super::schema::{Call, Schema, keyspace_in};
use super::{intake, timeout_in};
use crate::access::{Credentials, Principal};
use crate::driver::{Charge, RequestMemory};
use crate::failure::Failure;
use crate::http::outgoing::charge_response;
use crate::limits::MEMORY_WAIT_MAX;
use crate::service::Service;
use crate::service::security::gate::{CALLS, DESCRIBE_SITE, JOIN};

const PIPE: &str = "/hansa.v1.Kv/Pipe";

/// The state of [`gate`].
#[derive(Clone)]
pub(super) struct Gate {
    pub(super) service: Arc<Service>,
    pub(super) schema: &'static Schema,
}

/// Runs before the services of `hansa.v1` on the client port.
pub(super) async fn gate(State(gate): State<Gate>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let (service, path) = (&gate.service, head.uri.path());
    let (shown, call) = (
        Credentials::of(&head.extensions, &head.headers),
        gate.schema.call(path),
    );
    let principal = if call.is_some_and(|it| it.command.is_some()) {
        service.identify(&shown).await
    } else if path.starts_with("/hansa.v1.Kv/") || path == JOIN || path == DESCRIBE_SITE {
        service.identify_now(&shown)
    } else {
        let name = CALLS
            .iter()
            .find(|(known, ..)| *known == path)
            .map_or("", |(_, name, _)| name);
        match service.admit(&shown, name).await {
            Ok(principal) => principal,
            Err(failure) => return service.refusal(failure).into_http(),
        }
    };
    let is_compressed = head
        .headers
        .get("grpc-encoding")
        .is_some_and(|it| it != "identity");
    let Some(call) = call.filter(|_| !is_compressed) else {
        // tonic rejects an unknown call or compression, and does not need the body for that.
        return next.run(Request::from_parts(head, Body::empty())).await;
    };
    if path == PIPE {
        let response = intake::open(&gate, call, shown.clone(), Request::from_parts(head, body));
        return charge_response(response, service, &shown, principal.holder(), None);
    }
    let (message, charge) = match gate.receive(call, &head, body, &shown, &principal).await {
        Ok(received) => received,
        Err(status) => return status.into_http(),
    };
    let chunks = [Bytes::copy_from_slice(&prefix(message.len())), message];
    let body = Body::from_stream(stream::iter(chunks.map(Ok::<_, Infallible>)));
    let memory = RequestMemory::new(charge);
    let response = Arc::clone(&memory)
        .scope(next.run(Request::from_parts(head, body)))
        .await;
    charge_response(response, service, &shown, principal.holder(), Some(memory))
}

impl Gate {
    /// Receives the only request of a call.
    async fn receive(
        &self,
        call: Call,
        head: &Parts,
        body: Body,
        shown: &Credentials,
        principal: &Principal,
    ) -> Result<(Bytes, Charge), Status> {
        let mut reader = Reader::new(body);
        let start = reader
            .next_message()
            .await
            .and_then(|it| it.ok_or_else(malformed));
        let reject = |failure: Failure, first_bytes: &[u8]| {
            self.service.refusal(match call.command {
                Some(command) => self.service.reject_undecoded(
                    principal,
                    command,
                    keyspace_in(command, first_bytes),
                    failure,
                ),
                None => failure,
            })
        };
        let schema = self.schema;
        let (encoding, denial) = (Protobuf { schema, call }, principal.authenticate().err());
        let is_denied = denial.is_some();
        if let Some(denial) = denial
            && !start.as_ref().is_ok_and(|it| it.is_cheap(encoding))
        {
            let first_bytes = start.as_ref().map_or(&[][..], |it| &it.bytes[..]);
            return Err(reject(denial.into(), first_bytes));
        }
        let mut start = start?;
        let patience =
            timeout_in(&head.headers).map_or(MEMORY_WAIT_MAX, |it| MEMORY_WAIT_MAX.min(it / 2));
        let charge = reader
            .receive(
                &mut start,
                &self.service,
                encoding,
                shown,
                principal,
                patience,
            )
            .await?
            .map_err(|failure| reject(failure, &start.bytes[..]))?;
        // A caller without credentials must not keep a charge by leaving its stream open.
        if !is_denied {
            let _transfer = shown.transfers.begin(self.service.budget());
            reader.finish().await?;
        }
        Ok((start.bytes, charge))
    }
}
