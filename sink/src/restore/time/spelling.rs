//! Parses the spellings of a time. A spelling with several readings is rejected, and the error shows a spelling that works.
//!
//! An absolute time is split around its time of day. The words before and after it give the date, the half of the day and the zone.

use std::ops::RangeInclusive;
use std::time::Duration;

use chrono::{Datelike as _, FixedOffset, Month, NaiveDate, NaiveTime, Timelike as _, Weekday};

const EXPECTED: &str = "expected a time such as 14:04, \"yesterday 14:04\", \"2026-03-01 14:04:30\", \
     2026-03-01T13:04:00Z, \"10 minutes ago\", @1772370240, now or latest";

const HALVES_OF_DAY: [&str; 4] = ["am", "a.m.", "pm", "p.m."];

#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// The newest restorable time.
    Latest,
    Ago(Duration),
    /// Milliseconds since 1970.
    Unix(u64),
    /// A day and a time of day. Without an offset, they are in the local time zone.
    Clock(Day, NaiveTime, Option<FixedOffset>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Day {
    /// Means today.
    Unstated,
    Today,
    Yesterday,
    Date(NaiveDate),
}

/// Parses a time that has no surrounding whitespace.
pub(super) fn parse(text: &str) -> Result<Form, String> {
    match text.to_ascii_lowercase().as_str() {
        "latest" => return Ok(Form::Latest),
        "now" => return Ok(Form::Ago(Duration::ZERO)),
        _ => {}
    }
    if let Some(age) = text.strip_suffix("ago") {
        let age = humantime::parse_duration(age.trim());
        return age.map(Form::Ago).map_err(|_| EXPECTED.to_owned());
    }
    let count = text.strip_prefix('@').unwrap_or(text);
    if count.len() == 13 && is_digits(count) {
        let (seconds, milliseconds) = count.split_at(10);
        return Err(format!(
            "the unit of this number is ambiguous: for Unix milliseconds, write \
             @{seconds}.{milliseconds}"
        ));
    }
    match unix_ms(count) {
        Some(ms) if text.starts_with('@') => Ok(Form::Unix(ms)),
        // A shorter number is more likely a date or a time of day.
        Some(ms) if ms >= 1_000_000_000_000 => Err(format!(
            "the unit of this number is ambiguous: for Unix seconds, write @{count}"
        )),
        _ => absolute(text),
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

fn number(text: &str, digits: RangeInclusive<usize>) -> Option<u32> {
    let fits = is_digits(text) && digits.contains(&text.len());
    text.parse().ok().filter(|_| fits)
}

/// Converts Unix seconds with an optional fraction to milliseconds.
fn unix_ms(text: &str) -> Option<u64> {
    let (seconds, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
    if seconds.len() > 10 || !is_digits(seconds) || !is_digits(fraction) {
        return None;
    }
    format!("{seconds}{fraction:0<3.3}").parse().ok()
}

fn words_of(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|it: char| it.is_whitespace() || it == ',');
    words.filter(|it| !it.is_empty())
}

fn absolute(text: &str) -> Result<Form, String> {
    let Some((before, clock, after)) = split_at_clock(text) else {
        let words: Vec<&str> = words_of(text).collect();
        return Err(match day_of(&words)? {
            Day::Unstated => EXPECTED.to_owned(),
            _ => format!("expected a time of day too, as in \"{text} 00:00\""),
        });
    };
    let mut date: Vec<&str> = words_of(before).collect();
    let (mut is_afternoon, mut offset, mut zone_name) = (None::<bool>, None::<FixedOffset>, None);
    for word in words_of(after) {
        let lowercase = word.to_ascii_lowercase();
        if let Some(found) = offset_of(&lowercase) {
            if offset.replace(found).is_some_and(|it| it != found) {
                return Err("the time has two different offsets: remove one of them".to_owned());
            }
        } else if is_afternoon.is_none() && HALVES_OF_DAY.contains(&lowercase.as_str()) {
            is_afternoon = Some(lowercase.starts_with('p'));
        } else if is_zone_name(word) {
            zone_name = Some(word);
        } else {
            date.push(word);
        }
    }
    let day = day_of(&date)?;
    let time = time_of_day(clock, is_afternoon).ok_or(EXPECTED)?;
    if let Some(name) = zone_name {
        let (start, end) = text.rsplit_once(name).ok_or(EXPECTED)?;
        return Err(format!(
            "`{name}` is not accepted, because the names of time zones are ambiguous: write \
             \"{}{end}\", which is local time unless you add UTC or an offset such as +01:00",
            start.trim_end()
        ));
    }
    if day == Day::Unstated && after.starts_with('-') && after.contains(':') {
        return Err(format!(
            "this can be a range or a time with an offset: write {clock} for local time, or \
             \"{clock} {after}\" for the offset"
        ));
    }
    Ok(Form::Clock(day, time, offset))
}

/// Returns the text before the time of day, the time of day, and the text after it.
fn split_at_clock(text: &str) -> Option<(&str, &str, &str)> {
    let starts_with_digit = |it: &str| it.starts_with(|first: char| first.is_ascii_digit());
    let is_numeric_date = |it: &str| it.len() >= 8 && starts_with_digit(it);
    let (before, rest) = match text.split_once(['T', 't', ' ']) {
        // After a numeric date, the time of day needs no colon.
        Some((date, rest)) if is_numeric_date(date) && !date.contains(':') => {
            (date, rest.trim_start())
        }
        _ => {
            let hour = text.split_once(':')?.0;
            let before = hour.trim_end_matches(|it: char| it.is_ascii_digit());
            // Otherwise the digits could be an offset, or the end of another word.
            if !before.is_empty() && !before.ends_with(char::is_whitespace) {
                return None;
            }
            text.split_at(before.len())
        }
    };
    let after = rest.trim_start_matches(|it: char| it.is_ascii_digit() || ":.,".contains(it));
    let clock = rest.strip_suffix(after)?;
    Some((before, clock.trim_end_matches(','), after))
}

fn time_of_day(clock: &str, is_afternoon: Option<bool>) -> Option<NaiveTime> {
    let mut clock = clock.replace(',', ".");
    let digits = clock.find('.').unwrap_or(clock.len());
    let format = match (clock.matches(':').count(), digits) {
        (2, _) => "%H:%M:%S%.f",
        (1, _) => "%H:%M",
        (0, 6) => "%H%M%S%.f",
        (0, 4) => "%H%M",
        (0, 2) => {
            clock.push_str("00");
            "%H%M"
        }
        _ => return None,
    };
    let time = NaiveTime::parse_from_str(&clock, format).ok()?;
    match (is_afternoon, time.hour()) {
        (None, _) => Some(time),
        (Some(false), hour @ 1..=12) => time.with_hour(hour % 12),
        (Some(true), hour @ 1..=12) => time.with_hour(hour % 12 + 12),
        (Some(_), _) => None,
    }
}

/// Parses a lowercase name of UTC, or an offset such as `+01`, `+0100` or `+01:00`.
fn offset_of(word: &str) -> Option<FixedOffset> {
    if matches!(word, "z" | "utc" | "gmt") {
        return FixedOffset::east_opt(0);
    }
    let amount = word.strip_prefix(['+', '-', '\u{2212}'])?;
    let (hours, minutes) = match amount.split_once(':') {
        Some(both) => both,
        None if amount.len() == 2 => (amount, "00"),
        None => amount.split_at_checked(2)?,
    };
    let minutes = number(minutes, 2..=2).filter(|it| *it < 60)?;
    let seconds = i32::try_from(number(hours, 2..=2)? * 3600 + minutes * 60).ok()?;
    match word.starts_with('+') {
        true => FixedOffset::east_opt(seconds),
        false => FixedOffset::west_opt(seconds),
    }
}

/// Whether a word after the time of day names a zone, as `CET`, `Europe/Berlin` and `UTC+1` do. POSIX gives the sign in `UTC+1`
/// the opposite meaning to ISO 8601.
fn is_zone_name(word: &str) -> bool {
    word.starts_with(|it: char| it.is_ascii_alphabetic())
        && relative_day(word).is_none()
        && word.parse::<Month>().is_err()
        && word.parse::<Weekday>().is_err()
}

fn relative_day(word: &str) -> Option<Day> {
    match word.to_ascii_lowercase().as_str() {
        "today" => Some(Day::Today),
        "yesterday" => Some(Day::Yesterday),
        _ => None,
    }
}

fn day_of(words: &[&str]) -> Result<Day, String> {
    let weekday = words.first().and_then(|it| it.parse::<Weekday>().ok());
    let date = match words[usize::from(weekday.is_some())..] {
        [] if weekday.is_none() => return Ok(Day::Unstated),
        [word] => match relative_day(word).filter(|_| weekday.is_none()) {
            Some(day) => return Ok(day),
            None => numeric_date(word)?,
        },
        [first, second, year] => {
            let month_first = date_with_month_name(year, first, second);
            let date = month_first.or_else(|| date_with_month_name(year, second, first));
            date.ok_or(EXPECTED)?
        }
        _ => return Err(EXPECTED.to_owned()),
    };
    match weekday {
        Some(weekday) if weekday != date.weekday() => Err(format!(
            "{date} is a {}, not a {weekday}: correct the date or the weekday",
            date.weekday()
        )),
        _ => Ok(Day::Date(date)),
    }
}

fn date_with_month_name(year: &str, month: &str, day: &str) -> Option<NaiveDate> {
    let month = month.parse::<Month>().ok()?.number_from_month();
    date_of(year, &month.to_string(), day)
}

fn date_of(year: &str, month: &str, day: &str) -> Option<NaiveDate> {
    let year = i32::try_from(number(year, 4..=4)?).ok()?;
    NaiveDate::from_ymd_opt(year, number(month, 1..=2)?, number(day, 1..=2)?)
}

/// Parses a date that starts with its year. The order of the day and the month in any other date depends on the country.
fn numeric_date(word: &str) -> Result<NaiveDate, String> {
    let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
    if !parts.iter().copied().all(is_digits) {
        return Err(EXPECTED.to_owned());
    }
    let date = match parts[..] {
        [digits] if digits.len() == 8 => date_of(&digits[..4], &digits[4..6], &digits[6..]),
        [year, month, day] if year.len() > 2 => date_of(year, month, day),
        [first, second, year] => {
            let readings = [date_of(year, first, second), date_of(year, second, first)];
            let example = match readings {
                [Some(one), Some(other)] if one != other => format!("{one} or {other}"),
                [Some(date), _] | [None, Some(date)] => date.to_string(),
                [None, None] => "2026-03-01".to_owned(),
            };
            return Err(format!(
                "the order of the numbers in `{word}` is ambiguous: write the year, the month \
                 and the day, as in {example}"
            ));
        }
        _ => None,
    };
    date.ok_or_else(|| EXPECTED.to_owned())
}
