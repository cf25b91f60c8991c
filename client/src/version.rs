//! The oldest supported version of a node. An older node would ignore some options of a request, and could return more rows or store a
//! wrong expiry.

use crate::error::{Applied, Error, ErrorKind};

/// The major and the minor version.
const VERSION_MIN: (u64, u64) = (0, 5);

fn parse(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.split('.').map(|it| it.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Fails unless the node at `url` has a supported version.
pub(crate) fn check(url: &str, version: &str) -> Result<(), Error> {
    if parse(version).is_some_and(|it| it >= VERSION_MIN) {
        return Ok(());
    }
    let message = format!(
        "{url} runs Hansa `{version}`, but this client needs version 0.5.0 or later: upgrade the node"
    );
    Err(Error::new(ErrorKind::Invalid, Applied::No, "NOT_SERVED", message).with_field("endpoint"))
}
