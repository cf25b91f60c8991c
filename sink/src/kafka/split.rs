//! Finds the messages that Kafka rejects on their own.
//!
//! A broker accepts or rejects a whole batch, and librdkafka does not split a batch that exceeds the topic's
//! `max.message.bytes`. The sink therefore sends rejected messages again in two halves, one after the other, and repeats this
//! until each message is stored or is rejected alone. Only a message that is rejected alone uses up a try.
//!
//! This module decides what to send next, and does no I/O.

use std::collections::HashSet;

use crate::member::{Contact, DeliveryOutcome, Verdict};

/// Kafka's answer for one message.
#[derive(Clone, Debug)]
pub(super) enum Report {
    Stored,
    /// The contents or the size of the message's batch are not acceptable.
    Rejected(String),
    /// The error has nothing to do with the message.
    Unavailable(String),
}

/// The delivery of a list of messages, which are identified by their indexes.
pub(super) struct Split<'a> {
    keys: Vec<&'a [u8]>,
    /// The groups that remain to be sent, with the next group last.
    groups: Vec<Vec<usize>>,
    /// The keys with a failed message. Their later messages must wait for its retry.
    failed_keys: HashSet<&'a [u8]>,
    pub(super) outcome: DeliveryOutcome,
}

impl<'a> Split<'a> {
    /// Starts with one group of all messages, given their keys.
    pub(super) fn new(keys: Vec<&'a [u8]>) -> Split<'a> {
        Split {
            groups: vec![(0..keys.len()).collect()],
            failed_keys: HashSet::new(),
            outcome: DeliveryOutcome::postponed(keys.len()),
            keys,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the messages to send next. Their reports must be recorded before the next call.
    pub(super) fn next_group(&mut self) -> Option<Vec<usize>> {
        let mut group = self.groups.pop()?;
        group.retain(|it| !self.failed_keys.contains(self.keys[*it]));
        Some(group)
    }

    /// Records the reports for a group. `is_exclusive` means that no other messages can have shared a batch with the group.
    pub(super) fn record(&mut self, group: &[usize], reports: Vec<Report>, is_exclusive: bool) {
        let (mut again, mut open_keys) = (Vec::new(), HashSet::new());
        let (mut rejection, mut outage) = (None, None);
        for (&index, report) in group.iter().zip(reports) {
            match report {
                Report::Stored if !open_keys.contains(self.keys[index]) => {
                    self.outcome.verdicts[index] = Verdict::Delivered;
                    continue;
                }
                // An earlier message of the key is sent again. This message must follow it, or compaction would keep the older value.
                Report::Stored => {}
                Report::Rejected(why) => rejection = Some(why),
                Report::Unavailable(why) => outage = Some(why),
            }
            open_keys.insert(self.keys[index]);
            again.push(index);
        }
        let retry_after = None;
        if let Some(why) = outage {
            self.outcome.contact = Contact::Unavailable { why, retry_after };
            self.groups.clear();
            return;
        }
        self.outcome.contact = Contact::Reached;
        match (rejection, group) {
            (None, _) => {}
            (Some(why), &[alone]) if is_exclusive => {
                self.outcome.verdicts[alone] = Verdict::Failed { why, retry_after };
                self.failed_keys.insert(self.keys[alone]);
            }
            (Some(_), _) => {
                let halves = again.chunks(again.len().div_ceil(2));
                self.groups.extend(halves.rev().map(<[usize]>::to_vec));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 64 << 10;

    /// Sends messages with these keys and sizes to a topic that rejects each group larger than `LIMIT`. Returns the verdicts and
    /// the stored messages.
    fn deliver(messages: &[(String, usize)]) -> (Vec<Verdict>, Vec<usize>) {
        let mut split = Split::new(messages.iter().map(|it| it.0.as_bytes()).collect());
        let (mut stored, mut is_exclusive) = (Vec::new(), false);
        while let Some(group) = split.next_group() {
            let mut report = Report::Rejected("too large".to_owned());
            if group.iter().map(|it| messages[*it].1).sum::<usize>() <= LIMIT {
                stored.extend_from_slice(&group);
                report = Report::Stored;
            }
            split.record(&group, vec![report; group.len()], is_exclusive);
            is_exclusive = true;
        }
        (split.outcome.verdicts, stored)
    }

    #[test]
    fn only_an_oversized_message_fails_and_only_its_key_waits() {
        let mut messages: Vec<_> = (0..300).map(|it| (format!("{}", it % 200), 1000)).collect();
        assert_eq!(deliver(&messages).1, Vec::from_iter(0..300));
        messages[7].1 = LIMIT + 1;
        let (verdicts, stored) = deliver(&messages);
        assert!(matches!(verdicts[7], Verdict::Failed { .. }));
        assert_eq!(verdicts[207], Verdict::Postponed);
        assert_eq!(stored, Vec::from_iter((0..300).filter(|it| it % 200 != 7)));
        assert!(stored.iter().all(|it| verdicts[*it] == Verdict::Delivered));
    }

    #[test]
    fn stored_message_is_repeated_after_a_rejected_message_of_its_key() {
        let mut split = Split::new(vec![&b"a"[..], &b"b"[..], &b"a"[..]]);
        let group = split.next_group().unwrap();
        let reports = vec![
            Report::Rejected(String::new()),
            Report::Stored,
            Report::Stored,
        ];
        split.record(&group, reports, false);
        assert_eq!(split.groups, [[2], [0]]);

        let group = split.next_group().unwrap();
        split.record(&group, vec![Report::Unavailable(String::new())], true);
        assert!(split.is_finished());
        let expected = [Verdict::Postponed, Verdict::Delivered, Verdict::Postponed];
        assert_eq!(split.outcome.verdicts, expected);
    }

    #[test]
    fn message_is_not_blamed_while_it_may_have_shared_a_batch() {
        let mut split = Split::new(vec![&b"a"[..]]);
        let group = split.next_group().unwrap();
        split.record(&group, vec![Report::Rejected(String::new())], false);
        assert_eq!(split.next_group(), Some(vec![0]));
        assert_eq!(split.outcome.verdicts, [Verdict::Postponed]);
    }
}
