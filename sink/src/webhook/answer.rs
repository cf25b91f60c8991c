//! Interprets a receiver's response, following the section "Delivery success and failure" of Standard Webhooks.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use reqwest::header::RETRY_AFTER;
use reqwest::{Response, StatusCode};
use serde_json::Value as Json;
use uuid::Uuid;

/// The maximum number of bytes read from a response body. It is many times the size of the IDs of the largest batch.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The minimum delay for `Retry-After`. Without it, all tries could be used up at once.
const AFTER_MIN: Duration = Duration::from_secs(1);

/// The longest retry delay that a node accepts.
const AFTER_MAX: Duration = Duration::from_secs(300);

/// The result of one request. `why` goes into logs and dead letters, so it contains nothing that the receiver wrote.
pub(super) enum WebhookResponse {
    /// A 2xx response, and the IDs of the events that it lists as failed.
    Accepted {
        failed: HashSet<Uuid>,
        retry_after: Option<Duration>,
    },
    /// A 2xx response whose body does not show which events have failed.
    Unreadable {
        why: String,
        retry_after: Option<Duration>,
    },
    /// The receiver has rejected the request.
    Rejected {
        why: String,
        retry_after: Option<Duration>,
    },
    /// The receiver is down or overloaded, and has not processed the request.
    Unavailable {
        why: String,
        retry_after: Option<Duration>,
    },
    /// The request may have reached the receiver, but the receiver's own response did not arrive.
    Lost {
        why: String,
        retry_after: Option<Duration>,
    },
    /// The receiver wants no more requests.
    Gone,
}

impl WebhookResponse {
    pub(super) async fn read(
        response: reqwest::Result<Response>,
        sent: &[Uuid],
    ) -> WebhookResponse {
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                let is_unsent = error.is_connect();
                let (why, retry_after) = (unanswered(error), None);
                return match is_unsent {
                    true => WebhookResponse::Unavailable { why, retry_after },
                    false => WebhookResponse::Lost { why, retry_after },
                };
            }
        };
        let (status, header) = (response.status(), response.headers().get(RETRY_AFTER));
        let retry_after = header.and_then(|it| retry_after(it.to_str().ok()?, SystemTime::now()));
        if status.is_success() {
            return match body(response).await.and_then(|it| named(&it, sent)) {
                Ok(failed) => WebhookResponse::Accepted {
                    failed,
                    retry_after,
                },
                Err(why) => WebhookResponse::Unreadable { why, retry_after },
            };
        }
        let mut why = format!("the webhook returned {status}");
        if status.is_redirection() {
            why += "; redirects are not followed: set `to` to the new address";
        }
        match status {
            StatusCode::GONE => WebhookResponse::Gone,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                WebhookResponse::Unavailable { why, retry_after }
            }
            StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => {
                WebhookResponse::Lost { why, retry_after }
            }
            _ => WebhookResponse::Rejected { why, retry_after },
        }
    }
}

/// Describes a request error without the URL, whose path and query may be secret.
fn unanswered(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "the webhook did not respond within `timeout`".to_owned();
    }
    let error = anyhow::Error::new(error.without_url());
    format!("the webhook request failed: {}", error.root_cause())
}

async fn body(mut response: Response) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unanswered)? {
        if body.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(format!(
                "the webhook's response is larger than {BODY_BYTES_MAX} bytes"
            ));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Returns the IDs in `{"failed":[..]}`. A value such as `0` or `false` means that no event has failed. Any other value is an
/// error, because the receiver has rejected something without saying what.
fn named(body: &[u8], sent: &[Uuid]) -> Result<HashSet<Uuid>, String> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let body = serde_json::from_slice::<Json>(body).unwrap_or_default();
    let id = |it: &Json| it.as_str()?.parse().ok().filter(|it| sent.contains(it));
    let ids = match body.get("failed") {
        None | Some(Json::Null | Json::Bool(false)) => Some(HashSet::new()),
        Some(Json::Array(ids)) => ids.iter().map(id).collect(),
        Some(Json::Number(count)) => (count.as_f64() == Some(0.0)).then(HashSet::new),
        Some(Json::String(text)) => matches!(text.as_str(), "" | "0").then(HashSet::new),
        Some(Json::Object(members)) => members.is_empty().then(HashSet::new),
        Some(Json::Bool(true)) => None,
    };
    ids.ok_or_else(|| {
        "`failed` in the webhook's response is not a list of event IDs from this request".into()
    })
}

/// Parses a number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(header: &str, now: SystemTime) -> Option<Duration> {
    let after = if !header.is_empty() && header.bytes().all(|it| it.is_ascii_digit()) {
        header.parse().map_or(AFTER_MAX, Duration::from_secs)
    } else {
        let date = httpdate::parse_http_date(header).ok()?;
        date.duration_since(now).unwrap_or_default()
    };
    Some(after.clamp(AFTER_MIN, AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_within_bounds() {
        let now = httpdate::parse_http_date("Fri, 31 Dec 1999 23:59:00 GMT").unwrap();
        for (header, seconds) in [
            ("7", Some(7)),
            ("0", Some(1)),
            ("301", Some(300)),
            ("99999999999999999999999", Some(300)),
            ("Fri, 31 Dec 1999 23:59:59 GMT", Some(59)),
            ("Fri, 31 Dec 1999 23:00:00 GMT", Some(1)),
            ("-1", None),
            ("", None),
        ] {
            let after = retry_after(header, now);
            assert_eq!(after, seconds.map(Duration::from_secs), "{header}");
        }
    }

    #[test]
    fn only_a_list_of_sent_ids_fails_individual_events() {
        let sent = [Uuid::new_v4(), Uuid::new_v4()];
        let failed = |body: &str| named(body.as_bytes(), &sent).ok();
        for body in ["", "OK", "[]", "{}", r#"{"failed":null}"#] {
            assert_eq!(failed(body), Some(HashSet::new()), "{body}");
        }
        for nothing in ["0", "0.0", "false", "[]", "{}", r#""""#, r#""0""#] {
            let body = format!("{{\"ok\":2,\"failed\":{nothing}}}");
            assert_eq!(failed(&body), Some(HashSet::new()), "{body}");
        }
        let listing = |id: Uuid| format!("\u{feff}{{\"failed\":[\"{id}\"]}}");
        assert_eq!(failed(&listing(sent[1])), Some([sent[1]].into()));
        for body in [
            &listing(Uuid::new_v4()),
            r#"{"failed":[0]}"#,
            r#"{"failed":true}"#,
            r#"{"failed":1}"#,
        ] {
            assert_eq!(failed(body), None, "{body}");
        }
    }
}
