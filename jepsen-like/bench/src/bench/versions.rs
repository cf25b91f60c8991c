//! Compares the throughput of two Hansa binaries by running the same loads on a cluster of each in turn.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use hansa_client::Consistency::{Eventual, Session, Strong};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;

use super::document::Facts;
use super::peer::Setup;
use super::turns::{Cluster, Document, Load, Rounds, in_turns, stop};

/// The least throughput for each that the earlier version has.
const TIMES_MIN: f64 = 0.98;

const NOW: usize = 0;
const BEFORE: usize = 1;

/// Each load, and the same on the earlier version.
const LOADS: [&[Load]; 6] = [
    &[
        ("put, eventual", NOW, REGISTERS, Eventual),
        ("put, eventual, before", BEFORE, REGISTERS, Eventual),
    ],
    &[
        ("get, eventual", NOW, REGISTERS, Eventual),
        ("get, eventual, before", BEFORE, REGISTERS, Eventual),
    ],
    &[
        ("put, session", NOW, REGISTERS, Session),
        ("put, session, before", BEFORE, REGISTERS, Session),
    ],
    &[
        ("get, session", NOW, REGISTERS, Session),
        ("get, session, before", BEFORE, REGISTERS, Session),
    ],
    &[
        ("put, strong", NOW, REGISTERS, Strong),
        ("put, strong, before", BEFORE, REGISTERS, Strong),
    ],
    &[
        ("get, strong", NOW, REGISTERS, Strong),
        ("get, strong, before", BEFORE, REGISTERS, Strong),
    ],
];

/// Puts every load on both clusters, so often and for so long. There is no delay between regions, so processors bound the rate.
///
/// # Errors
/// When a cluster does not start, or refuses an operation.
pub async fn compare(
    setup: &Setup,
    facts: Facts,
    before: &Path,
    (count, time): (u64, Duration),
) -> Result<Document> {
    let now = setup.spec().with_round_trip(Duration::ZERO);
    let before = Spec {
        program: Some(before.to_owned()),
        ..now.clone()
    };
    before.binary()?;
    let mut clusters = vec![Cluster::start(now, None).await?];
    clusters.push(Cluster::start(before, None).await?);
    let rounds: Rounds = in_turns(&mut clusters, &LOADS, count, time).await?;
    stop(clusters).await?;
    let mut document = Document::new(facts, rounds);
    for pair in LOADS {
        let names = [pair[NOW].0, pair[BEFORE].0];
        document.add_bar("throughput", |it| it.per_second, names, TIMES_MIN);
    }
    Ok(document)
}
