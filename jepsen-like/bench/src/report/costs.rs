//! The tables of resource use: the CPU time of servers, driver threads and the generator, memory, and disk speed.

use hansa_jepsen_cluster::report::escape::{number, short};
use hansa_jepsen_cluster::report::table::{row, table};
use hansa_jepsen_cluster::report::words;

use super::{NAME_MAX, none};
use crate::bench::driver_cpu::DriverCpu;
use crate::bench::{ALL_REGIONS, Run};

/// The maximum number of rows in a table.
const ROWS_MAX: usize = 240;
/// The width of a bar, in the units of its view box.
const BAR: f64 = 140.0;

/// The section.
pub(super) fn section(runs: &[Run], driver_cpu: &[DriverCpu]) -> String {
    let mut out =
        "<section aria-labelledby=\"costs\"><h2 id=\"costs\">Cost of an operation</h2>".to_owned();
    let rows: Vec<String> = runs
        .iter()
        .take(ROWS_MAX)
        .map(|run| line(run, runs))
        .collect();
    if rows.is_empty() {
        return out + "<p>Nothing was measured.</p></section>";
    }
    let head = [
        "Load",
        "target",
        "ops/s",
        "server CPU",
        "",
        "generator CPU",
        "generator busy",
        "resident of each node",
        "on disk",
        "disk sync",
    ];
    let caption = "CPU time of all server processes per operation; the bars compare the databases under the same load";
    out += &table("words", caption, &head, &rows);
    out + &drivers(driver_cpu) + "</section>"
}

/// The table of the driver threads' CPU time. Empty if Hansa was not measured.
fn drivers(loads: &[DriverCpu]) -> String {
    if loads.is_empty() {
        return String::new();
    }
    let us = |value: Option<f64>| value.map_or_else(none, |it| format!("{it:.1} \u{b5}s"));
    let percent = |value: Option<f64>| value.map_or_else(none, |it| format!("{:.0} %", it * 100.0));
    let line = |load: &DriverCpu| {
        let cells = [
            us(load.us_per_op),
            us(load.busiest_us_per_op),
            percent(load.busiest_utilization),
        ];
        row(&short(&load.series, NAME_MAX), &cells)
    };
    let rows: Vec<String> = loads.iter().take(ROWS_MAX).map(line).collect();
    let head = [
        "Load",
        "all drivers",
        "busiest driver",
        "busiest driver, share of a core",
    ];
    let caption = "CPU time of the driver threads of Hansa, per operation of the whole cluster";
    table("words", caption, &head, &rows)
}

fn line(run: &Run, runs: &[Run]) -> String {
    let target = run.target.name();
    let us = |value: Option<f64>| value.map_or_else(none, |it| format!("{it:.0} \u{b5}s"));
    let all = run.rows.iter().filter(|row| row.region == ALL_REGIONS);
    let per_second: f64 = all.map(|row| row.per_second).sum();
    let same = runs.iter().filter(|other| other.series == run.series);
    let most = same
        .filter_map(|it| it.server_cpu_us_per_op)
        .fold(0.0, f64::max);
    let each = |nodes: &[u64]| {
        let bytes = nodes.iter().map(|it| words::bytes(*it));
        short(&bytes.collect::<Vec<_>>().join(" + "), NAME_MAX)
    };
    let cells = [
        format!("<i class=\"key {target}\"></i>{target}"),
        words::count(per_second.round() as u64),
        us(run.server_cpu_us_per_op),
        bar(target, run.server_cpu_us_per_op.unwrap_or(0.0), most),
        us(run.generator_cpu_us_per_op),
        format!("{:.0} %", run.generator_busy * 100.0),
        each(&run.resident_bytes),
        each(&run.disk_bytes),
        format!("{:.2} ms", run.sync_p50_ms),
    ];
    row(&short(&run.series, NAME_MAX), &cells)
}

/// A bar that shows `value` as a fraction of `most`.
fn bar(class: &str, value: f64, most: f64) -> String {
    if most <= 0.0 {
        return String::new();
    }
    format!(
        "<svg class=\"gauge\" viewBox=\"0 0 {BAR} 12\" aria-hidden=\"true\"><rect class=\"{class}\" x=\"0\" y=\"2\" \
         width=\"{}\" height=\"8\" rx=\"1\"/></svg>",
        number((value / most * BAR).clamp(0.5, BAR)),
    )
}
