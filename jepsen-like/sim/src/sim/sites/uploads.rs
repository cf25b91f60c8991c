//! Trials in which sites upload under random faults. The trial then heals the faults, and checks the hub's rows.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::hub::Handler;
use super::site::{Process, Site};
use super::world::{Error, ORDERS, POINTS, Shared, Task, World};

/// The longest time with faults. Later writes hide a wrong row, so short trials detect other bugs than long trials.
const FAULTY_MS: u64 = 300;

/// The time after healing by which every delayed request has ended, and every copy has contacted the hub.
const QUIET_AFTER: u64 = 130;

/// The time after healing by which the uploads must have finished.
const SETTLED_WITHIN: u64 = 2000;

/// The most copies that run at once, and that a trial creates.
const RUNNING_MAX: usize = 3;
const COPIES_MAX: usize = 8;

/// The most keyspaces that a trial has at the hub, one after another. A lane remembers more.
const GENERATIONS_MAX: u64 = 12;

#[derive(Clone, Copy)]
enum Event {
    Nothing,
    SitePut,
    SiteIncrement,
    HubWrite,
    Replicate,
    Outage,
    Restart,
    ChangeGrants,
    /// Copies a directory. A copy that continues after the original has lost its disk is a rollback.
    Copy,
    LoseDisk,
    /// Resets the site, and starts an empty directory while the old one may still run.
    Replace,
    Reset,
    BackUp,
    LoseKeyspaces,
    Restore,
    MergeBackup,
}

/// The size of a trial, and the weight of each event.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    keys: u8,
    stall_rate: u64,
    /// The share of the hub's writes that are strong, in permille.
    strong_rate: u64,
    events: &'static [(Event, u64)],
}

pub(super) const UPLOADS: Profile = Profile {
    keys: 3,
    stall_rate: 20,
    strong_rate: 400,
    events: &[
        (Event::Nothing, 60),
        (Event::SitePut, 16),
        (Event::SiteIncrement, 5),
        (Event::HubWrite, 4),
        (Event::Replicate, 4),
        (Event::Outage, 2),
        (Event::Restart, 3),
    ],
};

pub(super) const DUPLICATES: Profile = Profile {
    keys: 6,
    stall_rate: 100,
    strong_rate: 800,
    events: &[
        (Event::Nothing, 60),
        (Event::SitePut, 10),
        (Event::HubWrite, 6),
        (Event::Replicate, 20),
        (Event::Restart, 2),
    ],
};

pub(super) const GRANTS: Profile = Profile {
    events: &[
        (Event::Nothing, 55),
        (Event::SitePut, 20),
        (Event::SiteIncrement, 2),
        (Event::HubWrite, 1),
        (Event::Replicate, 10),
        (Event::Restart, 1),
        (Event::ChangeGrants, 10),
    ],
    ..UPLOADS
};

pub(super) const COPIES: Profile = Profile {
    events: &[
        (Event::Nothing, 90),
        (Event::SitePut, 40),
        (Event::SiteIncrement, 25),
        (Event::HubWrite, 3),
        (Event::Replicate, 10),
        (Event::Outage, 2),
        (Event::Restart, 3),
        (Event::Copy, 8),
        (Event::LoseDisk, 3),
        (Event::Replace, 2),
        (Event::Reset, 1),
    ],
    ..UPLOADS
};

pub(super) const RESTORES: Profile = Profile {
    stall_rate: 5,
    events: &[
        (Event::Nothing, 90),
        (Event::SitePut, 20),
        (Event::SiteIncrement, 6),
        (Event::HubWrite, 16),
        (Event::Replicate, 5),
        (Event::Outage, 4),
        (Event::Restart, 2),
        (Event::BackUp, 10),
        (Event::LoseKeyspaces, 4),
        (Event::Restore, 40),
    ],
    ..UPLOADS
};

pub(super) const MERGES: Profile = Profile {
    stall_rate: 5,
    events: &[
        (Event::Nothing, 120),
        (Event::SitePut, 20),
        (Event::SiteIncrement, 6),
        (Event::HubWrite, 16),
        (Event::Replicate, 5),
        (Event::Outage, 2),
        (Event::Restart, 2),
        (Event::MergeBackup, 8),
        (Event::BackUp, 10),
        (Event::LoseKeyspaces, 1),
        (Event::Restore, 40),
    ],
    ..UPLOADS
};

/// A call at the hub.
struct Request {
    id: u64,
    has_rows: bool,
    task: Task<Result<u64, Error>>,
}

struct Trial<'a> {
    shared: &'a Shared,
    profile: Profile,
    /// The running processes, by the position of their directory.
    processes: BTreeMap<usize, Task<()>>,
    requests: Vec<Request>,
}

pub(super) fn run(shared: &Shared, profile: Profile) {
    let faulty_ms = shared.with(|it| {
        (it.keys, it.stall_rate, it.has_faults) = (profile.keys, profile.stall_rate, true);
        it.random.between(FAULTY_MS / 4, FAULTY_MS)
    });
    let mut trial = Trial {
        shared,
        profile,
        processes: BTreeMap::new(),
        requests: Vec::new(),
    };
    trial.start(Site::default());
    for _ in 0..faulty_ms {
        trial.tick();
        trial.inject();
    }
    trial.heal();
    let accepted = trial.accepted();
    shared.with(|world| {
        world.check_counters();
        for index in accepted {
            world.check_uploads(index);
        }
    });
}

impl Trial<'_> {
    fn start(&mut self, site: Site) {
        let index = self.shared.with(|world| {
            world.sites.push(site);
            world.sites.len() - 1
        });
        self.restart(index);
    }

    fn restart(&mut self, index: usize) {
        self.shared
            .with(|it| it.note(format_args!("copy {index} starts")));
        let process = Process {
            world: self.shared.clone(),
            index,
        };
        self.processes.insert(index, Task::new(process.run()));
    }

    /// Advances the time by one millisecond, in which each task takes a few steps.
    fn tick(&mut self) {
        let shared = self.shared;
        shared.with(|it| it.now += 1);
        for _ in 0..4 {
            for process in self.processes.values_mut() {
                process.advance(1);
            }
            for call in shared.with(|it| std::mem::take(&mut it.calls)) {
                self.requests.push(Request {
                    id: call.id,
                    has_rows: !call.request.page.rows.is_empty(),
                    task: Task::new(Handler::serve(shared.clone(), call)),
                });
            }
            self.requests
                .retain_mut(|request| match request.task.advance(1) {
                    Some(reply) => {
                        shared.with(|it| it.replies.insert(request.id, reply));
                        false
                    }
                    None => true,
                });
        }
    }

    fn inject(&mut self) {
        let running: Vec<usize> = self.processes.keys().copied().collect();
        let (event, index, copies) = self.shared.with(|it| {
            let index = running[it.random.below(running.len() as u64) as usize];
            (it.pick_weighted(self.profile.events), index, it.sites.len())
        });
        let may_start = running.len() < RUNNING_MAX && copies < COPIES_MAX;
        match event {
            Event::Restart => self.restart(index),
            Event::Copy if may_start => self.start(self.shared.with(|it| it.sites[index].clone())),
            Event::LoseDisk if running.len() > 1 => {
                self.processes.remove(&index);
            }
            Event::Replace if may_start => {
                self.shared.with(World::reset_site);
                self.start(Site::default());
            }
            _ => self.shared.with(|it| self.change_world(it, event, index)),
        }
    }

    fn change_world(&self, world: &mut World, event: Event, index: usize) {
        match event {
            Event::SitePut => world.write_at_site(index, false),
            Event::SiteIncrement => world.write_at_site(index, true),
            Event::HubWrite if !world.hub.identity.awaits_restore() => {
                let (key, is_strong) = (
                    world.pick_key(),
                    world.random.chance(self.profile.strong_rate),
                );
                let value = world.random.chance(200).then(|| Bytes::from("hub"));
                world.write_at_hub(key, value, is_strong);
            }
            Event::Replicate => world.replicate(),
            Event::Outage => world.sites[index].is_offline ^= true,
            Event::ChangeGrants => {
                let withdrawn: Vec<u8> = (0..world.keys)
                    .filter(|_| world.random.chance(350))
                    .collect();
                world.note(format_args!("the withdrawn keys are {withdrawn:?}"));
                world.hub.withdrawn = withdrawn.into_iter().collect();
            }
            Event::Reset => world.reset_site(),
            Event::BackUp => world.back_up(),
            Event::LoseKeyspaces => {
                // A site that has never seen a keyspace rightly uploads into its empty successor.
                let lanes = &world.sites[index].outbox.lanes;
                let has_begun = |name: &str| {
                    lanes
                        .get(name)
                        .is_some_and(|it| it.lineage.keyspace_id() != 0)
                };
                if has_begun(ORDERS.1)
                    && has_begun(POINTS.1)
                    && world.hub.identity.generation < GENERATIONS_MAX
                {
                    world.lose_keyspaces();
                }
            }
            Event::Restore => world.restore(),
            Event::MergeBackup => world.merge_backup(),
            _ => {}
        }
    }

    /// The running copies that the hub has not rejected.
    fn accepted(&self) -> Vec<usize> {
        self.shared.with(|world| {
            let running = self.processes.keys().copied();
            running
                .filter(|it| world.sites[*it].outbox.diverged.is_none())
                .collect()
        })
    }

    fn is_settled(&self) -> bool {
        let accepted = self.accepted();
        let has_sent = self.shared.with(|world| {
            let id = world.hub.identity.id();
            accepted
                .iter()
                .all(|it| world.sites[*it].has_sent_everything(id))
        });
        accepted.len() <= 1 && has_sent && !self.requests.iter().any(|it| it.has_rows)
    }

    fn heal(&mut self) {
        self.shared.with(|world| {
            world.note("the faults heal");
            world.has_faults = false;
            world.hub.withdrawn.clear();
            world.replicate();
            for site in &mut world.sites {
                site.is_offline = false;
            }
        });
        for elapsed in 0..SETTLED_WITHIN {
            self.tick();
            self.shared.with(World::restore);
            if self.shared.with(|it| it.violation.is_some())
                || (elapsed > QUIET_AFTER && self.is_settled())
            {
                return;
            }
        }
        let problem = "the uploads do not finish, or two copies of a site continue";
        self.shared.with(|it| it.require(false, problem));
    }
}
