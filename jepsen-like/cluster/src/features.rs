//! Runs that take a cluster of real processes through a series of steps, while workloads use its features.
//!
//! One [`runner`] serves all of them. A run chooses a cluster, its steps and its workloads.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`runner`] | The workload trait, the steps, their execution and the progress check |
//! | [`streams`] | The feature run, which tests security, change streams and backups |
//! | [`sdk`] | The SDK run, which tests short deadlines and cancellation |
//! | [`sites`] | The site run, which tests edge sites and their hub |
//! | [`transactions`] | The transaction run, which tests transactions across keys |
//! | [`indexes`] | The index run, which tests secondary indexes, unique values and strong scans |
//! | [`dynamodb`] | The DynamoDB run, which tests the DynamoDB endpoint |
//! | [`alarms`] | The alarm run, which tests the self-check |
//! | [`bad_day`] | The bad-day test, which runs the workloads together under every condition |
//! | [`recovery`] | The recovery test, which takes the bad-day cluster through each recovery path |
//! | [`memory`] | The memory test, which sends the costliest requests of every call to one node |
//! | [`endurance`] | The endurance run, which checks that resources level off under a steady load |
//! | [`checks`] | The record of writes, and its properties as pure functions |
//! | [`clients`] | Connects clients, and records their writes |
//! | [`cli`] | Operator commands, and retries |
//! | [`sink`] | Runs `hansa-sink` |

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use hansa_jepsen_check::nemesis::Layout;

use crate::cluster::{Spec, data};

pub(crate) mod alarms;
pub(crate) mod bad_day;
mod checks;
mod cli;
mod clients;
pub(crate) mod dynamodb;
pub(crate) mod endurance;
pub(crate) mod indexes;
pub(crate) mod memory;
pub(crate) mod recovery;
mod runner;
pub(crate) mod sdk;
mod sink;
pub(crate) mod sites;
pub(crate) mod streams;
pub(crate) mod transactions;

/// The number of regions in every run.
const REGIONS: usize = 3;

/// The usual cluster. Each region has more nodes than replicas, so a node must forward requests to its neighbor.
const LAYOUT: Layout = Layout {
    regions: REGIONS,
    nodes_per_region: 2,
};

/// The access rules with which a run can read the nodes' metrics without credentials.
const METRICS_RULES: &str = r#"
roles.monitor = [{ may = ["metrics"] }]
users.anonymous = { roles = ["monitor"] }
"#;

/// The directories of the cluster, of the backup and of the cluster into which it is restored, inside the output directory.
const CLUSTER: &str = "cluster";
const BACKUP: &str = "backup";
const RESTORED: &str = "restored";

/// The round trip between any two regions. It is short because the runs do not measure latency.
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// The setting of a keyspace that accepts only strong writes.
const STRONG_ONLY: &str = "mixing = \"strong_only\"\n";

/// Returns the topology file text of a keyspace. `more` has further settings, each on a line of its own.
fn keyspace_text(name: &str, kind: &str, shards: u16, more: &str) -> String {
    format!(
        "\n[[keyspaces]]\nname = \"{name}\"\ntype = \"{kind}\"\nshards = {shards}\nreplicas = 1\n{more}"
    )
}

/// The options of a run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Selects the random steps and the requests.
    pub(crate) seed: u64,
    /// The number of random steps that follow the fixed steps.
    pub(crate) random_steps: usize,
    /// The `hansa` binary, or `None` for the binary next to this program.
    pub(crate) program: Option<PathBuf>,
    /// The mutant to enable in the nodes.
    pub(crate) mutant: Option<String>,
    /// The output directory.
    pub(crate) folder: PathBuf,
    /// Whether to delete the previous run in the output directory.
    pub(crate) replace: bool,
}

impl Options {
    fn spec(&self, name: &str, layout: Layout) -> Spec {
        Spec {
            program: self.program.clone(),
            folder: Some(self.folder.join(name)),
            secure: true,
            mutant: self.mutant.clone(),
            ..Spec::new(layout).with_round_trip(ROUND_TRIP)
        }
    }

    /// Makes sure that the output directory does not have these entries. A wrong binary must not cost the previous results.
    fn clear(&self, names: &[impl AsRef<str>]) -> Result<()> {
        self.spec(CLUSTER, LAYOUT).binary()?;
        for name in names {
            let path = self.folder.join(name.as_ref());
            ensure!(
                self.replace || !path.exists(),
                "{} already exists: overwrite the previous run with --replace, or choose another directory with --out",
                path.display()
            );
            data::wipe(&path)?;
        }
        Ok(())
    }
}
