//! `hansa-sink backup list` and `hansa-sink backup verify`, which examine an archive without a cluster or a key.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::calendar::{CLUSTER_PREFIX, Calendar};
use super::catalog::{Gap, LostWrites, format_range};
use super::coverage::Missing;
use super::lacks::Lack;
use super::verify::{verify, verify_keys};
use super::{Archive, ArchiveLocation, Catalog, Chain, Full, layout};
use crate::clock::{format_time, now_ms};

/// The exit code for an archive with damage or a gap. `hansa backup verify` uses the same code.
const NOT_INTACT: u8 = 2;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Show the times to which each keyspace can be restored, and what the backup lacks
    List(Options),
    /// Read every file of the backup, and report damaged files and gaps (exit code 2)
    Verify {
        #[command(flatten)]
        options: Options,
        /// Location of the saved keys of data subjects [default: `keys_to` of the backup]
        #[arg(long, value_name = "LOCATION")]
        saved_keys: Option<ArchiveLocation>,
    },
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Location of the backup: a directory, file:///FOLDER or s3://BUCKET/PREFIX
    location: ArchiveLocation,
    /// Print one JSON object instead of text
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (Command::List(options) | Command::Verify { options, .. }) = &command;
    let archive = Archive::open(&options.location).await?;
    let (mut json, mut text) = (list_json(archive.catalog()), list_text(archive.catalog()));
    let calendar = &archive.catalog().calendar;
    if archive.catalog().doubtful_dates(now_ms()).is_some() {
        let _ = writeln!(
            text,
            "warning: the cluster's time was ahead of the calendar by an unrecorded amount, so some times above are cluster times: \
             to restore such a time, write `{CLUSTER_PREFIX}` before it"
        );
    }
    let mut code = ExitCode::SUCCESS;
    if let Command::Verify { saved_keys, .. } = &command {
        let store = match archive.catalog().keys.is_empty() {
            true => None,
            false => Some(archive.key_store(saved_keys.as_ref())?),
        };
        let mut report = verify(&archive).await?;
        if let Some(store) = &store {
            verify_keys(&archive, store, &mut report).await?;
        }
        if !report.is_intact() {
            code = NOT_INTACT.into();
        }
        let damaged = report.damaged.iter();
        let damaged = damaged.map(|(path, what)| json!({"file": path.to_string(), "what": what}));
        json["damaged"] = damaged.collect();
        let mut lost_times = Vec::new();
        for (keyspace, range) in &report.lost {
            let mut period = period_json(calendar, *range.start(), Some(*range.end()));
            period["keyspace"] = keyspace.as_str().into();
            lost_times.push(period);
        }
        json["lost_times"] = lost_times.into();
        json["files"] = report.files.into();
        json["whole"] = report.is_intact().into();
        text += &report.text(calendar);
    }
    if options.json {
        text = format!("{json}\n");
    }
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(code)
}

fn period_json(calendar: &Calendar, from_ms: u64, to_ms: Option<u64>) -> Value {
    let from_ms = calendar.date_ms(from_ms);
    let to_ms = to_ms.map(|it| calendar.date_ms(it));
    json!({"from_ms": from_ms, "to_ms": to_ms, "from": format_time(from_ms), "to": to_ms.map(format_time)})
}

/// The holes of a chain that a full backup has filled by this time, each with the first time after it.
fn filled_holes(chain: &Chain, by_ms: u64) -> Vec<(&Missing, u64)> {
    let mut filled = Vec::new();
    for hole in &chain.holes {
        if let Some(filled_ms) = chain.filled_ms(hole).filter(|it| *it <= by_ms) {
            filled.push((&hole.missing, filled_ms));
        }
    }
    filled
}

/// The restorable times of a chain, or `None` if it has none.
fn range_json(calendar: &Calendar, chain: &Chain) -> Option<Value> {
    let (from_ms, to_ms) = chain.range_with_keys()?.into_inner();
    let complete_to_ms = Some(chain.last_complete_ms(to_ms)).filter(|it| from_ms <= *it);
    let complete_to_ms = complete_to_ms.map(|it| calendar.date_ms(it));
    let missing = |it: Missing| {
        let it = it.dated(calendar);
        json!({"region": it.region, "since_ms": it.since_ms, "since": format_time(it.since_ms)})
    };
    let mut json = period_json(calendar, from_ms, Some(to_ms));
    json["complete_to_ms"] = json!(complete_to_ms);
    json["complete_to"] = json!(complete_to_ms.map(format_time));
    json["missing_regions"] = chain.missing_at(to_ms).into_iter().map(missing).collect();
    let mut incomplete = Vec::new();
    for (hole, filled_ms) in filled_holes(chain, to_ms) {
        let mut period = period_json(calendar, hole.since_ms, Some(filled_ms));
        period["region"] = hole.region.as_str().into();
        incomplete.push(period);
    }
    json["incomplete_periods"] = incomplete.into();
    Some(json)
}

pub(crate) fn list_json(catalog: &Catalog) -> Value {
    let calendar = &catalog.calendar;
    let gap = |it: Gap| {
        let mut json = period_json(calendar, it.from_ms, it.to_ms);
        json["reason"] = it.reason.into();
        json
    };
    let lost = |it: &LostWrites| {
        let mut json = period_json(calendar, it.from_ms, Some(it.to_ms));
        json["region"] = it.region.as_str().into();
        json
    };
    let mut keyspaces = Vec::new();
    for name in catalog.keyspaces() {
        let chains = catalog.chains_of(name);
        let (mut fulls, mut lost_writes) = (Vec::new(), Vec::new());
        for chain in &chains {
            fulls.extend(chain.fulls.iter().map(|it| full_json(calendar, chain, it)));
            lost_writes.extend(chain.lost_writes.iter().map(lost));
        }
        keyspaces.push(json!({
            "name": name,
            "type": chains.last().map(|it| &it.keyspace.value_type),
            "restorable": chains.iter().filter_map(|it| range_json(calendar, it)).collect::<Value>(),
            "gaps": catalog.gaps(name).into_iter().map(gap).collect::<Value>(),
            "full_backups": fulls,
            "lost_writes": lost_writes,
        }));
    }
    let lack = |it: Lack| json!({"what": it.what, "message": it.message});
    json!({
        "cluster_id": catalog.cluster_id,
        "encrypted": catalog.key.is_some(),
        "settings": catalog.policy,
        "keyspaces": keyspaces,
        "lacks": catalog.lacks().into_iter().map(lack).collect::<Value>(),
    })
}

fn full_json(calendar: &Calendar, chain: &Chain, full: &Full) -> Value {
    let complete_ms = calendar.date_ms(full.complete_ms);
    json!({
        "directory": layout::full_directory(chain, full).to_string(),
        "complete_ms": complete_ms,
        "complete": format_time(complete_ms),
        "rows": full.rows,
        "bytes": full.bytes,
    })
}

pub(crate) fn list_text(catalog: &Catalog) -> String {
    let calendar = &catalog.calendar;
    let encrypted = if catalog.key.is_some() {
        "encrypted"
    } else {
        "not encrypted"
    };
    let mut text = format!("backup of cluster {}, {encrypted}\n", catalog.cluster_id);
    if let Some(policy) = &catalog.policy {
        let _ = writeln!(text, "settings: {policy}");
    }
    for name in catalog.keyspaces() {
        let (chains, mut lines) = (catalog.chains_of(name), Vec::new());
        for chain in &chains {
            if let Some(range) = chain.range_with_keys() {
                lines.push(format!("restorable {}", format_range(&range, calendar)));
                for (hole, filled_ms) in filled_holes(chain, *range.end()) {
                    let (filled, hole) = (calendar.format(filled_ms), hole.dated(calendar));
                    lines.push(format!("incomplete before {filled}: {hole}"));
                }
                for missing in chain.missing_at(*range.end()) {
                    lines.push(format!("incomplete: {}", missing.dated(calendar)));
                }
            }
        }
        if lines.is_empty() {
            lines.push("not restorable yet".to_owned());
        }
        for gap in catalog.gaps(name) {
            lines.push(gap.dated(calendar).to_string());
        }
        for lost in chains.iter().flat_map(|it| &it.lost_writes) {
            lines.push(lost.dated(calendar).to_string());
        }
        let newest = chains
            .iter()
            .rev()
            .find_map(|it| Some((*it, it.fulls.last()?)));
        if let Some((chain, full)) = newest {
            let (time, directory) = (
                calendar.format(full.complete_ms),
                layout::full_directory(chain, full),
            );
            lines.push(format!(
                "newest full backup: {time}, {} rows, in {directory}",
                full.rows
            ));
        }
        let _ = writeln!(text, "{name}\n  {}", lines.join("\n  "));
    }
    for lack in catalog.lacks() {
        let _ = writeln!(text, "warning: {}", lack.message);
    }
    text
}
