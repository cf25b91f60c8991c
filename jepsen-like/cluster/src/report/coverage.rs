//! A grid of the combinations of workload and fault that a run covered.

use clap::ValueEnum;
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::workload::{Levels, Workload};

use super::escape::text;
use super::words;
use crate::run::{Outcome, Round};

/// The results of one combination of workload and fault, over all rounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CellSummary {
    clean: u64,
    bad: u64,
    /// Rounds in which the machine or engine did not support the fault.
    not_here: u64,
    /// Rounds that enabled the fault but never injected it.
    idle: u64,
}

impl CellSummary {
    fn add(&mut self, round: &Round, nemesis: Nemesis) {
        let struck = round.strikes.get(&nemesis).copied().unwrap_or(0) > 0;
        let counter = match () {
            // A failure counts against every fault in the round, because the cause is unknown.
            () if !round.is_clean() => &mut self.bad,
            () if round.not_here.contains_key(&nemesis) => &mut self.not_here,
            () if nemesis != Nemesis::Calm && !struck => &mut self.idle,
            () => &mut self.clean,
        };
        *counter += 1;
    }

    /// Returns the cell's CSS class, text and description.
    fn shown(self) -> (&'static str, String, String) {
        match self {
            it if it.bad > 0 => (
                "bad",
                format!("{}/{}", it.bad, it.bad + it.clean),
                format!("{} not clean of {}", it.bad, it.bad + it.clean),
            ),
            it if it.clean > 0 => (
                "good",
                it.clean.to_string(),
                format!("{} clean", words::plural(it.clean, "round")),
            ),
            it if it.not_here > 0 => ("not-here", "no".to_owned(), "not possible here".to_owned()),
            it if it.idle > 0 => (
                "idle",
                "0".to_owned(),
                "selected, but never injected".to_owned(),
            ),
            _ => ("not-run", "\u{b7}".to_owned(), "not run".to_owned()),
        }
    }
}

/// Renders the coverage section.
pub(super) fn section(outcome: &Outcome) -> String {
    let mut out = "<section aria-labelledby=\"coverage\"><h2 id=\"coverage\">Coverage</h2><ul class=\"legend\"><li><i \
     class=\"cell good\">3</i>clean rounds</li><li><i class=\"cell bad\">1/3</i>rounds not clean / all \
     rounds</li><li><i class=\"cell not-run\">\u{b7}</i>not run</li><li><i class=\"cell idle\">0</i>selected, \
     never injected</li><li><i class=\"cell not-here\">no</i>not possible here</li></ul>"
        .to_owned();
    out += &summary(outcome);
    out += &grid(
        "Number of rounds by fault type and workload",
        "Fault",
        Nemesis::value_variants().iter().map(|it| it.name()),
        |row, workload| fault_square(outcome, Nemesis::value_variants()[row], workload),
    );
    out += &grid(
        "Levels and workloads, in rounds",
        "Levels",
        Levels::value_variants().iter().map(|it| it.name()),
        |row, workload| level_square(outcome, Levels::value_variants()[row], workload),
    );
    out + "</section>"
}

fn fault_square(
    outcome: &Outcome,
    nemesis: Nemesis,
    workload: Workload,
) -> (&'static str, String, String) {
    let mut square = CellSummary::default();
    for round in of_workload(outcome, workload) {
        if round.cell.nemeses.contains(&nemesis) {
            square.add(round, nemesis);
        }
    }
    square.shown()
}

fn level_square(
    outcome: &Outcome,
    levels: Levels,
    workload: Workload,
) -> (&'static str, String, String) {
    let mut square = CellSummary::default();
    for round in of_workload(outcome, workload) {
        if round.cell.levels == levels {
            square.add(round, Nemesis::Calm);
        }
    }
    square.shown()
}

fn of_workload(outcome: &Outcome, workload: Workload) -> impl Iterator<Item = &Round> {
    let rounds = outcome.rounds.iter();
    rounds.filter(move |it| it.cell.workload == workload)
}

/// Summarizes how many of the possible combinations were run.
fn summary(outcome: &Outcome) -> String {
    let (mut run, mut all, mut kinds, mut kinds_all) = (0_u64, 0_u64, 0_u64, 0_u64);
    for nemesis in Nemesis::value_variants() {
        let mut any = false;
        for workload in Workload::value_variants() {
            let ran = matches!(fault_square(outcome, *nemesis, *workload).0, "good" | "bad");
            any |= ran;
            run += u64::from(ran);
            all += 1;
        }
        kinds += u64::from(any);
        kinds_all += 1;
    }
    format!(
        "<p>{run} of {all} cells and {kinds} of {kinds_all} fault types were run. A round with several fault \
         types counts once for each type.</p>"
    )
}

fn grid(
    caption: &str,
    corner: &str,
    rows: impl Iterator<Item = String>,
    square: impl Fn(usize, Workload) -> (&'static str, String, String),
) -> String {
    let columns = Workload::value_variants();
    let head: String = columns
        .iter()
        .map(|it| format!("<th scope=\"col\"><span>{}</span></th>", text(&it.name())))
        .collect();
    let mut out = format!(
        "<div class=\"scroll\" tabindex=\"0\" role=\"region\" aria-label=\"{caption}\"><table class=\"grid\">\
         <caption>{caption}</caption><thead><tr><th scope=\"col\">{corner}</th>{head}</tr></thead><tbody>"
    );
    for (at, name) in rows.enumerate() {
        out += &format!("<tr><th scope=\"row\">{}</th>", text(&name));
        for workload in columns {
            let (class, shown, words) = square(at, *workload);
            out += &format!(
                "<td class=\"{class}\" title=\"{name}, {}: {words}\">{shown}</td>",
                text(&workload.name()),
                name = text(&name),
            );
        }
        out += "</tr>";
    }
    out + "</tbody></table></div>"
}
