//! Checks causality: the contexts and versions in replies never go backward in real time, and replies include the
//! required eventual writes.

use hansa_consistency::register::Action as Does;
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;

use super::calls::{Action, Call, EventualWrite, History, ObservedRow, Reply};

/// Describes the first violation of these rules:
///
/// * A strong reply's context covers the causes of every strong write that was answered before the call began, and of
///   every eventual write that the reply shows. Otherwise the session could see an effect without its cause.
/// * A register's etag is at least that of every strong reply that preceded the call. A write's etag is strictly
///   higher.
pub(super) fn broken(history: &History) -> Option<String> {
    let replies = || history.calls.iter().enumerate().filter_map(with_reply);
    for (i, call, reply) in replies() {
        let uncovered = |w: &&EventualWrite| !covers(&reply.context, &w.context);
        if history.shown(reply.seen).any(|w| uncovered(&w)) {
            return Some(format!(
                "deps: call {i} shows an eventual write whose causes its context lacks"
            ));
        }
        let earlier = replies().filter(|(_, _, r)| r.at < call.invoked);
        for (j, before, its) in earlier {
            if wrote(before, its.seen) && !covers(&reply.context, &before.operation.deps) {
                return Some(format!(
                    "deps: the context of call {i} lacks causes of call {j}, answered before it"
                ));
            }
            let back = match wrote(call, reply.seen) {
                true => reply.etag <= its.etag,
                false => reply.etag < its.etag,
            };
            if history.value_type == ValueType::Register && back {
                return Some(format!("etag: call {i} carries one not above call {j}'s"));
            }
        }
    }
    None
}

/// Describes an eventual write that is wrongly missing from a reply.
///
/// A strong operation must absorb its session's writes that its coordinator has applied, or read-your-writes would
/// fail. The last call is a read after full replication, so it must include every write. On a register, a write may be
/// overwritten, but the returned version must not be older. On a counter, each write has its own bit of the total, and
/// the check is skipped if any call is a delete.
pub(super) fn lacks_eventual(history: &History) -> Option<String> {
    let deleted = history.calls.iter().any(|c| c.action == Action::Delete);
    let lacks = |reply: &Reply, k: usize, write: &EventualWrite| match reply.seen {
        ObservedRow::Total(total) => !deleted && total >> k & 1 == 0,
        ObservedRow::Version(_) | ObservedRow::Refused(_) => reply.etag < write.etag,
    };
    let last = history.calls.len() - 1;
    let mut replies = history.calls.iter().enumerate().filter_map(with_reply);
    replies.find_map(|(i, call, reply)| {
        let writes = history.eventual.iter().enumerate();
        let mut due = writes.filter(|(k, _)| i == last || call.covered >> k & 1 == 1);
        let (k, _) = due.find(|(k, write)| lacks(reply, *k, write))?;
        Some(format!("E1: call {i} lacks eventual write {k}"))
    })
}

fn with_reply((i, call): (usize, &Call)) -> Option<(usize, &Call, &Reply)> {
    call.reply.as_ref().map(|reply| (i, call, reply))
}

fn wrote(call: &Call, seen: ObservedRow) -> bool {
    call.operation.action != Does::Read && !matches!(seen, ObservedRow::Refused(_))
}

fn covers(context: &Context, other: &Context) -> bool {
    other.iter().all(|(region, hlc)| context.get(region) >= hlc)
}
