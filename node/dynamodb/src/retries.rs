//! The attempts of one SDK call.
//!
//! An AWS SDK sends the same *invocation ID* with each attempt, counts the attempts, and shows its application only the last response. That
//! response must therefore describe all attempts. An attempt is *in doubt* if an earlier one may have been applied, or may still be.
//! `write/earlier.rs` and `write/markers.rs` resolve the doubt. If they cannot, the response says that the outcome is unknown.
//!
//! Without a reliable count, any attempt may be a retry. In a voting region, all attempts then use the marker, so at most one is applied.

use std::sync::Mutex;

use hansa_node::endpoint::Address;

use crate::digest::digest;
use crate::error::{Error, Result};
use crate::lock::lock;

/// The rejected attempts that a node remembers. The retry of a forgotten one is in doubt.
const REJECTIONS_MAX: usize = 1 << 14;

/// The SDKs whose retry can have the number of a first attempt, as `User-Agent` names them. Some releases for Ruby count from 0. The other
/// two use libcurl, which repeats a request unchanged if a reused connection closes before the response.
const MISCOUNTING_SDKS: [&str; 3] = ["aws-sdk-ruby", "aws-sdk-php", "aws-sdk-cpp"];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    /// A digest of the invocation ID, if the request has one.
    pub(crate) invocation: Option<u128>,
    /// Counts from 1.
    pub(crate) number: u32,
    /// Whether the number 1 shows that this is the first attempt.
    pub(crate) is_counted: bool,
    pub(crate) is_in_doubt: bool,
}

impl Attempt {
    /// The attempt of a client that does not retry.
    pub(crate) const ONLY: Attempt = Attempt {
        invocation: None,
        number: 1,
        is_counted: true,
        is_in_doubt: false,
    };

    /// Reads the headers that this function looks up.
    pub(crate) fn of<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Attempt {
        let counted = header("amz-sdk-request").and_then(|it| {
            let mut parts = it.split(';');
            parts.find_map(|it| it.trim().strip_prefix("attempt=")?.parse().ok())
        });
        // The SDKs for PHP and Android begin their headers with `aws`. They and version 1 of the Java SDK send the number of retries,
        // followed by other figures.
        let id = header("amz-sdk-invocation-id").or_else(|| header("aws-sdk-invocation-id"));
        let retries = header("amz-sdk-retry").or_else(|| header("aws-sdk-retry"));
        let retries = retries.and_then(|it| it.split('/').next()?.parse().ok());
        let number = counted.or(retries.map(|it: u32| it.saturating_add(1)));
        let agent = header("user-agent").unwrap_or_default();
        let is_counted = number.is_some() && !MISCOUNTING_SDKS.iter().any(|it| agent.contains(*it));
        let number = number.unwrap_or(1).max(1);
        Attempt {
            invocation: id
                .filter(|it| !it.is_empty())
                .map(|it| digest(&[it.as_bytes()])),
            number,
            is_counted,
            is_in_doubt: number > 1,
        }
    }
}

/// Identifies one write in all attempts of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteId {
    pub(crate) digest: u128,
    pub(crate) attempt: Attempt,
}

impl WriteId {
    /// Returns `None` if the request has no invocation ID.
    pub(crate) fn new(attempt: Attempt, user: &str, target: &str, body: &[u8]) -> Option<WriteId> {
        let invocation = attempt.invocation?.to_be_bytes();
        let digest = digest(&[&invocation, user.as_bytes(), target.as_bytes(), body]);
        Some(WriteId { digest, attempt })
    }

    /// The ID for one item of the request.
    pub(crate) fn of_item(self, item: &Address) -> WriteId {
        let digest = digest(&[&self.digest.to_be_bytes(), &item.key, &item.sort]);
        WriteId { digest, ..self }
    }
}

/// The invocations whose attempts this node has all rejected, each with the number of its last attempt.
pub(crate) struct Rejections(Mutex<Vec<(u128, u32)>>);

impl Default for Rejections {
    fn default() -> Rejections {
        Rejections(Mutex::new(vec![(0, 0); REJECTIONS_MAX]))
    }
}

fn slot(invocation: u128) -> usize {
    invocation as usize % REJECTIONS_MAX
}

impl Rejections {
    /// Removes the doubt of an attempt whose predecessors are known to have applied nothing.
    pub(crate) fn begin(&self, attempt: Attempt) -> Attempt {
        let follows_rejection = |id: u128| lock(&self.0)[slot(id)] == (id, attempt.number - 1);
        Attempt {
            is_in_doubt: attempt.is_in_doubt && !attempt.invocation.is_some_and(follows_rejection),
            ..attempt
        }
    }

    /// Converts the result of a write's attempt to the result of all its attempts.
    pub(crate) fn end<T>(&self, attempt: Attempt, result: Result<T>) -> Result<T> {
        let error = match result {
            Err(error) if error.is_temporary() && !error.may_have_applied() => error,
            other => return other,
        };
        if attempt.is_in_doubt {
            return Err(Error::earlier_attempt_unknown(error.reason));
        }
        if let Some(id) = attempt.invocation {
            lock(&self.0)[slot(id)] = (id, attempt.number);
        }
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(headers: &[(&str, &str)]) -> Attempt {
        Attempt::of(|name| headers.iter().find(|it| it.0 == name).map(|it| it.1))
    }

    fn numbered(id: &str, number: u32) -> Attempt {
        let count = format!("ttl=20270101T000000Z; attempt={number}; max=10");
        attempt(&[("amz-sdk-invocation-id", id), ("amz-sdk-request", &count)])
    }

    #[test]
    fn attempts_are_counted_from_either_header() {
        assert_eq!(numbered("a", 3).number, 3);
        assert_eq!(attempt(&[("amz-sdk-retry", "1/25/495")]).number, 2);
        for first in ["", "attempt=0", "attempt=x", "max=3", "attempt=99999999999"] {
            let parsed = attempt(&[("amz-sdk-request", first)]);
            assert!(parsed.number == 1 && !parsed.is_in_doubt, "{first}");
        }
    }

    #[test]
    fn headers_of_the_php_sdk_identify_a_call() {
        let parsed = attempt(&[("aws-sdk-invocation-id", "a"), ("aws-sdk-retry", "1/50")]);
        assert_eq!(parsed.invocation, numbered("a", 1).invocation);
        assert!(parsed.number == 2 && parsed.is_counted && parsed.is_in_doubt);
    }

    #[test]
    fn attempt_is_not_counted_without_a_valid_number_or_from_ruby() {
        assert!(numbered("a", 1).is_counted);
        assert!(!attempt(&[("amz-sdk-invocation-id", "a")]).is_counted);
        assert!(!attempt(&[("amz-sdk-request", "attempt=x")]).is_counted);
        let ruby = ("user-agent", "aws-sdk-ruby3/3.168.1 ruby/3.1.2");
        assert!(!attempt(&[("amz-sdk-request", "attempt=1; max=3"), ruby]).is_counted);
    }

    #[test]
    fn rejection_keeps_its_error_only_if_all_earlier_attempts_were_rejected_here() {
        let rejections = Rejections::default();
        let status = |id, number, error: Error| {
            let attempt = rejections.begin(numbered(id, number));
            let error = rejections.end::<()>(attempt, Err(error)).unwrap_err();
            assert!(error.status() != 500 || !error.message.contains("nothing"));
            error.status()
        };
        assert_eq!(
            [1, 2].map(|it| status("a", it, Error::timed_out())),
            [503; 2]
        );
        // Another node has served the third attempt.
        assert_eq!(
            [4, 5].map(|it| status("a", it, Error::timed_out())),
            [500; 2]
        );
        assert_eq!(status("b", 1, Error::internal("lost")), 500);
        assert_eq!(status("b", 2, Error::throttled("busy")), 500);
        assert_eq!(status("b", 3, Error::not_found()), 400);
    }

    #[test]
    fn write_id_depends_on_the_user_and_the_request_but_not_on_the_attempt() {
        let id = |number, user, body: &str| {
            WriteId::new(numbered("a", number), user, "PutItem", body.as_bytes())
                .map(|it| it.digest)
        };
        assert_eq!(id(1, "ada", "{}"), id(2, "ada", "{}"));
        assert_ne!(id(1, "ada", "{}"), id(1, "bob", "{}"));
        assert_ne!(id(1, "ada", "{}"), id(1, "ada", "{ }"));
        assert!(WriteId::new(Attempt::ONLY, "ada", "PutItem", b"{}").is_none());
    }
}
