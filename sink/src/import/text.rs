//! Converts Parquet values to their usual text forms, as defined by each column's logical type.
//!
//! The types are specified in the Parquet format's "Logical Type Definitions". Times have a fixed number of fractional digits
//! for their column's unit, so that they sort chronologically when they are used as sort keys.

use anyhow::{Context as _, bail, ensure};
use chrono::{NaiveDate, TimeDelta};
use hansa_client::Bytes;
use num_bigint::BigInt;
use parquet::basic::{ConvertedType, LogicalType, TimeUnit, Type as PhysicalType};
use parquet::schema::types::ColumnDescriptor;
use uuid::Uuid;

const SECONDS_PER_DAY: i128 = 24 * 60 * 60;

/// A value as it is stored in the file.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Stored {
    Bool(bool),
    Int32(i32),
    Int64(i64),
    /// A legacy `INT96` timestamp, in nanoseconds since 1970. It can exceed 64 bits, as with the year 9999.
    Int96(i128),
    Float(f32),
    Double(f64),
    Bytes(Bytes),
}

/// The resolution and the time zone of a time or timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Clock {
    fraction_digits: u32,
    is_utc: bool,
}

/// The meaning of a column's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TextForm {
    /// Booleans, signed integers and floating-point numbers. Bytes are imported unchanged.
    Plain,
    Utf8,
    Unsigned,
    Uuid,
    Decimal {
        scale: usize,
    },
    Date,
    Time(Clock),
    Timestamp(Clock),
}

impl TextForm {
    /// Returns `None` if the column's type has no usual text form.
    pub(super) fn of(column: &ColumnDescriptor) -> Option<TextForm> {
        match column.logical_type_ref() {
            Some(logical) => TextForm::of_logical(logical),
            None if column.physical_type() == PhysicalType::INT96 => {
                Some(TextForm::Timestamp(Clock::new(&TimeUnit::NANOS, false)))
            }
            None => TextForm::of_converted(column),
        }
    }

    fn of_logical(logical: &LogicalType) -> Option<TextForm> {
        Some(match logical {
            LogicalType::String | LogicalType::Enum | LogicalType::Json => TextForm::Utf8,
            LogicalType::Integer(integer) if !integer.is_signed => TextForm::Unsigned,
            LogicalType::Integer(_)
            | LogicalType::Bson
            | LogicalType::Geometry(_)
            | LogicalType::Geography(_) => TextForm::Plain,
            LogicalType::Uuid => TextForm::Uuid,
            LogicalType::Decimal(decimal) => TextForm::Decimal {
                scale: decimal.scale.try_into().ok()?,
            },
            LogicalType::Date => TextForm::Date,
            LogicalType::Time(it) => TextForm::Time(Clock::new(&it.unit, it.is_adjusted_to_u_t_c)),
            LogicalType::Timestamp(it) => {
                TextForm::Timestamp(Clock::new(&it.unit, it.is_adjusted_to_u_t_c))
            }
            _ => return None,
        })
    }

    /// Interprets the annotation of older writers, whose times are always UTC.
    fn of_converted(column: &ColumnDescriptor) -> Option<TextForm> {
        let utc = |unit| Clock::new(&unit, true);
        Some(match column.converted_type() {
            ConvertedType::NONE
            | ConvertedType::BSON
            | ConvertedType::INT_8
            | ConvertedType::INT_16
            | ConvertedType::INT_32
            | ConvertedType::INT_64 => TextForm::Plain,
            ConvertedType::UTF8 | ConvertedType::ENUM | ConvertedType::JSON => TextForm::Utf8,
            ConvertedType::UINT_8
            | ConvertedType::UINT_16
            | ConvertedType::UINT_32
            | ConvertedType::UINT_64 => TextForm::Unsigned,
            ConvertedType::DECIMAL => TextForm::Decimal {
                scale: column.type_scale().try_into().ok()?,
            },
            ConvertedType::DATE => TextForm::Date,
            ConvertedType::TIME_MILLIS => TextForm::Time(utc(TimeUnit::MILLIS)),
            ConvertedType::TIME_MICROS => TextForm::Time(utc(TimeUnit::MICROS)),
            ConvertedType::TIMESTAMP_MILLIS => TextForm::Timestamp(utc(TimeUnit::MILLIS)),
            ConvertedType::TIMESTAMP_MICROS => TextForm::Timestamp(utc(TimeUnit::MICROS)),
            _ => return None,
        })
    }

    /// Returns the bytes to import for a value.
    pub(super) fn format(self, stored: Stored) -> anyhow::Result<Bytes> {
        let text = match (self, stored) {
            (TextForm::Plain, Stored::Bytes(bytes)) => return Ok(bytes),
            (TextForm::Utf8, Stored::Bytes(bytes)) => {
                ensure!(
                    str::from_utf8(&bytes).is_ok(),
                    "the string is not valid UTF-8"
                );
                return Ok(bytes);
            }
            (TextForm::Uuid, Stored::Bytes(bytes)) => Uuid::from_slice(&bytes)
                .ok()
                .context("the UUID does not have 16 bytes")?
                .to_string(),
            (TextForm::Decimal { scale }, Stored::Bytes(bytes)) => {
                decimal(&BigInt::from_signed_bytes_be(&bytes).to_string(), scale)
            }
            (TextForm::Plain, Stored::Bool(value)) => value.to_string(),
            // `Debug` prints the shortest text that parses to the same number, and uses an exponent for extreme values.
            (TextForm::Plain, Stored::Float(value)) => format!("{value:?}"),
            (TextForm::Plain, Stored::Double(value)) => format!("{value:?}"),
            (TextForm::Unsigned, Stored::Int32(bits)) => bits.cast_unsigned().to_string(),
            (TextForm::Unsigned, Stored::Int64(bits)) => bits.cast_unsigned().to_string(),
            (_, Stored::Int32(number)) => self.format_integer(number.into())?,
            (_, Stored::Int64(number)) => self.format_integer(number.into())?,
            (_, Stored::Int96(number)) => self.format_integer(number)?,
            _ => bail!(MISMATCH),
        };
        Ok(text.into())
    }

    fn format_integer(self, number: i128) -> anyhow::Result<String> {
        Ok(match self {
            TextForm::Plain => number.to_string(),
            TextForm::Decimal { scale } => decimal(&number.to_string(), scale),
            TextForm::Date => date(number)?,
            TextForm::Time(clock) => {
                // SQL allows 24:00:00.
                let is_valid = (0..=clock.ticks_per_day()).contains(&number);
                ensure!(is_valid, "the time of day is out of range");
                clock.time_of_day(number)
            }
            TextForm::Timestamp(clock) => {
                let day = clock.ticks_per_day();
                let time = clock.time_of_day(number.rem_euclid(day));
                format!("{}T{time}", date(number.div_euclid(day))?)
            }
            TextForm::Utf8 | TextForm::Unsigned | TextForm::Uuid => bail!(MISMATCH),
        })
    }
}

const MISMATCH: &str = "the file is corrupt: the logical type does not match the physical type";

impl Clock {
    fn new(unit: &TimeUnit, is_utc: bool) -> Clock {
        let fraction_digits = match unit {
            TimeUnit::MILLIS => 3,
            TimeUnit::MICROS => 6,
            TimeUnit::NANOS => 9,
        };
        Clock {
            fraction_digits,
            is_utc,
        }
    }

    fn ticks_per_second(self) -> i128 {
        10_i128.pow(self.fraction_digits)
    }

    fn ticks_per_day(self) -> i128 {
        SECONDS_PER_DAY * self.ticks_per_second()
    }

    fn time_of_day(self, ticks: i128) -> String {
        let (seconds, fraction) = (
            ticks / self.ticks_per_second(),
            ticks % self.ticks_per_second(),
        );
        let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
        let digits = self.fraction_digits as usize;
        let zone = if self.is_utc { "Z" } else { "" };
        format!("{hour:02}:{minute:02}:{second:02}.{fraction:0digits$}{zone}")
    }
}

/// Formats a number of days since 1970.
fn date(days: i128) -> anyhow::Result<String> {
    let since = i64::try_from(days).ok().and_then(TimeDelta::try_days);
    let date =
        since.and_then(|since| NaiveDate::from_ymd_opt(1970, 1, 1)?.checked_add_signed(since));
    let date = date.context("the date is infinite or out of range: cast the column to a string")?;
    Ok(date.to_string())
}

/// Inserts a decimal point before the last `scale` digits of an integer.
fn decimal(unscaled: &str, scale: usize) -> String {
    if scale == 0 {
        return unscaled.to_owned();
    }
    let (sign, digits) = unscaled.split_at(usize::from(unscaled.starts_with('-')));
    let padded = "0".repeat((scale + 1).saturating_sub(digits.len())) + digits;
    let (whole, fraction) = padded.split_at(padded.len() - scale);
    format!("{sign}{whole}.{fraction}")
}
