//! Parses the receipt of a reply, in the JSON format of `hansa --json`. All fields are optional, so that other
//! databases can record partial receipts.

use serde::Deserialize;

use crate::history::{Level, Record};

/// The fields of a receipt that the checkers need.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Receipt<'h> {
    #[serde(borrow)]
    pub(super) level: Option<&'h str>,
    pub(super) staleness_ms: Option<u64>,
    pub(super) served_by: Option<&'h str>,
    pub(super) served_in: Option<&'h str>,
    pub(super) replicas: Option<Vec<&'h str>>,
    pub(super) regions: Option<Vec<&'h str>>,
    pub(super) durable_regions: Option<Vec<&'h str>>,
    pub(super) wan_round_trips: Option<u64>,
    pub(super) forwarded_to: Option<&'h str>,
}

impl<'h> Receipt<'h> {
    /// The receipt of a line; `None` where there is none.
    ///
    /// # Errors
    /// When the receipt is malformed.
    pub(super) fn of(record: &'h Record) -> Result<Option<Self>, String> {
        let Some(receipt) = &record.receipt else {
            return Ok(None);
        };
        match Self::deserialize(receipt) {
            Ok(receipt) => Ok(Some(receipt)),
            Err(error) => Err(format!("the receipt cannot be parsed: {error}")),
        }
    }

    /// The level that was reached; `None` where it is not named.
    ///
    /// # Errors
    /// When the level is unknown.
    pub(super) fn level(&self) -> Result<Option<Level>, String> {
        Ok(Some(match self.level {
            None => return Ok(None),
            Some("eventual") => Level::Eventual,
            Some("session") => Level::Session,
            Some("strong") => Level::Strong,
            Some(other) => return Err(format!("the receipt has the unknown level {other}")),
        }))
    }
}
