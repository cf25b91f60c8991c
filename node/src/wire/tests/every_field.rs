//! Checks that the conversions between peer messages and their protobuf form lose no field on either side.
//!
//! The test finds the fields by reflection, so it covers a new field even if the example messages leave that field at zero.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use bytes::Bytes;
use hansa_consistency::message::Envelope;
use hansa_proto::{FILE_DESCRIPTOR_SET, v1};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage as _, Value};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{envelope, messages, number};
use crate::wire::{decode_envelope, encode_envelope};

/// The types and variants of `hansa-consistency` that are converted to protobuf field by field. The others are sent as bytes in their
/// on-disk encoding, which that crate tests.
const CONVERTED: &str = "Envelope Receiver Place Heartbeat Echo Append Run Prefix Statement Snapshot End \
    Vote Delegate Delegated Promise Promises ReadAnswer Request RequestId Reply Refusal Receipt Scan ScannedRow \
    Read Written Page Committed Acknowledge ExchangeRequest ExchangeReply Pull Entries Prepare Promised Accept Accepted Nack \
    StaleEpoch Combine Combined Forward Forwarded StartAnswer ClockRefused AskShare";

/// How `{:#?}` prints a field that has its default value.
const DEFAULTS: [&str; 7] = ["0,", "0ns,", "false,", "None,", "[],", "b\"\",", "\"\","];

/// Calls `action` for each scalar in a message and in its submessages, with the full name of the field. Skips absent submessages,
/// absent optional fields and the inactive members of a `oneof`.
fn for_each_scalar(message: &mut DynamicMessage, action: &mut dyn FnMut(&str, &mut Value)) {
    let descriptor = message.descriptor();
    for field in descriptor.fields() {
        if field.supports_presence() && !message.has_field(&field) {
            continue;
        }
        let values = match message.get_field_mut(&field) {
            Value::List(items) => items.as_mut_slice(),
            single => slice::from_mut(single),
        };
        for value in values {
            match value {
                Value::Message(inner) => for_each_scalar(inner, action),
                scalar => action(field.full_name(), scalar),
            }
        }
    }
}

fn scalars(mut message: DynamicMessage) -> Vec<(String, Value)> {
    let mut found = Vec::new();
    for_each_scalar(&mut message, &mut |name, value| {
        found.push((name.to_owned(), value.clone()));
    });
    found
}

/// Returns a random value of the same type that is not the type's default. Enums keep their value.
fn random_like(value: &Value, random: &mut StdRng) -> Value {
    match value {
        Value::Bool(_) => Value::Bool(true),
        Value::U32(_) => Value::U32(random.random_range(1..100)),
        Value::U64(_) => Value::U64(random.random::<u64>() | 1),
        Value::I64(_) => Value::I64(random.random::<i64>() | 1),
        Value::String(_) => Value::String(random.random::<u32>().to_string()),
        // No stored record starts with 0xff. If the field holds a record, the decoder therefore rejects this value, and the test skips it.
        Value::Bytes(_) => Value::Bytes(Bytes::from(vec![0xff, random.random::<u8>()])),
        other => other.clone(),
    }
}

/// Returns a copy of the message in which the scalar with this index has another value.
fn with_scalar(mut message: DynamicMessage, index: usize, replacement: &Value) -> DynamicMessage {
    let mut visited = 0;
    for_each_scalar(&mut message, &mut |_, value| {
        if visited == index {
            value.clone_from(replacement);
        }
        visited += 1;
    });
    message
}

/// Notes for each field of the [`CONVERTED`] types, as `Type.field`, whether it has had a value other than its default.
fn note_fields(envelope: &Envelope, was_set: &mut BTreeMap<String, bool>) {
    let text = format!("{envelope:#?}");
    // For each indentation, the type whose `Type {` was the latest line at that indentation, if it is in `CONVERTED`. The lines that are
    // indented one level deeper are that type's fields.
    let mut owners: BTreeMap<usize, Option<&str>> = BTreeMap::new();
    for (line, next) in text.lines().zip(text.lines().skip(1)) {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        let owner = indent.checked_sub(4).and_then(|it| *owners.get(&it)?);
        if let (Some(owner), Some((name, value))) = (owner, content.split_once(": ")) {
            let wraps_zero = value.ends_with('(') && next.trim_start() == "0,";
            let is_set = !wraps_zero && !DEFAULTS.contains(&value);
            *was_set.entry(format!("{owner}.{name}")).or_default() |= is_set;
        }
        let header = content.strip_suffix(" {");
        let opened = header.and_then(|it| it.rsplit(' ').next());
        let converted = opened.filter(|name| CONVERTED.split(' ').any(|it| it == *name));
        owners.insert(indent, converted);
    }
}

#[test]
fn every_field_of_a_peer_message_survives_the_conversions() {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let descriptor = pool.get_message_by_name("hansa.v1.Envelope").unwrap();
    let encode = |envelope: Envelope| {
        let bytes = Bytes::from(encode_envelope(envelope).encode_to_vec());
        DynamicMessage::decode(descriptor.clone(), bytes).unwrap()
    };
    let decode =
        |wire: &DynamicMessage| decode_envelope(wire.transcode_to::<v1::Envelope>().unwrap());
    let mut random = StdRng::seed_from_u64(1);
    let mut varied = BTreeSet::new();
    let mut was_set: BTreeMap<String, bool> = BTreeMap::new();
    for message in messages() {
        let kind = number(&message);
        let example = encode(envelope(message));
        note_fields(&decode(&example).unwrap(), &mut was_set);
        for (index, (name, value)) in scalars(example.clone()).into_iter().enumerate() {
            if !varied.insert((kind, name.clone())) {
                continue;
            }
            let value = random_like(&value, &mut random);
            // Skip a value that the decoder rejects. The rejection already shows that the decoder does not ignore the field.
            let Ok(received) = decode(&with_scalar(example.clone(), index, &value)) else {
                continue;
            };
            note_fields(&received, &mut was_set);
            let sent = encode(received.clone());
            assert_eq!(decode(&sent), Ok(received), "{name}");
            assert_eq!(scalars(sent).get(index), Some(&(name, value)));
        }
    }
    assert!(was_set.contains_key("Envelope.configuration"));
    // The receiver takes this field from `Envelope.configuration`.
    assert_eq!(was_set.remove("Request.catalog"), Some(false));
    // A request whose puts share a log entry is never forwarded.
    assert_eq!(was_set.remove("Request.item_sessions"), Some(false));
    was_set.retain(|_, is_set| !*is_set);
    assert!(
        was_set.is_empty(),
        "these fields always decode to their default; add them to the protobuf messages: {:?}",
        was_set.keys()
    );
}
