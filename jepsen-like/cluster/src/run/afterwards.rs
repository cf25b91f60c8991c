//! Checks with client requests that every region serves every level again after healing.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_jepsen_check::history::{Datum, Level, Op, Record, Status};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::workload::{Intent, Levels, REGISTERS};

use super::outcome::Finding;
use crate::target::{RunClock, Target, TargetClient};

/// The first process number for these operations. The load's clients have lower numbers.
const PROCESS: u64 = 900_000;

/// Writes and reads a register at each of the round's levels on every undamaged node. Returns the history records, and
/// findings for the operations that were not served.
///
/// # Errors
/// Fails if a client cannot be created.
pub(super) async fn serve<T: Target>(
    target: &T,
    levels: Levels,
    prefix: &str,
    spoilt: &BTreeSet<NodeIndex>,
    clock: RunClock,
    deadline: Duration,
) -> anyhow::Result<(Vec<Record>, Vec<Finding>)> {
    let (mut records, mut findings) = (Vec::new(), Vec::new());
    let whole = (0..target.layout().nodes()).filter(|node| !spoilt.contains(node));
    for node in whole {
        let mut client = target.client(PROCESS + node as u64, node)?;
        for level in asked(levels) {
            let key = format!("{REGISTERS}/{prefix}after-{node}-{level:?}");
            for (op, value) in [(Op::Put, Some("healed")), (Op::Get, None)] {
                // The write has a request ID, so that the client can retry on a new connection if a fault broke the old
                // one.
                let value = value.map(|text| Datum::Text(text.to_owned()));
                let intent = Intent::plain(op, &key, value, *level);
                let done = client.perform(&intent, clock, deadline);
                let Ok(record) = tokio::time::timeout(deadline * 2, done).await else {
                    let what = format!("after healing: {op:?} of {key} never completed");
                    findings.push(Finding::new("serves_again", what));
                    return Ok((records, findings));
                };
                if record.status != Status::Ok {
                    let what = format!("after healing: {}", record.describe());
                    findings.push(Finding::new("serves_again", what));
                }
                records.push(record);
            }
        }
    }
    Ok((records, findings))
}

fn asked(levels: Levels) -> &'static [Level] {
    match levels {
        Levels::Eventual => &[Level::Eventual],
        Levels::Session => &[Level::Session],
        Levels::Strong => &[Level::Strong],
        Levels::Mixed => &[Level::Eventual, Level::Session, Level::Strong],
    }
}
