//! The script commands for transactions.
//!
//! ```text
//! NODE transact : PART : PART ...      runs a transaction; the parts with the same KEY form one item
//!      get KEY, put KEY VALUE, delete KEY, add KEY N, if KEY absent|found|value:V|etag:NAME|at_least:N
//!      register KEY                    like `get`, but the rows that are only read become the owners of their unique values
//!      etag=NAME                       makes the call need etags, and saves that of the first item
//!      record_ttl=TIME                 the record's time to live; also: session, id, retry, within, ttl and &LABEL
//!      keep_ttl=yes                    each `put` and `add` keeps the expiry of the value that it replaces
//!      function=ID run_time=TIME       commits a run of the function with this ID, which took so long; also: earlier_runs=N
//!      restricted=yes                  the call has a keyspace that is restricted to some regions
//! queue on|off                         whether later calls enter their node's queue, which combines them; the default is `off`
//! versions ETAG..                      prints the strong version of each saved etag
//! writers ETAG..                       prints the number of distinct transactions that have written the saved etags
//! stall STEP NODE KEY                  holds back the steps of that node's coordinators and recoveries, until the node crashes
//!                                      STEP is get, validate, claim, prepare, publish, inspect, decide, finish, settle or withdraw
//!                                      KEY can be `record`, or can be omitted to select all rows
//! pass STEP NODE KEY                   sends the stalled steps, and keeps stalling later ones
//! resume STEP NODE KEY                 sends the stalled steps, and ends the stall
//! duplicate STEP NODE KEY              sends the stalled steps, and keeps copies of them stalled
//! time_out STEP NODE KEY               reports an unknown outcome to the sender; the steps stay stalled, and can arrive late
//! abandon STEP NODE KEY                reports an unknown outcome, drops the steps, and ends the stall
//! stalled                              lists the stalled steps
//! recovery NODES                       only these nodes recover abandoned intents; `*` is all nodes, and `off` is none
//! intents NODE                         lists the intents on the node's disk
//! lifetimes                            for each row that the last transaction has read, the minutes from its write to its expiry
//! slots                                prints each node's number of accepted values
//! published NODE                       lists the rows of the node's log entries that have a transaction's tag
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Entry;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::transaction::{
    Condition, FunctionRun, Item, ItemChange, Observed, TransactionNumber,
};
use hansa_consistency::version::Stamp;

use super::cluster::Cluster;
use super::processes::{Rows, Step, StepPattern};
use super::render::row_name;
use super::words::{self, ClusterSize, Words};

/// Parses the parts of a `transact` command.
pub(super) fn items(
    words: &Words<'_>,
    plain: &[&str],
    etags: &BTreeMap<String, Bytes>,
) -> Vec<Item> {
    let ttl = words.named("ttl").map(words::duration);
    let keeps_ttl = words.named("keep_ttl") == Some("yes");
    let mut items: Vec<Item> = Vec::new();
    for part in plain.split(|word| *word == ":").skip(1) {
        let row = words::row(part[1], None).expect("a key");
        let at = items
            .iter()
            .position(|it| it.row == row)
            .unwrap_or(items.len());
        if at == items.len() {
            items.push(Item {
                row,
                condition: None,
                change: None,
                ttl: None,
                keeps_ttl: false,
                read: false,
            });
        }
        let item = &mut items[at];
        match *part {
            ["get" | "register", _] => item.read = true,
            ["put", _, value] => item.change = Some(ItemChange::Put(words::bytes(value))),
            ["delete", _] => item.change = Some(ItemChange::Delete),
            ["add", _, amount] => {
                item.change = Some(ItemChange::Add(amount.parse().expect("a number")))
            }
            ["if", _, word] => item.condition = Some(condition(word, etags)),
            _ => panic!("not a part of a transaction: {part:?}"),
        }
        if matches!(part[0], "put" | "add") {
            (item.ttl, item.keeps_ttl) = (ttl, keeps_ttl);
        }
    }
    items
}

/// Parses the options that describe a function's run.
pub(super) fn function_run(words: &Words<'_>) -> Option<FunctionRun> {
    Some(FunctionRun {
        id: words.number("function")? as u64,
        earlier_runs: words.number("earlier_runs").unwrap_or(0) as u32,
        time: words
            .named("run_time")
            .map_or(Duration::ZERO, words::duration),
    })
}

/// Runs the command `versions` or `writers`.
pub(super) fn describe_etags(words: &Words<'_>, saved: &BTreeMap<String, Bytes>) -> String {
    words.allow(&[]);
    let etags = words.from(1).iter().map(|name| &saved[*name]);
    if words.at(0) == "writers" {
        let writers = etags.filter_map(|it| TransactionNumber::of_etag(it));
        return format!("{} distinct", writers.collect::<BTreeSet<_>>().len());
    }
    let version = |etag: &Bytes| match Stamp::version_and_time(etag) {
        Some((version, _)) => version.to_string(),
        None => "empty".to_owned(),
    };
    etags.map(version).collect::<Vec<_>>().join(" ")
}

fn condition(word: &str, etags: &BTreeMap<String, Bytes>) -> Condition {
    match word.split_once(':').unwrap_or((word, "")) {
        ("absent" | "found", "") => Condition::Found(word == "found"),
        ("value", value) => Condition::Value(words::bytes(value)),
        ("etag", name) => Condition::Etag(etags[name].clone()),
        ("at_least", least) => Condition::AtLeast(least.parse().expect("a number")),
        _ => panic!("not a condition: {word}"),
    }
}

/// Runs one of the commands that control steps.
pub(super) fn control(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    words.allow(&[]);
    let (verb, now, processes) = (words.at(0), cluster.now, &mut cluster.processes);
    if verb == "recovery" {
        processes.without_recovery = match words.at(1) {
            "off" => words::nodes("*", size),
            nodes => &words::nodes("*", size) - &words::nodes(nodes, size),
        };
        return Vec::new();
    }
    let pattern = StepPattern {
        name: words.at(1).to_owned(),
        node: words::node(words.at(2), size.per_region),
        rows: match words.from(3) {
            [] => Rows::All,
            ["record"] => Rows::Records,
            key => Rows::One(words::row(key[0], None).expect("a key")),
        },
    };
    if verb == "stall" {
        processes.stalls.push(pattern);
        return Vec::new();
    }
    if matches!(verb, "resume" | "abandon") {
        processes.stalls.retain(|it| *it != pattern);
    }
    let steps: Vec<Step> = processes
        .stalled
        .extract_if(.., |it| pattern.matches(it))
        .collect();
    if steps.is_empty() {
        return vec!["no such step is stalled".to_owned()];
    }
    for mut step in steps {
        if matches!(verb, "duplicate" | "time_out") {
            let id = cluster.fresh_op();
            cluster.processes.stalled.push(Step { id, ..step.clone() });
        }
        // A delayed message can take effect after its sender's deadline.
        step.request.deadline = step.request.deadline.max(now + Duration::from_secs(2));
        match verb {
            "time_out" | "abandon" => cluster.processes.time_out(now, step.id),
            _ => cluster.send_step(step),
        }
    }
    cluster.run_until(now);
    Vec::new()
}

/// Runs one of the commands that print a list.
pub(super) fn list(cluster: &Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    words.allow(&[]);
    let node = || words::node(words.at(1), size.per_region);
    let name = |node| words::node_name(node, size.per_region);
    let step = |it: &Step| {
        let command = &it.request.command;
        format!(
            "{} {} {}",
            command.name(),
            name(it.node),
            row_name(command.row().expect("a row"))
        )
    };
    let slots = |node: &NodeId| format!("{}={}", name(*node), accepted(cluster, *node).len());
    let list: Vec<String> = match words.at(0) {
        "stalled" => cluster.processes.stalled.iter().map(step).collect(),
        "slots" => cluster.machines.keys().map(slots).collect(),
        "lifetimes" => lifetimes(cluster),
        "intents" => intents(cluster, node()),
        _ => published(cluster, node()),
    };
    vec![if list.is_empty() {
        "none".to_owned()
    } else {
        list.join(", ")
    }]
}

fn lifetimes(cluster: &Cluster) -> Vec<String> {
    let last = cluster.processes.replies.values().next_back();
    let committed = last.and_then(|it| it.as_ref().ok()).expect("a commit");
    let minutes = |row: &Observed| {
        let (_, written) = Stamp::version_and_time(&row.etag)?;
        let ms = row.expires_at.ms().checked_sub(written.ms())?;
        Some(format!("{}m", ms / 60_000))
    };
    committed.read.iter().filter_map(minutes).collect()
}

fn intents(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let mut list = Vec::new();
    for (row, accepted) in accepted(cluster, node) {
        for intent in accepted.value.intents() {
            let kind = match intent.write {
                _ if intent.committed => "committed",
                Some(_) => "write",
                None => "check",
            };
            list.push(format!("{} {kind}", row_name(&row)));
        }
    }
    list
}

fn published(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let mut list = scan(cluster, node, Family::Log, |_, record| {
        let entry = Entry::from_record(record).expect("an entry");
        Some(format!(
            "{} of {}",
            row_name(&entry.changes.first()?.row),
            entry.transaction()?.rows
        ))
    });
    list.sort();
    list.dedup();
    list
}

fn accepted(cluster: &Cluster, node: NodeId) -> Vec<(Row, Accepted)> {
    scan(cluster, node, Family::Slot, |key, record| {
        let (row, _) = layout::slot_row(key).filter(|it| it.1 == layout::ACCEPTED)?;
        Some((row, Accepted::from_slot_record(record).expect("a value")))
    })
}

fn scan<T>(
    cluster: &Cluster,
    node: NodeId,
    family: Family,
    select: impl Fn(&[u8], &Bytes) -> Option<T>,
) -> Vec<T> {
    let mut found = Vec::new();
    let visit = &mut |key: &[u8], record: Bytes| {
        found.extend(select(key, &record));
        ControlFlow::Continue(())
    };
    cluster.machines[&node]
        .disk
        .scan(family, &[], None, visit)
        .expect("an intact disk");
    found
}
