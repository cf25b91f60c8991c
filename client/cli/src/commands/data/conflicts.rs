//! `hansa conflicts list|show|restore`: inspects and restores register values that were overwritten by concurrent
//! writes.
//!
//! In a *conflict*, two concurrent writes set the same register, and the *winning* write overwrites the *losing* one.
//! Each node logs the conflicts that it has observed, so the commands query all nodes and remove duplicates.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Subcommand;
use hansa_client::admin::{Conflict, ConflictSide, ConflictsReply, ConflictsRequest, Decider};
use hansa_client::{Consistency, Error, Etag, Expect, Key, TTL_MIN, Written};
use serde_json::{Map, Value as Json, json};

use crate::connect::client_in;
use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{CONFLICT, Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, Style, note, put_bytes, receipt};
use crate::terminal::parse::{non_empty, ttl};
use crate::terminal::text::{Encoding, about};

fn conflict(text: &str) -> Result<u64, String> {
    let digits = text.len() == 16 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let id = u64::from_str_radix(text, 16).ok().filter(|_| digits);
    id.ok_or_else(|| {
        "expected a conflict ID of 16 hexadecimal digits, as shown by `hansa conflicts list`"
            .to_owned()
    })
}

#[derive(Subcommand, Debug)]
pub(crate) enum ConflictsCommand {
    /// List register values that were overwritten by concurrent writes
    #[command(after_help = "\
A conflict occurs when a write overwrites a value that it had not seen. The command queries all reachable nodes and \
lists each conflict once, oldest first. Each node keeps losing values for one week, up to a total of about 64 MiB. \
If a node does not respond, the list may be incomplete, and the command exits with code 1.

Examples:
  hansa conflicts list
  hansa conflicts list profiles --key ada
  hansa conflicts list profiles --since 2h -o json")]
    List {
        /// Name of the keyspace [default: all keyspaces]
        #[arg(value_parser = non_empty)]
        keyspace: Option<String>,
        /// List only conflicts detected within this period: a whole number followed by s, m, h or d
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        since: Option<Duration>,
        /// List only the conflicts of this partition key, with any sort key
        #[arg(long, value_parser = non_empty)]
        key: Option<String>,
        /// Read --key and print keys as hexadecimal; does not affect JSON output
        #[arg(long, conflicts_with = "base64")]
        hex: bool,
        /// Read --key and print keys as base64; does not affect JSON output
        #[arg(long)]
        base64: bool,
    },
    /// Show a conflict and its losing value
    #[command(after_help = "Example:\n  hansa conflicts show 0123456789abcdef")]
    Show {
        /// ID of the conflict, as shown by `hansa conflicts list`
        #[arg(value_parser = conflict)]
        id: u64,
    },
    /// Restore the losing value if the key still has the winning value
    #[command(after_help = "\
The restore is a new write at level strong or regional, so it replaces the winning value in every region. If the losing write was \
a delete, the key is deleted again. A value with a time to live keeps its original expiry time. The conflict remains \
in the list.

Example:
  hansa conflicts restore 0123456789abcdef")]
    Restore {
        /// ID of the conflict, as shown by `hansa conflicts list`
        #[arg(value_parser = conflict)]
        id: u64,
        /// Restore the value even if the key has been written since the conflict
        #[arg(long)]
        force: bool,
        /// Region in which to write. In a regional keyspace, the default is the region of the winning write
        #[arg(long, value_name = "NAME")]
        region: Option<String>,
    },
}

pub(crate) async fn run(
    reach: &ConnectionOptions,
    printing: OutputOptions,
    command: ConflictsCommand,
) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    match command {
        ConflictsCommand::List {
            keyspace,
            since,
            key,
            hex,
            base64,
        } => {
            let encoding = Encoding::of(hex, base64);
            let key = key.map(|text| encoding.decode(&text)).transpose()?;
            let request = ConflictsRequest {
                keyspace: keyspace.unwrap_or_default(),
                ..ConflictsRequest::default()
            };
            let found = CollectedConflicts::by(reach, request, since, key.as_deref()).await?;
            let code = match found.silent.is_empty() {
                true => Code::Ok,
                false => Code::No,
            };
            code_after_printing(found.print(output, encoding), code)
        }
        ConflictsCommand::Show { id } => match one(reach, id).await? {
            Some((conflict, now_ms)) => {
                code_after_printing(show(output, &conflict, now_ms), Code::Ok)
            }
            None => Ok(Code::No),
        },
        ConflictsCommand::Restore { id, force, region } => match one(reach, id).await? {
            Some((conflict, now_ms)) => {
                restore(reach, output, conflict, now_ms, force, region).await
            }
            None => Ok(Code::No),
        },
    }
}

/// The conflicts that all nodes have reported, without duplicates.
struct CollectedConflicts {
    /// Oldest first.
    conflicts: Vec<Conflict>,
    /// The nodes that were not queried or did not respond.
    silent: Vec<String>,
    /// The cluster time after the last reply.
    now_ms: u64,
}

impl CollectedConflicts {
    async fn by(
        reach: &ConnectionOptions,
        mut request: ConflictsRequest,
        since: Option<Duration>,
        key: Option<&[u8]>,
    ) -> Result<CollectedConflicts, Failure> {
        let began = Instant::now();
        let (nodes, cluster) = ReachableNodes::find(reach).await?;
        let now_ms = cluster.median_status().server_hlc >> 16;
        request.since_ms = since.map_or(0, |time| now_ms.saturating_sub(ms(time)));
        let mut silent = cluster.silent;
        let mut known = BTreeMap::new();
        let (mut answered, mut failed) = (false, None);
        for admin in nodes.all() {
            let fetch = |request: ConflictsRequest| admin.conflicts(request);
            match pages(fetch, request.clone(), key, &mut known).await {
                Ok(()) => answered = true,
                Err(error) => {
                    silent.push(error.endpoint().to_owned());
                    failed = Some(error);
                }
            }
        }
        if let Some(error) = failed.filter(|_| !answered) {
            return Err(error.into());
        }
        let mut conflicts: Vec<Conflict> = known.into_values().collect();
        conflicts.sort_by_key(|conflict| (conflict.found_ms, conflict.id));
        if !silent.is_empty() {
            let names = silent.join(", ");
            note(format_args!(
                "note: no response from {names}; conflicts recorded only there are not \
                     included"
            ));
        }
        Ok(CollectedConflicts {
            conflicts,
            silent,
            now_ms: now_ms + ms(began.elapsed()),
        })
    }

    fn print(&self, output: Output, encoding: Encoding) -> Result<(), Failure> {
        match output.style {
            Style::Json => {
                let conflicts: Vec<Json> = self.conflicts.iter().map(object).collect();
                output.json(&json!({"conflicts": conflicts, "silent": self.silent}))
            }
            Style::Jsonl => {
                let mut each = self.conflicts.iter();
                each.try_for_each(|conflict| output.json(&object(conflict)))
            }
            Style::Table | Style::Plain => {
                let head = [
                    "id", "found", "keyspace", "key", "sort", "lost", "to", "by", "bytes",
                ];
                let rows: Vec<_> = self
                    .conflicts
                    .iter()
                    .map(|it| row(encoding, it, self.now_ms))
                    .collect();
                output.rows_under_head(&head, &rows)
            }
        }
    }
}

/// Adds one node's conflicts to `known`. With a `key`, adds only the conflicts of that partition key.
///
/// Nodes cannot filter by key, so every page is read, including the pages that follow a page without a match.
async fn pages<F>(
    fetch: impl Fn(ConflictsRequest) -> F,
    mut request: ConflictsRequest,
    key: Option<&[u8]>,
    known: &mut BTreeMap<u64, Conflict>,
) -> Result<(), Error>
where
    F: Future<Output = Result<ConflictsReply, Error>>,
{
    loop {
        let page = fetch(request.clone()).await?;
        for mut conflict in page.conflicts {
            if key.is_some_and(|key| conflict.key != key) {
                continue;
            }
            if let Some(before) = known.get(&conflict.id) {
                conflict.found_ms = conflict.found_ms.min(before.found_ms);
                // Nodes may report different winning writes for the same conflict. Keep the report with the newer winning write, which
                // is more likely to be the row's current value.
                if before.winner_etag > conflict.winner_etag {
                    continue;
                }
            }
            known.insert(conflict.id, conflict);
        }
        if page.next == 0 {
            return Ok(());
        }
        request.after = page.next;
    }
}

/// Fetches one conflict with its value, and the current cluster time. Prints a message if no node has it.
async fn one(reach: &ConnectionOptions, id: u64) -> Result<Option<(Conflict, u64)>, Failure> {
    let request = ConflictsRequest {
        id,
        values: true,
        ..ConflictsRequest::default()
    };
    let mut all = CollectedConflicts::by(reach, request, None, None).await?;
    let found = all.conflicts.pop().map(|it| (it, all.now_ms));
    if found.is_none() {
        let why = "the ID is wrong, the conflict is no longer retained, or its value has expired";
        note(format_args!("not found: {why}"));
    }
    Ok(found)
}

/// Writes the overwritten value back as a new write.
async fn restore(
    reach: &ConnectionOptions,
    output: Output,
    conflict: Conflict,
    now_ms: u64,
    force: bool,
    region: Option<String>,
) -> Result<Code, Failure> {
    let ends = conflict.loser.as_ref().map_or(0, |side| side.expires_at_ms);
    let left = (ends > 0).then(|| Duration::from_millis(ends.saturating_sub(now_ms)));
    if left.is_some_and(|left| left < TTL_MIN) {
        return Err(Failure::local(
            "the losing value has expired or expires within a second, so it was not restored",
        ));
    }
    let (_, cluster) = ReachableNodes::find(reach).await?;
    // A regional condition holds only in its region, so check it where the key was last written.
    let (level, region) = match cluster.keyspace(&conflict.keyspace)?.regional {
        true => (
            Consistency::REGIONAL,
            region.or_else(|| Some(conflict.winner.as_ref()?.region.clone())),
        ),
        false => (Consistency::Strong, region),
    };
    if let Some(region) = region.as_ref().filter(|it| !cluster.near.contains(it)) {
        return Err(Failure::local(format!(
            "nothing was restored, because no endpoint in region `{region}` responds; add one with --endpoint, or choose another region \
             with --region"
        )));
    }
    let client = client_in(reach, region.as_deref(), false).await?;
    let key = Key::from((&conflict.key, &conflict.sort));
    check_whole_values(&client, &conflict.keyspace, &key, level).await?;
    let (keyspace, value) = (conflict.keyspace.clone(), conflict.value.clone());
    let call = match (force, value) {
        (false, value) => {
            let winner = Expect::Etag(Etag(conflict.winner_etag.clone()));
            client.cas(keyspace, key, winner, value)
        }
        (true, Some(value)) => client.put(keyspace, key, value),
        (true, None) => client.delete(keyspace, key),
    };
    let call = match left {
        Some(left) => call.ttl(left),
        None => call,
    };
    let written = call.level(level).await;
    let written = written.map_err(|error| Failure::Call(error, CONFLICT.to_owned()))?;
    code_after_printing(
        restored(output, &conflict, &written).map_err(Failure::afterwards),
        Code::Ok,
    )
}

/// Fails if the user may read only some fields of the register. The conflict then lacks the other fields, and restoring its value
/// would delete them.
async fn check_whole_values(
    client: &hansa_client::Client,
    keyspace: &str,
    key: &Key,
    quorum: Consistency,
) -> Result<(), Failure> {
    let read = client.get(keyspace, key.clone()).projected();
    let mut outcome = read.clone().level(Consistency::Eventual).await;
    // A grant can be limited to some levels.
    if outcome
        .as_ref()
        .is_err_and(|it| it.reason() == "ACCESS_DENIED")
    {
        outcome = read.level(quorum).await;
    }
    match outcome {
        Ok(got) if got.projection.is_none() => Ok(()),
        Err(error) if error.reason() != "NOT_JSON_OBJECT" => {
            Err(Failure::Call(error, CONFLICT.to_owned()))
        }
        _ => Err(Failure::local(
            "this user may read only some fields of the row, so a restore would delete the other \
             fields: run the command as a user who may read all fields",
        )),
    }
}

fn restored(output: Output, conflict: &Conflict, written: &Written) -> Result<(), Failure> {
    output.explain(true, &written.receipt);
    if output.is_json() {
        return output.json(&json!({
            "restored": object(conflict),
            "etag": written.etag.to_string(),
            "receipt": receipt(&written.receipt),
        }));
    }
    output.value(format!("ok {}\n", written.etag).as_bytes())
}

fn show(output: Output, conflict: &Conflict, now_ms: u64) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(&object(conflict));
    }
    let side = |side: &Option<ConflictSide>| {
        let side = side.clone().unwrap_or_default();
        let what = match (side.strong, side.deleted) {
            (true, true) => "a strong delete",
            (true, false) => "a strong write",
            (false, true) => "a delete",
            (false, false) => "a write",
        };
        let (node, age) = (&side.node, ago(side.hlc >> 16, now_ms));
        format!("{what} in {} ({node}), {age} ago", side.region)
    };
    let mut lines = vec![
        ("id", format!("{:016x}", conflict.id)),
        ("keyspace", conflict.keyspace.clone()),
        ("key", Encoding::Raw.show(&conflict.key)),
    ];
    if !conflict.sort.is_empty() {
        lines.push(("sort", Encoding::Raw.show(&conflict.sort)));
    }
    lines.extend([
        ("lost", side(&conflict.loser)),
        ("to", side(&conflict.winner)),
        ("by", why(conflict).to_owned()),
        ("found", format!("{} ago", ago(conflict.found_ms, now_ms))),
    ]);
    if let Some(value) = &conflict.value {
        lines.push(("value", Encoding::Raw.show(value)));
    }
    let text = lines
        .iter()
        .map(|(name, what)| format!("{name:<9} {what}\n"));
    output.value(text.collect::<String>().as_bytes())
}

fn why(conflict: &Conflict) -> &'static str {
    match conflict.decider() {
        Decider::StrongVersion => "strong: the losing write had not seen the strong write",
        Decider::Clock => "clock: the losing write has the earlier timestamp",
        Decider::Tie => "tie: both writes have the same timestamp, so node order decided",
        Decider::Unspecified => "a rule that this version of Hansa does not recognize",
    }
}

fn row(encoding: Encoding, conflict: &Conflict, now_ms: u64) -> Vec<String> {
    let region = |side: &Option<ConflictSide>| side.clone().unwrap_or_default().region;
    let deleted = conflict.loser.as_ref().is_some_and(|side| side.deleted);
    vec![
        format!("{:016x}", conflict.id),
        ago(conflict.found_ms, now_ms),
        conflict.keyspace.clone(),
        encoding.show(&conflict.key),
        encoding.show(&conflict.sort),
        region(&conflict.loser),
        region(&conflict.winner),
        decider(conflict).to_owned(),
        match deleted {
            true => "deleted".to_owned(),
            false => conflict.value_bytes.to_string(),
        },
    ]
}

fn decider(conflict: &Conflict) -> &'static str {
    match conflict.decider() {
        Decider::StrongVersion => "strong",
        Decider::Clock => "clock",
        Decider::Tie => "tie",
        Decider::Unspecified => "unknown",
    }
}

fn object(conflict: &Conflict) -> Json {
    let side = |side: &Option<ConflictSide>| {
        let side = side.clone().unwrap_or_default();
        let mut object = json!({
            "region": side.region,
            "node": side.node,
            "hlc": side.hlc,
            "hlc_text": side.hlc.to_string(),
            "written_at_ms": side.hlc >> 16,
            "strong": side.strong,
            "deleted": side.deleted,
        });
        if side.expires_at_ms > 0 {
            object["expires_at_ms"] = side.expires_at_ms.into();
        }
        object
    };
    let mut object = Map::new();
    object.insert("id".to_owned(), format!("{:016x}", conflict.id).into());
    object.insert("keyspace".to_owned(), conflict.keyspace.clone().into());
    put_bytes(&mut object, "key", &conflict.key);
    if !conflict.sort.is_empty() {
        put_bytes(&mut object, "sort", &conflict.sort);
    }
    object.insert("found_at_ms".to_owned(), conflict.found_ms.into());
    object.insert("loser".to_owned(), side(&conflict.loser));
    object.insert("winner".to_owned(), side(&conflict.winner));
    object.insert("decided_by".to_owned(), decider(conflict).into());
    object.insert("value_bytes".to_owned(), conflict.value_bytes.into());
    if let Some(value) = &conflict.value {
        put_bytes(&mut object, "value", value);
    }
    let etag = Etag(conflict.winner_etag.clone()).to_string();
    object.insert("winner_etag".to_owned(), etag.into());
    object.into()
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Formats the time that has passed since `at_ms`.
fn ago(at_ms: u64, now_ms: u64) -> String {
    about(now_ms.saturating_sub(at_ms))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    fn conflict(id: u64, key: &[u8], sort: &[u8]) -> Conflict {
        Conflict {
            id,
            key: key.to_vec().into(),
            sort: sort.to_vec().into(),
            ..Conflict::default()
        }
    }

    /// Runs `pages` with the filter `key` against a fake node that returns three pages of conflicts, and returns the IDs that were
    /// collected.
    async fn listed(key: Option<&[u8]>) -> Vec<u64> {
        let fetch = |request: ConflictsRequest| {
            let (conflicts, next) = match request.after {
                0 => (vec![conflict(1, b"ada", b""), conflict(2, b"adam", b"")], 2),
                2 => (vec![conflict(3, b"bert", b"ada")], 3),
                _ => (
                    vec![conflict(4, b"ada", b"town"), conflict(5, b"\xff", b"")],
                    0,
                ),
            };
            ready(Ok(ConflictsReply { conflicts, next }))
        };
        let mut known = BTreeMap::new();
        let request = ConflictsRequest::default();
        pages(fetch, request, key, &mut known).await.unwrap();
        known.into_keys().collect()
    }

    #[tokio::test]
    async fn conflicts_key_filter_matches_the_whole_partition_key_on_every_page() {
        assert_eq!(listed(None).await, [1_u64, 2, 3, 4, 5]);
        for (encoding, text, ids) in [
            (Encoding::Raw, "ada", vec![1_u64, 4]),
            (Encoding::Raw, "ad", vec![]),
            (Encoding::Hex, "616461", vec![1, 4]),
            (Encoding::Hex, "ff", vec![5]),
            (Encoding::Base64, "/w==", vec![5]),
        ] {
            let key = encoding.decode(text).unwrap();
            assert_eq!(listed(Some(key.as_slice())).await, ids, "{text}");
        }
    }

    #[test]
    fn conflicts_key_option_uses_the_chosen_encoding() {
        let cells = row(Encoding::Hex, &conflict(1, b"\xff", b"a"), 0);
        assert_eq!((cells[3].as_str(), cells[4].as_str()), ("ff", "61"));
    }
}
