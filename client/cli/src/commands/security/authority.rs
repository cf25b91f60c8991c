//! A cluster's certificate authority (CA), and the directory that stores its certificates.
//!
//! | File in `DIR` | Contents |
//! | --- | --- |
//! | `ca.crt` | The CA's certificate, which every node and client needs |
//! | `NAME.crt`, `NAME.key` | The certificate and private key of a node or a user |
//! | `hosts.txt` | The shared hosts, if any were added |
//! | `cluster.txt` | The cluster's ID, if the CA was created for another cluster |
//!
//! The CA's private key is stored outside the directory, in `DIR.ca.key`, so that copying the directory does not copy
//! the key. The crate `hansa_certs` defines the names in certificates, and loads the files for TLS.
//!
//! Reading order:
//!
//! 1. `made.rs`: the names and validity period of a new certificate.
//! 2. `folder.rs`: reads and writes the files.
//! 3. `hosts.rs`: the hosts that all node certificates share.
//! 4. This file: creates any missing certificates for the nodes in a topology file, and for the user `root`.

mod folder;
mod hosts;
mod made;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use hansa_certs::Kind;
use hansa_node::settings::TopologySpec;

use self::made::NODE_DAYS;
use crate::terminal::exit::Failure;

pub(crate) use self::folder::{Authority, StoredCertificate, held};
pub(crate) use self::hosts::{HostChanges, parse_host};
pub(crate) use self::made::{Names, USER_DAYS};
pub(crate) use hansa_node::access::ROOT;

/// A cluster's ID, and the names in the certificate of each node.
struct ClusterNames {
    cluster: String,
    nodes: Vec<(String, Names)>,
}

impl ClusterNames {
    fn read(topology: &Path) -> Result<ClusterNames, Failure> {
        let TopologySpec { topology, .. } =
            TopologySpec::read(topology).map_err(|error| Failure::local(error.to_string()))?;
        let cluster = topology.cluster_id.clone();
        let mut nodes = Vec::new();
        for (_, node) in topology.nodes() {
            let addresses = [&node.peer_address, &node.client_address];
            let names = Names::of(Kind::Node, &node.name, &cluster).at(addresses);
            nodes.push((node.name.clone(), names));
        }
        Ok(ClusterNames { cluster, nodes })
    }
}

/// The certificate directory of a cluster that a new cluster replaces.
struct Predecessor {
    authority: Authority,
    certificates: Vec<StoredCertificate>,
    hosts: BTreeSet<String>,
}

impl Predecessor {
    /// `cluster` is the ID of the new cluster.
    fn read(dir: &Path, cluster: &str) -> Result<Predecessor, Failure> {
        let authority = Authority::read(dir)?;
        if authority.cluster()? == cluster {
            return Err(Failure::local(format!(
                "--ca-from names the certificates of cluster {cluster} itself, so its old nodes could join the new cluster; nothing was \
                 changed. Give the new cluster another cluster_id"
            )));
        }
        Ok(Predecessor {
            authority,
            certificates: held(dir)?,
            hosts: hosts::load(dir)?,
        })
    }
}

/// Creates the missing certificates and reissues those whose hosts have changed. Returns their names. Writes nothing if the hosts are invalid.
///
/// `old` is the directory of a cluster that this cluster replaces. Its CA and shared hosts are copied, and its users get new certificates.
/// Every certificate names its cluster, so the new nodes do not accept the old certificates, although they trust their CA.
pub(crate) fn create(
    topology: &Path,
    old: Option<&Path>,
    dir: &Path,
    changes: HostChanges<'_>,
) -> Result<Vec<String>, Failure> {
    let ClusterNames { cluster, nodes } = ClusterNames::read(topology)?;
    let old = old.map(|it| Predecessor::read(it, &cluster)).transpose()?;
    let stored = hosts::load(dir)?;
    let shared = match &old {
        // The hosts are copied until the first certificate exists, so that a repeated command keeps later changes.
        Some(old) if !old.hosts.is_empty() && (!dir.exists() || held(dir)?.is_empty()) => {
            changes.apply(&old.hosts)?
        }
        _ => changes.apply(&stored)?,
    };
    reject_node_addresses(&shared, &nodes)?;
    let authority = match &old {
        Some(old) => old.authority.copy_to(dir, &cluster)?,
        None => Authority::open(dir, &cluster)?,
    };
    if shared != stored {
        hosts::store(dir, &shared)?;
    }
    let mut users = Vec::new();
    for one in old.into_iter().flat_map(|it| it.certificates) {
        if one.names.kind == Kind::User && !authority.has(&one.file) {
            let names = Names::of(Kind::User, &one.file, &cluster);
            authority.make(&one.file, &names, one.days)?;
            users.push(one.file);
        }
    }
    let (there, mut made) = (held(dir)?, Vec::new());
    for (node, names) in nodes {
        let names = names.with_hosts(shared.iter().map(String::as_str));
        match there.iter().find(|it| it.file == node) {
            Some(one) if one.names == names => continue,
            Some(one) if one.names.kind == Kind::User => {
                return Err(Failure::local(format!(
                    "cannot create a certificate for node {node}: a user certificate with that name \
                     already exists; rename the node in the topology file"
                )));
            }
            // The certificate is missing or has different hosts.
            _ => authority.make(&node, &names, NODE_DAYS)?,
        }
        made.push(node);
    }
    if !authority.has(ROOT) {
        let names = Names::of(Kind::User, ROOT, &cluster);
        authority.make(ROOT, &names, USER_DAYS)?;
        made.push(ROOT.to_owned());
    }
    Ok([made, users].concat())
}

/// Rejects a shared host that is the address of only some nodes. Clients verify a node by its address, so with such a host they would
/// accept any node in its place.
fn reject_node_addresses(
    shared: &BTreeSet<String>,
    nodes: &[(String, Names)],
) -> Result<(), Failure> {
    for host in shared {
        let is_host = |name: &String| parse_host(name).is_ok_and(|it| it == *host);
        let owners: Vec<_> = nodes
            .iter()
            .filter(|it| it.1.all.iter().any(is_host))
            .collect();
        if (1..nodes.len()).contains(&owners.len()) {
            let node = &owners[0].0;
            return Err(Failure::local(format!(
                "cannot add {host} to all node certificates, because it is the address of node {node}; no \
                 certificate was changed. Give the load balancer a DNS name of its own. If an earlier \
                 run added this host, pass --remove-host {host}"
            )));
        }
    }
    Ok(())
}
