//! Prints the estimates and the advice.

use std::time::Duration;

use hansa_client::admin::KeyspaceInfo;
use serde_json::{Value as Json, json};

use super::advice::{self, Advice, KeyspaceUsage};
use super::estimate::RegionEstimates;
use super::operation::{Level, Operation};
use super::{ClusterMeasurements, borders, hot};
use crate::commands::observe::top::ms;
use crate::terminal::exit::Failure;
use crate::terminal::output::{self, Output};
use crate::terminal::text::micros;

struct KeyspaceReport<'a> {
    keyspace: &'a KeyspaceInfo,
    estimates: Vec<RegionEstimates>,
    used: KeyspaceUsage,
    advice: Advice,
}

fn reports<'a>(
    seen: &ClusterMeasurements,
    keyspaces: &[&'a KeyspaceInfo],
) -> Vec<KeyspaceReport<'a>> {
    let report = |keyspace: &&'a KeyspaceInfo| {
        let used = seen.used(keyspace);
        KeyspaceReport {
            keyspace,
            estimates: seen.estimates(keyspace),
            used,
            advice: advice::of(keyspace, used),
        }
    };
    keyspaces.iter().map(report).collect()
}

pub(super) fn json(seen: &ClusterMeasurements, keyspaces: &[&KeyspaceInfo]) -> Json {
    let price = |it: &RegionEstimates| {
        let calibrated = it.operations.iter().filter(|it| it.1.is_calibrated);
        let calibrated: Vec<String> = calibrated.map(|it| it.0.field()).collect();
        let mut price =
            json!({"region": it.region, "now_us": micros(it.now), "calibrated": calibrated});
        for operation in Operation::all() {
            price[operation.field()] = json!(micros(it.of(operation)));
        }
        price
    };
    let keyspace = |it: &KeyspaceReport<'_>| {
        json!({
            "keyspace": it.keyspace.name,
            "type": it.keyspace.r#type,
            "default_level": it.keyspace.default_level,
            "reads": it.used.reads as u64,
            "writes": it.used.writes as u64,
            "lost": it.used.lost as u64,
            "prices": it.estimates.iter().map(price).collect::<Vec<_>>(),
            "advice": {"level": it.advice.level, "why": it.advice.why},
        })
    };
    json!({
        "keyspaces": reports(seen, keyspaces).iter().map(keyspace).collect::<Vec<_>>(),
        "regions": borders::json(seen),
        "hot_keys": hot::hottest(&seen.hot_keys, keyspaces).iter().map(|it| it.json()).collect::<Vec<_>>(),
    })
}

pub(super) fn print(
    seen: &ClusterMeasurements,
    keyspaces: &[&KeyspaceInfo],
    output: Output,
) -> Result<(), Failure> {
    let reports = reports(seen, keyspaces);
    for kind in [Operation::Read, Operation::Write] {
        print_latencies(seen, &reports, kind, output)?;
        output::bytes(b"\n")?;
    }
    for region in seen
        .now
        .matrix
        .regions
        .iter()
        .filter(|it| !seen.now.accepts_clients(it))
    {
        output::bytes(
            format!("Region {region} is left out, because it is down, cut off or drained.\n")
                .as_bytes(),
        )?;
    }
    output::bytes(b"Latencies are medians. Those marked * are based on recent requests, and include their contention.\n\n")?;
    let rows = reports.iter().map(|it| {
        vec![
            it.keyspace.name.clone(),
            format!("{:.0}", it.used.reads),
            format!("{:.0}", it.used.writes),
            format!("{:.0}", it.used.lost),
            it.keyspace.default_level.clone(),
            it.advice.level.to_owned(),
            it.advice.why.clone(),
        ]
    });
    let head = [
        "keyspace", "reads", "writes", "lost", "default", "advice", "because",
    ];
    output.report(&head, &rows.collect::<Vec<_>>())?;
    borders::print(seen, output)?;
    let rows: Vec<_> = hot::hottest(&seen.hot_keys, keyspaces)
        .iter()
        .map(|it| it.row())
        .collect();
    if rows.is_empty() {
        return Ok(());
    }
    output::bytes(b"\n")?;
    output.report(&hot::HEAD, &rows)
}

/// Prints the table of reads or of writes.
fn print_latencies(
    seen: &ClusterMeasurements,
    reports: &[KeyspaceReport<'_>],
    kind: fn(Level) -> Operation,

    output: Output,
) -> Result<(), Failure> {
    let level = seen.level.as_deref();
    let has_regional = reports.iter().any(|it| it.keyspace.regional);
    let levels = Level::ALL
        .into_iter()
        .filter(|it| *it != Level::Regional || has_regional);
    let mut columns: Vec<_> = levels
        .map(|it| (kind(it), format!("{} ms", it.name())))
        .collect();
    let is_write = matches!(kind(Level::Eventual), Operation::Write(_));
    columns.extend(is_write.then(|| (Operation::Transaction, "transaction ms".to_owned())));
    let mut head = vec![if is_write { "writes to" } else { "reads from" }, "region"];
    let change = level.map(|level| format!("as {level}"));
    head.extend(
        columns
            .iter()
            .map(|it| it.1.as_str())
            .chain(change.as_deref()),
    );
    let mut rows = Vec::new();
    for KeyspaceReport {
        keyspace,
        estimates,
        ..
    } in reports
    {
        for it in estimates {
            let mut row = vec![keyspace.name.clone(), it.region.clone()];
            row.extend(
                columns
                    .iter()
                    .map(|(operation, _)| match it.operations.get(operation) {
                        None if !seen.offers(*operation, keyspace, &it.region) => "-".to_owned(),
                        Some(estimate) if estimate.is_calibrated => ms(Some(estimate.median)) + "*",
                        _ => shown_price(it.of(*operation)),
                    }),
            );
            row.extend(
                level.map(|level| {
                    difference(it.at(kind, &keyspace.default_level), it.at(kind, level))
                }),
            );
            rows.push(row);
        }
    }
    output.report(&head, &rows)
}

/// Formats a latency in milliseconds, for a table.
pub(super) fn shown_price(time: Option<Duration>) -> String {
    match time {
        None => "refused".to_owned(),
        time => ms(time),
    }
}

/// Describes the change from one latency to another.
fn difference(now: Option<Duration>, then: Option<Duration>) -> String {
    match (now, then) {
        (_, None) => "refused".to_owned(),
        (None, Some(_)) => "served".to_owned(),
        (Some(now), Some(then)) if then >= now => format!("+{} ms", ms(Some(then - now))),
        (Some(now), Some(then)) => format!("-{} ms", ms(Some(now - then))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_change_is_reported_as_slower_faster_or_unavailable() {
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(difference(ms(1), ms(91)), "+90 ms");
        assert_eq!(difference(ms(91), ms(1)), "-90 ms");
        assert_eq!(difference(ms(1), None), "refused");
        assert_eq!(difference(None, ms(1)), "served");
    }
}
