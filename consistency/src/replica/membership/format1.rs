//! What nodes of format 1 need, while a cluster is upgraded or `format_max` holds it there.
//!
//! | file | what |
//! | --- | --- |
//! | `handover` | the transfer after a loss, in their words |

mod handover;
