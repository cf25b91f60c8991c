//! Checks every consistency level from every region, on a cluster without faults.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use hansa_client::Consistency::{self, Eventual, Session, Strong};

use super::super::shape::REGIONS;
use super::actor::{Actor, SharedRunState};
use super::until;

/// How long one operation may take here.
const DEADLINE: Duration = Duration::from_secs(5);

/// How long an eventual write may take to become visible in another region.
const SPREAD_WITHIN: Duration = Duration::from_secs(10);

/// Runs the checks of all regions, one region after the other.
pub(super) async fn run(run_state: &Arc<SharedRunState>) -> Result<()> {
    for (region, name) in REGIONS.iter().enumerate() {
        for level in [Eventual, Session, Strong] {
            registers(run_state, region, level)
                .await
                .with_context(|| format!("testing a register at level {level} in {name}"))?;
            counters_and_sets(run_state, region, level)
                .await
                .with_context(|| {
                    format!("testing a counter and a set at level {level} in {name}")
                })?;
        }
        conditions(run_state, region)
            .await
            .with_context(|| format!("testing compare-and-set in {name}"))?;
    }
    Ok(())
}

/// Writes a register in `region`, and checks that a read at the same level returns the value in every region.
async fn registers(
    run_state: &Arc<SharedRunState>,
    region: usize,
    level: Consistency,
) -> Result<()> {
    let key = format!(
        "{}/levels/{}-{level}",
        run_state.history.run(),
        REGIONS[region]
    );
    let mut writer = Actor::new(run_state, region, DEADLINE);
    let (value, receipt) = writer.put(level, &key).await?;
    ensure!(
        receipt.level == level,
        "the receipt of the write reports the wrong level: {}",
        receipt.level
    );
    ensure!(
        receipt
            .durable_regions
            .iter()
            .any(|it| it == REGIONS[region]),
        "the receipt does not list the local region as durable: {:?}",
        receipt.durable_regions
    );
    for (reader_region, there) in REGIONS.iter().enumerate() {
        match level {
            Eventual => {
                let mut reader = Actor::new(run_state, reader_region, DEADLINE);
                spread(&mut reader, &key, &value).await?;
            }
            // Move the writer's session to the reader's region.
            Session => {
                writer.hop(reader_region).await?;
                let got = writer.get(Session, &key).await?;
                let found = got.bytes().is_some_and(|it| *it == value);
                ensure!(found, "the session did not see its own write in {there}");
            }
            _ => {
                let mut reader = Actor::new(run_state, reader_region, DEADLINE);
                let got = reader.get(Strong, &key).await?;
                let found = got.bytes().is_some_and(|it| *it == value);
                ensure!(
                    found,
                    "a strong read in {there} did not return the preceding strong write"
                );
                let trips = got.receipt.wan_round_trips;
                ensure!(
                    trips > 0,
                    "a strong read in {there} reported zero WAN round trips"
                );
            }
        }
    }
    Ok(())
}

/// Waits until an eventual read shows a value.
async fn spread(reader: &mut Actor, key: &str, value: &str) -> Result<()> {
    let place = REGIONS[reader.region()];
    let started = tokio::time::Instant::now();
    loop {
        let got = reader.get(Eventual, key).await?;
        if got.bytes().is_some_and(|it| *it == value) {
            return Ok(());
        }
        if started.elapsed() > SPREAD_WITHIN {
            bail!("an eventual write is still not visible in {place} after 10 s");
        }
        // An eventual write arrives without notification, so poll for it.
        tokio::time::sleep(super::LOOK_EVERY).await;
    }
}

async fn counters_and_sets(
    run_state: &Arc<SharedRunState>,
    region: usize,
    level: Consistency,
) -> Result<()> {
    let mut actor = Actor::new(run_state, region, DEADLINE);
    let (counter, receipt) = actor.increment(level).await?;
    ensure!(
        receipt.level == level,
        "the receipt of the increment reports the wrong level: {}",
        receipt.level
    );
    let total = actor.read(level, &counter).await?;
    ensure!(total > 0, "the counter reads {total} after an increment");
    let cart = format!(
        "{}/levels/{}-{level}",
        run_state.history.run(),
        REGIONS[region]
    );
    let element = actor.add(level, &cart).await?;
    ensure!(
        actor.contains(level, &cart, &element).await?,
        "an element that was added is missing from the set"
    );
    let second = actor.add(level, &cart).await?;
    actor.remove(level, &cart, &second).await?;
    ensure!(
        !actor.contains(level, &cart, &second).await?,
        "an element that was removed is still in the set"
    );
    Ok(())
}

/// Checks three cases of compare-and-set: the row is expected to be absent, the row is expected to have a given version, and the
/// condition is false. Then checks that the row can be deleted.
async fn conditions(run_state: &Arc<SharedRunState>, region: usize) -> Result<()> {
    let key = format!("{}/levels/{}-cas", run_state.history.run(), REGIONS[region]);
    let mut actor = Actor::new(run_state, region, DEADLINE);
    let value = actor.cas(&key, None).await?;
    let got = actor.get(Strong, &key).await?;
    ensure!(
        got.bytes().is_some_and(|it| *it == value),
        "a strong read did not return the value written by compare-and-set"
    );
    actor.cas(&key, Some(got.found.etag)).await?;
    let refused = actor.cas(&key, None).await;
    let Err(error) = refused else {
        bail!(
            "a compare-and-set that required an absent key succeeded although the key has a value"
        );
    };
    ensure!(
        error.reason() == "CONDITION_FAILED",
        "a compare-and-set with a false condition failed with an unexpected error: {error}"
    );
    ensure!(
        error.etag().is_some(),
        "the error of a failed compare-and-set does not include the current etag"
    );
    actor.delete(Strong, &key).await?;
    let got = actor.get(Strong, &key).await?;
    ensure!(
        got.found.value.is_none(),
        "a deleted register still has a value"
    );
    let missing = || {
        let mut reader = Actor::new(run_state, region, DEADLINE);
        let key = key.clone();
        async move {
            let got = reader.get(Eventual, &key).await;
            let gone = got.as_ref().is_ok_and(|it| it.found.value.is_none());
            (!gone).then(|| "the register still has a value".to_owned())
        }
    };
    until(
        "a deletion to become visible to eventual reads",
        SPREAD_WITHIN,
        missing,
    )
    .await?;
    Ok(())
}
