//! The latency of uncontended transactions, compared with strong puts and with etcd. One client runs at a time.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Item, Transact};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::target::etcd::api::{PutRequest, TxnRequest};
use serde::Serialize;
use tokio::time::timeout;

use crate::bench::bars::{Bar, MS};
use crate::bench::figures::{median, timed};
use crate::bench::peer::{Connection, Database, Peer, Setup, compare_and_set};
use crate::bench::turns::{Cluster, PATIENCE, stop};

/// The value of every key.
const VALUE: &[u8] = &[b'v'; 100];
/// The time that a transaction on few keys may take longer than a strong put, in milliseconds.
const FEW_KEYS_EXTRA_MS: f64 = 10.0;
/// The same for 100 keys.
const MANY_KEYS_EXTRA_MS: f64 = 60.0;
/// The latency of consecutive transactions on the same keys, in strong puts.
const SAME_KEYS_PUTS_MAX: f64 = 2.0;

/// The median latencies in one region.
#[derive(Debug, Serialize)]
pub(super) struct Latency {
    region: String,
    put_ms: f64,
    two_keys_ms: f64,
    ten_reads_ms: f64,
    hundred_keys_ms: f64,
    same_keys_ms: f64,
}

impl Latency {
    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} p50 ms: strong put {:.1}, two keys {:.1}, ten reads {:.1}, 100 keys {:.1}, same keys {:.1}\n",
            self.region,
            self.put_ms,
            self.two_keys_ms,
            self.ten_reads_ms,
            self.hundred_keys_ms,
            self.same_keys_ms
        )
    }

    pub(super) fn bars(&self) -> [Bar; 4] {
        let name = |what: &str| format!("p50 of {what} a strong put in {}", self.region);
        let over = |what: &str, ms: f64, bound: f64| {
            Bar::at_most(&name(what), bound, MS, ms - self.put_ms)
        };
        let puts = self.same_keys_ms / self.put_ms;
        [
            over("two keys over", self.two_keys_ms, FEW_KEYS_EXTRA_MS),
            over("ten reads over", self.ten_reads_ms, FEW_KEYS_EXTRA_MS),
            over("100 keys over", self.hundred_keys_ms, MANY_KEYS_EXTRA_MS),
            Bar::at_most(&name("the same keys to"), SAME_KEYS_PUTS_MAX, "times", puts),
        ]
    }
}

/// The median latencies of a two-key transaction in one region.
#[derive(Debug, Serialize)]
pub(super) struct BesideEtcd {
    region: String,
    hansa_ms: f64,
    etcd_ms: f64,
}

impl BesideEtcd {
    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} p50 ms of two keys: hansa {:.1}, etcd {:.1}\n",
            self.region, self.hansa_ms, self.etcd_ms
        )
    }
}

/// A target for each region without etcd's leader. The leader's region is etcd's fastest.
pub(super) fn etcd_bars(regions: &[BesideEtcd]) -> Vec<Bar> {
    let mut regions: Vec<&BesideEtcd> = regions.iter().collect();
    regions.sort_by(|a, b| a.etcd_ms.total_cmp(&b.etcd_ms));
    let bar = |it: &BesideEtcd| {
        let name = format!("p50 of two keys to etcd's Txn in {}", it.region);
        Bar::at_most(&name, 1.0, "times", it.hansa_ms / it.etcd_ms)
    };
    regions.into_iter().skip(1).map(bar).collect()
}

pub(super) async fn measure(setup: &Setup, samples: usize) -> Result<Vec<Latency>> {
    let mut cluster = Cluster::start(setup.spec(), None).await?;
    let mut regions = Vec::new();
    for (region, client) in cluster.clients.clone().iter().enumerate() {
        let [mut put, mut two, mut ten, mut hundred, mut same] = [const { Vec::new() }; 5];
        // Each sample has one key for the put, two for the update and ten for the reads.
        let keys = existing_keys(&mut cluster, region, samples * 13).await?;
        for keys in keys.chunks(13) {
            let call = client.put(REGISTERS, keys[0].clone(), VALUE);
            timed(&mut put, call.level(Consistency::Strong)).await?;
            timed(&mut two, update(client, &keys[1..3])).await?;
            let reads = keys[3..]
                .iter()
                .map(|key| Item::new(REGISTERS, key.clone()).read());
            timed(&mut ten, client.transact().items(reads)).await?;
        }
        for _ in 0..samples {
            timed(&mut same, update(client, &keys[..2])).await?;
        }
        for sample in 0..samples {
            let insert =
                |key| Item::new(REGISTERS, format!("new/{region}/{sample}/{key}")).put(VALUE);
            timed(&mut hundred, client.transact().items((0..100).map(insert))).await?;
            cluster.wait_until_unlocked().await?;
        }
        regions.push(Latency {
            region: setup.spec().region_name(region),
            put_ms: median(put.into_iter()),
            two_keys_ms: median(two.into_iter()),
            ten_reads_ms: median(ten.into_iter()),
            hundred_keys_ms: median(hundred.into_iter()),
            same_keys_ms: median(same.into_iter()),
        });
    }
    stop(vec![cluster]).await?;
    Ok(regions)
}

pub(super) async fn beside_etcd(setup: &Setup, samples: usize) -> Result<Vec<BesideEtcd>> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(setup.spec(), None).await?;
    let etcd = Peer::start(Database::Etcd, setup, folder.path()).await?;
    let mut regions = Vec::new();
    for (region, client) in cluster.clients.clone().iter().enumerate() {
        let Connection::Etcd(mut api) = Connection::open(&etcd.doors(setup, region)[0]).await?
        else {
            bail!("the connection is not to etcd");
        };
        let keys = existing_keys(&mut cluster, region, samples * 2).await?;
        // etcd accepts 128 operations in a transaction.
        for keys in keys.chunks(100) {
            let mut fill = etcd_update(keys);
            fill.compare.clear();
            timeout(PATIENCE, api.txn(fill)).await??;
        }
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for keys in keys.chunks(2) {
            timed(&mut ours, update(client, keys)).await?;
            let reply = timed(&mut theirs, timeout(PATIENCE, api.txn(etcd_update(keys)))).await?;
            ensure!(
                reply.context("etcd")?.get_ref().succeeded,
                "a condition failed in etcd"
            );
        }
        regions.push(BesideEtcd {
            region: setup.spec().region_name(region),
            hansa_ms: median(ours.into_iter()),
            etcd_ms: median(theirs.into_iter()),
        });
    }
    etcd.stop().await;
    stop(vec![cluster]).await?;
    Ok(regions)
}

/// Writes keys for a region's client. Another region writes them, so that the client's node holds no ballot for them.
async fn existing_keys(cluster: &mut Cluster, region: usize, count: usize) -> Result<Vec<Bytes>> {
    let keys: Vec<Bytes> = (0..count)
        .map(|key| format!("{region}/{key}").into())
        .collect();
    let writer = &cluster.clients[(region + 1) % cluster.clients.len()];
    for keys in keys.chunks(100) {
        let puts = keys
            .iter()
            .map(|key| writer.put(REGISTERS, key.clone(), VALUE));
        try_join_all(puts.map(|put| put.level(Consistency::Strong).into_future())).await?;
    }
    let caught_up = cluster.target.catch_up(PATIENCE).await;
    caught_up.map_err(anyhow::Error::msg)?;
    Ok(keys)
}

/// Compares and writes each key.
fn update(client: &Client, keys: &[Bytes]) -> Transact {
    let item = |key: &Bytes| Item::new(REGISTERS, key.clone()).if_value(VALUE).put(VALUE);
    client.transact().items(keys.iter().map(item))
}

/// The same as [`update`], for etcd.
fn etcd_update(keys: &[Bytes]) -> TxnRequest {
    let mut all = TxnRequest::default();
    for key in keys {
        let put = PutRequest {
            key: key.clone(),
            value: VALUE.into(),
        };
        let one = compare_and_set(key.clone(), VALUE.into(), put);
        all.compare.extend(one.compare);
        all.success.extend(one.success);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_of_etcds_leader_has_no_target() {
        let regions =
            [("us", 200.0), ("eu", 90.0), ("ap", 400.0)].map(|(region, etcd_ms)| BesideEtcd {
                region: region.to_owned(),
                hansa_ms: 100.0,
                etcd_ms,
            });
        let ratios: Vec<_> = etcd_bars(&regions).iter().map(|it| it.measured).collect();
        assert_eq!(ratios, [Some(0.5), Some(0.25)]);
    }
}
