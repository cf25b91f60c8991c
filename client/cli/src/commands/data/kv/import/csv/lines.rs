//! Reads text line by line, and lets the parser look ahead before it consumes a line.

use std::collections::VecDeque;
use std::io::BufRead as _;

use crate::commands::data::kv::import::file::TOO_LONG;
use crate::commands::data::kv::import::json::BYTES_MAX;
use crate::commands::data::kv::import::text::Text;

/// A byte-order mark. In concatenated files, it can appear at the start of any line.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// One line of a file.
pub(super) struct Line {
    pub(super) content: Vec<u8>,
    /// LF, CR LF or CR. Empty if the file ends without a line break.
    pub(super) ending: &'static [u8],
}

/// The lines that have not been consumed yet.
pub(super) struct Lines {
    text: Text,
    ahead: VecDeque<Line>,
    number: u64,
    /// The first read error. A failed read loses part of a line, so all later reads return the same error.
    error: Option<String>,
}

impl Lines {
    pub(super) fn new(text: Text) -> Lines {
        Lines {
            text,
            ahead: VecDeque::new(),
            number: 1,
            error: None,
        }
    }

    /// Returns the number of the next line, counted from 1.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the line that is `offset` lines below the next line, or `None` if the file ends before it.
    pub(super) fn peek(&mut self, offset: usize) -> Result<Option<&Line>, String> {
        while self.ahead.len() <= offset {
            if let Some(error) = &self.error {
                return Err(error.clone());
            }
            match self.read() {
                Ok(Some(line)) => self.ahead.push_back(line),
                Ok(None) => break,
                Err(error) => self.error = Some(error),
            }
        }
        Ok(self.ahead.get(offset))
    }

    /// Consumes lines that [`Lines::peek`] has returned.
    pub(super) fn consume(&mut self, count: usize) {
        self.ahead.drain(..count);
        self.number += count as u64;
    }

    fn read(&mut self) -> Result<Option<Line>, String> {
        let mut content = Vec::new();
        let last = loop {
            let ready = self.text.fill_buf().map_err(|error| error.to_string())?;
            let end = ready.iter().position(|byte| b"\r\n".contains(byte));
            let (length, last) = (end.unwrap_or(ready.len()), end.map(|at| ready[at]));
            let is_complete = ready.is_empty() || last.is_some();
            content.extend_from_slice(&ready[..length]);
            self.text.consume(length + usize::from(last.is_some()));
            if content.len() > BYTES_MAX {
                return Err(TOO_LONG.to_owned());
            }
            if is_complete {
                break last;
            }
        };
        let ending: &[u8] = match last {
            None if content.is_empty() => return Ok(None),
            None => b"",
            Some(b'\n') => b"\n",
            Some(_) => match self.text.fill_buf().map_err(|error| error.to_string())? {
                [b'\n', ..] => {
                    self.text.consume(1);
                    b"\r\n"
                }
                _ => b"\r",
            },
        };
        if content.starts_with(BYTE_ORDER_MARK) {
            content.drain(..BYTE_ORDER_MARK.len());
        }
        Ok(Some(Line { content, ending }))
    }
}
