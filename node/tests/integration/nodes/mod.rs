//! Tests that start, query, stop and kill complete nodes in this process, on loopback addresses.

mod backup_reports;
mod barriers;
mod certs;
mod changes;
mod extras;
mod files;
mod formats;
mod http_writes;
mod indexes;
mod keyspace_numbers;
mod membership;
mod outdated;
mod repair;
mod repeated;
mod replaced;
mod restart;
mod sessions;
mod single_node;
mod sites;
mod strong_scans;
mod supervisor;
mod support;
mod three_nodes;
mod transactions;
mod witness;
