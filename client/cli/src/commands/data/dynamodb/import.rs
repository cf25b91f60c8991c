//! `hansa dynamodb import`.
//!
//! 1. Read the whole export, so that a damaged file or an invalid item is found before anything is written.
//! 2. Check that the export suits the table.
//! 3. Read the export again, and write the items that need it.
//! 4. With `--mirror`, delete the *extra* items, which the table has and the export lacks.
//!
//! No progress is stored. Every run compares every item, so a repeated run completes an interrupted one.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hansa_client::{Applied, Error};
use serde_json::json;
use tokio::task::JoinSet;

use super::ImportArgs;
use super::batches::Batches;
use super::export::Export;
use super::key_set::KeySet;
use super::last_import::LastImport;
use super::table::{BATCH_CHANGES, Change, Counts, KeyScan, Table};
use crate::connect::client_in;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure, TABLE_IMPORT, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::Output;
use crate::terminal::progress::ProgressBar;

/// Enough batches that a node reaches its limit for strong writes while the others are being read.
const BATCHES_IN_FLIGHT: usize = 12;

/// How often the table's definition is read while items are written.
const CHECK_DEFINITION_EVERY: Duration = Duration::from_secs(2);

/// How often the progress is printed if standard error is not a terminal.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The next step if the table has other items than the export.
const RESOLVE: &str = "add --mirror to make the table equal to the export, or --keep-existing to keep the table's items";

/// The numbers of a table's items whose keys are in the export, and of the others.
#[derive(Clone, Copy, Default)]
struct Survey {
    shared: u64,
    extra: u64,
}

struct Import {
    export: Arc<Export>,
    table: Arc<Table>,
    mirror: bool,
    /// Whether the user accepts that the table keeps items that differ from the export.
    keeps_existing: bool,
    running: JoinSet<Result<Counts, Error>>,
    counts: Counts,
    /// The extra items that the table keeps. `None` if they were not counted.
    extra: Option<u64>,
    has_written: bool,
    checked_at: Instant,
    bar: ProgressBar,
    reported_at: Instant,
    output: Output,
}

pub(super) async fn run(
    reach: &ConnectionOptions,
    args: &ImportArgs,
    output: Output,
) -> Result<Code, Failure> {
    let export = Export::open(&args.directory).map_err(|it| Failure::local(format!("{it:#}")))?;
    if !export.is_complete && (!args.without_manifests || export.is_incremental()) {
        let alternative = match args.mirror || export.is_incremental() {
            true => "",
            false => ", or add --without-manifests to import the files that are present",
        };
        return Err(Failure::local(format!(
            "a manifest or its item count is missing, so missing files cannot be detected; download the whole export{alternative}"
        )));
    }
    if args.keep_existing && export.is_incremental() {
        return Err(Failure::local(
            "an incremental export replaces and deletes the items that it lists; remove --keep-existing",
        ));
    }
    let client = client_in(reach, args.region.as_deref(), false).await?;
    let mut import = Import {
        export: Arc::new(export),
        table: Arc::new(Table::open(client, &args.table).await?),
        mirror: args.mirror,
        keeps_existing: args.keep_existing,
        running: JoinSet::new(),
        counts: Counts::default(),
        extra: None,
        has_written: false,
        checked_at: Instant::now(),
        bar: ProgressBar::new(),
        reported_at: Instant::now(),
        output,
    };
    let mut interrupt = Interrupt::new()?;
    let result = tokio::select! {
        result = import.work() => Some(result),
        () = interrupt.received() => None,
    };
    import.reset_bar();
    let failure = match result {
        Some(Ok(())) => return import.print_result(),
        Some(Err(Failure::Call(error, _))) => Failure::Call(error, TABLE_IMPORT.to_owned()),
        Some(Err(failure)) => failure,
        None if import.has_written => Failure::Interrupted(Applied::Maybe, TABLE_IMPORT),
        None => Failure::Interrupted(Applied::No, TABLE_IMPORT),
    };
    if !import.has_written {
        return Err(failure);
    }
    output.remark(&import.summary());
    Err(Failure::Partly(Box::new(failure)))
}

fn temporary_file_failure(error: io::Error) -> Failure {
    Failure::local(format!(
        "cannot keep the export's keys in a temporary file: {error}; set TMPDIR to a directory with 32 free bytes for each item"
    ))
}

impl Import {
    async fn work(&mut self) -> Result<(), Failure> {
        let keys = self.check_files().await?;
        let last = self.table.last_import().await?;
        if self.export.is_incremental() {
            self.import_incremental(last).await
        } else {
            self.import_full(last, &keys).await
        }
    }

    /// Reads every item, and returns the keys.
    async fn check_files(&mut self) -> Result<KeySet, Failure> {
        let total = self.export.items;
        let mut keys = KeySet::new(total).map_err(temporary_file_failure)?;
        let (mut batches, mut done) = (Batches::read(&self.export, &self.table.target), 0);
        while let Some(batch) = batches.next_batch().await? {
            for (line, change) in batch.lines.iter().zip(&batch.changes) {
                if !keys.insert(&change.key).map_err(temporary_file_failure)? {
                    return Err(Failure::local(format!(
                        "{:?}, line {line}: another item has the same key; create the table with the key schema of the exported table",
                        batch.path
                    )));
                }
            }
            done += batch.changes.len() as u64;
            self.report("checking the export", done, total);
        }
        Ok(keys)
    }

    async fn import_full(&mut self, last: LastImport, keys: &KeySet) -> Result<(), Failure> {
        let survey = match self.survey(keys).await {
            // Without the permission `scan`, the extra items cannot be counted, but the user has accepted them.
            Err(Failure::Call(error, _))
                if self.keeps_existing && error.reason() == "ACCESS_DENIED" =>
            {
                None
            }
            survey => Some(survey?),
        };
        let extra = survey.map_or(0, |it| it.extra);
        if extra > 0 && !self.mirror && !self.keeps_existing {
            return Err(Failure::local(format!(
                "table {:?} has {extra} item(s) that the export lacks, so nothing was imported; {RESOLVE}",
                self.table.name
            )));
        }
        let was_empty = survey.is_some_and(|it| it.shared + it.extra == 0);
        let must_mirror = self.mirror && !was_empty;
        if must_mirror {
            let shares_a_key = survey.is_some_and(|it| it.shared > 0);
            let checked = last.check_mirror(&self.export, &self.table.name, shares_a_key);
            checked.map_err(Failure::local)?;
        }
        let mut record = LastImport {
            origin: self.export.origin.clone(),
            ..LastImport::default()
        };
        if !was_empty {
            // Importing the wrong export once must not entitle it to replace the table's items.
            record.origin.table_id = last.origin.table_id;
        }
        self.write_items(&record).await?;
        if must_mirror {
            self.delete_extra_items(keys).await?;
        }
        self.extra = survey.map(|it| if self.mirror { 0 } else { it.extra });
        self.table.check_definition().await?;
        if self.counts.differing == 0 && self.extra == Some(0) {
            self.record_match(self.export.items > 0).await?;
        }
        Ok(())
    }

    async fn import_incremental(&mut self, last: LastImport) -> Result<(), Failure> {
        let origin = self.export.origin.clone();
        let had_items = self.has_items().await?;
        let checked = last.check_incremental(&origin, had_items);
        checked.map_err(Failure::local)?;
        let record = LastImport {
            origin,
            is_matched: false,
            has_items: had_items,
        };
        self.write_items(&record).await?;
        self.table.check_definition().await?;
        let has_items = self.has_items().await?;
        self.record_match(has_items).await
    }

    async fn has_items(&self) -> Result<bool, Error> {
        Ok(KeyScan::new(&self.table).next_keys().await?.is_some())
    }

    async fn record_match(&self, has_items: bool) -> Result<(), Failure> {
        let record = LastImport {
            origin: self.export.origin.clone(),
            is_matched: true,
            has_items,
        };
        self.table.set_last_import(&record).await
    }

    /// With `--mirror`, the survey ends at the first shared key.
    async fn survey(&mut self, keys: &KeySet) -> Result<Survey, Failure> {
        let (mut scan, mut survey) = (KeyScan::new(&self.table), Survey::default());
        while let Some(page) = scan.next_keys().await? {
            for key in &page {
                match keys.contains(key).map_err(temporary_file_failure)? {
                    true => survey.shared += 1,
                    false => survey.extra += 1,
                }
            }
            if self.mirror && survey.shared > 0 {
                break;
            }
            self.report("reading the table", survey.shared + survey.extra, 0);
        }
        Ok(survey)
    }

    /// Stores the record of an unfinished import, and then applies the export's items.
    async fn write_items(&mut self, record: &LastImport) -> Result<(), Failure> {
        self.table.check_definition().await?;
        self.table.set_last_import(record).await?;
        self.has_written = true;
        // The estimate of the remaining time must not include the earlier steps.
        self.reset_bar();
        let (mut batches, mut done) = (Batches::read(&self.export, &self.table.target), 0);
        while let Some(batch) = batches.next_batch().await? {
            done += batch.changes.len() as u64;
            self.start(batch.changes).await?;
            self.report("importing", done, self.export.items);
        }
        self.wait_until_running(0).await
    }

    async fn delete_extra_items(&mut self, keys: &KeySet) -> Result<(), Failure> {
        let (mut scan, mut done) = (KeyScan::new(&self.table), 0);
        while let Some(page) = scan.next_keys().await? {
            done += page.len() as u64;
            let mut deletes = Vec::new();
            for key in page {
                if !keys.contains(&key).map_err(temporary_file_failure)? {
                    deletes.push(Change { key, value: None });
                }
            }
            for batch in deletes.chunks(BATCH_CHANGES) {
                self.start(batch.to_vec()).await?;
            }
            self.report("looking for items to delete", done, 0);
        }
        self.wait_until_running(0).await
    }

    async fn start(&mut self, changes: Vec<Change>) -> Result<(), Failure> {
        self.wait_until_running(BATCHES_IN_FLIGHT - 1).await?;
        if self.checked_at.elapsed() >= CHECK_DEFINITION_EVERY {
            self.table.check_definition().await?;
            self.checked_at = Instant::now();
        }
        let table = Arc::clone(&self.table);
        let replaces = self.mirror || self.export.is_incremental();
        self.running
            .spawn(async move { table.apply(changes, replaces).await });
        Ok(())
    }

    /// Waits until at most this many batches are running.
    async fn wait_until_running(&mut self, most: usize) -> Result<(), Failure> {
        while self.running.len() > most
            && let Some(joined) = self.running.join_next().await
        {
            let applied = joined
                .map_err(|error| Failure::local(format!("{error}; report this error as a bug")))?;
            self.counts.include(&applied?);
        }
        Ok(())
    }

    /// A `total` of 0 is unknown.
    fn report(&mut self, step: &str, done: u64, total: u64) {
        let text = || match total {
            0 => format!("{step}: {done} items"),
            _ => format!("{step}: {done} of {total} items"),
        };
        if !io::stderr().is_terminal() && self.reported_at.elapsed() >= REPORT_EVERY {
            self.reported_at = Instant::now();
            self.output.remark(&text());
        }
        self.bar.show(done, total, text);
    }

    fn reset_bar(&mut self) {
        self.bar = ProgressBar::new();
    }

    fn summary(&self) -> String {
        let counts = &self.counts;
        format!(
            "imported {} items, kept {} and deleted {}",
            counts.imported, counts.kept, counts.deleted
        )
    }

    /// Prints the result, and returns the exit code.
    fn print_result(&self) -> Result<Code, Failure> {
        let (counts, time) = (&self.counts, &self.export.origin.time);
        let differing = counts.differing;
        let mut text = self.summary() + "\n";
        if let Some(time) = time {
            text += &format!("export time: {time}\n");
        }
        let json = json!({
            "imported": counts.imported,
            "kept": counts.kept,
            "deleted": counts.deleted,
            "differing": differing,
            "extra": self.extra,
            "export_time": time,
            "resumed": 0,
        });
        let printed = self.output.either(&json, &text);
        if differing == 0 || self.keeps_existing {
            return code_after_printing(printed, Code::Ok);
        }
        self.output.remark(&format!(
            "{differing} item(s) of the export were not imported, because the table has other values for their keys; {RESOLVE}"
        ));
        code_after_printing(printed, Code::Applied)
    }
}
