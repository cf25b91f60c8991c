//! Assembles the page: the verdict, the findings, the summary tables, the coverage and the rounds.

use std::collections::{BTreeMap, BTreeSet};

use hansa_jepsen_check::nemesis::Layout;

use super::escape::{short, text};
use super::figures::Tally;
use super::findings::{Case, is_undecided};
use super::shown::{Selection, by_priority};
use super::{Gap, Histories, coverage, figures, findings, frame, rounds, words};
use crate::run::{Outcome, Round};

/// The maximum total size of the rounds' details, in bytes. The whole page stays below twice this size.
const ROUNDS_BYTES_MAX: usize = 2_500_000;
/// The maximum total size of the findings that are shown in full, in bytes.
const FINDINGS_BYTES_MAX: usize = 1_200_000;
/// The maximum length of a reason or command, in characters.
const WORDS_MAX: usize = 1_000;
/// The maximum number of rounds to list per property.
const NAMED_MAX: usize = 12;

/// The explanation for an item that is not shown in full.
pub(super) const SIZE_LIMIT_NOTE: &str = "Omitted because the report reached its size limit.";

/// The output that accumulates as each round's history is read.
struct RenderedRounds<'a> {
    replay: &'a str,
    shown: Selection,
    rounds: BTreeMap<u32, String>,
    rounds_room: ByteBudget,
    findings: Vec<String>,
    findings_room: ByteBudget,
    tally: Tally,
    /// The rounds whose history could not be loaded.
    unread: Vec<u32>,
}

/// Tracks how much of a section's size limit has been used.
#[derive(Default)]
struct ByteBudget {
    taken: usize,
}

impl ByteBudget {
    /// Renders the text and returns it, unless the total would exceed `most`. After the first overflow, nothing more is
    /// rendered, which avoids wasted work in a run with many findings.
    fn fit(&mut self, most: usize, write: impl FnOnce() -> String) -> Option<String> {
        if self.taken >= most {
            return None;
        }
        let text = write();
        self.taken = self.taken.saturating_add(text.len()).min(most);
        (self.taken < most).then_some(text)
    }
}

pub(super) fn render(
    outcome: &Outcome,
    replay: &str,
    gaps: &[Gap],
    histories: &Histories<'_>,
) -> String {
    let mut written = RenderedRounds {
        replay,
        shown: Selection::of(outcome),
        rounds: BTreeMap::new(),
        rounds_room: ByteBudget::default(),
        findings: Vec::new(),
        findings_room: ByteBudget::default(),
        tally: Tally::default(),
        unread: Vec::new(),
    };
    for round in by_priority(outcome) {
        written.take(round, histories);
    }
    let title = format!(
        "{} \u{2013} Hansa verdict, seed {}",
        word(outcome),
        outcome.seed
    );
    let mut main = verdict(outcome, &written);
    main += &written.findings(outcome);
    main += &figures::section(outcome, &written.shown, gaps, &written.tally);
    main += &coverage::section(outcome);
    main += &written.rounds(outcome);
    let footer = "<p>Written by <code>hansa-jepsen</code>. The same results as JSON: <a \
     href=\"verdict.json\">verdict.json</a>. The history of each round is in the same directory.</p>";
    frame::page(&title, &header(outcome), &main, footer)
}

impl RenderedRounds<'_> {
    fn take(&mut self, round: &Round, histories: &Histories<'_>) {
        let history = match histories(round) {
            Ok(history) => history,
            Err(error) => {
                let why = format!("The history of this round cannot be read: {error:#}.");
                self.unread.push(round.number);
                let cases = cases(round, &self.shown);
                self.findings
                    .extend(cases.map(|it| findings::brief(it, &why)));
                let inside = rounds::without(round, &self.shown, &why);
                self.line(round, &inside);
                return;
            }
        };
        let mut tally = Tally::default();
        tally.take(round.number, &history.records);
        if self.shown.has_round(round.number) {
            let faults = rounds::faults(round, &history);
            for case in cases(round, &self.shown) {
                let full = self.findings_room.fit(FINDINGS_BYTES_MAX, || {
                    findings::full(case, &history, &faults, self.replay)
                });
                let text = full.unwrap_or_else(|| findings::brief(case, SIZE_LIMIT_NOTE));
                self.findings.push(text);
            }
            let inside = self.rounds_room.fit(ROUNDS_BYTES_MAX, || {
                rounds::inside(round, &self.shown, &history, &faults, &tally)
            });
            let inside =
                inside.unwrap_or_else(|| rounds::without(round, &self.shown, SIZE_LIMIT_NOTE));
            self.line(round, &inside);
        }
        self.tally.add(tally);
    }

    fn line(&mut self, round: &Round, inside: &str) {
        if self.shown.has_round(round.number) {
            let whole = rounds::whole(round, inside);
            self.rounds.insert(round.number, whole);
        }
    }

    fn findings(&self, outcome: &Outcome) -> String {
        let all: usize = outcome.rounds.iter().map(|it| it.findings.len()).sum();
        if all == 0 {
            return String::new();
        }
        let mut out =
            "<section aria-labelledby=\"findings\"><h2 id=\"findings\">What is wrong</h2>"
                .to_owned();
        out += &self.findings.concat();
        if all > self.findings.len() {
            out += &format!(
                "<p class=\"note\">{} more: see <a href=\"verdict.json\">verdict.json</a>.</p>",
                all - self.findings.len()
            );
        }
        out + "</section>"
    }

    fn rounds(&self, outcome: &Outcome) -> String {
        let mut out =
            "<section aria-labelledby=\"rounds\"><h2 id=\"rounds\">Rounds</h2>".to_owned();
        if outcome.rounds.is_empty() {
            out += "<p>No round was played.</p>";
        }
        out.extend(self.rounds.values().map(String::as_str));
        if outcome.rounds.len() > self.rounds.len() {
            out += &format!(
                "<p class=\"note\">{} more: see <a href=\"verdict.json\">verdict.json</a>.</p>",
                outcome.rounds.len() - self.rounds.len()
            );
        }
        out + "</section>"
    }
}

/// The findings of a round that are shown.
fn cases<'a>(round: &'a Round, shown: &'a Selection) -> impl Iterator<Item = Case<'a>> {
    let all = round.findings.iter().enumerate();
    all.filter(|(at, _)| shown.has_finding(round.number, *at))
        .map(move |(at, finding)| Case {
            round,
            at,
            finding,
            shown,
        })
}

fn header(outcome: &Outcome) -> String {
    let wrong = match outcome.rounds.iter().all(Round::is_clean) {
        true => "",
        false => "<a href=\"#findings\">What is wrong</a>",
    };
    let links = format!(
        "{wrong}<a href=\"#figures\">Figures</a><a href=\"#coverage\">Coverage</a><a href=\"#rounds\">Rounds</a>\
         <a href=\"verdict.json\">JSON</a>"
    );
    frame::header("fault-injection verdict", &links)
}

/// The verdict in a few words.
fn word(outcome: &Outcome) -> String {
    let bad = outcome.rounds.iter().filter(|it| !it.is_clean()).count() as u64;
    let all = outcome.rounds.len() as u64;
    match (all, bad) {
        (0, _) => "Nothing was run".to_owned(),
        (_, 0) => "Clean".to_owned(),
        (all, 1) => format!("1 of {} is not clean", words::plural(all, "round")),
        (all, bad) => format!("{bad} of {} are not clean", words::plural(all, "round")),
    }
}

fn verdict(outcome: &Outcome, written: &RenderedRounds<'_>) -> String {
    let class = if outcome.is_clean() { "good" } else { "bad" };
    let (ok, failed, unknown) = outcome.operations();
    let strikes = outcome.rounds.iter().flat_map(|it| it.strikes.values());
    let mut out = format!(
        "<section class=\"verdict {class}\" aria-labelledby=\"verdict\"><h1 id=\"verdict\">{}</h1><p class=\"lead\">\
         {} with {} and {} operations in {}.",
        text(&word(outcome)),
        words::plural(outcome.rounds.len() as u64, "round"),
        words::plural(strikes.sum(), "fault"),
        words::count(ok + failed + unknown),
        words::long(outcome.seconds),
    );
    out += match (outcome.rounds.is_empty(), outcome.is_clean()) {
        (true, _) => " The result covers only the cases that were tested.</p>",
        (_, true) => " Every property held in every round.</p>",
        _ => "</p>",
    };
    out += &properties(outcome, &written.shown);
    out += &facts(outcome, ok, failed, unknown);
    out += &frame::repeat(written.replay);
    let unread = &written.unread;
    if !unread.is_empty() {
        out += &format!(
            "<p><b>{} could not be read</b>, so the figures do not include {}.</p>",
            match unread.len() {
                1 => "The history of a round".to_owned(),
                many => format!("The histories of {many} rounds"),
            },
            named(unread.iter().copied(), &written.shown),
        );
    }
    out + &not_done(outcome) + "</section>"
}

/// Lists the failed checks by property.
fn properties(outcome: &Outcome, shown: &Selection) -> String {
    let mut by_property: BTreeMap<(&str, bool), BTreeSet<u32>> = BTreeMap::new();
    for round in &outcome.rounds {
        for finding in &round.findings {
            let kind = (finding.property.as_str(), is_undecided(finding));
            by_property.entry(kind).or_default().insert(round.number);
        }
    }
    if by_property.is_empty() {
        return String::new();
    }
    let items: Vec<String> = by_property
        .iter()
        .take(4 * NAMED_MAX)
        .map(|((property, undecided), rounds)| {
            let named = named(rounds.iter().copied(), shown);
            let how = if *undecided { " undecided" } else { "" };
            format!("<li><b>{}</b>{how} in {named}</li>", short(property, 80))
        })
        .collect();
    format!("<ul class=\"wrong\">{}</ul>", items.concat())
}

/// Lists round numbers, truncated if there are many.
fn named(rounds: impl ExactSizeIterator<Item = u32>, shown: &Selection) -> String {
    let more = match rounds.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let links = rounds
        .take(NAMED_MAX)
        .map(|it| shown.round(it, &format!("round {it}")));
    links.collect::<Vec<String>>().join(", ") + &more
}

fn facts(outcome: &Outcome, ok: u64, failed: u64, unknown: u64) -> String {
    let layout = |it: &Layout| {
        format!(
            "{}, {} in each",
            words::plural(it.regions as u64, "region"),
            words::plural(it.nodes_per_region as u64, "node")
        )
    };
    let mut layouts: Vec<Layout> = outcome.rounds.iter().map(|it| it.layout).collect();
    layouts.sort_by_key(|it| (it.regions, it.nodes_per_region));
    layouts.dedup();
    let layouts: Vec<String> = layouts.iter().map(layout).collect();
    let facts = [
        ("Seed", outcome.seed.to_string()),
        ("Layout", layouts.join("; ")),
        (
            "Operations",
            format!(
                "{} ok, {} refused, {} unknown",
                words::count(ok),
                words::count(failed),
                words::count(unknown)
            ),
        ),
    ];
    frame::facts(&facts)
}

/// Lists the kinds of fault that were not injected, with the reasons.
fn not_done(outcome: &Outcome) -> String {
    let mut out = String::new();
    let not_here = outcome.not_here();
    if !not_here.is_empty() {
        out += "<h2 class=\"small\">Not done here</h2><ul>";
        for (kind, why) in not_here {
            out += &format!(
                "<li><b>{}</b>: {}</li>",
                text(&kind.name()),
                short(&why, WORDS_MAX)
            );
        }
        out += "</ul>";
    }
    out
}
