//! Tests of audit logs on real files: crashes, rotation and tampering.

use std::fs;

use super::files::{numbers, page, path_of};
use super::*;
use crate::limits::AUDIT_FILES_MAX;
use crate::mutant::{DiskMutant, holds_unless};
use crate::residency::tests::names;

fn append(folder: &Path, file_bytes: u64, did: &str) -> Head {
    Files::new(folder.to_owned(), "a", file_bytes)
        .append(vec![Event::new(did, None); 2])
        .unwrap()
}

fn findings(folders: &[&Path]) -> String {
    let folders: Vec<PathBuf> = folders.iter().map(|it| it.to_path_buf()).collect();
    verify(&folders, &[]).unwrap().findings.join("\n")
}

#[test]
fn verify_detects_any_changed_byte_and_any_missing_line_except_the_last() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, path) = (dir.path(), path_of(dir.path(), 1));
    append(folder, AUDIT_FILE_BYTES, "get");
    append(folder, AUDIT_FILE_BYTES, "put");
    assert_eq!(findings(&[folder]), "");
    let log = fs::read_to_string(&path).unwrap();
    for at in 0..log.len() {
        let mut changed = log.clone().into_bytes();
        changed[at] ^= 1;
        fs::write(&path, changed).unwrap();
        assert_ne!(findings(&[folder]), "", "byte {at}");
    }
    for line in log.split_inclusive('\n').take(3) {
        fs::write(&path, log.replace(line, "")).unwrap();
        assert!(findings(&[folder]).contains("missing"), "{line}");
    }
    // A crash in the middle of a line is not reported as tampering.
    fs::write(&path, &log[..log.len() - 9]).unwrap();
    assert_eq!(append(folder, AUDIT_FILE_BYTES, "start").n, 5);
    assert_eq!(findings(&[folder]), "");
}

#[test]
fn verify_detects_a_rewritten_log_from_the_hash_in_another_log() {
    let [own, forged, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let witness = Event::witness("a", append(own.path(), 0, "erase"));
    Files::new(other.path().to_owned(), "b", 0)
        .append(vec![witness])
        .unwrap();
    append(forged.path(), 0, "get");
    assert_eq!(findings(&[own.path(), other.path()]), "");
    assert!(
        findings(&[forged.path(), other.path()]).contains("1.log:2: b recorded a different hash")
    );
}

#[test]
fn rotation_deletes_old_files_and_logs_the_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    let last = (0..2 * AUDIT_FILES_MAX)
        .map(|_| append(folder, 0, "get").n)
        .max()
        .unwrap();
    let kept = numbers(folder).unwrap();
    assert_eq!(
        (kept.len(), findings(&[folder])),
        (AUDIT_FILES_MAX, String::new())
    );
    let (mut from, mut lines) = ((0, 0), 0);
    while let (bytes, next) = page(folder, from).unwrap()
        && !bytes.is_empty()
    {
        (from, lines) = (
            next,
            lines + String::from_utf8(bytes).unwrap().lines().count() as u64,
        );
    }
    assert_eq!(lines, last - kept[0] + 1);
    fs::remove_file(path_of(folder, kept[0])).unwrap();
    assert!(findings(&[folder]).contains("are missing"));
}

#[test]
fn request_counts_are_bounded_and_survive_a_disk_failure() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::new(
        dir.path(),
        LiveNames::new(names()),
        NodeId(0),
        Arc::new(Metrics::new(names(), NodeId(0))),
    );
    for user in 0..10 * AUDIT_COUNTS_MAX {
        audit.count(Call {
            who: user.to_string().into(),
            purpose: None,
            from: RegionId(0),
            did: "get",
            keyspace: None,
            subject: None,
            outcome: "ok",
        });
    }
    fs::write(&audit.folder, "").unwrap();
    audit.write(Vec::new()).unwrap_err();
    fs::remove_file(&audit.folder).unwrap();
    audit.write(Vec::new()).unwrap();
    assert!(audit.head().n <= AUDIT_COUNTS_MAX as u64 + 1);
    let log = fs::read_to_string(path_of(&audit.folder, 1)).unwrap();
    let counts = log
        .lines()
        .filter_map(|it| line::parse(it.as_bytes())?.0.event.count);
    assert_eq!(counts.sum::<u64>(), 10 * AUDIT_COUNTS_MAX as u64);
}

#[test]
fn append_fails_if_the_line_cannot_be_synced() {
    let dir = tempfile::tempdir().unwrap();
    // `/dev/null` accepts every write but no sync: fsync(2) fails with EINVAL on a special file.
    std::os::unix::fs::symlink("/dev/null", path_of(dir.path(), 1)).unwrap();
    holds_unless(DiskMutant::AuditNotSynced, || {
        let mut files = Files::new(dir.path().to_owned(), "a", AUDIT_FILE_BYTES);
        files.append(vec![Event::new("erase", None)]).is_err()
    });
}

#[test]
fn timestamps_are_formatted_as_rfc_3339() {
    assert_eq!(timestamp(1_000_000_000), "2001-09-09T01:46:40Z");
}

#[test]
fn log_with_and_without_purposes_is_verified() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::new(
        dir.path(),
        LiveNames::new(names()),
        NodeId(0),
        Arc::new(Metrics::new(names(), NodeId(0))),
    );
    for purpose in [None, Some("marketing")] {
        audit.count(Call {
            who: "campaigns".into(),
            purpose: purpose.map(Arc::from),
            from: RegionId(0),
            did: "get",
            keyspace: None,
            subject: None,
            outcome: "ok",
        });
        audit.write(Vec::new()).unwrap();
    }
    let log = fs::read_to_string(path_of(&audit.folder, 1)).unwrap();
    assert!(log.contains(r#""who":"campaigns","from""#), "{log}");
    assert!(
        log.contains(r#""who":"campaigns","purpose":"marketing","#),
        "{log}"
    );
    let verdict = verify(&[dir.path().to_owned()], &[]).unwrap();
    assert!(verdict.findings.is_empty(), "{verdict:?}");
}

#[test]
fn invented_table_names_do_not_displace_existing_tables() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::new(
        dir.path(),
        LiveNames::new(names()),
        NodeId(0),
        Arc::new(Metrics::new(names(), NodeId(0))),
    );
    let delete = |table: &str, exists: bool| {
        audit.count(Call {
            who: "shop".into(),
            purpose: None,
            from: RegionId(0),
            did: "delete_table",
            keyspace: None,
            subject: Some(AuditSubject::of_table("DeleteTable", table, !exists)),
            outcome: "ACCESS_DENIED",
        });
    };
    (0..AUDIT_COUNTS_MAX).for_each(|it| delete(&format!("invented-{it}"), false));
    delete("Salaries", true);
    audit.write(Vec::new()).unwrap();
    assert_eq!(audit.head().n, AUDIT_MISSING_TABLES_MAX as u64 + 2);
    delete("Later", false);
    audit.write(Vec::new()).unwrap();
    let log = fs::read_to_string(path_of(&audit.folder, 1)).unwrap();
    for table in ["Salaries", "Later"] {
        let fields = format!(r#""did":"delete_table","operation":"DeleteTable","table":"{table}""#);
        assert!(log.contains(&fields), "{log}");
    }
}
