//! Request validation: checks that the keyspace supports the operation at the requested level, and that the request is
//! within the limits. Requests of every level pass this check first.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::key::Row;
use crate::limits::{
    ATOMIC_CHANGES_MAX, BUNDLE_BYTES_MAX, ELEMENT_BYTES_MAX, SCAN_ROWS_MAX, SIBLINGS_BYTES_MAX,
    TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX,
};
use crate::register::Alteration;
use crate::replica::replies::strong_level_name;
use crate::request::{Command, Level, Reason, Refusal, Request, usage, usage_of_field};
use crate::topology::{Keyspace, Mixing, Topology, ValueType};

pub(crate) const KEEPS_TTL_WITHOUT_VALUE: &str =
    "`keep_ttl` applies only to requests that write a value; omit it";

/// Checks that the keyspace supports the command at this level, and that every field is within its limits. `atomic::check`
/// handles atomic writes.
pub(crate) fn check(topology: &Topology, request: &Request) -> Result<(), Refusal> {
    let command = &request.command;
    let refuse = |reason, message: &str| Err(Refusal::not_applied(reason, message));
    let Some(keyspace) = topology.keyspace(command.shard().keyspace) else {
        return refuse(
            Reason::UnknownKeyspace,
            "the keyspace does not exist in the topology",
        );
    };
    let holds = command.row().and_then(|row| keyspace.holds(row));
    let is_touch = matches!(command, Command::Touch(_));
    if is_touch && holds != Some(ValueType::Register) {
        return refuse(
            Reason::WrongType,
            "only registers and register fields of maps support `touch`; renew a counter or an element by writing it again",
        );
    }
    if is_touch && ttl_of(topology, request).is_none() {
        return refuse(
            Reason::Invalid,
            "a touch needs a time to live, because the keyspace has none; set one in the request",
        );
    }
    if request.ttl.is_some() && holds != Some(ValueType::Register) {
        return refuse(
            Reason::WrongType,
            "only registers support a time to live on a write; for counters, sets and maps, set `ttl` on the keyspace",
        );
    }
    if request.keeps_ttl && holds != Some(ValueType::Register) {
        return refuse(
            Reason::WrongType,
            "only registers and register fields of maps support `keep_ttl`; omit it",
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
            "ack_regions exceeds the number of other regions that hold the keyspace, not counting read-only regions; \
             lower ack_regions",
        );
    }
    if request.max_staleness.is_some() && (!command.is_read() || request.level != Level::Eventual) {
        return refuse(
            Reason::LevelNotSupported,
            "a staleness bound applies only to reads at level eventual",
        );
    }
    let strong = strong_level_name(topology, command.shard().keyspace);
    check_level(keyspace, command, request.level, strong)?;
    match command {
        Command::Alter(_, alteration) => check_alteration(alteration)?,
        _ if holds == Some(ValueType::Multi) => check_sibling(command)?,
        _ => {}
    }
    check_bounds(request)
}

/// `strong` is the keyspace's name for `Level::Strong`.
fn check_level(
    keyspace: &Keyspace,
    command: &Command,
    level: Level,
    strong: &str,
) -> Result<(), Refusal> {
    let refuse = |reason, message: &str| Err(Refusal::not_applied(reason, message));
    let bundle_message = || {
        format!(
            "writes to a bundle require level {strong}, because all registers of a bundle are updated together by consensus"
        )
    };
    match (command, level) {
        // A restore is allowed even in a `strong_only` keyspace, which rejects other eventual writes. The client then runs a strong
        // operation on each restored row, which makes the row part of the chosen value.
        (Command::Merge(..) | Command::Copy(..), Level::Eventual) => Ok(()),
        (Command::Copy(..), _) | (Command::GetState(_), Level::Strong) => refuse(
            Reason::LevelNotSupported,
            "the link of an edge site does not use this level",
        ),
        (Command::Merge(..), Level::Session | Level::Strong) => refuse(
            Reason::LevelNotSupported,
            "rows from a backup can be restored only at level eventual",
        ),
        (Command::CompareAndSet(..), Level::Eventual | Level::Session) => refuse(
            Reason::LevelNotSupported,
            &format!("compare-and-set requires level {strong}"),
        ),
        (Command::Intent(..), Level::Eventual | Level::Session) if !command.is_read() => refuse(
            Reason::LevelNotSupported,
            &format!("transactions require level {strong}"),
        ),
        (Command::Alter(..), Level::Eventual | Level::Session) => {
            refuse(Reason::LevelNotSupported, &bundle_message())
        }
        (Command::Delete(row), Level::Eventual | Level::Session)
            if keyspace.holds(row) == Some(ValueType::Bundle) =>
        {
            refuse(Reason::LevelNotSupported, &bundle_message())
        }
        (Command::Increment(..), Level::Strong) if keyspace.value_type == ValueType::Quota => {
            refuse(
                Reason::LevelNotSupported,
                "quotas do not support strong writes; write at level eventual or session, where a quota also never drops \
                 below zero",
            )
        }
        (_, Level::Eventual | Level::Session)
            if keyspace.mixing == Mixing::StrongOnly && !command.is_read() =>
        {
            refuse(
                Reason::StrongOnly,
                &format!("the keyspace is strong_only and accepts writes only at level {strong}"),
            )
        }
        _ => Ok(()),
    }
}

fn check_bounds(request: &Request) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::not_applied(Reason::Invalid, message));
    let command = &request.command;
    let value = match command {
        Command::Put(_, value) | Command::CompareAndSet(_, _, Some(value)) => Some(value),
        Command::Intent(_, step) => step.value(),
        _ => None,
    };
    let bytes = value.map_or(0, Bytes::len);
    let limit = match command {
        Command::Scan(scan) => scan.limit,
        Command::QueryIndex(query) => query.limit,
        _ => 1,
    };
    let is_put = value.is_some() && !matches!(command, Command::Intent(..));
    let lives = request.ttl.map(|ttl| ttl.as_millis());
    let bounds = u128::from(TTL_MS_MIN)..=u128::from(TTL_MS_MAX);
    match command {
        _ if request.keeps_ttl && !is_put => invalid(KEEPS_TTL_WITHOUT_VALUE.into()),
        _ if lives.is_some() && value.is_none() && !matches!(command, Command::Touch(_)) => {
            invalid("a time to live applies only to requests that write a value".into())
        }
        _ if lives.is_some_and(|ms| !bounds.contains(&ms)) => invalid(format!(
            "the time to live must be between {TTL_MS_MIN} and {TTL_MS_MAX} ms, but is {} ms; omit it to use the \
             keyspace's default",
            lives.unwrap_or_default()
        )),
        _ if bytes > VALUE_BYTES_MAX => invalid(format!(
            "the value is {bytes} bytes long, but the limit is {VALUE_BYTES_MAX} bytes"
        )),
        Command::AddItem(_, item) if item.len() > ELEMENT_BYTES_MAX => {
            let bytes = item.len();
            invalid(format!(
                "the item is {bytes} bytes long, but the limit is {ELEMENT_BYTES_MAX} bytes"
            ))
        }
        _ if !(1..=SCAN_ROWS_MAX).contains(&limit) => invalid(format!(
            "the page size must be between 1 and {SCAN_ROWS_MAX} rows, but is {limit}"
        )),
        Command::Scan(scan) if !scan.starts_in_its_shard(request.level) => {
            invalid("the scan range does not belong to a shard of the keyspace".into())
        }
        _ => Ok(()),
    }
}

/// Checks the limits of a write to a bundle.
fn check_alteration(alteration: &Alteration) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::not_applied(Reason::Invalid, message));
    let (writes, conditions) = (&alteration.writes, &alteration.conditions);
    if !(1..=ATOMIC_CHANGES_MAX).contains(&writes.len()) {
        let count = writes.len();
        return invalid(format!(
            "an atomic write must have 1 to {ATOMIC_CHANGES_MAX} changes, but this request has {count}"
        ));
    }
    if conditions.len() > ATOMIC_CHANGES_MAX {
        let count = conditions.len();
        return invalid(format!(
            "an atomic write can have at most {ATOMIC_CHANGES_MAX} conditions, but this request has {count}"
        ));
    }
    if has_duplicate_names(writes) || has_duplicate_names(conditions) {
        return invalid(
            "the same register appears twice in the changes or twice in the conditions".into(),
        );
    }
    match alteration.size() {
        0..=BUNDLE_BYTES_MAX => Ok(()),
        bytes => invalid(format!(
            "the names and values in this write total {bytes} bytes, but the limit for a bundle is {BUNDLE_BYTES_MAX} bytes"
        )),
    }
}

fn has_duplicate_names(registers: &[(Bytes, Option<Bytes>)]) -> bool {
    let mut named = BTreeSet::new();
    !registers.iter().all(|(sort, _)| named.insert(sort))
}

/// Checks the size limit of a value in a `multi` keyspace.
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
                "the value is {bytes} bytes long, but the limit in a multi keyspace is {SIBLINGS_BYTES_MAX} bytes"
            ),
        )),
    }
}

/// The time to live of the row that a request writes, or `None` if the row does not expire.
pub(crate) fn ttl_of(topology: &Topology, request: &Request) -> Option<Duration> {
    let keyspace = topology.keyspace(request.command.shard().keyspace);
    let keyspace = keyspace.filter(|_| !request.command.row().is_some_and(Row::is_internal));
    request.ttl.or(keyspace.and_then(|keyspace| keyspace.ttl))
}
