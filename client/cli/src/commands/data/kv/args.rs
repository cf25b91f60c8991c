//! The arguments of `hansa kv`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use hansa_client::{Etag, Unfinished};

use super::import::args::ImportArgs;
use super::index_query::IndexQueryArgs;
use super::level::{RequestedLevel, wanted};
use super::range::{QueryArgs, RangeArgs, ScanArgs};
use crate::commands::data::fields::FieldsOption;
use crate::connect::options::ConnectionOptions;
use crate::terminal::output::OutputOptions;
use crate::terminal::parse::{ttl, word};
use crate::terminal::text::Encoding;

/// Options of every `kv` and `index` command.
#[derive(Args, Clone, Debug)]
pub(crate) struct KvOptions {
    /// Consistency level: eventual, session, regional or strong. Reads also accept a staleness bound, such as bounded=2s, or a
    /// list of levels in order of preference, each with an optional latency limit, such as
    /// strong@80ms,session,bounded=2s [default: the keyspace's default level]
    #[arg(long, global = true, value_name = "LEVEL", value_parser = wanted, env = "HANSA_LEVEL")]
    pub(crate) level: Option<RequestedLevel>,
    /// Home region of the client; its endpoints are tried first
    #[arg(long, global = true, value_parser = word, env = "HANSA_REGION")]
    pub(crate) region: Option<String>,
    /// Fail instead of falling back to a region other than --region
    #[arg(long, global = true)]
    pub(crate) stay: bool,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    /// Resume the session stored in this file and save it afterward. A missing file is created; an empty file is
    /// rejected
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) session: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
    /// Read and print keys and values as hexadecimal
    #[arg(long, global = true, conflicts_with = "base64")]
    hex: bool,
    /// Read and print keys and values as base64
    #[arg(long, global = true)]
    base64: bool,
    /// Print the receipt to standard error: the node that answered, the level reached, the latency and any merged
    /// writes
    #[arg(long, global = true)]
    pub(crate) explain: bool,
}

impl KvOptions {
    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::of(self.hex, self.base64)
    }
}

/// The arguments that identify a row.
#[derive(Args, Clone, Debug)]
pub(crate) struct KeyArgs {
    /// Name of the keyspace
    pub(crate) keyspace: String,
    /// Partition key
    pub(crate) key: String,
    /// Sort key
    #[arg(long)]
    pub(crate) sort: Option<String>,
    /// Name of the field, in a map keyspace
    #[arg(long, value_name = "NAME")]
    pub(crate) field: Option<String>,
}

/// The type of a map field, for commands that apply to several types.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum FieldKind {
    /// A byte string
    #[default]
    Register,
    /// A 64-bit integer
    Counter,
    /// A boolean; read it with `get` and write it with `turn`
    Flag,
}

/// The new state of a flag.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Switch {
    /// Set the flag; if it is concurrently turned off, on wins
    On,
    /// Clear the flag; a flag that was never written is off
    Off,
}

/// The option of every write command that retries an earlier write.
#[derive(Args, Clone, Debug)]
pub(crate) struct RetryOption {
    /// Retry a write whose outcome was unknown, using the request ID from its error message; the write takes effect
    /// only once
    #[arg(long, value_name = "ID")]
    pub(crate) request_id: Option<Unfinished>,
}

/// The source of the value to write.
#[derive(Args, Clone, Debug)]
pub(crate) struct ValueArgs {
    /// Value to write; `-` reads it from standard input
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<String>,
    /// Read the value from a file
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum KvCommand {
    /// Read a register, counter, quota, distinct count or concurrent values
    #[command(after_help = "\
Examples:
  hansa kv get profiles alice --level strong
  hansa kv get counters views/DE 2026-01-01 --explain
  hansa kv get profiles photo > photo.jpg
  hansa kv get users alice --field visits --type counter")]
    Get {
        #[command(flatten)]
        key: KeyArgs,
        /// Type of the map field; fields with the same name but different types are separate fields
        #[arg(long = "type", value_name = "TYPE", value_enum, requires = "field")]
        kind: Option<FieldKind>,
        /// Sort key; same as --sort
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        #[command(flatten)]
        fields: FieldsOption,
    },
    /// Write a register, or add a value to a key in a multi keyspace
    #[command(after_help = "\
Examples:
  hansa kv put profiles alice 'Anna of Visby' --level eventual
  hansa kv put profiles photo --file photo.jpg
  date | hansa kv put profiles now -
  hansa kv put profiles draft 'temporary text' --ttl 30m
  hansa kv put profiles draft 'corrected text' --keep-ttl --ttl 30m
  hansa kv put drafts letter 'merged version' --context 0123456789abcdef

In a multi keyspace, the new value is stored as a sibling next to the existing values. To replace values instead, \
pass the etag from a `get` to --context. The write then replaces the values that the `get` returned and keeps any \
values written since.")]
    Put {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        value: ValueArgs,
        /// Time to live of the value: a whole number followed by s, m, h or d
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        ttl: Option<Duration>,
        /// Keep the expiration time of the current value; --ttl then applies only if the register has no value
        #[arg(long, conflicts_with = "context")]
        keep_ttl: bool,
        /// In a multi keyspace, replace the values returned by the read with this etag
        #[arg(long, value_name = "ETAG")]
        context: Option<Etag>,
        /// Number of additional regions that must store the write durably before it is acknowledged
        #[arg(long, value_name = "N", default_value_t = 0)]
        ack_regions: u8,
        #[command(flatten)]
        again: RetryOption,
    },
    /// Delete a register or its siblings, or reset a counter
    #[command(after_help = "\
Deleting a counter cancels the increments that the node has seen, so concurrent increments are kept.

Example:
  hansa kv delete profiles alice --level strong")]
    Delete {
        #[command(flatten)]
        key: KeyArgs,
        /// Type of the map field: register or counter
        #[arg(long = "type", value_name = "TYPE", value_enum, requires = "field")]
        kind: Option<FieldKind>,
        /// Sort key; same as --sort
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        /// In a multi keyspace, delete only the values returned by the read with this etag [default: all values that
        /// the node sees]
        #[arg(long, value_name = "ETAG")]
        context: Option<Etag>,
        #[command(flatten)]
        again: RetryOption,
    },
    /// Extend the expiration time of a register, without changing its value
    #[command(after_help = "\
A touch never restores a deleted row, never overrides a concurrent put or delete, and never moves the expiration time \
earlier. Exits with code 1 if the register is absent or has expired.

Example:
  hansa kv touch profiles draft --ttl 30m")]
    Touch {
        #[command(flatten)]
        key: KeyArgs,
        /// Minimum time to live from now: a whole number followed by s, m, h or d [default: the keyspace's time to live]
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        ttl: Option<Duration>,
    },
    /// Delete a whole partition key, set or map, and print the number of deleted rows
    #[command(after_help = "\
Without --sort and --field, the command deletes the rows of all sort keys. With --sort, it deletes one set or map. \
With --field, it deletes the elements of one set field of a map. Rows that are added concurrently are kept. At \
level strong, it deletes every row whose strong write was acknowledged before the command, in any region.

The command is not atomic. If it fails, some rows may have been deleted; run it again to delete the remaining rows.

Examples:
  hansa kv clear carts alice
  hansa kv clear carts alice --sort saved
  hansa kv clear customers alice --field tags")]
    Clear {
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Write or delete a register if a condition holds (compare-and-set)
    #[command(
        group(ArgGroup::new("expect").required(true)),
        after_help = "\
The operation always runs at level strong. Exits with code 1 if the condition does not hold.

Examples:
  hansa kv cas profiles alice taken --if-absent
  hansa kv cas profiles alice Riga --if-value Visby
  hansa kv cas profiles alice --delete --if-etag 0123456789abcdef"
    )]
    Cas {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        value: ValueArgs,
        /// Delete the register instead of writing a value
        #[arg(long, conflicts_with_all = ["value", "file"])]
        delete: bool,
        /// Require that the register has no value
        #[arg(long, group = "expect")]
        if_absent: bool,
        /// Require that the register has this etag (version)
        #[arg(long, value_name = "ETAG", group = "expect")]
        if_etag: Option<Etag>,
        /// Require that the register has this value; `-` reads it from standard input, unless the new value is also
        /// read from there
        #[arg(long, value_name = "VALUE", group = "expect")]
        if_value: Option<String>,
        /// Time to live of the new value: a whole number followed by s, m, h or d
        #[arg(long, value_name = "TIME", value_parser = ttl, conflicts_with = "delete")]
        ttl: Option<Duration>,
        /// Keep the expiration time of the current value; --ttl then applies only if the register has no value
        #[arg(long, conflicts_with = "delete")]
        keep_ttl: bool,
        #[command(flatten)]
        again: RetryOption,
    },
    /// Increment or decrement a counter or a quota
    #[command(after_help = "\
Examples:
  hansa kv incr stock TEA-01/LUB 5
  hansa kv incr stock TEA-01/LUB -1 --level strong
  hansa kv incr tickets monday -2

A quota never goes below zero: a decrement that exceeds the remaining amount is rejected.

Exit code 4 means that the increment may or may not have been applied. Repeat the same command with the --request-id \
from the error message. The retry applies the increment only if the first attempt did not. With -o json, the ID is in \
`error.unfinished`. For example:
  hansa kv incr stock TEA-01/LUB 5 --request-id 4711-1-116923000000000/eventual/eu-central-1")]
    Incr {
        #[command(flatten)]
        key: KeyArgs,
        /// Amount to add; may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        #[command(flatten)]
        again: RetryOption,
    },
    /// Add an element to a set, or an item to a distinct count
    #[command(
        after_help = "Examples:\n  hansa kv add carts alice 'TEA-01 x2'\n  hansa kv add visitors home alice"
    )]
    Add {
        #[command(flatten)]
        element: ElementArgs,
        #[command(flatten)]
        again: RetryOption,
    },
    /// Remove an element from a set
    #[command(after_help = "Example:\n  hansa kv remove carts alice 'TEA-01 x2'")]
    Remove {
        #[command(flatten)]
        element: ElementArgs,
        #[command(flatten)]
        again: RetryOption,
    },
    /// Turn a flag in a map on or off
    #[command(after_help = "Example:\n  hansa kv turn users alice on --field newsletter")]
    Turn {
        #[command(flatten)]
        key: KeyArgs,
        /// New state of the flag
        #[arg(value_enum)]
        to: Switch,
        #[command(flatten)]
        again: RetryOption,
    },
    /// List the fields of a map
    #[command(after_help = "\
The bounds and the order apply to the field names.

Examples:
  hansa kv fields users alice
  hansa kv fields users alice --gte name --keys-only")]
    Fields {
        #[command(flatten)]
        key: KeyArgs,
        /// Sort key; same as --sort
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        #[command(flatten)]
        range: RangeArgs,
        /// Print the fields without their values
        #[arg(long, conflicts_with = "count")]
        keys_only: bool,
        #[command(flatten)]
        fields: FieldsOption,
    },
    /// Check whether a set contains an element; exits with code 1 if it does not
    #[command(after_help = "Example:\n  hansa kv contains carts alice 'TEA-01 x2' --level strong")]
    Contains(ElementArgs),
    /// Change several rows of one partition key atomically
    #[command(after_help = "\
Either all changes are applied or none. Atomic writes run at level eventual or session; in a bundle keyspace they run \
at level strong and can have conditions.

Examples:
  hansa kv atomic accounts anna --put cash 90 --put debt 10 --delete pledge
  hansa kv atomic stock TEA-01 --incr LUB -5 --incr VIS 5 --level session
  hansa kv atomic ledgers anna --if-value cash 100 --put cash 90 --put debt 10
  hansa kv atomic --file changes.jsonl

The file given to --file contains one change per line, in the JSON format of `hansa kv import`. All lines must name \
the same keyspace and partition key.")]
    Atomic(AtomicArgs),
    /// Read, check and write up to 100 registers in one transaction
    #[command(after_help = TRANSACT_HELP)]
    Transact {
        /// JSON file with the items; `-` reads standard input
        file: PathBuf,
        #[command(flatten)]
        again: RetryOption,
    },
    /// List the elements of a set
    #[command(after_help = "\
The bounds and the order apply to the elements.

Examples:
  hansa kv members carts alice --limit 20
  hansa kv members carts alice --gte TEA --count

The output escapes backslashes, control characters, format characters and invalid UTF-8, for example as `\\\\`, \
`\\t`, `\\u{202e}` and `\\xff`. Use --hex, --base64 or -o json to get the exact bytes.")]
    Members {
        #[command(flatten)]
        key: KeyArgs,
        /// Sort key; same as --sort
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// List rows of a keyspace or of one partition key
    #[command(after_help = "\
The bounds and the order apply to the sort keys, and require a partition key.

At level strong, the rows reflect all strong writes that were acknowledged before the command, in any region. A \
scan is not a snapshot at any level. The same applies to `query`, `members`, `fields` and `export`.

Examples:
  hansa kv scan profiles --limit 20
  hansa kv scan profiles --limit 20 --start-after alice
  hansa kv scan profiles --slice 0/4 --level strong
  hansa kv scan profiles --partition-keys
  hansa kv scan drafts --conflicts

The output escapes backslashes, control characters, format characters and invalid UTF-8. Use --hex, --base64 or -o \
json to get the exact bytes.")]
    Scan(ScanArgs),
    /// List the rows of one partition key, ordered by sort key
    #[command(after_help = "\
Examples:
  hansa kv query counters views/DE --gte 2026-03 --lt 2026-06 --descending
  hansa kv query counters views/DE --prefix 2026-01 -o jsonl")]
    Query(QueryArgs),
    // `hansa index query` runs as this command.
    #[command(skip)]
    QueryIndex(Box<IndexQueryArgs>),
    /// Import writes from a JSON, CSV or TSV file
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Export keyspaces as JSON lines that `import` can read
    #[command(after_help = "\
An export is not a snapshot: each row appears as it was when it was read. With --level strong, it reflects all strong \
writes that were acknowledged before the command. Keyspaces of type distinct cannot be exported; use `hansa backup create` for them.

Exits with code 1 if the export lacks a value, because it is limited to some fields and the value is not a JSON object.

Example:
  hansa kv export profiles carts > backup.jsonl")]
    Export {
        /// Names of the keyspaces to export
        #[arg(required = true)]
        keyspaces: Vec<String>,
        #[command(flatten)]
        fields: FieldsOption,
    },
}

const TRANSACT_HELP: &str = "\
The transaction runs at level strong, and applies all changes or none. The file is a JSON object with a list of items. \
This one moves 30 from anna to bert if anna has enough:
  {\"items\": [
    {\"keyspace\": \"accounts\", \"key\": \"anna\", \"at_least\": 30, \"add\": -30},
    {\"keyspace\": \"accounts\", \"key\": \"bert\", \"add\": 30}
  ]}

Each item names a different row, and has at most one condition and one change. Its fields are:
  keyspace  name of a register or map keyspace
  key       partition key
  sort      sort key (optional)
  field     name of a register field, in a map keyspace
  found     condition: the row has a value (true) or is absent (false)
  etag      condition: the row has this version, in hexadecimal
  value     condition: the row has this value
  at_least  condition: the value is a decimal integer of at least this number
  put       change: write this value
  delete    change: delete the value (true)
  add       change: add this number to a decimal integer, which keeps its expiration time unless ttl_ms is given
  ttl_ms    time to live of the written value, in milliseconds
  keep_ttl  keep the expiration time of the current value, if there is one (true)
  read      print the row as it was before the transaction (true)

For `at_least` and `add`, an absent value counts as 0. Keys and values are strings, to which --hex and --base64 apply. \
For binary data, you can also write `{\"base64\": \"/w==\"}`, or append `_base64` to the field's name.

The command also accepts the items of an HTTP request that uses these names. The HTTP API does not accept a \
hexadecimal `etag` or the `_base64` names, and needs `field` in the form `{\"register\": \"NAME\"}`.

The output has a line for each read and each write, with `\\absent` for an absent value. If a condition fails, the \
command lists the failed items and exits with code 1. After exit code 4, repeat the command within ten minutes with \
the --request-id from the error message.

Examples:
  hansa kv transact transfer.json
  cat transfer.json | hansa kv transact - -o json";

const IMPORT_HELP: &str = "\
Without --key, each JSON object is one write, in the format that `hansa kv export` prints. Objects can be on one line \
each, span several lines, or be the entries of an array. For example:
  {\"keyspace\":\"profiles\",\"key\":\"alice\",\"op\":\"put\",\"value\":\"Anna\"}

The fields are:
  keyspace       name of the keyspace
  key            partition key
  sort           sort key (optional)
  field          name of the field, in a map keyspace
  op             put (with value), delete, incr (with amount), add or remove (with element),
                 or turn_on (with field)
  expires_at_ms  expiry time of a put, as Unix time in milliseconds; expired values are skipped.
                 Without this field, the keyspace's time to live applies
  home           ignored

For binary data, use key_base64, sort_base64, field_base64, value_base64 or element_base64 instead of the string \
field.

With --keyspace and --key, the file contains plain records: JSON objects, or CSV or TSV rows below a header. Options \
such as --key select fields or columns by name. Cells are imported as strings. An ambiguous number, such as 12,5, is \
rejected unless --cells specifies how to interpret it. Records with the same key are rejected without --last-wins, except \
with --amount or --element. A last row that looks like a totals row is rejected without --last-row.

With only --keyspace, the file is an export of one keyspace, and its rows are copied into the named keyspace.

Writes to the same row are applied in file order. The input is validated completely before the first write, unless it \
is a pipe and --keyspace is not given. \
After a failed line or Ctrl-C, the import starts no further writes. The error then lists every line that was not \
applied or may have been applied, and gives the --lines value with which the same command resumes. Importing an \
`incr` line twice applies the increment twice.

If the import stops early, it exits with code 4 if any line has an unknown outcome, otherwise with code 6 if some \
lines were applied, and otherwise with the code of the failure.

Examples:
  hansa kv import backup.jsonl --level eventual
  hansa kv export carts | hansa kv import - --endpoint http://127.0.0.1:8101
  hansa kv export carts | hansa kv import - --keyspace carts-2
  hansa kv import customers.csv --keyspace profiles --key id
  hansa kv import customers.json --keyspace profiles --key id --value address
  hansa kv import articles.csv --keyspace profiles --key sku --cells comma --convert price
  hansa kv import stock.tsv --keyspace stock --key article --amount pieces --cells comma";

/// Arguments of an atomic write to rows under one partition key.
#[derive(Args, Clone, Debug)]
pub(crate) struct AtomicArgs {
    /// Name of the keyspace
    #[arg(required_unless_present = "file", requires = "key")]
    pub(crate) keyspace: Option<String>,
    /// Partition key
    pub(crate) key: Option<String>,
    /// Write a value to the register with this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "VALUE"], allow_hyphen_values = true)]
    pub(crate) put: Vec<String>,
    /// Delete the register, or reset the counter, with this sort key
    #[arg(long, value_name = "SORT", allow_hyphen_values = true)]
    pub(crate) delete: Vec<String>,
    /// Add an amount, which may be negative, to the counter with this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "BY"], allow_hyphen_values = true)]
    pub(crate) incr: Vec<String>,
    /// Add an element to the set with this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "ELEMENT"], allow_hyphen_values = true)]
    pub(crate) add: Vec<String>,
    /// Remove an element from the set with this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "ELEMENT"], allow_hyphen_values = true)]
    pub(crate) remove: Vec<String>,
    /// Require that the register with this sort key has this value (bundle keyspaces only)
    #[arg(long, num_args = 2, value_names = ["SORT", "VALUE"], allow_hyphen_values = true)]
    pub(crate) if_value: Vec<String>,
    /// Require that the register with this sort key has no value (bundle keyspaces only)
    #[arg(long, value_name = "SORT", allow_hyphen_values = true)]
    pub(crate) if_absent: Vec<String>,
    /// Require that the bundle has this etag (bundle keyspaces only)
    #[arg(long, value_name = "ETAG")]
    pub(crate) if_etag: Option<Etag>,
    /// Read the changes from a file with one JSON object per line; `-` reads standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keyspace", "put", "delete", "incr", "add", "remove"])]
    pub(crate) file: Option<PathBuf>,
    /// Time to live of the values written with --put: a whole number followed by s, m, h or d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    pub(crate) ttl: Option<Duration>,
    /// Keep the expiration time of each value that a put replaces; --ttl then applies only to registers without a value
    #[arg(long)]
    pub(crate) keep_ttl: bool,
    /// Number of additional regions that must store the write durably before it is acknowledged
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) ack_regions: u8,
    #[command(flatten)]
    pub(crate) again: RetryOption,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ElementArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Element; `-` reads it from standard input
    #[arg(allow_hyphen_values = true)]
    pub(crate) element: String,
}
