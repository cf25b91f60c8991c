//! The arguments of `hansa kv`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use hansa_client::{Etag, Unfinished};

use super::import::ImportArgs;
use super::ttl;

/// Names a row.
#[derive(Args, Clone, Debug)]
pub(crate) struct KeyArgs {
    /// The keyspace
    pub(crate) keyspace: String,
    /// The partition key
    pub(crate) key: String,
    /// The sort key
    #[arg(long)]
    pub(crate) sort: Option<String>,
    /// Map keyspaces: the field
    #[arg(long, value_name = "NAME")]
    pub(crate) field: Option<String>,
}

/// What a field holds, where the command alone does not say it.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum FieldKind {
    /// Bytes
    #[default]
    Register,
    /// A number
    Counter,
    /// On or off; only `get` reads it, `turn` writes it
    Flag,
}

/// What a flag is turned to.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Switch {
    /// A concurrent one wins over an off
    On,
    /// The default
    Off,
}

/// Of every write: which earlier one it repeats.
#[derive(Args, Clone, Debug)]
pub(crate) struct Again {
    /// Repeat the same write, whose outcome was unknown, under the id that its error named: it takes effect once
    #[arg(long, value_name = "ID")]
    pub(crate) request_id: Option<Unfinished>,
}

/// Where a value comes from.
#[derive(Args, Clone, Debug)]
pub(crate) struct ValueArgs {
    /// The value; `-` reads standard input
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<String>,
    /// Read the value from a file
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum KvCommand {
    /// Read a register, a counter, an estimate or siblings
    #[command(after_help = "\
Examples:
  hansa kv get profiles alice --level strong
  hansa kv get counters views/DE 2026-01-01 --explain
  hansa kv get profiles photo > photo.jpg
  hansa kv get users alice --field visits --type counter")]
    Get {
        #[command(flatten)]
        key: KeyArgs,
        /// What the field holds: the same name with another type is another field
        #[arg(long = "type", value_name = "TYPE", value_enum, requires = "field")]
        kind: Option<FieldKind>,
        /// The sort key, shorter
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
    },
    /// Write a register, or a sibling
    #[command(after_help = "\
Examples:
  hansa kv put profiles alice 'Anna of Visby' --level eventual
  hansa kv put profiles photo --file photo.jpg
  date | hansa kv put profiles now -
  hansa kv put profiles draft 'not for long' --ttl 30m
  hansa kv put drafts letter 'both versions in one' --context 0123456789abcdef

In a multi keyspace a value becomes a sibling of what is there. --context with the etag of a `get` replaces \
what that `get` showed, and nothing that was written meanwhile.")]
    Put {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        value: ValueArgs,
        /// Let it end after this time: a whole number and s, m, h or d
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        ttl: Option<Duration>,
        /// Multi keyspaces: replace what the read with this etag showed
        #[arg(long, value_name = "ETAG")]
        context: Option<Etag>,
        /// Further regions that must have it durably before the reply
        #[arg(long, value_name = "N", default_value_t = 0)]
        ack_regions: u8,
        #[command(flatten)]
        again: Again,
    },
    /// Delete a register or siblings, or take a counter's value off it
    #[command(after_help = "Example:\n  hansa kv delete profiles alice --level strong")]
    Delete {
        #[command(flatten)]
        key: KeyArgs,
        /// What the field holds: register or counter
        #[arg(long = "type", value_name = "TYPE", value_enum, requires = "field")]
        kind: Option<FieldKind>,
        /// The sort key, shorter
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        /// Multi keyspaces: delete what the read with this etag showed; else all that is seen
        #[arg(long, value_name = "ETAG")]
        context: Option<Etag>,
        #[command(flatten)]
        again: Again,
    },
    /// Write or delete a register if it is as expected; always strong
    #[command(
        group(ArgGroup::new("expect").required(true)),
        after_help = "\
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
        /// Delete instead of writing
        #[arg(long, conflicts_with_all = ["value", "file"])]
        delete: bool,
        /// Only if nothing is there
        #[arg(long, group = "expect")]
        if_absent: bool,
        /// Only if this is its version
        #[arg(long, value_name = "ETAG", group = "expect")]
        if_etag: Option<Etag>,
        /// Only if these are its bytes; `-` reads standard input, which then can not be the value, too
        #[arg(long, value_name = "VALUE", group = "expect")]
        if_value: Option<String>,
        /// Let what is written end after this time: a whole number and s, m, h or d
        #[arg(long, value_name = "TIME", value_parser = ttl, conflicts_with = "delete")]
        ttl: Option<Duration>,
        #[command(flatten)]
        again: Again,
    },
    /// Add to a counter, or to a quota, of which no more is taken than there is
    #[command(after_help = "\
Examples:
  hansa kv incr stock TEA-01/LUB 5
  hansa kv incr stock TEA-01/LUB -1 --level strong
  hansa kv incr tickets monday -2

After exit code 4 nobody knows whether it was counted. The same command with --request-id finds out, and counts it if it was \
not; with -o json the id stands in `error.unfinished`:
  hansa kv incr stock TEA-01/LUB 5 --request-id 4711-1-116923000000000/eventual/eu-central-1")]
    Incr {
        #[command(flatten)]
        key: KeyArgs,
        /// How much; may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        #[command(flatten)]
        again: Again,
    },
    /// Add an element to a set, or count an item once
    #[command(
        after_help = "Examples:\n  hansa kv add carts alice 'TEA-01 x2'\n  hansa kv add visitors home alice"
    )]
    Add {
        #[command(flatten)]
        element: ElementArgs,
        #[command(flatten)]
        again: Again,
    },
    /// Remove an element from a set
    #[command(after_help = "Example:\n  hansa kv remove carts alice 'TEA-01 x2'")]
    Remove {
        #[command(flatten)]
        element: ElementArgs,
        #[command(flatten)]
        again: Again,
    },
    /// Turn a flag of a map on or off
    #[command(after_help = "Example:\n  hansa kv turn users alice on --field newsletter")]
    Turn {
        #[command(flatten)]
        key: KeyArgs,
        /// To what
        #[arg(value_enum)]
        to: Switch,
        #[command(flatten)]
        again: Again,
    },
    /// List the fields of a map; levels eventual and session
    #[command(after_help = "Example:\n  hansa kv fields users alice")]
    Fields {
        #[command(flatten)]
        key: KeyArgs,
        /// The sort key, shorter
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        /// At most this many rows
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Ask whether an element is in a set; exit code 1 when it is not
    #[command(after_help = "Example:\n  hansa kv contains carts alice 'TEA-01 x2' --level strong")]
    Contains(ElementArgs),
    /// Change several rows of one partition key: all of them or none; levels eventual and session, bundles strong
    #[command(after_help = "\
Examples:
  hansa kv atomic accounts anna --put cash 90 --put debt 10 --delete pledge
  hansa kv atomic stock TEA-01 --incr LUB -5 --incr VIS 5 --level session
  hansa kv atomic ledgers anna --if-value cash 100 --put cash 90 --put debt 10
  hansa kv atomic --file changes.jsonl

A file has one change per line, as `import` takes them; all name the same keyspace and key.")]
    Atomic(AtomicArgs),
    /// List the elements of a set; levels eventual and session
    #[command(after_help = "\
Example:
  hansa kv members carts alice --limit 20

Backslashes, control and format characters and what is no UTF-8 are escaped, as \\\\, \\t, \\u{202e} and \
\\xff; --hex, --base64 and -o json keep every byte.")]
    Members {
        #[command(flatten)]
        key: KeyArgs,
        /// The sort key, shorter
        #[arg(value_name = "SORT", conflicts_with = "sort")]
        sort_too: Option<String>,
        /// At most this many elements
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// List rows; levels eventual and session
    #[command(after_help = "\
Examples:
  hansa kv scan profiles --limit 20
  hansa kv scan counters views/DE --prefix 2026-01 -o jsonl
  hansa kv scan drafts --conflicts

Backslashes, control and format characters and what is no UTF-8 are escaped, as in `members`.")]
    Scan {
        /// The keyspace
        keyspace: String,
        /// Only rows of this partition key, in order of their sort keys
        key: Option<String>,
        /// Only sort keys that start with this
        #[arg(long, requires = "key")]
        prefix: Option<String>,
        /// Only partition keys that start with this
        #[arg(long, conflicts_with = "key", value_name = "PREFIX")]
        key_prefix: Option<String>,
        /// Only rows that hold several concurrent values
        #[arg(long)]
        conflicts: bool,
        /// At most this many rows
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Make the writes that stand in a file: JSON objects, or the rows of a table
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Print keyspaces as writes that `import` takes, one JSON object per line
    #[command(after_help = "Example:\n  hansa kv export profiles carts > backup.jsonl")]
    Export {
        /// The keyspaces
        #[arg(required = true)]
        keyspaces: Vec<String>,
    },
}

const IMPORT_HELP: &str = "\
JSON objects stand in lines, over several lines, or in an array; each is a write, as `export` prints them:
  {\"keyspace\":\"profiles\",\"key\":\"alice\",\"op\":\"put\",\"value\":\"Anna\"}
  op      put with value, delete, incr with amount, or add or remove with element
  sort    the sort key, optional
  key_base64, sort_base64, value_base64, element_base64 take the place of texts for other bytes
  expires_at_ms  when a put's value ends, unix time in milliseconds; passed over if that was before.
                 Without it the keyspace's time to live counts
  home    is passed over

A table (CSV, TSV) has a header, whose names choose the columns. Every cell is a text. One that spreadsheets write in \
several ways, as 12,5 or 31.01.2024, is refused until --cells says how it is meant.

Lines about one row take effect in the order of the file. A file is looked through before the first write. After a line \
that failed, and after Ctrl-C, no further one is begun; what is told then names every line that was not applied and every \
one that may have been, and with --lines the same command goes on. The exit code tells the worst: 4 when a line may have \
been applied, else 6 when some were applied, else that of the failure. `incr` lines count again when they are imported again.

Examples:
  hansa kv import backup.jsonl --level eventual
  hansa kv export carts | hansa kv import - --endpoint http://127.0.0.1:8101
  hansa kv import customers.csv --keyspace profiles --key id
  hansa kv import stock.tsv --keyspace stock --key article --amount pieces --cells comma";

/// Changes of rows under one partition key.
#[derive(Args, Clone, Debug)]
pub(crate) struct AtomicArgs {
    /// The keyspace
    #[arg(required_unless_present = "file", requires = "key")]
    pub(crate) keyspace: Option<String>,
    /// The partition key
    pub(crate) key: Option<String>,
    /// Write the register of this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "VALUE"], allow_hyphen_values = true)]
    pub(crate) put: Vec<String>,
    /// Delete the register of this sort key, or take its counter's value off it
    #[arg(long, value_name = "SORT", allow_hyphen_values = true)]
    pub(crate) delete: Vec<String>,
    /// Add to the counter of this sort key; may be negative
    #[arg(long, num_args = 2, value_names = ["SORT", "BY"], allow_hyphen_values = true)]
    pub(crate) incr: Vec<String>,
    /// Add an element to the set of this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "ELEMENT"], allow_hyphen_values = true)]
    pub(crate) add: Vec<String>,
    /// Remove an element from the set of this sort key
    #[arg(long, num_args = 2, value_names = ["SORT", "ELEMENT"], allow_hyphen_values = true)]
    pub(crate) remove: Vec<String>,
    /// Only if the register of this sort key holds this value; bundles only, as all conditions
    #[arg(long, num_args = 2, value_names = ["SORT", "VALUE"], allow_hyphen_values = true)]
    pub(crate) if_value: Vec<String>,
    /// Only if the register of this sort key holds nothing
    #[arg(long, value_name = "SORT", allow_hyphen_values = true)]
    pub(crate) if_absent: Vec<String>,
    /// Only if this is the bundle's version
    #[arg(long, value_name = "ETAG")]
    pub(crate) if_etag: Option<Etag>,
    /// Make the changes that stand in a file, one JSON object per line; `-` reads standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keyspace", "put", "delete", "incr", "add", "remove"])]
    pub(crate) file: Option<PathBuf>,
    /// Let the values that are put end after this time: a whole number and s, m, h or d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    pub(crate) ttl: Option<Duration>,
    /// Further regions that must have it durably before the reply
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) ack_regions: u8,
    #[command(flatten)]
    pub(crate) again: Again,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ElementArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// The element; `-` reads standard input
    #[arg(allow_hyphen_values = true)]
    pub(crate) element: String,
}
