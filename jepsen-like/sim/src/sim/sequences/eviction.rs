//! A region is evicted, and replicas of the other regions then fail.
//!
//! A `stable` stream with `writers_only` must continue with a majority in each remaining region, also at a replica that restarts. It must
//! wait for a region without a majority, and deliver the writes of the evicted region after that region has returned.

use hansa_consistency::event::Event;
use hansa_consistency::request::ChangeLevel;
use hansa_jepsen_check::nemesis::Action;

use super::Checked;
use super::driver::{Driver, POLL_US};
use super::stream::Stream;
use crate::sim::world::World;

/// The time for which a region has no majority that receives messages, in microseconds.
const MINORITY_US: u64 = 4_000_000;

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let (evicted, near, far) = (&regions[0], &regions[1], &regions[2]);
    let (home, restarted, failed, deaf) = (near[0], near[1], far[0], far[1]);
    let region = driver.world.nodes[&evicted[0]].region;
    let mut stream = Stream::new(ChangeLevel::StableInWriters);
    let first = driver.put(evicted[0])?;
    stream.await_row(driver, home, &first.row)?;

    driver.isolate(evicted);
    driver.put(evicted[0])?;
    if driver.random.chance(500) {
        let kills: Vec<Action> = evicted.iter().map(|it| Action::Kill(it.0.into())).collect();
        driver.inject(&kills);
    }
    let evict = |world: &mut World| world.deliver(home, Event::Evict(region));
    driver.configure(home, evict, |known| {
        known.evictions.regions.contains_key(&region)
    })?;
    stream.evicted = Some(region);
    let put = driver.put(home)?;
    stream.await_row(driver, home, &put.row)?;

    // Every remaining replica must learn that the evicted nodes are settled before one of them fails.
    driver.settle();
    driver.inject(&[Action::Kill(failed.0.into())]);
    let put = driver.put(home)?;
    stream.await_row(driver, home, &put.row)?;

    driver.restart(restarted);
    let put = driver.put(home)?;
    stream.await_row(driver, restarted, &put.row)?;

    // The heartbeats of this replica still arrive, so only its report holds the stream back.
    driver.cut(|_, to| to == deaf);
    driver.put(home)?;
    for _ in 0..MINORITY_US / POLL_US {
        driver.wait(POLL_US);
        stream.read(driver.world, home)?;
    }

    driver.heal();
    driver.settle();
    driver.put(evicted[0])?;
    stream.finish(driver, home)
}
