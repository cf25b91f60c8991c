//! Converts keys and values between bytes and printable text, and formats durations.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hansa_client::KeyScope;

use super::exit::Failure;

/// How keys and values are written on the command line and in plain output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Encoding {
    /// The bytes themselves.
    #[default]
    Raw,
    /// Hexadecimal digits.
    Hex,
    /// Standard base64 with padding.
    Base64,
}

impl Encoding {
    /// Selects the encoding from the flags `--hex` and `--base64`.
    pub(crate) fn of(hex: bool, base64: bool) -> Encoding {
        match (hex, base64) {
            (true, _) => Encoding::Hex,
            (_, true) => Encoding::Base64,
            _ => Encoding::Raw,
        }
    }

    /// Decodes an argument to bytes.
    pub(crate) fn decode(self, text: &str) -> Result<Vec<u8>, Failure> {
        match self {
            Encoding::Raw => Ok(text.as_bytes().to_vec()),
            Encoding::Hex => from_hex(text).ok_or_else(|| {
                Failure::local(format!(
                    "`{text}` is not hexadecimal: expected two digits (0-9, a-f) for each byte"
                ))
            }),
            Encoding::Base64 => from_base64(text).ok_or_else(|| {
                Failure::local(format!(
                    "`{text}` is not valid base64: expected the standard alphabet with padding"
                ))
            }),
        }
    }

    /// Decodes a partition key, and an optional prefix of its sort keys.
    pub(crate) fn decode_scope(self, key: &str, prefix: Option<&str>) -> Result<KeyScope, Failure> {
        let key = self.decode(key)?;
        Ok(match prefix {
            Some(prefix) => KeyScope::from((key, self.decode(prefix)?)),
            None => KeyScope::from(key),
        })
    }

    /// Encodes bytes for plain output.
    pub(crate) fn encode(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Encoding::Raw => bytes.to_vec(),
            Encoding::Hex => to_hex(bytes).into_bytes(),
            Encoding::Base64 => to_base64(bytes).into_bytes(),
        }
    }

    /// Encodes bytes for a table or a line with several fields. The result has no line breaks or terminal control sequences, and
    /// different inputs never look the same; see `escape`.
    pub(crate) fn show(self, bytes: &[u8]) -> String {
        match self {
            Encoding::Raw => escape(bytes),
            Encoding::Hex => to_hex(bytes),
            Encoding::Base64 => to_base64(bytes),
        }
    }
}

/// Escapes backslashes and unprintable characters as in Rust literals: `\\`, `\t`, `\u{202e}`. Unprintable characters are control
/// and format characters, such as those that reverse the text direction. The form `\xff` is used only for bytes that are not valid
/// UTF-8.
fn escape(bytes: &[u8]) -> String {
    let quotes = ['"', '\''];
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        // Copy quotes unchanged. `escape_debug` would escape them, which would make JSON values hard to read.
        for piece in chunk.valid().split_inclusive(quotes) {
            let text = piece.trim_end_matches(quotes);
            shown.extend(text.escape_debug());
            shown.push_str(&piece[text.len()..]);
        }
        shown.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    shown
}

/// Escapes whatever could control a terminal or reverse the text direction, and the bytes that are not valid UTF-8. Line breaks and tabs are
/// kept. Characters are escaped as in JSON, so that JSON text keeps its meaning. Text from `escape` is not changed.
pub(crate) fn for_terminal(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(character) = characters.next() {
            let is_safe = match character {
                '\n' | '\t' => true,
                '\r' => characters.peek() == Some(&'\n'),
                '\u{61c}' | '\u{200e}' | '\u{200f}' => false,
                '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => false,
                _ => !character.is_control(),
            };
            match is_safe {
                true => shown.push(character),
                false => shown += &format!("\\u{:04x}", u32::from(character)),
            }
        }
        shown.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    shown
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes();
    if !digits.len().is_multiple_of(2) || !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    digits.chunks(2).map(byte).collect()
}

/// Encodes bytes as standard base64.
pub(crate) fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes standard base64. Returns `None` if the text is invalid.
pub(crate) fn from_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// Formats a duration exactly, in the largest unit that divides it.
pub(crate) fn span(ms: u64) -> String {
    hansa_node::settings::Span(Duration::from_millis(ms)).to_string()
}

/// Formats a duration approximately, in the largest unit that is precise enough.
pub(crate) fn about(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Converts a duration to microseconds, for JSON output.
pub(crate) fn micros(time: Option<Duration>) -> Option<u64> {
    time.map(|time| time.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_round_trip_through_hex_and_base64() {
        let bytes = [0, 10, 255, b'a'];
        for encoding in [Encoding::Hex, Encoding::Base64] {
            let text = String::from_utf8(encoding.encode(&bytes)).unwrap();
            assert_eq!(encoding.decode(&text).unwrap(), bytes);
        }
        assert!(Encoding::Hex.decode("+1").is_err());
        assert!(Encoding::Base64.decode("?").is_err());
    }

    #[test]
    fn a_displayed_key_has_no_terminal_control_sequences() {
        let show = |text: &str| Encoding::Raw.show(text.as_bytes());
        assert_eq!(show("\x1b[2Jx\ty"), "\\u{1b}[2Jx\\ty");
        assert_eq!(
            show("a\u{202e}b\u{2066}\u{200b}\u{feff}\u{2028}"),
            "a\\u{202e}b\\u{2066}\\u{200b}\\u{feff}\\u{2028}"
        );
        assert_eq!(show("\u{fc}e\u{301}"), "\u{fc}e\u{301}");
        assert_eq!(show("{\"a\":'b'}"), "{\"a\":'b'}");
        assert_eq!(
            Encoding::Raw.show(&[0xff, b'a', 0xc3, 0xbc]),
            "\\xffa\u{fc}"
        );
    }

    #[test]
    fn json_for_a_terminal_keeps_its_meaning() {
        let value = serde_json::json!({"key": "\x1b\x7f\u{9b}\u{202e}\\\u{9b}"});
        let shown = for_terminal(value.to_string().as_bytes());
        assert_eq!(shown, r#"{"key":"\u001b\u007f\u009b\u202e\\\u009b"}"#);
        let parsed: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(parsed, value);
    }

    /// Reverses `escape`.
    fn unescape(mut text: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(at) = text.find('\\') {
            bytes.extend(&text.as_bytes()[..at]);
            let (kind, rest) = text[at + 1..].split_at(1);
            let digits = |digits: &str| u32::from_str_radix(digits, 16).unwrap();
            let plain = |byte: u8| (vec![byte], rest);
            let (one, rest) = match kind {
                "x" => (vec![digits(&rest[..2]) as u8], &rest[2..]),
                "u" => {
                    let (number, rest) = rest[1..].split_once('}').unwrap();
                    let one = char::from_u32(digits(number)).unwrap();
                    (one.to_string().into_bytes(), rest)
                }
                "t" => plain(b'\t'),
                "n" => plain(b'\n'),
                "r" => plain(b'\r'),
                "0" => plain(0),
                "\\" => plain(b'\\'),
                other => panic!("\\{other}"),
            };
            bytes.extend(one);
            text = rest;
        }
        bytes.extend(text.as_bytes());
        bytes
    }

    #[test]
    fn different_bytes_never_look_the_same() {
        let pairs = (0..=u16::MAX).map(|pair| pair.to_be_bytes().to_vec());
        let texts = [
            "\\t",
            "\t",
            "\\xff",
            "\\\\",
            "\\u{202e}",
            "\u{202e}",
            "\\0",
            "\x001",
            "\u{301}",
            "\"\u{301}'",
        ];
        let texts = texts.map(|text| text.as_bytes().to_vec());
        let mixed = [b"\xff\\xff".to_vec(), b"\xe2\x82\\xe2\x82\xac".to_vec()];
        for bytes in pairs.chain(texts).chain(mixed) {
            let shown = Encoding::Raw.show(&bytes);
            assert_eq!(unescape(&shown), bytes, "{shown}");
        }
    }
}
