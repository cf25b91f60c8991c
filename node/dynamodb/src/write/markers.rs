//! A *marker* is a row in which a transaction records its request's outcome for ten minutes, so that the request is applied only once.
//!
//! | Value | Meaning |
//! | --- | --- |
//! | The request's digest as 64 hexadecimal digits, and the item for the response if it needs one | The request was applied. |
//! | `!`, and a [`Rejection`] in JSON | The client was told that nothing was applied, so a delayed attempt must not commit. |

use bytes::Bytes;
use hansa_consistency::transaction::{Observed, Write};
use hansa_node::endpoint::{Address, LocalNode};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, ensure};
use crate::limits::CLIENT_TOKEN_LASTS;
use crate::retries::{Attempt, WriteId};

const REJECTED: &[u8] = b"!";

#[derive(Serialize, Deserialize)]
struct Rejection {
    /// The attempts of this invocation are rejected up to this number.
    invocation: Option<u128>,
    attempt: u32,
    /// Other requests with the same client token are rejected if they began before this time.
    before_ms: u64,
}

/// The marker row with this ID.
pub(super) fn row(keyspace: &str, shard: u16, id: u128) -> Address {
    let name = [&b"m"[..], &id.to_be_bytes()].concat();
    Address::internal(keyspace, shard, name.into())
}

/// Whether the value of a marker says that some request was applied. That is final, so any replica can prove it.
pub(super) fn is_applied(marker: &Observed) -> bool {
    marker
        .value
        .as_ref()
        .is_some_and(|it| !it.starts_with(REJECTED))
}

/// One attempt of a request, as markers identify it.
#[derive(Clone)]
pub(crate) struct Claimant {
    digest: Bytes,
    attempt: Attempt,
    began_ms: u64,
}

impl Claimant {
    /// `digest` has 64 hexadecimal digits.
    pub(crate) fn new(node: &LocalNode, digest: String, attempt: Attempt) -> Claimant {
        Claimant {
            digest: digest.into(),
            attempt,
            began_ms: node.now_ms(),
        }
    }

    pub(crate) fn of_write(node: &LocalNode, id: WriteId) -> Claimant {
        Claimant::new(node, format!("{:064x}", id.digest), id.attempt)
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.attempt.is_in_doubt
    }

    /// Whether an earlier attempt may exist, even if this one is not known to be a retry.
    pub(super) fn may_be_retry(&self) -> bool {
        self.attempt.is_in_doubt || !self.attempt.is_counted
    }

    /// Returns the item for the response, which can be empty, if the request was applied earlier. Fails if it must not be applied now.
    pub(super) fn check(&self, markers: &[Observed]) -> Result<Option<Bytes>> {
        if let Some(value) = markers
            .iter()
            .find(|it| is_applied(it))
            .and_then(|it| it.value.as_ref())
        {
            let message =
                "Request uses the same client token as a previous, but non-identical request";
            ensure!(
                value.starts_with(&self.digest),
                Error::new("IdempotentParameterMismatchException", message)
            );
            return Ok(Some(value.slice(self.digest.len()..)));
        }
        for value in markers.iter().flat_map(|it| &it.value) {
            let rejection: Rejection =
                serde_json::from_slice(&value[REJECTED.len()..]).map_err(Error::internal)?;
            let is_late = match rejection.invocation {
                Some(id) if Some(id) == self.attempt.invocation => {
                    self.attempt.number <= rejection.attempt
                }
                _ => self.began_ms < rejection.before_ms,
            };
            ensure!(!is_late, Error::transaction_conflict());
        }
        Ok(None)
    }

    pub(super) fn applied(&self, item: &[u8]) -> Write {
        let value = [&self.digest[..], item].concat();
        Write::new(Some(value.into()), Some(CLIENT_TOKEN_LASTS))
    }

    /// Rejects this attempt and the earlier ones, and other requests that began before this time.
    pub(super) fn rejected(&self, before_ms: u64) -> Result<Write> {
        let rejection = Rejection {
            invocation: self.attempt.invocation,
            attempt: self.attempt.number,
            before_ms: before_ms.max(self.began_ms),
        };
        let json = serde_json::to_vec(&rejection).map_err(Error::internal)?;
        let value = [REJECTED, &json].concat();
        Ok(Write::new(Some(value.into()), Some(CLIENT_TOKEN_LASTS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claimant(request: u8, invocation: u128, number: u32, began_ms: u64) -> Claimant {
        Claimant {
            digest: format!("{request:064x}").into(),
            attempt: Attempt {
                invocation: Some(invocation),
                number,
                is_counted: true,
                is_in_doubt: number > 1,
            },
            began_ms,
        }
    }

    fn stored(write: Write) -> [Observed; 2] {
        let marker = Observed {
            value: write.value,
            ..Observed::default()
        };
        [Observed::default(), marker]
    }

    #[test]
    fn applied_request_is_replayed_and_another_request_is_rejected() {
        let markers = stored(claimant(1, 7, 1, 0).applied(b"{}"));
        assert_eq!(claimant(1, 8, 1, 5).check(&markers), Ok(Some("{}".into())));
        let other = claimant(2, 8, 1, 5).check(&markers).unwrap_err();
        assert_eq!(other.kind, "IdempotentParameterMismatchException");
    }

    #[test]
    fn rejection_stops_delayed_attempts_but_not_later_ones() {
        let markers = stored(claimant(1, 7, 2, 100).rejected(200).unwrap());
        let may_apply = |it: Claimant| it.check(&markers) == Ok(None);
        assert!(!may_apply(claimant(1, 7, 1, 900)));
        assert!(may_apply(claimant(1, 7, 3, 150)));
        assert!(!may_apply(claimant(1, 8, 1, 150)));
        assert!(may_apply(claimant(1, 8, 1, 200)));
    }
}
