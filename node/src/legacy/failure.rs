//! The methods of [`Failure`] that take released types.

use hansa_consistency::key::ClusterId;
use hansa_consistency::request::{Reason, Refusal};

use crate::failure::Failure;

#[doc(hidden)]
impl Failure {
    pub fn refused(reason: Reason, message: impl Into<String>) -> Failure {
        Failure::rejected(reason.into(), message)
    }

    pub fn is(&self, reason: Reason) -> bool {
        self.has_reason(reason.into())
    }

    pub fn of(cluster: ClusterId, refusal: Refusal) -> Failure {
        Failure::from_refusal(cluster, refusal.into())
    }
}
