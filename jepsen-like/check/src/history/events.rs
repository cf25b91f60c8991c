//! The history lines that describe the cluster: the state of the regions after a fault, and the resource use of a node.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Datum, Op, Record, Status};

/// The process number of events that engines record. No client uses it.
pub const EVENT_PROCESS: u64 = 2_000_000;

/// The phase of a fault that a [`FaultEvent`] belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The fault begins.
    Begin,
    /// The fault continues.
    Act,
    /// The fault ends.
    End,
}

/// The structured `value` of a nemesis line: the action, and the state of the whole cluster until the next such line.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct FaultEvent {
    /// The kind of fault, as on the command line.
    pub nemesis: String,
    /// The phase of the fault.
    pub phase: Phase,
    /// A human-readable description of the action.
    #[serde(default)]
    pub action: Option<String>,
    /// Regions that are cut off from all other regions, but whose nodes are healthy (no pause, no disk or clock fault,
    /// no data loss). `None` if unknown, which disables the check.
    #[serde(default)]
    pub isolated: Option<Vec<String>>,
    /// Whether a majority of regions is connected in both directions, without added delay and with healthy nodes.
    /// `None` if unknown, which disables the check.
    #[serde(default)]
    pub majority: Option<bool>,
    /// The regions of that majority. If this is empty, all non-isolated regions are checked as one group.
    #[serde(default)]
    pub connected: Vec<String>,
    /// The regions that are neither isolated nor in the majority. They must be correct, but need not be available.
    #[serde(default)]
    pub impaired: Vec<String>,
}

impl FaultEvent {
    /// Builds the history line. The state is in transition from `from_ns`, and holds from `until_ns`. Both engines pass
    /// the same time for both: just before a fault is injected, or just after it ends.
    #[must_use]
    pub fn record(&self, from_ns: u64, until_ns: u64) -> Record {
        let names = |regions: &[String]| regions.iter().cloned().map(Value::from).collect();
        let phase = match self.phase {
            Phase::Begin => "begin",
            Phase::Act => "act",
            Phase::End => "end",
        };
        let mut value = Map::new();
        value.insert("nemesis".into(), self.nemesis.clone().into());
        value.insert("phase".into(), phase.into());
        if let Some(action) = &self.action {
            value.insert("action".into(), action.clone().into());
        }
        if let Some(isolated) = &self.isolated {
            value.insert("isolated".into(), names(isolated));
        }
        if let Some(majority) = self.majority {
            value.insert("majority".into(), majority.into());
        }
        if !self.connected.is_empty() {
            value.insert("connected".into(), names(&self.connected));
        }
        if !self.impaired.is_empty() {
            value.insert("impaired".into(), names(&self.impaired));
        }
        Record {
            value: Some(Datum::Json(value.into())),
            complete_ns: Some(until_ns),
            status: Status::Ok,
            ..Record::event(EVENT_PROCESS, Op::Nemesis, from_ns)
        }
    }

    /// Parses the event of a line; `None` if it is not a structured nemesis line.
    ///
    /// # Errors
    /// When a structured event is malformed.
    pub fn of(record: &Record) -> Result<Option<Self>, String> {
        match &record.value {
            Some(Datum::Json(value)) if record.op == Op::Nemesis && value.is_object() => {
                let event = Self::deserialize(value);
                event
                    .map(Some)
                    .map_err(|error| format!("a fault that cannot be read: {error}"))
            }
            _ => Ok(None),
        }
    }
}

/// The `value` of a usage line: the resource use of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct UsageEvent {
    /// Resident memory, bytes.
    pub memory: u64,
    /// Size of its data directory, bytes.
    pub disk: u64,
    /// Open files.
    #[serde(default)]
    pub files: u64,
}

impl UsageEvent {
    /// Builds the history line for a sample of `node` at `at_ns`.
    #[must_use]
    pub fn record(&self, node: &str, at_ns: u64) -> Record {
        let mut value = Map::new();
        value.insert("memory".into(), self.memory.into());
        value.insert("disk".into(), self.disk.into());
        value.insert("files".into(), self.files.into());
        Record {
            node: Some(node.to_owned()),
            value: Some(Datum::Json(value.into())),
            complete_ns: Some(at_ns),
            status: Status::Ok,
            ..Record::event(EVENT_PROCESS, Op::Usage, at_ns)
        }
    }

    /// Parses the sample of a line; `None` if it is not a usage line, or the node did not respond.
    ///
    /// # Errors
    /// When the value is malformed.
    pub fn of(record: &Record) -> Result<Option<Self>, String> {
        match &record.value {
            _ if record.op != Op::Usage || record.status != Status::Ok => Ok(None),
            Some(Datum::Json(value)) => {
                let event = Self::deserialize(value);
                event
                    .map(Some)
                    .map_err(|error| format!("a measurement that cannot be read: {error}"))
            }
            _ => Err("a measurement without figures".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn faults_survive_a_round_trip_and_their_names_are_stable() {
        let event = FaultEvent {
            nemesis: "region-isolation".into(),
            phase: Phase::Begin,
            action: Some("cut eu".into()),
            isolated: Some(vec!["eu".into()]),
            majority: Some(true),
            connected: vec!["us".into(), "ap".into()],
            impaired: Vec::new(),
        };
        let record = event.record(5, 7);
        let line = serde_json::to_string(&record).unwrap();
        assert_eq!(
            line,
            r#"{"run":"","seed":0,"process":2000000,"op":"nemesis","value":{"action":"cut eu","connected":["us","ap"],"isolated":["eu"],"majority":true,"nemesis":"region-isolation","phase":"begin"},"invoke_ns":5,"complete_ns":7,"status":"ok"}"#
        );
        let read: Record = serde_json::from_str(&line).unwrap();
        assert_eq!(FaultEvent::of(&read), Ok(Some(event)));
        let bare = FaultEvent {
            nemesis: "calm".into(),
            phase: Phase::End,
            action: None,
            isolated: None,
            majority: None,
            connected: Vec::new(),
            impaired: Vec::new(),
        };
        assert_eq!(FaultEvent::of(&bare.record(1, 1)), Ok(Some(bare)));
    }

    #[test]
    fn free_text_is_not_an_event_and_a_malformed_event_is_reported() {
        let with = |value| Record {
            value: Some(value),
            ..Record::event(1, Op::Nemesis, 1)
        };
        assert_eq!(FaultEvent::of(&with(Datum::Text("Heal".into()))), Ok(None));
        let listed = Datum::Members(vec!["cut".into()]);
        assert_eq!(FaultEvent::of(&with(listed)), Ok(None));
        for broken in [
            json!({"phase": "begin"}),
            json!({"nemesis": "x", "phase": "middle"}),
            json!({"nemesis": "x", "phase": "act", "isolated": "eu"}),
            json!({"nemesis": "x", "phase": "act", "majority": "yes"}),
        ] {
            let error = FaultEvent::of(&with(Datum::Json(broken))).unwrap_err();
            assert!(error.contains("a fault that cannot be read"), "{error}");
        }
    }

    #[test]
    fn measurements_survive_a_round_trip() {
        let event = UsageEvent {
            memory: 1 << 20,
            disk: 5,
            files: 30,
        };
        let line = serde_json::to_string(&event.record("eu-1", 9)).unwrap();
        let mut read: Record = serde_json::from_str(&line).unwrap();
        assert_eq!(read.node.as_deref(), Some("eu-1"));
        assert_eq!(UsageEvent::of(&read), Ok(Some(event)));
        read.value = None;
        assert!(
            UsageEvent::of(&read)
                .unwrap_err()
                .contains("without figures")
        );
        read.status = Status::Fail;
        assert_eq!(UsageEvent::of(&read), Ok(None));
    }
}
