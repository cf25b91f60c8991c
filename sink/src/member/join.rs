//! Creates a sink's consumer, and gives it a new position after a restore.
//!
//! No backup contains a consumer, so a restored keyspace normally has none. The sink tells the destination about the restore before it
//! creates the consumer. A sink that is killed in between therefore tells it again. A consumer whose position is valid continues, whatever
//! has been restored into its keyspace.

use anyhow::{Context as _, bail};
use hansa_client::{Client, Error, Start};

use super::{Destination, Membership};
use crate::clock::format_time;
use crate::follow::{Restore, Restores, Source, may_pass};
use crate::health::Dependency;

/// Makes sure that the consumer exists. `is_outdated` says that an existing consumer's position is from a keyspace that a restore has replaced.
/// Returns the restore after which the consumer began.
pub(super) async fn join(
    client: &Client,
    source: &Source,
    membership: &Membership,
    destination: &impl Destination,
    restores: &mut Restores<'_>,
    is_outdated: bool,
) -> anyhow::Result<Option<Restore>> {
    let (health, since_ms) = (&source.health, reads_since_ms(client, source).await);
    let (is_missing, continues) = (since_ms.is_none(), since_ms.filter(|_| !is_outdated));
    let starts_now = is_missing && !membership.starts_with_rows;
    let (restore, waited_since) = match continues {
        Some(since_ms) => (restores.before(since_ms).await, None),
        None if starts_now => restores.finished_unless_merging().await,
        None => (restores.finished().await, None),
    };
    if membership.starts_with_rows && continues.is_none() {
        destination.check_origin(restore).await?;
    }
    let start = match restore.filter(|_| continues.is_none()) {
        // If the sink has waited, the restore was abandoned, and the writes in the meantime are ordinary changes.
        None => waited_since.map(Start::Time),
        Some(restore) => {
            health.log(&format!(
                "the keyspace was restored to {}, so the consumer starts again",
                format_time(restore.to_ms)
            ));
            destination.announce(restore).await?;
            Some(match membership.starts_with_rows {
                true => Start::Rows,
                false => Start::Time(restore.end()),
            })
        }
    };
    let outcome = match start {
        None => create(client, source, membership, None).await,
        Some(start) => match restart(client, source, membership, start, is_missing).await {
            // A destination that keeps a copy must never skip the rows.
            Err(error) if error.reason() == "CURSOR_TOO_OLD" && !membership.starts_with_rows => {
                health.log(
                    "the change history does not reach back to the restore, so the consumer \
                     starts now",
                );
                restart(client, source, membership, Start::Now, is_missing).await
            }
            outcome => outcome,
        },
    };
    match outcome {
        Err(error) if error.reason() == "CONSUMER_EXISTS" => bail!(
            "a consumer with this name already exists with different settings: rename the sink, \
             or delete the consumer and its position with `hansa consumer delete`"
        ),
        outcome if is_outdated => outcome.context("cannot rewind the sink's consumer"),
        outcome => outcome.context("cannot create the sink's consumer"),
    }?;
    Ok(restore)
}

/// The time since which the consumer reads its keyspace, or 0 if that is unknown. `None` if the consumer is missing.
async fn reads_since_ms(client: &Client, source: &Source) -> Option<u64> {
    let list = || client.consumers();
    let listed = source.health.wait_out(Dependency::Cluster, may_pass, list);
    // A user who may not list the consumers may not create one either, so the sink then needs an existing consumer.
    let Ok(all) = listed.await else {
        return Some(0);
    };
    all.iter()
        .find(|it| it.name == source.name)
        .map(|it| it.since_ms)
}

/// Creates the consumer unless it exists. `start` replaces the configured starting position.
async fn create(
    client: &Client,
    source: &Source,
    membership: &Membership,
    start: Option<Start>,
) -> Result<(), Error> {
    let spec = match start {
        Some(start) => membership.spec.clone().from(start),
        None => membership.spec.clone(),
    };
    let create = || client.create_consumer(&source.name, &spec);
    let health = &source.health;
    health.wait_out(Dependency::Cluster, may_pass, create).await
}

async fn restart(
    client: &Client,
    source: &Source,
    membership: &Membership,
    start: Start,
    is_missing: bool,
) -> Result<(), Error> {
    // This also checks that an existing consumer has the sink's settings.
    create(client, source, membership, Some(start.clone())).await?;
    if is_missing {
        return Ok(());
    }
    let rewind = || client.rewind_consumer(&source.name, &start);
    let health = &source.health;
    health.wait_out(Dependency::Cluster, may_pass, rewind).await
}
