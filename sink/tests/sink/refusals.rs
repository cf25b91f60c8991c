//! Files that are rejected before any node is contacted.

use std::fs;
use std::net::TcpListener;

use tempfile::TempDir;

use crate::world::{SECRET, recipe, sink};

fn refusal(content: &str, words: &str) -> String {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("file"), content).unwrap();
    fs::write(folder.path().join("mails.secret"), SECRET).unwrap();
    fs::write(folder.path().join("plain"), "hush").unwrap();
    let output = sink(folder.path()).args(words.split(' ')).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    said
}

#[cfg(feature = "delta")]
#[test]
fn an_invalid_configuration_reports_the_fix_and_shows_no_secret() {
    let good =
        recipe("toml", "endpoints") + &recipe("toml", "\"lake\"") + &recipe("toml", "\"bursts\"");
    for (right, wrong, advice) in [
        ("format = 1", "format = 2", "reads format = 1"),
        (
            "format = 1",
            "format = 1\ntoken = \"hush\"",
            "line 2: unknown field `token`",
        ),
        ("format = 1", "format = 1\nuser = \"root\"", "needs `certs`"),
        (
            "format = 1",
            "format = 1\ntoken_file = \"gone\"",
            "token file gone",
        ),
        (
            "format = 1",
            "format = 1\nmetrics_listen = 'hush'",
            "write IP:PORT",
        ),
        ("\"bursts\"", "\"lake\"", "rename one"),
        ("\"bursts\"", "\"a/b\"", "letters, digits"),
        ("file:///data", "file://data", "write file:///FOLDER"),
        (
            "file:///data",
            "s3://me:hush@data",
            "write s3://BUCKET/PREFIX",
        ),
        ("\"5m\"", "\"0s\"", "from 1s to 12h"),
        ("every = \"5m\"", "keep = '12h'", "from 1day to 100years"),
        (
            "every = \"5m\"",
            "storage_class = 'STANDARD'",
            "a table in a directory",
        ),
        (
            "\"file:///data/orders\"",
            "'s3://lake/orders'\nstorage_class = 'GLACIER'",
            "without a restore request",
        ),
        ("alerts =", "keep = '3d'\nalerts =", "`keep` does not apply"),
        ("\"1h\"", "\"soon\"", "from 1s to 12h"),
        ("by = \"key\"", "by = \"town\"", "value.FIELD"),
        ("alerts =", "every =", "set either"),
        (", key_prefix = \"logins/\"", "", "its own alerts"),
    ] {
        let said = refusal(&good.replace(right, wrong), "run file");
        assert!(
            said.contains(advice) && !said.contains("hush"),
            "{wrong}: {said}"
        );
    }
    assert!(refusal(&recipe("toml", "endpoints"), "run file").contains("add a [[sink]]"));
    assert!(refusal("", "run gone").contains("gone: cannot read the file"));
}

/// Each row applies one replacement to `sinks`. All addresses point to a port that the test owns and never answers.
fn are_refused(sinks: &str, rows: &[(&str, &str, &str)]) {
    let deaf = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = deaf.local_addr().unwrap().to_string();
    for (right, wrong, advice) in rows {
        let mut file = recipe("toml", "endpoints") + &sinks.replace(right, wrong);
        for named in [
            "127.0.0.1:7101",
            "127.0.0.1:7102",
            "127.0.0.1:8080",
            "k1:9092",
            "k2:9092",
        ] {
            file = file.replace(named, &address);
        }
        let said = refusal(&file, "run file");
        assert!(
            said.contains(advice) && !said.contains("hush"),
            "{wrong}: {said}"
        );
    }
}

#[test]
fn an_invalid_webhook_reports_the_fix_and_shows_no_secret() {
    let rows = [
        ("http://", "ftp://me:hush@", "must start with https://"),
        ("http://", "http://me:hush@[", "write https://HOST/PATH"),
        ("secret_file =", "#", "set `secret_file`"),
        (
            "mails.secret",
            "whsec_hush",
            "`secret_file`: cannot read the file",
        ),
        ("mails.secret", "plain", "line 1 is not a valid secret"),
        ("mails.secret", "/dev/zero", "more than 1048576 bytes"),
        ("#more", "batch = 0", "from 1 to 1000"),
        ("#more", "batch = 1001", "from 1 to 1000"),
        ("#more", "batch = 'hush'", "has the wrong type"),
        ("#more", "batch_per_key = 21", "from 1 to `batch`"),
        ("#more", "mode = 'binary'", "`batched` or `structured`"),
        (
            "#more",
            "mode = 'structured'\nbatch = 2",
            "one event per request",
        ),
        ("#more", "prune = false", "`prune` does not apply"),
        ("#more", "timeout = '301s'", "from 1s to 5m"),
        ("#more", "timeout = '999ms'", "from 1s to 5m"),
        ("#more", "tries = 0", "at least 1"),
        (
            "#more",
            "every = '1s'",
            "`every` does not apply to a webhook",
        ),
        ("dead_letters =", "tries = 3 #", "needs `dead_letters`"),
        ("[\"paid\"]", "[]", "one or more"),
        ("[\"paid\"]", "{ a = 1 }", "use a string"),
        ("match =", "start = 'then', match =", "`now` or `rows`"),
    ];
    are_refused(&(recipe("toml", "\"mails\"") + "#more"), &rows);
}

#[test]
fn an_invalid_topic_reports_the_fix_and_shows_no_secret() {
    let (form, long) = ("write kafka://HOST:PORT", format!("/{}\"", "a".repeat(250)));
    let rows = [
        ("kafka://", "kafka://me:hush@", form),
        ("k2:9092", "", form),
        ("/orders\"", "\"", form),
        ("/orders\"", &long, form),
        ("#more", "kafka.acks = 1", "acks is managed by the sink"),
        (
            "#more",
            "kafka.'topic.acks' = 1",
            "acks is managed by the sink",
        ),
        ("#more", "kafka.pasword = 'hush'", "has no setting pasword"),
        ("#more", "kafka.debug = ['hush']", "must be a string"),
        ("SASL_SSL", "hush", "value for security.protocol"),
        ("#more", "kafka.retries = 0", "`retries` must be"),
        (
            "\"orders/\"",
            "'orders/', match = { a = 1 }",
            "`match` does not apply to Kafka",
        ),
    ];
    are_refused(&(recipe("toml", "kafka://") + "#more"), &rows);
}

#[cfg(feature = "delta")]
#[test]
fn a_file_that_is_not_parquet_is_not_imported() {
    for content in ["", "user,segment\n1,a\n", "PAR1\0\0\0\0PAR1"] {
        let said = refusal(
            content,
            "import file --into a --key b --value c --endpoints 127.0.0.1:1",
        );
        assert!(said.contains("not a complete Parquet file"), "{said}");
    }
}

#[cfg(not(feature = "delta"))]
#[test]
fn a_table_is_rejected_without_the_delta_feature() {
    let advice = "the Cargo feature `delta`";
    let rows = [
        ("file:///data", "file:///data", advice),
        ("file:///data", "s3://me:hush@data", advice),
    ];
    are_refused(&recipe("toml", "\"lake\""), &rows);
}

#[test]
fn an_unknown_time_zone_is_rejected_only_for_a_local_time() {
    let folder = TempDir::new().unwrap();
    for (zone, time, is_rejected) in [
        ("Europe/Berln", "14:04", true),
        ("Europe/Berln", "2026-03-01 14:04", true),
        ("Europe/Berln", "2026-03-01 14:04 UTC", false),
        ("Europe/Berln", "10 minutes ago", false),
        ("JST-9", "14:04", false),
    ] {
        for command in [
            "restore gone orders --at",
            "undo gone orders --to now --from",
        ] {
            let mut program = sink(folder.path());
            program.env("TZ", zone).args(command.split(' '));
            program.args([time, "--endpoints", "127.0.0.1:1"]);
            let output = program.output().unwrap();
            let said = String::from_utf8(output.stderr).unwrap();
            // With a valid time, the command fails later, because the archive does not exist.
            let code = if is_rejected { 2 } else { 1 };
            assert_eq!(output.status.code(), Some(code), "{time}: {said}");
            assert_eq!(said.contains("TZ is `"), is_rejected, "{time}: {said}");
        }
    }
}
