//! Whole nodes inside this process, on loopback: started, asked, stopped, killed.

mod certs;
mod changes;
mod exchange;
mod http_writes;
mod membership;
mod repair;
mod repeated;
mod restart;
mod single_node;
mod supervisor;
mod support;
mod three_nodes;
