//! The disk of one replica becomes nearly full, and then the disks of its whole region (D5).
//!
//! The replica must forward writes while its neighbors have space. Full replicas must not accept each other's writes.

use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::request::{ChangeLevel, Level, Reason, Refusal};

use super::Checked;
use super::driver::Driver;
use super::stream::Stream;

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let (nodes, reader) = (&regions[0], regions[1][0]);
    let (full, region) = (nodes[0], driver.world.nodes[&nodes[0]].region);
    set_full(driver, &[full], true);
    let mut forwarded = driver.put(full)?;
    driver.read(full, &mut forwarded, Level::Session)?;

    set_full(driver, nodes, true);
    for node in nodes {
        // The replica may rightly forward the put to another region.
        if driver.try_put(*node)? == Some(region) {
            return Err(format!(
                "D5: region {} acknowledges a put through node {}, although all its disks are full",
                region.0, node.0
            ));
        }
    }

    set_full(driver, nodes, false);
    driver.put(full)?;
    Stream::new(ChangeLevel::Eventual).finish(driver, reader)
}

/// Reports the state of their disks to these nodes. The disks themselves keep working, like a real disk within its reserve.
fn set_full(driver: &mut Driver<'_>, nodes: &[NodeId], is_full: bool) {
    let note = format!("the disks of {nodes:?} are full: {is_full}");
    driver.world.note_drawn(note);
    let refusal = is_full.then(|| Refusal::not_applied(Reason::StoreFailed, "the disk is full"));
    for node in nodes {
        let event = Event::DiskFull(refusal.clone());
        driver.world.deliver(*node, event);
    }
}
