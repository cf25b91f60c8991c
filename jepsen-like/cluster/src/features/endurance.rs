//! The endurance run: under a steady load with a bounded amount of live data, the memory, disk use and open files of each node level off.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`fill`] | Fills the bounded tables of the nodes before the first sample |
//! | [`load`] | The clients, the stream readers and the backups |
//! | [`pool`] | Random keys and values |
//! | [`trend`] | Decides whether a series of samples has leveled off |

use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::sleep;

use super::runner::{Plan, Run, Stage, print_step, stop_cluster};
use super::{CLUSTER, Options, REGIONS};
use crate::cluster::process::{self, Memory};
use crate::dynamodb::own_keyspaces;

mod fill;
mod load;
mod pool;
mod trend;

use load::Load;
use trend::Trend;

/// The file of the samples, inside the output directory.
const SAMPLES_FILE: &str = "samples.csv";

/// The numbers of samples and of backups in a run.
const SAMPLES: u32 = 360;
const BACKUPS: u32 = 12;

/// The shortest run that can pass. Its warm-up outlasts the history and the ten minutes for which tombstones are kept at least. In a much
/// shorter run, steady growth stays within the allowed amounts.
const DURATION_MIN: Duration = Duration::from_secs(30 * 60);

/// The change history and the cache are full well within the first third of an hour, which is not judged.
const SETTINGS: [(&str, &str); 3] = [
    ("HANSA_HISTORY", "5m"),
    ("HANSA_HISTORY_BYTES", "64MiB"),
    ("HANSA_CACHE", "16MiB"),
];

/// The space of one record of the table's stream. Records are kept for 24 hours, so they accumulate throughout a run.
const STREAM_RECORD_BYTES: u64 = 1024;

const MIB: u64 = 1 << 20;

/// The samples of one node: its memory and disk use in bytes, and its open files.
type Series = [Vec<u64>; 3];

/// Runs the load for this time at `rate` requests per second. Returns whether all resources leveled off.
pub(crate) async fn run(options: &Options, duration: Duration, rate: u32) -> Result<bool> {
    let mut plan = Plan::new(options, "");
    plan.spec = options.spec(CLUSTER, crate::one_node_per_region(REGIONS));
    plan.spec.shards = Some(load::SHARDS.into());
    plan.extras.keyspaces = Some(own_keyspaces(&plan.spec) + &load::keyspaces());
    plan.extras.has_dynamodb = true;
    plan.extras.variables = SETTINGS.to_vec();
    let mut run = Run::start(options, plan).await?;
    let endured = endure(&mut run.stage, duration, rate).await;
    let (target, _) = run.end_workloads()?;
    Ok(stop_cluster(options, target, endured).await)
}

async fn endure(stage: &mut Stage, duration: Duration, rate: u32) -> Result<()> {
    stage.grant_access().await.context("Setup")?;
    let stage = &*stage;
    let load = Load::set_up(stage).await.context("Setup")?;
    let began = Instant::now();
    fill::request_ids(stage).await.context("Fill")?;
    print_step(began, "Fill the tables of request IDs");
    let mut nodes = vec![Series::default(); REGIONS];
    let before_last_third = async {
        sleep(duration * 2 / 3).await;
        anyhow::Ok(load.counts())
    };
    let observe =
        async { tokio::try_join!(sample(stage, duration, &mut nodes), before_last_third) };
    let earlier = tokio::select! {
        failed = load.run(stage, rate, duration / BACKUPS) => {
            failed?;
            bail!("the load has ended early");
        }
        observed = observe => observed?.1,
    };
    // The name, the unit, and the growth that is allowed besides the relative tolerance. The disk grows by a journal segment at a time.
    let stream_bytes = load.table_writes() / 3 * STREAM_RECORD_BYTES;
    let resources = [
        ("memory (MiB)", MIB, 4 * MIB),
        ("disk (MiB)", MIB, 12 * MIB + stream_bytes),
        ("open files", 1, 4),
    ];
    println!("node             resource      middle third  last third  allowed     peak");
    let mut growing = Vec::new();
    for (node, series) in nodes.iter().enumerate() {
        let node = stage.cluster().spec().node_name(node);
        for ((name, unit, slack), samples) in resources.into_iter().zip(series) {
            let trend = Trend::of(samples, slack).context("the run has too few samples")?;
            ensure!(trend.last.median > 0, "cannot measure the {name} of {node}");
            let figures = [
                trend.middle.median,
                trend.last.median,
                trend.allowed.median,
                trend.peak,
            ];
            let [middle, last, allowed, peak] = figures.map(|it| it as f64 / unit as f64);
            println!(
                "{node:<16} {name:<13} {middle:>12.1} {last:>11.1} {allowed:>8.1} {peak:>8.1}"
            );
            if trend.is_growing() {
                growing.push(format!("{name} of {node}"));
            }
        }
    }
    load.check(&earlier, u64::from(rate) * duration.as_secs())?;
    ensure!(
        growing.is_empty(),
        "VIOLATED resources_level_off: still growing: {}",
        growing.join(", ")
    );
    ensure!(
        duration >= DURATION_MIN,
        "UNDECIDED resources_level_off: the run is too short to show a leak; use a --duration of at least {}m",
        DURATION_MIN.as_secs() / 60
    );
    Ok(())
}

async fn sample(stage: &Stage, duration: Duration, nodes: &mut [Series]) -> Result<()> {
    let (cluster, began) = (stage.cluster(), Instant::now());
    let mut file = File::create(stage.options.folder.join(SAMPLES_FILE))?;
    writeln!(file, "seconds,node,memory_bytes,disk_bytes,open_files")?;
    while began.elapsed() < duration {
        for (node, series) in nodes.iter_mut().enumerate() {
            let name = cluster.spec().node_name(node);
            let exited = || format!("{name} has exited");
            let id = cluster.process_id(node).with_context(exited)?;
            let (_, files) = process::used(id).with_context(exited)?;
            let (memory, disk) = (Memory::of(id)?.anonymous, cluster.data_bytes(node));
            let seconds = began.elapsed().as_secs();
            writeln!(file, "{seconds},{name},{memory},{disk},{files}")?;
            for (samples, value) in series.iter_mut().zip([memory, disk, files]) {
                samples.push(value);
            }
        }
        sleep(duration / SAMPLES).await;
    }
    Ok(())
}
