//! The options that select a range of rows, fields or elements.

use clap::Args;
use hansa_client::{Call, Key, Paged};

use crate::commands::data::fields::FieldsOption;
use crate::terminal::exit::Failure;
use crate::terminal::parse::non_empty;
use crate::terminal::text::Encoding;

/// The maximum page size.
const PAGE_SIZE: usize = 1000;

#[derive(Args, Clone, Debug)]
pub(crate) struct RangeArgs {
    /// Inclusive lower bound
    #[arg(long, value_name = "BOUND", value_parser = non_empty, conflicts_with = "gt")]
    gte: Option<String>,
    /// Exclusive lower bound
    #[arg(long, value_name = "BOUND", value_parser = non_empty)]
    gt: Option<String>,
    /// Inclusive upper bound
    #[arg(long, value_name = "BOUND", conflicts_with = "lt")]
    lte: Option<String>,
    /// Exclusive upper bound
    #[arg(long, value_name = "BOUND")]
    lt: Option<String>,
    /// List in descending order
    #[arg(long)]
    descending: bool,
    /// Maximum number of results to print or count
    #[arg(long, value_name = "N")]
    pub(super) limit: Option<usize>,
    /// Print only the number of results
    #[arg(long)]
    pub(super) count: bool,
}

impl RangeArgs {
    /// Adds the options to a call.
    ///
    /// Except with `--count`, `--limit` only sets the page size, and the caller stops after enough rows.
    pub(super) fn apply<R: Paged>(
        &self,
        encoding: Encoding,
        mut call: Call<R>,
    ) -> Result<Call<R>, Failure> {
        if let Some(bound) = &self.gte {
            call = call.gte(encoding.decode(bound)?);
        }
        if let Some(bound) = &self.gt {
            call = call.gt(encoding.decode(bound)?);
        }
        if let Some(bound) = &self.lte {
            call = call.lte(encoding.decode(bound)?);
        }
        if let Some(bound) = &self.lt {
            call = call.lt(encoding.decode(bound)?);
        }
        if self.descending {
            call = call.descending();
        }
        Ok(match self.limit {
            Some(limit) if self.count => call.limit(limit.max(1) as u64),
            limit => call.page_size(page_size(limit)),
        })
    }
}

/// The page size for a list of at most `limit` rows.
pub(super) fn page_size(limit: Option<usize>) -> u32 {
    limit.unwrap_or(PAGE_SIZE).clamp(1, PAGE_SIZE) as u32
}

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct StartAfterArgs {
    /// Start after the row with this partition key, in the order of the listing; the row need not exist
    #[arg(long, value_name = "KEY", value_parser = non_empty)]
    start_after: Option<String>,
    /// Sort key of the --start-after row
    #[arg(long, value_name = "SORT", requires = "start_after")]
    start_after_sort: Option<String>,
}

impl StartAfterArgs {
    pub(super) fn key(&self, encoding: Encoding) -> Result<Option<Key>, Failure> {
        let Some(partition) = &self.start_after else {
            return Ok(None);
        };
        let sort = self.start_after_sort.as_deref().unwrap_or_default();
        Ok(Some(Key::from((
            encoding.decode(partition)?,
            encoding.decode(sort)?,
        ))))
    }
}

/// One of several disjoint parts of a scan.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slice {
    pub(super) number: u32,
    pub(super) count: u32,
}

fn slice(text: &str) -> Result<Slice, String> {
    let parsed = text.split_once('/').and_then(|(number, count)| {
        let (number, count): (u32, u32) = (number.parse().ok()?, count.parse().ok()?);
        (number < count).then_some(Slice { number, count })
    });
    parsed.ok_or_else(|| "expected I/N, such as 0/4, where I is from 0 to N - 1".to_owned())
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ScanArgs {
    /// Name of the keyspace
    pub(super) keyspace: String,
    /// List only the rows of this partition key, ordered by sort key
    #[arg(value_parser = non_empty)]
    pub(super) key: Option<String>,
    /// List only rows whose sort key starts with this prefix
    #[arg(long, value_parser = non_empty, requires = "key")]
    pub(super) prefix: Option<String>,
    /// List only rows whose partition key starts with this prefix
    #[arg(long, conflicts_with = "key", value_name = "PREFIX", value_parser = non_empty)]
    pub(super) key_prefix: Option<String>,
    /// List only rows that have several concurrent values (siblings)
    #[arg(long, conflicts_with_all = ["count", "keys_only", "partition_keys"])]
    pub(super) conflicts: bool,
    #[command(flatten)]
    pub(super) range: RangeArgs,
    #[command(flatten)]
    pub(super) start: StartAfterArgs,
    /// Scan only part I of N disjoint parts, numbered from 0, so that several commands can share the work; N is at most the
    /// keyspace's number of shards
    #[arg(long, value_name = "I/N", value_parser = slice, conflicts_with = "key")]
    pub(super) slice: Option<Slice>,
    /// Print the keys of the rows without their values
    #[arg(long, conflicts_with = "count")]
    pub(super) keys_only: bool,
    /// Print each partition key once
    #[arg(long, conflicts_with_all = ["key", "count", "keys_only"])]
    pub(super) partition_keys: bool,
    #[command(flatten)]
    pub(super) fields: FieldsOption,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct QueryArgs {
    /// Name of the keyspace
    pub(super) keyspace: String,
    /// Partition key
    #[arg(value_parser = non_empty)]
    key: String,
    /// List only rows whose sort key starts with this prefix
    #[arg(long, value_parser = non_empty)]
    prefix: Option<String>,
    #[command(flatten)]
    range: RangeArgs,
    /// Print the keys of the rows without their values
    #[arg(long, conflicts_with = "count")]
    keys_only: bool,
    #[command(flatten)]
    fields: FieldsOption,
}

impl QueryArgs {
    /// Returns the scan of this partition key.
    pub(super) fn into_scan(self) -> ScanArgs {
        ScanArgs {
            keyspace: self.keyspace,
            key: Some(self.key),
            prefix: self.prefix,
            key_prefix: None,
            conflicts: false,
            range: self.range,
            start: StartAfterArgs::default(),
            slice: None,
            keys_only: self.keys_only,
            partition_keys: false,
            fields: self.fields,
        }
    }
}
