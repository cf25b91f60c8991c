//! Whether a request is one that its keyspace takes, at its level and within its bounds. Every level begins with this.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::key::Row;
use crate::limits::{
    ATOMIC_CHANGES_MAX, BUNDLE_BYTES_MAX, ELEMENT_BYTES_MAX, SCAN_ROWS_MAX, SIBLINGS_BYTES_MAX,
    TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX,
};
use crate::register::Alteration;
use crate::request::{Command, Level, Reason, Refusal, Request, usage, usage_of_field};
use crate::topology::{Keyspace, Mixing, Topology, ValueType};

/// Whether the keyspace knows the command at this level, and every field is in its bounds. Of atomic writes `atomic` knows.
pub(crate) fn check(topology: &Topology, request: &Request) -> Result<(), Refusal> {
    let command = &request.command;
    let refuse = |reason, message: &str| Err(Refusal::not_applied(reason, message));
    let Some(keyspace) = topology.keyspace(command.shard().keyspace) else {
        return refuse(
            Reason::UnknownKeyspace,
            "the topology names no such keyspace",
        );
    };
    let holds = command.row().and_then(|row| keyspace.holds(row));
    if request.ttl.is_some() && holds != Some(ValueType::Register) {
        return refuse(
            Reason::WrongType,
            "only registers take a time to live: everything else grows together from writes of all regions, and none of those may end",
        );
    }
    if !command.fits(holds) {
        let field = command.row().and_then(Row::field);
        let field = field.filter(|_| keyspace.value_type == ValueType::Map);
        let usage = field.map_or(usage(keyspace.value_type), |it| {
            usage_of_field(it.field_type)
        });
        return refuse(Reason::WrongType, usage);
    }
    let mut others = topology.voting_regions(command.shard().keyspace).skip(1);
    let is_too_many = (0..request.ack_regions).any(|_| others.next().is_none());
    if !command.is_read() && is_too_many {
        return refuse(
            Reason::Invalid,
            "ack_regions asks for more further regions than hold the keyspace, read-only ones not counted",
        );
    }
    if request.max_staleness.is_some() && (!command.is_read() || request.level != Level::Eventual) {
        return refuse(
            Reason::LevelNotSupported,
            "only reads at level eventual take a bound of staleness",
        );
    }
    check_level(keyspace, command, request.level)?;
    match command {
        Command::Alter(_, alteration) => check_alteration(alteration)?,
        _ if keyspace.value_type == ValueType::Multi => check_sibling(command)?,
        _ => {}
    }
    check_bounds(request)
}

fn check_level(keyspace: &Keyspace, command: &Command, level: Level) -> Result<(), Refusal> {
    let refuse = |reason, message: &str| Err(Refusal::not_applied(reason, message));
    match (command, level) {
        // Also where only strong writes are taken: whoever restores has them absorbed.
        (Command::Merge(..), Level::Eventual) => Ok(()),
        (Command::Merge(..), Level::Session | Level::Strong) => refuse(
            Reason::LevelNotSupported,
            "rows of a backup are merged at level eventual",
        ),
        (Command::CompareAndSet(..), Level::Eventual | Level::Session) => refuse(
            Reason::LevelNotSupported,
            "compare-and-set is offered at level strong only",
        ),
        (Command::Alter(..), Level::Eventual | Level::Session) => refuse(
            Reason::LevelNotSupported,
            "the registers of a bundle are one strong object: write them at level strong",
        ),
        (Command::Increment(..), Level::Strong) if keyspace.value_type == ValueType::Quota => {
            refuse(
                Reason::LevelNotSupported,
                "no more is taken from a quota than there is, at whatever level: write at level eventual or session",
            )
        }
        (Command::Scan(_), Level::Strong) => refuse(
            Reason::LevelNotSupported,
            "scans and whole sets are read at level eventual or session: each key is its own strong object",
        ),
        (_, Level::Eventual | Level::Session)
            if keyspace.mixing == Mixing::StrongOnly && !command.is_read() =>
        {
            refuse(
                Reason::StrongOnly,
                "the keyspace takes writes at level strong only",
            )
        }
        _ => Ok(()),
    }
}

fn check_bounds(request: &Request) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::not_applied(Reason::Invalid, message));
    let command = &request.command;
    let writes = matches!(
        command,
        Command::Put(..) | Command::CompareAndSet(_, _, Some(_))
    );
    let lives = request.ttl.map(|ttl| ttl.as_millis());
    let bounds = u128::from(TTL_MS_MIN)..=u128::from(TTL_MS_MAX);
    match command {
        _ if lives.is_some() && !writes => {
            invalid("only a value that is written has a time to live".into())
        }
        _ if lives.is_some_and(|ms| !bounds.contains(&ms)) => invalid(format!(
            "a value lives for {TTL_MS_MIN} to {TTL_MS_MAX} ms, {} ms were asked for; leave the time out for the keyspace's default",
            lives.unwrap_or_default()
        )),
        Command::Put(_, value) | Command::CompareAndSet(_, _, Some(value))
            if value.len() > VALUE_BYTES_MAX =>
        {
            let bytes = value.len();
            invalid(format!(
                "the value is {bytes} bytes long, at most {VALUE_BYTES_MAX} are allowed"
            ))
        }
        Command::AddItem(_, item) if item.len() > ELEMENT_BYTES_MAX => {
            let bytes = item.len();
            invalid(format!(
                "the item is {bytes} bytes long, at most {ELEMENT_BYTES_MAX} are allowed"
            ))
        }
        Command::Scan(scan) if scan.limit == 0 || scan.limit > SCAN_ROWS_MAX => invalid(format!(
            "a page holds 1 to {SCAN_ROWS_MAX} rows, {} were asked for",
            scan.limit
        )),
        Command::Scan(scan) if scan.from.get(..4) != Some(&command.shard().prefix()) => {
            invalid("the scan's range names no shard of its keyspace".into())
        }
        _ => Ok(()),
    }
}

/// Whether a write of a bundle is within its bounds.
fn check_alteration(alteration: &Alteration) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::not_applied(Reason::Invalid, message));
    let (writes, conditions) = (&alteration.writes, &alteration.conditions);
    if !(1..=ATOMIC_CHANGES_MAX).contains(&writes.len()) {
        let count = writes.len();
        return invalid(format!(
            "there are {count} changes, 1 to {ATOMIC_CHANGES_MAX} are allowed"
        ));
    }
    if conditions.len() > ATOMIC_CHANGES_MAX {
        let count = conditions.len();
        return invalid(format!(
            "there are {count} conditions, at most {ATOMIC_CHANGES_MAX} are allowed"
        ));
    }
    if twice(writes) || twice(conditions) {
        return invalid("a register is named twice".into());
    }
    match alteration.size() {
        0..=BUNDLE_BYTES_MAX => Ok(()),
        bytes => invalid(format!(
            "the write has {bytes} bytes, names and values, {BUNDLE_BYTES_MAX} are allowed"
        )),
    }
}

fn twice(registers: &[(Bytes, Option<Bytes>)]) -> bool {
    let mut named = BTreeSet::new();
    !registers.iter().all(|(sort, _)| named.insert(sort))
}

/// Whether a value is short enough to have siblings.
fn check_sibling(command: &Command) -> Result<(), Refusal> {
    let value = match command {
        Command::Put(_, value)
        | Command::CompareAndSet(_, _, Some(value))
        | Command::Replace(_, _, Some(value)) => value,
        _ => return Ok(()),
    };
    match value.len() {
        0..=SIBLINGS_BYTES_MAX => Ok(()),
        bytes => Err(Refusal::not_applied(
            Reason::Invalid,
            format!(
                "the value is {bytes} bytes long, at most {SIBLINGS_BYTES_MAX} are allowed where concurrent values are kept"
            ),
        )),
    }
}

/// How long the value that a request writes to a register lives; `None` for ever.
pub(crate) fn ttl_of(topology: &Topology, request: &Request) -> Option<Duration> {
    let keyspace = topology.keyspace(request.command.shard().keyspace);
    request.ttl.or(keyspace.and_then(|keyspace| keyspace.ttl))
}
