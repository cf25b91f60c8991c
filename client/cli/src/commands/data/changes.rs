//! `hansa changes` and `hansa watch`: follow a change stream and print one line for each change. They stop when the
//! reader closes the output.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use hansa_client::{Change, ChangePage, Changes, Client, Cursor, Field, Start};
use hansa_consistency::limits::CLOCK_JUMP_MS;
use hansa_node::settings::Span;
use serde_json::{Map, Value as Json, json};

use super::fields::FieldsOption;
use crate::connect::options::ConnectionOptions;
use crate::connect::{client_in, cluster_time};
use crate::terminal::exit::{CURSOR_FILE, Code, Failure};
use crate::terminal::output::{
    Output, OutputOptions, WITHHELD, bytes, put_bytes, put_expiry, put_value, show_value,
};
use crate::terminal::parse::{non_empty, word};
use crate::terminal::text::{Encoding, about};

/// The maximum number of bytes to read from a cursor file. Every valid cursor is shorter.
const FILE_BYTES_MAX: u64 = 32 << 10;

/// The consistency level of a change stream, which determines when a change is delivered.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ChangeLevel {
    /// Deliver a change as soon as it is visible in the region that serves the stream
    #[default]
    Eventual,
    /// Deliver a change once every region has it; the order is the same everywhere, and a failover causes no
    /// duplicates
    Stable,
    /// Deliver a change once a majority of regions has chosen it; includes only values that strong reads return
    Strong,
}

/// Options that `hansa watch` and `hansa changes` share.
#[derive(Args, Clone, Debug)]
pub(crate) struct StreamOptions {
    /// Name of the keyspace
    pub(crate) keyspace: String,
    /// Include only the rows of this partition key
    #[arg(value_parser = non_empty)]
    pub(crate) key: Option<String>,
    /// Include only rows whose sort key starts with this prefix
    #[arg(long, value_name = "PREFIX", value_parser = non_empty, requires = "key")]
    pub(crate) sort_prefix: Option<String>,
    /// Include only rows whose partition key starts with this prefix
    #[arg(long, value_name = "PREFIX", value_parser = non_empty, conflicts_with = "key")]
    pub(crate) key_prefix: Option<String>,
    /// Divide the shards into ALL equal slices and read only slice N, counted from 0, such as 2/8
    #[arg(long, value_name = "N/ALL", value_parser = slice)]
    pub(crate) slice: Option<(u32, u32)>,
    /// Exclude the keyspace's parts, which are key prefixes that are stored in their own regions
    #[arg(long)]
    pub(crate) without_parts: bool,
    /// Print keys without their values
    #[arg(long)]
    pub(crate) keys_only: bool,
    #[command(flatten)]
    fields: FieldsOption,
    /// Consistency level of the stream, which determines when a change is delivered
    #[arg(long, value_enum, default_value_t)]
    pub(crate) level: ChangeLevel,
    /// With --level stable, wait only for a majority of the replicas in each region that writes the keyspace
    #[arg(long)]
    pub(crate) writers_only: bool,
    /// Order only the changes of each key, so that a failed node does not hold back the changes of the other nodes
    #[arg(long)]
    pub(crate) order_by_key: bool,
    /// Resume from the cursor in this file if the file exists, and update the file after each batch of changes
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor_file: Option<PathBuf>,
    /// Exit after printing all changes that are currently available
    #[arg(long)]
    pub(crate) no_follow: bool,
    /// Exit after at least this many changes; the last batch is printed in full
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<usize>,
    /// Home region of the client; its endpoints are tried first
    #[arg(long, value_parser = word, env = "HANSA_REGION")]
    pub(crate) region: Option<String>,
    /// Wait instead of falling back to a region other than --region
    #[arg(long)]
    pub(crate) stay: bool,
    /// Read and print keys and values as hexadecimal
    #[arg(long, conflicts_with = "base64")]
    hex: bool,
    /// Read and print keys and values as base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

impl StreamOptions {
    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::of(self.hex, self.base64)
    }
}

/// Arguments of `hansa watch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchArgs {
    /// Do not report values that expire; this saves the node an initial scan of the whole keyspace
    #[arg(long)]
    pub(crate) no_ends: bool,
    #[command(flatten)]
    pub(crate) following: StreamOptions,
}

/// Arguments of `hansa changes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangesArgs {
    /// Starting position: now, rows (all current rows first), a time ago such as 2h, a Unix time in milliseconds, or a
    /// cursor
    #[arg(long, value_name = "START", value_parser = start, default_value = "now")]
    pub(crate) from: StartArg,
    /// Skip versions that lost to a concurrent write or have already been overwritten
    #[arg(long)]
    pub(crate) current_only: bool,
    /// Report values that expire; this requires the node to scan the whole keyspace once
    #[arg(long)]
    pub(crate) ends: bool,
    #[command(flatten)]
    pub(crate) following: StreamOptions,
}

fn slice(text: &str) -> Result<(u32, u32), String> {
    let numbers = text.split_once('/');
    let numbers = numbers.and_then(|(slice, all)| Some((slice.parse().ok()?, all.parse().ok()?)));
    let advice = "expected N/ALL, where N is less than ALL, such as 0/8 or 7/8";
    numbers
        .filter(|(slice, all)| slice < all)
        .ok_or(advice.to_owned())
}

/// A starting position as the user has given it.
#[derive(Clone, Debug)]
pub(crate) enum StartArg {
    At(Start),
    Ago(Duration),
}

impl StartArg {
    /// `now` is the current cluster time.
    pub(super) fn resolve(&self, now: SystemTime) -> Start {
        match self {
            StartArg::At(start) => start.clone(),
            StartArg::Ago(ago) => Start::Time(now.checked_sub(*ago).unwrap_or(UNIX_EPOCH)),
        }
    }

    /// Warns if a Unix time was probably meant as a date, although the cluster is in the future and takes it as a cluster time.
    pub(super) fn warn_if_date(&self, client: &Client, output: Output) {
        let warning = client.server_time().and_then(|time| {
            let now = time.timestamp();
            self.date_warning(now, time.date_of(now))
        });
        if let Some(warning) = warning {
            output.remark(&warning);
        }
    }

    /// `now` is the current cluster time, and `date` is the current date.
    fn date_warning(&self, now: SystemTime, date: SystemTime) -> Option<String> {
        let StartArg::At(Start::Time(given)) = self else {
            return None;
        };
        let lead_ms = now.duration_since(date).ok()?.as_millis() as u64;
        let given_ms = given.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
        (lead_ms > CLOCK_JUMP_MS && *given <= date).then(|| {
            format!(
                "warning: {given_ms} is taken as a cluster time, like the timestamps in replies, and cluster time is about {} ahead of \
                 the calendar; if you meant a date, this starts too early, so pass {} instead",
                about(lead_ms),
                given_ms + lead_ms
            )
        })
    }
}

pub(super) fn start(text: &str) -> Result<StartArg, String> {
    let text = text.trim();
    let start = match text {
        "now" => Some(Start::Now),
        "rows" => Some(Start::Rows),
        // Every cursor starts with `A`, which encodes the version of the cursor format.
        _ if text.starts_with('A') => Some(Start::Cursor(Cursor::new(text))),
        _ => match (text.parse::<u64>(), text.parse::<Span>()) {
            (Ok(ms), _) => UNIX_EPOCH
                .checked_add(Duration::from_millis(ms))
                .map(Start::Time),
            (_, Ok(ago)) => return Ok(StartArg::Ago(ago.0)),
            _ => None,
        },
    };
    let advice = "expected now, rows, a time ago such as 90s, 2h or 1d, a Unix time in milliseconds, \
             or a cursor";
    start.map(StartArg::At).ok_or(advice.to_owned())
}

pub(crate) async fn changes(args: &ChangesArgs) -> Result<Code, Failure> {
    let following = &args.following;
    if args.ends && following.level == ChangeLevel::Strong {
        return Err(Failure::local(
            "a stream at level strong does not report expired values: omit --ends",
        ));
    }
    let client = client(following).await?;
    // An existing cursor file overrides `--from`.
    if !following.cursor_file.as_deref().is_some_and(Path::exists) {
        args.from
            .warn_if_date(&client, Output::new(following.printing.format));
    }
    let from = args.from.resolve(cluster_time(&client));
    let stream = client
        .changes(&following.keyspace)
        .from(from)
        .ends(args.ends);
    match args.current_only {
        true => follow(following, stream.current_only()).await,
        false => follow(following, stream).await,
    }
}

pub(crate) async fn watch(args: &WatchArgs) -> Result<Code, Failure> {
    let following = &args.following;
    let stream = client(following).await?.watch(&following.keyspace);
    follow(following, stream.ends(!args.no_ends)).await
}

async fn client(args: &StreamOptions) -> Result<Client, Failure> {
    client_in(&args.reach, args.region.as_deref(), args.stay).await
}

async fn follow(args: &StreamOptions, stream: Changes) -> Result<Code, Failure> {
    let (output, mut stream) = (Output::new(args.printing.format), narrowed(args, stream)?);
    let (mut told, mut trouble) = (None, String::new());
    while let Some(page) = stream.next().await {
        let page = match page {
            Ok(page) => page,
            // Continue after a temporary error, but only once a batch of changes (a *page*) has arrived. An error before the first page
            // may mean that the user has named the wrong cluster.
            Err(error) if told.is_some() && Changes::goes_on_after(&error) => {
                if std::mem::replace(&mut trouble, error.reason().to_owned()) != trouble {
                    output.failure(&error.into());
                }
                continue;
            }
            // The file overrides `--from`, so the node's advice to start again is not enough.
            Err(error)
                if error.reason().starts_with("CURSOR_")
                    && args.cursor_file.as_deref().is_some_and(Path::exists) =>
            {
                return Err(Failure::Call(error, CURSOR_FILE.to_owned()));
            }
            Err(error) => return Err(error.into()),
        };
        trouble.clear();
        print(output, args.encoding(), &page)?;
        if let Some(path) = &args.cursor_file {
            store(path, &page.cursor).map_err(|it| in_file(path, &it))?;
        }
        let told = told.insert(told.unwrap_or(0) + page.changes.len());
        if args.limit.is_some_and(|it| *told >= it) || (args.no_follow && !page.more) {
            break;
        }
    }
    Ok(Code::Ok)
}

/// Applies the options to a stream.
fn narrowed(args: &StreamOptions, mut stream: Changes) -> Result<Changes, Failure> {
    let encoding = args.encoding();
    if let Some(key) = &args.key {
        stream = stream.key(encoding.decode_scope(key, args.sort_prefix.as_deref())?);
    }
    if let Some(prefix) = &args.key_prefix {
        stream = stream.key_prefix(encoding.decode(prefix)?);
    }
    stream = args.fields.apply_to_stream(stream);
    if let Some((slice, of)) = args.slice {
        stream = stream.slice(slice, of);
    }
    type StreamModifier = fn(Changes) -> Changes;
    let switches: [(bool, StreamModifier); 6] = [
        (args.without_parts, Changes::without_parts),
        (args.keys_only, Changes::keys_only),
        (args.level == ChangeLevel::Stable, Changes::stable),
        (args.writers_only, Changes::writers_only),
        (args.order_by_key, Changes::order_by_key),
        (args.level == ChangeLevel::Strong, Changes::strong),
    ];
    stream = switches
        .into_iter()
        .filter(|it| it.0)
        .fold(stream, |stream, it| it.1(stream));
    let kept = args
        .cursor_file
        .as_ref()
        .map(|path| load(path).map_err(|it| in_file(path, &it)));
    Ok(match kept.transpose()?.flatten() {
        Some(cursor) => stream.from(cursor),
        None => stream,
    })
}

fn in_file(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("cursor file {}: {error}", path.display()))
}

/// Reads a cursor from a file. Returns `None` if the file does not exist.
fn load(path: &Path) -> io::Result<Option<Cursor>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    match text.trim_start_matches('\u{feff}').trim() {
        "" => Err(io::Error::other(
            "the file is empty; delete it to start without a cursor",
        )),
        text => Ok(Some(Cursor::new(text))),
    }
}

/// Replaces the file atomically, even if the machine loses power.
fn store(path: &Path, cursor: &Cursor) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let folder = path.parent().filter(|it| !it.as_os_str().is_empty());
    let mut beside = tempfile::NamedTempFile::new_in(folder.unwrap_or(Path::new(".")))?;
    writeln!(beside, "{cursor}")?;
    beside.as_file().sync_data()?;
    beside.persist(&path).map(drop).map_err(|it| it.error)
}

fn print(output: Output, encoding: Encoding, page: &ChangePage) -> Result<(), Failure> {
    let mut text = String::new();
    if output.is_json() {
        let reset = page.reset.then(|| json!({"reset": true}));
        let lines = reset.into_iter().chain(page.changes.iter().map(object));
        text.extend(lines.chain([end_of(page)]).map(|it| format!("{it}\n")));
        return bytes(text.as_bytes());
    }
    if page.reset {
        text += "reset\n";
    }
    if page.again {
        output.remark(
            "this node is missing changes that were already delivered, so some changes may be \
             delivered again",
        );
    }
    for lost in &page.lost {
        output.remark(&format!(
            "region {} has lost writes that this stream may already have delivered",
            lost.region
        ));
    }
    if !page.waits_for.is_empty() {
        output.remark(&format!("waiting for {}", page.waits_for.join(", ")));
    }
    text.extend(page.changes.iter().map(|it| line(encoding, it)));
    bytes(text.as_bytes())
}

/// Formats a change as columns: kind, key, sort key, field and element, value, and region. Appends `replaced` if the change is no
/// longer the row's current version.
fn line(encoding: Encoding, change: &Change) -> String {
    let field = change.field.as_ref().map(Field::parts);
    let field = field.map(|(kind, name)| format!("{kind} {}", encoding.show(name)));
    let element = change.element.as_ref().map(|it| encoding.show(it));
    let registers = change.registers.iter();
    let registers =
        registers.map(|(sort, value)| format!("{}={}", encoding.show(sort), encoding.show(value)));
    let value = change.value.as_ref().map(|it| show_value(encoding, it));
    let value = value.or_else(|| change.withheld.then(|| WITHHELD.to_owned()));
    let cells = [
        change.kind.name().to_owned(),
        encoding.show(&change.key.partition),
        encoding.show(&change.key.sort),
        field
            .into_iter()
            .chain(element)
            .collect::<Vec<_>>()
            .join(" "),
        value
            .into_iter()
            .chain(registers)
            .collect::<Vec<_>>()
            .join(" | "),
        change.region.clone(),
    ];
    cells.join("\t") + if change.current { "\n" } else { "\treplaced\n" }
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |it| it.as_millis() as u64)
}

fn object(change: &Change) -> Json {
    let mut object = Map::new();
    object.insert("kind".to_owned(), change.kind.name().into());
    put_bytes(&mut object, "key", &change.key.partition);
    if !change.key.sort.is_empty() {
        put_bytes(&mut object, "sort", &change.key.sort);
    }
    if let Some((kind, name)) = change.field.as_ref().map(Field::parts) {
        put_bytes(&mut object, "field", name);
        object.insert("type".to_owned(), kind.into());
    }
    if let Some(element) = &change.element {
        put_bytes(&mut object, "element", element);
    }
    if let Some(value) = &change.value {
        put_value(&mut object, value);
    }
    if change.withheld {
        object.insert("withheld".to_owned(), true.into());
    }
    let register = |(sort, value): &(hansa_client::Bytes, hansa_client::Bytes)| {
        let mut register = Map::new();
        put_bytes(&mut register, "sort", sort);
        put_bytes(&mut register, "value", value);
        Json::from(register)
    };
    if !change.registers.is_empty() {
        object.insert(
            "registers".to_owned(),
            change.registers.iter().map(register).collect(),
        );
    }
    put_expiry(&mut object, change.expires_at);
    object.insert("etag".to_owned(), change.etag.to_string().into());
    object.insert("current".to_owned(), change.current.into());
    object.insert("time_ms".to_owned(), unix_ms(change.written_at).into());
    object.insert("region".to_owned(), change.region.clone().into());
    if let Some(id) = &change.transaction_id {
        object.insert("transaction_id".to_owned(), id.as_str().into());
    }
    object.into()
}

/// The JSON line that follows each batch (*page*) of changes. It has the *cursor*, which is the position from which the stream can be
/// resumed, and the state of the stream.
fn end_of(page: &ChangePage) -> Json {
    let lost = page.lost.iter().map(
        |it| json!({"region": it.region, "from_ms": it.from.map(unix_ms), "to_ms": unix_ms(it.to)}),
    );
    let mut end = json!({
        "cursor": page.cursor.to_string(),
        "level": if page.stable { "stable" } else { page.receipt.level.name() },
        "served_by": page.receipt.served_by,
        "more": page.more,
        "again": page.again,
        "waits_for": page.waits_for,
        "lost": lost.collect::<Vec<_>>(),
    });
    if let Some(fields) = &page.projection {
        end["projection"] = json!(fields);
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_count_a_time_ago_from_cluster_time() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let resolved = |text| start(text).unwrap().resolve(at(1000));
        assert_eq!(resolved("10m"), Start::Time(at(400)));
        assert_eq!(resolved("7000"), Start::Time(at(7)));
    }

    #[test]
    fn changes_warn_about_a_date_in_a_cluster_that_is_in_the_future() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let warning = |text, now| start(text).unwrap().date_warning(at(now), at(1000));
        let text = warning("1000000", 1061).unwrap();
        assert!(text.contains("pass 1061000 instead"), "{text}");
        for (text, now) in [("1000000", 1060), ("1000001", 5000), ("2h", 5000)] {
            assert_eq!(warning(text, now), None);
        }
    }
}
