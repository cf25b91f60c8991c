//! The hub of an upload: its rows, its record of the site, its backups, and the host of one request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Found, Level};
use hansa_consistency::sites::{
    Description, EarlierRestore, HubHost, HubKeyspace, HubVersion, KeyspaceLink, Placement,
    RecordHost, RestoreRecord, SiteStatus, UploadRecord, UploadRequest, apply_page, combined,
    id_after_restore, is_unrestored_for, recorded_chain,
};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::State;
use hansa_consistency::version::{Dot, Origin, Stamp, Tag};

use super::checker::Arrivals;
use super::world::{Error, ORDERS, POINTS, SITE, Shared, World, key_of};

/// The time limit for applying a page.
pub(super) const DEADLINE: u64 = 30;

/// The age at which a tombstone can be collected. It must exceed [`DEADLINE`].
pub(super) const TOMBSTONE_AGE: u64 = 40;

/// How far the clock of a hub node can be behind.
pub(super) const CLOCK_LAG: u64 = 6;

/// The origin of the hub's own writes.
const HUB_NODE: Origin = Origin {
    node: NodeId(1),
    incarnation: 1,
};

/// Identifies the hub's keyspaces, which are always replaced together.
#[derive(Clone, Copy, Default)]
pub(super) struct Identity {
    /// Counts the replacements, from 1. It is also the ID with which the keyspaces were created.
    pub(super) generation: u64,
    pub(super) cluster: u64,
    pub(super) restore: Option<Restore>,
}

#[derive(Clone, Copy)]
pub(super) struct Restore {
    /// The ID of the backup's keyspaces, which the site cannot see.
    pub(super) source: u64,
    pub(super) cluster: u64,
    pub(super) to_ms: u64,
    pub(super) finished_ms: u64,
}

impl Identity {
    pub(super) fn awaits_restore(self) -> bool {
        self.generation > 1 && self.restore.is_none_or(|it| it.finished_ms == 0)
    }

    /// The ID of the keyspaces.
    pub(super) fn id(self) -> u64 {
        let finished = self.restore.filter(|it| it.finished_ms > 0);
        id_after_restore(self.generation, finished.map_or(0, |_| self.generation))
    }
}

/// Everything that a backup contains.
#[derive(Clone, Default)]
pub(super) struct Data {
    /// Each register, with the time of its last change.
    pub(super) registers: BTreeMap<u8, (State, u64)>,
    pub(super) counters: BTreeMap<u8, State>,
    pub(super) arrivals: Arrivals,
    /// The restores before the newest one. In a backup, the newest one is included. They name [`ORDERS`], but concern all keyspaces.
    restores: Vec<EarlierRestore>,
}

#[derive(Default)]
pub(super) struct Hub {
    pub(super) identity: Identity,
    pub(super) data: Data,
    pub(super) record: UploadRecord,
    record_version: u64,
    /// The keys that the site may not upload.
    pub(super) withdrawn: BTreeSet<u8>,
    /// What a lagging node has of the registers and of the withdrawn keys.
    lagging_registers: BTreeMap<u8, (State, u64)>,
    lagging_withdrawn: BTreeSet<u8>,
    backups: Vec<(Restore, Data)>,
}

impl Hub {
    pub(super) fn new() -> Hub {
        let identity = Identity {
            generation: 1,
            cluster: 1,
            ..Identity::default()
        };
        Hub {
            identity,
            ..Hub::default()
        }
    }

    /// Describes a keyspace, unless its restore is in progress.
    fn keyspace(&self, name: &str, rules: Rules) -> Option<HubKeyspace> {
        let renamed = |it: &EarlierRestore| EarlierRestore {
            keyspace: it.keyspace.replace(ORDERS.1, name),
            ..it.clone()
        };
        let record = self.identity.restore.map(|it| RestoreRecord {
            id: self.identity.generation,
            cluster: it.cluster.to_string(),
            keyspace: name.to_owned(),
            to_ms: it.to_ms,
            finished_ms: it.finished_ms,
            earlier: self.data.restores.iter().map(renamed).collect(),
            is_merge: self.identity.generation == 1,
        });
        combined(self.identity.generation, &[(name, record)], rules)
    }

    pub(super) fn value(&self, key: u8) -> Option<&Bytes> {
        self.data.registers.get(&key)?.0.bytes()
    }

    fn is_granted(&self, key: u8, is_lagging: bool) -> bool {
        match is_lagging {
            true => !self.lagging_withdrawn.contains(&key),
            false => !self.withdrawn.contains(&key),
        }
    }
}

impl World {
    /// Returns whether the register has changed.
    fn merge_register(&mut self, key: u8, state: &State) -> bool {
        let registers = &mut self.hub.data.registers;
        let mut merged = registers.get(&key).map(|it| it.0.clone());
        let changes = merged.as_mut().is_none_or(|it| it.merge(state));
        if changes {
            registers.insert(key, (merged.unwrap_or_else(|| state.clone()), self.now));
        }
        changes
    }

    pub(super) fn write_at_hub(&mut self, key: u8, value: Option<Bytes>, is_strong: bool) {
        let before = self.hub.data.registers.get(&key);
        let stamp = Stamp {
            strong_version: before.map_or(0, |it| it.0.strong_version()) + u32::from(is_strong),
            hlc: Hlc::from_ms(self.now),
            tag: Tag::Entry(Dot {
                origin: HUB_NODE,
                seq: self.now,
            }),
        };
        self.note(format_args!(
            "the hub writes {value:?} to key {key} with version {}",
            stamp.strong_version
        ));
        self.merge_register(key, &State::register(stamp, value));
        self.checker.note_hub_write(key, self.now);
    }

    /// Lets the lagging node catch up, and collects the old tombstones.
    pub(super) fn replicate(&mut self) {
        let (hub, now) = (&mut self.hub, self.now);
        let is_old = |it: &(State, u64)| it.0.bytes().is_none() && it.1 + TOMBSTONE_AGE < now;
        let old = hub.data.registers.iter().filter(|it| is_old(it.1));
        let collected: Vec<u8> = old.map(|it| *it.0).collect();
        hub.data.registers.retain(|key, _| !collected.contains(key));
        hub.lagging_registers.clone_from(&hub.data.registers);
        hub.lagging_withdrawn.clone_from(&hub.withdrawn);
        if !collected.is_empty() {
            self.note(format_args!(
                "the hub collects the tombstones of {collected:?}"
            ));
        }
    }

    pub(super) fn reset_site(&mut self) {
        if let Some(record) = self.hub.record.reset() {
            self.hub.record = record;
            self.hub.record_version += 1;
            self.note("the operator resets the site");
        }
    }

    /// A backup can have writes from after its time. It omits the tombstones of earlier deletes.
    pub(super) fn back_up(&mut self) {
        let identity = self.hub.identity;
        if identity.awaits_restore() {
            return;
        }
        let to_ms = self.now - if self.random.chance(330) { 12 } else { 0 };
        let mut data = self.hub.data.clone();
        data.registers
            .retain(|_, it| it.0.bytes().is_some() || it.1 >= to_ms);
        if let Some(own) = identity.restore {
            let own = EarlierRestore {
                cluster: own.cluster.to_string(),
                keyspace: ORDERS.1.to_owned(),
                to_ms: own.to_ms,
                finished_ms: own.finished_ms,
            };
            data.restores.insert(0, own);
        }
        // A backup from before the end of a merge does not identify its keyspace.
        let is_identified = identity.restore.is_none_or(|it| it.finished_ms > 0);
        let restore = Restore {
            source: if is_identified { identity.id() } else { 0 },
            cluster: identity.cluster,
            to_ms,
            finished_ms: 0,
        };
        self.hub.backups.push((restore, data));
    }

    /// Replaces the keyspaces with empty ones, in the same cluster or in a new one.
    pub(super) fn lose_keyspaces(&mut self) {
        if self.hub.backups.is_empty() {
            return;
        }
        let (old, is_in_place) = (self.hub.identity, self.random.chance(500));
        let generation = old.generation + 1;
        let cluster = if is_in_place { old.cluster } else { generation };
        self.hub.identity = Identity {
            generation,
            cluster,
            restore: None,
        };
        self.hub.data = Data::default();
        if !is_in_place {
            self.hub.record = UploadRecord::default();
        }
        self.note(format_args!(
            "generation {generation} is created in cluster {cluster}"
        ));
    }

    /// Begins, finishes or abandons a merge into the first keyspaces. The backup is of an unrelated cluster, or of a copy of this one. Its
    /// rows are omitted, because they are like other writes at the hub.
    pub(super) fn merge_backup(&mut self) {
        let (identity, is_heads) = (&mut self.hub.identity, self.random.chance(500));
        match &mut identity.restore {
            _ if identity.generation > 1 => return,
            None => {
                identity.restore = Some(Restore {
                    source: 0,
                    cluster: 0,
                    to_ms: self.now,
                    finished_ms: 0,
                });
                let copy = EarlierRestore {
                    cluster: identity.cluster.to_string(),
                    keyspace: ORDERS.1.to_owned(),
                    to_ms: self.now / 2,
                    finished_ms: self.now,
                };
                self.hub.data.restores = is_heads.then_some(copy).into_iter().collect();
            }
            Some(merge) if merge.finished_ms > 0 => return,
            Some(merge) if is_heads => merge.finished_ms = self.now,
            Some(_) => (identity.restore, self.hub.data.restores) = (None, Vec::new()),
        }
        let state = self.hub.identity.restore.map(|it| it.finished_ms);
        self.note(format_args!("the end of the merge is {state:?}"));
    }

    /// Begins or finishes the restore that the keyspaces await, from one of the last two backups.
    pub(super) fn restore(&mut self) {
        if !self.hub.identity.awaits_restore() {
            return;
        }
        if let Some(restore) = &mut self.hub.identity.restore {
            restore.finished_ms = self.now;
            return;
        }
        let recent = &self.hub.backups[self.hub.backups.len().saturating_sub(2)..];
        let Some((restore, mut data)) = self.random.pick(recent).cloned() else {
            return;
        };
        data.arrivals.restore_to(restore.to_ms);
        data.restores = recorded_chain(restore.to_ms, data.restores);
        (self.hub.identity.restore, self.hub.data) = (Some(restore), data);
        self.note(format_args!(
            "generation {} is restored to {}",
            restore.source, restore.to_ms
        ));
    }

    /// The answer of any of the hub's nodes.
    pub(super) fn describe(&mut self, keyspace: &str) -> Description {
        let (identity, is_lagging) = (self.hub.identity, self.random.chance(500));
        let granted = (0..self.keys).filter(|it| self.hub.is_granted(*it, is_lagging));
        let uploads = granted.map(|it| Bytes::from(vec![it])).collect();
        let described = self
            .hub
            .keyspace(keyspace, self.rules)
            .filter(|_| !keyspace.is_empty());
        Description {
            cluster_id: identity.cluster.to_string(),
            name: SITE.to_owned(),
            server_hlc: Hlc::from_ms(self.now - if is_lagging { CLOCK_LAG } else { 0 }).0,
            link: described.map(|it| KeyspaceLink {
                uploads,
                hub_keyspace: Some(it),
            }),
        }
    }
}

/// An upload in the network. It continues after the site has stopped waiting for it.
#[derive(Clone)]
pub(super) struct Call {
    /// Identifies the reply.
    pub(super) id: u64,
    pub(super) request: UploadRequest,
    /// The generation that the hub had when the request was sent. A connection does not outlive a cluster.
    pub(super) generation: u64,
    pub(super) delay: u64,
    /// For the checker: every page that the sending copy of the directory has stored.
    pub(super) history: BTreeSet<u64>,
}

/// A hub node that serves one call.
pub(super) struct Handler {
    world: Shared,
    pub(super) call: Call,
    deadline: u64,
    is_lagging: bool,
    /// For the checker: whether the page was already applied when the call arrived.
    pub(super) is_late_repeat: bool,
}

impl Handler {
    pub(super) async fn serve(world: Shared, call: Call) -> Result<u64, Error> {
        if call.delay > 0 {
            world.pause(call.delay).await;
        }
        let page = call.request.page.id;
        let (deadline, is_lagging, is_late_repeat) = world.with(|it| {
            (
                it.now + DEADLINE,
                it.random.chance(500),
                it.checker.is_applied(page),
            )
        });
        let handler = Handler {
            world,
            call,
            deadline,
            is_lagging,
            is_late_repeat,
        };
        let reply = apply_page(&handler, &handler.call.request, &SiteStatus::default()).await;
        if matches!(reply, Err(Error::Denied)) {
            handler.world.with(|it| it.on_denial(&handler));
        }
        reply
    }

    /// Runs one operation of the replica, which can stall, and can fail before or after it takes effect.
    async fn step<T: Send>(
        &self,
        operation: impl FnOnce(&mut World) -> T + Send,
    ) -> Result<T, Error> {
        let delay = self.world.with(|it| match it.fault(it.stall_rate) {
            true => it.random.below(DEADLINE),
            false => u64::from(it.fault(150)),
        });
        self.world.pause(delay).await;
        self.world.with(|world| {
            let is_replaced = world.hub.identity.generation != self.call.generation;
            if world.now > self.deadline || is_replaced || world.fault(25) {
                return Err(Error::Failed);
            }
            let result = operation(world);
            if world.fault(25) {
                Err(Error::Failed)
            } else {
                Ok(result)
            }
        })
    }

    fn note(&self, world: &mut World, event: impl Display) {
        let (site, page) = (self.call.request.site_id, self.call.request.page.id);
        world.note(format_args!(
            "call {} of directory {site} with page {page} {event}",
            self.call.id
        ));
    }

    fn merge_row(&self, world: &mut World, row: &Row, state: &State) {
        let key = key_of(row);
        let changes = match state.stamp() {
            Some(stamp) => {
                let (value, version) = (state.bytes(), stamp.strong_version);
                self.note(
                    world,
                    format_args!(
                        "merges {value:?} into key {key} with version {version} at {}",
                        stamp.hlc.ms()
                    ),
                );
                world.merge_register(key, state)
            }
            None => {
                self.note(world, format_args!("merges counter {key}"));
                let counter = world
                    .hub
                    .data
                    .counters
                    .entry(key)
                    .or_insert_with(|| state.clone());
                counter.merge(state)
            }
        };
        world.on_merge(self, key, state, changes);
    }
}

impl RecordHost for Handler {
    type Error = Error;
    type Version = u64;

    async fn read_record(&self) -> Result<(UploadRecord, u64), Error> {
        self.step(|it| (it.hub.record.clone(), it.hub.record_version))
            .await
    }

    async fn replace_record(
        &self,
        expected: u64,
        record: &UploadRecord,
    ) -> Result<Option<u64>, Error> {
        self.step(|world| {
            if world.hub.record_version != expected {
                return None;
            }
            (world.hub.record, world.hub.record_version) = (record.clone(), expected + 1);
            let page = &self.call.request.page;
            let last = record.last.get(&page.keyspace).filter(|it| it.is_applied);
            if !page.rows.is_empty() {
                self.note(world, if last.is_some() { "finishes" } else { "claims" });
            }
            world.on_record(self, last.and_then(|it| it.applied_ms));
            Some(expected + 1)
        })
        .await
    }

    fn rules(&self) -> Rules {
        self.world.with(|it| it.rules)
    }
}

impl HubHost for Handler {
    fn check_link(&self, request: &UploadRequest) -> Result<Option<HubKeyspace>, Error> {
        if request.page.keyspace.is_empty() {
            return Ok(None);
        }
        let keyspace = self
            .world
            .with(|it| it.hub.keyspace(&request.page.keyspace, it.rules));
        let usable = keyspace.filter(|it| !is_unrestored_for(it, request.hub_keyspace_id));
        usable.map(Some).ok_or(Error::Failed)
    }

    fn counter_keyspace(&self, name: &str) -> Option<KeyspaceId> {
        (name == POINTS.1).then_some(KeyspaceId(self.call.generation as u16))
    }

    fn placement(&self, keyspace: &str, key: &[u8]) -> Result<Placement, Error> {
        if !self
            .world
            .with(|it| it.hub.is_granted(key[0], self.is_lagging))
        {
            return Err(Error::Denied);
        }
        Ok(Placement {
            id: KeyspaceId(self.call.generation as u16),
            shards: 1,
            value_type: if keyspace == POINTS.1 {
                ValueType::Counter
            } else {
                ValueType::Register
            },
            ttl: None,
        })
    }

    async fn read_versions(
        &self,
        rows: BTreeSet<Row>,
        level: Level,
    ) -> Result<BTreeMap<Row, HubVersion>, Error> {
        self.step(|world| {
            let registers = match level != Level::Strong && self.is_lagging {
                true => &world.hub.lagging_registers,
                false => &world.hub.data.registers,
            };
            let mut versions = BTreeMap::new();
            for row in rows {
                let state = registers.get(&key_of(&row)).map(|it| &it.0);
                let found = state
                    .and_then(State::bytes)
                    .cloned()
                    .map_or(Found::Nothing, Found::Value);
                let etag = state.map(State::etag).unwrap_or_default();
                versions.insert(row, HubVersion::new(&found, &etag));
            }
            versions
        })
        .await
    }

    async fn merge(&self, groups: Vec<Vec<(Row, State)>>) -> Result<(), Error> {
        for group in groups {
            self.step(|world| {
                for (row, state) in &group {
                    self.merge_row(world, row, state);
                }
            })
            .await?;
        }
        self.world.with(|it| it.on_merged_page(self));
        Ok(())
    }

    fn partly_applied(error: Error) -> Error {
        error
    }

    fn hlc(&self) -> Hlc {
        Hlc::from_ms(self.wall_ms())
    }

    fn wall_ms(&self) -> u64 {
        self.world.with(|it| it.now)
    }
}
