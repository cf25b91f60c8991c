//! Bundles: the registers under one partition key, stored as one object that is updated by consensus.
//!
//! A bundle lets one operation compare and write several registers atomically. To the protocol, it is a single register
//! whose bytes encode a map from sort keys to values. Every strong write carries the whole bundle, so its size is
//! limited to [`BUNDLE_BYTES_MAX`].

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::limits::BUNDLE_BYTES_MAX;

/// Registers by sort key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Bundle(BTreeMap<Bytes, Bytes>);

/// A conditional write to a bundle. All of its writes apply if every condition holds, and otherwise none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Alteration {
    /// The version that the bundle must have, as an etag.
    pub version: Option<Bytes>,
    /// The expected values by sort key. `None` expects the register to be absent.
    pub conditions: Vec<(Bytes, Option<Bytes>)>,
    /// The new values by sort key. `None` deletes the register.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
}

impl Alteration {
    /// The total size of the sort keys and values, in bytes.
    pub fn size(&self) -> usize {
        let parts = self.conditions.iter().chain(&self.writes);
        let value = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        parts.map(|(sort, it)| sort.len() + value(it)).sum()
    }
}

impl Bundle {
    /// Decodes a bundle from the bytes of the register that stores it. `None` gives an empty bundle.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid bundle.
    pub fn of(bytes: Option<&Bytes>) -> Decoded<Bundle> {
        bytes.map_or_else(|| Ok(Bundle::default()), Bundle::from_record)
    }

    /// Encodes the bundle as a register's bytes. Returns `None` for an empty bundle.
    pub fn stored(&self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| self.to_record())
    }

    /// The value of the register with this sort key.
    pub fn get(&self, sort: &[u8]) -> Option<&Bytes> {
        self.0.get(sort)
    }

    /// All registers, in order of their sort keys.
    pub fn registers(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.0.iter()
    }

    /// Whether every register is as expected.
    pub fn meets(&self, conditions: &[(Bytes, Option<Bytes>)]) -> bool {
        let holds = |(sort, value): &(Bytes, Option<Bytes>)| self.get(sort) == value.as_ref();
        conditions.iter().all(holds)
    }

    /// The bundle after these writes, or `None` if it would be too large. Writes that shrink the bundle always succeed.
    pub fn written(&self, writes: &[(Bytes, Option<Bytes>)]) -> Option<Bundle> {
        let mut after = self.clone();
        for (sort, value) in writes {
            match value {
                Some(value) => after.0.insert(sort.clone(), value.clone()),
                None => after.0.remove(sort),
            };
        }
        let size = after.size();
        (size <= BUNDLE_BYTES_MAX || size < self.size()).then_some(after)
    }

    fn size(&self) -> usize {
        self.0.iter().map(|(sort, it)| sort.len() + it.len()).sum()
    }
}

impl Encode for Bundle {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.0.len() as u64);
        for (sort, value) in &self.0 {
            out.bytes(sort);
            out.bytes(value);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Bundle> {
        let count: u32 = input.small("number of registers")?;
        let mut registers = BTreeMap::new();
        for _ in 0..count {
            let (sort, value) = (input.bytes("sort key")?, input.bytes("value")?);
            let rises = registers
                .last_key_value()
                .is_none_or(|(last, _)| *last < sort);
            if !rises {
                return Err(DecodeError::Malformed { what: "bundle" });
            }
            registers.insert(sort, value);
        }
        Ok(Bundle(registers))
    }
}

fn put_registers(out: &mut Encoder, registers: &[(Bytes, Option<Bytes>)]) {
    out.number(registers.len() as u64);
    for (sort, value) in registers {
        out.bytes(sort);
        out.option(value.as_ref());
    }
}

fn registers(input: &mut Decoder) -> Decoded<Vec<(Bytes, Option<Bytes>)>> {
    let count: u32 = input.small("number of registers")?;
    (0..count)
        .map(|_| Ok((input.bytes("sort key")?, input.option()?)))
        .collect()
}

impl Encode for Alteration {
    fn encode(&self, out: &mut Encoder) {
        out.option(self.version.as_ref());
        put_registers(out, &self.conditions);
        put_registers(out, &self.writes);
    }
    fn decode(input: &mut Decoder) -> Decoded<Alteration> {
        Ok(Alteration {
            version: input.option()?,
            conditions: registers(input)?,
            writes: registers(input)?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Bundle, Alteration);

#[cfg(test)]
mod tests {
    use super::*;

    fn register(sort: &'static str, value: Option<&'static str>) -> (Bytes, Option<Bytes>) {
        (Bytes::from(sort), value.map(Bytes::from))
    }

    #[test]
    fn several_registers_are_compared_and_written_at_once() {
        let (cash, debt) = (register("cash", Some("100")), register("debt", Some("0")));
        let before = Bundle::default().written(&[cash.clone(), debt]).unwrap();
        assert!(before.meets(&[cash, register("gold", None)]));
        assert!(
            !before.meets(&[register("cash", Some("99"))])
                && !before.meets(&[register("debt", None)])
        );
        let after = before.written(&[register("cash", Some("90")), register("debt", None)]);
        let after = after.unwrap();
        let stored = after.stored();
        assert_eq!(Bundle::of(stored.as_ref()), Ok(after.clone()));
        assert_eq!(after.registers().count(), 1);
        let empty = after.written(&[register("cash", None)]).unwrap();
        assert_eq!((empty.stored(), Bundle::of(None)), (None, Ok(empty)));
    }

    #[test]
    fn a_full_bundle_rejects_growth_but_can_shrink() {
        let large = |bytes: usize| (Bytes::from("a"), Some(Bytes::from(vec![7; bytes])));
        let full = Bundle::default()
            .written(&[large(BUNDLE_BYTES_MAX - 1)])
            .unwrap();
        assert_eq!(full.written(&[register("b", Some(""))]), None);
        assert!(full.written(&[large(9), register("b", Some(""))]).is_some());
    }

    #[test]
    fn bundle_decoding_rejects_invalid_bytes() {
        let twice = Bytes::from_static(&[1, 2, 1, b'a', 0, 1, b'a', 0]);
        assert!(Bundle::of(Some(&twice)).is_err());
        assert!(Bundle::of(Some(&Bytes::from_static(b"text"))).is_err());
    }
}
