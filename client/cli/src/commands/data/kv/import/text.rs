//! Reads a file as UTF-8. UTF-16 and legacy code pages are decoded as the file is read.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The number of bytes that are decoded at once.
const PIECE: usize = 16 << 10;

/// The number of leading bytes needed to distinguish UTF-16 from UTF-8.
const HEAD: usize = 4;

/// A stream of UTF-8 text.
pub(super) type Text = Box<dyn BufRead + Send>;

/// Decodes `source` to UTF-8, and counts the source bytes read in `taken`. A byte-order mark determines the encoding, or else
/// `named` does. Without either, the input is UTF-16 if every other byte at its start is zero, and UTF-8 otherwise.
pub(super) fn text_of(
    source: Box<dyn Read + Send>,
    named: Option<&'static Encoding>,
    taken: Arc<AtomicU64>,
) -> io::Result<Text> {
    let mut source = Counted { source, taken };
    let mut head = Vec::new();
    (&mut source).take(HEAD as u64).read_to_end(&mut head)?;
    let (encoding, mark) = match Encoding::for_bom(&head) {
        Some(marked) => marked,
        None => (named.or_else(|| unmarked(&head)).unwrap_or(UTF_8), 0),
    };
    let source = BufReader::new(Cursor::new(head.split_off(mark)).chain(source));
    // Pass UTF-8 through without validation, because the parsers detect and report invalid UTF-8.
    if encoding == UTF_8 {
        return Ok(Box::new(source));
    }
    Ok(Box::new(Decoded {
        source,
        name: encoding.name(),
        decoder: encoding.new_decoder_without_bom_handling(),
        ready: vec![0; PIECE],
        next: 0,
        end: 0,
        state: State::Decoding,
    }))
}

/// Detects UTF-16 without a byte-order mark. In UTF-8, the start of JSON or of a table has no zero bytes.
fn unmarked(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        [a, 0, b, 0] if *a > 0 && *b > 0 => Some(UTF_16LE),
        [0, a, 0, b] if *a > 0 && *b > 0 => Some(UTF_16BE),
        _ => None,
    }
}

/// Removes a fraction that consists of zeros, as in `5.00`.
pub(super) fn without_zero_fraction(number: &str) -> &str {
    match number.split_once('.') {
        Some((whole, zeros)) if !zeros.is_empty() && zeros.bytes().all(|it| it == b'0') => whole,
        _ => number,
    }
}

struct Counted {
    source: Box<dyn Read + Send>,
    taken: Arc<AtomicU64>,
}

impl Read for Counted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(into)?;
        self.taken.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Decoding,
    /// The rest of the input cannot be decoded.
    Malformed,
    Ended,
}

struct Decoded<R> {
    source: BufReader<R>,
    name: &'static str,
    decoder: Decoder,
    /// The decoded text. `next..end` has not been consumed yet.
    ready: Vec<u8>,
    next: usize,
    end: usize,
    state: State,
}

impl<R: Read> Decoded<R> {
    /// Decodes until some text is available or the input ends.
    fn decode(&mut self) -> io::Result<()> {
        while self.next == self.end && self.state == State::Decoding {
            let piece = self.source.fill_buf()?;
            let last = piece.is_empty();
            let (result, read, written) =
                self.decoder
                    .decode_to_utf8_without_replacement(piece, &mut self.ready, last);
            self.source.consume(read);
            (self.next, self.end) = (0, written);
            self.state = match result {
                DecoderResult::Malformed(..) => State::Malformed,
                DecoderResult::InputEmpty if last => State::Ended,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => State::Decoding,
            };
        }
        Ok(())
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(into)?;
        self.consume(read);
        Ok(read)
    }
}

impl<R: Read> BufRead for Decoded<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.decode()?;
        if self.next == self.end && self.state == State::Malformed {
            let what = format!("the file is not valid {} text", self.name);
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(&self.ready[self.next..self.end])
    }

    fn consume(&mut self, amount: usize) {
        self.next += amount;
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::WINDOWS_1252;

    use super::*;

    fn read(bytes: &[u8], named: Option<&'static Encoding>) -> io::Result<String> {
        let source = Box::new(Cursor::new(bytes.to_vec()));
        let taken = Arc::new(AtomicU64::new(0));
        let mut text = String::new();
        text_of(source, named, Arc::clone(&taken))?.read_to_string(&mut text)?;
        assert_eq!(taken.load(Ordering::Relaxed), bytes.len() as u64);
        Ok(text)
    }

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn all_unicode_encodings_decode_to_the_same_text() {
        // The text is longer than `PIECE` and contains a surrogate pair.
        let text = "{\"town\": \"K\u{f6}ln \u{1f600}\"}\r\n".repeat(PIECE / 8);
        let marked = format!("\u{feff}{text}");
        for saved in [
            text.clone().into_bytes(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(&text, u16::to_le_bytes),
            utf16(&text, u16::to_be_bytes),
        ] {
            assert!(read(&saved, None).unwrap() == text, "{:?}", &saved[..8]);
            assert!(saved[0] < 0x80 || read(&saved, Some(WINDOWS_1252)).unwrap() == text);
        }
        for short in ["", "a", "{}"] {
            assert_eq!(read(short.as_bytes(), None).unwrap(), short);
        }
    }

    #[test]
    fn named_code_page_is_decoded_and_malformed_input_is_rejected() {
        assert_eq!(read(b"K\xf6ln", Some(WINDOWS_1252)).unwrap(), "K\u{f6}ln");
        // An unpaired surrogate.
        let broken = read(b"\xff\xfea\0\x00\xd8b\0", None).unwrap_err();
        assert!(
            broken.to_string().contains("not valid UTF-16LE text"),
            "{broken}"
        );
        assert!(read(b"\xff\xfea\0b", None).is_err(), "half of a unit");
    }
}
