//! A replica with an uncommitted write keeps sending messages, but receives none.
//!
//! Its neighbors must seal its logs, so that a stream continues with their writes. They must do so even if the replica has learned of an
//! earlier seal, and keeps proposing a new term.

use hansa_consistency::request::ChangeLevel;
use hansa_jepsen_check::nemesis::Wire;

use super::Checked;
use super::driver::Driver;
use super::stream::Stream;

/// A delay that is longer than an attempt to start a term.
const SLOW: Wire = Wire::Delay(1000);

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let (deaf, neighbor, reader) = (regions[0][0], regions[0][1], regions[1][0]);
    let mut stream = Stream::new(ChangeLevel::Eventual);
    let first = driver.put(deaf)?;
    stream.await_row(driver, reader, &first.row)?;

    driver.cut(|_, to| to == deaf);
    driver.try_put(deaf)?;
    let put = driver.put(neighbor)?;
    stream.await_row(driver, reader, &put.row)?;
    driver.heal();
    driver.settle();
    driver.put(deaf)?;

    // The replica is sealed while it is silent. It learns of the seal over a slow link, which then fails.
    driver.cut(|from, _| from == deaf);
    driver.try_put(deaf)?;
    driver.settle();
    driver.heal();
    driver.set_wires(SLOW, |_, to| to == deaf);
    driver.settle();
    driver.cut(|_, to| to == deaf);
    let put = driver.put(neighbor)?;
    stream.await_row(driver, reader, &put.row)?;

    driver.heal();
    driver.put(deaf)?;
    stream.finish(driver, reader)
}
