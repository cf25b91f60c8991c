//! Finding the cluster's other nodes: [`Builder::discover`](crate::Builder::discover).

use std::sync::{Arc, Weak};
use std::time::Duration;

use hansa_proto::v1::{NodeInfo, TopologyReply};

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
    /// Asks the nearest endpoints until one is a node of the newest topology, and has the client go by what they tell. Those that get no
    /// calls are asked last: they may be the new ones, and all that is left.
    ///
    /// # Errors
    /// The first one, where no endpoint tells.
    pub(super) async fn look(&mut self, client: &Client) -> Result<(), Error> {
        let used = client.order().into_iter().map(|it| client.endpoint(it));
        let unused = client
            .all_endpoints()
            .into_iter()
            .rev()
            .filter(|it| it.health().gone);
        let (mut first, mut was_told) = (None, false);
        for asked in used.chain(unused).collect::<Vec<_>>() {
            match asked.topology().await {
                Ok(topology) if topology.epoch >= self.epoch => {
                    self.go_by(client, &asked, &topology)?;
                    let name = asked.health().node;
                    if nodes(&topology).any(|(_, it)| Some(&it.name) == name.as_ref()) {
                        return Ok(());
                    }
                    was_told = true;
                }
                Ok(_older) => was_told = true,
                Err(error) => drop(first.get_or_insert(error)),
            }
        }
        first.filter(|_| !was_told).map_or(Ok(()), Err)
    }

    fn go_by(
        &mut self,
        client: &Client,
        asked: &Endpoint,
        topology: &TopologyReply,
    ) -> Result<(), Error> {
        self.epoch = topology.epoch;
        let is_secure = asked.url.starts_with("https://");
        let scheme = if is_secure { "https" } else { "http" };
        let url_of = |node: &NodeInfo| format!("{scheme}://{}", node.client_address);
        let known = client.all_endpoints();
        for (region, node) in nodes(topology).filter(|(region, _)| client.may_ask(region)) {
            // An application may reach a node at another address than the topology says.
            let is_named =
                |it: &Endpoint| !it.is_discovered && it.health().node.as_ref() == Some(&node.name);
            let url = url_of(node);
            if !known.iter().any(|it| it.url == url || is_named(it)) {
                let shown = (self.certs.as_ref(), self.bearer.clone());
                let (place, shared) = ((&*url, Some(region.clone())), Arc::clone(client.shared()));
                let mut endpoint = Endpoint::new(place, shown, self.connect_timeout, shared)?;
                endpoint.is_discovered = true;
                endpoint.set_gone(true);
                client.add_endpoint(Arc::new(endpoint));
            }
        }
        // New nodes would hand every request on until their shards have come.
        if topology.moving.is_some() {
            return Ok(());
        }
        for endpoint in client
            .all_endpoints()
            .into_iter()
            .filter(|it| it.is_discovered)
        {
            let was_gone = endpoint.health().gone;
            let is_gone = !nodes(topology).any(|(_, it)| url_of(it) == endpoint.url);
            endpoint.set_gone(is_gone);
            if was_gone && !is_gone {
                // Its round trip decides whether it gets calls.
                tokio::spawn(async move { endpoint.stream().await.map(drop) });
            }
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

/// The nodes of a topology that serve clients, each with the name of its region.
fn nodes(topology: &TopologyReply) -> impl Iterator<Item = (&String, &NodeInfo)> {
    let regions = topology.regions.iter().filter(|it| !it.witness);
    regions.flat_map(|region| region.nodes.iter().map(move |it| (&region.name, it)))
}
