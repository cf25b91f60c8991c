//! A small cluster of real replicas that tests control with text commands.
//!
//! By default, it has three regions, a, b and c. The round-trip times are 90 ms for a-b, 150 ms for a-c and 220 ms for
//! b-c. Time is virtual and disks are in memory. A test can hold back, drop and deliver messages by kind. [`Play`] runs
//! one command and returns its output as text.
//!
//! | File | Contents |
//! | --- | --- |
//! | `play.rs` | The list of commands, and their implementation |
//! | `configure.rs` | Commands that change the configuration |
//! | `indexes.rs` | Commands that define and inspect indexes |
//! | `barriers.rs` | The catalog of unique indexes, and commands for barriers and unchecked rows |
//! | `ranges.rs` | Scans, index queries and clears |
//! | `steps.rs` | Commands for batch sizes and background tasks |
//! | `migration.rs` | Commands that build stores of format 1 |
//! | `readers.rs` | The `changes` command |
//! | `transactions.rs` | Commands for transactions |
//! | `cluster.rs` | The nodes, and the loop that advances time |
//! | `processes.rs` | The coordinators and recoveries of transactions |
//! | `post.rs` | The network |
//! | `disk.rs` | The in-memory disk |
//! | `durable_disk.rs` | A disk without syncs, for tests that drive a single replica instead of the cluster |
//! | `random.rs` | Repeatable random numbers |
//! | `words.rs` | Parsing of commands |
//! | `render.rs` | Formatting of replies and rows |

mod barriers;
mod clocks;
pub(crate) mod cluster;
mod configure;
mod disk;
mod durable_disk;
mod indexes;
mod migration;
pub(crate) mod one_row;
mod play;
pub(crate) mod post;
mod processes;
mod random;
mod ranges;
mod readers;
mod render;
mod steps;
mod transactions;
pub(crate) mod words;

pub(crate) use durable_disk::DurableDisk;
pub(crate) use play::Play;
pub(crate) use random::Random;

/// Whether there were commits, and each client made at least a fifth of them.
pub(crate) fn is_fair(commits: impl IntoIterator<Item = usize>) -> bool {
    let commits = Vec::from_iter(commits);
    let total: usize = commits.iter().sum();
    total > 0 && commits.iter().all(|it| it * 5 >= total)
}

/// Whether the longest tests run at their full size, as they do in the release check.
pub(crate) fn is_full_size() -> bool {
    std::env::var_os("FULL_SIZE_TESTS").is_some()
}
