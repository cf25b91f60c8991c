//! Runs the link between an edge site and its hub (`hansa_consistency::sites`) under faults.
//!
//! The hosts are small stores that merge the core's real states, and not replicas. A *trial* therefore takes milliseconds, and each seed
//! runs many trials of every kind. Time is in virtual milliseconds.
//!
//! | File | Contents |
//! | --- | --- |
//! | `world.rs` | The state of a trial, and the polling of its tasks |
//! | `hub.rs`, `site.rs` | The hosts of uploads |
//! | `checker.rs` | The properties of uploads, and the known limits that they allow |
//! | `uploads.rs` | Trials with random writes and faults |
//! | `races.rs` | Trials in which uploads race with the collection of one tombstone |
//! | `stream.rs`, `copy.rs` | The hub and the host of a download |
//! | `downloads.rs` | Trials of downloads, and their properties |

mod checker;
mod copy;
mod downloads;
mod hub;
mod races;
mod site;
mod stream;
mod uploads;
mod world;

use std::collections::BTreeMap;

use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::history::History;
use hansa_jepsen_check::random::Random;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::world::{STARTS_AT, Shared};
use super::Run;

type Trial = fn(&Shared);

/// Each kind of trial, and how often a seed runs it.
const TRIALS: &[(&str, u64, Trial)] = &[
    ("races", 16, races::run),
    ("uploads", 2, |it| uploads::run(it, uploads::UPLOADS)),
    ("duplicates", 1, |it| uploads::run(it, uploads::DUPLICATES)),
    ("grants", 3, |it| uploads::run(it, uploads::GRANTS)),
    ("copies", 3, |it| uploads::run(it, uploads::COPIES)),
    ("restores", 4, |it| uploads::run(it, uploads::RESTORES)),
    ("merges", 2, |it| uploads::run(it, uploads::MERGES)),
    ("reloads", 2, |it| downloads::run(it, downloads::RELOADS)),
    ("failovers", 2, |it| {
        downloads::run(it, downloads::FAILOVERS)
    }),
    ("counters", 2, |it| downloads::run(it, downloads::COUNTERS)),
];

/// The number of a trial's last events that a violation lists.
const EVENTS_SHOWN: usize = 60;

/// Runs the trials of a seed, until one violates a property.
pub(super) fn simulate(seed: u64, rules: Rules) -> Run {
    let mut random = Random::new(seed);
    let mut run = Run {
        seed,
        history: History::default(),
        trace: 0,
        virtual_us: 0,
        steps: 0,
        notes: BTreeMap::new(),
        refused: BTreeMap::new(),
        violations: Vec::new(),
    };
    for (name, count, trial) in TRIALS {
        for _ in 0..*count {
            let shared = Shared::new(random.below(u64::MAX), rules);
            trial(&shared);
            shared.with(|world| {
                let events = &world.events;
                run.trace = xxh3_64_with_seed(events.concat().as_bytes(), run.trace);
                run.virtual_us += (world.now - STARTS_AT) * 1000;
                run.steps += events.len() as u64;
                if let Some(problem) = &world.violation {
                    let last = events[events.len().saturating_sub(EVENTS_SHOWN)..].join("\n");
                    let text = format!("{problem}, in a trial of {name} that ends with:\n{last}");
                    run.violations.push(("sites".to_owned(), text));
                }
            });
            if !run.violations.is_empty() {
                return run;
            }
        }
    }
    run
}
