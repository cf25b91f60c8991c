//! Copies one prefix of a keyspace from the hub.
//!
//! The site follows the hub's change stream, writes each change locally, and then saves its cursor. If the cursor is no longer valid, the site
//! *reloads*: it reads the existing rows again while it serves its old copy, and then deletes the
//! rows that it has not received, in a *sweep*.

use std::time::Duration;

use bytes::Bytes;

use super::chunks::load_record;
use super::fault::Fault;
use super::host::DownloadHost;
use super::messages::{Content, DownloadReply, DownloadRequest, SiteCounter, SiteRow, keyed};
use crate::clock::Hlc;
use crate::key::Row;
use crate::mutants::{Mutant, Rules};
use crate::request::Level;
use crate::site_rows::{Copied, CounterCopy, RowCopy, SiteWriter};
use crate::topology::ValueType;
use crate::value::State;

/// How often a cursor is saved while no row changes, so that it stays within the hub's history after a restart.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// The tolerance for the offset between the clocks of the site and the hub, in milliseconds.
const CLOCKS_AGREE_MS: i64 = 5000;

/// The stored position of a download.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// Empty if the site must start with the existing rows.
    pub cursor: String,
    /// During a reload, the local time at which it began. Otherwise 0.
    pub reload_began: u64,
    /// Whether the hub has not listed all existing rows yet.
    pub is_listing: bool,
    /// How far the site's clock was ahead of the hub's when the copies were written, in milliseconds. Their expiry times include it.
    pub clock_offset_ms: i64,
    /// Whether any copy since the last reload has an expiry time.
    pub has_expiry: bool,
    /// Whether a reload has ever finished.
    pub has_loaded: bool,
    /// When the download had last caught up, in milliseconds on the site's clock, or 0.
    pub complete_ms: u64,
    /// The ID of the hub's keyspace from which the site has its rows, or 0.
    pub hub_keyspace_id: u64,
}

impl Position {
    /// Whether the site is reading the hub's existing rows.
    pub fn is_loading(&self) -> bool {
        self.cursor.is_empty() || self.reload_began > 0
    }

    /// The position from which a reload starts.
    fn restarted(&self) -> Position {
        Position {
            has_loaded: self.has_loaded,
            complete_ms: self.complete_ms,
            hub_keyspace_id: self.hub_keyspace_id,
            ..Position::default()
        }
    }
}

/// The download of one prefix.
#[derive(Debug)]
pub struct Downloader<H> {
    host: H,
    /// The register that stores the position.
    row: Row,
    position: Position,
    /// On the monotonic clock.
    saved_at: Duration,
    /// Whether the last reply had all changes, so that the next request can wait.
    has_caught_up: bool,
    /// Whether the last step was a sweep that failed. The next step then downloads, which moves the cursor back if the hub needs that.
    has_sweep_failed: bool,
}

/// The level at which the hub reads a counter for a download, with the cursor as the session. A replica that is behind the cursor
/// would return a value that no later change corrects.
pub fn counter_read_level(rules: Rules) -> Level {
    match rules.broken(Mutant::SiteCounterReadBehindCursor) {
        true => Level::Eventual,
        false => Level::Session,
    }
}

/// Describes the hub's counter to a site. Returns `None` for a value outside 64 bits, which cannot be read at the hub either. The site
/// then keeps its last value.
pub fn counter_content(writer: SiteWriter, state: Option<&State>, rules: Rules) -> Option<Content> {
    let mut copy = writer.view(state).ok()?;
    if rules.broken(Mutant::SiteCopiesWholeTotal) {
        copy.others = state.map_or(Ok(0), State::total).ok()?;
    }
    Some(Content::Counter(SiteCounter {
        increments: copy.uploaded.0,
        decrements: copy.uploaded.1,
        others: copy.others,
        deleted: copy.is_deleted,
    }))
}

/// Converts a downloaded row to the form in which a site writes it. `offset_ms` is added to its expiry time.
pub fn copy_of(row: &SiteRow, offset_ms: i64) -> RowCopy {
    RowCopy {
        content: match &row.content {
            Some(Content::Value(value)) => Copied::Value(Bytes::copy_from_slice(value)),
            Some(Content::Member(_)) => Copied::Member,
            Some(Content::Counter(counter)) => Copied::Counter(CounterCopy {
                others: counter.others,
                uploaded: (counter.increments, counter.decrements),
                is_deleted: counter.deleted,
            }),
            None => Copied::Nothing,
        },
        expires_at: match row.expires_at_ms {
            0 => Hlc::ZERO,
            ms => Hlc::from_ms(ms.saturating_add_signed(offset_ms).max(1)),
        },
    }
}

/// Whether a sweep must visit a row that has last changed at the time `touched`.
///
/// A copy always changes its row, so the rows that a reload has not received are those that have not changed since it `began`. The site's
/// own increments also change a counter, so the time says nothing about a counter that the site has written.
pub fn may_differ(state: &State, touched: Hlc, began: Hlc, rules: Rules) -> bool {
    let is_old = touched <= began && state.is_found(Hlc::ZERO);
    is_old || (state.own_totals() != (0, 0) && !rules.broken(Mutant::SiteSweepsByTimeOnly))
}

impl<H: DownloadHost> Downloader<H> {
    /// Continues from the position that the register `row` stores.
    pub async fn load(host: H, row: Row) -> Result<Downloader<H>, H::Error> {
        let position = load_record::<Position, H>(&host, row.clone()).await?;
        Ok(Downloader {
            saved_at: host.now().monotonic,
            host,
            row,
            position,
            has_caught_up: false,
            has_sweep_failed: false,
        })
    }

    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Downloads one page, or finishes a reload.
    pub async fn step(&mut self) -> Result<(), H::Error> {
        let may_wait = std::mem::take(&mut self.has_caught_up);
        let may_sweep = !std::mem::take(&mut self.has_sweep_failed);
        if self.position.reload_began > 0 && !self.position.is_listing && may_sweep {
            return self.finish_reload().await;
        }
        let sent = self.host.now();
        let reply = self.host.download(self.request(), may_wait).await;
        let is_first = self.position.cursor.is_empty();
        let reply = match reply {
            Ok(None) => return Ok(()),
            Ok(Some(reply)) if !is_first && reply.lost => {
                return self.reload("the hub has lost writes").await;
            }
            Ok(Some(reply)) => reply,
            Err(error) => {
                let Some(why) = H::cursor_problem(&error).filter(|_| !is_first) else {
                    return Err(error);
                };
                return self.reload(&why).await;
            }
        };
        let mut next = Position {
            cursor: reply.cursor.clone(),
            is_listing: reply.listing,
            clock_offset_ms: self.clock_offset_ms(sent.wall_ms, reply.server_ms),
            has_expiry: self.position.has_expiry
                || reply.rows.iter().any(|it| it.expires_at_ms > 0),
            ..self.position
        };
        // A node of the hub can report 0 for an unknown ID, although another node has reported the ID.
        if is_first || reply.hub_keyspace_id != 0 {
            next.hub_keyspace_id = reply.hub_keyspace_id;
        }
        let is_new_keyspace = next.hub_keyspace_id != self.position.hub_keyspace_id;
        // Another restore with the same cluster ID and keyspace number can accept the cursor.
        if is_new_keyspace && !is_first && self.position.hub_keyspace_id != 0 {
            return self.reload("the hub's keyspace was restored").await;
        }
        if !reply.more && !is_first && next.reload_began == 0 {
            next.complete_ms = self.host.now().wall_ms;
        }
        if self.position.has_expiry && next.clock_offset_ms != self.position.clock_offset_ms {
            return self.reload("the site's clock has changed").await;
        }
        self.store_page(&reply, next).await?;
        self.has_caught_up = !reply.more && self.position.reload_began == 0;
        if self.has_caught_up {
            // The hub received the request after it was sent, so this never overstates the freshness.
            let complete_ms = reply
                .complete_after_ms
                .and_then(|it| (sent.monotonic.as_millis() as u64).checked_add_signed(it));
            self.host
                .report_complete(complete_ms.map(Duration::from_millis));
        }
        Ok(())
    }

    /// Runs the sweep of a reload that has received all rows, and saves that the reload has ended.
    async fn finish_reload(&mut self) -> Result<(), H::Error> {
        let swept = match self.host.rules().broken(Mutant::SiteReloadDoesNotSweep) {
            true => Ok(()),
            false => self.sweep(Hlc(self.position.reload_began)).await,
        };
        let rejection = swept.as_ref().err().filter(|it| H::is_invalid_cursor(it));
        let rejection = rejection.and_then(H::cursor_problem);
        if let Some(why) = rejection {
            return self.reload(&why).await;
        }
        self.has_sweep_failed = swept.is_err();
        swept?;
        self.save(Position {
            reload_began: 0,
            has_loaded: true,
            complete_ms: self.host.now().wall_ms,
            ..self.position.clone()
        })
        .await
        .map(drop)
    }

    /// Writes the rows of a reply, and then moves to the position `next`.
    async fn store_page(
        &mut self,
        reply: &DownloadReply,
        mut next: Position,
    ) -> Result<(), H::Error> {
        let is_first = self.position.cursor.is_empty();
        let is_new_keyspace = next.hub_keyspace_id != self.position.hub_keyspace_id;
        if is_first && self.host.rules().broken(Mutant::SiteReloadClearsFirst) {
            self.sweep(Hlc(u64::MAX)).await?;
        }
        if is_first {
            // Every row that this reload receives is written after this time.
            next.reload_began = self.save(self.position.restarted()).await?.0;
        } else if !reply.rewound_cursor.is_empty()
            && !self.host.rules().broken(Mutant::SiteRewindNotSaved)
        {
            self.save(Position {
                cursor: reply.rewound_cursor.clone(),
                ..self.position
            })
            .await?;
        }
        self.host
            .write_copies(&reply.rows, next.clock_offset_ms)
            .await?;
        if is_first && self.host.rules().broken(Mutant::SiteReloadBeginsLate) {
            next.reload_began = self.save(self.position.restarted()).await?.0;
        }
        let is_due =
            is_new_keyspace || self.host.now().monotonic.saturating_sub(self.saved_at) > SAVE_EVERY;
        if !reply.rows.is_empty() || next.reload_began > 0 || is_due {
            self.save(next).await?;
        } else {
            self.position = next;
        }
        Ok(())
    }

    fn request(&self) -> DownloadRequest {
        DownloadRequest {
            cursor: self.position.cursor.clone(),
            hub_keyspace_id: match self.host.rules().broken(Mutant::SiteReloadsBeforeRestore) {
                true => 0,
                false => self.position.hub_keyspace_id,
            },
            counters: Vec::new(),
        }
    }

    async fn save(&mut self, next: Position) -> Result<Hlc, H::Error> {
        let value = self.host.encode(&next);
        let saved = self.host.save(self.row.clone(), Some(value)).await?;
        (self.position, self.saved_at) = (next, self.host.now().monotonic);
        Ok(saved)
    }

    async fn reload(&mut self, why: &str) -> Result<(), H::Error> {
        self.host.report_reload(why);
        self.save(self.position.restarted()).await.map(drop)
    }

    /// The offset to add to expiry times, so that a copy expires after the right time even if the site's clock is wrong. The hub has read its
    /// clock between the request and the reply, so the offset stays as it is while that explains the difference.
    fn clock_offset_ms(&self, sent_ms: u64, server_ms: u64) -> i64 {
        let (least, most) = (
            sent_ms as i64 - server_ms as i64,
            self.host.now().wall_ms as i64 - server_ms as i64,
        );
        let fits = |it: &i64| (least - CLOCKS_AGREE_MS..=most + CLOCKS_AGREE_MS).contains(it);
        [self.position.clock_offset_ms, 0]
            .into_iter()
            .find(fits)
            .unwrap_or(most)
    }

    /// Deletes the rows that the reload has not received. The hub's listing omits deleted counters, whose part of the others cancels the site's
    /// own increments, so the site asks for such counters by name.
    async fn sweep(&self, began: Hlc) -> Result<(), H::Error> {
        let (mut sweep, holds) = self.host.begin_sweep(began)?;
        while let Some(rows) = self.host.continue_sweep(&mut sweep).await? {
            let rows = rows
                .iter()
                .map(keyed)
                .collect::<Result<Vec<SiteRow>, Fault>>()?;
            if holds != ValueType::Counter
                || self.host.rules().broken(Mutant::SiteSweepAssumesAbsence)
            {
                self.host.write_copies(&rows, 0).await?;
            } else if !rows.is_empty() {
                let request = DownloadRequest {
                    counters: rows,
                    ..self.request()
                };
                let may_stop = self.host.rules().broken(Mutant::SiteRejectedSweepFinishes);
                let reply = match self.host.download(request, false).await {
                    Err(error) if may_stop && H::is_invalid_cursor(&error) => return Ok(()),
                    reply => reply?.unwrap_or_default(),
                };
                self.host
                    .write_copies(&reply.rows, self.position.clock_offset_ms)
                    .await?;
            }
        }
        Ok(())
    }
}
