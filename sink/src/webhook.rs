//! The webhook sink: delivers batches of changes as signed HTTP requests.
//!
//! The body uses the "JSON Batch Format" of CloudEvents 1.0 ("JSON Event Format", sections 3.1 and 4). Signatures and
//! response codes follow the Standard Webhooks specification. `member.rs` pulls the changes and reports the outcomes.
//! The cluster redelivers failed changes, so a receiver must tolerate duplicates.
//!
//! Reading order:
//!
//! 1. This file: builds and sends the requests.
//! 2. `filter.rs`: selects the changes to send.
//! 3. `sign.rs`: signs a request.
//! 4. `answer.rs`: interprets the response.

mod answer;
mod filter;
mod sign;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hansa_client::{Change, Delivery, Handle, Value};
use reqwest::header::CONTENT_TYPE;
use reqwest::{StatusCode, Url, redirect};
use serde::Serialize;
use serde_json::Value as Json;
use serde_json::value::RawValue;
use uuid::Uuid;

use crate::event::{self, Payload};
use crate::follow::milliseconds;
use crate::member::{DeliveryOutcome, Destination};
use answer::WebhookResponse;
pub(crate) use filter::Filter;
pub(crate) use sign::Secrets;

/// Over how many requests the changes of a pull that have failed before are spread. So a change at which the receiver refuses whole
/// batches is alone after a few tries, and takes no others along into the dead letters.
const RETRY_REQUESTS: usize = 8;

/// The receiver wants no more requests.
#[derive(Debug)]
pub(crate) struct Gone;

impl fmt::Display for Gone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "stopped because the webhook returned 410 Gone; the consumer keeps its position, so \
             delivery resumes when hansa-sink is restarted",
        )
    }
}

impl std::error::Error for Gone {}

pub(crate) struct Webhook {
    filter: Filter,
    receiver: Arc<WebhookEndpoint>,
}

struct WebhookEndpoint {
    keyspace: String,
    url: Url,
    secrets: Secrets,
    http: reqwest::Client,
}

/// An event of a batch.
#[derive(Serialize)]
struct Event {
    #[serde(flatten)]
    members: BTreeMap<&'static str, Json>,
    /// JSON as it was written: parsing it would round large numbers.
    #[serde(rename = "data", skip_serializing_if = "Option::is_none")]
    json: Option<Box<RawValue>>,
}

impl Webhook {
    /// Its errors do not repeat the address, which may hold a password.
    pub(crate) fn new(
        keyspace: &str,
        address: &str,
        secrets: Secrets,
        filter: Filter,
        timeout: Duration,
    ) -> anyhow::Result<Webhook> {
        let url =
            Url::parse(address).context("`to` is not a valid URL: write https://HOST/PATH")?;
        let mut http = reqwest::Client::builder()
            .user_agent(concat!("hansa-sink/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .timeout(timeout);
        if url.scheme() == "http" {
            // Plain requests need no authorities, and a machine without any could not make the client.
            http = http.tls_certs_only([]);
        }
        let http = http.build().context(
            "cannot create an HTTPS client: install the system's CA certificates, or set \
             SSL_CERT_FILE to a CA bundle",
        )?;
        let receiver = Arc::new(WebhookEndpoint {
            keyspace: keyspace.to_owned(),
            url,
            secrets,
            http,
        });
        Ok(Webhook { filter, receiver })
    }
}

impl Destination for Webhook {
    async fn deliver(&self, deliveries: Vec<Delivery>) -> DeliveryOutcome {
        let mut outcome = DeliveryOutcome::default();
        let mut batches: [Vec<Delivery>; 1 + RETRY_REQUESTS] = Default::default();
        let mut retries = 0;
        for delivery in deliveries {
            let value = match &delivery.change.value {
                Some(Value::Bytes(bytes)) => Some(&bytes[..]),
                _ => None,
            };
            if !self.filter.passes(value) {
                outcome.done.push(delivery.handle);
            } else if delivery.attempt <= 1 {
                batches[0].push(delivery);
            } else {
                batches[1 + retries % RETRY_REQUESTS].push(delivery);
                retries += 1;
            }
        }
        let batches = batches.into_iter().filter(|it| !it.is_empty());
        let requests = batches.map(|it| Arc::clone(&self.receiver).post(it));
        let requests: tokio::task::JoinSet<_> = requests.collect();
        for (sent, answer) in requests.join_all().await {
            note(&mut outcome, sent, &answer);
        }
        outcome
    }
}

fn note(outcome: &mut DeliveryOutcome, sent: Vec<(Handle, Uuid)>, answer: &WebhookResponse) {
    for (handle, id) in sent {
        match &answer.failed {
            Ok(ids) if !ids.contains(&id) => outcome.done.push(handle),
            Ok(_) => outcome.fail(
                handle,
                "the webhook listed the event in `failed`",
                answer.after,
            ),
            Err(why) => outcome.fail(handle, why, answer.after),
        }
    }
    match (answer.status, answer.after) {
        (Some(StatusCode::GONE), _) => outcome.end = Some(Gone.into()),
        // This status is about the sender, not about these changes: others would only use up their tries.
        (Some(StatusCode::TOO_MANY_REQUESTS), Some(after)) => {
            outcome.rest = outcome.rest.max(after);
        }
        _ => {}
    }
}

impl WebhookEndpoint {
    async fn post(self: Arc<Self>, batch: Vec<Delivery>) -> (Vec<(Handle, Uuid)>, WebhookResponse) {
        let ids: Vec<Uuid> = batch.iter().map(|it| event::id(&it.change)).collect();
        let events = batch.iter().map(|it| self.event(&it.change));
        let events = events.collect::<serde_json::Result<Vec<Event>>>();
        let answer = match events.and_then(|it| serde_json::to_vec(&it)) {
            Ok(body) => WebhookResponse::read(self.request(&ids, body).send().await, &ids).await,
            Err(error) => {
                WebhookResponse::none(format!("cannot build the webhook request: {error}"))
            }
        };
        let handles = batch.into_iter().map(|it| it.handle);
        (handles.zip(ids).collect(), answer)
    }

    fn request(&self, ids: &[Uuid], body: Vec<u8>) -> reqwest::RequestBuilder {
        // Receivers drop a request whose id they know: only the same events may have the same one.
        let parts = ids.iter().map(|it| &it.as_bytes()[..]);
        let id = event::hash(parts.chain([self.keyspace.as_bytes()]));
        let id = format!("msg_{}", id.simple());
        let seconds = milliseconds(SystemTime::now()) / 1000;
        self.http
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/cloudevents-batch+json")
            .header("webhook-signature", self.secrets.sign(&id, seconds, &body))
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .body(body)
    }

    fn event(&self, change: &Change) -> serde_json::Result<Event> {
        let mut members = BTreeMap::from_iter(event::attributes(&self.keyspace, change));
        let mut json = None;
        if let Some(data) = Payload::of(change) {
            members.insert("datacontenttype", data.media_type().into());
            match data {
                Payload::Json(bytes) => json = Some(serde_json::from_slice(&bytes)?),
                Payload::Text(bytes) => {
                    members.insert("data", String::from_utf8_lossy(&bytes).into());
                }
                Payload::Binary(bytes) => {
                    members.insert("data_base64", STANDARD.encode(bytes).into());
                }
            }
        }
        Ok(Event { members, json })
    }
}
