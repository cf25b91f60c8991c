//! The steps that the transaction, index and DynamoDB runs share, and their execution.

use std::time::Duration;

use anyhow::{Result, ensure};
use hansa_jepsen_check::nemesis::{Action, Clock, Data, NodeIndex};
use hansa_jepsen_check::random::Random;

use super::cli::{Cli, PATIENCE};
use super::plan::{Fault, LAYOUT, fault, node};
use super::scaling::{inject, scale_in, scale_out};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// The shortest fault. It exceeds the two seconds after which the nodes recover an abandoned transaction.
pub(super) const FAULT_TIME: Duration = Duration::from_secs(3);

/// An operation on the cluster. Every node coordinates the transactions of its own clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Kills this node and restarts it with an empty disk.
    LoseDisk(NodeIndex),
    /// Kills a node or cuts off a region, and later heals the fault.
    Fault(Fault),
    /// Pauses this node with SIGSTOP. It resumes after the other nodes have had time to recover its transactions.
    Pause(NodeIndex),
    /// Sets the clocks of a region wrong.
    Clocks { region: usize, offset_ms: i64 },
    /// Removes the second node of every region.
    ScaleIn(Fault),
    /// Adds the removed nodes again. Always follows [`Step::ScaleIn`].
    ScaleOut(Fault),
    /// Kills all nodes, and restarts them.
    KillAll,
    /// Injects no fault. The transaction run checks its final state in this step.
    Finish,
}

/// Nodes use a clock that is wrong by less than 500 ms, and replace a worse clock with the time of the other nodes.
const CLOCK_OFFSETS_MS: [i64; 4] = [-400, 400, -3_600_000, 3_600_000];

/// Returns the fixed steps, followed by `random_steps` random steps. A pair of scaling steps counts as one.
pub(super) fn with_random_steps(fixed: &[Step], seed: u64, random_steps: usize) -> Vec<Step> {
    let mut steps = fixed.to_vec();
    let random = &mut Random::new(seed);
    for _ in 0..random_steps {
        match random.below(12) {
            0 => steps.push(Step::LoseDisk(node(random))),
            1 => steps.push(Step::KillAll),
            2 | 3 => steps.push(Step::Pause(node(random))),
            4 | 5 => steps.extend([Step::ScaleIn(fault(random)), Step::ScaleOut(fault(random))]),
            6 | 7 => steps.push(Step::Clocks {
                region: LAYOUT.region_of(node(random)),
                offset_ms: CLOCK_OFFSETS_MS[random.below(CLOCK_OFFSETS_MS.len() as u64) as usize],
            }),
            _ => steps.push(Step::Fault(fault(random))),
        }
    }
    steps
}

/// Injects the fault of a step, and heals it after `hold` has finished. [`Step::KillAll`] and [`Step::Finish`] do not wait for `hold`.
pub(super) async fn execute(
    target: &mut HansaTarget,
    cli: &Cli,
    step: Step,
    hold: impl Future<Output = Result<()>>,
) -> Result<()> {
    match step {
        Step::LoseDisk(node) => {
            let wipe = Action::Data(node, Data::Wipe);
            for action in [Action::Kill(node), wipe, Action::Start(node)] {
                target.act(action).await?;
            }
            hold.await?;
        }
        Step::Fault(fault) => {
            inject(target, fault).await?;
            hold.await?;
        }
        Step::Pause(node) => {
            target.act(Action::Pause(node)).await?;
            hold.await?;
        }
        Step::Clocks { region, offset_ms } => {
            let clock = Clock::Offset(offset_ms);
            for node in LAYOUT.nodes_of(region) {
                target.act(Action::Clock(node, clock)).await?;
            }
            hold.await?;
        }
        // Healing again would start the removed nodes.
        Step::ScaleIn(fault) => return scale_in(target, cli, fault, hold).await,
        Step::ScaleOut(fault) => {
            // A node can join only a cluster whose topology has changed.
            target.cluster_mut().join_from_now_on();
            scale_out(target, cli, fault, hold).await?;
        }
        Step::KillAll => {
            for node in 0..LAYOUT.nodes() {
                target.cluster_mut().act(Action::Kill(node)).await?;
            }
        }
        Step::Finish => {}
    }
    target.cluster_mut().heal().await
}

/// Waits until all nodes have caught up after a step. Fails if a node has exited or panicked.
pub(super) async fn await_recovery(target: &mut HansaTarget, step: Step) -> Result<()> {
    // Catching up expects all nodes to be members.
    if !matches!(step, Step::ScaleIn(_)) {
        let caught_up = target.catch_up(PATIENCE).await;
        caught_up.map_err(anyhow::Error::msg)?;
    }
    let deaths = target.deaths();
    ensure!(deaths.is_empty(), "{}", deaths.join("\n"));
    Ok(())
}
