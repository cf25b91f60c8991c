//! Touches at the levels `eventual` and `session` (`value/touch.rs`).
//!
//! A touch always appends an entry, even if it changes nothing. Retries and `ack_regions` therefore work as for any other write. It builds
//! only on the applied row, because it must not spread a write that may never be committed.

use crate::clock::Hlc;
use crate::key::Row;
use crate::record::Change;
use crate::request::{Answer, Command, Refusal, Request};
use crate::value::Touch;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// If the request is a touch, returns it with the token that it would have after a read of its row. The reply reveals the row's state,
    /// and the entry can bring the value to a replica that lacks the value's dependencies.
    pub(super) fn touch_after_read(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
    ) -> Result<Option<Request>, Refusal> {
        let Command::Touch(row) = &request.command else {
            return Ok(None);
        };
        let record = self
            .record(step, row)
            .map_err(|damage| self.handle_damage(step, damage))?;
        let mut request = request.clone();
        if let Some(record) = record {
            request.context.join_causes(&self.context_of(&record));
        }
        Ok(Some(request))
    }

    /// Computes the change of a touch, if any, and the answer for the client.
    pub(super) fn touch_changes(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        row: &Row,
        hlc: Hlc,
    ) -> Result<(Vec<Change>, Answer), Refusal> {
        let record = self
            .record(step, row)
            .map_err(|damage| self.handle_damage(step, damage))?;
        // The replicas have agreed that a retired row is gone, whatever this node's clock says.
        let before = record.filter(|it| !it.retired).map(|it| it.state);
        let touch = Touch::of(before.as_ref(), hlc, self.lifetime_of(request));
        let total = touch.total();
        let change = touch.change.map(|state| Change {
            row: row.clone(),
            state,
            chosen: Ballot::ZERO,
        });
        let etag = touch.etag;
        Ok((
            change.into_iter().collect(),
            Answer::Written { etag, total },
        ))
    }
}
