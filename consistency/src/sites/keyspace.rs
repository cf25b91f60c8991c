//! Identifies a hub's keyspace, so that a site notices when the keyspace was replaced, and knows whether it was restored.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::messages::{EarlierRestore, HubKeyspace, KeyspaceOrigin};
use crate::mutants::{Mutant, Rules};

/// The most earlier restores in a record. It bounds the size of the configuration, which has a record for each keyspace.
const EARLIER_RESTORES_MAX: usize = 4;

/// The record of a restore into one keyspace or part. `KeyspaceRestore` in the protobuf files documents its fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreRecord {
    pub id: u64,
    pub cluster: String,
    pub keyspace: String,
    pub to_ms: u64,
    pub finished_ms: u64,
    pub earlier: Vec<EarlierRestore>,
    pub is_merge: bool,
}

/// The earlier restores, newest first, as the record of a restore to the time `to_ms` stores them.
pub fn recorded_chain(mut to_ms: u64, mut earlier: Vec<EarlierRestore>) -> Vec<EarlierRestore> {
    for restore in &mut earlier {
        // A backup from before the end of a restore may lack any of its rows.
        if !(1..=to_ms).contains(&restore.finished_ms) {
            restore.to_ms = 0;
        }
        to_ms = restore.to_ms;
    }
    if earlier.len() > EARLIER_RESTORES_MAX {
        earlier.truncate(EARLIER_RESTORES_MAX);
        // The omitted restores may have lost any write, so the chain ends with an unknown keyspace.
        let oldest = &mut earlier[EARLIER_RESTORES_MAX - 1];
        (oldest.keyspace, oldest.to_ms) = (String::new(), 0);
    }
    earlier
}

/// Adds the earlier restores of a part to those of the other parts. Returns false if the parts have different histories.
fn merge_chain(merged: &mut [EarlierRestore], name: &str, part: &[EarlierRestore]) -> bool {
    for (all, own) in merged.iter_mut().zip(part) {
        all.to_ms = all.to_ms.min(own.to_ms);
        all.finished_ms = all.finished_ms.max(own.finished_ms);
        if own.keyspace != name || own.cluster != all.cluster {
            all.keyspace.clear();
        }
    }
    merged.len() == part.len()
}

/// The reason why a site does not use a keyspace that has replaced the one it knows.
///
/// The hub cannot see that a restore ran without being recorded, and `hansa site resume` would then lose uploads.
pub fn awaiting_restore(keyspace: &str) -> String {
    format!(
        "no restore is recorded as finished. If a restore command has already run, start all nodes of the hub and run that command again. \
         Otherwise, the hub's keyspace `{keyspace}` was replaced and has not been restored, so sites keep their rows and their unsent writes; \
         restore it, or run `hansa site resume {keyspace}` at the hub to continue without a restore"
    )
}

/// The ID of a keyspace that was created with the ID `created`, after the restore with the ID `restore`, which is 0 if there was none.
///
/// Two attempts to replace a cluster can have the same cluster ID and keyspace numbers, so only the restore distinguishes them.
pub fn id_after_restore(created: u64, restore: u64) -> u64 {
    if restore == 0 {
        return created;
    }
    xxh3_64_with_seed(&restore.to_le_bytes(), created).max(1)
}

/// Whether a site that knows the keyspace with the ID `known` must not use this keyspace yet.
pub fn is_unrestored_for(keyspace: &HubKeyspace, known: u64) -> bool {
    let may_continue = [0, keyspace.id].contains(&known) || keyspace.replaces.contains(&known);
    !may_continue && keyspace.origin == KeyspaceOrigin::Created
}

/// Combines the restore records of a keyspace and its parts, each with its name. `created` is the ID with which the keyspace was created.
///
/// Until all records have finished, a keyspace that had rows is described as it was before, and an empty one is not described.
pub fn combined(
    created: u64,
    records: &[(&str, Option<RestoreRecord>)],
    rules: Rules,
) -> Option<HubKeyspace> {
    let mut keyspace = HubKeyspace {
        id: created,
        origin: KeyspaceOrigin::Created,
        ..HubKeyspace::default()
    };
    let existing = || records.iter().filter_map(|it| it.1.as_ref());
    let has_finished =
        |it: &&RestoreRecord| it.finished_ms > 0 || rules.broken(Mutant::SiteServedDuringRestore);
    let Some(first) = existing().next() else {
        return Some(keyspace);
    };
    if existing().filter(has_finished).count() < records.len() {
        return existing().any(|it| it.is_merge).then_some(keyspace);
    }
    keyspace.id = id_after_restore(created, first.id);
    keyspace.origin = KeyspaceOrigin::Resumed;
    for ((name, _), record) in records.iter().zip(existing()) {
        keyspace.finished_ms = keyspace.finished_ms.max(record.finished_ms);
        // `hansa site resume` records the ID 0.
        if record.id == 0 {
            continue;
        }
        if keyspace.origin == KeyspaceOrigin::Resumed {
            (keyspace.origin, keyspace.former_id) = (KeyspaceOrigin::Restored, created);
            keyspace.predecessor.clone_from(&record.cluster);
            keyspace.restored_to_ms = record.to_ms;
            keyspace.earlier.clone_from(&record.earlier);
        }
        keyspace.restored_to_ms = keyspace.restored_to_ms.min(record.to_ms);
        let is_alike = merge_chain(&mut keyspace.earlier, name, &record.earlier);
        if !is_alike || record.keyspace != *name || record.cluster != keyspace.predecessor {
            keyspace.predecessor.clear();
            keyspace.earlier.clear();
        }
    }
    Some(keyspace)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(keyspace: &str, times: &[(u64, u64)]) -> Vec<EarlierRestore> {
        let restore = |&(to_ms, finished_ms): &(u64, u64)| EarlierRestore {
            cluster: "older".to_owned(),
            keyspace: keyspace.to_owned(),
            to_ms,
            finished_ms,
        };
        times.iter().map(restore).collect()
    }

    #[test]
    fn recorded_chain_is_bounded_and_promises_only_rows_that_were_backed_up() {
        let times = [(80, 90), (60, 70), (40, 50), (20, 30), (5, 10)];
        let recorded = |to_ms, times: &[(u64, u64)]| recorded_chain(to_ms, chain("users", times));
        assert_eq!(recorded(90, &times[..4]), chain("users", &times[..4]));
        assert_eq!(
            recorded(89, &times[..2]),
            chain("users", &[(0, 90), (0, 70)])
        );
        assert_eq!(recorded(90, &[(80, 0)]), chain("users", &[(0, 0)]));
        let expected = [chain("users", &times[..3]), chain("", &[(0, 30)])].concat();
        assert_eq!(recorded(90, &times), expected);
        assert_eq!(recorded_chain(90, expected.clone()), expected);
    }

    #[test]
    fn hub_keyspace_has_the_earlier_restores_that_all_of_its_parts_share() {
        let record = |keyspace: &str, earlier| RestoreRecord {
            id: 1,
            cluster: "old".to_owned(),
            keyspace: keyspace.to_owned(),
            to_ms: 50,
            finished_ms: 60,
            earlier,
            is_merge: false,
        };
        let with = |part| {
            let parent = record("users", chain("users", &[(10, 20)]));
            let records = [("users", Some(parent)), ("de", Some(record("de", part)))];
            let keyspace = combined(7, &records, Rules::default()).unwrap();
            (keyspace.predecessor.is_empty(), keyspace.earlier)
        };
        assert_eq!(
            with(chain("de", &[(8, 25)])),
            (false, chain("users", &[(8, 25)]))
        );
        assert_eq!(
            with(chain("fr", &[(10, 20)])),
            (false, chain("", &[(10, 20)]))
        );
        assert_eq!(with(Vec::new()), (true, Vec::new()));
    }

    #[test]
    fn hub_keyspace_is_restored_once_all_of_its_parts_are() {
        let record = |id, keyspace: &str, to_ms, finished_ms| {
            Some(RestoreRecord {
                id,
                cluster: "old".to_owned(),
                keyspace: keyspace.to_owned(),
                to_ms,
                finished_ms,
                earlier: Vec::new(),
                is_merge: false,
            })
        };
        let with = |parent, part| {
            let keyspace = combined(7, &[("users", parent), ("de", part)], Rules::default())?;
            assert_eq!(is_unrestored_for(&keyspace, 6), keyspace.finished_ms == 0);
            assert!(!is_unrestored_for(&keyspace, 0) && !is_unrestored_for(&keyspace, 7));
            Some((
                keyspace.origin,
                keyspace.restored_to_ms,
                keyspace.predecessor,
            ))
        };
        let (parent, old) = (|| record(1, "users", 5, 9), || "old".to_owned());
        let expected = Some((KeyspaceOrigin::Created, 0, String::new()));
        assert_eq!(with(None, None), expected);
        for part in [None, record(2, "de", 4, 0)] {
            let merge = parent().map(|it| RestoreRecord {
                is_merge: true,
                ..it
            });
            assert_eq!(with(merge, part), expected);
        }
        assert_eq!(with(parent(), None), None);
        assert_eq!(with(parent(), record(2, "de", 4, 0)), None);
        for (part, to_ms, predecessor) in [
            (record(2, "de", 4, 9), 4, old()),
            (record(0, "de", 0, 9), 5, old()),
            (record(2, "fr", 6, 9), 5, String::new()),
        ] {
            let expected = Some((KeyspaceOrigin::Restored, to_ms, predecessor));
            assert_eq!(with(parent(), part), expected);
        }
        let expected = Some((KeyspaceOrigin::Resumed, 0, String::new()));
        assert_eq!(
            with(record(0, "users", 0, 9), record(0, "de", 0, 9)),
            expected
        );
    }
}
