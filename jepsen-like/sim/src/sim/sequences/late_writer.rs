//! One of a region's two nodes fails with a write that no other node has.
//!
//! A stream with `order_by_key` must continue with the later writes of the other node, and deliver that write when its node returns.

use hansa_consistency::request::ChangeLevel;
use hansa_jepsen_check::nemesis::Action;

use super::Checked;
use super::driver::Driver;
use super::stream::Stream;

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let mut regions = driver.draw_regions();
    // The region with two nodes comes last.
    regions.sort_by_key(Vec::len);
    let (reader, late, neighbor) = (regions[0][0], regions[2][0], regions[2][1]);
    let mut stream = Stream::new(ChangeLevel::EventualByKey);
    let first = driver.put(late)?;
    stream.await_row(driver, reader, &first.row)?;

    driver.isolate(&[late]);
    driver.put(late)?;
    if driver.random.chance(500) {
        driver.inject(&[Action::Kill(late.0.into())]);
    }
    // The neighbor's write must have the later timestamp, despite clock skew.
    driver.settle();
    let later = driver.put(neighbor)?;
    stream.await_row(driver, reader, &later.row)?;

    driver.heal();
    driver.put(late)?;
    stream.finish(driver, reader)
}
