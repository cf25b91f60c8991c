//! Edge sites: the link that runs at a site, and the messages that it exchanges with its hub.
//!
//! A *site* is a one-node cluster that connects to a central cluster, the *hub*, as a user. It copies rows down with a change stream, and
//! sends its own writes up from its log, in *pages*. The hub never waits for a site, and stores only one small record for it.
//! `docs/operate/edge-sites.md` is the manual, and decision 0045 gives the reasons.
//!
//! # Reading order
//!
//! 1. `proto/proto/hansa/v1/sites.proto`: the calls.
//! 2. `consistency/src/sites.rs`: the rules. `sites/messages.rs` converts their types.
//! 3. `sites/link.rs` and its directory: the site's side.
//! 4. `service/hub.rs` and its directory: the hub's side, which is a higher layer because it reads change streams.

mod link;
pub(super) mod messages;

use hansa_consistency::key::Row;
use hansa_consistency::request::Command;
use hansa_consistency::sites;
use hansa_proto::v1;

pub(super) use self::link::Link;
use self::messages::Convert as _;
use crate::failure::Failure;

/// The most counters that one download may name.
pub(super) const COUNTERS_MAX: usize = 1000;

/// The number of rows, or groups of rows, that one page reads or writes concurrently.
pub(super) const ROWS_AT_ONCE: usize = 128;

/// A message with only the key of a row.
pub(super) fn keyed(row: &Row) -> Result<v1::SiteRow, Failure> {
    Ok(sites::keyed(row)?.convert())
}

/// Combines changes to the partition key of `key` into one log entry.
pub(super) fn one_write(key: Row, mut changes: Vec<Command>) -> Command {
    match changes.len() {
        1 => changes.swap_remove(0),
        _ => Command::Atomic(key, changes),
    }
}
