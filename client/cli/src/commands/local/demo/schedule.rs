//! Scheduled network partitions: `--cut REGION@20s..40s`.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use super::shape::CutTarget;

/// One `--cut` option: a period in which a region or an edge site is disconnected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ScheduledCut {
    /// The region or the site.
    pub(crate) target: CutTarget,
    /// The start of the cut, measured from the time when the demo became ready.
    pub(crate) from: Duration,
    /// The end of the cut, which is later than `from`.
    pub(crate) until: Duration,
}

impl FromStr for ScheduledCut {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<ScheduledCut> {
        let form = "expected REGION@FROM..UNTIL, for example ap-northeast@20s..40s";
        let (target, times) = text.split_once('@').context(form)?;
        let target: CutTarget = target.parse()?;
        let (from, until) = times.split_once("..").context(form)?;
        let (from, until) = (time(from)?, time(until)?);
        if from >= until {
            bail!("the cut must end after it begins; {form}");
        }
        Ok(ScheduledCut {
            target,
            from,
            until,
        })
    }
}

/// Parses an integer with the unit `ms`, `s` or `m`.
fn time(text: &str) -> Result<Duration> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        _ => bail!(
            "`{text}` is not a valid duration: expected a whole number followed by ms, s or m, \
             for example 20s"
        ),
    };
    let number: u32 = digits.parse().ok().with_context(|| {
        format!(
            "`{text}` is not a valid duration: expected a whole number followed by ms, s or m, \
             for example 20s"
        )
    })?;
    Ok(Duration::from_millis(u64::from(number) * unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_cuts_are_parsed() {
        let cut: ScheduledCut = "ap-northeast@1500ms..1m".parse().unwrap();
        assert_eq!(cut.target, CutTarget::Region(2));
        assert_eq!(cut.from, Duration::from_millis(1500));
        assert_eq!(cut.until, Duration::from_secs(60));
    }

    #[test]
    fn invalid_cuts_get_specific_errors() {
        for (text, part) in [
            ("us-east", "REGION@FROM..UNTIL"),
            ("us-east@20s", "REGION@FROM..UNTIL"),
            ("mars@1s..2s", "no region `mars`"),
            ("us-east@40s..20s", "must end after it begins"),
            ("us-east@20s..20s", "must end after it begins"),
            ("us-east@20..40", "not a valid duration"),
            ("us-east@s..40s", "not a valid duration"),
            ("us-east@1s..99999999999s", "not a valid duration"),
        ] {
            let error = text.parse::<ScheduledCut>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
