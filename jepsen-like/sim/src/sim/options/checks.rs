//! Checks that each reply respects the options of its request, whichever client has sent it.
//!
//! - O1: a read with a staleness bound reports a staleness within that bound.
//! - O2: an eventual, session or regional write reports that it is durable in more than `ack_regions` regions.
//! - O3: if an error has a session token, that token covers the request's token. An SDK replaces its token with it.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::request::Level;
use hansa_consistency::session::Context;
use hansa_consistency::topology::Topology;
use hansa_consistency::unstable::{Refusal, Reply, Request};

use super::Coverage;

/// The number of violations that a run reports.
const VIOLATIONS_MAX: usize = 3;

/// The parts of a request that constrain its reply.
#[derive(Debug)]
struct Expectation {
    command: &'static str,
    level: Level,
    max_staleness: Option<Duration>,
    ack_regions: u8,
    context: Context,
}

impl Expectation {
    /// The rule that a result violates, if any.
    fn violated_by(&self, result: &Result<Reply, Refusal>) -> Option<&'static str> {
        match result {
            Ok(reply) => {
                let (receipt, regions) = (&reply.receipt, usize::from(self.ack_regions));
                let exceeds = |bound: Duration| receipt.staleness.is_none_or(|it| it > bound);
                if self.max_staleness.is_some_and(exceeds) {
                    return Some("O1");
                }
                (regions > 0 && receipt.durable_regions.len() <= regions).then_some("O2")
            }
            Err(Refusal { context, .. }) => {
                let mut seen = self.context.iter();
                let is_behind = seen.any(|(region, hlc)| context.get(region) < hlc);
                (is_behind && !context.is_empty()).then_some("O3")
            }
        }
    }
}

/// The observer of all requests and replies.
#[derive(Debug, Default)]
pub(in crate::sim) struct OptionChecks {
    pub(in crate::sim) coverage: Coverage,
    pub(in crate::sim) violations: Vec<String>,
    /// The requests without a reply, by operation number.
    open: BTreeMap<u64, Expectation>,
}

impl OptionChecks {
    /// Notes a request that reaches a running node. `now` is the monotonic clock of that node.
    pub(in crate::sim) fn note_request(
        &mut self,
        topology: &Topology,
        now: Duration,
        number: u64,
        request: &Request,
    ) {
        self.coverage.add(request, now);
        let command = &request.command;
        // A strong write is stored in a majority of regions, and waits for no others.
        let waits = !command.is_read()
            && (request.level != Level::Strong || topology.is_regional(command.shard().keyspace));
        let expectation = Expectation {
            command: command.name(),
            level: request.level,
            max_staleness: request.max_staleness,
            ack_regions: if waits { request.ack_regions } else { 0 },
            context: request.context.clone(),
        };
        self.open.insert(number, expectation);
    }

    /// Checks a reply that leaves its node.
    pub(in crate::sim) fn check_reply(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        if let Some(it) = self.open.remove(&number)
            && let Some(rule) = it.violated_by(result)
            && self.violations.len() < VIOLATIONS_MAX
        {
            self.violations.push(format!(
                "{rule}: request {number}, {} at level {}, got {result:?}\n{it:?}",
                it.command,
                it.level.name()
            ));
        }
    }
}
