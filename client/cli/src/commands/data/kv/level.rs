//! Parses `--level`: one consistency level, or, for a read, a list of levels in order of preference. Each entry of the
//! list (a `Wish`) may have a latency limit.

use std::time::Duration;

use hansa_client::{Call, Consistency, Wish};

use crate::terminal::parse::duration;

/// The consistency that a command requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestedLevel {
    One(Consistency),
    /// Ranked preferences. The read uses the first preference that can be met.
    Best(Vec<Wish>),
}

impl RequestedLevel {
    pub(crate) fn may_be_regional(&self) -> bool {
        match self {
            RequestedLevel::One(level) => *level == Consistency::REGIONAL,
            RequestedLevel::Best(wishes) => {
                wishes.iter().any(|it| it.level == Consistency::REGIONAL)
            }
        }
    }

    /// Applies the level to a call.
    pub(crate) fn put_into<R>(&self, call: Call<R>) -> Call<R> {
        match self {
            RequestedLevel::One(level) => call.level(*level),
            RequestedLevel::Best(wishes) => call.wishes(wishes.iter().copied()),
        }
    }
}

const ADVICE: &str = "expected eventual, session, regional, strong, or a staleness bound such as bounded=2s; a read also \
     accepts a list in order of preference, with optional latency limits, such as \
     strong@80ms,session,bounded=2s";

/// Parses the value of `--level`.
pub(crate) fn wanted(text: &str) -> Result<RequestedLevel, String> {
    let wishes: Vec<Wish> = text
        .split(',')
        .map(str::trim)
        .map(wish)
        .collect::<Result<_, _>>()?;
    Ok(match wishes[..] {
        [
            Wish {
                level,
                within: None,
            },
        ] => RequestedLevel::One(level),
        _ => RequestedLevel::Best(wishes),
    })
}

fn wish(text: &str) -> Result<Wish, String> {
    let (level, within) = match text.split_once('@') {
        Some((level, time)) => (level, Some(duration(time)?)),
        None => (text, None),
    };
    let level = match level.split_once('=') {
        Some(("bounded", bound)) => Consistency::Bounded(staleness(bound)?),
        Some(_) => return Err(ADVICE.to_owned()),
        None => match level.parse() {
            Ok(Consistency::KeyspaceDefault) | Err(_) => return Err(ADVICE.to_owned()),
            Ok(level) => level,
        },
    };
    Ok(Wish { level, within })
}

/// Parses a staleness bound, which is a number with the unit `ms`, `s`, `m`, `h` or `d`.
fn staleness(text: &str) -> Result<Duration, String> {
    let longer = || hansa_node::settings::ttl_from(text);
    let bounds = Duration::from_millis(1)..=Duration::from_secs(24 * 60 * 60);
    let time = duration(text).ok().or_else(longer);
    let time = time.filter(|time| bounds.contains(time));
    time.ok_or_else(|| {
        "the staleness bound must be from 1ms to 1d, such as 500ms, 2s or 1h".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parser_distinguishes_single_levels_from_ranked_preferences() {
        let ms = Duration::from_millis;
        assert_eq!(
            wanted("strong"),
            Ok(RequestedLevel::One(Consistency::Strong))
        );
        let bounded = |time| Ok(RequestedLevel::One(Consistency::Bounded(time)));
        assert_eq!(wanted("bounded=300ms"), bounded(ms(300)));
        assert_eq!(wanted("bounded=2h"), bounded(ms(7_200_000)));
        let wishes = vec![
            Wish::new(Consistency::Strong).within(ms(80)),
            Wish::new(Consistency::Bounded(ms(2000))).within(ms(9)),
            Wish::new(Consistency::Eventual),
        ];
        let several = wanted("strong@80ms,bounded=2s@9ms,eventual");
        assert_eq!(several, Ok(RequestedLevel::Best(wishes)));
        let one = vec![Wish::new(Consistency::Strong).within(ms(1))];
        assert_eq!(wanted("strong@1ms"), Ok(RequestedLevel::Best(one)));
        for wrong in [
            "",
            "default",
            "bounded",
            "bounded=",
            "strong=2s",
            "session,",
            "strong@",
            "bounded=x",
            "bounded=25h",
            "bounded=0.4ms",
        ] {
            assert!(wanted(wrong).is_err(), "{wrong}");
        }
    }
}
