//! Combines the examples and the floods of a call into encoded requests.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::slice;

use anyhow::Result;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost_reflect::DescriptorPool;
use serde_json::{Map, Value};

use super::connection::{Api, frame};
use super::definitions::{self, Call};
use super::examples::{Examples, Kind, User, text};
use super::wave::Expected;

/// The size of a flood that an earlier call has had at full size. Full floods of every call would take most of the test's time.
const REPEATED_FLOOD_BYTES: usize = 1 << 20;

/// The amount by which a body that is too large exceeds the limit.
const EXCESS_BYTES: usize = 1024;

/// The longest string that a flood copies from an example. It fits a shard iterator.
const SHORT_BYTES_MAX: usize = 2048;

/// Members that many native requests have, and their size limits.
const LIMITED_MEMBERS: [(&str, usize); 2] = [("key", 4096), ("keyspace", 64)];

/// The only call that does not need credentials.
const PUBLIC_CALL: &str = "http:kv/request_id";

pub(super) struct Probe {
    pub(super) name: String,
    kind: Kind,
    pub(super) body: Bytes,
    pub(super) is_gzip: bool,
}

impl Probe {
    /// Returns the users who send this request, with the outcome that each must get.
    pub(super) fn senders(&self, call: &Call, user: User) -> Vec<(User, Expected)> {
        let anonymous = match call.name == PUBLIC_CALL {
            true => (User::Anonymous, Expected::Either),
            false => (User::Anonymous, Expected::AnyRejection),
        };
        match self.kind {
            Kind::Legal => vec![anonymous, (user, Expected::Success)],
            Kind::Illegal => vec![anonymous, (user, Expected::Rejection)],
            Kind::Unspecified => vec![anonymous, (user, Expected::Either)],
            Kind::Disruptive => vec![anonymous],
        }
    }

    fn compressed(&self) -> Result<Probe> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&self.body)?;
        Ok(Probe {
            name: format!("{} with gzip", self.name),
            kind: self.kind,
            body: encoder.finish()?.into(),
            is_gzip: true,
        })
    }
}

/// Returns the requests of a call. `flooded` records the floods that have had their full size.
pub(super) fn of(
    pool: &DescriptorPool,
    call: &Call,
    examples: &Examples,
    flooded: &mut BTreeSet<(Api, usize, String)>,
    flood_bytes: Option<usize>,
) -> Result<Vec<Probe>> {
    let mut probes = Vec::new();
    let mut add = |name: String, kind: Kind, body: Vec<u8>| {
        probes.push(Probe {
            name,
            kind,
            body: body.into(),
            is_gzip: false,
        });
    };
    let mut lists = Vec::new();
    for example in &examples.all {
        let body = encode(pool, call, &example.request)?;
        add(example.name.to_owned(), example.kind, body);
    }
    let mut base = Map::new();
    if let Some(first) = examples.all.first() {
        base = short_members(&first.request);
        if call.api == Api::Dynamodb {
            definitions::example_lists(&first.request, &[], &mut lists);
        }
    }
    if let Some((member, max)) = LIMITED_MEMBERS.iter().find(|it| base.contains_key(it.0)) {
        let mut request = base.clone();
        request.insert((*member).to_owned(), text(max + 1).into());
        let body = encode(pool, call, &Value::Object(request))?;
        add(format!("a {member} that is too long"), Kind::Illegal, body);
    }

    let encoded = match call.api {
        Api::Grpc => definitions::protobuf(pool, &call.message, base.clone().into())?,
        Api::Http | Api::Dynamodb => Vec::new(),
    };
    let framed = |body: Vec<u8>| match call.api {
        Api::Grpc => frame(&body),
        Api::Http | Api::Dynamodb => body,
    };
    let kind = match examples.has_legal() {
        true => Kind::Unspecified,
        false => Kind::Illegal,
    };
    let limit = call.body_bytes_max;
    let mut is_first = |name: &str| flooded.insert((call.api, limit, name.to_owned()));
    for flood in call.floods.iter().chain(&lists) {
        let bytes = match is_first(&flood.name) {
            true => flood_bytes.unwrap_or(limit),
            false => flood_bytes.unwrap_or(limit).min(REPEATED_FLOOD_BYTES),
        };
        let body = framed(flood.body(&base, &encoded, bytes.min(limit)));
        add(format!("a flood of {}", flood.name), kind, body);
    }
    let name = "a body that is too large";
    if flood_bytes.is_none() && is_first(name) {
        let body = call.floods[0].body(&base, &encoded, limit + EXCESS_BYTES);
        add(name.to_owned(), Kind::Illegal, framed(body));
    }
    if examples.has_gzip {
        let compressed: Result<Vec<Probe>> = probes.iter().map(Probe::compressed).collect();
        probes.extend(compressed?);
    }
    Ok(probes)
}

fn encode(pool: &DescriptorPool, call: &Call, request: &Value) -> Result<Vec<u8>> {
    if call.is_get() {
        return Ok(Vec::new());
    }
    if call.api != Api::Grpc {
        return Ok(serde_json::to_vec(request)?);
    }
    let mut body = Vec::new();
    for message in request
        .as_array()
        .map_or(slice::from_ref(request), Vec::as_slice)
    {
        body.extend(frame(&definitions::protobuf(
            pool,
            &call.message,
            message.clone(),
        )?));
    }
    Ok(body)
}

/// Returns the members that route a request, such as its keyspace, so that a flood gets as far as possible.
fn short_members(request: &Value) -> Map<String, Value> {
    let is_short = |value: &Value| match value {
        Value::String(it) => it.len() <= SHORT_BYTES_MAX,
        other => other.is_number() || other.is_boolean(),
    };
    let members = request.get(0).unwrap_or(request).as_object();
    let short = members.into_iter().flatten().filter(|it| is_short(it.1));
    short.map(|it| (it.0.clone(), it.1.clone())).collect()
}
