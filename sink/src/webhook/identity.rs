//! Chooses the `webhook-id` header of a request.
//!
//! Standard Webhooks keeps the ID of a failed request the same on every retry, and lets a receiver drop a request whose ID it
//! has already accepted. A 2xx response with a `failed` list accepts the request, but not all of its events. The retry of those
//! events is therefore a new request, and must have a new ID.
//!
//! The ID is a hash of the events' IDs and a *salt*. The salt changes whenever the receiver may have accepted a request whose
//! events are sent again.

use std::sync::Mutex;

use uuid::Uuid;

use super::Mode;
use super::answer::WebhookResponse;
use crate::event;
use crate::follow::Source;
use crate::lock::lock;

pub(super) struct RequestIds {
    /// Distinguishes the requests of sinks that send the same events to one receiver.
    scope: Uuid,
    state: Mutex<State>,
}

struct State {
    salt: Uuid,
    /// Whether the receiver has ever failed an event in a 2xx response.
    lists_failures: bool,
}

impl RequestIds {
    pub(super) fn new(source: &Source, mode: Mode) -> RequestIds {
        let salt = match mode {
            // An earlier process may have received a `failed` list for the same events.
            Mode::Batched => Uuid::new_v4(),
            // The status reports the outcome of a single event, so its ID can stay the same across restarts and regions.
            Mode::Structured => Uuid::nil(),
        };
        RequestIds {
            scope: event::hash([source.name.as_bytes(), source.keyspace.as_bytes()]),
            state: Mutex::new(State {
                salt,
                lists_failures: false,
            }),
        }
    }

    /// Returns the ID of a request that contains these events.
    pub(super) fn of(&self, events: &[Uuid]) -> String {
        let salt = lock(&self.state).salt;
        let parts = events.iter().chain([&self.scope, &salt]);
        let id = event::hash(parts.map(|it| &it.as_bytes()[..]));
        format!("msg_{}", id.simple())
    }

    /// Must be called with each response before its failed events are retried.
    pub(super) fn record(&self, response: &WebhookResponse) {
        let mut state = lock(&self.state);
        let is_partial = match response {
            WebhookResponse::Accepted { failed, .. } => !failed.is_empty(),
            WebhookResponse::Unreadable { .. } => true,
            // The lost response may have had a `failed` list.
            WebhookResponse::Lost { .. } => state.lists_failures,
            WebhookResponse::Rejected { .. }
            | WebhookResponse::Unavailable { .. }
            | WebhookResponse::Gone => false,
        };
        if is_partial {
            state.salt = Uuid::new_v4();
            state.lists_failures = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::Fields;
    use crate::health::Health;

    fn ids(name: &str, mode: Mode) -> RequestIds {
        let source = Source {
            accepted_restores: Vec::new(),
            name: name.to_owned(),
            keyspace: "orders".to_owned(),
            key_prefix: String::new(),
            writers_only: false,
            health: Health::new(name),
            pseudonyms: None,
            fields: Fields::default(),
        };
        RequestIds::new(&source, mode)
    }

    #[test]
    fn id_changes_only_if_the_receiver_may_have_accepted_the_request() {
        let (ids, events) = (ids("mails", Mode::Batched), [Uuid::new_v4()]);
        let (why, retry_after) = (String::new, None);
        let rejected = WebhookResponse::Rejected {
            why: why(),
            retry_after,
        };
        let lost = WebhookResponse::Lost {
            why: why(),
            retry_after,
        };
        let listed = WebhookResponse::Accepted {
            failed: events.into(),
            retry_after,
        };
        for (response, changes) in [
            (&rejected, false),
            (&lost, false),
            (&listed, true),
            (&listed, true),
            (&rejected, false),
            (&lost, true),
        ] {
            let before = ids.of(&events);
            ids.record(response);
            assert_eq!(ids.of(&events) != before, changes);
        }
    }

    #[test]
    fn id_survives_a_restart_only_in_structured_mode() {
        let id = |name: &str, mode: Mode| ids(name, mode).of(&[Uuid::max()]);
        assert_eq!(id("a", Mode::Structured), id("a", Mode::Structured));
        assert_ne!(id("a", Mode::Structured), id("b", Mode::Structured));
        assert_ne!(id("a", Mode::Batched), id("a", Mode::Batched));
    }
}
