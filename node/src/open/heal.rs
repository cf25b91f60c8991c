//! Heals a store that has damaged tables, before the replica is opened.
//!
//! A damaged table is replaced by a table of its intact records. The node then discards the data that the lost blocks may have
//! affected, and recovers it from its peers (`heal/remedy.rs`).
//!
//! # Steps
//!
//! 1. The file `DATA/healing` records which data to discard. A startup after a crash repeats the remaining steps,
//!    because the replaced tables no longer show the damage.
//! 2. The tables are replaced. Their files move to `DATA/damaged-START`, where `START` is the number of this startup.
//! 3. The rows of the affected shards are copied to a store in that directory. When the node has recovered and votes again, it reads from
//!    that store the writes that no peer had, merges them back, and deletes the store (`late.rs`).
//! 4. The affected shards are deleted, and the metadata records the loss. All indexes are rebuilt, even if no shard is affected.
//!
//! # When a node heals
//!
//! A node that discards shards cannot vote until all other replicas have responded, and too many such nodes at once make a shard
//! unrecoverable. A node that can still serve therefore starts with its damage, and heals when its peers are healthy
//! (`service/admin/healing.rs`).

mod intent;
pub(crate) mod remedy;
pub(crate) mod report;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use hansa_consistency::key::ShardId;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::replica::Discard;

pub(super) use self::intent::Intent;
use self::remedy::{Cure, Remedy};
use super::check::{SMALL_STORE_BYTES, clear_suspect, try_mark_suspect};
use super::renewal::LATE;
use super::{Keys, OpenError, Plan, StoreProblem, io_error, unusable};
use crate::mutant::core_rules;
use crate::store::damage::{self, DamagedTable};
use crate::store::directory::{make_durable, replace_file};
use crate::store::overlay::{Overlay, Pending};
use crate::store::{self, Options, Store, StoreError};

/// About how many bytes are copied or deleted in one batch.
const BATCH_BYTES: usize = 1 << 20;

/// How a startup treats damaged tables.
#[derive(Clone, Debug)]
pub(crate) enum Healing {
    /// The node does not heal. Damaged tables make the startup fail, or cause a full rebuild with `--rebuild`.
    Never,
    /// The node heals now only if it has to discard nothing, or if the operator has passed `--rebuild`.
    IfHarmless,
    /// The node cannot serve with its damage, so it heals now if peers have the data.
    Necessary,
    /// The node found these damaged tables before it restarted, and its peers are healthy.
    Approved(Vec<DamagedTable>),
}

/// What remains to be done after [`prepare`].
pub(super) enum Prepared {
    /// No table is known to be damaged.
    Intact,
    /// The node serves with its damage for now.
    Deferred,
    /// The tables are replaced, and [`finish`] must follow.
    Replaced(Intent),
}

/// Looks for damaged tables in the closed store, and replaces them if the node heals now. Unless `is_thorough`, only a small store is
/// examined.
pub(super) fn prepare(
    plan: Plan<'_>,
    healing: &Healing,
    start: u64,
    is_thorough: bool,
    stop: &AtomicBool,
) -> Result<Prepared, StoreProblem> {
    let interrupted = Intent::read(plan.dir)?;
    let tables = match healing {
        Healing::Approved(tables) => tables.clone(),
        Healing::Never if interrupted.is_none() => Vec::new(),
        _ => survey(plan, is_thorough || interrupted.is_some(), stop)?,
    };
    if tables.is_empty() && interrupted.is_none() {
        return Ok(Prepared::Intact);
    }
    try_mark_suspect(plan.dir);
    let remedy = Remedy::of(&tables, plan.node, plan.names);
    let what = remedy.describe(&tables, plan.names);
    let is_missing = tables.iter().any(|it| !it.path.exists());
    let is_free =
        remedy.cure == Some(Cure::Discard(Discard::default())) && remedy.only_copy.is_empty();
    // Without `--rebuild`, heal only if peers have all the discarded data and no file is missing. An operator may be able to put a
    // missing file back.
    let cure = remedy
        .cure
        .clone()
        .filter(|_| plan.rebuild || (remedy.is_automatic() && !is_missing));
    let Some(cure) = cure else {
        return Err(StoreProblem::Damaged(what));
    };
    let can_wait = matches!(healing, Healing::IfHarmless) && !tables.iter().any(|it| it.is_foreign);
    if can_wait && !is_free && !plan.rebuild && interrupted.is_none() {
        return Ok(Prepared::Deferred);
    }
    let intent = Intent::joined(interrupted, start, cure);
    intent.write(plan.dir)?;
    let aside = intent.aside(plan.dir);
    if !tables.is_empty() {
        tracing::warn!(what, kept = %aside.display(), "replacing damaged files");
        report::write(&aside, &what, &remedy, &tables, plan.names)
            .map_err(io_error("writing a report in", &aside))?;
    }
    damage::replace(&plan.store_path(), &tables, &aside).map_err(|it| unusable(plan, it))?;
    match intent.cure {
        Cure::Discard(_) => Ok(Prepared::Replaced(intent)),
        Cure::Rebuild => {
            request_merge(&aside)?;
            Err(StoreProblem::Condemned(aside))
        }
    }
}

fn survey(
    plan: Plan<'_>,
    is_thorough: bool,
    stop: &AtomicBool,
) -> Result<Vec<DamagedTable>, StoreProblem> {
    if !is_thorough && damage::table_bytes(&plan.store_path()) > SMALL_STORE_BYTES {
        return Ok(Vec::new());
    }
    let mut pace = |_| match stop.load(Ordering::Relaxed) {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    };
    let found = damage::find(plan.engine, &plan.store_path(), &mut pace);
    if stop.load(Ordering::Relaxed) {
        return Err(OpenError::Stopped.into());
    }
    Ok(found.map_err(|it| unusable(plan, it))?.unwrap_or_default())
}

/// Creates the marker file that makes the node merge its lost writes from the store in `aside`, once the node has recovered (`late.rs`).
fn request_merge(aside: &Path) -> Result<(), OpenError> {
    let written = make_durable(aside).and_then(|()| replace_file(&aside.join(LATE), &[]));
    written.map_err(io_error("writing in", aside))
}

/// Discards the damaged parts of a store whose tables are replaced. `has_peers` is true if healthy peers have the data.
pub(super) fn finish(
    plan: Plan<'_>,
    keys: Keys<'_>,
    store: &dyn Store,
    intent: &Intent,
    has_peers: bool,
) -> Result<(), StoreProblem> {
    let Cure::Discard(discard) = &intent.cure else {
        return Ok(());
    };
    let aside = intent.aside(plan.dir);
    if !discard.shards.is_empty() {
        request_merge(&aside)?;
        match keep_rows(plan, keys, store, discard, aside.join("store")) {
            Err(error @ StoreError::Full { .. }) if has_peers => {
                tracing::warn!(%error, "cannot keep a copy of the damaged shards; writes that no peer has received may be lost");
            }
            kept => kept.map_err(|it| unusable(plan, it))?,
        }
    }
    for (family, shard) in discard.records() {
        let delete = |key, _| {
            Some(Write {
                family,
                key,
                value: None,
            })
        };
        transfer(store, family, shard, delete, &|batch| {
            store.apply_in_reserve(batch)
        })
        .map_err(|it| unusable(plan, it))?;
    }
    let nothing = Pending::default();
    let overlay = Overlay::new(store, &nothing);
    let metadata = discard.metadata(&overlay, core_rules());
    let metadata = metadata
        .map_err(|damaged| unusable(plan, overlay.take_failure().unwrap_or(damaged.into())))?;
    store.apply_in_reserve(&metadata)?;
    store.sync()?;
    Intent::remove(plan.dir)?;
    // Every table has just been verified.
    clear_suspect(plan.dir);
    tracing::warn!(
        shards = discard.shards.len(),
        "healed the store; shards that lost records are copied from this node's peers"
    );
    Ok(())
}

/// Copies the rows and votes of the discarded shards to a store at `path`. They may be the last copy until the node has recovered.
fn keep_rows(
    plan: Plan<'_>,
    keys: Keys<'_>,
    store: &dyn Store,
    discard: &Discard,
    path: PathBuf,
) -> Result<(), StoreError> {
    let options = Options {
        reserve_bytes: plan.options.reserve_bytes,
        ..Options::default()
    };
    let kept = store::open_with(plan.engine, &path, options, keys)?;
    let copied = discard
        .records()
        .filter(|it| it.0 != Family::Log)
        .try_for_each(|(family, shard)| {
            let copy =
                |key, value: Option<Bytes>| value.is_some().then_some(Write { family, key, value });
            transfer(store, family, shard, copy, &|batch| {
                kept.apply_in_reserve(batch)
            })
        });
    kept.sync().and(copied)
}

/// Converts each record of a shard to a write with `to_write`, and applies the writes in batches. For a damaged record, `to_write`
/// receives `None` as the value.
fn transfer(
    store: &dyn Store,
    family: Family,
    shard: ShardId,
    to_write: impl Fn(Bytes, Option<Bytes>) -> Option<Write>,
    apply: &dyn Fn(&[Write]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let (mut batch, mut bytes, mut applied) = (Vec::new(), 0, Ok(()));
    let end = shard.end();
    store.scan_each(
        family,
        &shard.prefix(),
        end.as_ref().map(|it| &it[..]),
        &mut |key, value| {
            if let Some(write) = to_write(Bytes::copy_from_slice(key), value.ok()) {
                bytes += write.key.len() + write.value.as_ref().map_or(0, Bytes::len);
                batch.push(write);
            }
            if bytes >= BATCH_BYTES {
                bytes = 0;
                applied = apply(&std::mem::take(&mut batch));
            }
            match applied {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        },
    )?;
    applied.and_then(|()| apply(&batch))
}
