//! Reads the directory that DynamoDB's "Export to S3" writes. See "DynamoDB table export output format" in its developer guide.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use flate2::CrcReader;
use flate2::bufread::MultiGzDecoder;
use serde::Deserialize;

/// An item of 400 KB has a shorter line, even if every character is escaped.
const LINE_BYTES_MAX: u64 = 4 << 20;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    item_count: Option<u64>,
    output_format: Option<String>,
    export_type: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestEntry {
    item_count: u64,
    data_file_s3_key: PathBuf,
}

pub(super) struct DataFile {
    pub(super) path: PathBuf,
    /// The number of items according to the manifest, if there is one.
    pub(super) items: Option<u64>,
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let listed = fs::read_dir(directory).and_then(|it| it.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<PathBuf> =
        listed.with_context(|| format!("cannot list {}", directory.display()))?;
    paths.retain(|it| {
        it.file_name()
            .is_some_and(|it| !it.as_encoded_bytes().starts_with(b"."))
    });
    paths.sort();
    Ok(paths)
}

/// Parses all JSON values of a file, or returns `None` if it does not exist.
fn manifest<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<Vec<T>>> {
    let read = || -> Result<Vec<T>> {
        Ok(serde_json::Deserializer::from_reader(open(path)?)
            .into_iter()
            .collect::<Result<_, _>>()?)
    };
    path.exists()
        .then(read)
        .transpose()
        .with_context(|| format!("cannot read {}; download it again", path.display()))
}

/// Lists the data files of the export in a directory, and checks that none is missing.
pub(super) fn data_files(directory: &Path) -> Result<Vec<DataFile>> {
    let parent = if directory.ends_with("AWSDynamoDB") {
        directory.to_owned()
    } else {
        directory.join("AWSDynamoDB")
    };
    if parent.is_dir() {
        let mut exports = entries(&parent)?;
        exports.retain(|it| it.is_dir() && !it.ends_with("data"));
        ensure!(
            exports.len() == 1,
            "{} has {} exports; give the directory of one export",
            parent.display(),
            exports.len()
        );
        return files_of(&exports[0]);
    }
    files_of(directory)
}

fn files_of(export: &Path) -> Result<Vec<DataFile>> {
    let summary =
        manifest::<Summary>(&export.join("manifest-summary.json"))?.and_then(|mut it| it.pop());
    if let Some(Summary {
        output_format,
        export_type,
        ..
    }) = &summary
    {
        ensure!(
            output_format
                .as_ref()
                .is_none_or(|it| it == "DYNAMODB_JSON"),
            "the export is not in DynamoDB's JSON format; export with --export-format DYNAMODB_JSON"
        );
        ensure!(
            export_type.as_ref().is_none_or(|it| it == "FULL_EXPORT"),
            "the export is incremental; use a full export"
        );
    }
    let data = export.join("data");
    let Some(listed) = manifest::<ManifestEntry>(&export.join("manifest-files.json"))? else {
        ensure!(
            summary.is_none(),
            "{} lacks manifest-files.json; download the whole export",
            export.display()
        );
        let mut paths = entries(if data.is_dir() { &data } else { export })?;
        paths.retain(|it| {
            it.is_file() && it.extension().is_some_and(|it| it == "json" || it == "gz")
        });
        ensure!(
            !paths.is_empty(),
            "{} is not an export; give the directory that contains manifest-files.json",
            export.display()
        );
        return Ok(paths
            .into_iter()
            .map(|path| DataFile { path, items: None })
            .collect());
    };
    let total = listed
        .iter()
        .try_fold(0u64, |sum, it| sum.checked_add(it.item_count));
    let expected = summary.and_then(|it| it.item_count).or(total);
    ensure!(
        total.is_some() && total == expected,
        "the manifests disagree on the number of items; download the whole export again"
    );
    let file = |entry: ManifestEntry| {
        // Only the file's name is used, so a manifest cannot refer to another directory.
        let path = data.join(entry.data_file_s3_key.file_name().unwrap_or_default());
        match [path.clone(), path.with_extension("")]
            .into_iter()
            .find(|it| it.is_file())
        {
            Some(path) => Ok(DataFile {
                path,
                items: Some(entry.item_count),
            }),
            None => bail!("{path:?} is missing; download the whole export"),
        }
    };
    listed.into_iter().map(file).collect()
}

/// Opens a file, which may be compressed with gzip.
fn open(path: &Path) -> io::Result<Box<dyn BufRead + Send>> {
    let mut reader: Box<dyn BufRead + Send> = Box::new(BufReader::new(File::open(path)?));
    if reader.fill_buf()?.starts_with(b"\x1f\x8b") {
        reader = Box::new(BufReader::new(MultiGzDecoder::new(reader)));
    }
    if reader.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
        reader.consume(BYTE_ORDER_MARK.len());
    }
    Ok(reader)
}

impl DataFile {
    /// Reads the whole file, so that no item of a damaged file is imported. Returns a text that identifies the file's contents.
    pub(super) fn verify(&self) -> Result<String> {
        let mut reader = BufReader::new(CrcReader::new(open(&self.path)?));
        let items = lines(&mut reader).try_fold(0, |count, line| line.map(|_| count + 1))?;
        let expected = self.items.unwrap_or(items);
        ensure!(
            items == expected,
            "it has {items} items, but the manifest lists {expected}"
        );
        let (name, crc) = (
            self.path.file_name().unwrap_or_default().display(),
            reader.get_ref().crc(),
        );
        Ok(format!("{name}/{}/{:08x}", crc.amount(), crc.sum()))
    }

    pub(super) fn lines(&self) -> Result<impl Iterator<Item = Result<(u64, Vec<u8>)>> + use<>> {
        Ok(lines(open(&self.path)?))
    }
}

/// The lines that are not blank, with their numbers.
fn lines(mut reader: impl BufRead) -> impl Iterator<Item = Result<(u64, Vec<u8>)>> {
    let mut read = move |number: u64| -> Result<_> {
        let mut line = Vec::new();
        let length = reader
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)? as u64;
        ensure!(
            length < LINE_BYTES_MAX,
            "line {number} is longer than any item"
        );
        Ok((length > 0).then_some((number, line)))
    };
    (1..)
        .map_while(move |number| read(number).transpose())
        .filter(|it| !it.as_ref().is_ok_and(|it| it.1.trim_ascii().is_empty()))
}
