//! Tests of the frames that several messages of log replication share.

use super::*;
use crate::limits::{PACKED_ENTRY_BYTES_MAX, PACKED_MESSAGES_MAX};

/// An append in which no two numbers are equal.
fn append(entries: Vec<Bytes>) -> Append {
    Append {
        shard: shard(),
        run: Run { entries, ..run() },
        committed: 10,
        silent: true,
        others: vec![prefix(11), prefix(u64::MAX)],
        place: Some(Place {
            after: 12,
            number: 13,
            complete: Hlc(14),
        }),
        term: 15,
        roster: 16,
    }
}

fn acknowledgement() -> Envelope {
    envelope(Message::Acknowledge {
        shard: shard(),
        origin: origin(),
        seq: 17,
        continuation: 18,
    })
}

fn packable() -> Vec<Envelope> {
    let pushed = Envelope {
        configuration: 19,
        ..envelope(Message::Append(append(run().entries)))
    };
    let plain = Append {
        silent: false,
        others: Vec::new(),
        place: None,
        ..append(Vec::new())
    };
    let committed = Message::Committed {
        shard: shard(),
        origin: origin(),
        seq: 20,
        continuation: 21,
    };
    vec![
        pushed.clone(),
        Envelope {
            omitted: vec![1, 0],
            ..pushed.clone()
        },
        envelope(Message::Relayed(Box::new(pushed))),
        envelope(Message::Append(plain)),
        envelope(committed),
        acknowledgement(),
    ]
}

fn frame_of(envelopes: &[Envelope]) -> Vec<u8> {
    let mut frame = Vec::new();
    for envelope in envelopes {
        Packable::of(envelope).unwrap().pack(&mut frame);
    }
    frame
}

#[test]
fn packed_messages_round_trip_in_order() {
    assert_eq!(unpack(&frame_of(&packable())), Ok(packable()));
}

#[test]
fn packed_acknowledgement_keeps_its_encoding() {
    let also = Vec::new();
    let frame = frame_of(&[Envelope {
        also,
        ..acknowledgement()
    }]);
    let expected: [&[u8]; 5] = [
        &[2],
        &[0xff; 8],
        &[1, 2, 3, 4, 0],
        &[5, 0, 0, 0, 0, 0, 0, 0, 0],
        &[3, 63, 2, 0xef, 0xfd, 0xb6, 0xf5, 0x0d, 17, 18],
    ];
    assert_eq!(frame, expected.concat());
}

#[test]
fn only_small_messages_of_log_replication_are_packed() {
    let is_packed = |it: &Message| Packable::of(&envelope(it.clone())).is_some();
    let packed = messages().into_iter().filter(is_packed);
    let kinds: BTreeSet<&str> = packed.map(|it| it.name()).collect();
    assert_eq!(
        kinds,
        BTreeSet::from(["acknowledge", "append", "committed"])
    );
    let of_size = |bytes: usize| Message::Append(append(vec![vec![7; bytes].into()]));
    assert!(is_packed(&of_size(PACKED_ENTRY_BYTES_MAX)));
    assert!(!is_packed(&of_size(PACKED_ENTRY_BYTES_MAX + 1)));
}

#[test]
fn packed_frame_that_is_cut_or_damaged_never_gives_the_original_message() {
    for sent in packable() {
        let sent = vec![sent];
        let frame = frame_of(&sent);
        for at in 1..frame.len() {
            assert!(unpack(&frame[..at]).is_err(), "cut at {at}");
            let mut damaged = frame.clone();
            damaged[at] ^= 0x11;
            assert_ne!(unpack(&damaged).as_ref(), Ok(&sent), "damaged at {at}");
        }
    }
}

#[test]
fn packed_frame_is_rejected_if_it_has_too_many_messages_or_a_nested_relay() {
    let one = frame_of(&[acknowledgement()]);
    let most = unpack(&one.repeat(PACKED_MESSAGES_MAX)).unwrap();
    assert_eq!(most.len(), PACKED_MESSAGES_MAX);
    let too_many = unpack(&one.repeat(PACKED_MESSAGES_MAX + 1));
    assert_eq!(too_many.unwrap_err().what, "frame");

    let (pushed, relayed) = (frame_of(&packable()[..1]), frame_of(&packable()[1..2]));
    let header = relayed.strip_suffix(pushed.as_slice()).unwrap();
    let nested = [header, relayed.as_slice()].concat();
    assert_eq!(unpack(&nested).unwrap_err().what, "kind");
}
