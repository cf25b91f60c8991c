//! A region's only replica starts from an old disk image while it is cut off, and assumes that it has all its writes.
//!
//! It must serve new sessions and streams, but no session that has made a write which the image lacks. After the region has reconnected, a
//! stream that has skipped such writes must report their loss.

use hansa_consistency::request::{ChangeLevel, Command, Level};
use hansa_jepsen_check::nemesis::{Action, Data};

use super::Checked;
use super::driver::Driver;
use super::stream::Stream;
use crate::sim::clients::REGISTERS;

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let (node, peer) = (regions[0][0], regions[1][0]);
    let index = usize::from(node.0);
    driver.put(node)?;
    let keep = Action::Data(index, Data::Keep);
    driver.inject(&[Action::Stop(index), keep, Action::Start(index)]);
    driver.settle();

    // The image lacks a write that the other regions have, and two writes that no other node has.
    let mut replicated = driver.put(node)?;
    driver.settle();
    driver.isolate(&[node]);
    let (mut lost, mut continued) = (driver.put(node)?, driver.put(node)?);
    let restore = Action::Data(index, Data::Restore);
    driver.inject(&[Action::Kill(index), restore, Action::Start(index)]);
    driver.world.drawn.lost_data = true;

    let mut new = driver.put(node)?;
    driver.read(node, &mut new, Level::Session)?;
    let mut stream = Stream::new(ChangeLevel::Eventual);
    stream.await_row(driver, node, &new.row)?;

    // An eventual write does not wait for its token, and moves the token past the lost write.
    let put = Command::Put(driver.new_row(node, REGISTERS)?, "value".into());
    driver.request(node, &mut continued, &put, Level::Eventual)?;
    for session in [&mut replicated, &mut lost, &mut continued] {
        driver.try_read(node, session, Level::Session)?;
    }

    // The node remembers the doubtful interval across a restart, but not the sessions that have written since.
    if driver.random.chance(500) {
        driver.restart(node);
        driver.put(node)?;
        for session in [&mut replicated, &mut lost] {
            driver.try_read(node, session, Level::Session)?;
        }
    }

    driver.heal();
    for session in [&mut replicated, &mut lost, &mut continued] {
        driver.read(peer, session, Level::Session)?;
    }
    stream.finish(driver, peer)
}
