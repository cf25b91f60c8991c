use super::*;

const ALL: Scope = Scope {
    keyspace: "orders",
    strong_only: false,
    writes: 0..usize::MAX,
};

fn write(key: &str, strong: bool, outcome: Outcome) -> Write {
    Write {
        keyspace: "orders",
        key: key.to_owned(),
        strong,
        outcome,
    }
}

fn stored(regions: &[&str]) -> Outcome {
    Outcome::Stored(regions.iter().map(|it| (*it).to_owned()).collect())
}

fn record() -> Record {
    let other_keyspace = Write {
        keyspace: "patients",
        ..write("other", true, stored(&["us", "eu"]))
    };
    Record {
        writes: vec![
            write("local", false, stored(&["us"])),
            write("unknown", false, Outcome::Unknown),
            write("rejected", false, Outcome::Rejected("NOT_HERE".to_owned())),
            write("acked", false, stored(&["us", "eu"])),
            write("strong", true, stored(&["us", "eu"])),
            other_keyspace,
        ],
        ..Record::default()
    }
}

fn received(keys: &str) -> Progress {
    Progress {
        keys: keys.split_whitespace().map(str::to_owned).collect(),
        ..Progress::default()
    }
}

/// Returns the property that a reader with these keys violates.
fn verdict(record: &Record, scope: &Scope, keys: &str) -> Option<&'static str> {
    let checked = reader(record, "the reader", scope, &received(keys));
    checked.err().map(|it| it.property)
}

#[test]
fn reader_must_receive_acknowledged_writes_and_may_receive_unknown_writes() {
    for (keys, expected) in [
        ("local acked strong", None),
        ("local unknown acked strong", None),
        ("acked strong", Some(NO_MISSING_CHANGE)),
        ("local acked", Some(READERS_ADVANCE)),
        ("", Some(READERS_ADVANCE)),
        ("local acked strong rejected", Some(NO_PHANTOM_CHANGE)),
        ("local acked strong other", Some(NO_PHANTOM_CHANGE)),
    ] {
        assert_eq!(verdict(&record(), &ALL, keys), expected, "{keys}");
    }
}

#[test]
fn reader_needs_only_the_writes_in_its_scope() {
    let strong = Scope {
        strong_only: true,
        ..ALL
    };
    assert_eq!(verdict(&record(), &strong, "strong"), None);
    assert_eq!(verdict(&record(), &strong, "local"), Some(READERS_ADVANCE));
    let middle = Scope {
        writes: 1..4,
        ..ALL
    };
    assert_eq!(verdict(&record(), &middle, "acked"), None);
}

#[test]
fn lost_disk_excuses_only_recent_writes_that_no_other_region_stored() {
    for (region, writes, keys, expected) in [
        ("us", 0..6, "acked strong", None),
        ("us", 0..6, "strong", Some(NO_MISSING_CHANGE)),
        ("us", 0..6, "acked", Some(READERS_ADVANCE)),
        ("us", 1..6, "acked strong", Some(NO_MISSING_CHANGE)),
        ("eu", 0..6, "acked strong", Some(NO_MISSING_CHANGE)),
    ] {
        let mut record = record();
        record.losses.push(DiskLoss {
            region: region.to_owned(),
            writes,
        });
        assert_eq!(verdict(&record, &ALL, keys), expected, "{region}: {keys}");
    }
}

#[test]
fn reader_that_ended_is_reported_with_its_error() {
    let progress = Progress {
        last_error: Some("CURSOR_TOO_OLD".to_owned()),
        has_ended: true,
        ..received("local acked strong")
    };
    let violation = reader(&record(), "the reader", &ALL, &progress).unwrap_err();
    assert_eq!(
        violation.to_string(),
        "VIOLATED readers_advance: the reader ended with CURSOR_TOO_OLD"
    );
}

#[test]
fn backup_must_contain_the_writes_that_preceded_it() {
    let scope = Scope {
        writes: 0..4,
        ..ALL
    };
    for (keys, expected) in [
        ("local acked", None),
        ("local acked strong", None),
        ("local", Some(BACKUP_IS_COMPLETE)),
        ("local acked rejected", Some(NO_PHANTOM_CHANGE)),
    ] {
        let found = received(keys).keys;
        let checked = has_writes(BACKUP_IS_COMPLETE, "the backup", &record(), &scope, &found);
        assert_eq!(checked.err().map(|it| it.property), expected, "{keys}");
    }
}

#[test]
fn forbidden_read_must_be_denied_by_every_node() {
    let check = |second: Answer| {
        let answers = [("a".to_owned(), Answer::Denied), ("b".to_owned(), second)];
        denied(TOKEN_STAYS_REVOKED, "a read", &answers)
    };
    assert!(check(Answer::Denied).is_ok());
    assert!(check(Answer::Failed("UNREACHABLE".to_owned())).is_err());
    let violation = check(Answer::Served).unwrap_err();
    assert_eq!(
        violation.evidence,
        r#"a read was not denied: [("b", Served)]"#
    );
}
