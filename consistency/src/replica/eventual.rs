//! Operations at levels eventual and session: served from the rows here, and written to the own log.
//!
//! | file | what |
//! | --- | --- |
//! | `atomic` | writes of several rows, all or none |
//! | `escrow` | quotas: taking from the own share, asking others for theirs |
//! | `local` | reads, writes and scans |
//! | `merge` | rows of a backup |
//! | `retries` | requests that were taken, for who repeats them |
//! | `siblings` | writes to rows that keep concurrent values |

pub(super) mod atomic;
pub(super) mod escrow;
pub(super) mod local;
pub(super) mod merge;
pub(super) mod retries;
pub(super) mod siblings;
