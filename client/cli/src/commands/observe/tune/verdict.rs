//! Prints the effects of an outage, and decides the result of `--check`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hansa_client::admin::KeyspaceInfo;
use serde_json::{Value as Json, json};

use super::ClusterMeasurements;
use super::args::{TuneArgs, WhatIf};
use super::effects::{Effect, Rehearsal};
use super::feature::{Feature, Outcome};
use super::outage::Outage;
use crate::terminal::exit::Failure;
use crate::terminal::output::{self, Output, note};

/// The number of keyspaces that a row lists, if there are many.
const NAMES_SHOWN: usize = 10;

pub(super) struct Verdict<'a> {
    down: Vec<&'a str>,
    already_down: Vec<&'a str>,
    /// The other current problems that the effects include.
    notes: Vec<String>,
    effects: Vec<Effect<'a>>,
    args: &'a TuneArgs,
    keyspaces: usize,
}

impl<'a> Verdict<'a> {
    /// Rehearses the outage. Returns `None` if the command line does not request that.
    pub(super) fn of(
        seen: &'a ClusterMeasurements,
        keyspaces: &[&'a KeyspaceInfo],
        args: &'a TuneArgs,
    ) -> Result<Option<Verdict<'a>>, Failure> {
        if !args.check && !args.what_if.iter().any(|it| matches!(it, WhatIf::Lose(_))) {
            return Ok(None);
        }
        let (now, outage) = (&seen.now.outage, &seen.then.outage);
        let why = if !seen.then.added.is_empty() {
            "a hypothetical region has no nodes; remove `add-region`".to_owned()
        } else if let Some(name) = outage.unplaced(keyspaces) {
            // The topology and the placement come from separate replies, possibly from different nodes.
            format!(
                "the node does not report the placement of keyspace `{name}`, which may have just been created or dropped; try again"
            )
        } else {
            return Ok(Some(Verdict {
                down: outage.down_names(),
                already_down: now.down_names(),
                notes: notes(now),
                effects: Rehearsal { seen, outage }.effects(keyspaces),
                args,
                keyspaces: keyspaces.len(),
            }));
        };
        let problem = format!("cannot determine what would stop: {why}");
        if args.check {
            return Err(Failure::local(problem));
        }
        note(format!("warning: {problem}"));
        Ok(None)
    }

    fn fails(&self, effect: &Effect<'_>) -> bool {
        effect.outcome > Outcome::Delayed && !self.args.allow.contains(&effect.feature)
    }

    pub(super) fn passes(&self) -> bool {
        !self.effects.iter().any(|it| self.fails(it))
    }

    pub(super) fn json(&self) -> Json {
        let effect = |it: &Effect<'_>| {
            json!({
                "feature": it.feature.name(), "outcome": it.outcome.name(), "keyspace": it.keyspace, "region": it.region,
                "shards": it.shards.0, "all_shards": it.shards.1, "allowed": !self.fails(it),
            })
        };
        let effects: Vec<Json> = self.effects.iter().map(effect).collect();
        json!({"down": self.down, "already_down": self.already_down, "passed": self.passes(), "effects": effects})
    }

    pub(super) fn print(&self, output: Output) -> Result<(), Failure> {
        let mut text = match self.down.is_empty() {
            true => "All nodes are up.\n".to_owned(),
            false => format!("Without {}:\n", self.down.join(", ")),
        };
        if !self.already_down.is_empty() {
            text = format!(
                "Already down or not voting: {}\n{text}",
                self.already_down.join(", ")
            );
        }
        output::bytes((self.notes.concat() + &text).as_bytes())?;
        if !self.effects.is_empty() {
            output.report(
                &["outcome", "feature", "clients in", "shards", "keyspaces"],
                &self.rows(),
            )?;
        }
        let features: BTreeSet<Feature> = self.effects.iter().map(|it| it.feature).collect();
        let legend = features
            .iter()
            .filter_map(|it| Some(format!("{}: {}.\n", it.name(), it.explanation()?)));
        let failing = self.effects.iter().filter(|it| self.fails(it));
        let failing: BTreeSet<String> = failing.map(|it| it.feature.name()).collect();
        let result = match (self.args.check, failing.is_empty()) {
            (false, _) => String::new(),
            (true, true) => "\nThe check passed.\n".to_owned(),
            (true, false) => format!(
                "\nThe check failed: {}\nChange the topology, or list the effects that you accept with --allow.\n",
                Vec::from_iter(failing).join(",")
            ),
        };
        output::bytes(format!("\n{}{result}", legend.collect::<String>()).as_bytes())
    }

    /// Joins the regions, and then the keyspaces, that have the same effect.
    fn rows(&self) -> Vec<Vec<String>> {
        let mut regions: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for it in &self.effects {
            let shards = match it.shards {
                _ if it.keyspace.is_none() => "-".to_owned(),
                (affected, all) if affected == all => "all".to_owned(),
                (affected, all) => format!("{affected} of {all}"),
            };
            let key = (Reverse(it.outcome), it.feature, shards, it.keyspace);
            regions
                .entry(key)
                .or_default()
                .push(it.region.unwrap_or("all regions"));
        }
        let mut keyspaces: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for ((outcome, feature, shards, keyspace), regions) in regions {
            keyspaces
                .entry((outcome, feature, regions, shards))
                .or_default()
                .push(keyspace.unwrap_or("-"));
        }
        let rows = keyspaces
            .into_iter()
            .map(|((outcome, feature, regions, shards), names)| {
                let are_all = names.len() > 1
                    && names.len() == self.keyspaces
                    && self.args.keyspace.is_none();
                let names = if are_all {
                    "all keyspaces".to_owned()
                } else if names.len() > NAMES_SHOWN + 1 {
                    format!(
                        "{} and {} more (see -o json)",
                        names[..NAMES_SHOWN].join(", "),
                        names.len() - NAMES_SHOWN
                    )
                } else {
                    names.join(", ")
                };
                vec![
                    outcome.0.name().to_owned(),
                    feature.name(),
                    regions.join(", "),
                    shards,
                    names,
                ]
            });
        rows.collect()
    }
}

fn notes(now: &Outage) -> Vec<String> {
    let broken = |region| {
        Some(format!(
            "Region {region} cannot reach {}.\n",
            now.seen_from(region)?.down_names().join(", ")
        ))
    };
    let drained = now
        .drained
        .iter()
        .map(|it| format!("Node {it} is drained.\n"));
    drained
        .chain(now.regions().into_keys().filter_map(broken))
        .collect()
}
