//! Stored formats: the version number of the on-disk records and the peer protocol.
//!
//! A build reads every format up to [`newest`]. `docs/internals/glossary.md` defines the terms in the table below.
//! Nodes negotiate the format that they write ([`crate::greeting`]), so a cluster can be upgraded one node at a time
//! and can be rolled back.
//!
//! | Format | Changes |
//! | --- | --- |
//! | 1 | The first release |
//! | 2 | Seals replace rosters, so that a log continues across restarts; the [configuration](crate::configuration) |
//! | 3 | Counter resets; expiring counters and elements; change history that moves with its shard; new consumer records; reuse of node numbers |
//! | 4 | Loss marks in session tokens; log entries that stay in the journal; transactions; indexes; strong scans |
//! | 5 | Log entries that the puts of a batch write share. New encodings of intents, transaction steps and strong operations: combined transactions, `keep_ttl`, and recovery without a narrower keyspace; shared frames for log messages |
//! | 6 | Unique indexes that reject fields of another type |

/// The oldest format, which is the format of the first release.
pub const FORMAT: u8 = 1;

/// The newest format of this version of Hansa.
pub const CURRENT: u8 = hansa_consistency::configuration::FORMAT_6;

/// The environment variable that makes a development build act as the next version, for upgrade tests. The build then also reads and writes
/// format `CURRENT + 1`. A release build rejects the variable.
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
