//! Requests from a command to the writer, and their answers.
//!
//! A request is an empty file beside the catalogs, whose name holds the whole request. The writer lists that directory at each commit
//! anyway. It records its answer in the catalog, and then deletes the file.

use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::layout::CATALOG;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Request {
    /// A random number.
    pub(crate) id: u64,
    pub(crate) task: Task,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Task {
    /// Take a full backup of one keyspace with its parts, or of all keyspaces.
    Full(Option<String>),
    Prune,
}

/// The writer answers [`Task::Full`] when it has scheduled the full backups, and [`Task::Prune`] when it has deleted the files.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
#[serde(default)]
pub(crate) struct Answer {
    pub(crate) request: u64,
    /// Full backups with a higher ID have started after the request.
    pub(crate) fulls_after: u64,
    /// The reason why the request, or a part of it, has failed.
    pub(crate) error: Option<String>,
}

impl Request {
    pub(crate) fn path(&self) -> Path {
        let task = match &self.task {
            Task::Full(None) => "full".to_owned(),
            Task::Full(Some(keyspace)) => format!("full-{keyspace}"),
            Task::Prune => "prune".to_owned(),
        };
        Path::from(format!("{CATALOG}/request-{}-{task}", self.id))
    }

    pub(super) fn parse(path: &str) -> Option<Request> {
        let name = path.strip_prefix(CATALOG)?.strip_prefix("/request-")?;
        let (id, task) = name.split_once('-')?;
        let task = match task {
            "prune" => Task::Prune,
            "full" => Task::Full(None),
            _ => Task::Full(Some(task.strip_prefix("full-")?.to_owned())),
        };
        Some(Request {
            id: id.parse().ok()?,
            task,
        })
    }
}
