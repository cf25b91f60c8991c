//! A cluster's certificate authority (CA), and the directory that stores its certificates.
//!
//! | File in `DIR` | Contents |
//! | --- | --- |
//! | `ca.crt` | The CA's certificate, which every node and client needs |
//! | `NAME.crt`, `NAME.key` | The certificate and private key of a node or a user |
//!
//! The CA's private key is stored outside the directory, in `DIR.ca.key`, so that copying the directory does not copy
//! the key. The crate `hansa_certs` defines the names in certificates, and loads the files for TLS.
//!
//! Reading order:
//!
//! 1. `made.rs`: the names and validity period of a new certificate.
//! 2. `folder.rs`: reads and writes the files.
//! 3. This file: creates any missing certificates for the nodes in a topology file, and for the user `root`.

mod folder;
mod made;

use std::path::Path;

use hansa_certs::Kind;
use hansa_node::settings::TopologySpec;

use self::made::NODE_DAYS;
use crate::terminal::exit::Failure;

pub(crate) use self::folder::{Authority, StoredCertificate, held};
pub(crate) use self::made::{Names, USER_DAYS};
pub(crate) use hansa_node::access::ROOT;

/// Creates the missing certificates, and returns their names.
pub(crate) fn create(topology: &Path, dir: &Path) -> Result<Vec<String>, Failure> {
    let TopologySpec { topology, .. } =
        TopologySpec::read(topology).map_err(|error| Failure::local(error.to_string()))?;
    let cluster = &topology.cluster_id;
    let authority = Authority::open(dir, cluster)?;
    let (there, mut made) = (held(dir)?, Vec::new());
    for (_, node) in topology.nodes() {
        let addresses = [&node.peer_address, &node.client_address];
        let names = Names::of(Kind::Node, &node.name, cluster).at(addresses);
        match there.iter().find(|it| it.file == node.name) {
            Some(one) if one.names == names => continue,
            Some(one) if one.names.kind == Kind::User => {
                return Err(Failure::local(format!(
                    "cannot create a certificate for node {}: a user certificate with that name \
                     already exists; rename the node in the topology file",
                    node.name
                )));
            }
            // The certificate is missing or has different addresses.
            _ => authority.make(&node.name, &names, NODE_DAYS)?,
        }
        made.push(node.name.clone());
    }
    if !authority.has(ROOT) {
        let names = Names::of(Kind::User, ROOT, cluster);
        authority.make(ROOT, &names, USER_DAYS)?;
        made.push(ROOT.to_owned());
    }
    Ok(made)
}
