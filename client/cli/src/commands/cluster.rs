//! Commands that change or repair a cluster.
//!
//! The *topology* describes a cluster's regions, nodes and keyspaces. The nodes agree on changes to it among
//! themselves; these commands request a change and report its progress. See `docs/internals/membership.md` for the
//! protocol.
//!
//! The files, from routine work to disaster recovery:
//!
//! 1. `keyspace.rs`: create, drop and list keyspaces, and list their most requested keys.
//! 2. `region.rs`: list regions with their health and replication lag.
//! 3. `node.rs`: drain a node before maintenance, and resume it afterwards.
//! 4. `topology/`: show, plan, apply and roll back topology changes.
//! 5. `repair.rs`: compare the rows of replicas, and fix rows that differ.
//! 6. `admin.rs`: stop waiting for an unreachable region, wait until a node that lost its data can vote again, and
//!    simulate network partitions in `hansa demo`.
//! 7. `recover.rs`: salvage the data after a majority of regions is permanently lost.
//! 8. `compact.rs`: return the disk space of deleted data.
//! 9. `site.rs`: list edge sites, and let a new data directory replace that of a site.
//! 10. `confirm_time.rs`: adopt a jump of the clocks.

pub(crate) mod admin;
mod compact;
mod confirm_time;
pub(crate) mod keyspace;
pub(crate) mod node;
mod recover;
pub(crate) mod region;
pub(crate) mod repair;
pub(crate) mod site;
pub(crate) mod topology;
