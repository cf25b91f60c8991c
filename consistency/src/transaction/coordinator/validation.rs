//! Validates that the values of a plan are a snapshot. A group without writes needs no attempt, and compares its values with strong reads
//! instead.

use super::Coordinator;
use super::attempt::Part;
use super::errors::not_applied;
use super::plan::Plan;
use crate::key::Row;
use crate::register::fence::fence_of;
use crate::request::Refusal;
use crate::transaction::{Host, IntentStep, Member, Observed};

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Returns whether strong reads prove that the values are a snapshot. A strong write took effect before it could be read locally, so
    /// if it is still current, it was current when this round began.
    pub(super) async fn validate(&mut self, plan: &mut Plan) -> bool {
        let is_read = |at: &usize| plan.rows[*at].read.is_some();
        let read: Vec<usize> = (0..plan.rows.len()).filter(is_read).collect();
        let wanted = read.iter().map(|at| &plan.rows[*at]);
        let wanted: Vec<_> = wanted
            .map(|it| (&it.row, &*self.members[it.users[0]].call))
            .collect();
        let results = self.reader.read_strong(&wanted).await;
        let errors = read.iter().zip(&results);
        let errors: Vec<_> = errors
            .filter_map(|(at, it)| Some((Part::Row(*at), it.clone().err()?)))
            .collect();
        if !errors.is_empty() {
            self.dismiss_failed(plan, errors);
            self.contended.clear();
            return false;
        }
        self.contended.clear();
        let (reader, mut is_ordered) = (&mut self.reader, true);
        for (at, strong) in read.into_iter().zip(results.into_iter().flatten()) {
            let (row, etag) = (&plan.rows[at].row, plan.rows[at].read_etag());
            let expiry = plan.rows[at].read_expiry();
            let is_stale =
                |it: &Observed| it.etag != etag || expiry.is_some_and(|read| read != it.expires_at);
            if strong.as_ref().is_none_or(is_stale) {
                self.contended.insert(row.clone());
                let replaced = strong
                    .is_some()
                    .then(|| (row.clone(), etag.clone(), expiry));
                reader.outdated.extend(replaced);
            }
            // An eventual write or an expiry takes effect only when a strong operation returns it, so it needs two rounds. So does a
            // regional write, which may come from another region.
            let is_weak = !etag.is_empty() && fence_of(&etag).is_none();
            is_ordered &= !is_weak || reader.confirmed.get(row) == strong.as_ref();
            match strong {
                Some(strong) => reader.confirmed.insert(row.clone(), strong),
                None => reader.confirmed.remove(row),
            };
        }
        is_ordered && self.contended.is_empty()
    }

    /// Makes younger writes wait, so that the rows stop changing once the older writes have ended.
    pub(super) async fn claim(&mut self, rows: Vec<Row>) -> Result<(), Refusal> {
        let priority = self.priority(self.start_time());
        self.remember_claims(priority, rows.clone());
        let claimed = self.steps().each(&rows, IntentStep::Claim(priority)).await;
        claimed.map(drop).map_err(not_applied)
    }
}
