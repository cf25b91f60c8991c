//! Trials in which a site copies a keyspace from two replicas that lag behind each other. The copy must end equal to the hub's rows.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::site_rows::link_row;
use hansa_consistency::sites::Downloader;
use hansa_consistency::value::{Actor, Counter, State};
use hansa_consistency::version::{Dot, Origin, Stamp, Tag};

use super::copy::{Copier, SITE_NODE, site_writer};
use super::stream::Cursor;
use super::world::{Shared, World};

const FAULTY_MS: u64 = 300;

/// The number of steps after healing by which the download must have caught up.
const SETTLED_WITHIN: u64 = 100;

#[derive(Clone, Copy)]
enum Event {
    Step,
    Restart,
    HubWrite,
    Replicate,
    SiteIncrement,
    Upload,
    LoseKeyspace,
    Restore,
}

/// The size of a trial, and the weight of each event.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    keys: u8,
    holds_counters: bool,
    failure_rate: u64,
    events: &'static [(Event, u64)],
}

/// The site often falls behind the history.
pub(super) const RELOADS: Profile = Profile {
    keys: 5,
    holds_counters: false,
    failure_rate: 150,
    events: &[
        (Event::Step, 12),
        (Event::Restart, 2),
        (Event::HubWrite, 15),
        (Event::Replicate, 30),
        (Event::LoseKeyspace, 1),
        (Event::Restore, 10),
    ],
};

/// The site often continues at a replica that is behind its cursor.
pub(super) const FAILOVERS: Profile = Profile {
    keys: 3,
    holds_counters: false,
    failure_rate: 400,
    events: &[
        (Event::Step, 40),
        (Event::Restart, 4),
        (Event::HubWrite, 20),
        (Event::Replicate, 10),
    ],
};

pub(super) const COUNTERS: Profile = Profile {
    keys: 6,
    holds_counters: true,
    failure_rate: 150,
    events: &[
        (Event::Step, 10),
        (Event::Restart, 2),
        (Event::HubWrite, 20),
        (Event::Replicate, 10),
        (Event::SiteIncrement, 20),
        (Event::Upload, 20),
        (Event::LoseKeyspace, 1),
        (Event::Restore, 20),
    ],
};

/// Runs a future whose host never waits.
fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the host of a download has waited"),
    }
}

fn start(shared: &Shared) -> Downloader<Copier> {
    let loaded = complete(Downloader::load(
        Copier(shared.clone()),
        link_row("download"),
    ));
    loaded.unwrap_or_else(|error| unreachable!("{error:?}"))
}

fn step(shared: &Shared, downloader: &mut Downloader<Copier>) {
    let was_loading = downloader.position().is_loading();
    let has_stepped = complete(downloader.step()).is_ok();
    if has_stepped && was_loading && !downloader.position().is_loading() {
        shared.with(World::check_reloaded_counters);
    }
}

fn total_of(state: Option<&State>) -> Option<i64> {
    state.map_or(Some(0), |it| it.total().ok())
}

/// The change that adds 1 or -1 to a counter.
fn increment(before: Option<&State>, origin: Origin, adds: bool) -> State {
    let actor = Actor::Origin(origin);
    let (up, down) = match before {
        Some(State::Counter(counter)) => counter.totals(actor),
        _ => (0, 0),
    };
    State::Counter(Counter::of(
        actor,
        (up + u64::from(adds), down + u64::from(!adds)),
    ))
}

impl World {
    fn write_at_replica(&mut self) {
        let (replica, key, now) = (self.pick_replica(), self.pick_key(), self.now);
        let (deletes, adds) = (self.random.chance(300), self.random.chance(700));
        let origin = Origin {
            node: NodeId(1 + replica as u16),
            incarnation: 1,
        };
        let download = &mut self.download;
        let change = match download.hub.rows[replica].get(&key) {
            Some(State::Counter(counter)) if deletes => State::Counter(counter.reset_observed()),
            before if download.holds_counters => increment(before, origin, adds),
            _ => {
                let stamp = Stamp {
                    strong_version: 0,
                    hlc: Hlc::from_ms(now),
                    tag: Tag::Entry(Dot { origin, seq: now }),
                };
                State::register(stamp, (!deletes).then(|| now.to_string().into()))
            }
        };
        if deletes {
            download.deleted.insert(key);
        }
        download.hub.append(replica, now, key, change);
        let verb = if deletes { "deletes" } else { "writes" };
        self.note(format_args!("replica {replica} {verb} key {key}"));
    }

    fn increment_at_site(&mut self) {
        let (key, adds) = (self.pick_key(), self.random.chance(700));
        let change = increment(self.download.state(key), SITE_NODE, adds);
        self.download.write(key, change);
        self.note(format_args!("the site changes counter {key}"));
    }

    /// Merges the site's totals at the hub, unless a replica has them. The trials of `uploads.rs` cover the way there.
    fn upload_counter(&mut self, key: u8) {
        let (replica, writer) = (self.pick_replica(), site_writer());
        let download = &mut self.download;
        let own = download.state(key).map_or((0, 0), State::own_totals);
        let mut views = download.hub.rows.iter().map(|it| writer.view(it.get(&key)));
        if !views.any(|view| view.is_ok_and(|it| it.uploaded == own)) {
            download
                .hub
                .append(replica, self.now, key, writer.counter(own));
            self.note(format_args!(
                "replica {replica} gets the totals {own:?} of counter {key}"
            ));
        }
    }

    /// After a reload, the site must have the others' part of each counter that has not changed meanwhile.
    fn check_reloaded_counters(&mut self) {
        let download = &self.download;
        let is_stale = |key: &u8| {
            let logs = download.hub.logs.iter().zip(download.replicated);
            let has_changed = logs
                .flat_map(|(log, from)| &log[from..])
                .any(|it| it.key == *key);
            let (up, down) = download.state(*key).map_or((0, 0), State::own_totals);
            let copied = total_of(download.state(*key)).map(|it| it - up as i64 + down as i64);
            let others = site_writer()
                .view(download.hub.rows[0].get(key))
                .ok()
                .map(|it| it.others);
            download.holds_counters && !has_changed && copied != others
        };
        let stale: Vec<u8> = (0..self.keys).filter(is_stale).collect();
        self.require(
            stale.is_empty(),
            format_args!("a reload left the counters {stale:?} stale"),
        );
    }

    fn check_copy(&mut self) {
        for key in 0..self.keys {
            let (site, hub) = (
                self.download.state(key),
                self.download.hub.rows[0].get(&key),
            );
            let is_equal = site.and_then(State::bytes) == hub.and_then(State::bytes)
                && total_of(site) == total_of(hub);
            self.require(
                is_equal,
                format_args!("the site's copy of key {key} differs from the hub"),
            );
        }
    }
}

pub(super) fn run(shared: &Shared, profile: Profile) {
    let faulty_ms = shared.with(|world| {
        (world.keys, world.has_faults) = (profile.keys, true);
        world.download.holds_counters = profile.holds_counters;
        world.download.failure_rate = profile.failure_rate;
        world.random.between(FAULTY_MS / 10, FAULTY_MS)
    });
    let mut downloader = start(shared);
    for _ in 0..faulty_ms {
        let event = shared.with(|world| {
            world.now += 1;
            world.pick_weighted(profile.events)
        });
        match event {
            Event::Step => step(shared, &mut downloader),
            Event::Restart => downloader = start(shared),
            Event::HubWrite => shared.with(World::write_at_replica),
            Event::SiteIncrement => shared.with(World::increment_at_site),
            Event::Replicate => shared.with(|world| {
                let replica = world.pick_replica();
                world.download.hub.replicate(replica);
            }),
            Event::Upload => shared.with(|world| {
                let key = world.pick_key();
                world.upload_counter(key);
            }),
            // A site that has never loaded the keyspace rightly reads its empty successor.
            Event::LoseKeyspace if downloader.position().has_loaded => shared.with(|world| {
                world.download.generation += 1;
                world.download.awaits_restore = true;
            }),
            Event::LoseKeyspace => {}
            Event::Restore => shared.with(|it| it.download.awaits_restore = false),
        }
    }
    let end = shared.with(|world| {
        world.note("the faults heal");
        (world.has_faults, world.download.awaits_restore) = (false, false);
        for key in 0..profile.keys {
            world.upload_counter(key);
        }
        let download = &mut world.download;
        download.hub.replicate(0);
        download.hub.replicate(1);
        Cursor {
            generation: download.generation,
            times: download.hub.applied[0],
            place: None,
        }
    });
    let has_caught_up = (0..SETTLED_WITHIN).any(|_| {
        step(shared, &mut downloader);
        let position = downloader.position();
        !position.is_loading() && Cursor::parse(&position.cursor) == Some(end)
    });
    shared.with(|world| {
        world.require(has_caught_up, "the download does not finish");
        world.check_copy();
    });
}
