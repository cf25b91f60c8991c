//! Suggests a replacement for an unknown command: a command with the same name elsewhere in `hansa`, or the equivalent
//! of a command from another database's client.

use clap::{Command, CommandFactory as _};

use crate::args::Cli;
use crate::terminal::hint::invocation;

/// The names that redis-cli, etcdctl, the AWS command line, cqlsh and mongosh use for Hansa's commands.
const ELSEWHERE: &[(&str, &[&str])] = &[
    (
        "kv put",
        &[
            "set",
            "write",
            "insert",
            "upsert",
            "update",
            "setex",
            "put-item",
            "update-item",
        ],
    ),
    ("kv get", &["read", "select", "hget", "get-item"]),
    (
        "kv delete",
        &["del", "rm", "unset", "unlink", "hdel", "delete-item"],
    ),
    ("kv cas", &["setnx"]),
    (
        "kv incr",
        &["incrby", "decr", "decrby", "increment", "hincrby"],
    ),
    ("kv add", &["sadd", "pfadd"]),
    ("kv remove", &["srem"]),
    ("kv contains", &["sismember"]),
    ("kv members", &["smembers"]),
    ("kv fields", &["hgetall", "hkeys"]),
    (
        "kv transact",
        &[
            "txn",
            "transaction",
            "transact-write-items",
            "transact-get-items",
        ],
    ),
    ("kv scan", &["list", "ls", "keys", "query", "find"]),
    (
        "kv import",
        &["load", "copy", "mongoimport", "batch-write-item"],
    ),
    ("kv export", &["dump", "mongoexport"]),
    ("keyspace create", &["create-table", "createcollection"]),
    ("keyspace drop", &["delete-table", "drop-table"]),
    (
        "keyspace list",
        &["tables", "list-tables", "describe-table", "describe", "dbs"],
    ),
    (
        "status",
        &[
            "ping", "info", "member", "nodes", "cluster", "endpoint", "nodetool",
        ],
    ),
    ("check", &["health"]),
    ("top", &["monitor", "stats"]),
    ("backup create", &["snapshot", "save", "bgsave"]),
    ("backup restore", &["restore"]),
    ("node drain", &["decommission"]),
    ("serve", &["server", "start", "run", "agent"]),
];

/// Suggests a replacement for the unknown command `word` after `parent`. Returns `None` if no similar command is known.
pub(crate) fn advice(parent: &str, word: &str) -> Option<String> {
    let word = word.to_lowercase();
    let root = Cli::command();
    let elsewhere = ELSEWHERE
        .iter()
        .filter(|(_, words)| words.contains(&word.as_str()));
    let mut paths: Vec<String> = elsewhere.map(|(path, _)| (*path).to_owned()).collect();
    namesakes(&root, "", &word, &mut paths);
    let beside = |path: &String| path.split(' ').next() == Some(parent);
    if paths.iter().any(beside) {
        paths.retain(beside);
    }
    let hansa = invocation();
    let meant = paths.iter().filter_map(|path| {
        let command = path
            .split(' ')
            .try_fold(&root, |command, name| command.find_subcommand(name))?;
        Some(format!("`{hansa} {path}`: {}", command.get_about()?))
    });
    let meant: Vec<String> = meant.collect();
    (!meant.is_empty()).then(|| format!("unknown command `{word}`; try {}", meant.join("; or ")))
}

/// Collects the commands with this name, at any depth.
fn namesakes(command: &Command, path: &str, word: &str, found: &mut Vec<String>) {
    for one in command.get_subcommands() {
        let path = format!("{path} {}", one.get_name()).trim_start().to_owned();
        if one.get_name() == word {
            found.push(path.clone());
        }
        namesakes(one, &path, word, found);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_suggestion_is_an_existing_command() {
        let mut seen = BTreeSet::new();
        for (path, words) in ELSEWHERE {
            for word in *words {
                let advice = advice("", word).unwrap();
                assert!(advice.contains(&format!(" {path}`: ")), "{word}: {advice}");
                assert!(seen.insert(*word), "{word} stands there twice");
            }
        }
        assert!(
            advice("", "put")
                .unwrap()
                .contains(" kv put`: Write a register")
        );
        assert_eq!(advice("kv", "gte"), None);
        let beside = advice("kv", "set").unwrap();
        assert!(!beside.contains("context set"), "{beside}");
    }
}
