//! Sends a page of a shard's rows as one *run*: the sorted keys and records in a single string with a checksum. A run is compressed if
//! that makes it smaller.
//!
//! A page is packed when the connection takes it from the queue, so that the *driver*, the thread that runs the core, does not do that work.

use bytes::Bytes;
use hansa_proto::v1::envelope::Message;
use hansa_proto::v1::peer_frame::Body;
use hansa_proto::v1::{Envelope, PeerPackedRows, SnapshotRow};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{MESSAGE_BYTES_MAX, PACKED_ROWS_FRAMING_BYTES, PACKED_ROWS_SAMPLE_BYTES};
use crate::wire::WireError;

const MALFORMED: WireError = WireError {
    what: "run of rows",
};

/// Packs a message that has rows. Any other message is returned unchanged.
pub(super) fn pack_rows(mut body: Body) -> Body {
    let Body::Envelope(envelope) = &mut body else {
        return body;
    };
    if !matches!(&envelope.message, Some(Message::Snapshot(page)) if !page.rows.is_empty()) {
        return body;
    }
    let bytes = prost::Message::encoded_len(envelope);
    let fits = bytes + PACKED_ROWS_FRAMING_BYTES <= MESSAGE_BYTES_MAX;
    let (Some(Message::Snapshot(page)), true) = (&mut envelope.message, fits) else {
        return body;
    };
    let mut run = Vec::with_capacity(bytes);
    for SnapshotRow { row, record } in std::mem::take(&mut page.rows) {
        for string in [row, record] {
            // This cannot fail, because a vector grows as needed.
            let _ = prost::encode_length_delimiter(string.len(), &mut run);
            run.extend_from_slice(&string);
        }
    }
    let checksum = xxh3_64(&run);
    let (uncompressed_bytes, run) = match compress(&run) {
        Some(compressed) => (run.len() as u64, compressed),
        None => (0, run),
    };
    let packed = PeerPackedRows {
        envelope: Some(std::mem::take(envelope)),
        run: run.into(),
        uncompressed_bytes,
        checksum,
    };
    Body::PackedRows(packed)
}

/// Compresses a run if that saves an eighth of its size. Tries a sample first, so that random or encrypted values cost little time.
fn compress(run: &[u8]) -> Option<Vec<u8>> {
    let shrink = |bytes: &[u8]| {
        let compressed = lz4_flex::compress(bytes);
        (compressed.len() < bytes.len() - bytes.len() / 8).then_some(compressed)
    };
    if run.len() > PACKED_ROWS_SAMPLE_BYTES {
        shrink(&run[..PACKED_ROWS_SAMPLE_BYTES])?;
    }
    shrink(run)
}

/// Restores the message from which [`pack_rows`] has taken the rows. The rows share the memory of the run.
pub(super) fn unpack_rows(packed: PeerPackedRows) -> Result<Envelope, WireError> {
    let mut run = match usize::try_from(packed.uncompressed_bytes) {
        Ok(0) => packed.run,
        Ok(bytes) if bytes <= MESSAGE_BYTES_MAX => {
            let mut run = vec![0; bytes];
            if lz4_flex::decompress_into(&packed.run, &mut run).ok() != Some(bytes) {
                return Err(MALFORMED);
            }
            Bytes::from(run)
        }
        _ => return Err(MALFORMED),
    };
    if xxh3_64(&run) != packed.checksum {
        return Err(WireError {
            what: "checksum of a run of rows",
        });
    }
    let mut envelope = packed.envelope.unwrap_or_default();
    let Some(Message::Snapshot(page)) = &mut envelope.message else {
        return Err(MALFORMED);
    };
    while !run.is_empty() {
        let row = take_string(&mut run).filter(|it| !it.is_empty());
        let (row, record) = row.zip(take_string(&mut run)).ok_or(MALFORMED)?;
        page.rows.push(SnapshotRow { row, record });
    }
    Ok(envelope)
}

fn take_string(run: &mut Bytes) -> Option<Bytes> {
    let length = prost::decode_length_delimiter(&mut *run).ok()?;
    (length <= run.len()).then(|| run.split_to(length))
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::PeerSnapshot;

    use super::*;

    /// A page whose records consist of the words that `word` returns for consecutive numbers.
    fn page(rows: u64, word: fn(u64) -> u64) -> Envelope {
        let row = |number: u64| SnapshotRow {
            row: number.to_be_bytes().to_vec().into(),
            record: (number * 128..(number + 1) * 128)
                .flat_map(|it| word(it).to_le_bytes())
                .collect(),
        };
        let page = PeerSnapshot {
            rows: (0..rows).map(row).collect(),
            more: true,
            ..PeerSnapshot::default()
        };
        Envelope {
            from: 3,
            message: Some(Message::Snapshot(page)),
            ..Envelope::default()
        }
    }

    fn random(number: u64) -> u64 {
        xxh3_64(&number.to_le_bytes())
    }

    fn sent(envelope: Envelope) -> Option<Body> {
        Some(pack_rows(Body::Envelope(envelope)))
    }

    fn packed(envelope: Envelope) -> PeerPackedRows {
        match sent(envelope) {
            Some(Body::PackedRows(packed)) => packed,
            other => panic!("the rows were not packed: {other:?}"),
        }
    }

    #[test]
    fn packed_rows_arrive_unchanged_and_are_compressed_only_if_they_shrink() {
        for rows in [1, 40] {
            for (page, shrinks) in [(page(rows, |_| 7), true), (page(rows, random), false)] {
                let packed = packed(page.clone());
                assert_eq!(packed.uncompressed_bytes > 0, shrinks);
                assert_eq!(packed.run.len() < rows as usize * 1024, shrinks);
                assert_eq!(unpack_rows(packed), Ok(page));
            }
        }
    }

    #[test]
    fn messages_without_rows_are_not_packed() {
        for envelope in [page(0, random), Envelope::default()] {
            assert_eq!(sent(envelope.clone()), Some(Body::Envelope(envelope)));
        }
    }

    #[test]
    fn damaged_runs_of_rows_are_rejected() {
        let changes: [fn(&mut PeerPackedRows); 5] = [
            |it| it.checksum ^= 1,
            |it| it.run.truncate(it.run.len() - 1),
            |it| it.uncompressed_bytes = u64::MAX,
            |it| it.envelope = None,
            |it| {
                (it.run, it.uncompressed_bytes) = (Bytes::from_static(b"\x01k\x09short"), 0);
                it.checksum = xxh3_64(&it.run);
            },
        ];
        for page in [page(3, |_| 7), page(3, random)] {
            for change in changes {
                let mut packed = packed(page.clone());
                change(&mut packed);
                assert!(unpack_rows(packed).is_err());
            }
        }
    }
}
