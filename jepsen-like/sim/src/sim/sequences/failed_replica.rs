//! One of a region's three replicas fails.
//!
//! A `stable` stream must continue as soon as the logs of that replica are sealed.

use std::time::Duration;

use hansa_consistency::availability::RECOVERY_MAX;
use hansa_consistency::request::ChangeLevel;
use hansa_jepsen_check::nemesis::Action;

use super::Checked;
use super::driver::Driver;
use super::stream::Stream;

/// The time for a seal and a few heartbeats. After ten seconds, the stream would also continue without a seal.
const SEALED_WITHIN: Duration = Duration::from_secs(8);

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let reader = regions[0][0];
    let failed = regions[driver.random.below(2) as usize][1];
    let mut stream = Stream::new(ChangeLevel::Stable);
    let first = driver.put(failed)?;
    stream.await_row(driver, reader, &first.row)?;

    driver.inject(&[Action::Kill(failed.0.into())]);
    let put = driver.put(reader)?;
    driver.limit = SEALED_WITHIN;
    stream.await_row(driver, reader, &put.row)?;
    driver.limit = RECOVERY_MAX;

    driver.heal();
    driver.put(failed)?;
    stream.finish(driver, reader)
}
