//! Finding the cluster's other nodes: [`Builder::discover`](crate::Builder::discover).

use std::sync::{Arc, Weak};
use std::time::Duration;

use hansa_proto::v1::TopologyReply;

use super::{Client, Inner};
use crate::dial::{Bearer, Certs};
use crate::endpoint::Endpoint;
use crate::error::Error;

/// How often a client asks for the topology, unless it is told otherwise.
pub(super) const DISCOVER_EVERY: Duration = Duration::from_secs(10);

/// What it takes to make further endpoints.
#[derive(Debug)]
pub(super) struct Discovery {
    pub(super) certs: Option<Certs>,
    pub(super) bearer: Bearer,
    pub(super) connect_timeout: Duration,
    /// That of the newest topology seen: a node that is behind must not bring back those that have left.
    pub(super) epoch: u64,
}

impl Discovery {
    /// Asks the nearest endpoint that answers, and has the client go by what it tells.
    ///
    /// # Errors
    /// The first one, where no endpoint tells.
    pub(super) async fn look(&mut self, client: &Client) -> Result<(), Error> {
        let mut first = None;
        for index in client.order() {
            let asked = client.endpoint(index);
            match asked.topology().await {
                Ok(topology) => return self.go_by(client, &asked, &topology),
                Err(error) => drop(first.get_or_insert(error)),
            }
        }
        first.map_or(Ok(()), Err)
    }

    fn go_by(
        &mut self,
        client: &Client,
        asked: &Endpoint,
        topology: &TopologyReply,
    ) -> Result<(), Error> {
        // New nodes would hand every request on until their shards have come.
        if topology.epoch < self.epoch || topology.moving.is_some() {
            return Ok(());
        }
        self.epoch = topology.epoch;
        let scheme = if asked.url.starts_with("https://") {
            "https"
        } else {
            "http"
        };
        let regions = topology.regions.iter();
        let nodes =
            regions.flat_map(|region| region.nodes.iter().map(move |it| (&region.name, it)));
        let nodes: Vec<_> = nodes
            .map(|(region, it)| {
                (
                    region,
                    &it.name,
                    format!("{scheme}://{}", it.client_address),
                )
            })
            .collect();
        let known = client.all_endpoints();
        for endpoint in known.iter().filter(|it| it.is_discovered) {
            endpoint.set_gone(!nodes.iter().any(|(.., url)| *url == endpoint.url));
        }
        for (region, name, url) in nodes
            .into_iter()
            .filter(|(region, ..)| client.may_ask(region))
        {
            // An application may reach a node at another address than the topology says.
            let is_named =
                |it: &Endpoint| !it.is_discovered && it.health().node.as_ref() == Some(name);
            if known.iter().any(|it| it.url == url || is_named(it)) {
                continue;
            }
            let (place, shown) = (
                (&*url, Some(region.clone())),
                (self.certs.as_ref(), self.bearer.clone()),
            );
            let mut endpoint = Endpoint::new(
                place,
                shown,
                self.connect_timeout,
                Arc::clone(client.shared()),
            )?;
            endpoint.is_discovered = true;
            let endpoint = Arc::new(endpoint);
            client.add_endpoint(Arc::clone(&endpoint));
            // Its round trip decides whether it gets calls.
            tokio::spawn(async move { endpoint.stream().await.map(drop) });
        }
        Ok(())
    }

    /// Looks again and again, until the client is gone. While nobody tells, the client goes on with the endpoints that it has.
    pub(super) async fn keep(mut self, client: Weak<Inner>, every: Duration) {
        loop {
            tokio::time::sleep(every.mul_f64(0.75 + rand::random::<f64>() / 2.0)).await;
            let Some(client) = client.upgrade().map(Client) else {
                return;
            };
            let _calls_tell_what_is_down = self.look(&client).await;
        }
    }
}
