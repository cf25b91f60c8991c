//! Inspects an encoded request without decoding it. The tables come from the descriptors, so they cover every call.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

use crate::limits::{LIST_BYTES_MAX, LIST_MESSAGE_BYTES, LIST_SCALAR_BYTES, MESSAGE_DEPTH_MAX};
use crate::service::request::command::Command;

/// The number of the field `id` in a `PipeRequest`.
const ID_FIELD: u32 = 1;

/// The number of the field `keyspace` in the requests that have it.
const KEYSPACE_FIELD: u32 = 1;

/// The fields of all messages, and the request of each call.
pub(super) struct Schema {
    messages: Vec<Vec<Field>>,
    /// The calls by their paths.
    calls: HashMap<String, Call>,
    /// The command of each field of `PipeRequest` that holds a request.
    commands: Vec<(u32, Command)>,
}

#[derive(Clone, Copy)]
pub(super) struct Call {
    /// The index of the request's type in `Schema::messages`.
    message: usize,
    /// Set for the unary calls of `Kv`.
    pub(super) command: Option<Command>,
}

struct Field {
    number: u32,
    name: String,
    is_list: bool,
    /// Whether the elements are strings or bytes, as opposed to numbers, which can be packed.
    is_text: bool,
    /// The index of the field's type, if that is a message.
    message: Option<usize>,
}

/// The reason why a message must not be decoded.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Undecodable {
    Malformed,
    /// Holds the name of the list in which the limit was reached.
    TooManyItems(&'static str),
}

/// The information in the first bytes of a `PipeRequest`.
#[derive(Default)]
pub(super) struct Outline<'a> {
    pub(super) id: Option<u64>,
    pub(super) command: Option<Command>,
    /// The first bytes of the command's request.
    pub(super) request: &'a [u8],
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// The start of a value that extends beyond the input.
    Truncated(&'a [u8]),
    Other,
}

impl Schema {
    /// Fails if the descriptors are corrupted.
    pub(super) fn get() -> Result<&'static Schema, String> {
        static SCHEMA: LazyLock<Result<Schema, String>> = LazyLock::new(Schema::build);
        SCHEMA.as_ref().map_err(String::clone)
    }

    fn build() -> Result<Schema, String> {
        let pool = DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET)
            .map_err(|it| it.to_string())?;
        let all: Vec<MessageDescriptor> = pool.all_messages().collect();
        let index = |message: &MessageDescriptor| all.iter().position(|it| it == message);
        let field = |it: FieldDescriptor| Field {
            number: it.number(),
            name: it.name().to_owned(),
            is_list: it.is_list() || it.is_map(),
            is_text: matches!(it.kind(), Kind::String | Kind::Bytes),
            message: it.kind().as_message().and_then(index),
        };
        let messages: Vec<Vec<Field>> = all
            .iter()
            .map(|it| it.fields().map(field).collect())
            .collect();
        let piped = pool
            .get_message_by_name("hansa.v1.PipeRequest")
            .ok_or("the descriptors lack PipeRequest")?;
        let command = |it: FieldDescriptor| Some((it.number(), Command::named(it.name())?));
        let mut calls = HashMap::new();
        for service in pool.services() {
            for method in service.methods() {
                let input = method.input();
                let body = piped
                    .fields()
                    .find(|it| it.kind().as_message() == Some(&input));
                let call = Call {
                    message: index(&input).ok_or("the descriptors lack the request of a call")?,
                    command: body
                        .filter(|_| service.name() == "Kv")
                        .and_then(|it| Command::named(it.name())),
                };
                calls.insert(format!("/{}/{}", service.full_name(), method.name()), call);
            }
        }
        let commands = piped.fields().filter_map(command).collect();
        Ok(Schema {
            messages,
            calls,
            commands,
        })
    }

    pub(super) fn call(&self, path: &str) -> Option<Call> {
        self.calls.get(path).copied()
    }

    /// Estimates the memory that the lists of a request take when it is decoded. Everything else takes at most its encoded size.
    pub(super) fn list_bytes(
        &'static self,
        call: Call,
        request: &[u8],
    ) -> Result<usize, Undecodable> {
        let mut total = 0;
        self.add_lists(call.message, request, 0, &mut total)?;
        Ok(total)
    }

    fn add_lists(
        &'static self,
        message: usize,
        mut bytes: &[u8],
        depth: usize,
        total: &mut usize,
    ) -> Result<(), Undecodable> {
        if depth > MESSAGE_DEPTH_MAX {
            return Err(Undecodable::Malformed);
        }
        while !bytes.is_empty() {
            let (number, content) = match next_field(&mut bytes) {
                None | Some((_, Value::Truncated(_))) => return Err(Undecodable::Malformed),
                Some((number, Value::Bytes(content))) => (number, content),
                Some((number, Value::Number(_) | Value::Other)) => (number, &[][..]),
            };
            let Some(field) = self.messages[message].iter().find(|it| it.number == number) else {
                continue;
            };
            if field.is_list {
                *total += match field.message {
                    Some(_) => LIST_MESSAGE_BYTES,
                    None if field.is_text => LIST_SCALAR_BYTES,
                    // Each byte can be a packed number, and a growing list can have twice the capacity that it needs.
                    None => content.len().max(1) * 2 * size_of::<u64>(),
                };
                if *total > LIST_BYTES_MAX {
                    return Err(Undecodable::TooManyItems(&field.name));
                }
            }
            if let Some(inner) = field.message {
                self.add_lists(inner, content, depth + 1, total)?;
            }
        }
        Ok(())
    }

    /// Reads the ID and the command from the first bytes of a `PipeRequest`. Encoders write the ID first.
    pub(super) fn outline<'a>(&self, mut start: &'a [u8]) -> Outline<'a> {
        let mut outline = Outline::default();
        while let Some((number, value)) = next_field(&mut start) {
            match value {
                Value::Number(id) if number == ID_FIELD => outline.id = Some(id),
                Value::Bytes(request) | Value::Truncated(request) => {
                    if let Some((_, command)) = self.commands.iter().find(|it| it.0 == number) {
                        (outline.command, outline.request) = (Some(*command), request);
                    }
                }
                Value::Number(_) | Value::Other => {}
            }
        }
        outline
    }
}

/// The name of the keyspace if a request starts with it, or else an empty string.
pub(super) fn keyspace_in(command: Command, mut start: &[u8]) -> &str {
    // A transaction starts with its first item.
    if command == Command::Transact
        && let Some((_, Value::Bytes(item) | Value::Truncated(item))) = next_field(&mut start)
    {
        start = item;
    }
    match next_field(&mut start) {
        Some((KEYSPACE_FIELD, Value::Bytes(name))) => str::from_utf8(name).unwrap_or_default(),
        _ => "",
    }
}

/// Removes the next field from `bytes`. Returns `None` at the end, or if the field is malformed.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, Value<'a>)> {
    if bytes.is_empty() {
        return None;
    }
    let (number, wire_type) = decode_key(bytes).ok()?;
    let value = match wire_type {
        WireType::Varint => Value::Number(decode_varint(bytes).ok()?),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
            let all = std::mem::take(bytes);
            match all.split_at_checked(length) {
                Some((content, rest)) => {
                    *bytes = rest;
                    Value::Bytes(content)
                }
                None => Value::Truncated(all),
            }
        }
        _ => {
            skip_field(wire_type, number, bytes, DecodeContext::default()).ok()?;
            Value::Other
        }
    };
    Some((number, value))
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1;
    use prost::Message as _;
    use prost::encoding::{encode_key, encode_varint};

    use super::*;

    fn wrap(number: u32, content: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut bytes);
        encode_varint(content.len() as u64, &mut bytes);
        bytes.extend_from_slice(content);
        bytes
    }

    /// Returns one encoding of a message for each list in it, at any depth. The list has the elements that `fill` encodes.
    fn with_each_list(
        message: &MessageDescriptor,
        fill: &dyn Fn(&FieldDescriptor) -> Vec<u8>,
    ) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        for field in message.fields() {
            if field.is_list() || field.is_map() {
                all.push(fill(&field));
            }
            if let Kind::Message(inner) = field.kind() {
                all.extend(
                    with_each_list(&inner, fill)
                        .iter()
                        .map(|it| wrap(field.number(), it)),
                );
            }
        }
        all
    }

    #[test]
    fn every_list_of_every_client_call_is_counted() {
        let schema = Schema::get().unwrap();
        let pool = DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET).unwrap();
        let three = |field: &FieldDescriptor| wrap(field.number(), b"").repeat(3);
        let mut lists = 0;
        for service in pool.services().filter(|it| it.name() != "Peer") {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                let call = schema.call(&path).unwrap();
                assert_eq!(
                    call.command.is_some(),
                    service.name() == "Kv" && method.name() != "Pipe",
                    "{path}"
                );
                for request in with_each_list(&method.input(), &three) {
                    assert!(
                        schema.list_bytes(call, &request).unwrap() >= 3 * size_of::<u64>(),
                        "{path}"
                    );
                    lists += 1;
                }
            }
        }
        assert!(lists > 50, "{lists}");
    }

    #[test]
    fn too_many_items_and_malformed_messages_are_not_decoded() {
        let schema = Schema::get().unwrap();
        let call = schema.call("/hansa.v1.Kv/Transact").unwrap();
        let items = |count: usize| schema.list_bytes(call, &wrap(1, b"").repeat(count));
        let most = LIST_BYTES_MAX / LIST_MESSAGE_BYTES;
        assert_eq!(items(most), Ok(LIST_BYTES_MAX));
        assert_eq!(items(most + 1), Err(Undecodable::TooManyItems("items")));
        // The decoder would read the inner field beyond the end of the item before it noticed the error.
        let overrun = [wrap(1, &wrap(2, b"ab")[..2]), wrap(1, b"")].concat();
        assert_eq!(
            schema.list_bytes(call, &overrun),
            Err(Undecodable::Malformed)
        );
    }

    #[test]
    fn start_of_a_pipe_request_shows_its_id_command_and_keyspace() {
        let put = v1::PutRequest {
            keyspace: "profiles".to_owned(),
            value: vec![0; 1000].into(),
            ..v1::PutRequest::default()
        };
        let request = v1::PipeRequest {
            id: 7,
            body: Some(v1::pipe_request::Body::Put(put)),
            ..v1::PipeRequest::default()
        };
        let encoded = request.encode_to_vec();
        let outline = Schema::get().unwrap().outline(&encoded[..40]);
        assert_eq!((outline.id, outline.command), (Some(7), Some(Command::Put)));
        assert_eq!(keyspace_in(Command::Put, outline.request), "profiles");

        let item = v1::TransactItem {
            keyspace: "profiles".to_owned(),
            key: vec![0; 1000].into(),
            ..v1::TransactItem::default()
        };
        let transaction = wrap(1, &item.encode_to_vec());
        assert_eq!(
            keyspace_in(Command::Transact, &transaction[..40]),
            "profiles"
        );
    }
}
