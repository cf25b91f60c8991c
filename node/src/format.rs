//! Formats: a number that says how records lie in a store and how nodes speak with each other.
//!
//! A build reads every format up to [`newest`]. Which one a node writes is decided with the others
//! ([`crate::greeting`]), so that a cluster is upgraded node by node, and can go back.
//!
//! | format | what it brings |
//! | --- | --- |
//! | 1 | the first release |
//! | 2 | seals in place of rosters, so that a log goes on over restarts; a [configuration](crate::configuration) |
//! | 3 | counter resets; change history that moves with its shard; new consumer records; reuse of node numbers |

/// The format of the first release, and the oldest there is.
pub const FORMAT: u8 = 1;

/// The format of this version.
pub const CURRENT: u8 = hansa_consistency::configuration::FORMAT_3;

/// The variable that lets a development build stand for the next version, for tests of upgrades: it reads format `CURRENT + 1`,
/// too, and writes it as that version would. A release build refuses it.
pub const NEXT_VERSION: &str = "HANSA_NEXT_VERSION";

/// The newest format that this process reads.
pub fn newest() -> u8 {
    #[cfg(debug_assertions)]
    {
        static NEXT: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
        CURRENT + u8::from(*NEXT.get_or_init(|| std::env::var_os(NEXT_VERSION).is_some()))
    }
    #[cfg(not(debug_assertions))]
    {
        CURRENT
    }
}
