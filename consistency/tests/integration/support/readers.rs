//! The command `changes` of a script.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::changes::{self, ChangesError, Cursor, Ends, Filter, RowChange};
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::ChangeLevel;
use hansa_consistency::request::Found;

use super::cluster::Cluster;
use super::words::{self, Words};

/// The cursor of each reader, by its name.
pub(crate) type Readers = BTreeMap<String, Cursor>;

/// One read; a line for each change. A reader that is named first begins now, or with the rows.
pub(crate) fn read(
    cluster: &Cluster,
    readers: &mut Readers,
    node: NodeId,
    words: &Words<'_>,
) -> Vec<String> {
    words.allow(&["room"]);
    let has = |word| words.from(4).contains(&word);
    let (machine, now) = (&cluster.machines[&node], cluster.now_at(node));
    let replica = machine.replica.as_ref().expect("a node that runs");
    let row = words::row(&format!("{}/any", words.at(2)), None).expect("a keyspace");
    let level = match has("stable") {
        true => ChangeLevel::Stable,
        false => ChangeLevel::Eventual,
    };
    let resolved = match replica.resolved(now, row.shard().keyspace, level) {
        Ok(resolved) => resolved,
        Err(refusal) => return vec![format!("refused {}", refusal.reason.name())],
    };
    let cursor = readers
        .entry(words.at(3).to_owned())
        .or_insert_with(|| match has("rows") {
            true => Cursor::rows(&resolved),
            false => Cursor::now(&resolved),
        });
    if cursor.predates_store(&resolved).is_some() {
        return vec!["too old".to_owned()];
    }
    let all = Filter {
        shards: resolved.shards.clone(),
        prefix: Bytes::new(),
    };
    let ends = has("ends").then(|| Ends::find(&machine.disk, &resolved).expect("rows"));
    let room = words
        .named("room")
        .map_or(usize::MAX, |it| it.parse().expect("bytes"));
    let page = match changes::read(
        &machine.disk,
        &resolved,
        (cursor, &all),
        ends.as_ref(),
        room,
    ) {
        Ok(page) => page,
        Err(ChangesError::TooOld { .. }) => return vec!["too old".to_owned()],
        Err(other) => return vec![other.to_string()],
    };
    let waits = !resolved.waits_for.is_empty();
    let said = [
        (page.more, "more"),
        (page.again, "again"),
        (!page.lost.is_empty(), "lost"),
        (waits, "waits"),
    ];
    let said = said.into_iter().filter(|it| it.0).map(|it| it.1.to_owned());
    *cursor = page.cursor;
    page.changes.iter().map(line).chain(said).collect()
}

fn line(change: &RowChange) -> String {
    let text = |it: &[u8]| String::from_utf8_lossy(it).into_owned();
    let key = text(&change.row.parts().expect("a row").partition);
    let holds = match &change.found {
        Found::Value(value) if value.len() > 20 => format!(" {} bytes", value.len()),
        Found::Value(value) => format!(" {}", text(value)),
        Found::Total(total) => format!(" {total}"),
        _ => String::new(),
    };
    let kind = format!("{:?}", change.kind).to_lowercase();
    format!(
        "{kind} {key}{holds}{}",
        if change.current { "" } else { ", replaced" }
    )
}
