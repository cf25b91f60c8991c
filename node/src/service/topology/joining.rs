//! `Cluster.Join`: tracks the nodes that wait to join the cluster. Each waiting node announces itself to every node
//! repeatedly, so the list needs neither storage nor consensus.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use hansa_proto::v1;

use crate::access::Credentials;
use crate::failure::Failure;
use crate::limits::{JOINING_KEPT_FOR, NAME_BYTES_MAX, NODES_MAX};
use crate::lock::lock;
use crate::service::Service;
use crate::settings::{
    Names, NodePool, NodeSettings, RegionSettings, Zones, address_problem, is_name,
};

/// The longest address: a DNS name (RFC 1035, 2.3.4) and a port.
const ADDRESS_BYTES_MAX: usize = 255 + ":65535".len();

/// The nodes that have announced themselves to this node, by name.
#[derive(Default)]
pub(crate) struct JoiningNodes(Mutex<BTreeMap<String, JoiningNode>>);

struct JoiningNode {
    region: String,
    node: NodeSettings,
    zone: Option<String>,
    heard: Instant,
}

impl JoiningNodes {
    /// The nodes that have announced themselves recently and are not members yet.
    fn waiting(
        &self,
        names: &Names,
        now: Instant,
    ) -> MutexGuard<'_, BTreeMap<String, JoiningNode>> {
        // The map stays consistent even if another thread panicked.
        let mut all = lock(&self.0);
        all.retain(|name, it| now < it.heard + JOINING_KEPT_FOR && !takes_part(names, name));
        all
    }

    /// The waiting nodes by region, and their zones.
    pub(in crate::service) fn by_region(
        &self,
        names: &Names,
        now: Instant,
    ) -> (Vec<RegionSettings>, Zones) {
        let mut zones = Zones::new();
        let mut regions = BTreeMap::<String, Vec<NodeSettings>>::new();
        for it in self.waiting(names, now).values() {
            let nodes = regions.entry(it.region.clone()).or_default();
            nodes.push(it.node.clone());
            zones.extend(it.zone.clone().map(|zone| (it.node.name.clone(), zone)));
        }
        let regions = regions.into_iter();
        (
            regions
                .map(|(name, nodes)| RegionSettings { name, nodes })
                .collect(),
            zones,
        )
    }

    fn hear(&self, names: &Names, new: JoiningNode) -> Result<(), Failure> {
        let mut all = self.waiting(names, new.heard);
        match all.get(&new.node.name) {
            Some(first) if (&first.region, &first.node) != (&new.region, &new.node) => {
                let (name, at) = (&first.node.name, &first.node.client_address);
                let message = format!(
                    "another node named `{name}` is already waiting to join, at {at}; stop that \
                     node or choose another name"
                );
                Err(Failure::change_refused(message))
            }
            None if all.len() >= NODES_MAX => Err(Failure::change_refused(format!(
                "the maximum of {NODES_MAX} nodes are already waiting to join; stop some of them"
            ))),
            _ => {
                all.insert(new.node.name.clone(), new);
                Ok(())
            }
        }
    }
}

fn takes_part(names: &Names, node: &str) -> bool {
    names.node(node).is_some_and(|it| names.takes_part(it))
}

/// Validates a request and returns the node that it describes.
fn parse_join_request(request: &v1::JoinRequest, heard: Instant) -> Result<JoiningNode, Failure> {
    let v1::NodeInfo {
        name,
        peer_address,
        client_address,
        zone,
    } = request.node.clone().unwrap_or_default();
    let zone = Some(zone).filter(|it| !it.is_empty());
    let required = [("region", &request.region), ("node.name", &name)];
    for (field, name) in required
        .into_iter()
        .chain(zone.iter().map(|it| ("node.zone", it)))
    {
        if !is_name(name) {
            let message = format!(
                "invalid name; use 1 to {NAME_BYTES_MAX} characters from a-z, 0-9, `-`, `_` and \
                 `.`"
            );
            return Err(Failure::invalid(field, message));
        }
    }
    for (field, it) in [
        ("node.peer_address", &peer_address),
        ("node.client_address", &client_address),
    ] {
        let is_word = it.len() <= ADDRESS_BYTES_MAX && it.bytes().all(|it| it.is_ascii_graphic());
        if !is_word || address_problem(field, it).is_some() {
            return Err(Failure::invalid(
                field,
                "invalid address; expected host:port",
            ));
        }
    }
    let node = NodeSettings {
        name,
        peer_address,
        client_address,
    };
    let region = request.region.clone();
    Ok(JoiningNode {
        region,
        node,
        zone,
        heard,
    })
}

impl Service {
    /// Registers a node that waits to join. The caller must be authorized, because the next `hansa topology apply` can send the
    /// cluster's rows to the address that the caller gives.
    pub(crate) async fn join(
        &self,
        shown: &Credentials,
        request: &v1::JoinRequest,
    ) -> Result<(), Failure> {
        let (names, name) = (
            self.names(),
            request.node.as_ref().map_or("", |it| &it.name),
        );
        // A node's own certificate normally authorizes its request to join, but not if the node has been removed. Otherwise the removed
        // node would be listed as waiting, and raising its region's node count would add it again. An operator must add it by name.
        let has_left = names.node(name).is_some_and(|it| !names.takes_part(it));
        let may_be_denied = self.access().version().is_none() || self.access().denies(shown);
        if !shown.proves_node(name, names.cluster_id()) || has_left || may_be_denied {
            self.admit(shown, "join").await?;
        } else {
            self.count(&self.identify(shown).await, "join", None, "admitted");
        }
        if self.is_joining() || self.driver.status().moves.is_removed {
            return Err(Failure::closed("not a member of the cluster"));
        }
        self.topology
            .joining
            .hear(&names, parse_join_request(request, Instant::now())?)
    }

    /// The running and waiting nodes. If a topology gives only a node count for a region, the region's nodes are chosen from these.
    pub(super) fn fleet(&self, names: &Names, leaving: &[String]) -> NodePool {
        let (joining, mut zones) = self.topology.joining.by_region(names, Instant::now());
        zones.extend(names.decided().zones.clone());
        NodePool {
            leaving: leaving.to_vec(),
            running: names.decided().topology.regions.clone(),
            joining,
            zones,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residency::tests::names;

    fn request(name: &str, host: &str) -> v1::JoinRequest {
        v1::JoinRequest {
            region: "new".to_owned(),
            node: Some(v1::NodeInfo {
                name: name.to_owned(),
                peer_address: format!("{host}:1"),
                client_address: format!("{host}:2"),
                zone: "z".to_owned(),
            }),
        }
    }

    #[test]
    fn joining_node_keeps_its_name_reserved_while_it_announces_itself() {
        let (names, joining, now) = (names(), JoiningNodes::default(), Instant::now());
        let hear = |name: &str, host, at| {
            joining.hear(&names, parse_join_request(&request(name, host), at)?)
        };
        let waiting = |at| {
            joining
                .by_region(&names, at)
                .0
                .iter()
                .map(|it| it.nodes.len())
                .sum::<usize>()
        };
        hear("n", "first", now).unwrap();
        hear(&names.nodes()[0].name, "member", now).unwrap();
        assert!(hear("n", "second", now).is_err());
        assert_eq!(waiting(now), 1);
        assert_eq!(joining.by_region(&names, now).1["n"], "z");
        let later = now + JOINING_KEPT_FOR;
        assert_eq!(waiting(later), 0);
        hear("n", "second", later).unwrap();
        (1..NODES_MAX).for_each(|it| hear(&format!("n{it}"), "host", later).unwrap());
        assert!(hear("one-more", "host", later).is_err());
    }

    #[test]
    fn join_rejects_invalid_names_and_addresses() {
        let long = "h".repeat(ADDRESS_BYTES_MAX);
        for (name, host) in [
            ("", "h"),
            ("N", "h"),
            ("n", ""),
            ("n", "a\nb"),
            ("n", &long),
        ] {
            assert!(
                parse_join_request(&request(name, host), Instant::now()).is_err(),
                "{name} {host}"
            );
        }
        assert!(parse_join_request(&v1::JoinRequest::default(), Instant::now()).is_err());
    }
}
