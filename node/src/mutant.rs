//! Mutants of the node: rules outside the core that tests break on purpose, to verify that the resulting bug is detected.
//! The core's mutants are in [`hansa_consistency::mutants`].
//!
//! In a build with the `mutants` feature, `choose` enables one mutant for the whole process. Without the feature,
//! `DiskRules::broken` is `false` at compile time.
//!
//! A *step* is the core's handling of one event, and a *group commit* makes the writes of many steps durable with one sync (`driver.rs`).

use hansa_consistency::mutants::Rules;

/// A deliberate bug that disables one rule of the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskMutant {
    /// A group commit counts as durable without a sync.
    SyncSkipped,
    /// Every fourth group commit counts as durable without a sync.
    SyncSkippedAtTimes,
    /// A write is acknowledged before its group commit is durable.
    RepliedBeforeSync,
    /// A message is sent before the group commit that it depends on is durable.
    SentBeforeSync,
    /// A vote is sent before its write is recorded in the sequence file, which lets startup detect a truncated store.
    SequenceNotSynced,
    /// A write counts as durable once its copy is in the sequence file, although the store has not synced it.
    CopyCountsAsSync,
    /// Startup ignores the copy of the last batch in the sequence file, and so mistakes a power cut for a truncated store.
    CopyNotRedone,
    /// A group commit counts as durable when the sync of a later group has succeeded, although its own sync can still fail.
    LaterSyncTrusted,
    /// A message from a step without writes is sent early, although it depends on data that is still being synced.
    ClaimsIgnored,
    /// A failed sync is retried once and then treated as successful, whatever the result.
    SyncFailureIgnored,
    /// A write batch is applied one record at a time instead of atomically.
    BatchTorn,
    /// The checksum of a record is not verified when the record is read.
    ChecksumIgnored,
    /// A write that hits a disk failure is reported as not applied, even if it already reached the store or a peer.
    FailureSaysNotApplied,
    /// A new store is not synced before it is renamed into place, and the rename is not synced.
    NamesNotSynced,
    /// The identity file is replaced without a sync.
    IdentityNotSynced,
    /// The number of a startup is the previous number plus one instead of being derived from the clock, so it can repeat after a disk
    /// is replaced.
    StartCounted,
    /// A node serves from a store that has lost its newest writes, although the sequence file reveals the loss.
    ShortStoreAccepted,
    /// A node serves from its store without verifying all records at startup.
    VerifySkipped,
    /// The authentication tag of an encrypted record does not cover the record's family and key.
    PlaceNotAuthenticated,
    /// Key rotation discards the old data keys immediately.
    KeyDroppedAtRotation,
    /// Only the first key of a batch is checked against the access rules.
    FirstKeyChecked,
    /// A grant allows a scan whose prefix is shorter than the grant's prefix.
    PrefixEndIgnored,
    /// Messages that a peer relays for another node skip the residency check.
    RelayedUnchecked,
    /// An administrative call runs although its line was not written to the audit log.
    AuditNotAwaited,
    /// A data subject's key stays cached for longer than an erasure waits.
    LeaseIgnored,
    /// The node name in a peer's handshake is not compared with the name in its certificate.
    HelloBelieved,
    /// Requests on an open `Pipe` stream are not checked against the access rules.
    PipeTrusted,
    /// The response to a forwarded request skips the residency check.
    ForwardedUnchecked,
    /// An audit log line counts as written before it is synced.
    AuditNotSynced,
    /// A consumer's cursor is saved past changes that are not yet acknowledged.
    SavedBeforeDone,
    /// A consumer delivers a change while an earlier change of the same key is not yet acknowledged.
    KeyOvertaken,
    /// A consumer accepts a change as done, although an earlier change of the same key in the same pull has failed.
    FollowerNotRecalled,
    /// A new log position is announced to change streams before its group commit is durable.
    TipBeforeSync,
    /// The rebalancing stage is dropped from a page of changes that another node of the region sent.
    StageDropped,
    /// A change of the access rules is rejected for problems that the current rules already have.
    AllRulesValidated,
    /// The session token of a request is ignored.
    TokenIgnored,
    /// A node keeps a store that it created after a disk loss, although a peer's configuration shows that it had another store.
    ReplacedStoreKept,
}

/// The enabled mutant, if any. This type is empty unless the `mutants` feature is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct DiskRules {
    #[cfg(feature = "mutants")]
    broken: Option<DiskMutant>,
}

impl DiskRules {
    /// The node's rules in this process. All are in force unless [`choose`] enabled a mutant.
    #[inline]
    pub(crate) fn of_process() -> DiskRules {
        #[cfg(feature = "mutants")]
        {
            chosen::disk()
        }
        #[cfg(not(feature = "mutants"))]
        {
            DiskRules::default()
        }
    }

    /// Enables one mutant and keeps all other rules in force.
    #[cfg(feature = "mutants")]
    pub(crate) fn without(mutant: DiskMutant) -> DiskRules {
        DiskRules {
            broken: Some(mutant),
        }
    }

    /// Whether this mutant is enabled. Always `false` in production builds.
    #[inline]
    pub(crate) fn broken(self, mutant: DiskMutant) -> bool {
        #[cfg(feature = "mutants")]
        {
            self.broken == Some(mutant)
        }
        #[cfg(not(feature = "mutants"))]
        {
            let _ = mutant;
            false
        }
    }
}

/// The core's rules in this process. All are in force unless [`choose`] enabled a mutant.
pub(crate) fn core_rules() -> Rules {
    #[cfg(feature = "mutants")]
    {
        chosen::core()
    }
    #[cfg(not(feature = "mutants"))]
    {
        Rules::default()
    }
}

#[cfg(feature = "mutants")]
pub use self::chosen::{UnknownRule, choose, warn};

#[cfg(all(test, feature = "mutants"))]
pub(crate) use self::chosen::breaking;

/// Asserts that a property holds. With the `mutants` feature, also asserts that the mutant violates the property.
#[cfg(test)]
pub(crate) fn holds_unless(mutant: DiskMutant, holds: impl Fn() -> bool) {
    assert!(holds(), "it is as if the code were {mutant:?}");
    #[cfg(feature = "mutants")]
    assert!(!breaking(mutant, holds), "nobody noticed {mutant:?}");
}

/// The mutant that is enabled in this process.
#[cfg(feature = "mutants")]
mod chosen {
    use std::sync::OnceLock;

    use hansa_consistency::mutants::{Mutant, Rules};

    use super::{DiskMutant, DiskRules};

    static BROKEN: OnceLock<Broken> = OnceLock::new();

    #[derive(Clone, Copy, Debug)]
    enum Broken {
        Disk(DiskMutant),
        Core(Mutant),
    }

    /// The mutant name is unknown, or a mutant is already enabled.
    #[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
    #[error("cannot enable mutant {name:?}: a process can enable exactly one of these mutants: {}", names().join(", "))]
    pub struct UnknownRule {
        /// The requested name.
        pub name: String,
    }

    /// The names of all mutants: first the node's, then the core's.
    fn names() -> Vec<String> {
        let disk = DiskMutant::ALL.iter().map(|mutant| format!("{mutant:?}"));
        let core = Mutant::ALL.iter().map(|mutant| format!("{mutant:?}"));
        disk.chain(core).collect()
    }

    fn named(name: &str) -> Option<Broken> {
        let mut disk = DiskMutant::ALL.into_iter();
        if let Some(mutant) = disk.find(|mutant| format!("{mutant:?}") == name) {
            return Some(Broken::Disk(mutant));
        }
        let mut core = Mutant::ALL.into_iter();
        let mutant = core.find(|mutant| format!("{mutant:?}") == name);
        mutant.map(Broken::Core)
    }

    /// Enables the named mutant permanently for the whole process. Call this before opening the node.
    ///
    /// # Errors
    /// Returns [`UnknownRule`], which lists all mutants. The call then has no effect.
    pub fn choose(name: &str) -> Result<(), UnknownRule> {
        let unknown = || UnknownRule {
            name: name.to_owned(),
        };
        let broken = named(name).ok_or_else(unknown)?;
        BROKEN.set(broken).map_err(|_| unknown())
    }

    /// Logs a warning if a mutant is enabled.
    pub fn warn() {
        if let Some(broken) = BROKEN.get() {
            tracing::warn!(
                ?broken,
                "THIS NODE BREAKS A RULE ON PURPOSE (HANSA_MUTANT): Hansa's guarantees do not hold"
            );
        }
    }

    #[cfg(test)]
    thread_local! {
        /// The mutant of the test on this thread. It is thread-local because tests share a process.
        static HERE: std::cell::Cell<DiskRules> = std::cell::Cell::default();
    }

    /// Runs a closure with a mutant enabled on this thread.
    #[cfg(test)]
    pub(crate) fn breaking<T>(mutant: DiskMutant, what: impl FnOnce() -> T) -> T {
        HERE.set(DiskRules::without(mutant));
        let outcome = what();
        HERE.set(DiskRules::default());
        outcome
    }

    pub(super) fn disk() -> DiskRules {
        #[cfg(test)]
        if HERE.get() != DiskRules::default() {
            return HERE.get();
        }
        match BROKEN.get() {
            Some(Broken::Disk(mutant)) => DiskRules::without(*mutant),
            _ => DiskRules::default(),
        }
    }

    pub(super) fn core() -> Rules {
        match BROKEN.get() {
            Some(Broken::Core(mutant)) => Rules::without(*mutant),
            _ => Rules::default(),
        }
    }

    impl DiskMutant {
        /// All mutants, in declaration order.
        const ALL: [DiskMutant; 37] = [
            DiskMutant::SyncSkipped,
            DiskMutant::SyncSkippedAtTimes,
            DiskMutant::RepliedBeforeSync,
            DiskMutant::SentBeforeSync,
            DiskMutant::SequenceNotSynced,
            DiskMutant::CopyCountsAsSync,
            DiskMutant::CopyNotRedone,
            DiskMutant::LaterSyncTrusted,
            DiskMutant::ClaimsIgnored,
            DiskMutant::SyncFailureIgnored,
            DiskMutant::BatchTorn,
            DiskMutant::ChecksumIgnored,
            DiskMutant::FailureSaysNotApplied,
            DiskMutant::NamesNotSynced,
            DiskMutant::IdentityNotSynced,
            DiskMutant::StartCounted,
            DiskMutant::ShortStoreAccepted,
            DiskMutant::VerifySkipped,
            DiskMutant::PlaceNotAuthenticated,
            DiskMutant::KeyDroppedAtRotation,
            DiskMutant::FirstKeyChecked,
            DiskMutant::PrefixEndIgnored,
            DiskMutant::RelayedUnchecked,
            DiskMutant::AuditNotAwaited,
            DiskMutant::LeaseIgnored,
            DiskMutant::HelloBelieved,
            DiskMutant::PipeTrusted,
            DiskMutant::ForwardedUnchecked,
            DiskMutant::AuditNotSynced,
            DiskMutant::SavedBeforeDone,
            DiskMutant::KeyOvertaken,
            DiskMutant::FollowerNotRecalled,
            DiskMutant::TipBeforeSync,
            DiskMutant::StageDropped,
            DiskMutant::AllRulesValidated,
            DiskMutant::TokenIgnored,
            DiskMutant::ReplacedStoreKept,
        ];
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn mutant_names_are_valid_and_an_unknown_name_lists_them_all() {
            for name in names() {
                assert!(named(&name).is_some(), "{name}");
            }
            let refused = choose("Nothing").unwrap_err().to_string();
            for name in ["\"Nothing\"", "SyncSkipped", "NoDedup"] {
                assert!(refused.contains(name), "{refused}");
            }
            assert_eq!(disk(), DiskRules::default(), "the tests keep all rules");
        }
    }
}
