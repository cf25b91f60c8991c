//! The *upload record*: a strong register in which the hub stores, for one site, the ID of its data and the last page of each keyspace.
//!
//! A site gives each page a random ID and stores it before it sends the page. Every request lists the IDs that the hub may have recorded, for
//! all keyspaces. If the record has any other ID, another copy of the site's data has uploaded since, so the caller was rolled back or
//! cloned. A site without writes sends an empty page periodically, so this also holds for an idle site.
//!
//! The record also *pins* the strong versions of deleted rows that a request may still merge. Without a pin, the row's version would return
//! to 0 when its tombstone is collected, and a delayed merge with the old version would beat the site's newer writes.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::apply::PAGE_ROWS_MAX;
use super::fault::Fault;
use super::host::RecordHost;
use super::messages::{Page, Report, SiteStatus, UploadRequest};
use crate::key::{KeyspaceId, Row};
use crate::mutants::{Mutant, Rules};

/// The number of replaced data directories that a record remembers, so that none of them can return after a later reset.
const REPLACED_MAX: usize = 16;

/// How often a change is repeated if the record changes concurrently. Only repeats of one page and a reset compete.
const RECORD_ATTEMPTS_MAX: usize = 4;

/// The most pins in a record: one full page, and some rows of unfinished pages. A pin takes at most 34 bytes.
pub const PINS_MAX: usize = PAGE_ROWS_MAX + 2000;

/// Strong versions by [`pin_key`].
pub(super) type Pins = BTreeMap<u64, u32>;

/// Identifies a row in [`Pins`]. Its position would not do, because a held row is sent again in another page.
pub(super) fn pin_key(row: &Row) -> u64 {
    xxh3_64(row.as_bytes())
}

/// A keyspace that holds counters.
#[derive(Clone, Copy)]
pub(super) struct Counters {
    pub(super) id: KeyspaceId,
    /// Whether it was restored or resumed, so that it takes the totals that a site had in an earlier keyspace.
    pub(super) is_successor: bool,
}

/// A request's page, as the steps that change the [`UploadRecord`] need it.
pub(super) struct PageUpload<'a> {
    pub(super) request: &'a UploadRequest,
    pub(super) status: &'a SiteStatus,
    /// The page's keyspace, if it holds counters.
    pub(super) counters: Option<Counters>,
    /// Every register of the page, with version 0 if the request does not need to pin it.
    pub(super) rows: Pins,
    pub(super) rules: Rules,
}

/// What the hub knows about one site. Times are in Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UploadRecord {
    /// `None` before the first page.
    pub site_id: Option<u64>,
    pub replaced: Vec<u64>,
    pub is_reset: bool,
    /// The last page of each keyspace. The empty name has the last page without rows.
    pub last: BTreeMap<String, LastPage>,
    pub last_contact_ms: u64,
    pub last_page_ms: u64,
    pub pages: u64,
    pub unsent_bytes: u64,
    pub lag_ms: u64,
    /// A pin stays until a page with its row is applied, even if its own page or the site's data is replaced.
    pub pins: BTreeMap<u64, u32>,
    /// The number of claims of pages with pinned rows.
    pub pin_claims: u64,
    /// Absent for a site of version 0.3.0, and before stored format 5.
    pub report: Option<Report>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LastPage {
    pub id: u64,
    /// Whether all rows are merged.
    pub is_applied: bool,
    /// For counters, the numbers of the keyspace at the site and at the hub.
    pub counters: Option<(u32, u16)>,
    /// The cluster time after the last row was merged. Absent before stored format 5.
    pub applied_ms: Option<u64>,
}

impl UploadRecord {
    /// Returns the record with this page as the last one, or `None` if it already is. `counters` is the page's keyspace if that holds counters.
    pub(super) fn claimed_by(
        &self,
        request: &UploadRequest,
        counters: Option<Counters>,
        rules: Rules,
    ) -> Result<Option<UploadRecord>, Fault> {
        let page = &request.page;
        let mut next = self.continued_by(request, rules)?;
        let is_successor = counters.is_some_and(|it| it.is_successor);
        let counters = counters.map(|it| (page.instance, it.id.0));
        let last = next.last.insert(
            page.keyspace.clone(),
            LastPage {
                id: page.id,
                is_applied: false,
                counters,
                applied_ms: None,
            },
        );
        if last.is_some_and(|it| it.id == page.id) {
            return Ok(None);
        }
        if let Some((before, now)) = last.and_then(|it| it.counters).zip(counters)
            && before.0 == now.0
            && before.1 != now.1
            && !is_successor
        {
            let message = format!(
                "the hub's keyspace was purged and created again, so the site's totals would bring back old increments; nothing was \
                 applied. Restore the keyspace, or run `hansa site resume {0}` at the hub to accept those totals. To start from zero \
                 instead, run `hansa keyspace drop {0} --purge` at the site, which discards its unsent writes to that keyspace",
                page.keyspace
            );
            return Err(Fault::invalid("keyspace", message));
        }
        Ok(Some(next))
    }

    pub(super) fn has_applied(&self, page: &Page) -> bool {
        self.last
            .get(&page.keyspace)
            .is_some_and(|it| it.id == page.id && it.is_applied)
    }

    /// When this page was applied, or 0 if that is not recorded.
    pub(super) fn applied_ms(&self, page: &Page) -> u64 {
        let last = self.last.get(&page.keyspace).filter(|it| it.id == page.id);
        last.and_then(|it| it.applied_ms).unwrap_or(0)
    }

    pub(super) fn pin_claims(&self) -> u64 {
        self.pin_claims
    }

    /// The lowest strong version with which a request may merge the row.
    pub(super) fn pinned_version(&self, row: &Row) -> u32 {
        self.pins.get(&pin_key(row)).copied().unwrap_or(0)
    }

    /// The step before the merge: claims the page and pins its rows. Returns `None` if the record needs no change. `pin_claims` is the result
    /// of [`Self::pin_claims`] from before the request read the rows.
    pub(super) fn claim_and_pin(
        &self,
        upload: &PageUpload<'_>,
        pin_claims: u64,
    ) -> Result<Option<UploadRecord>, Fault> {
        let pin_claims = match upload.rules.broken(Mutant::SiteClaimAfterOtherClaim) {
            true => self.pin_claims,
            false => pin_claims,
        };
        let Some(mut claimed) = self.claim_unfinished(upload, pin_claims)? else {
            return Ok(None);
        };
        if upload.rules.broken(Mutant::SiteNextPageUnpins) && claimed.last != self.last {
            claimed.pins.clear();
        }
        let mut next = claimed.with_pins(&upload.rows)?;
        if upload.rules.broken(Mutant::SiteRepeatReusesPins) && next.pins == self.pins {
            next.pin_claims = self.pin_claims;
        }
        Ok((next != *self).then_some(next))
    }

    /// The step after the merge: drops the page's pins, and marks the page as applied. Returns `None` if another request has done so.
    /// `pin_claims` is the result of [`Self::pin_claims`] after the request's own claim.
    pub(super) fn unpin_and_finish(
        &self,
        upload: &PageUpload<'_>,
        pin_claims: u64,
        now_ms: u64,
        cluster_ms: u64,
    ) -> Result<Option<UploadRecord>, Fault> {
        let pin_claims = match upload.rules.broken(Mutant::SiteFinishAfterOtherClaim) {
            true => self.pin_claims,
            false => pin_claims,
        };
        let Some(claimed) = self.claim_unfinished(upload, pin_claims)? else {
            return Ok(None);
        };
        let mut next = claimed.without_pins(&upload.rows);
        if upload.rules.broken(Mutant::SitePageUnpinsAllRows) {
            next.pins.clear();
        }
        Ok(next.after_applying(upload.status, &upload.request.page, now_ms, cluster_ms))
    }

    /// Returns the record with this page as the last one, or `None` if another request has finished the page.
    fn claim_unfinished(
        &self,
        upload: &PageUpload<'_>,
        pin_claims: u64,
    ) -> Result<Option<UploadRecord>, Fault> {
        let claimed = self.claimed_by(upload.request, upload.counters, upload.rules)?;
        let claimed = claimed.unwrap_or_else(|| self.clone());
        if claimed.has_applied(&upload.request.page) {
            return Ok(None);
        }
        claimed.check_pin_claims(pin_claims)?;
        Ok(Some(claimed))
    }

    /// Fails if another request has claimed pinned rows since [`Self::pin_claims`] returned `expected`. The request that finishes a page
    /// has therefore read the rows after every other request that can still merge them with a pinned version.
    fn check_pin_claims(&self, expected: u64) -> Result<(), Fault> {
        if self.pin_claims == expected {
            return Ok(());
        }
        Err(Fault::overloaded(
            "the hub is applying another request of this site; try again",
        ))
    }

    /// Adds a request's pins to its claim.
    fn with_pins(mut self, rows: &Pins) -> Result<UploadRecord, Fault> {
        for (key, version) in rows.iter().filter(|it| *it.1 > 0) {
            let pinned = self.pins.entry(*key).or_default();
            *pinned = (*pinned).max(*version);
        }
        if self.pins.len() > PINS_MAX {
            return Err(Fault::overloaded(
                "the site's unfinished pages write too many rows that the hub has deleted; try again after the hub has collected their \
                 tombstones",
            ));
        }
        if self.pins.keys().any(|it| rows.contains_key(it)) {
            self.pin_claims += 1;
        }
        Ok(self)
    }

    /// Drops the pins of the rows of an applied page.
    fn without_pins(mut self, rows: &Pins) -> UploadRecord {
        self.pins.retain(|key, _| !rows.contains_key(key));
        self
    }

    /// Returns the record after the claimed page is applied, or `None` if that is already recorded.
    fn after_applying(
        mut self,
        status: &SiteStatus,
        page: &Page,
        now_ms: u64,
        cluster_ms: u64,
    ) -> Option<UploadRecord> {
        let last = self
            .last
            .get_mut(&page.keyspace)
            .filter(|it| !it.is_applied)?;
        (last.is_applied, last.applied_ms) = (true, Some(cluster_ms));
        if let Some(report) = &status.report {
            self.report.clone_from(report);
        }
        if !page.rows.is_empty() {
            (self.last_page_ms, self.pages) = (now_ms, self.pages + 1);
        }
        (self.last_contact_ms, self.unsent_bytes, self.lag_ms) =
            (now_ms, status.unsent_bytes, status.lag_ms);
        Some(self)
    }

    /// Returns the record that the caller's data continues, which is a new one if the caller replaces the site's data.
    fn continued_by(&self, request: &UploadRequest, rules: Rules) -> Result<UploadRecord, Fault> {
        let name = &request.name;
        let knows = |(keyspace, last): (&String, &LastPage)| {
            if rules.broken(Mutant::SiteCheckedInOneLane) && *keyspace != request.page.keyspace {
                return true;
            }
            let mut positions = request.positions.iter();
            positions.any(|it| it.keyspace == *keyspace && it.pages.contains(&last.id))
        };
        let why = match self.site_id {
            Some(id) if id == request.site_id && self.last.iter().all(knows) => {
                return Ok(self.clone());
            }
            Some(id) if id == request.site_id => format!(
                "the data directory of site `{name}` was rolled back or copied, because the hub has received pages that it does not know. \
                 Stop this site if the original still runs. Otherwise export its data, run `hansa site reset {name}` at the hub, and start \
                 the site with an empty directory"
            ),
            _ if self.replaced.contains(&request.site_id)
                && !rules.broken(Mutant::SiteReplacedDirectoryReturns) =>
            {
                format!(
                    "this data directory of site `{name}` was replaced by a newer one. Export its data if you need it, and stop this site"
                )
            }
            Some(_) if !self.is_reset => format!(
                "site `{name}` has already connected with another data directory. To replace that directory, run `hansa site reset \
                 {name}` at the hub. A second site needs its own user"
            ),
            before => {
                let replaced = before.iter().chain(&self.replaced).copied();
                return Ok(UploadRecord {
                    site_id: Some(request.site_id),
                    replaced: replaced.take(REPLACED_MAX).collect(),
                    pins: match rules.broken(Mutant::SiteResetUnpins) {
                        true => Pins::new(),
                        false => self.pins.clone(),
                    },
                    pin_claims: self.pin_claims,
                    ..UploadRecord::default()
                });
            }
        };
        Err(Fault::Diverged(why))
    }

    /// The record after a reset, or `None` if it needs no change.
    pub fn reset(&self) -> Option<UploadRecord> {
        (self.site_id.is_some() && !self.is_reset).then(|| UploadRecord {
            is_reset: true,
            ..self.clone()
        })
    }
}

/// Replaces a site's record with the result of `change`, unless that is `None`. `read` is the result of a strong read or of this function.
pub async fn change_record<H: RecordHost>(
    host: &H,
    mut read: (UploadRecord, H::Version),
    change: impl Fn(&UploadRecord) -> Result<Option<UploadRecord>, Fault>,
) -> Result<(UploadRecord, H::Version), H::Error> {
    for _ in 0..RECORD_ATTEMPTS_MAX {
        let (record, mut version) = read;
        let Some(next) = change(&record)? else {
            return Ok((record, version));
        };
        if host.rules().broken(Mutant::SiteRecordWrittenBlindly) {
            version = host.read_record().await?.1;
        }
        if let Some(version) = host.replace_record(version, &next).await? {
            return Ok((next, version));
        }
        read = host.read_record().await?;
    }
    let message = "the site's record keeps being changed by concurrent requests; try again";
    Err(Fault::overloaded(message).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sites::UploadPosition;

    /// Sends the page `id` of a keyspace from a site that knows these pages.
    fn send(
        record: &mut UploadRecord,
        site_id: u64,
        (keyspace, id): (&str, u64),
        known: &[(&str, &[u64])],
    ) -> &'static str {
        let position = |(keyspace, pages): &(&str, &[u64])| UploadPosition {
            keyspace: (*keyspace).to_owned(),
            pages: pages.to_vec(),
        };
        let page = Page {
            id,
            keyspace: keyspace.to_owned(),
            ..Page::default()
        };
        let request = UploadRequest {
            site_id,
            page,
            positions: known.iter().map(position).collect(),
            ..UploadRequest::default()
        };
        match record.claimed_by(&request, None, Rules::default()) {
            Ok(Some(next)) => {
                *record = next;
                "new"
            }
            Ok(None) => "repeat",
            Err(Fault::Diverged(_)) => "SITE_DIVERGED",
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_page_is_applied_once_and_only_after_all_earlier_pages() {
        let record = &mut UploadRecord::default();
        assert_eq!(send(record, 7, ("", 1), &[("", &[1])]), "new");
        assert_eq!(send(record, 7, ("a", 2), &[("", &[1]), ("a", &[2])]), "new");
        assert_eq!(
            send(record, 7, ("a", 2), &[("", &[1]), ("a", &[2])]),
            "repeat"
        );
        assert_eq!(
            send(record, 7, ("a", 3), &[("", &[1]), ("a", &[2, 3])]),
            "new"
        );
        // A delayed repeat, and a copy from before page 3 that writes to another keyspace.
        assert_eq!(
            send(record, 7, ("a", 2), &[("", &[1]), ("a", &[2])]),
            "SITE_DIVERGED"
        );
        assert_eq!(
            send(record, 7, ("b", 4), &[("", &[1]), ("a", &[2]), ("b", &[4])]),
            "SITE_DIVERGED"
        );
    }

    #[test]
    fn a_reset_admits_one_new_directory_and_never_a_replaced_one() {
        let record = &mut UploadRecord::default();
        assert_eq!(record.reset(), None);
        assert_eq!(send(record, 7, ("", 1), &[("", &[1])]), "new");
        assert_eq!(send(record, 8, ("", 5), &[("", &[5])]), "SITE_DIVERGED");
        *record = record.reset().unwrap();
        assert_eq!(send(record, 7, ("", 2), &[("", &[1, 2])]), "new");
        assert_eq!(send(record, 7, ("", 3), &[("", &[1, 3])]), "SITE_DIVERGED");
        assert_eq!(send(record, 8, ("", 5), &[("", &[5])]), "new");
        assert_eq!(send(record, 9, ("", 6), &[("", &[6])]), "SITE_DIVERGED");
        *record = record.reset().unwrap();
        assert_eq!(send(record, 7, ("", 4), &[("", &[2, 4])]), "SITE_DIVERGED");
    }

    #[test]
    fn pins_leave_the_record_unchanged_for_a_page_without_pinned_rows() {
        let record = UploadRecord::default().with_pins(&Pins::from([(1, 3)]));
        let record = record.unwrap();
        let next = record.clone().with_pins(&Pins::from([(2, 0)]));
        assert_eq!(next.unwrap(), record);
    }

    #[test]
    fn pins_keep_the_highest_version_and_only_the_last_claim_can_finish() {
        let row = Row::new(KeyspaceId(1), 1, b"a", b"", None).unwrap();
        let rows = |version: u32| Pins::from([(pin_key(&row), version)]);
        let mut record = UploadRecord::default().with_pins(&rows(3)).unwrap();
        for (read, pinned) in [(0, 3), (2, 3), (3, 3), (4, 4)] {
            let before = record.pin_claims();
            record = record.with_pins(&rows(read)).unwrap();
            assert_eq!(record.pinned_version(&row), pinned);
            let failure = record.check_pin_claims(before).unwrap_err();
            assert!(matches!(failure, Fault::Overloaded(_)));
            assert!(record.check_pin_claims(record.pin_claims()).is_ok());
        }
        assert_eq!(record.without_pins(&rows(0)).pinned_version(&row), 0);
    }

    #[test]
    fn pins_outlast_other_pages_and_a_reset() {
        let pins = Pins::from([(1, 3)]);
        let mut record = UploadRecord::default();
        assert_eq!(send(&mut record, 7, ("a", 1), &[("a", &[1])]), "new");
        record = record.with_pins(&pins).unwrap();
        assert_eq!(send(&mut record, 7, ("a", 2), &[("a", &[1, 2])]), "new");
        record = record.without_pins(&Pins::from([(2, 0)])).reset().unwrap();
        assert_eq!(send(&mut record, 8, ("", 5), &[("", &[5])]), "new");
        assert_eq!((record.pins, record.pin_claims), (pins, 1));
    }

    #[test]
    fn pins_are_limited() {
        let pins: Pins = (0..PINS_MAX as u64)
            .map(|it| (u64::MAX - it, u32::MAX))
            .collect();
        let record = UploadRecord::default().with_pins(&pins).unwrap();
        let failure = record.with_pins(&Pins::from([(1, 1)])).unwrap_err();
        assert!(matches!(failure, Fault::Overloaded(_)));
    }

    #[test]
    fn totals_from_an_earlier_keyspace_are_rejected_unless_the_hubs_keyspace_succeeds_it() {
        let after = |record: &UploadRecord, id, instance, hub, is_successor| {
            let position = UploadPosition {
                keyspace: String::new(),
                pages: vec![1, id],
            };
            let page = Page {
                id,
                instance,
                ..Page::default()
            };
            let request = UploadRequest {
                page,
                positions: vec![position],
                ..UploadRequest::default()
            };
            let id = KeyspaceId(hub);
            record.claimed_by(
                &request,
                Some(Counters { id, is_successor }),
                Rules::default(),
            )
        };
        let record = after(&UploadRecord::default(), 1, 1, 5, false);
        let record = record.unwrap().unwrap();
        let Err(Fault::Invalid(_, message)) = after(&record, 2, 1, 6, false) else {
            panic!("the totals were accepted");
        };
        assert!(message.contains("site resume") && message.contains("--purge"));
        assert!(after(&record, 2, 1, 5, false).is_ok() && after(&record, 2, 2, 6, false).is_ok());
        assert!(after(&record, 2, 1, 6, true).is_ok());
    }
}
