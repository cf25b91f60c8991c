//! Up to when the writes of others are here, and who has to wait for that.
//!
//! | file | what |
//! | --- | --- |
//! | `heartbeat` | liveness, safe time, staleness |
//! | `time` | the time that a node goes by |
//! | `waiting` | waiting for a session's causes, or forwarding |

pub(super) mod heartbeat;
pub(super) mod time;
pub(super) mod waiting;
