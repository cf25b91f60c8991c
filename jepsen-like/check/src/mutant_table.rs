//! The table of results that the `mutants` command prints, for the models, the simulator and real processes.

use std::collections::BTreeMap;

use serde::Serialize;

/// The result of testing one mutant with one engine.
#[derive(Clone, Debug, Serialize)]
pub struct MutantVerdict {
    /// Whether the mutant was detected.
    pub caught: bool,
    /// The number of runs or schedules until detection, or the whole budget if it was not detected.
    pub runs: u64,
    /// The checker that detected the mutant or, for a model, the failure.
    pub checker: Option<String>,
    /// The other properties that the same run violated.
    pub also: Vec<String>,
    /// The seed of that run.
    pub seed: Option<u64>,
    /// How long it took, seconds.
    pub seconds: f64,
    /// The feature that this machine lacks to test the mutant.
    pub not_here: Option<String>,
    /// A reference to the proof that no run can detect the mutant.
    pub equivalent: Option<String>,
    /// The violations in the control run, which has no mutant.
    pub control: Vec<String>,
}

impl MutantVerdict {
    /// Whether the mutant should have been detected but was not.
    fn escaped(&self) -> bool {
        !self.caught && self.not_here.is_none() && self.equivalent.is_none()
    }

    /// A one-line summary. `piece` names the unit that `runs` counts.
    #[must_use]
    pub fn describe(&self, piece: &str) -> String {
        let (runs, seconds) = (self.runs, self.seconds);
        let checker = self.checker.as_deref().unwrap_or_default();
        let mut text = match (&self.not_here, self.caught) {
            (Some(why), _) => format!("not possible here: {why}"),
            (None, true) => format!("{piece} {runs}, {seconds:.1} s: {checker}"),
            (None, false) if !self.control.is_empty() => format!("stopped after {seconds:.1} s"),
            (None, false) => format!("NOT in {runs} {piece}s, {seconds:.1} s"),
        };
        if let Some(proof) = &self.equivalent {
            text += &format!(" (equivalent mutant: docs/internals/mutants.md, {proof})");
        }
        for wrong in &self.control {
            text += &format!("\n    with no mutant enabled: {wrong}");
        }
        text
    }
}

/// A row of the table: a mutant and each engine's result.
#[derive(Clone, Debug, Serialize)]
pub struct MutantRow {
    /// The rule.
    pub rule: String,
    /// The result of the register model or the seal model; `None` if neither implements the rule.
    pub model: Option<MutantVerdict>,
    /// The simulator's result; `None` if it was not run.
    pub simulator: Option<MutantVerdict>,
    /// The result on real processes; `None` if they were not run.
    pub processes: Option<MutantVerdict>,
}

impl MutantRow {
    /// The results of the engines that were run.
    fn asked(&self) -> impl Iterator<Item = &MutantVerdict> {
        let all = [&self.model, &self.simulator, &self.processes];
        all.into_iter().flatten()
    }

    fn escaped(&self) -> bool {
        self.asked().all(MutantVerdict::escaped)
    }

    /// Whether a run without the mutant has violated a property.
    #[must_use]
    pub fn control_failed(&self) -> bool {
        self.asked().any(|it| !it.control.is_empty())
    }

    fn model_alone(&self) -> bool {
        let caught = |it: &Option<MutantVerdict>| it.as_ref().is_some_and(|it| it.caught);
        caught(&self.model) && !caught(&self.simulator) && !caught(&self.processes)
    }

    /// Prints the row with the verdicts of the model and the simulator.
    pub fn print(&self) {
        let model = match &self.model {
            None => "-".to_owned(),
            Some(it) if it.caught => {
                let what = it.checker.as_deref().unwrap_or_default();
                let what: String = what.chars().take(24).collect();
                format!("seed {}: {what}", it.seed.unwrap_or_default())
            }
            Some(it) => format!("NOT in {} schedules", it.runs),
        };
        let simulator = match &self.simulator {
            None => "-".to_owned(),
            Some(it) => match it.seed {
                Some(seed) => format!("seed {seed}, {}", it.describe("run")),
                None => it.describe("run"),
            },
        };
        println!("{:<34} {model:<44} {simulator}", self.rule);
    }
}

/// Prints a summary of the rows. Returns `true` if no mutant escaped and no control run failed.
#[must_use]
pub fn print_summary(rows: &[MutantRow]) -> bool {
    print_checkers(rows);
    let named = |which: fn(&MutantRow) -> bool| {
        let names = rows.iter().filter(|row| which(row));
        names.map(|row| row.rule.as_str()).collect::<Vec<_>>()
    };
    let escaped = named(MutantRow::escaped);
    let failed = named(MutantRow::control_failed);
    for (what, names) in [
        ("escaped", &escaped),
        ("violation without the mutant", &failed),
        ("noticed by the model only", &named(MutantRow::model_alone)),
    ] {
        if !names.is_empty() {
            println!("{what}: {}", names.join(", "));
        }
    }
    let caught = rows.iter().filter(|row| row.asked().any(|it| it.caught));
    println!("caught {} of {}", caught.count(), rows.len());
    escaped.is_empty() && failed.is_empty()
}

/// Prints the number of mutants that each checker detected first, in the simulator or on real processes, and the most
/// runs that a detection needed.
fn print_checkers(rows: &[MutantRow]) {
    let mut by_checker: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for row in rows {
        for verdict in [&row.simulator, &row.processes].into_iter().flatten() {
            if let Some(checker) = &verdict.checker {
                let (rules, most) = by_checker.entry(checker).or_default();
                *rules += 1;
                *most = (*most).max(verdict.runs);
            }
        }
    }
    println!("{:<24} rules  runs at most", "noticed first by");
    for (checker, (rules, most)) in by_checker {
        println!("{checker:<24} {rules:>5}  {most:>5}");
    }
}
