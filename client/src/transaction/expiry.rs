//! The expiry of a row, as a transaction's function sees it.

use std::time::{Duration, SystemTime};

use crate::reply::Found;
use crate::transact::item::Item;

/// The result of [`Transaction::expiry`](crate::Transaction::expiry). The time to live of a
/// buffered write starts at the commit, so such a write does not have an expiration time yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Expiry {
    /// The row does not have a value.
    Absent,
    /// The value never expires.
    Never,
    /// The value expires at this time, according to the servers' clocks.
    At(SystemTime),
    /// The function has written the value with this time to live.
    Ttl(Duration),
    /// The function has written the value without a time to live, so the keyspace's default applies.
    KeyspaceDefault,
}

impl Expiry {
    pub(super) fn of_stored(found: &Found) -> Expiry {
        match found.value {
            Some(_) => found.expires_at.map_or(Expiry::Never, Expiry::At),
            None => Expiry::Absent,
        }
    }

    /// The expiry that a write sets if it does not keep an earlier expiry.
    pub(super) fn of_write(item: &Item) -> Expiry {
        match item.new_value() {
            Some(_) => item.ttl.map_or(Expiry::KeyspaceDefault, Expiry::Ttl),
            None => Expiry::Absent,
        }
    }
}
