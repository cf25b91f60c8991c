//! Users in all regions share three rows. Some replicas are lost, and their users fail over with a write that only those replicas have.
//!
//! The other users, and the new sessions that arrive throughout, must continue at every level. The users who have failed over must continue
//! at `eventual`, and at `strong` in a `strong_only` keyspace. After an eviction, they must also continue at `session`.

use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, Row, ShardId};
use hansa_consistency::request::{Command, Level, Scan};
use hansa_jepsen_check::nemesis::Action;

use super::Checked;
use super::driver::Driver;
use super::session::Session;
use crate::sim::clients::{COUNTERS, REGISTERS, SHARDS};
use crate::sim::network::Weather;
use crate::sim::outages::Outage;
use crate::sim::profile::Profile;
use crate::sim::world::World;

/// The number of long sessions. Every node is the home of at least one.
const USERS: usize = 9;
/// The time without requests or a backlog before the failure, in microseconds. A session that has seen a write from the last second of the lost
/// replicas may wait for them.
const QUIET_US: u64 = 2_000_000;
/// The time in which a running or restarted node notices that a silent peer is unreachable, in microseconds. Until then, a write can store
/// a dependency on that peer.
const DETECTED_WITHIN_US: u64 = 4_000_000;
/// The time in which a write reaches the other regions, in microseconds.
const REPLICATED_WITHIN_US: u64 = 300_000;

/// The choices of a seed. Twelve consecutive seeds include every combination.
struct Variant {
    /// The replicas of a shard in each region.
    replicas: u16,
    /// Whether one of a region's two nodes is lost, instead of a whole region.
    loses_node: bool,
    /// Whether a surviving node restarts.
    restarts: bool,
    /// Whether the lost region is evicted.
    evicts: bool,
}

impl Variant {
    fn of(seed: u64) -> Variant {
        let loses_node = seed.is_multiple_of(3);
        Variant {
            replicas: if seed % 3 == 2 { 3 } else { 1 },
            loses_node,
            restarts: seed.is_multiple_of(2),
            evicts: seed % 4 >= 2 && !loses_node,
        }
    }
}

/// Adapts the profile of a seed, and returns the outage that completes its topology.
pub(super) fn adapt(profile: &mut Profile, seed: u64) -> Outage {
    let variant = Variant::of(seed);
    (profile.replicas, profile.idle_shards) = (variant.replicas, SHARDS);
    // A lost heartbeat would extend the time before the failure in which a write can block its readers.
    profile.weather = Weather::default();
    if variant.evicts {
        // The world follows evictions only in runs with rebalancing.
        (profile.evicts, profile.move_us) = (true, profile.load_us);
    }
    Outage::without_faults(usize::from(variant.loses_node)).with_strong_only_keyspace()
}

/// A long session.
struct User {
    home: NodeId,
    session: Session,
    /// The levels at which the user's requests must succeed outside the `strong_only` keyspace.
    levels: &'static [Level],
}

/// The rows that all sessions use, and the nodes that serve them.
struct Application {
    register: Row,
    counter: Row,
    /// A register in the `strong_only` keyspace.
    seat: Row,
    /// The nodes that are not lost.
    nodes: Vec<NodeId>,
}

pub(super) fn play(driver: &mut Driver<'_>, seed: u64) -> Checked {
    let variant = Variant::of(seed);
    let mut regions = driver.draw_regions();
    // A region with two nodes comes last.
    regions.sort_by_key(Vec::len);
    let lost = match variant.loses_node {
        true => &regions[2][..1],
        false => &regions[2][..],
    };
    let survivor = regions[0][0];
    let strong_only = KeyspaceId(driver.world.topology().keyspaces.len() as u16 - 1);
    let mut app = Application {
        register: driver.new_row(survivor, REGISTERS)?,
        counter: driver.new_row(survivor, COUNTERS)?,
        seat: driver.new_row(survivor, strong_only)?,
        nodes: regions.concat(),
    };
    let mut users = Vec::new();
    for home in app.nodes.iter().copied().cycle().take(USERS) {
        users.push(User {
            home,
            session: Session::new(driver.new_row(home, REGISTERS)?),
            levels: &[Level::Eventual, Level::Session],
        });
    }
    app.serve(driver, &mut users, "before the failure")?;

    driver.require("replication", |it| Ok(!it.world.has_backlog()))?;
    driver.wait(QUIET_US);
    driver.isolate(lost);
    app.nodes.retain(|it| !lost.contains(it));
    let (mut moved, mut others): (Vec<User>, Vec<User>) =
        users.into_iter().partition(|it| lost.contains(&it.home));
    for user in &mut moved {
        let put = Command::Put(user.session.row.clone(), "value".into());
        driver.request(user.home, &mut user.session, &put, Level::Session)?;
        (user.home, user.levels) = (app.draw_node(driver), &[Level::Eventual]);
    }
    if driver.random.chance(500) {
        let kills: Vec<Action> = lost.iter().map(|it| Action::Kill(it.0.into())).collect();
        driver.inject(&kills);
    }
    app.serve_until_detected(driver, &mut others, "before the failover")?;
    app.serve(driver, &mut moved, "after the failover")?;
    app.serve(driver, &mut others, "after the failover of other users")?;
    for user in &mut moved {
        // The read may fail, but must not miss the user's write.
        let node = app.route(driver.world, user.home, user.session.row.shard());
        driver.try_read(node, &mut user.session, Level::Session)?;
    }

    if variant.restarts {
        driver.restart(moved[0].home);
        app.serve_until_detected(driver, &mut others, "after a restart")?;
        app.serve(driver, &mut moved, "after the failover and a restart")?;
    }

    if variant.evicts {
        let region = driver.world.nodes[&lost[0]].region;
        let evict = |world: &mut World| world.deliver(survivor, Event::Evict(region));
        driver.configure(survivor, evict, |known| {
            known.evictions.regions.contains_key(&region)
        })?;
        driver.settle();
        for user in &mut moved {
            user.levels = &[Level::Session];
        }
        app.serve(driver, &mut moved, "after the failover and the eviction")?;
        return app.serve(driver, &mut others, "after the eviction");
    }

    driver.heal();
    for user in &mut moved {
        let node = app.route(driver.world, user.home, user.session.row.shard());
        driver.read(node, &mut user.session, Level::Session)?;
    }
    Ok(())
}

impl Application {
    fn draw_node(&self, driver: &mut Driver<'_>) -> NodeId {
        self.nodes[driver.random.below(self.nodes.len() as u64) as usize]
    }

    /// Returns `home` if it is a replica of the shard, and otherwise a replica that is not lost.
    fn route(&self, world: &World, home: NodeId, shard: ShardId) -> NodeId {
        let mut nodes = std::iter::once(home).chain(self.nodes.iter().copied());
        let replica = nodes.find(|it| world.should_hold(*it, shard));
        replica.unwrap_or(home)
    }

    /// Lets each user use the common rows, and starts a new session after each user. `phase` names the moment in a violation.
    fn serve(&self, driver: &mut Driver<'_>, users: &mut [User], phase: &str) -> Checked {
        for user in users {
            self.use_rows(driver, user)
                .map_err(|text| format!("{text}, for a user {phase}"))?;
            driver.wait(REPLICATED_WITHIN_US);
            self.visit(driver)
                .map_err(|text| format!("{text}, for a new session {phase}"))?;
        }
        Ok(())
    }

    /// Serves random users until every surviving node has noticed the failure.
    fn serve_until_detected(
        &self,
        driver: &mut Driver<'_>,
        users: &mut [User],
        phase: &str,
    ) -> Checked {
        let until_us = driver.world.now_us + DETECTED_WITHIN_US;
        while driver.world.now_us < until_us {
            let index = driver.random.below(users.len() as u64) as usize;
            self.serve(driver, &mut users[index..=index], phase)?;
        }
        Ok(())
    }

    /// Reads and writes every common row.
    fn use_rows(&self, driver: &mut Driver<'_>, user: &mut User) -> Checked {
        let seat = &self.seat;
        let keyspace = seat.shard().keyspace;
        let scan = Scan::ascending(keyspace, seat.as_bytes().clone(), seat.elements_end(), 10);
        for command in [
            Command::Get(self.register.clone()),
            Command::Put(self.register.clone(), "value".into()),
            Command::Get(self.counter.clone()),
            Command::Increment(self.counter.clone(), 1),
            Command::Get(seat.clone()),
            Command::Put(seat.clone(), "value".into()),
            Command::Scan(scan),
        ] {
            let shard = command.shard();
            let level = match shard.keyspace == keyspace {
                true => Level::Strong,
                false => user.levels[driver.random.below(user.levels.len() as u64) as usize],
            };
            let node = self.route(driver.world, user.home, shard);
            driver.request(node, &mut user.session, &command, level)?;
        }
        Ok(())
    }

    /// Starts a session that reads the common rows, and then writes a row of its own, all at level `session`.
    fn visit(&self, driver: &mut Driver<'_>) -> Checked {
        let home = self.draw_node(driver);
        let mut session = Session::new(driver.new_row(home, REGISTERS)?);
        for command in [
            Command::Get(self.register.clone()),
            Command::Get(self.counter.clone()),
            Command::Get(self.seat.clone()),
            Command::Put(session.row.clone(), "value".into()),
        ] {
            let node = self.route(driver.world, home, command.shard());
            driver.request(node, &mut session, &command, Level::Session)?;
        }
        Ok(())
    }
}
