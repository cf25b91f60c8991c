//! Restores the values that messages omit, so that the checks of messages see whole values.
//!
//! Each digest must name a value that some node has sent or logged. Otherwise the digest stays in place, and breaks the rule that a stamp,
//! a ballot or a log position has one value.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode;
use hansa_consistency::effect::Effect;
use hansa_consistency::key::Row;
use hansa_consistency::message::{Envelope, Message, ValueVisitor};
use hansa_consistency::port::Family;
use hansa_consistency::record::Entry;
use hansa_consistency::value::State;
use xxhash_rust::xxh3::xxh3_128;

/// Values by their digests.
#[derive(Debug, Default)]
pub(super) struct Originals(BTreeMap<[u8; 16], Bytes>);

/// Collects the values from a size.
struct Collector<'a>(&'a mut Originals, usize);

impl ValueVisitor for Collector<'_> {
    fn wants(&self, _: u32, bytes: usize) -> bool {
        bytes >= self.1
    }

    fn visit(&mut self, _: u32, _: &Row, value: &Bytes) -> Option<Bytes> {
        let digest = xxh3_128(value).to_be_bytes();
        self.0.0.entry(digest).or_insert_with(|| value.clone());
        None
    }
}

/// Replaces the digests at some positions.
struct Restorer<'a>(&'a Originals, &'a [u32]);

impl ValueVisitor for Restorer<'_> {
    fn wants(&self, position: u32, _: usize) -> bool {
        self.1.contains(&position)
    }

    fn visit(&mut self, _: u32, _: &Row, digest: &Bytes) -> Option<Bytes> {
        self.0.0.get(&digest[..]).cloned()
    }
}

/// Whether a message's digests keep their places in the stored encoding, which real links use and the simulator's do not.
fn survives_encoding(message: &Message) -> bool {
    fn survives<T: Encode + PartialEq>(value: &T) -> bool {
        T::from_record(&value.to_record()).is_ok_and(|it| it == *value)
    }
    match message {
        Message::Accept { value, .. } => survives(&**value),
        Message::Delegate(it) => {
            it.errands.iter().all(survives)
                && it.promises.joined.value.as_deref().is_none_or(survives)
        }
        Message::Delegated(it) => survives(&*it.executed.value),
        Message::Combine { errand, .. } => survives(errand),
        _ => true,
    }
}

impl Originals {
    /// Adds the values of at least `least` bytes that a step sends or logs.
    pub(super) fn collect(&mut self, effects: &mut [Effect], least: usize) {
        let mut collector = Collector(self, least);
        for effect in effects {
            match effect {
                Effect::Send { envelope, .. } => envelope.message.visit_values(&mut collector),
                Effect::Persist(writes) => {
                    let logged = writes.iter().filter(|it| it.family == Family::Log);
                    let records = logged.filter_map(|it| it.value.as_ref());
                    let records = records.filter(|it| it.len() >= least);
                    let entries = records.filter_map(|it| Entry::from_record(it).ok());
                    for change in entries.flat_map(|it| it.changes) {
                        if let State::Register(register) = &change.state
                            && let Some(value) = &register.val.value
                        {
                            collector.visit(0, &change.row, value);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    pub(super) fn extend(&mut self, other: Originals) {
        self.0.extend(other.0);
    }

    pub(super) fn restore<'a>(&self, envelope: &'a Envelope) -> Cow<'a, Envelope> {
        if envelope.omitted.is_empty() {
            return Cow::Borrowed(envelope);
        }
        assert!(
            survives_encoding(&envelope.message),
            "a link would change {envelope:?}"
        );
        let mut whole = envelope.clone();
        whole
            .message
            .visit_values(&mut Restorer(self, &envelope.omitted));
        Cow::Owned(whole)
    }
}
