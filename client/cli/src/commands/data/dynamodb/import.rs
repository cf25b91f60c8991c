//! `hansa dynamodb import`.
//!
//! An item is written only if it is absent, so repeating a write is safe and never replaces an application's newer write. After each
//! *round* of concurrent batches, the command stores the number of finished items of the file in a row under the table's prefix.

use std::collections::HashSet;
use std::io::IsTerminal as _;
use std::path::Path;
use std::time::{Duration, Instant};

use hansa_client::{Applied, BATCH_ITEMS_MAX, BatchItem, Client, Consistency, Error, ErrorKind};
use hansa_dynamodb::admin::{CATALOG_KEYSPACE, ImportTarget, table_key};
use serde_json::json;
use tokio::task::JoinSet;

use super::export::{self, DataFile};
use crate::connect::client_in;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::Output;
use crate::terminal::progress::ProgressBar;

const BATCHES_PER_ROUND: usize = 4;
const BATCH_BYTES: usize = 1 << 20;
const BATCH_WITHIN: Duration = Duration::from_secs(30);

/// A batch fails if none of its items has succeeded for this long.
const STALLED_AFTER: Duration = Duration::from_secs(45);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How often the progress is printed if standard error is not a terminal.
const REPORT_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Counts {
    imported: u64,
    /// The items that existed, including those that an attempt with an unknown outcome has written.
    kept: u64,
    /// The items that an earlier run has finished.
    resumed: u64,
}

struct Import<'a> {
    client: Client,
    table: &'a str,
    target: ImportTarget,
    counts: Counts,
    total: u64,
    has_sent: bool,
    bar: ProgressBar,
    reported_at: Instant,
    output: Output,
}

async fn target(client: &Client, table: &str) -> Result<ImportTarget, Failure> {
    let missing = || {
        Failure::local(format!(
            "table {table:?} does not exist; run `hansa dynamodb init`, and create the table with `aws dynamodb create-table`"
        ))
    };
    let stored = match client
        .get(CATALOG_KEYSPACE, table_key(table))
        .level(Consistency::Strong)
        .await
    {
        Err(error) if error.reason() == "UNKNOWN_KEYSPACE" => return Err(missing()),
        read => read?,
    };
    ImportTarget::new(stored.bytes().ok_or_else(missing)?).map_err(Failure::local)
}

fn level_of(target: &ImportTarget) -> Consistency {
    if target.is_regional() {
        Consistency::REGIONAL
    } else {
        Consistency::Strong
    }
}

pub(super) async fn run(
    reach: &ConnectionOptions,
    region: Option<&str>,
    table: &str,
    directory: &Path,
    output: Output,
) -> Result<Code, Failure> {
    let files = export::data_files(directory).map_err(|it| Failure::local(format!("{it:#}")))?;
    if files.iter().any(|it| it.items.is_none()) {
        output
            .remark("warning: the directory has no manifests, so missing files cannot be detected");
    }
    let client = client_in(reach, region, false).await?;
    let mut import = Import {
        target: target(&client, table).await?,
        client,
        table,
        counts: Counts::default(),
        total: files.iter().filter_map(|it| it.items).sum(),
        has_sent: false,
        bar: ProgressBar::new(),
        reported_at: Instant::now(),
        output,
    };
    let mut interrupt = Interrupt::new()?;
    let all = async {
        for file in &files {
            import.file(file).await?;
        }
        Ok(())
    };
    let result = tokio::select! {
        result = all => result,
        () = interrupt.received() => Err(Failure::Interrupted(Applied::Maybe, "")),
    };
    drop(import.bar);
    let Counts {
        imported,
        kept,
        resumed,
    } = import.counts;
    let text = format!(
        "imported {imported} items; {kept} already existed, and an earlier run had finished {resumed}"
    );
    match result {
        Ok(()) => code_after_printing(
            output.either(
                &json!({"imported": imported, "kept": kept, "resumed": resumed}),
                &(text + "\n"),
            ),
            Code::Ok,
        ),
        Err(failure) if import.has_sent => {
            output.remark(&format!("{text}; run the same command again to resume"));
            Err(Failure::Partly(Box::new(failure)))
        }
        Err(failure) => Err(failure),
    }
}

impl Import<'_> {
    async fn file(&mut self, file: &DataFile) -> Result<(), Failure> {
        let unreadable = |error: anyhow::Error| {
            Failure::local(format!(
                "cannot read {:?}: {error:#}; download it again",
                file.path
            ))
        };
        let (keyspace, key) = (
            self.target.keyspace().to_owned(),
            (
                format!("{}.import", self.target.id()),
                file.verify().map_err(unreadable)?,
            ),
        );
        let stored = self
            .client
            .get(&keyspace, key.clone())
            .level(level_of(&self.target))
            .await?;
        let mut finished: u64 = stored
            .bytes()
            .and_then(|it| serde_json::from_slice(it).ok())
            .unwrap_or(0);
        self.counts.resumed += finished;
        let mut lines = file
            .lines()
            .map_err(unreadable)?
            .skip(finished as usize)
            .peekable();
        while lines.peek().is_some() {
            let (mut batches, mut keys, mut count) =
                (vec![Vec::new(); BATCHES_PER_ROUND], HashSet::new(), 0);
            for batch in &mut batches {
                let mut bytes = 0;
                while let Some(line) =
                    lines.next_if(|_| batch.len() < BATCH_ITEMS_MAX && bytes < BATCH_BYTES)
                {
                    let (number, line) = line.map_err(unreadable)?;
                    let invalid = |why: String| {
                        Failure::local(format!(
                            "{:?}, line {number}: {}",
                            file.path,
                            why.escape_debug()
                        ))
                    };
                    let [key, sort, value] = self.target.row(&line).map_err(invalid)?;
                    if !keys.insert((key.clone(), sort.clone())) {
                        return Err(invalid("an earlier item has the same key; create the table with the key schema of the exported table".to_owned()));
                    }
                    (count, bytes) = (count + 1, bytes + key.len() + sort.len() + value.len());
                    batch.push(BatchItem::put((key, sort), value).if_absent());
                }
            }
            self.round(batches, count).await?;
            finished += count;
            self.client
                .put(&keyspace, key.clone(), finished.to_string())
                .level(level_of(&self.target))
                .await?;
        }
        Ok(())
    }

    async fn round(&mut self, batches: Vec<Vec<BatchItem>>, count: u64) -> Result<(), Failure> {
        self.has_sent = true;
        let sending: JoinSet<_> = batches
            .into_iter()
            .map(|it| {
                send(
                    self.client.clone(),
                    self.target.keyspace().to_owned(),
                    level_of(&self.target),
                    it,
                )
            })
            .collect();
        let imported = sending
            .join_all()
            .await
            .into_iter()
            .sum::<Result<u64, Error>>()?;
        self.counts.imported += imported;
        self.counts.kept += count - imported;
        if target(&self.client, self.table).await?.id() != self.target.id() {
            return Err(Failure::local(
                "the table was deleted and created again during the import",
            ));
        }
        let done = self.counts.imported + self.counts.kept + self.counts.resumed;
        let text = if self.total > 0 {
            format!("{done} of {} items", self.total)
        } else {
            format!("{done} items")
        };
        if !std::io::stderr().is_terminal() && self.reported_at.elapsed() >= REPORT_EVERY {
            self.reported_at = Instant::now();
            self.output.remark(&text);
        }
        self.bar.show(done, self.total, || text);
        Ok(())
    }
}

/// Writes a batch, and returns the number of items that were absent.
async fn send(
    client: Client,
    keyspace: String,
    level: Consistency,
    mut items: Vec<BatchItem>,
) -> Result<u64, Error> {
    let (mut imported, mut advanced_at) = (0, Instant::now());
    while !items.is_empty() {
        let sent = client
            .batch_write(&keyspace, items.clone())
            .level(level)
            .deadline(BATCH_WITHIN)
            .await;
        let results = sent.map_or_else(|error| vec![Err(error); items.len()], |it| it.results);
        for (item, result) in std::mem::take(&mut items).into_iter().zip(results) {
            match result {
                Err(error) if error.reason() != "CONDITION_FAILED" => {
                    let can_repeat = matches!(
                        error.kind(),
                        ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unreachable
                    ) || error.applied() == Applied::Maybe;
                    if !can_repeat || advanced_at.elapsed() > STALLED_AFTER {
                        return Err(error);
                    }
                    items.push(item);
                }
                settled => {
                    (imported, advanced_at) =
                        (imported + u64::from(settled.is_ok()), Instant::now())
                }
            }
        }
        if !items.is_empty() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
    Ok(imported)
}
