//! Tests of the spellings of a time, in a zone that is one hour ahead of UTC.

use chrono::FixedOffset;

use super::zone::LocalZone;
use super::{TimeArgument, spelling};
use crate::archive::Catalog;
use crate::archive::calendar::Reading;

/// 2026-03-01T13:15:00Z, a Sunday.
const NOW_MS: u64 = 1_772_370_900_000;

/// 2026-03-01T13:04:00Z.
const THEN_MS: u64 = NOW_MS - 660_000;

const HOUR_MS: u64 = 3_600_000;

fn resolve(text: &str) -> Result<Option<u64>, String> {
    let time = TimeArgument {
        text: text.to_owned(),
        form: spelling::parse(text)?,
        zone: LocalZone::Loaded,
    };
    let resolved = time.resolve_in(&FixedOffset::east_opt(3600).unwrap(), NOW_MS);
    resolved.map_err(|it| it.to_string())
}

#[test]
fn every_spelling_of_a_time_names_the_same_instant() {
    for text in [
        "14:04",
        "14:04:00",
        "14:04:00.0009",
        "2:04pm",
        "2:04 p.m.",
        "13:04 UTC",
        "08:04 -05:00",
        "today 14:04",
        "14:04 Today",
        // In this zone, it is already the next day.
        "yesterday 23:59 +10:55",
        "2026-03-01 14:04",
        "2026-3-1  14:04",
        "2026/03/01 14:04:00",
        "1 March 2026, 14:04",
        // ISO 8601 and RFC 3339
        "2026-03-01T14:04:00",
        "2026-03-01T13:04:00Z",
        "2026-03-01t13:04z",
        "2026-03-01T14:04+0100",
        "2026-03-01 08:04:00-05:00",
        "2026-03-01T08:04:00\u{2212}05:00",
        "20260301T130400Z",
        "20260301T140400,0+0100",
        "20260301T1404+01",
        "20260301 140400",
        // `date`, in several locales and with -R and -Ins
        "Sun Mar  1 13:04:00 UTC 2026",
        "Sun Mar  1 01:04:00 PM UTC 2026",
        "Sun 01 Mar 2026 01:04:00 PM UTC",
        "Sun  1 Mar 13:04:00 GMT 2026",
        "Sun Mar  1 10:04:00 -03 2026",
        "Sun, 01 Mar 2026 14:04:00 +0100",
        "2026-03-01T14:04:00,000000000+01:00",
        // PostgreSQL
        "2026-03-01 14:04:00.000123+01",
        "2026-03-01 18:34:00+05:30",
        // The AWS CLI
        "2026-03-01T13:04:00.000000+00:00",
        "Sun, 01 Mar 2026 13:04:00 GMT",
        // systemd, Git and Go
        "Sun 2026-03-01 13:04:00 UTC",
        "Sun Mar 1 14:04:00 2026 +0100",
        "2026-03-01 13:04:00 +0000 UTC",
        // Hansa
        "2026-03-01T13:04:00.000Z",
        "2026-03-01 14:04:00.000 +01:00",
        "10m 60s ago",
        "11m ago",
        "11 minutes ago",
        "@1772370240",
        "@1772370240.0009",
    ] {
        assert_eq!(resolve(text), Ok(Some(THEN_MS)), "{text}");
    }
}

#[test]
fn days_hours_and_fractions_have_their_values() {
    for (text, expected) in [
        ("now", NOW_MS),
        ("yesterday 14:04", THEN_MS - 24 * HOUR_MS),
        ("12:04 am", THEN_MS - 14 * HOUR_MS),
        ("12:04 pm", THEN_MS - 2 * HOUR_MS),
        ("2026-03-01T14+01:00", THEN_MS - 240_000),
        ("14:04:00,5", THEN_MS + 500),
        ("@1772370240,5", THEN_MS + 500),
        ("@1772370240.0129", THEN_MS + 12),
    ] {
        assert_eq!(resolve(text), Ok(Some(expected)), "{text}");
    }
    assert_eq!(resolve("latest"), Ok(None));
}

#[test]
fn ambiguous_times_are_rejected_with_a_spelling_that_works() {
    for (text, spelling) in [
        ("2026-03-01 14:04 IST", "2026-03-01 14:04"),
        ("Sun Mar 1 14:04:00 CET 2026", "Sun Mar 1 14:04:00 2026"),
        ("14:04 UTC+1", "14:04"),
        ("14:04 Europe/Berlin", "14:04"),
        ("10:00-01:30", "10:00 -01:30"),
        ("2026-03-01", "2026-03-01 00:00"),
        ("yesterday", "yesterday 00:00"),
        ("23:55", "yesterday 23:55"),
    ] {
        let error = resolve(text).unwrap_err();
        assert!(error.contains(&format!("\"{spelling}\"")), "{error}");
        assert!(resolve(spelling).is_ok(), "{spelling}");
    }
    for (text, words) in [
        ("03/04/2026", "as in 2026-03-04 or 2026-04-03"),
        ("03/04/2026 14:04", "as in 2026-03-04 or 2026-04-03"),
        ("25.12.2025 14:04", "as in 2025-12-25"),
        ("26-03-01 14:04", "is ambiguous"),
        ("1772370240", "write @1772370240"),
        ("1772370240123", "write @1772370240.123"),
        ("@1772370240123", "write @1772370240.123"),
    ] {
        let error = resolve(text).unwrap_err();
        assert!(error.contains(words), "{text}: {error}");
    }
}

#[test]
fn future_and_malformed_times_are_rejected() {
    for (text, words) in [
        ("2026-03-01T13:15:01Z", "2026-03-01T14:15:01+01:00, which"),
        ("@9999999999", "in the future"),
        ("100y ago", "before 1970"),
        ("1969-12-31T00:00:00Z", "before 1970"),
        ("Mon, 01 Mar 2026 14:04:00 +0100", "is a Sun, not a Mon"),
        ("14:04 UTC +01:00", "two different offsets"),
    ] {
        let error = resolve(text).unwrap_err();
        assert!(error.contains(words), "{text}: {error}");
    }
    for text in [
        "",
        "10m",
        "1404",
        "25:00",
        "14:04 pm",
        "14:04,5",
        "14:04 +1",
        "14:04 +01:60",
        "14:04 +24:00",
        "14:04 +1\u{e4}",
        "+01:00",
        "Sun 14:04",
        "Mar 1 14:04",
        "1 Mar 26 14:04",
        "2026-03 14:04",
        "2026-02-30 14:04",
        "2026-03-01 +01:00",
        "2026-03-01T140",
        "yesterday 2026-03-01 14:04",
        "@",
        "@-1",
        "@99999999999999999999",
    ] {
        let error = resolve(text).unwrap_err();
        assert!(error.starts_with("expected a time such"), "{text}: {error}");
    }
}

#[test]
fn date_is_translated_and_cluster_time_is_not() {
    let mut catalog = Catalog::new("home".to_owned(), None);
    let reading = Reading {
        cluster_ms: THEN_MS + HOUR_MS,
        lead_ms: HOUR_MS as i64,
    };
    catalog.calendar.record(reading, None);
    for text in [
        "2026-03-01T13:04:00Z",
        "11m ago",
        "cluster:2026-03-01T14:04:00Z",
    ] {
        let time: TimeArgument = text.parse().unwrap();
        let located = time.locate(&catalog, NOW_MS).unwrap();
        assert_eq!(located, Some(reading.cluster_ms), "{text}");
    }
    assert!("cluster:11m ago".parse::<TimeArgument>().is_err());
}

#[test]
fn age_of_a_later_time_says_that_it_is_in_the_future() {
    assert_eq!(super::describe_age(0, 60_000), "1m ago");
    assert_eq!(super::describe_age(999, 0), "0s ago");
    assert_eq!(super::describe_age(3_600_000, 0), "1h in the future");
}
