//! Draws the options of client requests.
//!
//! A workload chooses a command, a level and a session. `decorate` then adds options that the core accepts for them. It names every field
//! of a request, and `Form::of` names every command, so a new option or command does not compile until this file handles it.
//!
//! `options/coverage.rs` counts the combinations of command, level and option that reach the nodes. `replies.rs` checks that each reply
//! respects the options of its request.

mod coverage;

use std::time::Duration;

use clap::ValueEnum;
use hansa_consistency::request::{Command, Level, Request};
use hansa_jepsen_check::random::Random;

pub use self::coverage::Coverage;
use super::sdk::Sdk;

/// The range of staleness bounds, in milliseconds.
const STALENESS_MS: (u64, u64) = (200, 1_500);
/// A short deadline is 2 to the power of a number in this range, in milliseconds. This covers everything from one sync to several round
/// trips between regions.
const DEADLINE_BITS: (u64, u64) = (0, 9);
/// The range of `ack_regions`. A cluster with fewer than three regions rejects some of these requests.
const ACK_REGIONS: (u64, u64) = (1, 2);
/// A time to live that outlasts every run and every wrong clock, in milliseconds.
pub(super) const LASTING_MS: u64 = 5 * 365 * 86_400_000;

/// The probability of each option in the requests that accept it, in permille.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chances {
    pub(super) request_id: u64,
    pub(super) ack_regions: u64,
    /// Must be 0 unless the request's values go to registers.
    pub(super) ttl: u64,
    /// The range of the time to live, in milliseconds.
    pub(super) ttl_ms: (u64, u64),
    /// Must be 0 unless the request's values go to registers, and the client's checker accepts a kept expiry.
    pub(super) keeps_ttl: u64,
    pub(super) staleness: u64,
    /// Must be 0 unless the request's deadline is relative, as `World::ask` expects.
    pub(super) deadline: u64,
}

impl Chances {
    /// No options. Its time to live suits checkers that do not know expiry.
    pub(super) const NONE: Chances = Chances {
        request_id: 0,
        ack_regions: 0,
        ttl: 0,
        ttl_ms: (LASTING_MS, LASTING_MS),
        keeps_ttl: 0,
        staleness: 0,
        deadline: 0,
    };
}

/// A kind of command that a client can send.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
enum Form {
    Get,
    Put,
    Delete,
    Touch,
    Replace,
    CompareAndSet,
    CompareAndDelete,
    Alter,
    Increment,
    AddElement,
    RemoveElement,
    AddItem,
    Atomic,
    Scan,
    QueryIndex,
}

/// An optional part of a request or of its command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
enum RequestOption {
    Session,
    RequestId,
    Retry,
    AckRegions,
    Ttl,
    KeepsTtl,
    Staleness,
    ShortDeadline,
    IfAbsent,
    IfValue,
    IfVersion,
    Descending,
}

impl Form {
    /// Returns `None` for the commands that only nodes send: for transactions, restores and edge sites.
    fn of(command: &Command) -> Option<Form> {
        Some(match command {
            Command::Get(_) => Form::Get,
            Command::Put(..) => Form::Put,
            Command::Delete(_) => Form::Delete,
            Command::Touch(_) => Form::Touch,
            Command::Replace(..) => Form::Replace,
            Command::CompareAndSet(_, _, Some(_)) => Form::CompareAndSet,
            Command::CompareAndSet(_, _, None) => Form::CompareAndDelete,
            Command::Alter(..) => Form::Alter,
            Command::Increment(..) => Form::Increment,
            Command::AddElement(_) => Form::AddElement,
            Command::RemoveElement(_) => Form::RemoveElement,
            Command::AddItem(..) => Form::AddItem,
            Command::Atomic(..) => Form::Atomic,
            Command::Scan(_) => Form::Scan,
            Command::QueryIndex(_) => Form::QueryIndex,
            Command::Intent(..) | Command::Merge(..) | Command::GetState(_) | Command::Copy(..) => {
                return None;
            }
        })
    }

    /// Whether the core accepts this command with a level and an option. Reads ignore the options of writes, which do not count here.
    fn accepts(self, level: Level, option: RequestOption) -> bool {
        let is_listing = matches!(self, Form::Scan | Form::QueryIndex);
        let is_read = is_listing || self == Form::Get;
        let has_condition = matches!(
            self,
            Form::CompareAndSet | Form::CompareAndDelete | Form::Alter
        );
        let has_level = match level {
            Level::Eventual | Level::Session => !has_condition,
            Level::Strong => self != Form::Atomic,
        };
        let has_option = match option {
            RequestOption::Session | RequestOption::ShortDeadline => true,
            RequestOption::RequestId | RequestOption::Retry | RequestOption::AckRegions => !is_read,
            RequestOption::Ttl => matches!(
                self,
                Form::Put | Form::CompareAndSet | Form::Atomic | Form::Touch
            ),
            RequestOption::KeepsTtl => matches!(self, Form::Put | Form::CompareAndSet),
            RequestOption::Staleness => is_read && level == Level::Eventual,
            RequestOption::IfAbsent | RequestOption::IfValue | RequestOption::IfVersion => {
                has_condition
            }
            RequestOption::Descending => is_listing,
        };
        has_level && has_option
    }
}

/// Adds random options to a request, and keeps its other fields.
///
/// The choices depend only on the client and on `at_us`, so they take no numbers from the run's other generators.
pub(super) fn decorate(request: Request, chances: Chances, sdk: &mut Sdk, at_us: u64) -> Request {
    // A session and a retry depend on the client's earlier requests, so the client sets `context` and `retry_of`.
    let Request {
        command,
        level,
        context,
        request_id,
        item_sessions,
        retry_of,
        ack_regions,
        ttl,
        keeps_ttl,
        max_staleness,
        catalog,
        deadline,
    } = request;
    let form = Form::of(&command);
    let mut random = Random::new(at_us ^ sdk.number.rotate_left(40));
    let mut draw = |option: RequestOption, permille: u64, (low, high): (u64, u64)| {
        let is_accepted = form.is_some_and(|it| it.accepts(level, option));
        (is_accepted && random.chance(permille)).then(|| random.between(low, high))
    };
    let is_identified = draw(RequestOption::RequestId, chances.request_id, (0, 0)).is_some();
    let regions = draw(RequestOption::AckRegions, chances.ack_regions, ACK_REGIONS);
    // An atomic write accepts a time to live only if it includes a put.
    let takes_ttl = |it: &Command| {
        matches!(
            it,
            Command::Put(..) | Command::CompareAndSet(..) | Command::Touch(_)
        )
    };
    let ttl_ms = draw(RequestOption::Ttl, chances.ttl, chances.ttl_ms)
        .filter(|_| command.parts().iter().any(takes_ttl));
    let staleness_ms = draw(RequestOption::Staleness, chances.staleness, STALENESS_MS);
    let deadline_bits = draw(
        RequestOption::ShortDeadline,
        chances.deadline,
        DEADLINE_BITS,
    );
    let keeps_ttl = keeps_ttl || draw(RequestOption::KeepsTtl, chances.keeps_ttl, (0, 0)).is_some();
    Request {
        command,
        level,
        context,
        request_id: is_identified.then(|| sdk.request_id()).or(request_id),
        item_sessions,
        retry_of,
        ack_regions: regions.map_or(ack_regions, |it| it as u8),
        ttl: ttl_ms.map(Duration::from_millis).or(ttl),
        keeps_ttl,
        max_staleness: staleness_ms.map(Duration::from_millis).or(max_staleness),
        catalog,
        deadline: deadline_bits.map_or(deadline, |it| Duration::from_millis(1 << it)),
    }
}
