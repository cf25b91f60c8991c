//! A site's copy of one keyspace, and the host of its download.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::Level;
use hansa_consistency::site_rows::SiteWriter;
use hansa_consistency::sites::{
    Content, DownloadHost, DownloadReply, DownloadRequest, Format, HubKeyspace, KeyspaceOrigin,
    Position, SiteRow, SiteStore, copy_of, counter_content, counter_read_level, is_unrestored_for,
    may_differ,
};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::State;
use hansa_consistency::version::{Dot, Origin};

use super::stream::{Cursor, Replicas, Times};
use super::world::{Error, SITE, Shared, World, row_of};

/// The origin of the site's own writes.
pub(super) const SITE_NODE: Origin = Origin {
    node: NodeId(0),
    incarnation: 1,
};

pub(super) fn site_writer() -> SiteWriter {
    SiteWriter::new(SITE, 1, 1)
}

/// Both sides of a download.
#[derive(Default)]
pub(super) struct Download {
    pub(super) holds_counters: bool,
    pub(super) hub: Replicas,
    /// How often the hub's keyspace was replaced. Its restore brings back every row, and invalidates the cursors.
    pub(super) generation: usize,
    pub(super) awaits_restore: bool,
    /// The site's rows, each with the time of its last change.
    pub(super) rows: BTreeMap<u8, (State, Hlc)>,
    /// The probability that writing a page fails halfway, in permille.
    pub(super) failure_rate: u64,
    clock: u64,
    /// Every position that was encoded. Its encoding is its index here.
    positions: Vec<Position>,
    stored: Option<Bytes>,
    /// For the checker: the keys that the hub has ever deleted, and those that both replicas had when the reload began.
    pub(super) deleted: BTreeSet<u8>,
    existing: BTreeSet<u8>,
    /// For the checker: the entries that both replicas had when the reload began.
    pub(super) replicated: Times,
}

impl Download {
    fn tick(&mut self) -> Hlc {
        self.clock += 1;
        Hlc(self.clock)
    }

    fn holds(&self) -> ValueType {
        match self.holds_counters {
            true => ValueType::Counter,
            false => ValueType::Register,
        }
    }

    /// Applies a change at the site.
    pub(super) fn write(&mut self, key: u8, change: State) {
        let now = self.tick();
        let (state, touched) = self
            .rows
            .entry(key)
            .or_insert_with(|| (change.clone(), now));
        if state.merge(&change) {
            *touched = now;
        }
    }

    pub(super) fn state(&self, key: u8) -> Option<&State> {
        self.rows.get(&key).map(|it| &it.0)
    }
}

impl World {
    pub(super) fn pick_replica(&mut self) -> usize {
        self.random.below(2) as usize
    }

    fn read_counter(&mut self, key: u8, times: Times) -> Option<Content> {
        let replica = self.pick_replica();
        let hub = &mut self.download.hub;
        let is_behind = hub.applied[replica][1 - replica] < times[1 - replica];
        if is_behind && counter_read_level(self.rules) == Level::Session {
            hub.replicate(replica);
        }
        counter_content(site_writer(), hub.rows[replica].get(&key), self.rules)
    }

    fn serve_download(&mut self, request: DownloadRequest) -> Result<DownloadReply, Error> {
        let replica = self.pick_replica();
        let (generation, awaits_restore) = (self.download.generation, self.download.awaits_restore);
        let keyspace = HubKeyspace {
            id: generation as u64 + 1,
            origin: match generation == 0 || awaits_restore {
                true => KeyspaceOrigin::Created,
                false => KeyspaceOrigin::Restored,
            },
            ..HubKeyspace::default()
        };
        if is_unrestored_for(&keyspace, request.hub_keyspace_id) {
            return Err(Error::Failed);
        }
        let cursor = match Cursor::parse(&request.cursor) {
            Some(cursor) if cursor.generation != generation => return Err(Error::CursorInvalid),
            Some(cursor) => cursor,
            None => {
                self.require(
                    !awaits_restore,
                    "the site reloaded from a keyspace that awaits its restore",
                );
                let download = &mut self.download;
                let [first, second] = &download.hub.rows;
                download.existing = first
                    .keys()
                    .copied()
                    .filter(|it| second.contains_key(it))
                    .collect();
                download.replicated = [download.hub.applied[1][0], download.hub.applied[0][1]];
                Cursor {
                    generation,
                    times: download.hub.applied[replica],
                    place: Some(0),
                }
            }
        };
        let mut reply = DownloadReply {
            rows: request.counters,
            server_ms: self.now,
            hub_keyspace_id: keyspace.id,
            ..DownloadReply::default()
        };
        let mut times = cursor.times;
        if reply.rows.is_empty() {
            let changes = self
                .download
                .hub
                .changes(replica, cursor, self.now)
                .ok_or(Error::CursorTooOld)?;
            let rows = changes.rows.iter().map(|(key, state)| SiteRow {
                key: vec![*key].into(),
                content: state.bytes().cloned().map(Content::Value),
                ..SiteRow::default()
            });
            reply.rows = rows.collect();
            (reply.cursor, times) = (changes.end.to_string(), changes.end.times);
            reply.listing = changes.end.place.is_some();
            reply.more = reply.listing;
            if changes.start != cursor {
                reply.rewound_cursor = changes.start.to_string();
            }
        }
        if self.download.holds_counters {
            for row in &mut reply.rows {
                row.content = self.read_counter(row.key[0], times);
            }
        }
        self.note(format_args!(
            "replica {replica} answers {cursor} with {}",
            reply.cursor
        ));
        Ok(reply)
    }

    fn write_copy(&mut self, row: &SiteRow, offset_ms: i64) {
        let key = row.key[0];
        self.note(format_args!(
            "the site copies {:?} to key {key}",
            row.content
        ));
        let download = &mut self.download;
        let is_live = download.existing.contains(&key) && !download.deleted.contains(&key);
        let now = download.tick();
        let dot = Dot {
            origin: SITE_NODE,
            seq: now.0,
        };
        let change = copy_of(row, offset_ms).change(
            download.holds(),
            download.state(key),
            dot,
            now,
            self.rules,
        );
        match change {
            Ok(change) => download.write(key, change),
            Err(error) => self.require(false, error),
        }
        self.require(
            row.content.is_some() || !is_live,
            "a reload removed a live row from the site",
        );
    }
}

/// The host of a download. Its calls never wait.
pub(super) struct Copier(pub(super) Shared);

impl Format<Position> for Copier {
    fn encode(&self, position: &Position) -> Bytes {
        self.0.with(|world| {
            world.download.positions.push(position.clone());
            (world.download.positions.len() - 1).to_string().into()
        })
    }

    fn decode(&self, bytes: Bytes) -> Result<Position, String> {
        if bytes.is_empty() {
            return Ok(Position::default());
        }
        let at = String::from_utf8_lossy(&bytes)
            .parse::<usize>()
            .map_err(|it| it.to_string())?;
        Ok(self.0.with(|it| it.download.positions[at].clone()))
    }
}

impl SiteStore for Copier {
    type Error = Error;

    async fn load(&self, _row: Row) -> Result<Option<Bytes>, Error> {
        Ok(self.0.with(|it| it.download.stored.clone()))
    }

    async fn save(&self, _row: Row, value: Option<Bytes>) -> Result<Hlc, Error> {
        Ok(self.0.with(|world| {
            world.download.stored = value;
            world.download.tick()
        }))
    }

    fn now(&self) -> Now {
        self.0.with(|it| Now {
            monotonic: Duration::from_millis(it.now),
            wall_ms: it.now,
        })
    }

    fn rules(&self) -> Rules {
        self.0.with(|it| it.rules)
    }
}

impl DownloadHost for Copier {
    /// The rows that are not visited yet.
    type Sweep = Vec<Row>;

    async fn download(
        &self,
        request: DownloadRequest,
        _may_wait: bool,
    ) -> Result<Option<DownloadReply>, Error> {
        self.0.with(|it| it.serve_download(request)).map(Some)
    }

    fn cursor_problem(error: &Error) -> Option<String> {
        matches!(error, Error::CursorTooOld | Error::CursorInvalid).then(|| format!("{error:?}"))
    }

    fn is_invalid_cursor(error: &Error) -> bool {
        matches!(error, Error::CursorInvalid)
    }

    async fn write_copies(&self, rows: &[SiteRow], offset_ms: i64) -> Result<(), Error> {
        self.0.with(|world| {
            let fails = world.fault(world.download.failure_rate);
            for row in rows {
                if !fails || world.random.chance(700) {
                    world.write_copy(row, offset_ms);
                }
            }
            if fails { Err(Error::Failed) } else { Ok(()) }
        })
    }

    fn begin_sweep(&self, began: Hlc) -> Result<(Vec<Row>, ValueType), Error> {
        Ok(self.0.with(|world| {
            let rows = world.download.rows.iter();
            let found = rows.filter(|(_, it)| may_differ(&it.0, it.1, began, world.rules));
            (
                found.map(|it| row_of(KeyspaceId(1), *it.0)).collect(),
                world.download.holds(),
            )
        }))
    }

    async fn continue_sweep(&self, sweep: &mut Vec<Row>) -> Result<Option<Vec<Row>>, Error> {
        Ok((!sweep.is_empty()).then(|| sweep.split_off(sweep.len().saturating_sub(3))))
    }

    fn report_reload(&self, why: &str) {
        self.0
            .with(|it| it.note(format_args!("the site reloads: {why}")));
    }

    fn report_complete(&self, _at: Option<Duration>) {}
}
