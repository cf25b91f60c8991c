//! The input file of `hansa kv import` and `hansa kv atomic`. Each *record* (a JSON object or a CSV row) describes one
//! write.

use std::io::{self, BufRead as _, Cursor, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use encoding_rs::Encoding;

use super::args::RecordArgs;
use super::csv::CsvReader;
use super::json::{BYTES_MAX, JsonReader};
use super::source::Source;
use super::text::{Text, text_of};
use super::warnings::Warnings;
use crate::commands::data::kv::line::Write;
use crate::terminal::exit::Failure;

/// The error message for input that is not UTF-8.
pub(super) const TEXT_ADVICE: &str = "the text is not valid UTF-8: save the file as UTF-8, or specify its encoding, such as \
     --encoding windows-1252";

/// The error message for an object or a cell that is too long.
pub(super) const TOO_LONG: &str =
    "the record is longer than 8 MiB, but a value can be at most 1 MiB";

/// A record's line number (or its position in a JSON array), and the parsed write or the parse error.
pub(crate) type Item = (u64, Result<Write, String>);

/// An iterator over the records of one file format.
pub(super) trait Parser: Iterator<Item = Item> + Send {
    /// Whether the last item was an error after which the rest of the input cannot be read.
    fn is_stuck(&self) -> bool;
}

/// The source of the writes.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    /// The name to use in messages.
    pub(crate) name: String,
    /// The unit of the record numbers: lines, or entries of an array.
    pub(crate) unit: &'static str,
    /// The file size in bytes, or 0 if it is unknown.
    pub(crate) size: u64,
    pub(super) warnings: Warnings,
    taken: Arc<AtomicU64>,
}

impl Origin {
    /// Bytes read so far.
    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Builds the error for the record with this number.
    pub(crate) fn wrong(&self, number: u64, what: &str) -> Failure {
        Failure::local(format!("{}, {} {number}: {what}", self.name, self.unit))
    }
}

/// Opens the file at `path`, or standard input for `-`, and decodes it to UTF-8.
pub(crate) fn open_text(
    path: &Path,
    encoding: Option<&'static Encoding>,
) -> Result<(Origin, Text), Failure> {
    decode(Source::open(path)?, encoding)
}

fn decode(source: Source, encoding: Option<&'static Encoding>) -> Result<(Origin, Text), Failure> {
    let origin = Origin {
        name: source.name,
        unit: "line",
        size: source.size,
        warnings: Warnings::default(),
        taken: Arc::default(),
    };
    let text = text_of(source.bytes, encoding, Arc::clone(&origin.taken))
        .map_err(|error| Failure::local(format!("{}: {error}", origin.name)))?;
    Ok((origin, text))
}

/// An iterator over the writes of an input file.
pub(crate) struct ChangeReader {
    pub(crate) origin: Origin,
    items: Box<dyn Parser>,
}

impl ChangeReader {
    /// Opens the file at `path`, or standard input for `-`. Without `records`, the input must contain writes in the format of
    /// `hansa kv export`.
    pub(crate) fn open(
        path: &Path,
        encoding: Option<&'static Encoding>,
        records: Option<&RecordArgs>,
    ) -> Result<ChangeReader, Failure> {
        ChangeReader::of(Source::open(path)?, encoding, records)
    }

    /// Like [`ChangeReader::open`], for an open source.
    pub(super) fn of(
        source: Source,
        encoding: Option<&'static Encoding>,
        records: Option<&RecordArgs>,
    ) -> Result<ChangeReader, Failure> {
        let (mut origin, mut text) = decode(source, encoding)?;
        let failed = |error: io::Error| Failure::local(format!("{}: {error}", origin.name));
        let mut table = None;
        if let Some(args) = records {
            let (head, is_json) = detect_json(&mut text).map_err(failed)?;
            text = Box::new(Cursor::new(head).chain(text));
            // The first line of a CSV file may happen to look like JSON. The CSV options `--separator` and `--skip-lines` therefore
            // override the detection and select the CSV parser.
            if !is_json || args.separator.is_some() || args.skip_lines.is_some() {
                table = Some(args);
            } else if args.quotes.is_some() || args.cells.is_some() || args.last_row.is_some() {
                return Err(Failure::local(format!(
                    "{} contains JSON: remove --quotes, --cells, --convert and --last-row, which \
                     apply only to CSV and TSV",
                    origin.name
                )));
            }
        }
        let items: Box<dyn Parser> = match table {
            Some(args) => {
                let rows = CsvReader::new(text, args, &origin.warnings);
                Box::new(rows.map_err(|(line, what)| origin.wrong(line, &what))?)
            }
            None => {
                let objects = JsonReader::new(text, records.cloned()).map_err(failed)?;
                origin.unit = objects.unit();
                Box::new(objects)
            }
        };
        Ok(ChangeReader { origin, items })
    }

    /// See [`Parser::is_stuck`].
    pub(super) fn is_stuck(&self) -> bool {
        self.items.is_stuck()
    }
}

/// Reads the first two characters that are not whitespace. Returns the bytes that were read, and whether they start a
/// JSON object or an array of objects. One character is not enough, because a header can start with `[id]`.
fn detect_json(text: &mut Text) -> io::Result<(Vec<u8>, bool)> {
    let (mut head, mut start) = (Vec::new(), Vec::new());
    while start.len() < 2
        && head.len() < BYTES_MAX
        && let Some(&byte) = text.fill_buf()?.first()
    {
        text.consume(1);
        head.push(byte);
        if !byte.is_ascii_whitespace() {
            start.push(byte);
        }
    }
    let is_json = matches!(start[..], [b'{', b'"' | b'}'] | [b'[', b'{' | b']']);
    Ok((head, is_json))
}

impl Iterator for ChangeReader {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        self.items.next()
    }
}
