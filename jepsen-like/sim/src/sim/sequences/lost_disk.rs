//! A region's only replica loses its disk, and the network drops its first request for votes.
//!
//! The replica must repeat the request before the request's timeout, and must then recover the change history too.

use std::time::Duration;

use hansa_consistency::availability::RECOVERY_MAX;
use hansa_consistency::request::ChangeLevel;
use hansa_jepsen_check::nemesis::{Action, Data};

use super::Checked;
use super::driver::Driver;
use super::stream::Stream;
use crate::sim::network::VoteRequestFault;

/// The time for a few heartbeats. After ten seconds, the request would be repeated because of its timeout.
const REPEATED_WITHIN: Duration = Duration::from_secs(8);

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let (node, peer) = (regions[0][0], regions[1][0]);
    let index = usize::from(node.0);
    let old = driver.put(peer)?;
    // Once all replicas have the entry, only the change history keeps it.
    driver.settle();

    driver.world.network.vote_request_fault = Some(VoteRequestFault::Planned);
    let wipe = Action::Data(index, Data::Wipe);
    driver.inject(&[Action::Kill(index), wipe, Action::Start(index)]);
    driver.world.drawn.lost_data = true;
    driver.require("the wait for a request for votes", |driver| {
        Ok(driver.world.network.vote_request_fault != Some(VoteRequestFault::Planned))
    })?;
    driver.limit = REPEATED_WITHIN;
    driver.require("the repetition of a dropped request for votes", |driver| {
        Ok(driver.world.network.vote_request_fault == Some(VoteRequestFault::Repeated))
    })?;
    driver.limit = RECOVERY_MAX;

    // The node can reject a reader or start it too late while the history is arriving, so each attempt has a new reader.
    driver.require("the recovery of the change history", |driver| {
        let mut stream = Stream::new(ChangeLevel::Eventual);
        Ok(stream.read(driver.world, node).is_ok() && stream.has_delivered(&old.row))
    })
}
