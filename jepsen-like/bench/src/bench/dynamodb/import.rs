//! The rate of `hansa dynamodb import`, compared with `hansa kv import` of the same values at the levels `eventual` and `strong`.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Result, ensure};
use hansa_jepsen_cluster::dynamodb::Connection;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use serde::Serialize;
use serde_json::json;
use tokio::process::Command;

use crate::bench::bars::Bar;

/// The smallest ratio of the import's rate to that of an eventual `kv import`.
const RATIO_MIN: f64 = 0.5;
const KEYSPACE: &str = "rows";
const FILES: u32 = 8;
/// The random numbers of 32 digits in an item, which then has about 1 kB.
const NUMBERS_PER_ITEM: usize = 30;

/// Items per second.
#[derive(Debug, Serialize)]
pub(super) struct Rates {
    dynamodb: f64,
    kv_eventual: f64,
    kv_strong: f64,
}

impl Rates {
    pub(super) fn line(&self) -> String {
        format!(
            "dynamodb import: {:.0} items/s, kv import: {:.0} at eventual, {:.0} at strong\n",
            self.dynamodb, self.kv_eventual, self.kv_strong
        )
    }

    pub(super) fn bar(&self) -> Bar {
        let name = "rate of dynamodb import to an eventual kv import";
        Bar::at_least(name, RATIO_MIN, "times", self.dynamodb / self.kv_eventual)
    }
}

/// Returns the topology file text of the keyspace for `kv import`, which accepts all levels.
pub(super) fn keyspace() -> String {
    format!("\n[[keyspaces]]\nname = \"{KEYSPACE}\"\ntype = \"register\"\n")
}

/// Writes the directory `export`, and the files `eventual` and `strong` with the same values.
fn write_files(folder: &Path, items: u32) -> Result<()> {
    let create = |name: &str| File::create(folder.join(name)).map(BufWriter::new);
    fs::create_dir(folder.join("export"))?;
    let (mut eventual, mut strong) = (create("eventual")?, create("strong")?);
    for file in 0..FILES {
        let mut data = create(&format!("export/{file}.json"))?;
        for number in (file..items).step_by(FILES as usize) {
            let digits =
                [(); NUMBERS_PER_ITEM].map(|()| format!("{:032x}", rand::random::<u128>()));
            let item = json!({"pk": {"S": number.to_string()}, "v": {"S": digits.concat()}});
            writeln!(data, "{}", json!({"Item": item}))?;
            for (level, rows) in [("eventual", &mut eventual), ("strong", &mut strong)] {
                let (key, value) = (format!("{level}-{number}"), item.to_string());
                let row = json!({"op": "put", "keyspace": KEYSPACE, "key": key, "value": value});
                writeln!(rows, "{row}")?;
            }
        }
        data.flush()?;
    }
    eventual.flush()?;
    Ok(strong.flush()?)
}

/// Runs `hansa` in the folder, and returns its duration in seconds.
async fn seconds_of(target: &HansaTarget, folder: &Path, arguments: &[&str]) -> Result<f64> {
    let cluster = target.cluster();
    let mut command = Command::new(fs::canonicalize(cluster.spec().binary()?)?);
    command.env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command.current_dir(folder).args(arguments);
    command.args(["--endpoint", &cluster.url(0)]);
    let began = Instant::now();
    let output = command.output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?} failed: {errors}");
    Ok(began.elapsed().as_secs_f64())
}

pub(super) async fn measure(target: &HansaTarget, node: SocketAddr, items: u32) -> Result<Rates> {
    let temporary = tempfile::tempdir()?;
    let folder = temporary.path();
    write_files(folder, items)?;
    let mut connection = Connection::new(node);
    connection.create_table("items", false, None).await?;
    let kv = |level: &'static str| ["kv", "import", level, "--level", level];
    let eventual = seconds_of(target, folder, &kv("eventual")).await?;
    let dynamodb = seconds_of(
        target,
        folder,
        &[
            "dynamodb",
            "import",
            "items",
            "export",
            "--without-manifests",
        ],
    )
    .await?;
    let strong = seconds_of(target, folder, &kv("strong")).await?;
    let items = f64::from(items);
    Ok(Rates {
        dynamodb: items / dynamodb,
        kv_eventual: items / eventual,
        kv_strong: items / strong,
    })
}
