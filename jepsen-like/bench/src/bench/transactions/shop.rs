//! The shop that several parts use. A product's row holds its stock, and a checkout lowers the stock and writes an order.

use anyhow::Result;
use bytes::Bytes;
use hansa_client::{Client, Consistency, Item};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::dynamodb;
use hansa_jepsen_cluster::target::Target as _;

use crate::bench::turns::{Cluster, PATIENCE};

/// The keyspace of the products.
pub(super) const STOCK: &str = "stock";
/// The keyspace of the orders that all regions store.
pub(super) const ORDERS: &str = "orders";
/// A stock that no load sells out.
pub(super) const PLENTY: u64 = 1_000_000_000;

/// Starts a cluster with the shop's keyspaces and `more_keyspaces`, which is text of a topology file. Its clients have the SDK's default
/// deadline.
pub(super) async fn start(spec: Spec, more_keyspaces: &str) -> Result<Cluster> {
    let keyspaces = [STOCK, ORDERS].map(|name| dynamodb::keyspace(&spec, name));
    let (target, _) = dynamodb::start(spec, &(keyspaces.concat() + more_keyspaces)).await?;
    let mut clients = Vec::new();
    for node in 0..target.layout().nodes() {
        let builder = Client::builder().endpoint_anywhere(target.cluster().url(node));
        clients.push(builder.build().await?);
    }
    Ok(Cluster { target, clients })
}

pub(super) async fn set_stock(cluster: &Cluster, product: &str, units: u64) -> Result<()> {
    let put = cluster.clients[0].put(STOCK, product, units.to_string());
    put.level(Consistency::Strong).deadline(PATIENCE).await?;
    Ok(())
}

/// Buys one unit of each product, and writes the order to the keyspace `orders`.
pub(super) async fn buy(client: &Client, products: &[&str], orders: &str) -> Result<()> {
    let take = |product: &&str| Item::new(STOCK, *product).if_at_least(1).add(-1);
    let call = client.transact().items(products.iter().map(take));
    call.put(orders, new_order_key(products[0]), products.join(","))
        .await?;
    Ok(())
}

/// The start of the key of each order whose first product is `product`.
pub(super) fn order_prefix(product: &str) -> String {
    format!("{product}/")
}

pub(super) fn new_order_key(product: &str) -> String {
    format!("{}{:032x}", order_prefix(product), rand::random::<u128>())
}

/// Reads a value as `add` does.
pub(super) fn number(value: Option<&Bytes>) -> Result<i64> {
    value.map_or(Ok(0), |digits| Ok(str::from_utf8(digits)?.parse()?))
}
