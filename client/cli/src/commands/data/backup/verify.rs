//! `hansa backup verify`: reads every file of a backup and reports damage, without contacting a node.

use std::path::Path;

use serde_json::{Value as Json, json};

use super::files::{self, MANIFEST, Manifest, Note, PLAN, Plan, Reader, StoredPage};
use super::size;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::Output;

/// The name of a file that does not match the manifest, and the problem.
pub(super) type Damage = (String, String);

/// The manifest of a finished backup.
pub(super) fn manifest(directory: &Path) -> Result<Manifest, Failure> {
    let name = directory.display();
    let refused = |why: String| Failure::local(format!("{name}: {why}"));
    let manifest: Option<Manifest> = files::read_text(directory, MANIFEST).map_err(refused)?;
    if let Some(manifest) = manifest {
        return match manifest.lists_its_shards() {
            true => Ok(manifest),
            false => Err(refused(
                "the backup is invalid: the files listed in its manifest do not match its shards"
                    .to_owned(),
            )),
        };
    }
    Err(refused(
        match files::read_text::<Plan>(directory, PLAN).map_err(refused)? {
            Some(plan) => {
                let shards = plan.shards();
                let there = shards
                    .iter()
                    .filter(|it| directory.join(it.file()).exists());
                let (there, all) = (there.count(), shards.len());
                format!(
                    "the backup is not finished: only {there} of {all} shards were saved; run \
                     `hansa backup create` again to resume it"
                )
            }
            None => "the directory does not contain a backup".to_owned(),
        },
    ))
}

/// Reads the given files, and returns those that are damaged or missing. Passes each page to `inspect`, with the name of its file.
pub(super) fn damages<'a>(
    directory: &Path,
    backup: u64,
    files: impl IntoIterator<Item = &'a Note>,
    mut inspect: impl FnMut(&str, StoredPage),
) -> Vec<Damage> {
    let mut read = |file: &str| -> Result<Note, String> {
        let mut pages = Reader::open(directory, file, backup)?;
        while let Some(page) = pages.next()? {
            inspect(file, page);
        }
        pages.note()
    };
    let damage = |note: &Note| {
        let what = match read(&note.file) {
            Ok(found) if found == *note => return None,
            Ok(_) => "the file does not match its entry in the manifest".to_owned(),
            Err(what) => what,
        };
        Some((note.file.clone(), what))
    };
    files.into_iter().filter_map(damage).collect()
}

pub(super) fn run(output: Output, directory: &Path) -> Result<Code, Failure> {
    let manifest = manifest(directory)?;
    let damages = damages(directory, manifest.plan.id, &manifest.files, |_, _| {});
    let code = match damages.is_empty() {
        true => Code::Ok,
        false => Code::Usage,
    };
    code_after_printing(print(output, &manifest, &damages), code)
}

fn print(output: Output, manifest: &Manifest, damages: &[Damage]) -> Result<(), Failure> {
    let (id, shards) = (&manifest.plan.cluster_id, manifest.files.len());
    let (rows, bytes) = (manifest.rows(), manifest.bytes());
    if output.is_json() {
        let damage = |(file, what): &Damage| json!({"file": file, "what": what});
        return output.json(&json!({
            "cluster_id": id,
            "whole": damages.is_empty(),
            "shards": shards,
            "rows": rows,
            "bytes": bytes,
            "damaged": damages.iter().map(damage).collect::<Vec<Json>>(),
        }));
    }
    let mut text: String = damages
        .iter()
        .map(|(file, what)| format!("{file}: {what}\n"))
        .collect();
    text += &match damages.len() {
        0 => format!(
            "intact: {shards} shards of cluster {id}, {rows} rows, {}\n",
            size(bytes)
        ),
        damaged => format!("damaged: {damaged} of {shards} shards of cluster {id}\n"),
    };
    output.value(text.as_bytes())
}
