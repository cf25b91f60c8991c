//! Collects the final state: a read of every key in every region, and the digests of every node.

use std::time::Duration;

use futures_util::future::join_all;
use hansa_client::Consistency;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::history::{Datum, Held, Op, Record, Status};
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::workload::further::BUNDLED;
use hansa_jepsen_check::workload::keyspaces::holds;
use hansa_jepsen_check::workload::split_key;

use super::ask::{
    RequestOptions, WriteIdentity, addressed, finish, got, registers, siblings, total,
};
use super::state::{Admins, Digests, difference};
use super::{NodeClient, PollDeadline};
use crate::target::{FINAL_PROCESS, RunClock};

/// The number of concurrent reads per region.
const READERS: usize = 8;

/// The timeout of a read. All faults have healed by then.
const READ_WITHIN: Duration = Duration::from_secs(10);

/// How long the digests may differ while a background write replicates.
const DIGESTS_AGREE_WITHIN: Duration = Duration::from_secs(10);

/// Reads these keys in every region, and the digests of every node. `urls` has each node's address.
pub(super) async fn all(
    seats: &[NodeClient],
    layout: Layout,
    admins: &mut Admins,
    urls: &[Option<String>],
    keys: &[String],
    clock: RunClock,
) -> Vec<Record> {
    let mut records = states(seats, layout, keys, clock).await;
    let patience = PollDeadline::new(DIGESTS_AGREE_WITHIN);
    let mut replies = admins.digests(urls).await;
    while wait_for_replication(&replies, &patience).await {
        replies = admins.digests(urls).await;
    }
    let nodes = seats.iter().zip(replies);
    records.extend(nodes.flat_map(|(seat, digests)| self::digests(seat, digests, clock)));
    records
}

/// Waits briefly if the digests differ and time is left. Returns whether to read them again.
///
/// Nodes also write without a client: they spread the shares of a quota a few seconds after it changed, which can be after
/// the cluster has settled. Digests that are read while such a write replicates differ, although the replicas converge.
/// A difference that outlasts `patience` is recorded, and fails the convergence check.
async fn wait_for_replication(
    replies: &[Result<Digests, String>],
    patience: &PollDeadline,
) -> bool {
    let answered: Vec<Digests> = replies.iter().flatten().cloned().collect();
    match difference(&answered) {
        Some(difference) => patience.wait(&difference).await.is_ok(),
        None => false,
    }
}

/// Reads these keys in every region, using the region's nodes in turn.
async fn states(
    seats: &[NodeClient],
    layout: Layout,
    keys: &[String],
    clock: RunClock,
) -> Vec<Record> {
    let all =
        (0..layout.regions).flat_map(|region| (0..READERS).map(move |reader| (region, reader)));
    let readers = all
        .enumerate()
        .map(|(number, (region, reader))| async move {
            let process = FINAL_PROCESS + number as u64;
            let mut records = Vec::new();
            let mut last_ns = 0;
            for (at, key) in keys.iter().enumerate().skip(reader).step_by(READERS) {
                let node = layout.nodes_of(region).start + at % layout.nodes_per_region;
                let seat = &seats[node];
                let invoke_ns = clock.now_ns().max(last_ns + 1);
                let mut record = Record::event(process, Op::Final, invoke_ns);
                record.region = Some(seat.region.clone());
                record.node = Some(seat.name.clone());
                record.key = Some(key.clone());
                read(seat, key, &mut record).await;
                last_ns = clock.now_ns().max(invoke_ns);
                record.complete_ns = Some(last_ns);
                records.push(record);
            }
            records
        });
    join_all(readers).await.concat()
}

async fn read(seat: &NodeClient, name: &str, record: &mut Record) {
    let (key, field) = addressed(name);
    let how = RequestOptions {
        level: Consistency::Eventual,
        deadline: READ_WITHIN,
        ack_regions: 0,
        field,
        naming: WriteIdentity::Without,
    };
    let ((space, _), client) = (split_key(name), &seat.client);
    let outcome = match holds(name) {
        Some(ValueType::Set) => how.all(client.members(space, key)).await,
        Some(ValueType::Counter | ValueType::Quota | ValueType::Distinct) => {
            how.ask(client.get(space, key), total).await
        }
        Some(ValueType::Multi) => how.ask(client.get(space, key), siblings).await,
        Some(ValueType::Bundle) => {
            let asked = BUNDLED.map(|register| (register.to_owned(), Held::default()));
            let page = client.scan_key(space, key);
            how.ask(page, |it| registers(&asked.into(), &it)).await
        }
        _ => how.ask(client.get(space, key), got).await,
    };
    finish(record, outcome);
}

/// Converts a node's digests to history lines, or to one failed line if the request failed.
fn digests(seat: &NodeClient, digests: Result<Digests, String>, clock: RunClock) -> Vec<Record> {
    let now = clock.now_ns();
    let line = |status| {
        let mut record = Record::event(FINAL_PROCESS, Op::Digest, now);
        record.region = Some(seat.region.clone());
        record.node = Some(seat.name.clone());
        record.complete_ns = Some(now);
        record.status = status;
        record
    };
    match digests {
        Ok(digests) => digests
            .into_iter()
            .map(|(keyspace, digest)| Record {
                key: Some(keyspace),
                value: Some(Datum::Text(digest)),
                ..line(Status::Ok)
            })
            .collect(),
        Err(why) => vec![Record {
            error: Some(why),
            ..line(Status::Fail)
        }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replies(digests: [&str; 3]) -> Vec<Result<Digests, String>> {
        let reply = |digest: &str| Ok(vec![("quotas".to_owned(), digest.to_owned())]);
        digests.map(reply).into()
    }

    #[tokio::test]
    async fn final_digests_are_read_again_only_while_they_differ_and_time_is_left() {
        let patience = PollDeadline::new(Duration::MAX);
        assert!(!wait_for_replication(&replies(["1", "1", "1"]), &patience).await);
        assert!(wait_for_replication(&replies(["1", "1", "2"]), &patience).await);
        let expired = PollDeadline::new(Duration::ZERO);
        assert!(!wait_for_replication(&replies(["1", "1", "2"]), &expired).await);
    }
}
