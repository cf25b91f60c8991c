//! Reads restored rows as a client would, and compares them with the backup.
//!
//! An eventual read confirms most rows. The replica that serves it may not have the merge yet, so a strong read decides about the others.

use futures_util::future::join_all;
use hansa_backup::counts::add;
use hansa_consistency::clock::Hlc;
use hansa_consistency::limits::{CLOCK_AHEAD_MAX_MS, SCAN_ROWS_MAX};
use hansa_consistency::register::Bundle;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason};
use hansa_consistency::value::State;
use hansa_consistency::version::Stamp;
use hansa_proto::v1::RestoreCounts;

use super::{Merging, SavedRow};
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::SUBJECTS_AT_ONCE;
use crate::residency::permits;
use crate::service::Service;

/// The result of one read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Visible,
    /// Another write or a delete has won. For a register, this is its strong version and its timestamp.
    Superseded(Option<(u32, Hlc)>),
    Absent,
}

/// Compares a read with the state that was merged. `is_reencrypted` means that an earlier attempt may have stored other ciphertexts.
fn judge(state: &State, found: &Found, etag: &[u8], is_reencrypted: bool) -> Verdict {
    let is_same = |a: &[u8], b: &[u8]| a == b || (is_reencrypted && a.len() == b.len());
    let is_visible = match found {
        _ if etag.is_empty() => return Verdict::Absent,
        Found::Nothing => false,
        Found::Member => true,
        // Other increments are added to the restored ones. A deleted counter reads as 0.
        Found::Total(total) => *total != 0 || state.total() == Ok(0),
        Found::Value(value) => state.bytes().is_some_and(|it| is_same(it, value)),
        Found::Siblings(values) => {
            let saved = state.values();
            saved
                .iter()
                .all(|it| values.iter().any(|value| is_same(it, value)))
        }
    };
    match is_visible {
        true => Verdict::Visible,
        false => Verdict::Superseded(state.stamp().and(Stamp::version_and_time(etag))),
    }
}

impl Service {
    /// Reads merged rows back. A failed read is only counted, because the rows are written.
    pub(super) async fn read_back(&self, to: &Merging<'_>, rows: &[SavedRow]) -> RestoreCounts {
        let mut total = RestoreCounts::default();
        if self.names().holds_keys(to.target.id) {
            return total;
        }
        let at_once = match self.names().keys_of(to.target.id) {
            Some(_) => SUBJECTS_AT_ONCE,
            None => SCAN_ROWS_MAX,
        };
        for some in rows.chunks(at_once) {
            for counts in join_all(some.iter().map(|it| self.count_row(to, it))).await {
                match counts {
                    Ok(counts) => add(&mut total, counts),
                    Err(_) => total.unverified += 1,
                }
            }
        }
        total
    }

    async fn count_row(
        &self,
        to: &Merging<'_>,
        saved: &SavedRow,
    ) -> Result<RestoreCounts, Failure> {
        let (state, mut counts) = (&saved.state, RestoreCounts::default());
        if !state.is_found(Hlc::ZERO) {
            return Ok(counts);
        }
        let mut verdict = self.read_restored(to, saved, Level::Eventual).await?;
        let is_final = match (verdict, state.stamp()) {
            (Verdict::Superseded(Some(winner)), Some(own)) => {
                winner > (own.strong_version, own.hlc)
            }
            _ => verdict == Verdict::Visible,
        };
        // The replica's clock may be ahead of this node's clock.
        let has_expired = || state.is_expired(Hlc::from_ms(self.hlc().ms() + CLOCK_AHEAD_MAX_MS));
        if !is_final && !has_expired() {
            verdict = self.read_restored(to, saved, Level::Strong).await?;
        }
        match verdict {
            Verdict::Visible => match self.has_subject_key(to, saved).await? {
                true => counts.visible = 1,
                false => counts.keyless = 1,
            },
            _ if has_expired() => counts.expired = 1,
            Verdict::Superseded(winner) => {
                (counts.superseded, counts.superseded_ms) = (1, winner.map_or(0, |it| it.1.ms()));
            }
            // The row was deleted after the backup, and its tombstone has been collected.
            Verdict::Absent if !to.replaces_lost && saved.cluster == self.names().cluster() => {
                counts.superseded = 1
            }
            Verdict::Absent => counts.missing = 1,
        }
        Ok(counts)
    }

    async fn read_restored(
        &self,
        to: &Merging<'_>,
        saved: &SavedRow,
        level: Level,
    ) -> Result<Verdict, Failure> {
        let get = plain(Command::Get(saved.row.clone()), level, 0, to.deadline);
        let read = self.read_within_budget(get, |reply| match reply.answer {
            Answer::Read { found, etag, .. } => {
                Ok(judge(&saved.state, &found, &etag, to.is_reencrypted))
            }
            _ => Err(Failure::internal("a read returned no row")),
        });
        match read.await {
            Ok(verdict) => verdict,
            // The counter exists, but its total is too large.
            Err(failure) if failure.has_reason(Reason::Overflow) => Ok(Verdict::Visible),
            Err(failure) => Err(failure),
        }
    }

    /// Whether the cluster can decrypt the row. This is true for a row that is not encrypted per subject.
    async fn has_subject_key(&self, to: &Merging<'_>, saved: &SavedRow) -> Result<bool, Failure> {
        let (names, id) = (self.names(), to.target.id);
        let Some(keys) = names.keys_of(id).filter(|_| !to.is_reencrypted) else {
            return Ok(true);
        };
        if !permits(&names, keys, self.region()) {
            return Err(Failure::residency(
                "the subject's key",
                names.holder_names(keys),
            ));
        }
        let parts = saved.row.parts();
        let parts = parts.ok_or_else(|| Failure::internal("a restored row has an invalid key"))?;
        let (sort, values) = if to.target.is_bundle() {
            let bundle = Bundle::of(saved.state.bytes());
            let bundle = bundle.map_err(|error| Failure::invalid("page", error.to_string()))?;
            let first = bundle
                .registers()
                .map(|(sort, value)| (sort.clone(), vec![value.clone()]))
                .next();
            first.unwrap_or_default()
        } else {
            (parts.sort, saved.state.values())
        };
        if values.is_empty() {
            return Ok(true);
        }
        let name = (id, &parts.partition[..], &sort[..]);
        let readable = self.reencrypt(name, names.keyspace_name(id), values, to.deadline);
        Ok(!readable.await?.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::value::{Actor, Counter};
    use hansa_consistency::version::{Ballot, Tag};

    use super::*;

    #[test]
    fn read_is_visible_only_if_it_includes_the_restored_value() {
        let stamp = |ms| Stamp {
            strong_version: 1,
            hlc: Hlc::from_ms(ms),
            tag: Tag::Strong(Ballot::ZERO, 0),
        };
        let register = State::register(stamp(5), Some("old".into()));
        let counter = State::Counter(Counter::of(Actor::Strong, (4, 0)));
        let (later, value) = (stamp(9).ordered_bytes(), |it: &'static str| {
            Found::Value(it.into())
        });
        let lost = Verdict::Superseded(Some((1, Hlc::from_ms(9))));
        for (state, found, etag, verdict) in [
            (&register, value("old"), &later[..], Verdict::Visible),
            (&register, value("new"), &later[..], lost),
            (&register, Found::Nothing, &later[..], lost),
            (&register, Found::Nothing, &later[..0], Verdict::Absent),
            (&counter, Found::Total(11), &later[..], Verdict::Visible),
            (
                &counter,
                Found::Total(0),
                &later[..],
                Verdict::Superseded(None),
            ),
        ] {
            assert_eq!(judge(state, &found, etag, false), verdict, "{found:?}");
        }
        assert_eq!(
            judge(&register, &value("new"), &later, true),
            Verdict::Visible
        );
    }
}
