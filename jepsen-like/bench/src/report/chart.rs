//! A standalone SVG chart of the median latency of strong gets and puts in each region, for Hansa and etcd.
//!
//! The chart is drawn from the JSON output of `bench`, so that saved results can be drawn later. It has its own
//! background, which follows the viewer's light or dark color scheme.

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_cluster::report::escape::{number, short};
use hansa_jepsen_cluster::report::plot::{self, WIDTH};
use serde::Deserialize;

use crate::bench::Database;
use crate::bench::mix::Kind;

const STYLE: &str = include_str!("chart.css");
const TITLE: &str = "Median latency of strong operations, by the client's region";

/// The operations that get a panel.
pub(crate) const OPERATIONS: [Kind; 2] = [Kind::Get, Kind::Put];
/// The databases that get a bar. Redis is omitted, because its operations are not linearizable.
pub(crate) const DATABASES: [Database; 2] = [Database::Hansa, Database::Etcd];

/// The margin around the chart. All lengths are in the units of the view box.
const MARGIN: f64 = 16.0;
/// The height of the title and the legend.
const HEADER: f64 = 64.0;
/// The position of 0 ms. The names of the regions are to its left.
const AXIS_START: f64 = 116.0;
/// The position of the last tick. The label of the longest bar fits to its right.
const AXIS_END: f64 = WIDTH - 140.0;
/// The vertical distance between the bars of one region.
const BAR_PITCH: f64 = 18.0;
/// The vertical space between two regions.
const REGION_GAP: f64 = 12.0;
/// The maximum number of characters in the name of a region.
const REGION_NAME_MAX: usize = 14;

/// The parts of the JSON output that the chart needs.
#[derive(Deserialize)]
struct SavedResults {
    runs: Vec<SavedRun>,
}

#[derive(Deserialize)]
struct SavedRun {
    target: String,
    rows: Vec<SavedRow>,
}

#[derive(Deserialize)]
struct SavedRow {
    operation: String,
    level: String,
    region: String,
    limit_ms: Option<f64>,
    p50_ms: Option<f64>,
}

/// The results of one operation.
struct Panel<'a> {
    operation: Kind,
    regions: Vec<Region<'a>>,
}

/// The results of one operation in one region.
struct Region<'a> {
    name: &'a str,
    link_ms: f64,
    /// The median latency of each database; `None` if none of its operations succeeded.
    medians: Vec<(Database, Option<f64>)>,
}

/// Draws the chart from the JSON output of `bench`. For each operation and database, it uses the first run that has
/// the operation at level strong. With `--bars`, those are the runs in which each region uses its own keys.
///
/// # Errors
/// When `json` is not such output, or has no strong gets or puts.
pub(crate) fn render(json: &str) -> Result<String> {
    let results: SavedResults =
        serde_json::from_str(json).context("expected the output of `hansa-jepsen bench --json`")?;
    let panels = OPERATIONS.map(|operation| Panel::new(operation, &results.runs));
    let panels: Vec<Panel<'_>> = panels
        .into_iter()
        .filter(|it| !it.regions.is_empty())
        .collect();
    ensure!(
        !panels.is_empty(),
        "the results have no strong gets or puts of hansa or etcd: measure with --bars or --levels strong"
    );

    let regions = || panels.iter().flat_map(|panel| &panel.regions);
    let medians = || regions().flat_map(|region| &region.medians);
    let links = regions().map(|region| region.link_ms);
    let longest = medians()
        .filter_map(|it| it.1)
        .chain(links)
        .fold(0.0, f64::max);
    let mut databases = DATABASES.to_vec();
    databases.retain(|database| medians().any(|it| it.0 == *database));

    // Both panels have the same scale.
    let ticks = plot::ticks(longest);
    let mut body = label("title", MARGIN, MARGIN + 14.0, TITLE) + &legend(&databases);
    let mut height = HEADER;
    for panel in &panels {
        height = panel.draw(&mut body, height, &ticks);
    }
    let inner = format!(
        "<style>{STYLE}</style><rect class=\"paper\" width=\"100%\" height=\"100%\" rx=\"6\"/>{body}"
    );
    let description: Vec<String> = panels.iter().map(Panel::describe).collect();
    let svg = plot::svg(
        "chart",
        "latency",
        WIDTH,
        height,
        TITLE,
        &description.join(" "),
        &inner,
    );
    Ok(svg + "\n")
}

impl<'a> Panel<'a> {
    fn new(operation: Kind, runs: &'a [SavedRun]) -> Panel<'a> {
        let wanted = |row: &SavedRow| row.operation == operation.name() && row.level == "strong";
        let mut regions: Vec<Region<'a>> = Vec::new();
        for database in DATABASES {
            let run = runs
                .iter()
                .find(|run| run.target == database.name() && run.rows.iter().any(wanted));
            let Some(run) = run else { continue };
            for row in run.rows.iter().filter(|row| wanted(row)) {
                // The row for all regions together has no link.
                let Some(link_ms) = row.limit_ms else {
                    continue;
                };
                let median = (database, row.p50_ms);
                match regions.iter().position(|it| it.name == row.region) {
                    Some(known) => regions[known].medians.push(median),
                    None => regions.push(Region {
                        name: &row.region,
                        link_ms,
                        medians: vec![median],
                    }),
                }
            }
        }
        Panel { operation, regions }
    }

    /// Appends the panel to `out`, starting at the height `top`. Returns the height at which the panel ends.
    fn draw(&self, out: &mut String, top: f64, ticks: &[f64]) -> f64 {
        let last_tick = ticks.last().copied().unwrap_or(1.0);
        let x = |ms: f64| AXIS_START + (AXIS_END - AXIS_START) * ms.max(0.0) / last_tick;
        let heading = format!("Strong {}", self.operation.name());
        *out += &label("heading", MARGIN, top + 18.0, &heading);

        let grid_top = top + 26.0;
        let (mut bars, mut y) = (String::new(), grid_top + REGION_GAP / 2.0);
        for region in &self.regions {
            let height = BAR_PITCH * region.medians.len() as f64;
            let name = short(region.name, REGION_NAME_MAX);
            bars += &label("end", AXIS_START - 8.0, y + height / 2.0 + 4.0, &name);
            for (index, (database, median)) in region.medians.iter().enumerate() {
                let bar_top = y + BAR_PITCH * index as f64 + 1.0;
                let ms = median.unwrap_or(0.0);
                bars += &bar(*database, AXIS_START, bar_top, x(ms) - AXIS_START);
                let label_x = x(ms.max(region.link_ms)) + 7.0;
                bars += &label(
                    "value",
                    label_x,
                    bar_top + 12.5,
                    &latency(*median, region.link_ms),
                );
            }
            bars += &vertical("link", x(region.link_ms), y - 3.0, y + height + 3.0);
            y += height + REGION_GAP;
        }

        let grid_bottom = y - REGION_GAP / 2.0;
        for tick in ticks {
            // Rounding removes the error of multiplying a step such as 0.1.
            let name = format!("{} ms", (tick * 1000.0).round() / 1000.0);
            *out += &vertical("rule", x(*tick), grid_top, grid_bottom);
            *out += &label("soft middle", x(*tick), grid_bottom + 15.0, &name);
        }
        *out += &bars;
        grid_bottom + 15.0 + MARGIN
    }

    /// The panel's figures as text, for screen readers.
    fn describe(&self) -> String {
        let sentences = self.regions.iter().flat_map(|region| {
            region.medians.iter().map(move |(database, median)| {
                format!(
                    "Strong {} of {} in {}: {}.",
                    self.operation.name(),
                    database.name(),
                    region.name,
                    latency(*median, region.link_ms)
                )
            })
        });
        sentences.collect::<Vec<_>>().join(" ")
    }
}

/// A median latency and its distance from the link, such as `93 ms (link +3.1)`.
fn latency(median: Option<f64>, link_ms: f64) -> String {
    let Some(ms) = median else {
        return "no operation succeeded".to_owned();
    };
    let decimals = |value: f64| usize::from(value.abs() < 10.0);
    let over = ms - link_ms;
    let (ms_decimals, over_decimals) = (decimals(ms), decimals(over));
    format!("{ms:.ms_decimals$} ms (link {over:+.over_decimals$})")
}

fn legend(databases: &[Database]) -> String {
    let (mut out, mut x, top) = (String::new(), MARGIN, HEADER - 22.0);
    for database in databases {
        let name = match database {
            Database::Hansa => "Hansa",
            other => other.name(),
        };
        out += &bar(*database, x, top, 16.0);
        out += &label("key", x + 22.0, top + 12.5, name);
        x += 84.0;
    }
    out += &vertical("link", x, top - 1.0, top + 17.0);
    let link = "Link: the round trip to a majority of the regions";
    out + &label("key", x + 8.0, top + 12.5, link)
}

fn bar(database: Database, x: f64, y: f64, width: f64) -> String {
    format!(
        "<rect class=\"{}\" x=\"{}\" y=\"{}\" width=\"{}\" height=\"{}\" rx=\"2\"/>",
        database.name(),
        number(x),
        number(y),
        number(width),
        number(BAR_PITCH - 2.0),
    )
}

fn vertical(class: &str, x: f64, top: f64, bottom: f64) -> String {
    let [x, top, bottom] = [x, top, bottom].map(number);
    format!("<path class=\"{class}\" d=\"M{x} {top}V{bottom}\"/>")
}

/// A text element. `markup` must already be escaped.
fn label(class: &str, x: f64, y: f64, markup: &str) -> String {
    let [x, y] = [x, y].map(number);
    format!("<text class=\"{class}\" x=\"{x}\" y=\"{y}\">{markup}</text>")
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_cluster::report::markup::well_formed;

    use super::*;
    use crate::bench::document::{Facts, Results};
    use crate::bench::testing::{row, run};
    use crate::bench::{ALL_REGIONS, Row, Run};

    fn chart(runs: Vec<Run>) -> Result<String> {
        let mut results = Results::new(Facts::default(), 0.0);
        results.document.runs = runs;
        let chart = render(&serde_json::to_string(&results)?)?;
        assert_eq!(well_formed(&chart), Ok(()));
        Ok(chart)
    }

    fn one_region(database: Database, operation: Kind, region: &str, p50_ms: Option<f64>) -> Run {
        let regional = Row {
            limit_ms: Some(90.0),
            p50_ms,
            ..row(operation, region, 0.0, 1.0)
        };
        let all = row(operation, ALL_REGIONS, 1.0, 1.0);
        run(database, "load", vec![regional, all])
    }

    #[test]
    fn the_chart_shows_the_first_run_of_each_operation_and_database() {
        let chart = chart(vec![
            one_region(Database::Hansa, Kind::Get, "us-east", Some(92.1)),
            one_region(Database::Hansa, Kind::Put, "us-east", Some(93.4)),
            one_region(Database::Hansa, Kind::Put, "us-east", Some(777.0)),
            one_region(Database::Etcd, Kind::Put, "us-east", Some(304.0)),
            one_region(Database::Redis, Kind::Put, "us-east", Some(777.0)),
        ])
        .unwrap();
        for label in [
            "92 ms (link +2.1)",
            "93 ms (link +3.4)",
            "304 ms (link +214)",
        ] {
            assert!(chart.contains(&format!(">{label}<")), "{label}");
        }
        assert!(!chart.contains("777 ms") && !chart.contains(">all<"));
        // One marker in each panel, and one in the legend.
        assert_eq!(chart.matches("<path class=\"link\"").count(), 3);
    }

    #[test]
    fn the_chart_escapes_names_and_shows_a_region_without_successes() {
        let chart = chart(vec![one_region(Database::Hansa, Kind::Get, "<a>", None)]).unwrap();
        assert!(chart.contains(">&lt;a&gt;<") && chart.contains(">no operation succeeded<"));
        assert!(!chart.contains("Strong put") && !chart.contains(">etcd<"));
    }

    #[test]
    fn the_chart_rejects_other_input() {
        let error = chart(Vec::new()).unwrap_err().to_string();
        assert!(error.contains("no strong gets or puts"), "{error}");
        let error = render("{}").unwrap_err().to_string();
        assert!(error.contains("bench --json"), "{error}");
    }
}
