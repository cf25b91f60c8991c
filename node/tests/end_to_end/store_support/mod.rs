//! The helpers of the storage conformance suite that the slow tests also need.

#[path = "../../integration/store_support/mounts.rs"]
pub(crate) mod mounts;
#[path = "../../integration/store_support/say.rs"]
mod say;
