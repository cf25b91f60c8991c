//! Verifies audit logs: checks each log's hash chain, and compares it with the hashes that other nodes recorded.
//!
//! The chain uses no secret, so an attacker who can write the files can recompute all hashes. Only another node's
//! record reveals such a rewrite, or a truncated log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::FOLDER;
use super::files::{numbers, path_of};
use super::line::{DROPPED, Head, Line, parse};
use crate::limits::PAGE_BYTES_MAX;

/// The maximum number of reported findings. After the first problem, every later line may be wrong too.
const FINDINGS_MAX: usize = 100;

/// The result of a verification.
#[derive(Debug, Default, Serialize)]
pub struct Verdict {
    /// One summary for each log.
    pub logs: Vec<Summary>,
    /// The problems and their locations. Empty if all logs are intact.
    pub findings: Vec<String>,
}

/// The summary of one log.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// The node that wrote the log.
    pub node: String,
    /// The number of the first line.
    pub first: u64,
    /// The number of the last line.
    pub last: u64,
    /// The number of the last line whose hash matches the hash that another node recorded, or 0 if there is none.
    pub witnessed: u64,
}

/// The hashes that nodes recorded of each other's logs. Maps a node and a line number to pairs of a hash and the node that recorded it.
type Witnessed = BTreeMap<String, BTreeMap<u64, BTreeSet<(String, String)>>>;

/// Verifies the logs in these data directories, or in copies of their `audit` folders. The nodes in `replaced` are known to have
/// started with an empty disk, so a hash that was recorded before such a node wrote its first line belongs to the node's earlier log,
/// and is ignored.
///
/// # Errors
/// If a log cannot be read.
pub fn verify(dirs: &[PathBuf], replaced: &[String]) -> io::Result<Verdict> {
    let folder = |dir: &PathBuf| {
        Some(dir.join(FOLDER))
            .filter(|it| it.is_dir())
            .unwrap_or_else(|| dir.clone())
    };
    let folders: Vec<PathBuf> = dirs.iter().map(folder).collect();
    let witnessed = witnessed(&folders, replaced)?;
    let mut verdict = Verdict::default();
    for folder in &folders {
        verdict.check(folder, &witnessed)?;
    }
    Ok(verdict)
}

fn witnessed(folders: &[PathBuf], replaced: &[String]) -> io::Result<Witnessed> {
    let (mut began, mut first_seen) = (BTreeMap::new(), BTreeMap::new());
    for folder in folders {
        read(folder, &mut |_, line| {
            let Some((
                Line {
                    node, event, at, ..
                },
                _,
            )) = line
            else {
                return;
            };
            if replaced.contains(&node) {
                began.entry(node.clone()).or_insert_with(|| at.clone());
            }
            if let Some((of, head)) = event.about.zip(event.head) {
                first_seen
                    .entry((of, head.n, head.hash, node))
                    .or_insert(at);
            }
        })?;
    }
    let mut witnessed = Witnessed::new();
    for ((of, n, hash, by), at) in first_seen {
        if began.get(&of).is_none_or(|began| at > *began) {
            witnessed
                .entry(of)
                .or_default()
                .entry(n)
                .or_default()
                .insert((hash, by));
        }
    }
    Ok(witnessed)
}

/// Receives a file's number, a line's position in that file, and the parsed line if it is valid.
type LineVisitor<'a> = dyn FnMut((u64, u64), Option<(Line, Head)>) + 'a;

fn read(folder: &Path, each: &mut LineVisitor<'_>) -> io::Result<()> {
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", folder.display()));
    for number in numbers(folder).map_err(named)? {
        let mut file = BufReader::new(File::open(path_of(folder, number)).map_err(named)?);
        for at in 1.. {
            let mut bytes = Vec::new();
            if (&mut file)
                .take(PAGE_BYTES_MAX as u64)
                .read_until(b'\n', &mut bytes)
                .map_err(named)?
                == 0
            {
                break;
            }
            each((number, at), parse(&bytes));
        }
    }
    Ok(())
}

impl Verdict {
    fn found(&mut self, finding: String) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        }
    }

    fn check(&mut self, folder: &Path, witnessed: &Witnessed) -> io::Result<()> {
        let (mut log, mut before): (Summary, Option<Head>) = Default::default();
        let mut kept_from = 1;
        read(folder, &mut |(file, at), line| {
            let mut found = |what: &str| {
                self.found(format!("{}:{at}: {what}", path_of(folder, file).display()))
            };
            let Some((line, head)) = line else {
                before = None;
                return found("the line was modified or is corrupt");
            };
            if before
                .as_ref()
                .is_some_and(|it| it.n.checked_add(1) != Some(line.n) || it.hash != line.before)
            {
                found("the hash chain is broken: earlier lines are missing or were replaced");
            }
            if log.first == 0 {
                (log.first, log.node) = (line.n, line.node);
            }
            for (hash, by) in witnessed
                .get(&log.node)
                .and_then(|it| it.get(&line.n))
                .into_iter()
                .flatten()
            {
                match *hash == head.hash {
                    true => log.witnessed = line.n,
                    false => found(&format!(
                        "{by} recorded a different hash for this line: the log was rewritten or restarted from scratch"
                    )),
                }
            }
            if line.event.did == DROPPED {
                kept_from = line
                    .event
                    .about
                    .and_then(|it| it.parse().ok())
                    .unwrap_or(kept_from);
            }
            (log.last, before) = (line.n, Some(head));
        })?;
        let name = folder.display();
        match log.first {
            0 => self.found(format!("{name}: no audit log was found")),
            first if first > kept_from => self.found(format!(
                "{name}: lines {kept_from} to {} are missing",
                first - 1
            )),
            _ => {}
        }
        let seen = witnessed
            .get(&log.node)
            .and_then(|it| it.keys().next_back());
        if let Some(seen) = seen.filter(|it| **it > log.last) {
            self.found(format!(
                "{name}: the log is truncated: it ends at line {}, but another node recorded line {seen}",
                log.last
            ));
        }
        self.logs.push(log);
        Ok(())
    }
}
