//! Formats the results as text tables.

use std::fmt::Write as _;

use super::driver_cpu::DriverCpu;
use super::gaps::Loss;
use super::sweep::Series;
use super::{GENERATOR_BUSY_MAX, Row, Run, repair};

/// A table that compares one load on several databases, followed by the resource use.
#[must_use]
pub fn side_by_side(runs: &[&Run]) -> String {
    let mut out = String::new();
    let Some(first) = runs.first() else {
        return out;
    };
    let clients = first.clients.iter().map(ToString::to_string);
    let clients = clients.collect::<Vec<_>>().join(", ");
    let wan = first.wan_ms.iter().map(|ms| format!("{ms:.0}"));
    let wan = wan.collect::<Vec<_>>().join(", ");
    let loop_ = match first.rate {
        Some(rate) => {
            format!("open loop, {rate} per second, latency measured from the scheduled start")
        }
        None => "closed loop, latency measured from the request".to_owned(),
    };
    // Writing into a string does not fail.
    let _ = writeln!(
        out,
        "{}: {loop_}; clients by region {clients}; round trips {wan} ms; {:.1} s",
        first.series, first.seconds
    );
    let _ = writeln!(
        out,
        "{:<17} {:<8} {:<13} {:<6} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>10} {:>7}",
        "operation",
        "level",
        "region",
        "target",
        "ops/s",
        "p50 ms",
        "p90",
        "p99",
        "p99.9",
        "max",
        "over link",
        "failed"
    );
    let mut lines: Vec<(&Row, &Run)> = Vec::new();
    for run in runs {
        lines.extend(run.rows.iter().map(|row| (row, *run)));
    }
    // Sort by region in cluster order, with the total last, and then by database.
    let place = |row: &Row| {
        let rows = runs.iter().flat_map(|run| &run.rows);
        let regions: Vec<&str> = rows.map(|row| row.region.as_str()).collect();
        let last = row.region == super::ALL_REGIONS;
        (last, regions.iter().position(|it| *it == row.region))
    };
    lines.sort_by_key(|(row, _)| (row.operation, row.level, place(row)));
    for (row, run) in lines {
        line(&mut out, row, run.target.name());
    }
    for run in runs {
        costs(&mut out, run);
    }
    out
}

/// A table of the driver threads' CPU time under each load. Empty if Hansa was not measured.
pub(crate) fn driver_cpu(loads: &[DriverCpu]) -> String {
    let Some(width) = loads.iter().map(|load| load.series.len()).max() else {
        return String::new();
    };
    let mut out = format!(
        "hansa: CPU time of the driver threads, per operation of the whole cluster\n\
         {:<width$} {:>18} {:>14} {:>20}\n",
        "load", "all drivers us/op", "busiest us/op", "busiest % of a core"
    );
    let figure = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |it| format!("{it:.1}"));
    for load in loads {
        let _ = writeln!(
            out,
            "{:<width$} {:>18} {:>14} {:>20}",
            load.series,
            figure(load.us_per_op),
            figure(load.busiest_us_per_op),
            figure(load.busiest_utilization.map(|it| it * 100.0)),
        );
    }
    out
}

/// A table of the pauses after the loss of a region. Empty if no region was lost.
#[must_use]
pub fn losses(losses: &[Loss]) -> String {
    let mut out = String::new();
    if losses.is_empty() {
        return out;
    }
    let _ = writeln!(
        out,
        "a region is lost: strong operations are due every 10 ms in those that are left; there: keys it wrote last\n\
         {:<12} {:<13} {:<6} {:<9} {:<13} {:<5} {:>10} {:>7} {:>7} {:>10}",
        "lost",
        "region",
        "target",
        "operation",
        "asked in",
        "keys",
        "longest ms",
        "done",
        "failed",
        "slowest ms"
    );
    for loss in losses {
        for gap in &loss.gaps {
            let slowest = gap.slowest_ms.map(|it| format!("{it:.0}"));
            let _ = writeln!(
                out,
                "{:<12} {:<13} {:<6} {:<9} {:<13} {:<5} {:>10.0} {:>7} {:>7} {:>10}",
                loss.fault.name(),
                loss.region,
                loss.target.name(),
                gap.operation.name(),
                gap.region,
                if gap.written_there { "there" } else { "all" },
                gap.longest_ms,
                gap.done,
                gap.failed,
                slowest.unwrap_or_else(|| "-".to_owned()),
            );
        }
    }
    out
}

/// A table of how costs grow.
#[must_use]
pub fn growth(series: &Series) -> String {
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{:<17} {:<6} {:>9} {:>9} {:>9} {:>14} {:>12} {:>8}",
        series.dimension.name(),
        "target",
        "ops/s",
        "p50 ms",
        "p99 ms",
        "server us/op",
        "resident MB",
        "disk MB"
    );
    let figure = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |it| format!("{it:.2}"));
    for point in &series.points {
        let _ = writeln!(
            out,
            "{:<17} {:<6} {:>9.0} {:>9} {:>9} {:>14} {:>12.0} {:>8.0}",
            point.value,
            point.target.name(),
            point.per_second,
            figure(point.p50_ms),
            figure(point.p99_ms),
            figure(point.server_cpu_us_per_op),
            point.resident_bytes as f64 / 1e6,
            point.disk_bytes as f64 / 1e6,
        );
    }
    for missing in &series.not_measured {
        let target = missing.target.name();
        let _ = writeln!(
            out,
            "{:<17} {target:<6} not measured: {}",
            missing.value, missing.why
        );
    }
    out
}

/// A table of the cost of finding the rows that differ between two replicas.
#[must_use]
pub fn repair(document: &repair::Document) -> String {
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{} rows; columns show symbols and network bytes per differing row, round trips, and CPU time to build \
         and to compare\n{:<11} {:>9} {:>9} {:>6} {:>9} {:>10} | {:>12} {:>6} {:>9} {:>10}",
        document.keys,
        "differences",
        "symbols",
        "bytes",
        "rounds",
        "encode ms",
        "decode ms",
        "Merkle bytes",
        "rounds",
        "encode ms",
        "decode ms"
    );
    for point in &document.points {
        let (sketch, merkle) = (&point.sketch, &point.merkle);
        let _ = writeln!(
            out,
            "{:<11} {:>9.2} {:>9.1} {:>6.0} {:>9.1} {:>10.2} | {:>12.1} {:>6.0} {:>9.1} {:>10.2}",
            point.differences,
            point.symbols_per_difference,
            sketch.bytes_per_difference,
            sketch.rounds,
            sketch.encode_ms,
            sketch.decode_ms,
            merkle.bytes_per_difference,
            merkle.rounds,
            merkle.encode_ms,
            merkle.decode_ms
        );
    }
    out
}

fn line(out: &mut String, row: &Row, target: &str) {
    let ms = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |it| format!("{it:.2}"));
    let over = row.over_limit_ms.map(|it| format!("{it:+.2}"));
    let _ = writeln!(
        out,
        "{:<17} {:<8} {:<13} {:<6} {:>9.0} {:>9} {:>9} {:>9} {:>9} {:>9} {:>10} {:>7}",
        row.operation.name(),
        row.level,
        row.region,
        target,
        row.per_second,
        ms(row.p50_ms),
        ms(row.p90_ms),
        ms(row.p99_ms),
        ms(row.p999_ms),
        ms(row.max_ms),
        over.unwrap_or_else(|| "-".to_owned()),
        row.failed
    );
}

fn costs(out: &mut String, run: &Run) {
    let us = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |it| format!("{it:.0}"));
    let megabytes = |nodes: &[u64]| {
        let each = nodes.iter().map(|it| format!("{:.0}", *it as f64 / 1e6));
        each.collect::<Vec<_>>().join(" + ")
    };
    let _ = writeln!(
        out,
        "{}: server CPU {} us/op, generator CPU {} us/op ({:.0} % of one core), resident {} MB, on disk {} MB, \
         disk sync p50 {:.2} ms",
        run.target.name(),
        us(run.server_cpu_us_per_op),
        us(run.generator_cpu_us_per_op),
        run.generator_busy * 100.0,
        megabytes(&run.resident_bytes),
        megabytes(&run.disk_bytes),
        run.sync_p50_ms
    );
    if run.generator_busy > GENERATOR_BUSY_MAX {
        let _ = writeln!(
            out,
            "{}: the load generator was nearly saturated, so the results reflect its limits, not the database's",
            run.target.name()
        );
    }
    if run.not_begun > 0 {
        let _ = writeln!(
            out,
            "{}: {} scheduled operations never started: the rate is higher than the target can serve with this many clients",
            run.target.name(),
            run.not_begun
        );
    }
    let reasons = run
        .rows
        .iter()
        .filter(|row| row.region == super::ALL_REGIONS);
    for (reason, count) in reasons.flat_map(|row| &row.reasons) {
        let _ = writeln!(out, "{}: {count} failed with {reason}", run.target.name());
    }
}
