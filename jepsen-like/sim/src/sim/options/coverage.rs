//! Counts the combinations of command, level and option that reach the nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use hansa_consistency::register::{Alteration, Expect};
use hansa_consistency::request::Level;
use hansa_consistency::unstable::{Command, Request};

use super::{DEADLINE_BITS, Form, RequestOption};

type Combination = (Form, Level, RequestOption);

/// The number of requests with each combination.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Coverage(BTreeMap<Combination, u64>);

impl Coverage {
    /// Counts a request. `now` is the monotonic clock of its node.
    pub(in crate::sim) fn add(&mut self, request: &Request, now: Duration) {
        let Request {
            command,
            level,
            context,
            request_id,
            item_sessions: _,
            retry_of,
            ack_regions,
            ttl,
            keeps_ttl: _,
            max_staleness,
            catalog: _,
            deadline,
        } = request;
        let Some(form) = Form::of(command) else {
            return;
        };
        let is_short = *deadline <= now + Duration::from_millis(1 << DEADLINE_BITS.1);
        let fields = [
            (RequestOption::Session, !context.is_empty()),
            (RequestOption::RequestId, request_id.is_some()),
            (RequestOption::Retry, retry_of.is_some()),
            (RequestOption::AckRegions, *ack_regions > 0),
            (RequestOption::Ttl, ttl.is_some()),
            (RequestOption::Staleness, max_staleness.is_some()),
            (RequestOption::ShortDeadline, is_short),
        ];
        let fields = fields.into_iter().filter(|it| it.1).map(|it| it.0);
        for option in fields.chain(options_of(command)) {
            *self.0.entry((form, *level, option)).or_default() += 1;
        }
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (combination, count) in &other.0 {
            *self.0.entry(*combination).or_default() += count;
        }
    }

    /// Describes each accepted combination that was never sent.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let missing = accepted().into_iter().filter(|it| !self.0.contains_key(it));
        missing
            .map(|(form, level, option)| format!("{form:?} at {level:?} with {option:?}"))
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = accepted();
        let counts: Vec<u64> = all
            .iter()
            .filter_map(|it| self.0.get(it).copied())
            .collect();
        write!(
            f,
            "{} of {} combinations of command, level and option, each at least {} times",
            counts.len(),
            all.len(),
            counts.iter().copied().min().unwrap_or(0)
        )
    }
}

fn accepted() -> Vec<Combination> {
    let mut all = Vec::new();
    for &form in Form::value_variants() {
        for level in [Level::Eventual, Level::Session, Level::Strong] {
            for &option in RequestOption::value_variants() {
                all.extend(form.accepts(level, option).then_some((form, level, option)));
            }
        }
    }
    all
}

/// The options within a command.
fn options_of(command: &Command) -> Vec<RequestOption> {
    match command {
        Command::CompareAndSet(_, expect, _) => vec![match expect {
            Expect::Absent => RequestOption::IfAbsent,
            Expect::Value(_) => RequestOption::IfValue,
            Expect::Etag(_) => RequestOption::IfVersion,
        }],
        Command::Alter(_, alteration) => {
            let Alteration {
                version,
                conditions,
                writes: _,
            } = alteration;
            let conditions = conditions.iter().map(|it| match it.1 {
                Some(_) => RequestOption::IfValue,
                None => RequestOption::IfAbsent,
            });
            let version = version.is_some().then_some(RequestOption::IfVersion);
            conditions.chain(version).collect()
        }
        Command::Scan(scan) if scan.order.is_descending() => vec![RequestOption::Descending],
        Command::QueryIndex(query) if query.order.is_descending() => {
            vec![RequestOption::Descending]
        }
        _ => Vec::new(),
    }
}
