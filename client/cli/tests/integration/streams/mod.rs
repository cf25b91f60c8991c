//! Change streams of real nodes, read through the binary and the SDK.

mod cache;
mod changes;
mod consumers;
mod shards;
mod shutdown;

use std::time::Duration;

use crate::nodes::Cluster;

fn run(cluster: &Cluster, line: &str) -> String {
    cluster.ok(&line.split(' ').collect::<Vec<_>>())
}

impl Cluster {
    /// An SDK client that knows all nodes, and prefers the region with the number `home`.
    fn client(&self, home: usize) -> hansa_client::Client {
        let mut builder = hansa_client::Client::builder()
            .region(format!("region-{home}"))
            .deadline(Duration::from_secs(30));
        for (number, endpoint) in self.endpoints.iter().enumerate() {
            builder = builder.endpoint(format!("region-{number}"), format!("http://{endpoint}"));
        }
        self.runtime.block_on(builder.build()).unwrap()
    }
}
