//! Parses the consistency that a client requests: one level, a staleness bound, or ranked preferences (*wishes*).

use std::time::Duration;

use hansa_consistency::request::Level;
use hansa_proto::v1;

use super::level_from_wire;
use crate::failure::Failure;
use crate::limits::{STALENESS_MAX_MS, WISHES_MAX};

/// One ranked consistency preference.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Wish {
    pub(crate) level: Level,
    /// The staleness bound. `Level` has no variant for level bounded, which is represented as level eventual with a bound.
    pub(crate) max_staleness: Option<Duration>,
    /// How long to wait for this preference. `None` means until the request's deadline.
    pub(crate) within: Option<Duration>,
}

impl Wish {
    /// Whether the read for this preference starts immediately, concurrently with the reads for higher-ranked preferences. An eventual or
    /// bounded read starts only after all higher-ranked preferences have failed.
    pub(crate) fn races(&self) -> bool {
        self.level != Level::Eventual
    }
}

/// The consistency that a request selects. `Options` documents the fields.
pub(super) struct RequestedConsistency {
    pub(super) level: Level,
    pub(super) max_staleness: Option<Duration>,
    pub(super) wishes: Vec<Wish>,
}

/// Parses the level, the staleness bound and the preferences in a request's options.
pub(super) fn wanted(
    options: &v1::RequestOptions,
    default_level: Level,
) -> Result<RequestedConsistency, Failure> {
    let field = "options.wishes";
    let sla = options.level == i32::from(v1::Level::Sla);
    if !sla && !options.wishes.is_empty() {
        return Err(Failure::invalid(
            field,
            "ranked consistency preferences require level sla; set the level to sla or omit \
             `wishes`",
        ));
    }
    if !sla {
        let (level, staleness) = (options.level, options.max_staleness_ms);
        let (level, max_staleness) = one(
            "options.level",
            "options.max_staleness_ms",
            level,
            staleness,
        )?;
        return Ok(RequestedConsistency {
            level: level.unwrap_or(default_level),
            max_staleness,
            wishes: Vec::new(),
        });
    }
    let count = options.wishes.len();
    if !(1..=WISHES_MAX).contains(&count) {
        let message = format!(
            "the request has {count} preferences, but level sla requires 1 to {WISHES_MAX}"
        );
        return Err(Failure::invalid(field, message));
    }
    if options.max_staleness_ms != 0 {
        let message = "at level sla, the staleness bound belongs in a preference; move it to an \
                       entry of `wishes` that has level bounded";
        return Err(Failure::invalid("options.max_staleness_ms", message));
    }
    let wishes = options.wishes.iter().map(wish);
    let wishes: Vec<Wish> = wishes.collect::<Result<_, _>>()?;
    let always = |wish: &Wish| wish.level == Level::Eventual && wish.max_staleness.is_none();
    if wishes[..count - 1].iter().any(always) {
        let message = "a preference for level eventual always succeeds, so it must be the last \
                       one in the list";
        return Err(Failure::invalid(field, message));
    }
    Ok(RequestedConsistency {
        // The metrics use this level until one of the preferences is met.
        level: Level::Eventual,
        max_staleness: None,
        wishes,
    })
}

fn wish(wish: &v1::Wish) -> Result<Wish, Failure> {
    let (level_field, field) = ("options.wishes.level", "options.wishes.max_staleness_ms");
    let (level, max_staleness) = one(level_field, field, wish.level, wish.max_staleness_ms)?;
    let level =
        level.ok_or_else(|| Failure::invalid(level_field, "each preference requires a level"))?;
    let within = (wish.within_ms > 0).then(|| Duration::from_millis(wish.within_ms.into()));
    Ok(Wish {
        level,
        max_staleness,
        within,
    })
}

/// Parses a level and its staleness bound, which only level bounded has. The level is `None` if it is
/// unspecified.
fn one(
    level_field: &'static str,
    field: &'static str,
    level: i32,
    staleness_ms: u32,
) -> Result<(Option<Level>, Option<Duration>), Failure> {
    let bounded = level == i32::from(v1::Level::Bounded);
    match (bounded, staleness_ms) {
        (false, 0) => Ok((level_from_wire(level, level_field)?, None)),
        (false, _) => Err(Failure::invalid(
            field,
            "a staleness bound requires level bounded; set the level to bounded or omit the bound",
        )),
        (true, 1..=STALENESS_MAX_MS) => {
            let bound = Duration::from_millis(staleness_ms.into());
            Ok((Some(Level::Eventual), Some(bound)))
        }
        (true, ms) => {
            let message = format!(
                "the staleness bound is {ms} ms, but must be between 1 and {STALENESS_MAX_MS} ms"
            );
            Err(Failure::invalid(field, message))
        }
    }
}
