//! A rolling upgrade of the bad-day cluster from release 0.5.0, with two rollbacks and replaced disks. It follows
//! `docs/operate/upgrade.md`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_consistency::configuration::{FORMAT_6, FORMAT_7};
use hansa_jepsen_check::nemesis::{Layout, NodeIndex};

use super::{Selection, add_workloads, clear_folders, plan};
use crate::cluster::Version;
use crate::features::cli::retry;
use crate::features::runner::{Op, Run, Stage, Step, stop_cluster};
use crate::features::{METRICS_RULES, Options, REGIONS};

/// The directory of the cluster, inside the output directory.
const FOLDER: &str = "upgrade";

const REPLICAS: usize = 3;
const LAYOUT: Layout = Layout {
    regions: REGIONS,
    nodes_per_region: REPLICAS,
};

/// Returns a step without a hold time. It still lasts until every probe has finished a round with the new mix of versions.
fn deploy(version: Version, nodes: &[NodeIndex]) -> Step {
    Step::of([Op::Deploy(version, nodes.to_vec())]).lasting(Duration::ZERO)
}

/// Returns the steps after each of which the cluster must still write format 6, and the step that switches it to format 7.
fn steps() -> (Vec<Step>, Step) {
    use Version::{Current, Earlier};
    let limited = Version::Limited(FORMAT_6);
    // Each zone has one node of every region.
    let zones = [[0, 3, 6], [1, 4, 7], [2, 5, 8]];
    let before = vec![
        Step::of([]),
        // Without `format_max`, one old node keeps a rollback possible.
        deploy(Current, &[0, 1, 2]),
        // An empty node of the new version must write the cluster's format. The rollback then opens its store.
        Step::of([Op::LoseDisk(1)]),
        deploy(Current, &[3, 4, 6, 7, 8]),
        // The last old node must recover from new nodes, which must not switch while it is empty.
        Step::of([Op::LoseDisk(5)]),
        deploy(Earlier, &[8, 7, 6, 4]),
        deploy(Earlier, &[3, 2, 1, 0]),
        // With `format_max`, a rollback is possible after all nodes are upgraded.
        deploy(limited, &zones[0]),
        deploy(limited, &zones[1]),
        deploy(limited, &zones[2]),
        deploy(Earlier, &zones[0]),
        deploy(Current, &zones[0]),
        deploy(Current, &zones[1]),
    ];
    (before, deploy(Current, &zones[2]))
}

/// Upgrades a cluster that starts with the binary `earlier`, and prints a line for each step. Stops at the first failure. Returns whether
/// the upgrade passed.
///
/// # Errors
/// Fails if the output directory cannot be used, or the cluster does not start.
pub(crate) async fn run(
    options: &Options,
    selection: &Selection,
    earlier: PathBuf,
) -> Result<bool> {
    clear_folders(options, &[FOLDER.to_owned()])?;
    selection.report_missing_sink();
    let options = Options {
        folder: options.folder.join(FOLDER),
        ..options.clone()
    };
    let mut plan = plan(&options, LAYOUT, REPLICAS);
    plan.rules += METRICS_RULES;
    plan.extras.earlier_program = Some(earlier);
    // Progress counts from the end of a step's restarts, so every wait is a recovery.
    plan.stall_max = plan.recovery_max;
    let mut run = Run::start(&options, plan).await?;
    let upgraded = upgrade(&mut run, selection).await;
    let (target, _) = run.end_workloads()?;
    Ok(stop_cluster(&options, target, upgraded).await)
}

async fn upgrade(run: &mut Run, selection: &Selection) -> Result<()> {
    let is_earlier = await_format(&run.stage, FORMAT_6).await;
    is_earlier.context("pass the `hansa` binary of release 0.5.0 to --upgrade-from")?;
    add_workloads(run, selection).await.context("Setup")?;
    let (before, switch) = steps();
    for step in &before {
        play(run, step, FORMAT_6).await?;
    }
    play(run, &switch, FORMAT_7).await?;
    // Each node must recover from a store that both versions have written.
    for region in 0..REGIONS {
        play(run, &Step::of([Op::Crash(region)]), FORMAT_7).await?;
    }
    let began = Instant::now();
    run.finish().await.print("Finish", began)
}

/// Plays a step, after which every node must write this stored format.
async fn play(run: &mut Run, step: &Step, format: u8) -> Result<()> {
    let began = Instant::now();
    let name = match step.ops.is_empty() {
        true => "Load".to_owned(),
        false => step.to_string(),
    };
    run.play(step).await.print(&name, began)?;
    await_format(&run.stage, format).await.context(name)
}

/// Waits until every node writes this stored format. A switch is permanent, so waiting cannot hide an early switch.
async fn await_format(stage: &Stage, format: u8) -> Result<()> {
    retry(async || {
        for node in 0..LAYOUT.nodes() {
            let name = stage.cluster().spec().node_name(node);
            let written = stage.target.metric(node, "hansa_format_written", &[]).await;
            let written = written.with_context(|| format!("{name} does not serve its metrics"))?;
            ensure!(
                written == f64::from(format),
                "VIOLATED stored_format: {name} writes format {written} instead of {format}"
            );
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_rolls_back_with_and_without_format_max_and_switches_only_in_its_last_step() {
        let (before, switch) = steps();
        let mut states = vec![vec![Version::Earlier; LAYOUT.nodes()]];
        for op in before.iter().chain([&switch]).flat_map(|it| &it.ops) {
            let Op::Deploy(version, nodes) = op else {
                continue;
            };
            for node in nodes {
                let mut state = states.last().unwrap().clone();
                assert_ne!(std::mem::replace(&mut state[*node], *version), *version);
                states.push(state);
            }
        }
        let uniform = states
            .iter()
            .filter(|it| it.iter().all(|own| *own == it[0]));
        assert_eq!(
            Vec::from_iter(uniform.map(|it| it[0])),
            [
                Version::Earlier,
                Version::Earlier,
                Version::Limited(FORMAT_6),
                Version::Current
            ]
        );
        assert_eq!(states.last(), Some(&vec![Version::Current; LAYOUT.nodes()]));
    }

    #[test]
    fn upgrade_replaces_a_disk_of_each_version_while_versions_are_mixed() {
        let (mut versions, mut replaced) = (vec![Version::Earlier; LAYOUT.nodes()], Vec::new());
        for op in steps().0.into_iter().flat_map(|it| it.ops) {
            match op {
                Op::Deploy(version, nodes) => {
                    for node in nodes {
                        versions[node] = version;
                    }
                }
                Op::LoseDisk(node) => {
                    assert!(versions.iter().any(|it| *it != versions[node]));
                    replaced.push(versions[node]);
                }
                _ => panic!("unexpected operation {op:?}"),
            }
        }
        assert_eq!(replaced, [Version::Current, Version::Earlier]);
    }
}
