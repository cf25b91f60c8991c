//! `hansa salvage`: saves the readable rows of a stopped node as a backup, and lists the key ranges that may have lost
//! rows. It is meant for a node whose store is damaged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use hansa_backup::encryption::{Key, wrapped};
use hansa_node::provider::Provider;
use hansa_node::salvage::{LostKeys, Salvaged, Source};
use serde_json::{Map, Value, json};

use super::config::{load, sources};
use super::node_args::NodeArgs;
use crate::commands::data::backup::files::{self, MANIFEST, Manifest, PLAN, Plan, Writer};
use crate::commands::data::backup::size;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, put_bytes};

const WARNING: &str =
    "may be missing, may show an older version, or may have returned after their deletion";

#[derive(Args, Debug)]
#[command(after_help = "\
Use this command when a damaged node has the only replica of some data. Pass the same settings as to `hansa serve`. \
The node must be stopped, and its store is not changed. Restore the result with `hansa backup restore`.

Examples:
  hansa salvage saved --config /etc/hansa/node.toml
  hansa salvage saved --config /etc/hansa/node.toml --from quarantine-1767225600000000000

Exits with code 0 if no row is lost, and 1 if the backup was written but rows may be lost.")]
pub(crate) struct SalvageArgs {
    /// New or empty directory for the backup
    directory: PathBuf,
    /// Read a store that the node has set aside in this directory, instead of its current store
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Encrypt keys and values with a data key that this key provider wraps: file:PATH or command:PATH
    #[arg(long, value_name = "PROVIDER")]
    encrypt_with: Option<Provider>,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
    #[command(flatten, next_help_heading = "Node settings")]
    node: NodeArgs,
}

pub(crate) fn run(args: &SalvageArgs) -> Result<Code, Failure> {
    let settings = load(sources(&args.node)?)?;
    let nothing_saved = |why| Failure::local(format!("{why}; nothing was saved"));
    let source = Source::open(&settings, args.from.as_deref()).map_err(nothing_saved)?;
    let directory = &args.directory;
    if is_inside(directory, &settings.data_dir) {
        let why = format!(
            "{} is inside the node's data directory; use a directory on another disk",
            directory.display()
        );
        return Err(nothing_saved(why));
    }
    let mut plan = Plan::new(
        source.cluster_id().to_owned(),
        BTreeMap::new(),
        source.keyspaces(),
    );
    plan.key = args
        .encrypt_with
        .as_ref()
        .map(wrapped)
        .transpose()
        .map_err(nothing_saved)?;
    let key =
        Key::of(&plan, args.encrypt_with.as_ref(), "--encrypt-with").map_err(nothing_saved)?;
    match fs::create_dir_all(directory)
        .and_then(|()| fs::read_dir(directory))
        .map(|mut it| it.next().is_none())
    {
        Ok(true) => {}
        Ok(false) => {
            return Err(nothing_saved(format!(
                "{} is not empty; use an empty or new directory",
                directory.display()
            )));
        }
        Err(error) => {
            return Err(nothing_saved(format!(
                "cannot create {}: {error}",
                directory.display()
            )));
        }
    }
    let (manifest, found) = save(&source, plan, &key, directory).map_err(|why| {
        let directory = directory.display();
        Failure::local(format!(
            "{why}; the backup is incomplete: delete {directory}, and run the command again"
        ))
    })?;
    let code = if found.lost.is_empty() && found.problems.is_empty() {
        Code::Ok
    } else {
        Code::No
    };
    let output = Output::new(args.printing.format);
    for other in Source::other_stores(&settings)
        .iter()
        .filter(|_| args.from.is_none())
    {
        output.remark(&format!("the node has set aside another store, which may have more rows; to save them, add --from {}", other.display()));
    }
    code_after_printing(
        output.either(
            &as_json(directory, &manifest, &found),
            &as_text(directory, &manifest, &found),
        ),
        code,
    )
}

/// Whether a path, which need not exist, is in this directory.
fn is_inside(path: &Path, directory: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    let existing = path.ancestors().find_map(|it| it.canonicalize().ok());
    existing
        .zip(directory.canonicalize().ok())
        .is_some_and(|(path, directory)| path.starts_with(directory))
}

fn save(
    source: &Source,
    mut plan: Plan,
    key: &Key,
    directory: &Path,
) -> Result<(Manifest, Salvaged), String> {
    let failed = |error| format!("cannot write in {}: {error}", directory.display());
    let (mut shards, mut notes, mut open) = (plan.shards().into_iter(), Vec::new(), None);
    let found = source.read(&mut |page| {
        let (file, mut writer) = match open.take() {
            Some(open) => open,
            None => {
                let file = shards
                    .next()
                    .ok_or("the store has more shards than its topology")?
                    .file();
                (
                    file.clone(),
                    Writer::create(directory, file, plan.id).map_err(failed)?,
                )
            }
        };
        writer.add(&key.encrypt(&file, &page)).map_err(failed)?;
        match page.last {
            true => notes.push(writer.finish().map_err(failed)?),
            false => open = Some((file, writer)),
        }
        Ok(())
    })?;
    plan.incarnations.clone_from(&found.incarnations);
    let (format, manifest) = (plan.format(), Manifest::new(plan, notes));
    files::write_text(directory, PLAN, format, &manifest.plan).map_err(failed)?;
    files::write_text(directory, MANIFEST, format, &manifest).map_err(failed)?;
    Ok((manifest, found))
}

fn as_text(directory: &Path, manifest: &Manifest, found: &Salvaged) -> String {
    let mut lines = vec![format!(
        "saved {} rows to {} ({})",
        found.rows,
        directory.display(),
        size(manifest.bytes())
    )];
    if found.shards_elsewhere > 0 {
        lines.push(format!(
            "{} shards are empty in the backup, because only other nodes hold them",
            found.shards_elsewhere
        ));
    }
    if !found.problems.is_empty() {
        lines.push(format!(
            "warning: because of this damage, any rows {WARNING}:"
        ));
        lines.extend(found.problems.iter().map(|it| format!("  {it}")));
    }
    if !found.lost.is_empty() {
        lines.push(format!("warning: rows in these ranges {WARNING}:"));
        lines.extend(found.lost.iter().map(|it| format!("  {it}")));
    }
    if found.problems.is_empty() && found.lost.is_empty() {
        lines.push("no damage to rows was found".to_owned());
    }
    lines.join("\n") + "\n"
}

fn as_json(directory: &Path, manifest: &Manifest, found: &Salvaged) -> Value {
    let range = |keys: &LostKeys| {
        let [from, to] = [&keys.from, &keys.to].map(|bound| {
            bound.as_ref().map(|(key, sort)| {
                let mut object = Map::new();
                put_bytes(&mut object, "key", key);
                put_bytes(&mut object, "sort", sort);
                object
            })
        });
        json!({"keyspace": keys.keyspace, "shard": keys.shard, "from": from, "to": to})
    };
    json!({
        "directory": directory.display().to_string(),
        "rows": found.rows,
        "bytes": manifest.bytes(),
        "shards_elsewhere": found.shards_elsewhere,
        "lost": found.lost.iter().map(range).collect::<Vec<_>>(),
        "problems": found.problems,
    })
}
