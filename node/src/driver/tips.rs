//! Tips: the positions up to which change streams may read.
//!
//! A *tip* holds a keyspace's resolved timestamps, up to which the node has all writes of each region, and a store
//! snapshot in which those writes are durable.
//!
//! A *listener* subscribes to the tips of one keyspace. While there are listeners, the driver thread adds the timestamps to each *group*, a
//! batch of writes that share one sync. A commit thread takes the snapshot after that group's sync and before the next batch. The
//! timestamps and the snapshot are published when the group's replies are sent. A stream therefore never reports a change that a crash
//! could undo, and the driver thread does no reads for it.
//!
//! A write that no open call follows does not get a tip of its own (`tips/demand.rs`).

mod demand;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hansa_consistency::changes::{self, ChangesError, Cursor, Ends, Filter, Page};
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{KeyspaceId, ShardId, is_index_entry};
use hansa_consistency::port::{Family, Reader, Write};
use hansa_consistency::replica::{Replica, Resolved};
use hansa_consistency::request::{ChangeLevel, Refusal};
use hansa_consistency::session::Context;
use hansa_consistency::site_rows::Unsent;
use tokio::sync::watch;

pub(crate) use self::demand::Demand;
use super::wanted::CancellableReader;
use crate::limits::{FEED_ENDS_BYTES, PAGE_BYTES_MAX, TIP_IDLE};
use crate::store::View;
use crate::store::overlay::{Overlay, Pending};

/// How long a listener with a permanent demand keeps requesting frequent heartbeats after it last needed them.
const EAGER_FOR: Duration = Duration::from_secs(1);

/// The keyspace and level that a listener follows.
pub(crate) type ChangeSource = (KeyspaceId, ChangeLevel);

/// The newest tip, or the error that prevents tips. `None` before the first tip.
pub(crate) type NewestTip = Option<Result<Arc<Tip>, Refusal>>;

/// The timestamps up to which changes can be delivered, and the snapshot to read them from.
pub(crate) struct Tip {
    pub(crate) resolved: Resolved,
    /// When the timestamps were taken, on the monotonic clock.
    at: Duration,
    view: Arc<dyn View>,
    /// Whether `view` is a snapshot. Otherwise it has only rows, and no changes can be read from it.
    pub(crate) has_logs: bool,
    /// The approximate size limit of a page, in bytes.
    room: usize,
}

impl fmt::Debug for Tip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.resolved.times.fmt(f)
    }
}

impl Tip {
    /// How far the tip's timestamps are behind the present. This includes the age of the tip, because a driver that hangs does not
    /// replace its last tip.
    pub(crate) fn staleness(&self, now: Now) -> Option<Duration> {
        Some(self.resolved.staleness? + now.monotonic.saturating_sub(self.at))
    }

    /// Whether the timestamps were taken after this time on the monotonic clock.
    pub(crate) fn is_after(&self, time: Duration) -> bool {
        self.at >= time
    }

    /// Returns a copy of this tip for a continuous backup whose cursor has the timestamps `from`.
    pub(crate) fn for_backup(&self, from: &Context) -> Arc<Tip> {
        Arc::new(Tip {
            resolved: self.resolved.for_backup(from),
            view: Arc::clone(&self.view),
            ..*self
        })
    }

    /// Returns a copy of this tip that ends no later than `until`, and whose pages have about `room` bytes. It is used when several
    /// nodes each contribute some shards to one page.
    pub(crate) fn between(&self, from: &Context, until: &Context, room: usize) -> Arc<Tip> {
        let mut resolved = self.resolved.between(from, until);
        // The staleness grows by the amount by which the timestamps were lowered.
        let sooner = self.resolved.times.iter();
        let sooner =
            sooner.map(|(region, it)| it.ms().saturating_sub(resolved.times.get(region).ms()));
        let sooner = Duration::from_millis(sooner.max().unwrap_or(0));
        resolved.staleness = resolved.staleness.map(|it| it + sooner);
        let (at, view) = (self.at, Arc::clone(&self.view));
        Arc::new(Tip {
            resolved,
            at,
            view,
            has_logs: self.has_logs,
            room,
        })
    }

    /// Returns a tip with the timestamps and the age of this tip, and the snapshot of a later tip. Returns `None` if that tip has other
    /// shards or another rebalancing stage, or does not cover the timestamps.
    pub(crate) fn with_snapshot_of(&self, later: &Tip) -> Option<Arc<Tip>> {
        let times = &self.resolved.times;
        let mut resolved = later.resolved.between(&Context::new(), times);
        resolved.staleness = self.resolved.staleness;
        let is_alike = resolved.shards == self.resolved.shards
            && later.resolved.times.stage() == times.stage()
            && resolved.times.covers(times);
        is_alike.then(|| {
            Arc::new(Tip {
                resolved,
                at: self.at,
                room: self.room,
                view: Arc::clone(&later.view),
                has_logs: later.has_logs,
            })
        })
    }

    /// Returns a copy of this tip with a later, frozen view of the keyspace's rows instead of the snapshot, for [`Tip::find_ends`].
    pub(crate) fn with_rows(&self, rows: Box<dyn View>) -> Arc<Tip> {
        Arc::new(Tip {
            resolved: self.resolved.clone(),
            view: Arc::from(rows),
            has_logs: false,
            ..*self
        })
    }

    /// Reads one page of changes. May wait for the disk.
    pub(crate) fn read(
        &self,
        from: (&Cursor, &Filter),
        ends: Option<&Ends>,
    ) -> Result<Page, ChangesError> {
        self.with_store(|store| changes::read(store, &self.resolved, from, ends, self.room))
    }

    /// Like `read`, but returns every change of every log entry in the form in which it was logged. May wait for the disk.
    pub(crate) fn read_log(&self, from: (&Cursor, &Filter)) -> Result<Page, ChangesError> {
        self.with_store(|store| changes::read_log(store, &self.resolved, from, self.room))
    }

    /// Reads about `bytes` of the writes that an edge site has made after a time. May wait for the disk.
    pub(crate) fn read_unsent(&self, after: Hlc, bytes: usize) -> Result<Unsent, ChangesError> {
        self.with_store(|store| changes::read_unsent(store, &self.resolved, after, bytes))
    }

    /// Finds the rows that expire next, after `cursor` or else around this tip. Scans all rows, but stops early if the caller drops the `Arc` behind `by`.
    pub(crate) fn find_ends(
        &self,
        cursor: Option<&Cursor>,
        by: Weak<()>,
    ) -> Result<Ends, ChangesError> {
        self.with_store(|reader| {
            let reader = CancellableReader { reader, by };
            Ends::find_window(&reader, &self.resolved, cursor, FEED_ENDS_BYTES)
        })
    }

    fn with_store<T>(&self, read: impl FnOnce(&dyn Reader) -> T) -> T {
        read(&Overlay::new(&*self.view, &Pending::default()))
    }
}

/// Resolved timestamps that wait for their group to become durable.
#[derive(Debug)]
pub(super) struct PendingTip {
    to: watch::Sender<NewestTip>,
    resolved: Result<Resolved, Refusal>,
    at: Duration,
}

impl PendingTip {
    /// Publishes the timestamps, together with the snapshot that was taken after their group.
    pub(super) fn publish(self, view: &Result<Arc<dyn View>, Refusal>) {
        let tip = self.resolved.and_then(|resolved| {
            let view = view.clone()?;
            let at = self.at;
            let room = PAGE_BYTES_MAX;
            Ok(Arc::new(Tip {
                resolved,
                at,
                view,
                has_logs: true,
                room,
            }))
        });
        self.to.send_replace(Some(tip));
    }
}

struct Listener {
    source: ChangeSource,
    to: watch::Sender<NewestTip>,
    /// The timestamps of the last tip that was sent to this listener. Until `idle_until`, a new tip is sent only if it covers new log
    /// entries. From then on, a tip is sent in any case.
    published: Context,
    idle_until: Duration,
    /// A tip is also due when this region's resolved timestamp has reached this time.
    awaited: Option<Hlc>,
    demand: Arc<Demand>,
    /// Calls may need the entries up to these timestamps. No tip is deferred until one has covered them.
    needed: Context,
    /// Whether the keyspace may have writes that the last tip does not cover.
    has_new_writes: bool,
    /// The listener needs frequent heartbeats until this time.
    eager_until: Duration,
}

impl Listener {
    fn has_covered(&self, times: &Context) -> bool {
        self.published.covers(times)
    }

    fn is_eager(&mut self, now: Duration) -> bool {
        if !self.demand.is_dormant() || self.awaited.is_some() || !self.has_covered(&self.needed) {
            self.eager_until = now + EAGER_FOR;
        }
        !self.source.1.is_stable() && now < self.eager_until
    }

    fn due(&mut self, replica: &Replica, now: Now, may_have_moved: bool) -> Option<PendingTip> {
        let ((keyspace, level), is_idle) = (self.source, now.monotonic >= self.idle_until);
        if !is_idle && (level.is_stable() || !may_have_moved) {
            return None;
        }
        let may_defer = !is_idle && self.awaited.is_none() && self.has_covered(&self.needed);
        let deferral = (may_defer && self.has_new_writes).then_some(now.monotonic);
        let is_urgent = self.demand.take_urgency(deferral);
        if may_defer && !is_urgent {
            return None;
        }
        let resolved = replica.resolved_times(now, keyspace, level);
        let known = resolved.as_ref().ok();
        if let Some(known) = known.filter(|_| is_urgent) {
            self.needed.clone_from(known.applied());
        }
        let is_reached = |time: &mut Hlc| known.is_none_or(|it| it.has_local_writes_until(*time));
        let was_awaited = self.awaited.take_if(is_reached).is_some();
        if !is_idle && !was_awaited && !known.is_some_and(|it| it.has_news(&self.published)) {
            return None;
        }
        self.published = known.map(|it| it.times.clone()).unwrap_or_default();
        self.has_new_writes = known.is_some_and(|it| !self.has_covered(it.applied()));
        if !self.has_new_writes {
            self.demand.clear_changes();
        }
        self.idle_until = now.monotonic + TIP_IDLE;
        let (to, at) = (self.to.clone(), now.monotonic);
        Some(PendingTip { to, resolved, at })
    }
}

/// The subscribers to tips.
#[derive(Default)]
pub(super) struct Listeners {
    all: Vec<Listener>,
    /// Whether the replica has handled an event that may have advanced the resolved timestamps since the last call of `due`.
    pub(super) may_have_moved: bool,
}

impl Listeners {
    pub(super) fn add(
        &mut self,
        source: ChangeSource,
        demand: Arc<Demand>,
        to: watch::Sender<NewestTip>,
    ) {
        self.all.push(Listener {
            source,
            to,
            published: Context::new(),
            idle_until: Duration::ZERO,
            awaited: None,
            demand,
            needed: Context::new(),
            has_new_writes: false,
            eager_until: Duration::ZERO,
        });
    }

    /// Records the writes of one step.
    pub(super) fn note_writes(&mut self, writes: &[Write]) {
        self.may_have_moved = true;
        for listener in &mut self.all {
            let shards = ShardId::all_of(listener.source.0);
            let shards = shards.start().prefix()..=shards.end().prefix();
            for write in writes {
                if matches!(write.family, Family::Data | Family::Log)
                    && let Some((shard, key)) = write.key.split_first_chunk::<4>()
                    && shards.contains(shard)
                    && !is_index_entry(shard)
                {
                    listener.has_new_writes = true;
                    if write.family == Family::Data {
                        listener.demand.note_change(key);
                    }
                }
            }
        }
    }

    pub(super) fn await_time(&mut self, source: ChangeSource, time: Hlc) {
        for listener in self.all.iter_mut().filter(|it| it.source == source) {
            listener.awaited = listener.awaited.max(Some(time));
        }
        self.may_have_moved = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether any listener uses a level other than `stable`, the level that reports a change only once every region has it. The driver
    /// asks the replica for faster heartbeats only in that case, because faster heartbeats do not help at level `stable`. A listener with a
    /// permanent demand counts only while its calls wait for entries that are already applied.
    pub(super) fn are_eager(&mut self, now: Duration) -> bool {
        self.all.iter_mut().any(|it| it.is_eager(now))
    }

    /// Returns the tips that are due. They must be published with the group that contains the replica's latest writes.
    pub(super) fn due(&mut self, replica: &Replica, now: Now) -> Vec<PendingTip> {
        self.all.retain(|it| !it.to.is_closed());
        let may_have_moved = std::mem::take(&mut self.may_have_moved);
        let due = |it: &mut Listener| it.due(replica, now, may_have_moved);
        self.all.iter_mut().filter_map(due).collect()
    }

    /// Sends an error to all listeners, because there are no tips during a disk failure.
    pub(super) fn refuse(&mut self, why: &Refusal) {
        self.all.retain(|it| !it.to.is_closed());
        for listener in &self.all {
            listener.to.send_if_modified(|newest| {
                let before = newest.replace(Err(why.clone()));
                !matches!(before, Some(Err(_)))
            });
        }
    }
}
