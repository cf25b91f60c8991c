//! Generates the manual's table of available features from the rules and the expected failures.

use std::fs;

use hansa_consistency::availability::Requirement;

use super::case::{Case, Conditions};
use super::expected::{self, EXPECTED};
use super::table::FEATURES;
use crate::features::runner::{Op, Situation, Subject};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/concepts/failures-and-durability.md"
);
const BEGIN: &str = "<!-- Generated from the rules of the bad-day test. -->\n";
const END: &str = "<!-- End of the generated part. -->\n";

/// Each column's heading, its replicas, its condition, and the region of its clients. The condition strikes region 0.
const COLUMNS: [(&str, usize, &str, usize); 4] = [
    ("A local node is down, with one replica", 1, "node-down", 0),
    (
        "A local node or zone is down, with three replicas",
        3,
        "zone-down",
        0,
    ),
    ("Another region is down or cut off", 3, "region-cut", 1),
    ("The client's region is cut off", 3, "region-cut", 0),
];

fn needs(requirement: Requirement) -> &'static str {
    match requirement {
        Requirement::Nothing => "Only the site",
        Requirement::Replica => "One replica",
        Requirement::AnyRegion => "One region",
        Requirement::OwnRegion => "The client's region",
        Requirement::TwoRegions => "Two regions",
        Requirement::Quorum => "A majority of regions",
        Requirement::EveryRegion => "Every region",
    }
}

fn generate() -> String {
    let headings = COLUMNS.map(|it| it.0).join(" | ");
    let mut text = format!(
        "\n| Feature | Needs | {headings} |\n|{}\n",
        " --- |".repeat(COLUMNS.len() + 2)
    );
    for (feature, _, description) in FEATURES {
        let cells = COLUMNS.map(|(_, replicas, conditions, region)| {
            let conditions = Conditions::parse(conditions).unwrap();
            let case = Case {
                replicas,
                conditions,
            };
            let ops: Vec<Op> = case.ops();
            let is_required =
                Situation::new(case.layout(), replicas, &ops).requires(Some(feature), Some(region));
            match expected::find(EXPECTED, &case, Subject::Feature(feature), true) {
                _ if !is_required => "No".to_owned(),
                Some(entry) => format!("Defect {}", entry + 1),
                None => "Yes".to_owned(),
            }
        });
        text += &format!(
            "| {description} | {} | {} |\n",
            needs(feature.requirement()),
            cells.join(" | ")
        );
    }
    for (position, entry) in EXPECTED.iter().enumerate() {
        if position == 0 {
            text += "\nThese known defects can stop a feature although it has the replicas that it needs:\n\n";
        }
        text += &format!("{}. {}\n", position + 1, entry.cause);
    }
    text + "\n"
}

#[test]
fn manual_shows_the_rules_and_the_expected_failures() {
    let page = fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(BEGIN).unwrap();
    let (_, after) = rest.split_once(END).unwrap();
    let current = [before, BEGIN, &generate(), END, after].concat();
    match std::env::var_os("HANSA_REWRITE") {
        Some(_) => fs::write(PAGE, current).unwrap(),
        None => assert!(
            page == current,
            "{PAGE} is outdated: run this test with HANSA_REWRITE=1"
        ),
    }
}
