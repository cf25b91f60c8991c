//! The required subset of the Redis protocol (RESP 2): encodes commands and parses replies incrementally.

use bytes::{Buf as _, Bytes, BytesMut};

use crate::bench::VALUE_BYTES_MAX;

/// The longest line of a reply (an error message or a number), in bytes.
const LINE_MAX: usize = 4096;
/// The longest bulk string of a reply (a value or the server's `INFO`), in bytes.
const BULK_MAX: usize = VALUE_BYTES_MAX + 65_536;
/// The end of a line.
const END: &[u8] = b"\r\n";

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A word, like `OK`.
    Status(Bytes),
    /// An error: a code word, followed by a message.
    Error(String),
    /// A number.
    Integer(i64),
    /// A value; `None` for a key that is not there.
    Bulk(Option<Bytes>),
    /// The header of a list, with the number of replies that follow.
    List(i64),
}

/// Input that is not a valid reply to any command that this client sends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("a reply has a line of more than {LINE_MAX} bytes")]
    LineTooLong,
    #[error("a reply has a value of {0} bytes, more than {BULK_MAX}")]
    ValueTooLong(i64),
    #[error("a reply begins with byte {0}, which is none of + - : $ *")]
    Kind(u8),
    #[error("a reply does not contain the expected number")]
    Number,
    #[error("a value in a reply does not match its declared length")]
    End,
}

/// Appends a command.
pub(super) fn command(out: &mut BytesMut, parts: &[&[u8]]) {
    out.extend_from_slice(format!("*{}\r\n", parts.len()).as_bytes());
    for part in parts {
        out.extend_from_slice(format!("${}\r\n", part.len()).as_bytes());
        out.extend_from_slice(part);
        out.extend_from_slice(END);
    }
}

/// Takes one complete reply from the start of the buffer. Returns `None` and takes nothing if the reply is incomplete.
///
/// # Errors
/// When the input is not a valid reply. The connection is then unusable.
pub(super) fn take(from: &mut BytesMut) -> Result<Option<Reply>, ProtocolError> {
    let Some(&kind) = from.first() else {
        return Ok(None);
    };
    if !b"+-:$*".contains(&kind) {
        return Err(ProtocolError::Kind(kind));
    }
    let Some(line) = line(&from[1..])? else {
        return Ok(None);
    };
    // The type byte, the line and its terminator.
    let taken = 1 + line.len() + END.len();
    let reply = match kind {
        b'+' => Reply::Status(Bytes::copy_from_slice(line)),
        b'-' => Reply::Error(String::from_utf8_lossy(line).into_owned()),
        b'*' => Reply::List(number(line)?),
        b':' => Reply::Integer(number(line)?),
        _ => return value(from, number(line)?, taken),
    };
    from.advance(taken);
    Ok(Some(reply))
}

/// Takes a bulk string whose length has already been parsed.
fn value(from: &mut BytesMut, length: i64, taken: usize) -> Result<Option<Reply>, ProtocolError> {
    if length == -1 {
        from.advance(taken);
        return Ok(Some(Reply::Bulk(None)));
    }
    let bytes = usize::try_from(length).ok().filter(|it| *it <= BULK_MAX);
    let bytes = bytes.ok_or(ProtocolError::ValueTooLong(length))?;
    let Some(behind) = from.get(taken + bytes..taken + bytes + END.len()) else {
        return Ok(None);
    };
    if behind != END {
        return Err(ProtocolError::End);
    }
    from.advance(taken);
    let found = from.split_to(bytes).freeze();
    from.advance(END.len());
    Ok(Some(Reply::Bulk(Some(found))))
}

/// The bytes before the first line terminator, if it has arrived.
fn line(from: &[u8]) -> Result<Option<&[u8]>, ProtocolError> {
    let within = &from[..from.len().min(LINE_MAX + END.len())];
    match within.windows(END.len()).position(|it| it == END) {
        Some(end) => Ok(Some(&from[..end])),
        None if from.len() >= LINE_MAX + END.len() => Err(ProtocolError::LineTooLong),
        None => Ok(None),
    }
}

fn number(line: &[u8]) -> Result<i64, ProtocolError> {
    let text = std::str::from_utf8(line).map_err(|_| ProtocolError::Number)?;
    text.parse().map_err(|_| ProtocolError::Number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(raw: &[u8]) -> Result<Vec<Reply>, ProtocolError> {
        let mut from = BytesMut::from(raw);
        let mut out = Vec::new();
        while let Some(reply) = take(&mut from)? {
            out.push(reply);
        }
        assert!(from.is_empty(), "{from:?} is left");
        Ok(out)
    }

    const REPLIES: &[u8] =
        b"+OK\r\n-ERR no such thing\r\n:-12\r\n$5\r\na\r\nbc\r\n$0\r\n\r\n$-1\r\n";

    fn replies() -> Vec<Reply> {
        vec![
            Reply::Status(Bytes::from_static(b"OK")),
            Reply::Error("ERR no such thing".to_owned()),
            Reply::Integer(-12),
            Reply::Bulk(Some(Bytes::from_static(b"a\r\nbc"))),
            Reply::Bulk(Some(Bytes::new())),
            Reply::Bulk(None),
        ]
    }

    #[test]
    fn replies_are_read_one_after_the_other() {
        assert_eq!(all(REPLIES), Ok(replies()));
    }

    #[test]
    fn replies_parse_the_same_when_fed_byte_by_byte() {
        let mut from = BytesMut::new();
        let mut out = Vec::new();
        for byte in REPLIES {
            from.extend_from_slice(&[*byte]);
            out.extend(take(&mut from).unwrap());
        }
        assert_eq!(out, replies());
        assert!(from.is_empty());
    }

    #[test]
    fn commands_are_length_prefixed_and_binary_safe() {
        let mut out = BytesMut::new();
        command(&mut out, &[b"SET", b"k", b"\r\n\0"]);
        assert_eq!(&out[..], b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\n\r\n\0\r\n");
    }

    #[test]
    fn malformed_and_oversized_replies_are_rejected() {
        assert_eq!(all(b"%1\r\n+OK\r\n"), Err(ProtocolError::Kind(b'%')));
        assert_eq!(all(b":x\r\n"), Err(ProtocolError::Number));
        assert_eq!(all(b":\xff\r\n"), Err(ProtocolError::Number));
        assert_eq!(all(b"$1\r\nabc"), Err(ProtocolError::End));
        assert_eq!(all(b"$-2\r\n"), Err(ProtocolError::ValueTooLong(-2)));
        let huge = format!("${}\r\n", BULK_MAX + 1);
        let too_long = ProtocolError::ValueTooLong(BULK_MAX as i64 + 1);
        assert_eq!(all(huge.as_bytes()), Err(too_long));
        let endless = [&b"+"[..], &vec![b'x'; LINE_MAX + 2]].concat();
        assert_eq!(all(&endless), Err(ProtocolError::LineTooLong));
        let longest = [&b"+"[..], &vec![b'x'; LINE_MAX], END].concat();
        assert_eq!(all(&longest).unwrap().len(), 1);
    }
}
