//! The times that `restore` and `undo` accept: resolves them to instants, and describes the instant that was understood.
//!
//! `time/spelling.rs` parses the text, and `time/zone.rs` checks the local time zone.

mod spelling;
#[cfg(test)]
mod tests;
mod zone;

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use chrono::{DateTime, Local, MappedLocalTime, NaiveTime, SecondsFormat, TimeZone, Utc};

use self::spelling::{Day, Form};
use self::zone::{LocalZone, local_zone};
use crate::archive::Catalog;
use crate::archive::calendar::{CLUSTER_PREFIX, format_cluster_time};
use crate::clock::{LATEST_MS, format_time, milliseconds};

/// A time as the user wrote it.
#[derive(Clone, Debug)]
pub(super) struct TimeArgument {
    pub(super) text: String,
    form: Form,
    zone: LocalZone,
}

impl FromStr for TimeArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<TimeArgument, String> {
        let text = text.trim().to_owned();
        let cluster_time = text.strip_prefix(CLUSTER_PREFIX);
        let form = spelling::parse(cluster_time.unwrap_or(&text).trim())?;
        if cluster_time.is_some() && !matches!(form, Form::Unix(_) | Form::Clock(Day::Date(_), ..))
        {
            return Err(format!(
                "a cluster time needs a date, as in {CLUSTER_PREFIX}2026-03-01T13:04:00Z"
            ));
        }
        let zone = match form {
            Form::Clock(_, _, None) => local_zone()?,
            // The instant does not depend on the zone, which only appears in messages.
            _ => local_zone().unwrap_or(LocalZone::Utc),
        };
        Ok(TimeArgument { text, form, zone })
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
    /// Returns the cluster time in this archive, or `None` for the newest restorable time.
    pub(super) fn locate(&self, catalog: &Catalog, now_ms: u64) -> anyhow::Result<Option<u64>> {
        match self.resolve(now_ms)? {
            Some(date_ms) if !self.is_cluster_time() => {
                let is_relative = matches!(self.form, Form::Ago(_));
                catalog.cluster_ms(date_ms, is_relative, now_ms).map(Some)
            }
            time_ms => Ok(time_ms),
        }
    }

    fn is_cluster_time(&self) -> bool {
        self.text.starts_with(CLUSTER_PREFIX)
    }

    /// Returns the Unix time in milliseconds as the user stated it, or `None` for the newest restorable time.
    pub(super) fn resolve(&self, now_ms: u64) -> anyhow::Result<Option<u64>> {
        // A cluster time can be in the future.
        let now_ms = if self.is_cluster_time() {
            LATEST_MS
        } else {
            now_ms
        };
        match self.zone {
            LocalZone::Utc => self.resolve_in(&Utc, now_ms),
            LocalZone::Loaded => self.resolve_in(&Local, now_ms),
        }
    }

    fn resolve_in<Zone: TimeZone>(&self, zone: &Zone, now_ms: u64) -> anyhow::Result<Option<u64>> {
        let text = &self.text;
        let ms = match self.form {
            Form::Latest => return Ok(None),
            Form::Ago(age) => i128::from(now_ms) - age.as_millis() as i128,
            Form::Unix(ms) => i128::from(ms),
            Form::Clock(day, time, Some(offset)) => self.instant_ms(&offset, day, time, now_ms)?,
            Form::Clock(day, time, None) => self.instant_ms(zone, day, time, now_ms)?,
        };
        let ms = u64::try_from(ms).ok();
        let ms = ms.with_context(|| format!("`{text}` is before 1970; use a later time"))?;
        let advice = match self.form {
            Form::Clock(Day::Unstated, ..) => format!("for yesterday, write \"yesterday {text}\""),
            _ => "use an earlier time".to_owned(),
        };
        ensure!(
            ms <= now_ms,
            "`{text}` means {}, which is in the future (it is now {}); {advice}",
            with_offset(&date_time(ms).with_timezone(zone)),
            with_offset(&date_time(now_ms).with_timezone(zone))
        );
        Ok(Some(ms))
    }

    /// Returns the Unix time in milliseconds of a time of day in this zone. The zone also decides which day is today.
    fn instant_ms<Zone: TimeZone>(
        &self,
        zone: &Zone,
        day: Day,
        time: NaiveTime,
        now_ms: u64,
    ) -> anyhow::Result<i128> {
        let text = &self.text;
        let today = date_time(now_ms).with_timezone(zone).date_naive();
        let date = match day {
            Day::Unstated | Day::Today => today,
            Day::Yesterday => today.pred_opt().context("the clock is out of range")?,
            Day::Date(date) => date,
        };
        match zone.from_local_datetime(&date.and_time(time)) {
            MappedLocalTime::Single(instant) => Ok(i128::from(instant.timestamp_millis())),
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

/// The date of a cluster time, followed by the cluster time if the two differ.
pub(super) fn describe(catalog: &Catalog, cluster_ms: u64) -> String {
    let date_ms = catalog.calendar.date_ms(cluster_ms);
    let date = describe_date(date_ms);
    match date_ms == cluster_ms {
        true => date,
        false => format!("{date}, which is {}", format_cluster_time(cluster_ms)),
    }
}

/// An instant in local time and in UTC, with its age. The local time is left out if the local time zone is unknown.
fn describe_date(ms: u64) -> String {
    let (utc, age) = (format_time(ms), describe_age(ms, now_ms()));
    let local = match local_zone() {
        Ok(LocalZone::Utc) => date_time(ms).fixed_offset(),
        Ok(LocalZone::Loaded) => date_time(ms).with_timezone(&Local).fixed_offset(),
        Err(_) => return format!("{utc} ({age}; the local time zone is unknown)"),
    };
    let local = local.format("%Y-%m-%d %H:%M:%S%.3f %:z");
    format!("{local} local time ({utc}, {age})")
}

fn describe_age(ms: u64, now_ms: u64) -> String {
    let seconds = now_ms.abs_diff(ms) / 1000;
    let distance = humantime::format_duration(Duration::from_secs(seconds));
    match ms > now_ms && seconds > 0 {
        true => format!("{distance} in the future"),
        false => format!("{distance} ago"),
    }
}
