//! The webhook sink: delivers changes as signed HTTP requests.
//!
//! Requests use the batched or structured content mode of CloudEvents 1.0 ("HTTP Protocol Binding", sections 3.2 and 3.3),
//! with the "JSON Event Format". Signatures and response codes follow the Standard Webhooks specification. `member.rs` pulls
//! the changes and reports the outcomes. The cluster redelivers failed changes, so a receiver must tolerate duplicates.
//!
//! Reading order:
//!
//! 1. This file: builds and sends the requests.
//! 2. `filter.rs`: selects the changes to send.
//! 3. `sign.rs`: signs a request.
//! 4. `answer.rs`: interprets the response.
//! 5. `identity.rs`: chooses the ID by which a receiver can drop a repeated request.
//! 6. `suspects.rs`: distinguishes an outage from an event that crashes the receiver.
//! 7. `announce.rs`: tells the receiver about a restore.

mod announce;
mod answer;
mod filter;
mod identity;
mod sign;
mod suspects;

use std::cmp::max_by_key;
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use hansa_client::{Change, Delivery, Value};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Url, redirect};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use serde_json::value::RawValue;
use uuid::Uuid;

use crate::clock::milliseconds;
use crate::event::{self, Payload};
use crate::follow::{Restore, Source};
use crate::lock::lock;
use crate::member::{Contact, DeliveryOutcome, Destination, Position, Verdict};
use answer::WebhookResponse;
pub(crate) use filter::Filter;
use identity::RequestIds;
pub(crate) use sign::Secrets;
use suspects::Suspects;

/// The number of requests over which the retried changes of a pull are spread. A change that makes the receiver reject whole
/// batches is then isolated after a few tries, and does not turn other changes into dead letters.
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

/// The CloudEvents content mode of the requests.
#[derive(Deserialize, Clone, Copy, PartialEq, Eq, Default)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// The body is an array of events.
    #[default]
    Batched,
    /// The body is one event.
    Structured,
}

pub(crate) struct Webhook {
    source: Source,
    mode: Mode,
    filter: Filter,
    url: Url,
    secrets: Secrets,
    http: reqwest::Client,
    request_ids: RequestIds,
    suspects: Mutex<Suspects>,
}

/// An event of a batch.
#[derive(Serialize)]
struct Event {
    #[serde(flatten)]
    members: BTreeMap<&'static str, Json>,
    /// The JSON exactly as it was written, because parsing would round large numbers.
    #[serde(rename = "data", skip_serializing_if = "Option::is_none")]
    json: Option<Box<RawValue>>,
}

impl Webhook {
    /// Errors do not quote the address, which may contain a password.
    pub(crate) fn new(
        source: &Source,
        address: &str,
        mode: Mode,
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
            // Plain HTTP needs no CA certificates, and building the client would fail on a machine that has none.
            http = http.tls_certs_only([]);
        }
        let http = http.build().context(
            "cannot create an HTTPS client: install the system's CA certificates, or set \
             SSL_CERT_FILE to a CA bundle",
        )?;
        Ok(Webhook {
            source: source.clone(),
            mode,
            filter,
            url,
            secrets,
            http,
            request_ids: RequestIds::new(source, mode),
            suspects: Mutex::default(),
        })
    }
}

impl Destination for Webhook {
    async fn deliver(&self, deliveries: &[Delivery], position: Position) -> DeliveryOutcome {
        let mut outcome = DeliveryOutcome::postponed(deliveries.len());
        // A retried change is the only change of its key in the pull, so concurrent requests never share a key.
        let mut batches: [Vec<usize>; 1 + RETRY_REQUESTS] = Default::default();
        let mut retries = 0;
        for (index, delivery) in deliveries.iter().enumerate() {
            let value = match &delivery.change.value {
                Some(Value::Bytes(bytes)) => Some(&bytes[..]),
                _ => None,
            };
            if !self.filter.passes(value) {
                outcome.verdicts[index] = Verdict::Filtered;
            } else if delivery.attempt <= 1 {
                batches[0].push(index);
            } else {
                batches[1 + retries % RETRY_REQUESTS].push(index);
                retries += 1;
            }
        }
        if let Some(suspect) = self.find_suspect(deliveries, &outcome.verdicts, position.restore) {
            batches = Default::default();
            batches[0].push(suspect);
        }
        let mut requests = Vec::new();
        for batch in &batches {
            let changes = batch.iter().map(|it| &deliveries[*it].change).collect();
            requests.push(self.post(changes, position.restore));
        }
        let parts = join_all(requests).await;
        for (batch, part) in batches.iter().zip(parts) {
            for (index, verdict) in batch.iter().zip(part.verdicts) {
                outcome.verdicts[*index] = verdict;
            }
            outcome.contact = max_by_key(outcome.contact, part.contact, severity);
            outcome.end = outcome.end.or(part.end);
        }
        outcome
    }

    async fn announce(&self, restore: Restore) -> anyhow::Result<()> {
        self.send_announcement(restore).await
    }
}

/// Orders the results of concurrent requests. An outage outranks a success, and a longer delay outranks a shorter delay.
fn severity(contact: &Contact) -> (u8, Option<Duration>) {
    match contact {
        Contact::Unknown => (0, None),
        Contact::Reached => (1, None),
        Contact::Unavailable { retry_after, .. } => (2, *retry_after),
    }
}

impl Webhook {
    fn suspects(&self) -> MutexGuard<'_, Suspects> {
        lock(&self.suspects)
    }

    /// Returns the index of a change that must be sent without the others. It is the oldest unfiltered change of its key.
    fn find_suspect(
        &self,
        deliveries: &[Delivery],
        verdicts: &[Verdict],
        restore: Option<Restore>,
    ) -> Option<usize> {
        let mut keys = HashSet::new();
        deliveries.iter().zip(verdicts).position(|(it, verdict)| {
            *verdict != Verdict::Filtered
                && keys.insert(it.change.key.partition.clone())
                && self
                    .suspects()
                    .needs_own_request(event::id_after(restore, &it.change))
        })
    }

    /// Sends the changes in one request, unless there are none.
    async fn post(&self, changes: Vec<&Change>, restore: Option<Restore>) -> DeliveryOutcome {
        let mut outcome = DeliveryOutcome::postponed(changes.len());
        if changes.is_empty() {
            return outcome;
        }
        let ids: Vec<Uuid> = changes
            .iter()
            .map(|it| event::id_after(restore, it))
            .collect();
        let started = self.suspects().begin_request();
        let response = match self.body(&changes, restore) {
            Ok(body) => WebhookResponse::read(self.request(&ids, body).send().await, &ids).await,
            Err(error) => WebhookResponse::Rejected {
                why: format!("cannot build the webhook request: {error}"),
                retry_after: None,
            },
        };
        self.request_ids.record(&response);
        match response {
            WebhookResponse::Accepted {
                failed,
                retry_after,
            } => {
                self.suspects().record_accepted(started, &ids);
                outcome.contact = Contact::Reached;
                let is_listed = ids.iter().map(|it| failed.contains(it));
                outcome.verdicts = self.verdicts(changes.into_iter().zip(is_listed), retry_after);
            }
            WebhookResponse::Unreadable { why, retry_after }
            | WebhookResponse::Rejected { why, retry_after } => {
                outcome.contact = Contact::Reached;
                outcome.verdicts.fill(Verdict::Failed { why, retry_after });
            }
            WebhookResponse::Unavailable { why, retry_after } => {
                outcome.contact = Contact::Unavailable { why, retry_after };
            }
            WebhookResponse::Lost { why, retry_after } => {
                for (id, verdict) in ids.iter().zip(&mut outcome.verdicts) {
                    if self.suspects().record_lost(*id) && ids.len() == 1 {
                        let why = format!("{why}, although it accepts other events");
                        *verdict = Verdict::Failed { why, retry_after };
                    }
                }
                if outcome.verdicts.contains(&Verdict::Postponed) {
                    outcome.contact = Contact::Unavailable { why, retry_after };
                }
            }
            WebhookResponse::Gone => outcome.end = Some(Gone.into()),
        }
        outcome
    }

    /// Returns the verdicts for an accepted request, given each change and whether the response lists it as failed.
    fn verdicts<'a>(
        &self,
        changes: impl Iterator<Item = (&'a Change, bool)>,
        retry_after: Option<Duration>,
    ) -> Vec<Verdict> {
        let (mut failed_keys, mut verdicts) = (HashSet::new(), Vec::new());
        for (change, is_listed) in changes {
            let key = &change.key.partition[..];
            verdicts.push(if failed_keys.contains(key) {
                if !is_listed {
                    self.source.health.warn(
                        "the webhook failed an event but accepted a later event of the same \
                         subject, so it processes them out of order: fail the later events too, \
                         or remove `batch_per_key`",
                    );
                }
                Verdict::Postponed
            } else if is_listed {
                failed_keys.insert(key);
                let why = "the webhook listed the event in `failed`".to_owned();
                Verdict::Failed { why, retry_after }
            } else {
                Verdict::Delivered
            });
        }
        verdicts
    }

    fn body(&self, changes: &[&Change], restore: Option<Restore>) -> serde_json::Result<Vec<u8>> {
        let events = changes.iter().map(|it| self.event(it, restore));
        let events: Vec<Event> = events.collect();
        match (self.mode, &events[..]) {
            (Mode::Batched, _) => serde_json::to_vec(&events),
            (Mode::Structured, [event]) => serde_json::to_vec(event),
            (Mode::Structured, _) => Err(serde::ser::Error::custom(
                "internal error: a structured request must contain exactly one event",
            )),
        }
    }

    fn request(&self, ids: &[Uuid], body: Vec<u8>) -> reqwest::RequestBuilder {
        let id = self.request_ids.of(ids);
        let seconds = milliseconds(SystemTime::now()) / 1000;
        let media_type = match self.mode {
            Mode::Batched => "application/cloudevents-batch+json",
            Mode::Structured => "application/cloudevents+json; charset=utf-8",
        };
        self.http
            .post(self.url.clone())
            .header(CONTENT_TYPE, media_type)
            .header("webhook-signature", self.secrets.sign(&id, seconds, &body))
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .body(body)
    }

    fn event(&self, change: &Change, restore: Option<Restore>) -> Event {
        let attributes = event::attributes(&self.source.keyspace, change, restore);
        let mut members = BTreeMap::from_iter(attributes);
        let mut json = None;
        if let Some(mut data) = Payload::of(change) {
            if let Payload::Json(bytes) = &data {
                json = serde_json::from_slice(bytes).ok();
                // A `RawValue` cannot hold an object whose first name is `$serde_json::private::RawValue`.
                if json.is_none() {
                    data = Payload::Text(bytes.clone());
                }
            }
            members.insert("datacontenttype", data.media_type().into());
            match data {
                Payload::Json(_) => {}
                Payload::Text(bytes) => {
                    members.insert("data", String::from_utf8_lossy(&bytes).into());
                }
                Payload::Binary(bytes) => {
                    members.insert("data_base64", STANDARD.encode(bytes).into());
                }
            }
        }
        Event { members, json }
    }
}
