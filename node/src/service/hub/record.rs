//! Stores the upload record of each site as JSON in a strong register, and presents it to operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason};
use hansa_consistency::sites::{self, RecordHost};
use hansa_proto::v1;
use serde::{Deserialize, Serialize};

use super::keyspace::hub_keyspace_id;
use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::sites::messages::{Convert, mirror};

/// A site counts as offline after it has missed about three contacts, in milliseconds.
const OFFLINE_AFTER_MS: u64 = 90_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct UploadRecord {
    site_id: Option<u64>,
    replaced: Vec<u64>,
    is_reset: bool,
    last: BTreeMap<String, LastPage>,
    last_contact_ms: u64,
    last_page_ms: u64,
    pages: u64,
    unsent_bytes: u64,
    lag_ms: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pins: BTreeMap<u64, u32>,
    pin_claims: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Report>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct LastPage {
    id: u64,
    is_applied: bool,
    counters: Option<(u32, u16)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    copies: Vec<(String, String)>,
    restricted: Vec<(String, String)>,
    keyspaces: Vec<(String, u64)>,
    held: Vec<String>,
}

mirror!(
    UploadRecord,
    sites::UploadRecord,
    [
        site_id,
        replaced,
        is_reset,
        last_contact_ms,
        last_page_ms,
        pages,
        unsent_bytes,
        lag_ms,
        pins,
        pin_claims
    ],
    [last, report]
);
mirror!(
    LastPage,
    sites::LastPage,
    [id, is_applied, counters, applied_ms],
    []
);
mirror!(
    Report,
    sites::Report,
    [copies, restricted, keyspaces, held],
    []
);

fn encode(record: &sites::UploadRecord) -> serde_json::Result<Vec<u8>> {
    let stored: UploadRecord = record.clone().convert();
    serde_json::to_vec(&stored)
}

fn decode(json: &[u8]) -> serde_json::Result<sites::UploadRecord> {
    let stored: UploadRecord = serde_json::from_slice(json)?;
    Ok(stored.convert())
}

/// The name and ID of each keyspace that the site uses. Without a report, only the keyspaces of uploaded counters are known.
pub(super) fn known_keyspaces(record: &sites::UploadRecord, cluster: &str) -> Vec<(String, u64)> {
    match &record.report {
        Some(report) => report.keyspaces.clone(),
        None => counter_keyspaces(record, cluster),
    }
}

/// The name and ID of each keyspace to which the site has last uploaded counters.
pub(super) fn counter_keyspaces(record: &sites::UploadRecord, cluster: &str) -> Vec<(String, u64)> {
    let known = |(name, last): (&String, &sites::LastPage)| {
        let id = KeyspaceId(last.counters?.1);
        Some((name.clone(), hub_keyspace_id(cluster, id)))
    };
    record.last.iter().filter_map(known).collect()
}

pub(super) fn status_of(record: &sites::UploadRecord, name: String, now_ms: u64) -> v1::SiteStatus {
    let state = match record.site_id {
        None => "new",
        Some(_) if record.is_reset => "reset",
        Some(_) if now_ms > record.last_contact_ms + OFFLINE_AFTER_MS => "offline",
        Some(_) => "online",
    };
    v1::SiteStatus {
        name,
        state: state.to_owned(),
        last_contact_ms: record.last_contact_ms,
        last_page_ms: record.last_page_ms,
        pages: record.pages,
        unsent_bytes: record.unsent_bytes,
        lag_ms: record.lag_ms,
    }
}

fn row(name: &str) -> Result<Row, Failure> {
    let row = Row::new(KeyspaceId::SYSTEM, 1, b"site", name.as_bytes(), None);
    row.map_err(|error| Failure::internal(error.to_string()))
}

impl Service {
    /// Reads a site's record. Also returns the condition for a compare-and-set that replaces it.
    pub(super) async fn upload_record(
        &self,
        name: &str,
        level: Level,
        deadline: Duration,
    ) -> Result<(sites::UploadRecord, Expect), Failure> {
        let read = plain(Command::Get(row(name)?), level, 0, deadline);
        let Answer::Read {
            found: Found::Value(value),
            etag,
            ..
        } = self.execute(read).await?.answer
        else {
            return Ok((sites::UploadRecord::default(), Expect::Absent));
        };
        let record = decode(&value);
        let record = record.map_err(|error| {
            Failure::internal(format!(
                "cannot decode the record of site `{name}`: {error}"
            ))
        })?;
        Ok((record, Expect::Etag(etag)))
    }
}

/// The register with the record of one site.
pub(super) struct RecordRegister {
    pub(super) service: Arc<Service>,
    pub(super) name: String,
    pub(super) deadline: Duration,
}

impl RecordHost for RecordRegister {
    type Error = Failure;
    type Version = Expect;

    async fn read_record(&self) -> Result<(sites::UploadRecord, Expect), Failure> {
        self.service
            .upload_record(&self.name, Level::Strong, self.deadline)
            .await
    }

    async fn replace_record(
        &self,
        expected: Expect,
        record: &sites::UploadRecord,
    ) -> Result<Option<Expect>, Failure> {
        let value = encode(record).map_err(|error| Failure::internal(error.to_string()))?;
        let write = Command::CompareAndSet(row(&self.name)?, expected, Some(value.into()));
        match self
            .service
            .execute(plain(write, Level::Strong, 0, self.deadline))
            .await
        {
            Err(failure) if failure.has_reason(Reason::ConditionFailed) => Ok(None),
            written => match written?.answer {
                Answer::Written { etag, .. } => Ok(Some(Expect::Etag(etag))),
                _ => Err(Failure::internal(
                    "internal error: a write returned an unexpected kind of reply",
                )),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_with_the_most_pins_takes_less_than_half_of_a_value() {
        let pins = (0..sites::PINS_MAX as u64).map(|it| (u64::MAX - it, u32::MAX));
        let record = sites::UploadRecord {
            pins: pins.collect(),
            ..sites::UploadRecord::default()
        };
        let json = encode(&record).unwrap();
        assert!(json.len() < hansa_consistency::limits::VALUE_BYTES_MAX / 2);
        assert_eq!(decode(&json).unwrap(), record);
    }
}
