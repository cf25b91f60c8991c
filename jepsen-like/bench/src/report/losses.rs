//! The report's section on region failures: the longest period without a successful operation.

use hansa_jepsen_cluster::report::escape::short;
use hansa_jepsen_cluster::report::table::{row, table};
use hansa_jepsen_cluster::report::words;

use super::{NAME_MAX, none};
use crate::bench::gaps::{Gap, Loss};

/// Lines of the table, at most.
const ROWS_MAX: usize = 120;

/// Renders the section, which is empty if no region was lost.
pub(super) fn section(losses: &[Loss]) -> String {
    let lines = losses
        .iter()
        .flat_map(|loss| loss.gaps.iter().map(move |gap| line(loss, gap)));
    let rows: Vec<String> = lines.take(ROWS_MAX).collect();
    if rows.is_empty() {
        return String::new();
    }
    let head = [
        "Lost",
        "target",
        "operation",
        "asked in",
        "keys",
        "longest gap",
        "done",
        "failed",
        "slowest",
    ];
    let caption = "Each remaining region schedules one strong get and one strong put every 10 ms";
    format!(
        "<section aria-labelledby=\"losses\"><h2 id=\"losses\">A region is lost</h2>{}</section>",
        table("words", caption, &head, &rows)
    )
}

fn line(loss: &Loss, gap: &Gap) -> String {
    let target = loss.target.name();
    let time = |ms: f64| words::micros((ms * 1000.0) as u64);
    let cells = [
        format!("<i class=\"key {target}\"></i>{target}"),
        gap.operation.name().to_owned(),
        short(&gap.region, NAME_MAX),
        match gap.written_there {
            true => "written there last".to_owned(),
            false => "all".to_owned(),
        },
        time(gap.longest_ms),
        words::count(gap.done),
        words::count(gap.failed),
        gap.slowest_ms.map_or_else(none, time),
    ];
    let lost = format!("{} {}", loss.region, loss.fault.name());
    row(&short(&lost, NAME_MAX), &cells)
}
