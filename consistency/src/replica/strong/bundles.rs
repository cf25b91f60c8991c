//! Writes of bundles: whether one may be proposed at all.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::limits::{ATOMIC_CHANGES_MAX, BUNDLE_BYTES_MAX};
use crate::register::Alteration;
use crate::request::{Reason, Refusal};

/// The refusal of a write that would make a bundle too large.
pub(crate) fn full() -> Refusal {
    let message = format!(
        "the registers of this key would have more than {BUNDLE_BYTES_MAX} bytes together, names and values: delete some first, or use several keys"
    );
    Refusal::not_applied(Reason::BundleFull, message)
}

/// Whether a write of a bundle is within its bounds.
pub(crate) fn check(alteration: &Alteration) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::not_applied(Reason::Invalid, message));
    let (writes, conditions) = (&alteration.writes, &alteration.conditions);
    if !(1..=ATOMIC_CHANGES_MAX).contains(&writes.len()) {
        let count = writes.len();
        return invalid(format!(
            "there are {count} changes, 1 to {ATOMIC_CHANGES_MAX} are allowed"
        ));
    }
    if conditions.len() > ATOMIC_CHANGES_MAX {
        let count = conditions.len();
        return invalid(format!(
            "there are {count} conditions, at most {ATOMIC_CHANGES_MAX} are allowed"
        ));
    }
    if twice(writes) || twice(conditions) {
        return invalid("a register is named twice".into());
    }
    match alteration.size() {
        0..=BUNDLE_BYTES_MAX => Ok(()),
        bytes => invalid(format!(
            "the write has {bytes} bytes, names and values, {BUNDLE_BYTES_MAX} are allowed"
        )),
    }
}

fn twice(registers: &[(Bytes, Option<Bytes>)]) -> bool {
    let mut named = BTreeSet::new();
    !registers.iter().all(|(sort, _)| named.insert(sort))
}
