//! Parses the times that `restore` and `undo` accept, and describes the instant that was understood.

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use chrono::{
    DateTime, FixedOffset, Local, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime,
    SecondsFormat, TimeZone, Utc,
};

use crate::clock::{format_time, milliseconds};

#[derive(Clone, Copy, Debug)]
enum Form {
    /// The newest restorable time.
    Latest,
    Ago(Duration),
    Exact(DateTime<FixedOffset>),
    /// A time in the local time zone. Without a date, it is today.
    Local(Option<NaiveDate>, NaiveTime),
}

/// A time as the user wrote it.
#[derive(Clone, Debug)]
pub(super) struct TimeArgument {
    pub(super) text: String,
    form: Form,
}

fn time_of_day(text: &str) -> Option<NaiveTime> {
    let mut formats = ["%H:%M:%S%.f", "%H:%M"].into_iter();
    formats.find_map(|format| NaiveTime::parse_from_str(text, format).ok())
}

fn form_of(text: &str) -> Option<Form> {
    match text {
        "latest" => return Some(Form::Latest),
        "now" => return Some(Form::Ago(Duration::ZERO)),
        _ => {}
    }
    if let Some(age) = text.strip_suffix("ago") {
        return humantime::parse_duration(age.trim()).ok().map(Form::Ago);
    }
    if let Ok(exact) = DateTime::parse_from_rfc3339(text) {
        return Some(Form::Exact(exact));
    }
    Some(match text.split_once([' ', 'T']) {
        Some((date, time)) => Form::Local(Some(date.parse().ok()?), time_of_day(time)?),
        None => Form::Local(None, time_of_day(text)?),
    })
}

impl FromStr for TimeArgument {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TimeArgument, &'static str> {
        let form = form_of(text.trim()).ok_or(
            "expected a time such as 14:04, \"2026-03-01 14:04:30\", 2026-03-01T13:04:00Z, \
             \"10m ago\", now or latest",
        )?;
        let text = text.trim().to_owned();
        Ok(TimeArgument { text, form })
    }
}

pub(super) fn now_ms() -> u64 {
    milliseconds(SystemTime::now()).unsigned_abs()
}

fn date_time(ms: u64) -> DateTime<Utc> {
    let ms = i64::try_from(ms).ok();
    ms.and_then(DateTime::from_timestamp_millis)
        .unwrap_or(DateTime::<Utc>::MAX_UTC)
}

fn with_offset<Zone: TimeZone>(time: &DateTime<Zone>) -> String {
    time.fixed_offset()
        .to_rfc3339_opts(SecondsFormat::AutoSi, false)
}

impl TimeArgument {
    /// Returns the Unix time in milliseconds, or `None` for the newest restorable time.
    pub(super) fn resolve(&self, now_ms: u64) -> anyhow::Result<Option<u64>> {
        self.resolve_in(&Local, now_ms)
    }

    fn resolve_in<Zone: TimeZone>(&self, zone: &Zone, now_ms: u64) -> anyhow::Result<Option<u64>> {
        let (text, now) = (&self.text, date_time(now_ms).with_timezone(zone));
        let ms = match self.form {
            Form::Latest => return Ok(None),
            Form::Ago(age) => i128::from(now_ms) - age.as_millis() as i128,
            Form::Exact(time) => i128::from(time.timestamp_millis()),
            Form::Local(date, time) => {
                let local = date.unwrap_or(now.date_naive()).and_time(time);
                i128::from(self.instant_of(zone, &local)?.timestamp_millis())
            }
        };
        let ms = u64::try_from(ms).ok();
        let ms = ms.with_context(|| format!("`{text}` is before 1970; use a later time"))?;
        let advice = match (self.form, now.date_naive().pred_opt()) {
            (Form::Local(None, _), Some(yesterday)) => {
                format!("for yesterday, write \"{yesterday} {text}\"")
            }
            _ => "use an earlier time".to_owned(),
        };
        ensure!(
            ms <= now_ms,
            "`{text}` means {}, which is in the future (it is now {}); {advice}",
            with_offset(&date_time(ms).with_timezone(zone)),
            with_offset(&now)
        );
        Ok(Some(ms))
    }

    fn instant_of<Zone: TimeZone>(
        &self,
        zone: &Zone,
        local: &NaiveDateTime,
    ) -> anyhow::Result<DateTime<Zone>> {
        let (text, date) = (&self.text, local.date());
        match zone.from_local_datetime(local) {
            MappedLocalTime::Single(time) => Ok(time),
            MappedLocalTime::Ambiguous(one, other) => {
                let mut both = [one, other];
                both.sort();
                bail!(
                    "`{text}` is ambiguous, because the clocks were set back on {date}; write {} \
                     for the earlier time or {} for the later time",
                    with_offset(&both[0]),
                    with_offset(&both[1])
                )
            }
            MappedLocalTime::None => bail!(
                "`{text}` does not exist in the local time zone, because the clocks were set \
                 forward on {date}; use another time, or write it in RFC 3339 with an offset"
            ),
        }
    }
}

/// An instant in local time and in UTC, with its age.
pub(super) fn describe(ms: u64) -> String {
    let age = Duration::from_secs(now_ms().saturating_sub(ms) / 1000);
    format!(
        "{} local time ({}, {} ago)",
        date_time(ms)
            .with_timezone(&Local)
            .format("%Y-%m-%d %H:%M:%S%.3f %:z"),
        format_time(ms),
        humantime::format_duration(age)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01T13:15:00Z.
    const NOW_MS: u64 = 1_772_370_900_000;

    fn resolve(text: &str) -> anyhow::Result<Option<u64>> {
        let zone = FixedOffset::east_opt(3600).context("invalid offset")?;
        let time = TimeArgument::from_str(text).map_err(anyhow::Error::msg)?;
        time.resolve_in(&zone, NOW_MS)
    }

    #[test]
    fn every_form_of_a_time_names_the_same_instant() -> anyhow::Result<()> {
        for text in [
            "14:04",
            "14:04:00",
            "14:04:00.0009",
            "2026-03-01 14:04",
            "2026-03-01T14:04:00",
            "2026-03-01T13:04:00Z",
            "2026-03-01 08:04:00-05:00",
            "11m ago",
            "10m 60s ago",
        ] {
            assert_eq!(resolve(text)?, Some(NOW_MS - 660_000), "{text}");
        }
        assert_eq!((resolve("now")?, resolve("latest")?), (Some(NOW_MS), None));
        Ok(())
    }

    #[test]
    fn future_and_malformed_times_are_rejected() {
        for (text, words) in [
            ("23:55", "for yesterday, write \"2026-02-28 23:55\""),
            ("2026-03-01T13:15:01Z", "2026-03-01T14:15:01+01:00, which"),
            ("100y ago", "before 1970"),
            ("1969-12-31T00:00:00Z", "before 1970"),
            ("10m", "expected a time"),
            ("25:00", "expected a time"),
            ("2026-02-30 14:04", "expected a time"),
            ("2026-03-01", "expected a time"),
        ] {
            let error = resolve(text).err().map(|it| it.to_string());
            let error = error.unwrap_or_default();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
