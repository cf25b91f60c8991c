//! One line of an audit log: a JSON object whose last field, `hash`, is the SHA-256 of the line's text before `,"hash"`.

use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::cipher::sha256;

const HASH: &str = ",\"hash\":\"";

/// What a line says of the oldest files being deleted; `about` is the number of the first line that is kept.
pub(super) const DROPPED: &str = "drop_files";

/// Where a log ends.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The number of its last line; 0 before the first.
    pub(crate) n: u64,
    pub(crate) hash: String,
}

/// What happened.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Event {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) who: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<String>,
    pub(crate) did: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keyspace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) about: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<u64>,
    /// Where the log of the node ended that `about` names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) head: Option<Head>,
}

impl Event {
    /// Something that the node did by itself.
    pub(crate) fn new(did: &str, about: Option<String>) -> Event {
        Event {
            did: did.to_owned(),
            about,
            ..Event::default()
        }
    }

    /// That another node's log ended there.
    pub(crate) fn witness(node: &str, head: Head) -> Event {
        Event {
            head: Some(head),
            ..Event::new("witness", Some(node.to_owned()))
        }
    }
}

/// A line without its hash.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Line {
    pub(super) n: u64,
    pub(super) at: String,
    pub(super) node: String,
    #[serde(flatten)]
    pub(super) event: Event,
    /// The hash of the line before; empty in the first.
    pub(super) before: String,
}

impl Head {
    /// The text of the next line, at which the log ends then.
    pub(super) fn next(&mut self, node: &str, event: Event) -> String {
        self.n += 1;
        let at = timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        let line = Line {
            n: self.n,
            at,
            node: node.to_owned(),
            event,
            before: self.hash.clone(),
        };
        // Texts and numbers always have a form in JSON.
        let mut text = serde_json::to_string(&line).unwrap_or_default();
        text.pop();
        self.hash = sha256(text.as_bytes());
        format!("{text}{HASH}{}\"}}\n", self.hash)
    }
}

/// What a line says, and where the log ends with it; `None` when it is not as it was written.
pub(super) fn parse(bytes: &[u8]) -> Option<(Line, Head)> {
    let (text, end) = str::from_utf8(bytes).ok()?.trim_end().rsplit_once(HASH)?;
    let hash = sha256(text.as_bytes());
    (end.strip_suffix("\"}")? == hash).then_some(())?;
    let line: Line = serde_json::from_slice(bytes).ok()?;
    let head = Head { n: line.n, hash };
    Some((line, head))
}

/// A unix time in seconds as RFC 3339 writes it, in UTC.
pub fn timestamp(seconds: u64) -> String {
    let time = i64::try_from(seconds)
        .ok()
        .and_then(|it| OffsetDateTime::from_unix_timestamp(it).ok());
    let text = |it: OffsetDateTime| {
        format!(
            "{}T{:02}:{:02}:{:02}Z",
            it.date(),
            it.hour(),
            it.minute(),
            it.second()
        )
    };
    time.map_or_else(|| "never".to_owned(), text)
}
