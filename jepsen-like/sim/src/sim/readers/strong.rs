//! Change stream readers at level `strong`, and their properties:
//!
//! - R8: a row's versions only increase, unless `again` is set, the change history is too short to know, or tombstones
//!   were collected. The last version can repeat after a disk loss, which can take the only entry that shows its delivery.
//! - R9: a row is delivered only if some version of it was chosen, or if the change is the write of a transaction.
//!   Invariant T1 checks that such a write is committed.
//! - R10: every acknowledged strong write, or a newer version of its row, is delivered.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::changes::{ChangesError, Cursor};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::transaction::TransactionNumber;
use hansa_consistency::version::Ballot;
use hansa_jepsen_check::random::Random;

use super::feeds::{FeedKey, Feeds};
use super::{FINAL_READS_MAX, PATIENCE, Surroundings, page_bytes, stamp};

/// One reader of one keyspace, from its first change on.
#[derive(Debug)]
pub(super) struct StrongReader {
    pub(super) keyspace: KeyspaceId,
    random: Random,
    at: NodeId,
    waited: u32,
    cursor: Option<Cursor>,
    /// Whether the reader has stopped because of lost writes or an insufficient history.
    has_gap: bool,
    /// The last version of each row since the reader last went back, and the newest version ever delivered.
    last: BTreeMap<Row, Bytes>,
    newest: BTreeMap<Row, Bytes>,
    /// The newest strong write of each row that was acknowledged.
    acknowledged: BTreeMap<Row, Bytes>,
    violations: Vec<String>,
}

fn raise(versions: &mut BTreeMap<Row, Bytes>, row: &Row, version: &Bytes) {
    let newest = versions.entry(row.clone()).or_default();
    *newest = version.max(newest).clone();
}

impl StrongReader {
    pub(super) fn new(seed: u64, keyspace: KeyspaceId) -> StrongReader {
        StrongReader {
            keyspace,
            random: Random::new(seed.rotate_left(17) ^ u64::from(keyspace.0)),
            at: NodeId(0),
            waited: 0,
            cursor: None,
            has_gap: false,
            last: BTreeMap::new(),
            newest: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    pub(super) fn acknowledged(&mut self, row: &Row, version: &Bytes) {
        raise(&mut self.acknowledged, row, version);
    }

    pub(super) fn feed(&self) -> FeedKey {
        (self.at, self.keyspace, ChangeLevel::Strong)
    }

    /// Reads once, and sometimes switches to another node.
    pub(super) fn read(&mut self, world: &Surroundings<'_>, feeds: &mut Feeds, is_inexact: bool) {
        if self.has_gap {
            return;
        }
        let room = page_bytes(&mut self.random);
        self.read_once(world, feeds, room, is_inexact);
        if self.random.chance(50) {
            let ids: Vec<NodeId> = world.nodes.keys().copied().collect();
            self.at = self.random.pick(&ids).copied().unwrap_or(self.at);
        }
    }

    /// Reads one page. Returns whether more changes are available, or `None` if no page was delivered.
    fn read_once(
        &mut self,
        world: &Surroundings<'_>,
        feeds: &mut Feeds,
        room: usize,
        is_inexact: bool,
    ) -> Option<bool> {
        let tip = world.tip(self.at, self.keyspace, ChangeLevel::Strong);
        let (node, resolved) = tip.filter(|_| !self.has_gap)?;
        let cursor = &*(self.cursor).get_or_insert_with(|| Cursor::at(&resolved, Hlc::ZERO));
        self.waited += 1;
        if !cursor.is_covered(&resolved) && self.waited < PATIENCE {
            return None;
        }
        self.waited = 0;
        let page = feeds.read(node, &resolved, ChangeLevel::Strong, cursor, room);
        self.has_gap = match &page {
            Ok(page) => !page.lost.is_empty(),
            Err(error) => {
                matches!(error, ChangesError::TooOld { .. }) && !resolved.awaits_history()
            }
        };
        let page = page.ok()?;
        if page.again {
            self.last.clear();
        }
        for change in &page.changes {
            let row = &change.row;
            let version = stamp(&change.etag, true).unwrap_or_default();
            raise(&mut self.newest, row, &version);
            let before = self.last.insert(row.clone(), version.clone());
            let may_repeat = || world.nodes.values().any(|it| it.lost_data);
            let is_out_of_order = |it: Bytes| it > version || (it == version && !may_repeat());
            if before.is_some_and(is_out_of_order) && !is_inexact && !world.forgets {
                let text = format!("R8: node {} tells {change:?} after a newer one", node.id.0);
                self.violations.push(text);
            }
            let stored = node.disk.get(Family::Data, row.as_bytes()).ok().flatten();
            let record = stored.and_then(|it| Record::from_record(&it).ok());
            let is_published = TransactionNumber::of_etag(&version).is_some();
            if record.is_some_and(|it| it.chosen == Ballot::ZERO)
                && !is_published
                && !is_inexact
                && !world.forgets
            {
                let text = format!("R9: node {} tells {change:?}, never chosen", node.id.0);
                self.violations.push(text);
            }
        }
        self.cursor = Some(page.cursor);
        Some(page.more)
    }

    /// Reads to the end of the idle cluster, and returns all violations.
    pub(super) fn finish(
        mut self,
        world: &Surroundings<'_>,
        feeds: &mut Feeds,
        is_inexact: bool,
    ) -> Vec<String> {
        let ids = world.nodes.keys();
        let mut tips = ids.filter_map(|it| world.tip(*it, self.keyspace, ChangeLevel::Strong));
        let Some((node, _)) = tips.find(|it| world.is_sound(it)) else {
            return self.violations;
        };
        (self.at, self.waited) = (node.id, PATIENCE);
        for _ in 0..FINAL_READS_MAX {
            if self.read_once(world, feeds, usize::MAX, is_inexact) != Some(true) {
                break;
            }
        }
        let is_missing = |it: &(&Row, &Bytes)| self.newest.get(it.0) < Some(it.1);
        let missing = self.acknowledged.iter().find(is_missing);
        if let Some(missing) = missing.filter(|_| !self.has_gap && !world.renames) {
            let text = format!("R10: a strong reader was never told {missing:?}");
            self.violations.push(text);
        }
        self.violations
    }
}
