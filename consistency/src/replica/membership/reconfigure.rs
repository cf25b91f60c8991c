//! Reconfiguration: deciding the next configuration version, distributing it, and moving shards to their new replicas.
//!
//! The *configuration* is the versioned cluster metadata, including the topology. [`crate::configuration`] defines the data and computes
//! each replica's role. This module runs the protocol.
//!
//! # The configuration chain
//!
//! The versions of the configuration form a *chain*. The *configuration voters* of version n (`deciders` in the code)
//! are up to three nodes of each region, in different zones where possible. They choose version n + 1 with one
//! instance of Paxos. A quorum is a majority of the regions, with a majority of the configuration voters in each. There
//! is no leader and no log: each version contains the whole configuration, so a node that is behind needs only the
//! newest one.
//!
//! Every message carries its sender's version. A node that learns a version sends it to its peers before anything that
//! depends on it, and a receiver defers messages from a version that it does not know.
//!
//! # Moves
//!
//! A quorum of a shard's old replicas need not overlap a quorum of its new replicas, so a direct switch could lose a
//! chosen value. A *move* (rebalancing) therefore has three *stages*: `learning`, `joint` and `moved`. A new version
//! starts each stage, and its number (`Moves::since`) identifies the stage. Each node does the stage's work, records
//! that durably, and reports it in heartbeats. A configuration voter that has this report from all nodes proposes the
//! next stage.
//!
//! # Example: replacing a node
//!
//! Regions A, B and C have one node each: A1, B1 and C1. The configuration is at version 7. A1 and B1 have accepted `x
//! = 2`, so that value is chosen, but C1 has not received it. An operator applies a topology that replaces A1 with A2.
//!
//! ```text
//! version  stage     quorum for x                               serves region A
//! 7        -         2 of A1, B1, C1                            A1
//! 8        learning  2 of A1, B1, C1                            A1
//! 9        joint     2 of A1, B1, C1  and  2 of A2, B1, C1      A1
//! 10       moved     2 of A2, B1, C1                            A2
//! 11       -         2 of A2, B1, C1                            A2
//! ```
//!
//! 1. A1 proposes version 8, and two of A1, B1 and C1 promise and accept it. Version 8 contains the new topology and,
//!    in `Move::from`, the old one.
//! 2. In `learning`, A2 copies the rows, logs and change history at a limited rate, and receives new entries. No quorum
//!    depends on A2. All four nodes report that they have completed stage 8.
//! 3. In `joint`, A2, B1 and C1 each copy the accepted values of all other *holders*, the nodes that store the shard. A
//!    holder responds only when it knows version 9, and from then on it ignores requests for votes from earlier stages.
//!    Its response therefore includes every value that a quorum of only old replicas can have chosen. A2 and C1 now
//!    have `x = 2`. Without this step, they could later form a quorum that does not know the value.
//! 4. In `moved`, A2 serves clients. A1 finishes its writes in progress, and only then tells the other holders where
//!    its logs end. They copy the entries up to there.
//! 5. Version 11 ends the move, and A2 replaces A1 as a configuration voter for version 12. A1 has left the cluster, so
//!    it keeps its records for the operator. A node that stays in the cluster deletes the shards that it no longer holds.
//!
//! Before `moved`, applying the old topology rolls the move back, unless a node was force-removed (`given_up`). If C1
//! stops responding, the move can declare it *absent* and continue, because the change does not affect region C.
//!
//! # Invariants
//!
//! - A configuration voter votes only on the version that directly follows the newest version that it knows.
//! - A store's version only increases. Its completed stage also only increases, until a data loss resets it to 0.
//! - At most one move is in progress. Its configuration voters are those of the old topology.
//! - A stage ends only when every node has completed it, except for absent and force-removed nodes.
//! - A node does not hold a shard while it is deleting that shard's earlier records.
//!
//! # Reading order
//!
//! 1. `reconfigure/chain.rs`: Paxos for the next version, including configuration voters that lost their votes.
//! 2. `reconfigure/configured.rs`: applying and distributing a chosen version.
//! 3. `reconfigure/moving.rs`: a node's roles in a move, completing a stage, and deleting released shards.
//! 4. `reconfigure/absence.rs`: continuing a move without unresponsive nodes, and their catch-up.
//!
//! `transfer/stage.rs` determines what each stage copies. The reasons are in
//! `docs/internals/decisions/0028-the-configuration-is-a-chain.md` and
//! `docs/internals/decisions/0029-shards-move-in-three-stages.md`.

pub(crate) mod absence;
pub(crate) mod chain;
pub(crate) mod configured;
pub(crate) mod moving;
