//! Bundles store all registers of one partition key as one object. This file translates requests for those registers
//! into operations on that object.

use bytes::Bytes;
use hansa_consistency::limits::ATOMIC_CHANGES_MAX;
use hansa_consistency::register::{Alteration, Bundle, Expect};
use hansa_consistency::request::{Command, Found, Level, ScannedRow};
use hansa_consistency::topology::{Mixing, ValueType};
use hansa_proto::v1;
use hansa_proto::v1::atomic_change::Change;
use hansa_proto::v1::atomic_condition::Expect as WireExpect;

use crate::failure::Failure;
use crate::wire::{self, Target};

impl Target {
    pub(crate) fn is_bundle(&self) -> bool {
        self.policy.value_type == ValueType::Bundle
    }

    /// Whether the keyspace accepts only strong writes.
    pub(in crate::service) fn is_strong_only(&self) -> bool {
        self.is_bundle() || self.policy.mixing == Mixing::StrongOnly
    }

    /// The consistency level for writes that do not specify a level. A bundle accepts only strong writes.
    pub(in crate::service) fn write_level(&self) -> Level {
        match self.is_bundle() {
            true => Level::Strong,
            false => self.default_level,
        }
    }

    /// Translates a command for one register into a change of its bundle. Returns the command unchanged if the keyspace does not hold
    /// bundles.
    pub(super) fn within(&self, sort: &Bytes, command: Command) -> Command {
        let alter = |row, expect, value| Command::Alter(row, altering(sort, expect, value));
        match command {
            command if !self.is_bundle() => command,
            Command::Put(row, value) => alter(row, None, Some(value)),
            Command::Delete(row) => alter(row, None, None),
            Command::CompareAndSet(row, expect, value) => alter(row, Some(expect), value),
            other => other,
        }
    }

    /// Selects one register from a bundle that was read. Returns `found` unchanged if the keyspace does not hold bundles.
    pub(super) fn part(&self, found: Found, sort: &[u8]) -> Result<Found, Failure> {
        if !self.is_bundle() {
            return Ok(found);
        }
        let register = open(&found)?.get(sort).cloned();
        Ok(register.map_or(Found::Nothing, Found::Value))
    }

    /// Translates an atomic write into a change of a bundle.
    pub(super) fn alteration(&self, request: &v1::AtomicRequest) -> Result<Alteration, Failure> {
        if request.conditions.len() > ATOMIC_CHANGES_MAX {
            let count = request.conditions.len();
            let message = format!(
                "the request has {count} conditions, but at most {ATOMIC_CHANGES_MAX} are allowed"
            );
            return Err(Failure::invalid("conditions", message));
        }
        let named = |sort: &Bytes| self.any_row(&request.key, sort, None).map(|_| sort.clone());
        let condition = |it: &v1::AtomicCondition| match &it.expect {
            Some(WireExpect::Absent(true)) => Ok((named(&it.sort)?, None)),
            Some(WireExpect::Value(value)) => Ok((named(&it.sort)?, Some(value.clone()))),
            Some(WireExpect::Absent(false)) | None => {
                let message =
                    "a condition has no expected state; set `absent` to true or set `value`";
                Err(Failure::invalid("conditions", message))
            }
        };
        let write = |it: &v1::AtomicChange| match &it.change {
            Some(Change::Put(value)) => Ok((named(&it.sort)?, Some(value.clone()))),
            Some(Change::Delete(true)) => Ok((named(&it.sort)?, None)),
            _ => {
                let message = "a bundle contains only registers; each change must set `put` or \
                               set `delete` to true";
                Err(Failure::wrong_type("changes", message))
            }
        };
        Ok(Alteration {
            version: request.expect_etag.clone().map(wire::etag).transpose()?,
            conditions: request
                .conditions
                .iter()
                .map(condition)
                .collect::<Result<_, _>>()?,
            writes: request
                .changes
                .iter()
                .map(write)
                .collect::<Result<_, _>>()?,
        })
    }
}

fn altering(sort: &Bytes, expect: Option<Expect>, value: Option<Bytes>) -> Alteration {
    let (mut version, mut conditions) = (None, Vec::new());
    match expect {
        Some(Expect::Etag(etag)) => version = Some(etag),
        Some(Expect::Absent) => conditions.push((sort.clone(), None)),
        Some(Expect::Value(value)) => conditions.push((sort.clone(), Some(value))),
        None => {}
    }
    Alteration {
        version,
        conditions,
        writes: vec![(sort.clone(), value)],
    }
}

fn open(found: &Found) -> Result<Bundle, Failure> {
    let bytes = match found {
        Found::Value(bytes) => Some(bytes),
        _ => None,
    };
    Bundle::of(bytes).map_err(|_| Failure::internal("cannot decode a stored bundle"))
}

/// Returns one row for each register of a scanned bundle whose sort key `fits`.
pub(crate) fn rows(
    row: &ScannedRow,
    fits: &dyn Fn(&[u8]) -> bool,
) -> Result<Vec<v1::ScanRow>, Failure> {
    let parts = row.row.parts();
    let parts = parts
        .ok_or_else(|| Failure::internal("internal error: a scanned row has an invalid key"))?;
    let bundle = open(&row.found)?;
    let registers = bundle.registers().filter(|(sort, _)| fits(sort));
    let row = |(sort, value): (&Bytes, &Bytes)| v1::ScanRow {
        key: parts.partition.clone(),
        sort: sort.clone(),
        content: Some(v1::scan_row::Content::Value(value.clone())),
        etag: row.etag.clone(),
        ..v1::ScanRow::default()
    };
    Ok(registers.map(row).collect())
}

/// Converts the registers of a bundle to the content of a change event.
pub(crate) fn content(found: &Found) -> Result<v1::change::Content, Failure> {
    let register = |(sort, value): (&Bytes, &Bytes)| v1::BundleRegister {
        sort: sort.clone(),
        value: value.clone(),
    };
    let registers = open(found)?.registers().map(register).collect();
    Ok(v1::change::Content::Bundle(v1::Bundle { registers }))
}
