//! Decides whether a read must observe an earlier operation, based on their sessions and levels.

use super::index::is_strong;
use crate::history::{Level, Op, Record};

/// Whether a read must observe an operation that completed before it began. This holds for an operation of its own session if
/// the level guarantees it, for two strong operations, and for every final read.
pub(super) fn must_see(read: &Record, earlier: &Record) -> bool {
    let promised = |record: &Record| {
        let kept = record.op.is_write() && record.token_out.is_some();
        kept || matches!(record.level, Some(Level::Session | Level::Strong))
    };
    let session = read.session.is_some() && read.session == earlier.session;
    read.op == Op::Final
        || (session && promised(read) && promised(earlier))
        || (is_strong(read) && is_strong(earlier))
}
