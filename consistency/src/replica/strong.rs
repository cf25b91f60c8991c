//! Operations at level strong: a ballot register for each row, with the quorums of its shard.
//!
//! | file | what |
//! | --- | --- |
//! | `acceptor` | promises and accepted values; shard epochs |
//! | `answer` | the entry, receipt and answer of what was chosen |
//! | `bundles` | whether a write of several registers at once is within its bounds |
//! | `combining` | contended rows: one coordinator proposes what several are asked for |
//! | `coordinator` | writes: groups, ballots, backoff |
//! | `delegation` | writes in one round trip, through one far replica |
//! | `group` | what a coordinator keeps of one row |
//! | `kept` | writes in one round trip, for who wrote the row last |
//! | `reach` | whether and how fast a quorum answers; refusing what it does not |
//! | `read` | reads |
//! | `recovery` | accepted values that nobody finished |

pub(super) mod acceptor;
pub(super) mod answer;
pub(super) mod bundles;
pub(super) mod combining;
pub(super) mod coordinator;
pub(super) mod delegation;
pub(super) mod group;
pub(super) mod kept;
pub(super) mod reach;
pub(super) mod read;
pub(super) mod recovery;
