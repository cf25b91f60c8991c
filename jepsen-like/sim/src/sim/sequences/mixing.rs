//! A keyspace becomes `strong_only` and changes back, while sessions make weak writes at a node that is cut off.
//!
//! The other two regions form a quorum that lacks these writes. A strong read must wait for each kind of weak write that the keyspace can
//! have, but not for the session's other writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Change;
use hansa_consistency::key::{ClusterId, NodeId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::request::{Command, Level};
use hansa_consistency::topology::{Mixing, Topology};
use hansa_consistency::value::State;

use super::Checked;
use super::driver::Driver;
use super::session::Session;
use crate::sim::clients::{COUNTERS, REGISTERS};
use crate::sim::world::World;

/// The cluster from whose backup a row is restored.
const OTHER_CLUSTER: ClusterId = ClusterId(1);

pub(super) fn play(driver: &mut Driver<'_>) -> Checked {
    let regions = driver.draw_regions();
    let (reader, writer) = (regions[0][0], regions[1][0]);

    // A write from before the keyspace became `strong_only`.
    driver.isolate(&[writer]);
    let mut earlier = driver.put(writer)?;
    let state = stored_state(driver.world, writer, &earlier.row)?;
    set_mixing(driver, reader, Mixing::StrongOnly)?;
    read_until_healed(driver, reader, &mut earlier)?;

    // A write to another keyspace must not delay the read.
    driver.isolate(&[writer]);
    let mut unrelated = Session::new(earlier.row);
    let increment = Command::Increment(driver.new_row(writer, COUNTERS)?, 1);
    driver.request(writer, &mut unrelated, &increment, Level::Eventual)?;
    driver.read(reader, &mut unrelated, Level::Strong)?;

    // A restored row.
    let mut restored = Session::new(driver.new_row(writer, REGISTERS)?);
    let merge = Command::Merge(restored.row.clone(), OTHER_CLUSTER, state);
    driver.request(writer, &mut restored, &merge, Level::Eventual)?;
    read_until_healed(driver, reader, &mut restored)?;

    // A write from after the change back. The read starts before any message can bring that change to the reader.
    driver.isolate(&[reader]);
    set_mixing(driver, writer, Mixing::StrongWins)?;
    driver.isolate(&[writer]);
    let mut later = driver.put(writer)?;
    driver.heal();
    driver.isolate(&[writer]);
    read_until_healed(driver, reader, &mut later)
}

/// Tries a strong read while the writer is cut off. Then heals the network, after which the read must succeed.
fn read_until_healed(driver: &mut Driver<'_>, reader: NodeId, session: &mut Session) -> Checked {
    // The first attempt can fail for another reason, such as a lost message.
    for _ in 0..2 {
        driver.try_read(reader, session, Level::Strong)?;
    }
    driver.heal();
    driver.read(reader, session, Level::Strong)?;
    driver.settle();
    Ok(())
}

/// Changes the register keyspace through a node, and returns as soon as that node knows the change.
fn set_mixing(driver: &mut Driver<'_>, node: NodeId, mixing: Mixing) -> Checked {
    let index = usize::from(REGISTERS.0);
    let propose = |world: &mut World| {
        let mut topology = Topology::clone(world.topology());
        topology.keyspaces[index].mixing = mixing;
        let change = Change::Topology {
            topology: Arc::new(topology),
            description: world.now_us.to_string().into(),
            given_up: BTreeSet::new(),
            max_rate: None,
        };
        world.propose_at(node, change);
    };
    driver.configure(node, propose, |known| {
        known.topology.keyspaces[index].mixing == mixing
    })
}

fn stored_state(world: &World, node: NodeId, row: &Row) -> Checked<State> {
    let disk = world.nodes.get(&node).map(|it| &it.disk);
    let stored = disk.and_then(|it| it.get(Family::Data, row.as_bytes()).ok()?);
    let record = stored.and_then(|it| Record::from_record(&it).ok());
    let missing = || format!("D1: node {} has acknowledged {row:?}, but lacks it", node.0);
    record.map(|it| it.state).ok_or_else(missing)
}
