//! The mutants that are tested on real processes, with the load and faults for each.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::mutants::Mutant;

use super::stages::{
    cut_often_in_isolation, forgotten_votes, late_writes, overlapping_majorities,
    premature_confirmation, started_twice, torn_often, votes_of_old_copy,
};
use super::{Candidate, Cell, Levels, Nemesis, Planned, Recipe, Workload};

/// The sync time of a slow disk, in milliseconds. It makes commit groups large, so most moments fall between a write
/// and its sync.
const SLOW_MS: u64 = 60;
/// A sync time, in milliseconds, so long that peers query the node's log positions during a sync.
const SLUGGISH_MS: u64 = 150;
/// A lost tail, in milliseconds, so short that the sequence file may not reveal the loss.
const YOUNG_MS: u64 = 60;
/// The default number of clients per node.
const FEW: usize = 4;
/// Enough clients to keep votes in progress on every key.
const SOME: usize = 12;
/// Enough clients for a workload in which most clients are waiting.
const MANY: usize = 40;
/// A maximum client pause that sometimes leaves nodes idle.
const RELAXED: Duration = Duration::from_millis(60);
/// A maximum client pause for frequent requests.
const BRISK: Duration = Duration::from_millis(20);

/// Returns all candidates: the process and disk mutants, and the core mutants that real processes must also expose.
#[must_use]
pub fn all() -> Vec<Candidate> {
    let processes = disks().into_iter().chain(staged());
    processes.chain(core()).collect()
}

fn candidate(name: &str, workload: Workload, levels: Levels, nemeses: &[Nemesis]) -> Candidate {
    Candidate {
        name: name.to_owned(),
        cell: Cell {
            workload,
            levels,
            nemeses: nemeses.to_vec(),
        },
        stage: None,
        clients: FEW,
        think: RELAXED,
        slow_ms: 0,
        cuts: false,
        equivalent: None,
        strict_names: false,
    }
}

fn disks() -> Vec<Candidate> {
    use Nemesis::{BitFlip, FailedSync, PowerCut};
    let on = |name, nemesis| candidate(name, Workload::All, Levels::Mixed, &[nemesis]);
    // Cut the power between a write and its sync.
    let between = |name| Candidate {
        slow_ms: SLOW_MS,
        cuts: true,
        think: BRISK,
        ..on(name, PowerCut)
    };
    let proved = |name, nemesis, proof| Candidate {
        equivalent: Some(proof),
        ..on(name, nemesis)
    };
    vec![
        on("SyncSkipped", PowerCut),
        // A lost increment affects every later total, while an overwrite hides a lost value. Eventual writes also avoid
        // votes, which wait for the sequence file and therefore for the next sync.
        Candidate {
            cell: Cell {
                workload: Workload::Counter,
                levels: Levels::Eventual,
                nemeses: vec![PowerCut],
            },
            ..between("RepliedBeforeSync")
        },
        between("SentBeforeSync"),
        on("SyncFailureIgnored", FailedSync),
        on("FailureSaysNotApplied", FailedSync),
        Candidate {
            strict_names: true,
            ..on("NamesNotSynced", PowerCut)
        },
        on("IdentityNotSynced", PowerCut),
        proved("ChecksumIgnored", BitFlip, "storage engine checksums"),
        proved("VerifySkipped", BitFlip, "verification at startup"),
    ]
}

/// Returns the mutants that only a specific sequence of faults exposes.
fn staged() -> Vec<Candidate> {
    use Levels::{Eventual, Mixed, Strong};
    let unchecked_start = format!("{:?}", Mutant::IncarnationReused);
    let ignored_token = format!("{:?}", Mutant::StrongIgnoresToken);
    let one_promise = format!("{:?}", Mutant::PrepareQuorumOne);
    let ignored_promise = format!("{:?}", Mutant::PromiseIgnored);
    let on = |name, workload, levels, recipe, stage: Vec<Planned>| {
        let kinds: BTreeSet<Nemesis> = stage.iter().map(|it| it.of).collect();
        let kinds: Vec<Nemesis> = kinds.into_iter().collect();
        Candidate {
            stage: Some((stage, recipe)),
            think: BRISK,
            ..candidate(name, workload, levels, &kinds)
        }
    };
    // Totals reveal every lost write, provided that the keys never rotate, even while requests are rejected.
    let steady = Recipe {
        keys: 12,
        rotate_after: u64::MAX,
        ..Workload::Counter.recipe()
    };
    let strong = |name, stage| on(name, Workload::Counter, Strong, steady, stage);
    // Proposers that can reach each other forward their batches, and then rarely compete.
    let rivals = |name| Candidate {
        clients: SOME,
        ..strong(name, overlapping_majorities())
    };
    // Some writes wait for another region, but too few to block all clients. Keys rotate because a total can
    // distinguish only a limited number of increments.
    let acked = Recipe {
        rotate_after: 50,
        acked: 250,
        acking: 1,
        ..Workload::Counter.recipe()
    };
    let cut = |staged| Candidate {
        cuts: true,
        ..staged
    };
    // Use many keys, because a later write to a torn row can repair it.
    let all = Recipe {
        keys: 20,
        ..Workload::All.recipe()
    };
    let torn = on("BatchTorn", Workload::All, Eventual, all, torn_often());
    let told = premature_confirmation();
    let told = on("ClaimsIgnored", Workload::Counter, Eventual, acked, told);
    let (counter, alone) = (Workload::Counter.recipe(), cut_often_in_isolation());
    let skipped = on(
        "SyncSkippedAtTimes",
        Workload::Counter,
        Eventual,
        counter,
        alone,
    );
    let sessions = Workload::Sessions;
    let one_counter = Recipe {
        keys: 1,
        hop: sessions.recipe().hop,
        ..counter
    };
    vec![
        // Any other sync covers the writes whose sync was skipped, so the disk must often be idle.
        Candidate {
            think: RELAXED,
            ..cut(skipped)
        },
        Candidate {
            slow_ms: SLOW_MS,
            clients: SOME,
            ..cut(torn)
        },
        // The sequence file is written every 100 ms plus the sync time, so the lost writes must be more recent than
        // that.
        Candidate {
            slow_ms: YOUNG_MS / 3,
            clients: SOME,
            ..cut(strong("SequenceNotSynced", forgotten_votes(YOUNG_MS)))
        },
        // On a slow disk, most power cuts interrupt both syncs of a vote. Some keep the copy and tear its batch.
        Candidate {
            slow_ms: SLOW_MS,
            clients: SOME,
            ..cut(strong("CopyNotRedone", torn_often()))
        },
        cut(strong("ShortStoreAccepted", forgotten_votes(400))),
        strong("StartCounted", started_twice()),
        strong(&unchecked_start, votes_of_old_copy()),
        rivals(&one_promise),
        rivals(&ignored_promise),
        // The strong request must follow a session's write to the same key, before that write has reached a quorum.
        Candidate {
            clients: SOME,
            think: RELAXED,
            ..on(&ignored_token, sessions, Mixed, one_counter, late_writes())
        },
        Candidate {
            slow_ms: SLUGGISH_MS,
            clients: MANY,
            ..cut(told)
        },
    ]
}

fn core() -> Vec<Candidate> {
    use Levels::{Session, Strong};
    use Nemesis::{Flapping, Kill, Pause, RegionIsolation, Reset};
    use Workload::{Contended, CounterIds, Register, Sessions};
    let of = |mutant: Mutant, workload, levels, nemeses: &[Nemesis]| {
        candidate(&format!("{mutant:?}"), workload, levels, nemeses)
    };
    // A session moves from a region that makes progress to an isolated region.
    let stranded = |mutant| Candidate {
        think: BRISK,
        ..of(mutant, Sessions, Session, &[RegionIsolation])
    };
    vec![
        of(Mutant::NoDedup, CounterIds, Strong, &[Reset, Kill]),
        of(Mutant::DoubleBallot, Contended, Strong, &[Flapping]),
        of(Mutant::ReadQuorumOne, Contended, Strong, &[RegionIsolation]),
        stranded(Mutant::TokenReplaced),
        stranded(Mutant::SessionServedUncovered),
        of(
            Mutant::TimeoutSaysNotApplied,
            Register,
            Strong,
            &[Pause, RegionIsolation],
        ),
    ]
}
