//! Applies a page of a site's writes at the hub.
//!
//! The hub checks the whole page, reads its registers, claims the site's next position for it, merges its rows, and records that it is applied.
//! The claim keeps two copies of a site from both merging a page, and pins the strong versions of deleted rows (`record.rs`). If the hub fails
//! after the claim, the site sends the page again. The rows then merge into the same versions, because the hub builds them from the page's
//! timestamp and the rows' positions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::fault::Fault;
use super::host::HubHost;
use super::messages::{Content, KeyspaceOrigin, Page, SiteStatus, UploadRequest, atomic_groups};
use super::record::{Counters, PageUpload, Pins, UploadRecord, change_record, pin_key};
use crate::clock::Hlc;
use crate::key::{KeyError, Row};
use crate::limits::{ATOMIC_BYTES_MAX, ATOMIC_CHANGES_MAX, CLOCK_AHEAD_MAX_MS, VALUE_BYTES_MAX};
use crate::mutants::Mutant;
use crate::request::{Found, Level};
use crate::site_rows::SiteWriter;
use crate::topology::ValueType;
use crate::value::State;
use crate::version::Stamp;

/// The most rows in an uploaded page.
pub(super) const PAGE_ROWS_MAX: usize = 10_000;

/// The checked writes of one log entry at the site.
struct CheckedEntry {
    ttl: Option<Duration>,
    writes: Vec<(Row, Write)>,
}

enum Write {
    Register(Hlc, Option<Bytes>),
    Counter((u64, u64)),
}

/// The version of a register at the hub. The default is that of a row without a stored state.
#[derive(Clone, Copy, Debug, Default)]
pub struct HubVersion {
    strong_version: u32,
    hlc: Hlc,
    /// Whether the row is deleted or expired. The hub can collect such a row at any time. It keeps any other row for much longer than
    /// an upload's time limit, because a tombstone's minimum age counts from the delete or the expiry.
    is_absent: bool,
}

impl HubVersion {
    /// The version that a read of a register has returned.
    pub fn new(found: &Found, etag: &[u8]) -> HubVersion {
        let (strong_version, hlc) = Stamp::version_and_time(etag).unwrap_or_default();
        HubVersion {
            strong_version,
            hlc,
            is_absent: matches!(found, Found::Nothing),
        }
    }

    /// The strong version that the claim must pin, or 0.
    fn pin(self) -> u32 {
        if self.is_absent {
            self.strong_version
        } else {
            0
        }
    }

    /// The strong version of an uploaded write with this timestamp.
    fn for_write(self, pinned: u32, hlc: Hlc) -> u32 {
        let version = self.strong_version.max(pinned);
        // A write that loses does not delay the tombstone's collection. With a version above 0, it could then beat newer writes.
        let loses = self.is_absent && (version, hlc) <= (self.strong_version, self.hlc);
        if loses { 0 } else { version }
    }
}

/// The strong version to pin for each register of a page, or 0.
fn pins_of(versions: &BTreeMap<Row, HubVersion>) -> Pins {
    let mut pins = Pins::new();
    for (row, version) in versions {
        let pin = pins.entry(pin_key(row)).or_default();
        *pin = version.pin().max(*pin);
    }
    pins
}

/// Removes the writes to registers that a restore has brought back, or that the hub has written since. A merge would show up in change
/// streams, and with a pinned version it could win.
fn omit_known_writes(entries: &mut Vec<CheckedEntry>, versions: &BTreeMap<Row, HubVersion>) {
    for entry in entries.iter_mut() {
        entry.writes.retain(|(row, write)| match write {
            Write::Register(hlc, _) => versions[row].hlc < *hlc,
            Write::Counter(_) => true,
        });
    }
    entries.retain(|it| !it.writes.is_empty());
}

/// Applies a page. Returns when it was first applied, or 0 if that is not recorded.
pub async fn apply_page<H: HubHost>(
    host: &H,
    request: &UploadRequest,
    status: &SiteStatus,
) -> Result<u64, H::Error> {
    let (page, known) = (&request.page, request.hub_keyspace_id);
    let (keyspace, rules) = (host.check_link(request)?, host.rules());
    if keyspace
        .as_ref()
        .is_some_and(|it| ![0, it.id].contains(&known))
    {
        let message = "the hub's keyspace has been restored since the site described it; nothing was applied, so try again";
        return Err(Fault::overloaded(message).into());
    }
    let is_successor = keyspace.is_some_and(|it| it.origin != KeyspaceOrigin::Created);
    let counters = host
        .counter_keyspace(&page.keyspace)
        .map(|id| Counters { id, is_successor });
    let mut read = host.read_record().await?;
    if rules.broken(Mutant::SiteGrantCheckedFirst) {
        checked_entries(host, page)?;
    }
    let skips_repeats = !rules.broken(Mutant::SiteRepeatMerged);
    let is_done = read.0.has_applied(page) || rules.broken(Mutant::SiteClaimCountsAsApplied);
    if read.0.claimed_by(request, counters, rules)?.is_none() && is_done && skips_repeats {
        return Ok(read.0.applied_ms(page));
    }
    let mut entries = checked_entries(host, page)?;
    let versions = read_hub_versions(host, &entries).await?;
    let mut rows = pins_of(&versions);
    if rules.broken(Mutant::SiteClaimPinsNothing) {
        rows.clear();
    }
    let upload = PageUpload {
        request,
        status,
        counters,
        rows,
        rules,
    };
    if !entries.is_empty() {
        let pin_claims = read.0.pin_claims();
        let claim = |record: &UploadRecord| record.claim_and_pin(&upload, pin_claims);
        if !rules.broken(Mutant::SitePageNotClaimed) {
            read = change_record(host, read, claim).await?;
        }
        if read.0.has_applied(page)
            && skips_repeats
            && !rules.broken(Mutant::SiteUnpinnedRowsMerged)
        {
            return Ok(read.0.applied_ms(page));
        }
        if page.is_resent {
            omit_known_writes(&mut entries, &versions);
        }
        let states = states_of(host, request, entries, &versions, &read.0);
        host.merge(states).await.map_err(H::partly_applied)?;
    }
    let pin_claims = read.0.pin_claims();
    let cluster_ms = host.hlc().ms();
    let finish = |record: &UploadRecord| {
        record.unpin_and_finish(&upload, pin_claims, host.wall_ms(), cluster_ms)
    };
    let (record, _) = change_record(host, read, finish)
        .await
        .map_err(H::partly_applied)?;
    Ok(record.applied_ms(page))
}

/// Reads the hub's versions of the registers that a page writes.
async fn read_hub_versions<H: HubHost>(
    host: &H,
    entries: &[CheckedEntry],
) -> Result<BTreeMap<Row, HubVersion>, H::Error> {
    // The read is strong, because a write with the strong version of a lagging replica would lose to older writes, even the site's own.
    let level = match host.rules().broken(Mutant::SiteVersionReadWeakly) {
        true => Level::Eventual,
        false => Level::Strong,
    };
    host.read_versions(registers_of(entries), level)
        .await
        .map_err(H::partly_applied)
}

fn invalid_key(error: KeyError) -> Fault {
    Fault::invalid("key", error.to_string())
}

/// Checks the page's timestamp, and the permission, type and size of every row.
fn checked_entries<H: HubHost>(host: &H, page: &Page) -> Result<Vec<CheckedEntry>, H::Error> {
    let invalid = |what: &str| -> H::Error {
        Fault::invalid("page", format!("{what}; nothing was applied")).into()
    };
    if page.rows.is_empty() != page.keyspace.is_empty() || page.rows.len() > PAGE_ROWS_MAX {
        return Err(invalid(&format!(
            "a page must have either a keyspace and 1 to {PAGE_ROWS_MAX} rows, or neither"
        )));
    }
    let ahead_ms = Hlc(page.hlc.saturating_add(page.rows.len() as u64))
        .ms()
        .saturating_sub(host.hlc().ms());
    if ahead_ms > CLOCK_AHEAD_MAX_MS {
        let message = format!(
            "the page's timestamp is {ahead_ms} ms ahead of the hub's clock; nothing was applied. The site tries again until \
             the hub reaches that time. If that takes too long, export the site's data, run `hansa site reset` with the site's name at \
             the hub, and start the site with an empty directory"
        );
        return Err(Fault::ClockAhead(message).into());
    }
    if page.hlc == 0 && !page.rows.is_empty() {
        return Err(invalid("the page has no timestamp"));
    }
    let (mut hlc, mut entries) = (page.hlc, Vec::new());
    for rows in atomic_groups(&page.rows) {
        let target = host.placement(&page.keyspace, &rows[0].key)?;
        let (mut writes, mut distinct, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
        for it in rows {
            let write = match (target.value_type, &it.content, &it.element) {
                (ValueType::Register, None, None) => Write::Register(Hlc(hlc), None),
                (ValueType::Register, Some(Content::Value(value)), None)
                    if value.len() <= VALUE_BYTES_MAX =>
                {
                    bytes += value.len();
                    Write::Register(Hlc(hlc), Some(Bytes::copy_from_slice(value)))
                }
                (ValueType::Counter, Some(Content::Counter(it)), None) => {
                    Write::Counter((it.increments, it.decrements))
                }
                _ => {
                    return Err(invalid(
                        "a row is too large, or does not have the type of the hub's keyspace",
                    ));
                }
            };
            let row =
                Row::new(target.id, target.shards, &it.key, &it.sort, None).map_err(invalid_key)?;
            bytes += row.as_bytes().len();
            let is_too_large =
                rows.len() > 1 && (rows.len() > ATOMIC_CHANGES_MAX || bytes > ATOMIC_BYTES_MAX);
            if it.key != rows[0].key || !distinct.insert(row.clone()) || is_too_large {
                return Err(invalid(
                    "the rows that are marked as one write are not a valid atomic write",
                ));
            }
            writes.push((row, write));
            hlc += 1;
        }
        entries.push(CheckedEntry {
            ttl: target.ttl,
            writes,
        });
    }
    Ok(entries)
}

fn registers_of(entries: &[CheckedEntry]) -> BTreeSet<Row> {
    let writes = entries.iter().flat_map(|it| &it.writes);
    let registers = writes.filter(|it| matches!(it.1, Write::Register(..)));
    registers.map(|it| it.0.clone()).collect()
}

/// The states to merge for each entry. `record` is the result of the request's claim.
fn states_of(
    host: &impl HubHost,
    request: &UploadRequest,
    entries: Vec<CheckedEntry>,
    versions: &BTreeMap<Row, HubVersion>,
    record: &UploadRecord,
) -> Vec<Vec<(Row, State)>> {
    let rules = host.rules();
    let site_id = match rules.broken(Mutant::SiteDirectoriesShareActor) {
        true => 0,
        false => request.site_id,
    };
    let writer = SiteWriter::new(&request.name, site_id, request.page.instance);
    let states = |entry: CheckedEntry| {
        let mut states = Vec::new();
        for (row, write) in entry.writes {
            let state = match write {
                Write::Counter(totals) => writer.counter(totals),
                Write::Register(hlc, value) => {
                    let (read, pinned) = (versions[&row], record.pinned_version(&row));
                    let version = match read.for_write(pinned, hlc) {
                        _ if rules.broken(Mutant::SiteWriteIgnoresVersion) => 0,
                        _ if rules.broken(Mutant::SitePinsIgnored) => read.for_write(0, hlc),
                        _ if rules.broken(Mutant::SiteLoserTakesVersion) => {
                            read.strong_version.max(pinned)
                        }
                        version => version,
                    };
                    let hlc = match rules.broken(Mutant::SiteRowStampedOnArrival) {
                        true => host.hlc(),
                        false => hlc,
                    };
                    writer.register(version, hlc, value, entry.ttl)
                }
            };
            states.push((row, state));
        }
        states
    };
    entries.into_iter().map(states).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::NodeId;
    use crate::version::{Dot, Origin, Tag};

    /// A row with strong version 3 and timestamp 100.
    fn read(found: &Found) -> HubVersion {
        let origin = Origin {
            node: NodeId(1),
            incarnation: 1,
        };
        let stamp = Stamp {
            strong_version: 3,
            hlc: Hlc(100),
            tag: Tag::Entry(Dot { origin, seq: 1 }),
        };
        HubVersion::new(found, &stamp.ordered_bytes())
    }

    #[test]
    fn upload_pins_only_absent_rows_with_a_strong_version() {
        assert_eq!(read(&Found::Nothing).pin(), 3);
        assert_eq!(read(&Found::Value(Bytes::new())).pin(), 0);
        assert_eq!(HubVersion::new(&Found::Nothing, &[]).pin(), 0);
    }

    #[test]
    fn upload_takes_the_higher_of_the_read_and_the_pinned_version() {
        let live = read(&Found::Value(Bytes::new()));
        assert_eq!(live.for_write(0, Hlc(99)), 3);
        assert_eq!(live.for_write(4, Hlc(99)), 4);
        let collected = HubVersion::new(&Found::Nothing, &[]);
        assert_eq!(collected.for_write(3, Hlc(99)), 3);
    }

    #[test]
    fn upload_takes_version_zero_if_it_loses_to_a_tombstone() {
        let deleted = read(&Found::Nothing);
        assert_eq!(deleted.for_write(3, Hlc(100)), 0);
        assert_eq!(deleted.for_write(3, Hlc(101)), 3);
        assert_eq!(deleted.for_write(4, Hlc(99)), 4);
    }
}
