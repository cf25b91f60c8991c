//! Counts the combinations of command, level and option that reach the nodes, and how many of them meet another write of their row. Also
//! counts the pairs of options in one request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::register::{Alteration, Expect};
use hansa_consistency::request::{Command, Level, Request};

use super::{DEADLINE_BITS, Form, RequestOption};
use crate::sim::node::Node;

type Combination = (Form, Level, RequestOption);

/// Two options of one request. Each command counts separately at `strong`, and all count together, as `None`, at the other levels.
type Pair = (Option<Form>, RequestOption, RequestOption);

/// The commands of a register that is not under an index.
const REGISTER_FORMS: [Form; 8] = [
    Form::Get,
    Form::Put,
    Form::Delete,
    Form::Touch,
    Form::CompareAndSet,
    Form::CompareAndDelete,
    Form::Atomic,
    Form::Scan,
];

/// A row is *contended* for this long after a write of it has reached another node, in microseconds.
const CONTENDED_US: u64 = 200_000;

/// The number of requests with each combination.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    counts: BTreeMap<Combination, u64>,
    pairs: BTreeMap<Pair, u64>,
    /// The combinations that were sent for a contended row.
    contended: BTreeSet<Combination>,
    /// The node and the time of the latest write of each row.
    written: BTreeMap<Row, (NodeId, u64)>,
}

impl Coverage {
    /// Counts a request that reaches a node.
    pub(in crate::sim) fn add(&mut self, request: &Request, node: &Node, now_us: u64) {
        let Request {
            command,
            level,
            context,
            request_id,
            item_sessions: _,
            retry_of,
            ack_regions,
            ttl,
            keeps_ttl,
            max_staleness,
            catalog: _,
            deadline,
        } = request;
        let Some(form) = Form::of(command) else {
            return;
        };
        let mut is_contended = false;
        for row in command.parts().iter().filter_map(Command::row) {
            let latest = match command.is_read() {
                true => self.written.get(row).copied(),
                false => self.written.insert(row.clone(), (node.id, now_us)),
            };
            is_contended |=
                latest.is_some_and(|it| it.0 != node.id && now_us < it.1 + CONTENDED_US);
        }
        let now = node.now(now_us).monotonic;
        let is_short = *deadline <= now + Duration::from_millis(1 << DEADLINE_BITS.1);
        let fields = [
            (RequestOption::Session, !context.is_empty()),
            (RequestOption::RequestId, request_id.is_some()),
            (RequestOption::Retry, retry_of.is_some()),
            (RequestOption::AckRegions, *ack_regions > 0),
            (RequestOption::Ttl, ttl.is_some()),
            (RequestOption::KeepsTtl, *keeps_ttl),
            (RequestOption::Staleness, max_staleness.is_some()),
            (RequestOption::ShortDeadline, is_short),
        ];
        let fields = fields.into_iter().filter(|it| it.1).map(|it| it.0);
        let options: BTreeSet<RequestOption> = fields.chain(options_of(command)).collect();
        for pair in pairs_of(form, *level, &options) {
            *self.pairs.entry(pair).or_default() += 1;
        }
        for option in options {
            let combination = (form, *level, option);
            *self.counts.entry(combination).or_default() += 1;
            self.contended.extend(is_contended.then_some(combination));
        }
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (combination, count) in &other.counts {
            *self.counts.entry(*combination).or_default() += count;
        }
        for (pair, count) in &other.pairs {
            *self.pairs.entry(*pair).or_default() += count;
        }
        self.contended.extend(&other.contended);
    }

    /// Describes the rarest pair of options that a command on a register accepts, and returns its count.
    pub(in crate::sim) fn rarest_pair(&self) -> Option<(String, u64)> {
        let mut pairs = Vec::new();
        for form in REGISTER_FORMS {
            for level in [Level::Eventual, Level::Strong] {
                let options = RequestOption::value_variants().iter().copied();
                let accepted: BTreeSet<_> = options.filter(|it| form.accepts(level, *it)).collect();
                pairs.extend(pairs_of(form, level, &accepted));
            }
        }
        let conditions = [
            RequestOption::IfAbsent,
            RequestOption::IfValue,
            RequestOption::IfVersion,
        ];
        pairs.retain(|(_, first, second)| {
            !(conditions.contains(first) && conditions.contains(second))
        });
        let count = |pair: &Pair| self.pairs.get(pair).copied().unwrap_or(0);
        let pair = pairs.into_iter().min_by_key(count)?;
        let (form, first, second) = pair;
        let kind = form.map_or("below strong".to_owned(), |it| {
            format!("of {it:?} at strong")
        });
        Some((
            format!("requests {kind} with {first:?} and {second:?} (the rarest pair)"),
            count(&pair),
        ))
    }

    /// Describes each accepted combination that was never sent, or never for a contended row. A listing names no row.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let is_sent = |it: &Combination| match it.0 {
            Form::Scan | Form::QueryIndex => self.counts.contains_key(it),
            _ => self.contended.contains(it),
        };
        let missing = accepted().into_iter().filter(|it| !is_sent(it));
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
            .filter_map(|it| self.counts.get(it).copied())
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

fn pairs_of(form: Form, level: Level, options: &BTreeSet<RequestOption>) -> Vec<Pair> {
    let form = (level == Level::Strong).then_some(form);
    let mut pairs = Vec::new();
    for first in options {
        pairs.extend(options.range(first..).skip(1).map(|it| (form, *first, *it)));
    }
    pairs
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
