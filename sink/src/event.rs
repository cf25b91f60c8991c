//! Represents a change as a CloudEvent, following the sections "Context Attributes" and "Type System" of CloudEvents
//! 1.0.

use std::fmt::Write as _;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hansa_client::{Bytes, Change, ChangeKind, Value};
use serde_json::{Value as Json, json};
use uuid::Uuid;

use crate::clock::{format_time, milliseconds};
use crate::follow::Restore;

/// The last millisecond of the year 9999, which is the latest time that RFC 3339 can express.
const TIME_MS_MAX: i64 = 253_402_300_799_999;

/// The data of a change, classified by media type.
pub(crate) enum Payload {
    Json(Bytes),
    Text(Bytes),
    Binary(Bytes),
}

impl Payload {
    /// Returns `None` for a delete, an expiration, a withheld value, and a row without a value, such as a set element or a flag.
    pub(crate) fn of(change: &Change) -> Option<Payload> {
        let json = |it: Json| Some(Payload::Json(it.to_string().into()));
        match &change.value {
            _ if !change.registers.is_empty() => {
                let registers = change.registers.iter();
                let registers = registers.map(|(sort, it)| (text(sort), STANDARD.encode(it)));
                json(json!({"registers": registers.collect::<Json>()}))
            }
            Some(Value::Bytes(bytes)) => Some(Payload::of_bytes(bytes.clone())),
            Some(Value::Total(total)) => json(json!(total)),
            Some(Value::Siblings(values)) => {
                let values = values.iter().map(|it| STANDARD.encode(it));
                json(json!({"siblings": values.collect::<Json>()}))
            }
            Some(Value::Member) | None => None,
        }
    }

    /// The bytes count as JSON only if a strict parser accepts all of them. One deeply nested value must not make the receiver
    /// reject its whole batch.
    fn of_bytes(bytes: Bytes) -> Payload {
        if serde_json::from_slice::<Json>(&bytes).is_ok() {
            Payload::Json(bytes)
        } else if str::from_utf8(&bytes).is_ok() {
            Payload::Text(bytes)
        } else {
            Payload::Binary(bytes)
        }
    }

    pub(crate) fn media_type(&self) -> &'static str {
        match self {
            Payload::Json(_) => "application/json",
            Payload::Text(_) => "text/plain; charset=utf-8",
            Payload::Binary(_) => "application/octet-stream",
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        let (Payload::Json(bytes) | Payload::Text(bytes) | Payload::Binary(bytes)) = self;
        bytes
    }
}

/// A map's field as `TYPE:NAME`.
pub(crate) fn field(change: &Change) -> Option<Bytes> {
    let (holds, name) = change.field.as_ref()?.parts();
    Some([holds.as_bytes(), b":", name].concat().into())
}

/// Whether the row is absent after the change.
pub(crate) fn is_gone(change: &Change) -> bool {
    matches!(change.kind, ChangeKind::Delete | ChangeKind::End)
}

/// Returns the event ID: a hash of the row, the version and the time of the write. It is the same at every node.
///
/// The time distinguishes writes to a merging type that were read as one version. An erased value keeps its version, so the hash
/// also includes whether the row is absent. A touch keeps the version too, so the hash includes the expiry of a register's value.
pub(crate) fn id(change: &Change) -> Uuid {
    let is_register = matches!(change.value, Some(Value::Bytes(_)));
    let expiry = change.expires_at.filter(|_| is_register);
    let expiry = expiry.map(|it| milliseconds(it).to_be_bytes());
    let field = field(change).unwrap_or_default();
    let written = milliseconds(change.written_at).to_be_bytes();
    let flags = [change.element.is_some(), is_gone(change)].map(u8::from);
    let parts: [&[u8]; 7] = [
        &change.key.partition,
        &change.key.sort,
        &field,
        change.element.as_deref().unwrap_or_default(),
        &change.etag.0,
        &written,
        &flags,
    ];
    hash(parts.into_iter().chain(expiry.as_ref().map(|it| &it[..])))
}

/// Like [`id`], but distinguishes a restored row from the same version before the restore. The receiver may have replaced that version
/// with a write that is now lost, so it must not discard the row as a duplicate.
pub(crate) fn id_after(restore: Option<Restore>, change: &Change) -> Uuid {
    match restore {
        Some(restore) => hash([&id(change).as_bytes()[..], &restore.id.to_be_bytes()]),
        None => id(change),
    }
}

/// The attributes that every event has after a restore.
pub(crate) fn restore_attributes(restore: Option<Restore>) -> Vec<(&'static str, String)> {
    let Some(restore) = restore else {
        return Vec::new();
    };
    vec![
        ("restoreid", restore.name()),
        ("restoredto", format_time(restore.to_ms)),
    ]
}

/// The ID and the attributes of the event that announces a restore.
pub(crate) fn announcement(
    keyspace: &str,
    restore: Restore,
) -> (Uuid, Vec<(&'static str, String)>) {
    let id = hash([keyspace.as_bytes(), &restore.id.to_be_bytes()]);
    let mut all = vec![
        ("specversion", "1.0".to_owned()),
        ("id", id.to_string()),
        ("source", source(keyspace)),
        ("type", "hansa.restore".to_owned()),
        ("time", format_time(restore.finished_ms)),
    ];
    all.extend(restore_attributes(Some(restore)));
    (id, all)
}

/// Derives a UUID from a sequence of byte strings.
pub(crate) fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Uuid {
    let mut name = Vec::new();
    for part in parts {
        name.extend((part.len() as u64).to_be_bytes());
        name.extend_from_slice(part);
    }
    Uuid::new_v5(&Uuid::NAMESPACE_OID, &name)
}

/// Returns all attributes except `datacontenttype`. Each is a string or a boolean.
pub(crate) fn attributes(
    keyspace: &str,
    change: &Change,
    restore: Option<Restore>,
) -> Vec<(&'static str, Json)> {
    let mut all = vec![
        ("specversion", json!("1.0")),
        ("id", json!(id_after(restore, change).to_string())),
        ("source", json!(source(keyspace))),
        ("type", json!(format!("hansa.{}", change.kind.name()))),
        ("subject", json!(text(&change.key.partition))),
        ("time", json!(time(change.written_at))),
        ("region", json!(change.region)),
        ("etag", json!(change.etag.to_string())),
        ("current", json!(change.current)),
    ];
    let sort = Some(&change.key.sort).filter(|it| !it.is_empty());
    all.extend(sort.map(|it| ("sort", json!(text(it)))));
    all.extend(field(change).map(|it| ("field", json!(text(&it)))));
    all.extend(change.element.iter().map(|it| ("element", json!(text(it)))));
    all.extend(change.expires_at.map(|it| ("expires", json!(time(it)))));
    // CloudEvents does not allow an underscore in the name of an attribute.
    all.extend(
        change
            .transaction_id
            .iter()
            .map(|it| ("transactionid", json!(it))),
    );
    all.extend(change.withheld.then_some(("withheld", Json::Bool(true))));
    for (name, value) in restore_attributes(restore) {
        all.push((name, Json::String(value)));
    }
    all
}

/// The `source` attribute of a keyspace's events.
pub(crate) fn source(keyspace: &str) -> String {
    format!("/keyspaces/{keyspace}")
}

pub(crate) fn time(time: SystemTime) -> String {
    let ms = milliseconds(time).clamp(0, TIME_MS_MAX).unsigned_abs();
    let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(ms);
    humantime::format_rfc3339_millis(time).to_string()
}

/// Escapes arbitrary bytes as a valid CloudEvents string. Percent-decoding restores the bytes.
pub(crate) fn text(bytes: &[u8]) -> String {
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "%{byte:02X}");
        }
    };
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for it in chunk.valid().chars() {
            let is_noncharacter =
                ('\u{fdd0}'..='\u{fdef}').contains(&it) || u32::from(it) & 0xfffe == 0xfffe;
            if it == '%' || it.is_control() || is_noncharacter {
                escape(&mut text, it.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(it);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_escapes_only_what_it_must() {
        assert_eq!(text("eu/G\u{f6}ta 1".as_bytes()), "eu/G\u{f6}ta 1");
        assert_eq!(text(b"5%\0\n\xff\xc3"), "5%25%00%0A%FF%C3");
        assert_eq!(text("\u{85}\u{ffff}".as_bytes()), "%C2%85%EF%BF%BF");
    }

    #[test]
    fn values_that_a_parser_may_reject_are_not_sent_as_json() {
        let deep = "[".repeat(500) + &"]".repeat(500);
        for text in ["", "{} {}", "1e999", r#""\ud800""#, &deep] {
            let data = Payload::of_bytes(text.to_owned().into());
            assert!(matches!(data, Payload::Text(_)), "{text}");
        }
    }

    #[test]
    fn a_time_after_the_year_9999_is_clamped() {
        let far = SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(1 << 48);
        assert_eq!(time(far), "9999-12-31T23:59:59.999Z");
    }
}
