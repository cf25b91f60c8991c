//! Who counts: which nodes hold a shard, with which store, and how a node comes back.
//!
//! | file | what |
//! | --- | --- |
//! | `chain` | how the next configuration is decided |
//! | `configured` | what a replica does with a new configuration, and how that spreads |
//! | `continued` | logs that go on when their writer is let in again |
//! | `eviction` | regions that will not be back soon |
//! | `fence` | rosters: where a dead replica's logs end, and how one that was closed begins new ones |
//! | `moving` | a node's part in a move: its roles, its reports, deleting what it holds no more |
//! | `readmission` | how a node that forgot its votes votes again |
//! | `refill` | which shards a node that lost data may show again |
//! | `roster` | how the replicas of a region decide the next roster, and when |
//! | `seal` | how a shard passes from several replicas of a region to others |
//! | `snapshot` | rows, for who lacks what logs do not hold any more |
//! | `start` | may this start vote? |
//! | `transfer` | how the new replicas of a shard get what the others hold |

pub(super) mod chain;
pub(super) mod configured;
pub(super) mod continued;
pub(super) mod eviction;
pub(super) mod fence;
pub(super) mod moving;
pub(super) mod readmission;
pub(super) mod refill;
pub(super) mod roster;
pub(super) mod seal;
pub(super) mod snapshot;
pub(super) mod start;
pub(super) mod transfer;
