//! Parsers for option values that several commands accept.

use std::time::Duration;

pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let advice = "expected a whole number followed by s, m, h or d, from 1s to 3650d, such as 30s";
    hansa_node::settings::ttl_from(text).ok_or_else(|| advice.to_owned())
}

/// Parses a name. Trims it, because environment variables that were filled from files often have surrounding whitespace.
pub(crate) fn word(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim().to_owned())
}

/// Parses a key, prefix, lower bound or name that limits a command to some rows. An empty value usually comes from an unset shell
/// variable, and must not count as an omitted argument, which covers everything.
pub(crate) fn non_empty(text: &str) -> Result<String, String> {
    match text {
        "" => Err(
            "the value is empty: pass a value, or omit the argument if it is optional".to_owned(),
        ),
        _ => Ok(text.to_owned()),
    }
}

/// Like [`word`], but rejects an empty name.
pub(crate) fn non_empty_word(text: &str) -> Result<String, String> {
    non_empty(text.trim())
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let at = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(at);
    let seconds = match unit {
        "ms" => 0.001,
        "s" | "" => 1.0,
        "m" => 60.0,
        _ => return Err("expected a number followed by ms, s or m, such as 500ms".to_owned()),
    };
    let number: f64 = number
        .parse()
        .map_err(|_| "expected a duration such as 500ms or 5s".to_owned())?;
    let time = Duration::try_from_secs_f64(number * seconds).map_err(|error| error.to_string())?;
    if time.is_zero() || time > hansa_client::DEADLINE_MAX {
        return Err("the duration must be greater than 0 and at most 60s".to_owned());
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units_and_bounds() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("1m"), Ok(Duration::from_secs(60)));
        for wrong in ["", "0", "5h", "61s", "-1s", "1e400", "."] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
        assert_eq!(ttl("12h"), Ok(Duration::from_secs(12 * 60 * 60)));
        for wrong in [
            "",
            "30",
            "999ms",
            "1.5s",
            "3651d",
            "s",
            "99999999999999999999d",
        ] {
            assert!(ttl(wrong).is_err(), "{wrong}");
        }
    }
}
