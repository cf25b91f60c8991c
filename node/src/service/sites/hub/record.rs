//! The *upload record*: a strong register in which the hub stores, for one site, the ID of its data and the last page of each keyspace.
//!
//! A site gives each page a random ID and stores it before it sends the page. Every request lists the IDs that the hub may have recorded, for
//! all keyspaces. If the record has any other ID, another copy of the site's data has uploaded since, so the caller was rolled back or
//! cloned. A site without writes sends an empty page periodically, so this also holds for an idle site.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Found, Level};
use hansa_consistency::unstable::{Answer, Command, Reason};
use hansa_proto::v1;
use serde::{Deserialize, Serialize};

use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Edge;

/// A site counts as offline after it has missed about three contacts, in milliseconds.
const OFFLINE_AFTER_MS: u64 = 90_000;

/// The number of replaced data directories that a record remembers, so that none of them can return after a later reset.
const REPLACED_MAX: usize = 16;

/// How often a change is repeated if the record changes concurrently. Only repeats of one page and a reset compete.
const ATTEMPTS_MAX: usize = 4;

/// What the hub knows about one site. Times are in Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct UploadRecord {
    /// `None` before the first page.
    site_id: Option<u64>,
    replaced: Vec<u64>,
    is_reset: bool,
    /// The last page of each keyspace. The empty name has the last page without rows.
    last: BTreeMap<String, LastPage>,
    last_contact_ms: u64,
    last_page_ms: u64,
    pages: u64,
    unsent_bytes: u64,
    lag_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct LastPage {
    id: u64,
    /// Whether all rows are merged.
    is_applied: bool,
    /// For counters, the numbers of the keyspace at the site and at the hub.
    counters: Option<(u32, u16)>,
}

impl UploadRecord {
    /// Returns the record with this page as the last one, or `None` if it already is. `counters` is the page's keyspace if that holds counters.
    pub(super) fn claimed_by(
        &self,
        request: &v1::UploadRequest,
        page: &v1::UploadPage,
        counters: Option<KeyspaceId>,
    ) -> Result<Option<UploadRecord>, Failure> {
        let mut next = self.continued_by(request)?;
        let counters = counters.map(|it| (page.instance, it.0));
        let last = next.last.insert(
            page.keyspace.clone(),
            LastPage {
                id: page.id,
                is_applied: false,
                counters,
            },
        );
        if last.is_some_and(|it| it.id == page.id) {
            return Ok(None);
        }
        if let Some((before, now)) = last.and_then(|it| it.counters).zip(counters)
            && before.0 == now.0
            && before.1 != now.1
        {
            let message = format!(
                "the hub's keyspace was purged and created again, so the site's totals would bring back old increments; nothing was \
                 applied. Run `hansa keyspace drop {} --purge` at the site, which discards its unsent writes to that keyspace",
                page.keyspace
            );
            return Err(Failure::invalid("keyspace", message));
        }
        Ok(Some(next))
    }

    pub(super) fn has_applied(&self, page: &v1::UploadPage) -> bool {
        self.last
            .get(&page.keyspace)
            .is_some_and(|it| it.id == page.id && it.is_applied)
    }

    /// Returns the record after the claimed page is applied, or `None` if that is already recorded.
    pub(super) fn after_applying(
        mut self,
        request: &v1::UploadRequest,
        page: &v1::UploadPage,
        now_ms: u64,
    ) -> Option<UploadRecord> {
        self.last
            .get_mut(&page.keyspace)
            .filter(|it| !it.is_applied)?
            .is_applied = true;
        if !page.rows.is_empty() {
            (self.last_page_ms, self.pages) = (now_ms, self.pages + 1);
        }
        (self.last_contact_ms, self.unsent_bytes, self.lag_ms) =
            (now_ms, request.unsent_bytes, request.lag_ms);
        Some(self)
    }

    /// Returns the record that the caller's data continues, which is a new one if the caller replaces the site's data.
    fn continued_by(&self, request: &v1::UploadRequest) -> Result<UploadRecord, Failure> {
        let name = &request.name;
        let knows = |(keyspace, last): (&String, &LastPage)| {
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
            _ if self.replaced.contains(&request.site_id) => format!(
                "this data directory of site `{name}` was replaced by a newer one. Export its data if you need it, and stop this site"
            ),
            Some(_) if !self.is_reset => format!(
                "site `{name}` has already connected with another data directory. To replace that directory, run `hansa site reset \
                 {name}` at the hub. A second site needs its own user"
            ),
            before => {
                let replaced = before.iter().chain(&self.replaced).copied();
                return Ok(UploadRecord {
                    site_id: Some(request.site_id),
                    replaced: replaced.take(REPLACED_MAX).collect(),
                    ..UploadRecord::default()
                });
            }
        };
        Err(Failure::site_diverged(why))
    }

    /// The record after a reset, or `None` if it needs no change.
    pub(super) fn reset(&self) -> Option<UploadRecord> {
        (self.site_id.is_some() && !self.is_reset).then(|| UploadRecord {
            is_reset: true,
            ..self.clone()
        })
    }

    pub(super) fn status(&self, name: String, now_ms: u64) -> v1::SiteStatus {
        let state = match self.site_id {
            None => "new",
            Some(_) if self.is_reset => "reset",
            Some(_) if now_ms > self.last_contact_ms + OFFLINE_AFTER_MS => "offline",
            Some(_) => "online",
        };
        v1::SiteStatus {
            name,
            state: state.to_owned(),
            last_contact_ms: self.last_contact_ms,
            last_page_ms: self.last_page_ms,
            pages: self.pages,
            unsent_bytes: self.unsent_bytes,
            lag_ms: self.lag_ms,
        }
    }
}

fn row(name: &str) -> Result<Row, Failure> {
    let row = Row::new(KeyspaceId::SYSTEM, 1, b"site", name.as_bytes(), None);
    row.map_err(|error| Failure::internal(error.to_string()))
}

impl Edge {
    /// Reads a site's record. Also returns the condition for a compare-and-set that replaces it.
    pub(super) async fn upload_record(
        &self,
        name: &str,
        level: Level,
        deadline: Duration,
    ) -> Result<(UploadRecord, Expect), Failure> {
        let read = plain(Command::Get(row(name)?), level, 0, deadline);
        let Answer::Read {
            found: Found::Value(value),
            etag,
            ..
        } = self.ask(read).await?.answer
        else {
            return Ok((UploadRecord::default(), Expect::Absent));
        };
        let record = serde_json::from_slice(&value);
        let record = record.map_err(|error| {
            Failure::internal(format!(
                "cannot decode the record of site `{name}`: {error}"
            ))
        })?;
        Ok((record, Expect::Etag(etag)))
    }

    /// Replaces a site's record with the result of `change`, unless that is `None`. `read` is the result of a strong read or of this function.
    pub(super) async fn change_upload_record(
        &self,
        name: &str,
        mut read: (UploadRecord, Expect),
        deadline: Duration,
        change: impl Fn(&UploadRecord) -> Result<Option<UploadRecord>, Failure>,
    ) -> Result<(UploadRecord, Expect), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let (record, expect) = read;
            let Some(next) = change(&record)? else {
                return Ok((record, expect));
            };
            let value =
                serde_json::to_vec(&next).map_err(|error| Failure::internal(error.to_string()))?;
            let write = Command::CompareAndSet(row(name)?, expect, Some(value.into()));
            match self.ask(plain(write, Level::Strong, 0, deadline)).await {
                Err(failure) if failure.has_reason(Reason::ConditionFailed) => {}
                written => {
                    let Answer::Written { etag, .. } = written?.answer else {
                        return Err(Failure::internal(
                            "internal error: a write returned an unexpected kind of reply",
                        ));
                    };
                    return Ok((next, Expect::Etag(etag)));
                }
            }
            read = self.upload_record(name, Level::Strong, deadline).await?;
        }
        Err(Failure::rejected(
            Reason::Overloaded,
            "the site's record keeps being changed by concurrent requests; try again",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends the page `id` of a keyspace from a site that knows these pages.
    fn send(
        record: &mut UploadRecord,
        site_id: u64,
        (keyspace, id): (&str, u64),
        known: &[(&str, &[u64])],
    ) -> &'static str {
        let position = |(keyspace, pages): &(&str, &[u64])| v1::UploadPosition {
            keyspace: (*keyspace).to_owned(),
            pages: pages.to_vec(),
        };
        let request = v1::UploadRequest {
            site_id,
            positions: known.iter().map(position).collect(),
            ..v1::UploadRequest::default()
        };
        let page = v1::UploadPage {
            id,
            keyspace: keyspace.to_owned(),
            ..v1::UploadPage::default()
        };
        match record.claimed_by(&request, &page, None) {
            Ok(Some(next)) => {
                *record = next;
                "new"
            }
            Ok(None) => "repeat",
            Err(failure) => failure.reason,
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
    fn totals_from_before_the_hubs_keyspace_was_created_again_are_rejected() {
        let after = |record: &UploadRecord, id, instance, hub| {
            let position = v1::UploadPosition {
                keyspace: String::new(),
                pages: vec![1, id],
            };
            let request = v1::UploadRequest {
                positions: vec![position],
                ..v1::UploadRequest::default()
            };
            let page = v1::UploadPage {
                id,
                instance,
                ..v1::UploadPage::default()
            };
            record.claimed_by(&request, &page, Some(KeyspaceId(hub)))
        };
        let record = after(&UploadRecord::default(), 1, 1, 5).unwrap().unwrap();
        assert!(
            after(&record, 2, 1, 6)
                .unwrap_err()
                .message
                .contains("--purge")
        );
        assert!(after(&record, 2, 1, 5).is_ok() && after(&record, 2, 2, 6).is_ok());
    }
}
