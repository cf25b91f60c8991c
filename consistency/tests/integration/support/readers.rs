//! The script commands for change streams. A *feed* reads a keyspace's changes once for all readers at a node, and caches the latest pages.
//! It reads up to the *resolved timestamps*, the times up to which the node has all writes of each region.
//!
//! ```text
//! changes NODE KEYSPACE READER         reads one page after that reader's cursor; a new reader starts at the present
//! changes .. rows                      a new reader starts with the existing rows
//! changes .. stable, changes .. strong reads at this consistency level instead of `eventual`
//! changes .. stable writers_only       waits only for a majority in each region that writes
//! changes .. by_key                    orders only the changes of each key
//! changes .. ends                      also reports expirations
//! changes .. ends window=BYTES         the size limit of the index of expiry times
//! changes .. room=BYTES                the size of a page
//! changes .. feed                      first moves the node's feed to the present, then reads from its cache if possible
//! changes .. feed ends renew           the feed then begins to renew its index of expiry times, and scans the rows
//! changes .. feed ends renewed         the feed then finishes that renewal
//! replay NODE KEY ago=TIME             replays the logs as a backup does, up to that long ago, and prints the row
//! damage_entry NODE KEY                the oldest log entry that changed the row fails its checksum
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::changes::{
    self, ChangesError, Cursor, Ends, Filter, LoggedChange, RowChange, RowState, Tail,
};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::port::{Family, Reader};
use hansa_consistency::record::Entry;
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::{ChangeLevel, Found};

use super::cluster::Cluster;
use super::words::{self, Words};

/// The number of pages that a feed caches.
const FEED_PAGES: usize = 8;

/// The readers and feeds of a script.
pub(crate) struct Readers {
    /// The cursor of each reader, by its name.
    cursors: BTreeMap<String, Cursor>,
    /// The feeds, by node, keyspace, level and whether the feed reports expirations.
    feeds: BTreeMap<(NodeId, KeyspaceId, ChangeLevel, bool), Feed>,
}

impl Readers {
    pub(crate) fn new() -> Readers {
        Readers {
            cursors: BTreeMap::new(),
            feeds: BTreeMap::new(),
        }
    }
}

struct Tip(Resolved);

impl AsRef<Resolved> for Tip {
    fn as_ref(&self) -> &Resolved {
        &self.0
    }
}

struct Feed {
    tail: Tail<Tip>,
    ends: Option<Ends>,
    /// The result of the scan of a renewal that has not finished.
    scanned: Option<Ends>,
}

impl Feed {
    /// Advances the feed to the resolved timestamps in `tip`, with the same steps as a real node's feed. Returns `None` if the feed cannot
    /// continue from its last position and must restart.
    fn go_to(&mut self, store: &dyn Reader, tip: &Arc<Tip>, room: usize) -> Option<()> {
        let (resolved, all) = (&tip.0, Filter::all(&tip.0));
        let from = self.tail.position(resolved)?;
        if let Some(page) = from.skip_to(resolved, self.ends.as_ref()) {
            self.tail.add(tip, &Arc::new(page));
            return Some(());
        }
        loop {
            let from = self.tail.position(resolved)?;
            let page = changes::read(store, resolved, (&from, &all), self.ends.as_ref(), room);
            let page = Arc::new(page.ok()?);
            if let Some(ends) = &mut self.ends {
                ends.follow_page(&page, resolved);
            }
            self.tail.add(tip, &page);
            if !page.more {
                return Some(());
            }
        }
    }
}

/// Runs the command `damage_entry`, which makes the oldest log entry that changed a row fail its checksum.
pub(crate) fn damage_entry(cluster: &mut Cluster, node: NodeId, words: &Words<'_>) -> Vec<String> {
    words.allow(&[]);
    let row = words::row(words.at(2), None).expect("a key");
    let disk = &mut cluster.machines.get_mut(&node).expect("a node").disk;
    let mut entries = Vec::new();
    let scanned = disk.scan(Family::Log, b"", None, &mut |key, stored| {
        let entry = Entry::from_record(&stored).expect("an entry");
        if entry.changes.iter().any(|it| it.row == row) {
            entries.push((entry.hlc, Bytes::copy_from_slice(key)));
        }
        ControlFlow::Continue(())
    });
    scanned.expect("logs without damage");
    let (_, key) = entries.into_iter().min().expect("an entry of the row");
    disk.damage_entry(key);
    Vec::new()
}

/// Runs the command `replay`, which rebuilds a row from the logged changes.
pub(crate) fn replay(cluster: &Cluster, node: NodeId, words: &Words<'_>) -> Vec<String> {
    words.allow(&["ago"]);
    let (machine, now) = (&cluster.machines[&node], cluster.now_at(node));
    let row = words::row(words.at(2), None).expect("a key");
    let replica = machine.replica.as_ref().expect("a node that runs");
    let resolved = replica.resolved_times(now, row.shard().keyspace, ChangeLevel::Eventual);
    let resolved = resolved.expect("a node with history");
    let from = (&Cursor::at(&resolved, Hlc::ZERO), &Filter::all(&resolved));
    let page =
        changes::read_log(&machine.disk, &resolved, from, usize::MAX).expect("the whole history");
    let logged = page
        .changes
        .iter()
        .filter(|it| it.row == row)
        .map(|it| match &it.found {
            Found::Value(record) => LoggedChange::from_record(record).expect("a logged change"),
            other => panic!("{other:?} is not a logged change"),
        });
    let ago = words
        .named("ago")
        .map_or(0, |it| words::duration(it).as_millis() as u64);
    let mut logged: Vec<_> = logged
        .filter(|it| it.logged.ms() + ago <= now.wall_ms)
        .collect();
    logged.sort_by_key(|it| it.logged);
    let Some((first, later)) = logged.split_first() else {
        return vec!["nothing".to_owned()];
    };
    let mut state = RowState::from_change(first);
    later.iter().for_each(|it| state.apply(it));
    vec![match (state.state().bytes(), state.state().total()) {
        (Some(value), _) => String::from_utf8_lossy(value).into_owned(),
        (None, Ok(total)) if total != 0 => total.to_string(),
        _ => "nothing".to_owned(),
    }]
}

/// Runs one read, and returns a line for each change. A new reader starts at the present, or with the existing rows.
pub(crate) fn read(
    cluster: &Cluster,
    readers: &mut Readers,
    node: NodeId,
    words: &Words<'_>,
) -> Vec<String> {
    words.allow(&["room", "window"]);
    let has = |word| words.from(4).contains(&word);
    let (machine, now) = (&cluster.machines[&node], cluster.now_at(node));
    let replica = machine.replica.as_ref().expect("a node that runs");
    let row = words::row(&format!("{}/any", words.at(2)), None).expect("a keyspace");
    let level = match (has("stable"), has("strong")) {
        (true, _) if has("writers_only") => ChangeLevel::StableInWriters,
        (true, _) => ChangeLevel::Stable,
        (_, true) => ChangeLevel::Strong,
        _ if has("by_key") => ChangeLevel::EventualByKey,
        _ => ChangeLevel::Eventual,
    };
    let resolved = match replica.resolved_times(now, row.shard().keyspace, level) {
        Ok(resolved) => resolved,
        Err(refusal) => return vec![format!("refused {}", refusal.reason.name())],
    };
    let cursor = readers
        .cursors
        .entry(words.at(3).to_owned())
        .or_insert_with(|| match has("rows") {
            true => Cursor::rows(&resolved),
            false => Cursor::now(&resolved),
        });
    let too_old = match resolved.awaits_history() {
        true => "history is arriving",
        false => "too old",
    };
    if cursor.predates_store(&resolved).is_some() {
        return vec![too_old.to_owned()];
    }
    // A node never moves a stable cursor back.
    if resolved.is_stable && !cursor.is_covered(&resolved) {
        return vec!["behind".to_owned()];
    }
    let all = Filter::all(&resolved);
    let [room, window] = ["room", "window"].map(|name| {
        let bytes = words.named(name);
        bytes.map_or(usize::MAX, |it| it.parse().expect("bytes"))
    });
    let find = |after: Option<&Cursor>| {
        Ends::find_window(&machine.disk, &resolved, after, window).expect("rows")
    };
    let find_ends = || has("ends").then(|| find(None));
    let from = (&*cursor, &all);
    let read = |ends: Option<&Ends>| changes::read(&machine.disk, &resolved, from, ends, room);
    let page = if has("feed") {
        let key = (node, resolved.keyspace, level, has("ends"));
        let feed = readers.feeds.entry(key).or_insert_with(|| Feed {
            tail: Tail::new(FEED_PAGES, usize::MAX),
            ends: None,
            scanned: None,
        });
        let tip = Arc::new(Tip(resolved.clone()));
        if feed.go_to(&machine.disk, &tip, room).is_none() {
            feed.ends = find_ends();
            feed.tail.restart(Some(tip));
        }
        if has("renew") {
            feed.ends.as_mut().expect("an index").begin_renewal();
            feed.scanned = find_ends();
        }
        if has("renewed") {
            let scanned = feed.scanned.take().expect("a renewal");
            feed.ends
                .as_mut()
                .expect("an index")
                .finish_renewal(scanned);
        }
        match feed.tail.cached(from.0, usize::MAX) {
            Some(cached) => Ok(cached.page(&all)),
            None => read(feed.ends.as_ref()),
        }
    } else {
        read(find_ends().as_ref())
    };
    let page = match page {
        Err(ChangesError::TooManyEnds) => read(Some(&find(Some(from.0)))),
        other => other,
    };
    let page = match page {
        Ok(page) => page,
        Err(ChangesError::TooOld { .. }) => return vec![too_old.to_owned()],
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
