//! `hansa-sink undo`: puts back the rows that changed within a time window.
//!
//! The command makes two passes. The first pass finds the changed rows in the archive, has the cluster compare them with its current
//! rows, and saves the rows to write in a temporary file. The second pass writes only those rows. The nodes compare each row again,
//! and write it in such a way that a racing write survives.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Write as _, stdin, stdout};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use hansa_client::Bytes;
use hansa_client::admin::{ArchivedRow, UndoOutcome, UndoRowsRequest};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::Field;
use hansa_consistency::value::State;
use prost::Message as _;

use super::calls::{Batch, Caller, archived_row, find_nodes};
use super::history::{History, PastRow, date_by_write, sort_changes};
use super::indexes;
use super::progress::{Progress, row_count};
use super::source::{SourceOptions, check_location, keeps_residency, newest_settings};
use super::spool::{Sorted, Spool};
use super::time::{TimeArgument, describe, now_ms};
use super::transactions::Findings;
use crate::archive::{Archive, RestorePoint};
use crate::nodes::Nodes;

/// The number of rows that the plan lists without `--dry-run`.
const LISTED_MAX: usize = 20;

/// The action for a quota that cannot be undone now. Every such row is listed.
const DEFER: &str = "defer";

const FROM_LATEST: &str = "--from cannot be `latest`; give the time before the changes";

/// Options of the undo command.
#[derive(clap::Args)]
#[command(after_help = "\
Each row that changed after --from and up to --to gets the value that it had at --from. A row that was created in the window is \
removed. A row that was written after the window is left alone. The command shows its plan, and asks before it writes.

A TIME is a local time such as 14:04, \"yesterday 14:04\" or \"2026-03-01 14:04:30\", RFC 3339 such as 2026-03-01T13:04:00Z, \
\"10m ago\", now, or latest for the newest restorable time.

Example:
  hansa-sink undo s3://backups/hansa orders --from 14:04 --to 14:06 --endpoints db-1:7101")]
pub(crate) struct UndoOptions {
    /// Put rows back as they were at this time
    #[arg(long, value_name = "TIME")]
    from: TimeArgument,
    /// Undo the changes up to this time
    #[arg(long, value_name = "TIME")]
    to: TimeArgument,
    /// Undo only the changes to partition keys that start with this prefix
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_prefix: Option<String>,
    /// Write without asking for confirmation
    #[arg(long)]
    yes: bool,
    /// List every row of the plan, and write nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    source: SourceOptions,
}

/// The number of rows with each outcome.
#[derive(Clone, Copy, Default)]
struct Tally {
    put_back: u64,
    removed: u64,
    unchanged: u64,
    written_later: u64,
    erased: u64,
    irreversible: u64,
    deferred: u64,
}

impl Tally {
    fn count(&mut self, outcome: UndoOutcome) {
        *match outcome {
            UndoOutcome::PutBack => &mut self.put_back,
            UndoOutcome::Removed => &mut self.removed,
            UndoOutcome::Unchanged => &mut self.unchanged,
            UndoOutcome::WrittenLater => &mut self.written_later,
            UndoOutcome::Erased => &mut self.erased,
            UndoOutcome::Deferred => &mut self.deferred,
            UndoOutcome::Irreversible | UndoOutcome::Unspecified => &mut self.irreversible,
        } += 1;
    }

    fn writes(&self) -> u64 {
        self.put_back + self.removed
    }

    /// Fails if the command must be repeated for some rows.
    fn check_finished(&self, same_window: &str) -> anyhow::Result<()> {
        ensure!(
            self.deferred == 0,
            "the undo is unfinished, because an unreachable node may hold units or writes of the \
             quotas that are marked `{DEFER}` ({}); when all nodes are reachable, run the command \
             again with {same_window}",
            row_count(self.deferred)
        );
        Ok(())
    }

    /// The rows that are left alone, by reason.
    fn left_alone(&self) -> String {
        let reasons = [
            (self.written_later, "written after the window"),
            (self.unchanged, "already as before the window"),
            (self.erased, "subject erased"),
            (self.irreversible, "total overflowed"),
            (self.deferred, "quota needs an unreachable node"),
        ];
        let reasons = reasons.iter().filter(|(count, _)| *count > 0);
        let lines =
            reasons.map(|(count, why)| format!("\n  left alone: {} ({why})", row_count(*count)));
        lines.collect::<Vec<_>>().concat()
    }
}

/// The undo of one keyspace or part.
struct Window {
    keyspace: String,
    is_map: bool,
    caller: Caller,
    /// The start of the window.
    point: RestorePoint,
    to_ms: u64,
}

/// The result of the first pass.
struct Plan {
    tally: Tally,
    /// The number of rows that may still be listed.
    lines_left: usize,
    /// The options that select the same window again.
    same_window: String,
}

fn quoted(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}

impl Plan {
    fn add(
        &mut self,
        window: &Window,
        row: &ArchivedRow,
        outcome: UndoOutcome,
    ) -> anyhow::Result<()> {
        self.tally.count(outcome);
        let action = match outcome {
            UndoOutcome::PutBack => "put back",
            UndoOutcome::Removed => "remove",
            UndoOutcome::WrittenLater | UndoOutcome::Irreversible => "leave",
            UndoOutcome::Deferred => return window.print(DEFER, row),
            _ => return Ok(()),
        };
        if self.lines_left == 0 {
            return Ok(());
        }
        self.lines_left -= 1;
        window.print(action, row)
    }
}

/// Whether two states of a row look the same to a client at this time.
fn look_alike(one: Option<&State>, other: Option<&State>, now: Hlc) -> bool {
    let [one, other] = [one, other].map(|state| state.filter(|it| it.is_found(now)));
    match (one, other) {
        (Some(one), Some(other)) => one.has_same_value(other),
        (one, other) => one.is_none() && other.is_none(),
    }
}

/// Applies the row's remaining changes, and returns whether a client wrote one of them.
fn is_written_later(history: &mut History<'_>, row: &mut PastRow) -> anyhow::Result<bool> {
    let (at_end, mut is_written) = (row.state().cloned(), false);
    while history.apply_next(row, u64::MAX)? {
        is_written |= match (row.state(), &at_end) {
            // Nodes also log the shares that they transfer to each other.
            (Some(quota @ State::Quota(_)), Some(at_end)) => !quota.has_same_value(at_end),
            (state, at_end) => state != at_end.as_ref(),
        };
    }
    Ok(is_written)
}

impl Window {
    fn open(
        archive: &Archive,
        nodes: &Nodes,
        name: &str,
        from_ms: u64,
        to_ms: u64,
    ) -> anyhow::Result<Window> {
        let point = archive.point(name, from_ms)?;
        if to_ms > point.chain.end_ms() {
            archive.point(name, to_ms)?;
            bail!(
                "the backup of `{name}` has a gap after {}, so it lacks some changes in the \
                 window; use a shorter window, or use `hansa-sink restore`",
                archive.catalog().calendar.format(point.chain.end_ms())
            );
        }
        let (source, current) = (
            newest_settings(archive, &point, nodes)?,
            nodes.keyspace(name),
        );
        let current = current.filter(|it| {
            (&it.r#type, &it.encrypted_by) == (&source.r#type, &source.encrypted_by)
                && keeps_residency(&source, it)
        });
        let current = current.with_context(|| {
            format!(
                "the cluster no longer has keyspace `{name}` with the type, encryption and \
                 residency in the backup; use `hansa-sink restore`"
            )
        })?;
        ensure!(
            current.r#type != "distinct",
            "changes to keyspace `{name}` cannot be undone, because a distinct count cannot be \
             lowered; use `hansa-sink restore`"
        );
        check_location(current, nodes)?;
        Ok(Window {
            keyspace: name.to_owned(),
            is_map: current.r#type == "map",
            caller: Caller::new(nodes, name)?,
            point,
            to_ms,
        })
    }

    /// Prints the line that names a row and its action.
    fn print(&self, action: &str, row: &ArchivedRow) -> anyhow::Result<()> {
        let mut words = vec![quoted(&row.key)];
        if !row.sort.is_empty() {
            words.push(format!("sort {}", quoted(&row.sort)));
        }
        let mut element = row.element.clone();
        if let Some(field) = element.as_deref().and_then(Field::decode)
            && self.is_map
        {
            words.push(format!("field {}", quoted(&field.name)));
            element = Some(field.element).filter(|it| !it.is_empty());
        }
        words.extend(element.map(|it| format!("element {}", quoted(&it))));
        let (keyspace, name) = (&self.keyspace, words.join(" "));
        Ok(writeln!(stdout(), "{action:<8}  {keyspace}  {name}")?)
    }

    async fn send(
        &self,
        rows: &[ArchivedRow],
        plan_only: bool,
    ) -> anyhow::Result<Vec<UndoOutcome>> {
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let request = UndoRowsRequest {
            keyspace: self.keyspace.clone(),
            from_ms: self.point.time_ms,
            to_ms: self.to_ms,
            plan_only,
            rows: rows.to_vec(),
        };
        let reply = self.caller.call(request, |node, request| async move {
            node.undo_rows(request).await
        });
        let outcomes: Vec<UndoOutcome> = reply.await?.outcomes().collect();
        ensure!(
            outcomes.len() == rows.len(),
            "the node returned an unknown outcome; use the version of hansa-sink that matches it"
        );
        Ok(outcomes)
    }

    /// Sorts the changes since the point's full backup. Also returns the shards that changed within the window.
    async fn read_changes(
        &self,
        archive: &Archive,
        point: &RestorePoint,
        prefix: &str,
        temporary: &Path,
    ) -> anyhow::Result<(Sorted, BTreeSet<u32>)> {
        let (window, mut shards) = (point.time_ms + 1..=self.to_ms, BTreeSet::new());
        let (newest_ms, complete_ms) = (point.chain.end_ms(), point.complete_ms());
        let changes = sort_changes(archive, point, newest_ms, temporary, |key, change| {
            date_by_write(change, complete_ms);
            let is_selected = change.row.partition.starts_with(prefix.as_bytes());
            if is_selected && window.contains(&change.logged.ms()) {
                shards.insert(u32::from(key.shard().index));
            }
            is_selected
        });
        let changes = changes.await?;
        Ok((changes, shards))
    }

    /// Adds the window's rows to the plan, and returns those that are to be written. Moves to an older full backup if one is damaged.
    async fn plan(
        &mut self,
        archive: &Archive,
        options: &UndoOptions,
        plan: &mut Plan,
    ) -> anyhow::Result<Spool> {
        let temporary = options.source.backup.temporary_directory();
        let prefix = options.key_prefix.as_deref().unwrap_or_default();
        let mut point = self.point.clone();
        // An older full backup needs more changes.
        let (changes, shards) = loop {
            let read = self.read_changes(archive, &point, prefix, &temporary);
            let (changes, shards) = read.await?;
            if !archive.choose_intact_full(&mut point, &shards).await? {
                break (changes, shards);
            }
        };
        self.point.full = point.full.clone();
        let mut history = History::open(archive, &point, shards, changes).await?;
        let (mut writes, mut batch) = (Spool::create(&temporary)?, Batch::default());
        let now = Hlc::from_ms(self.caller.cluster_ms().await?);
        while let Some(mut row) = history.next_row().await? {
            if history.peek(&row, self.to_ms).is_none() {
                history.skip_changes(&row)?;
                continue;
            }
            let before = row.state().cloned();
            while history.apply_next(&mut row, self.to_ms)? {}
            if look_alike(before.as_ref(), row.state(), now) {
                history.skip_changes(&row)?;
                continue;
            }
            let changed = ArchivedRow {
                window_end_state: row.state().map(State::to_record).unwrap_or_default(),
                ..archived_row(&row.name, before.as_ref())
            };
            if !is_written_later(&mut history, &mut row)? {
                batch.push(changed);
            } else if look_alike(before.as_ref(), row.state(), now) {
                plan.add(self, &changed, UndoOutcome::Unchanged)?;
            } else {
                plan.add(self, &changed, UndoOutcome::WrittenLater)?;
            }
            if batch.is_full() {
                self.compare(&batch.take(), plan, &mut writes).await?;
            }
        }
        self.compare(&batch.take(), plan, &mut writes).await?;
        Ok(writes)
    }

    /// Ignores the key prefix, because a missing row has no key to compare.
    async fn check_transactions(
        &self,
        archive: &Archive,
        options: &UndoOptions,
    ) -> anyhow::Result<()> {
        let backup = &options.source.backup;
        let temporary = backup.temporary_directory();
        let findings = Findings::of(archive, &self.point, self.to_ms, &temporary).await?;
        if findings.has_transaction_after(self.point.time_ms) {
            note!(
                "warning: transactions wrote to `{}` in the window; an undo can split a transaction, because it leaves alone the rows \
                 that were written later, are outside --key-prefix or are in other keyspaces",
                self.keyspace
            );
        }
        findings.report(backup.allow_partial || options.dry_run)
    }

    /// Finds the writes that the archive does not have yet.
    async fn compare(
        &self,
        rows: &[ArchivedRow],
        plan: &mut Plan,
        writes: &mut Spool,
    ) -> anyhow::Result<()> {
        for (row, outcome) in rows.iter().zip(self.send(rows, true).await?) {
            plan.add(self, row, outcome)?;
            if matches!(outcome, UndoOutcome::PutBack | UndoOutcome::Removed) {
                let is_removed = u64::from(outcome == UndoOutcome::Removed);
                writes.push(&(Bytes::new(), is_removed, row.encode_to_vec().into()))?;
            }
        }
        Ok(())
    }

    async fn apply(&self, writes: Spool, tally: &mut Tally, planned: u64) -> anyhow::Result<()> {
        let (mut writes, mut batch) = (writes.finish()?, Batch::default());
        let mut progress = Progress::new(&self.keyspace);
        loop {
            let mut intended = Vec::new();
            while !batch.is_full()
                && let Some((_, is_removed, row)) = writes.read()?
            {
                intended.push(match is_removed {
                    0 => UndoOutcome::PutBack,
                    _ => UndoOutcome::Removed,
                });
                batch.push(ArchivedRow::decode(row)?);
            }
            let rows = batch.take();
            if rows.is_empty() {
                return Ok(());
            }
            let outcomes = self.send(&rows, false).await?;
            for ((row, outcome), intended) in rows.iter().zip(outcomes).zip(intended) {
                if outcome == UndoOutcome::Deferred {
                    self.print(DEFER, row)?;
                }
                tally.count(match outcome {
                    // A retry finds the rows that its first attempt has written.
                    UndoOutcome::Unchanged => intended,
                    other => other,
                });
            }
            progress.show(|| format!("wrote {} of {planned} rows", tally.writes()));
        }
    }
}

/// Whether a keyspace or part can hold keys that start with the prefix.
fn may_hold(name: &str, prefix: &str, nodes: &Nodes) -> bool {
    let part = nodes.keyspace(name).map_or("", |it| &it.prefix);
    part.starts_with(prefix) || prefix.starts_with(part)
}

/// Returns the keyspace and those of its parts that the undo covers, and warns about the parts that it leaves out.
fn select_keyspaces(
    options: &UndoOptions,
    archive: &Archive,
    nodes: &Nodes,
) -> anyhow::Result<Vec<String>> {
    let source = &options.source;
    let prefix = options.key_prefix.as_deref().unwrap_or_default();
    let mut names = source.selected(archive)?;
    for part in &nodes.topology.keyspaces {
        let is_left_out = part.part_of == source.keyspace && !names.contains(&part.name);
        if is_left_out && may_hold(&part.name, prefix, nodes) {
            note!(
                "warning: the changes to part `{}` are not undone",
                part.name
            );
        }
    }
    names.retain(|it| *it == source.keyspace || may_hold(it, prefix, nodes));
    Ok(names)
}

/// Prints the plan, and returns it with the rows to write and the nodes.
async fn make_plan(options: &UndoOptions) -> anyhow::Result<(Plan, Vec<(Window, Spool)>, Nodes)> {
    let (source, backup, now) = (&options.source, &options.source.backup, now_ms());
    let (from, _) = (options.from.resolve(now)?, options.to.resolve(now)?);
    from.context(FROM_LATEST)?;
    let (mut archive, nodes) = (backup.open().await?, find_nodes(&backup.connection).await?);
    ensure!(
        nodes.cluster_id == archive.catalog().cluster_id,
        "the backup is of cluster `{}`, but the endpoints lead to cluster `{}`; use `hansa-sink \
         restore` for another cluster",
        archive.catalog().cluster_id,
        nodes.cluster_id
    );
    let names = select_keyspaces(options, &archive, &nodes)?;
    let reached = backup.reach(&mut archive, &names, &options.to, now, false);
    let to_ms = reached.await?;
    let catalog = archive.catalog();
    let from_ms = options.from.locate(catalog, now)?.context(FROM_LATEST)?;
    note!("undoing the changes to `{}`", source.keyspace);
    note!(
        "  after  {}\n  up to  {}",
        describe(catalog, from_ms),
        describe(catalog, to_ms)
    );
    ensure!(from_ms < to_ms, "--to must be later than --from");
    let mut windows = Vec::new();
    for name in &names {
        windows.push(Window::open(&archive, &nodes, name, from_ms, to_ms)?);
    }
    let [from, to] = [from_ms, to_ms].map(|it| catalog.calendar.format(it));
    let mut plan = Plan {
        same_window: format!("--from {from} --to {to}"),
        tally: Tally::default(),
        lines_left: if options.dry_run {
            usize::MAX
        } else {
            LISTED_MAX
        },
    };
    let mut work = Vec::new();
    for mut window in windows {
        let writes = window.plan(&archive, options, &mut plan).await?;
        work.push((window, writes));
    }
    if plan.lines_left == 0 {
        writeln!(stdout(), "(use --dry-run to list all rows)")?;
    }
    let [put_back, removed] = [plan.tally.put_back, plan.tally.removed].map(row_count);
    let rest = plan.tally.left_alone();
    writeln!(
        stdout(),
        "plan: put back {put_back}, remove {removed}{rest}"
    )?;
    for (window, _) in &work {
        let point = &window.point;
        for missing in point.chain.missing_from(point.full.id, window.to_ms) {
            let (keyspace, missing) = (&window.keyspace, missing.dated(&catalog.calendar));
            writeln!(stdout(), "  incomplete: in `{keyspace}`, {missing}")?;
        }
        window.check_transactions(&archive, options).await?;
    }
    Ok((plan, work, nodes))
}

fn confirm(same_window: &str) -> anyhow::Result<()> {
    ensure!(
        stdin().is_terminal(),
        "nothing was written, because there is no terminal to confirm the plan; run the command \
         again with {same_window} --yes"
    );
    note_inline!("Apply this plan? [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    let is_yes = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    ensure!(is_yes, "nothing was written");
    Ok(())
}

pub(crate) async fn undo(options: UndoOptions) -> anyhow::Result<()> {
    // Only the plan reads the archive.
    let planning = options.source.backup.holding(Box::pin(make_plan(&options)));
    let (plan, work, nodes) = planning.await.context("nothing was written")?;
    let planned = plan.tally.writes();
    if work.is_empty() || options.dry_run {
        return Ok(());
    }
    let same_window = plan.same_window;
    let mut tally = Tally {
        deferred: plan.tally.deferred,
        ..Tally::default()
    };
    if planned == 0 {
        return tally.check_finished(&same_window);
    }
    if !options.yes {
        confirm(&same_window)?;
    }
    for (window, writes) in work {
        let applied = window.apply(writes, &mut tally, planned).await;
        applied.with_context(|| {
            format!(
                "some rows may have been put back; to finish, run the command again with \
                 {same_window}"
            )
        })?;
    }
    let [put_back, removed] = [tally.put_back, tally.removed].map(row_count);
    let rest = tally.left_alone();
    writeln!(
        stdout(),
        "done: put back {put_back}, removed {removed}{rest}"
    )?;
    tally.check_finished(&same_window)?;
    let keyspaces = std::slice::from_ref(&options.source.keyspace);
    indexes::check(&nodes, keyspaces, &[], Vec::new()).await
}
