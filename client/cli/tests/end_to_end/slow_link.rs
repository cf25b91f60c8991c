//! The SDK and a real node on a link on which one value takes longer than a dead connection is tolerated.

use std::num::NonZeroU64;
use std::time::Duration;

use hansa_client::{Bytes, Client};
use hansa_linkproxy::{DirectionSettings, Link, LinkSettings};

use crate::nodes::{Cluster, PATIENCE, Shape};

const ONE: Shape = Shape {
    id: "slow-link",
    regions: 1,
    shards: 1,
    keyspaces: &[
        ("locks", "register", "strong_only"),
        ("photos", "register", "strong_wins"),
    ],
};

#[test]
fn slow_link_carries_a_large_value_in_both_directions_at_the_first_attempt() {
    let cluster = Cluster::start(ONE);
    cluster.runtime.block_on(async {
        let slow = DirectionSettings {
            bandwidth: NonZeroU64::new(160_000),
            ..DirectionSettings::delayed(Duration::from_millis(1))
        };
        let node = cluster.endpoints[0]
            .trim_start_matches("http://")
            .parse()
            .unwrap();
        let link = Link::start(
            "127.0.0.1:0".parse().unwrap(),
            node,
            LinkSettings::symmetric(slow),
        );
        let link = link.await.unwrap();
        let client =
            Client::builder().endpoint_list(&format!("region-0=http://{},", link.local_addr()));
        let client = client.deadline(PATIENCE).connect_timeout(PATIENCE);
        let client = client.build().await.unwrap();

        let value = Bytes::from(vec![7; 1_000_000]);
        let written = client.put("photos", "large", value.clone()).await.unwrap();
        let got = client.get("photos", "large").await.unwrap();
        assert_eq!(got.bytes(), Some(&value));
        assert_eq!((written.receipt.attempts, got.receipt.attempts), (1, 1));
    });
}
