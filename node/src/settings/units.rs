//! Sizes and durations, written as a number with a unit.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A size in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Size(pub(super) u64);

/// A duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span(pub Duration);

/// The units of a duration, in milliseconds.
const TIMES: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses a number followed by one of these units, and returns the value in the smallest unit.
fn parse(text: &str, units: &[(&str, u64)]) -> Result<u64, String> {
    let digits = text.trim_end_matches(|letter: char| !letter.is_ascii_digit());
    let (number, unit) = text.split_at(digits.len());
    let names = || {
        units
            .iter()
            .map(|(name, _)| *name)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let known = units.iter().find(|(name, _)| *name == unit.trim());
    let (_, factor) = known.ok_or_else(|| format!("the unit must be one of {}", names()))?;
    let number: u64 = number
        .parse()
        .map_err(|_| "the amount is not a whole number".to_owned())?;
    number
        .checked_mul(*factor)
        .ok_or_else(|| "the value is too large".to_owned())
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let units = [
            ("KiB", 1 << 10),
            ("MiB", 1 << 20),
            ("GiB", 1 << 30),
            ("TiB", 1 << 40),
        ];
        parse(text, &units).map(Size)
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Span, String> {
        parse(text, &TIMES).map(|ms| Span(Duration::from_millis(ms)))
    }
}

/// Prints the duration in the largest unit that gives a whole number.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0.as_millis() as u64;
        let whole = TIMES
            .into_iter()
            .rfind(|(_, unit)| ms.is_multiple_of(*unit));
        let (name, unit) = whole.unwrap_or(TIMES[0]);
        write!(f, "{}{name}", ms / unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_require_a_unit() {
        assert_eq!("64MiB".parse(), Ok(Size(64 << 20)));
        assert_eq!("2 GiB".parse(), Ok(Size(2 << 30)));
        assert_eq!("72h".parse(), Ok(Span(Duration::from_secs(259_200))));
        for wrong in ["", "64", "MiB", "1.5GiB", "-1GiB", "1gib", "99999999999TiB"] {
            assert!(wrong.parse::<Size>().is_err(), "{wrong}");
        }
        assert!(
            "3 weeks"
                .parse::<Span>()
                .unwrap_err()
                .contains("s, m, h, d"),
        );
    }
}
