//! Every write is an entry in a log of its node. This is how entries reach the other replicas.
//!
//! | file | what |
//! | --- | --- |
//! | `anti_entropy` | comparing how far logs are held, and pulling what is missing |
//! | `append` | the own log: append, commit in the region, acknowledgements; applying entries |
//! | `relay` | one message to a region of several replicas instead of one to each |
//! | `shipping` | committed own entries on their way to other regions |
//! | `truncation` | what logs need not hold any more |

pub(super) mod anti_entropy;
pub(super) mod append;
pub(super) mod relay;
pub(super) mod shipping;
pub(super) mod truncation;
