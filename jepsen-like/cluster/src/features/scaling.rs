//! Scales the cluster in and out during a fault. Several runs share these steps.

use anyhow::Result;
use hansa_jepsen_check::nemesis::{Action, Wire};

use super::cli::Cli;
use super::plan::{CLUSTER, Fault, LAYOUT, is_removable};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// Removes the second node of every region. The fault lasts until `meanwhile` has finished.
pub(super) async fn scale_in(
    target: &mut HansaTarget,
    cli: &Cli,
    fault: Fault,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<()> {
    let mut command = "topology apply".to_owned();
    for region in 0..LAYOUT.regions {
        let region = target.region_name(region);
        command += &format!(" --set regions.{region}.nodes=1");
    }
    rebalance(target, cli, &command, fault, meanwhile).await?;
    for node in (0..LAYOUT.nodes()).filter(|it| is_removable(*it)) {
        target.act(Action::Stop(node)).await?;
    }
    Ok(())
}

/// Adds the removed nodes again, with empty disks. The fault lasts until `meanwhile` has finished.
pub(super) async fn scale_out(
    target: &mut HansaTarget,
    cli: &Cli,
    fault: Fault,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<()> {
    for node in (0..LAYOUT.nodes()).filter(|it| is_removable(*it)) {
        target.cluster_mut().begin_anew(node).await?;
        target.act(Action::Start(node)).await?;
    }
    let command = format!("topology apply {CLUSTER}/topology.toml");
    rebalance(target, cli, &command, fault, meanwhile).await
}

/// Starts a move, injects a fault during the move, and waits until the move has finished.
async fn rebalance(
    target: &mut HansaTarget,
    cli: &Cli,
    command: &str,
    fault: Fault,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<()> {
    cli.succeed(command).await?;
    inject(target, fault).await?;
    meanwhile.await?;
    target.cluster_mut().heal().await?;
    cli.succeed(&format!("{command} --wait 60s")).await?;
    Ok(())
}

pub(super) async fn inject(target: &mut HansaTarget, fault: Fault) -> Result<()> {
    let mut actions = Vec::new();
    match fault {
        Fault::Kill(node) => actions.push(Action::Kill(node)),
        Fault::Cut(region) => {
            for inside in LAYOUT.nodes_of(region) {
                for outside in (0..LAYOUT.nodes()).filter(|it| LAYOUT.region_of(*it) != region) {
                    actions.push(Action::Wire(inside, outside, Wire::Blackhole));
                    actions.push(Action::Wire(outside, inside, Wire::Blackhole));
                }
            }
        }
    }
    for action in actions {
        target.act(action).await?;
    }
    Ok(())
}
