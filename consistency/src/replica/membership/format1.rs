//! What nodes of format 1 need, while a cluster is upgraded or `format_max` holds it there. It ends with
//! the first release after 2027-12-31, as do `roster.rs`, `message/format1.rs` and the node's `service/topology/format1.rs`.
//!
//! | file | what |
//! | --- | --- |
//! | `decrees` | how the replicas of a region decide the next roster, and when |
//! | `evictions` | evictions that no configuration has |
//! | `handover` | the transfer after a loss, in their words |
//! | `rosters` | what they have in place of seals and gaps |

mod decrees;
pub(super) mod evictions;
mod handover;
pub(super) mod rosters;
