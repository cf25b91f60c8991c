//! A site's data directory, and the process that uploads from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::site_rows::{SiteWrite, Unsent, Written};
use hansa_consistency::sites::{
    Description, Format, Outbox, Page, SiteStore, UploadHost, UploadProgress, UploadRequest,
    Uploader,
};

use super::hub::{Call, DEADLINE, Identity};
use super::world::{Error, ORDERS, POINTS, Shared, World, row_of};

/// The most writes in a page.
const PAGE_WRITES: usize = 2;

/// One copy of a data directory.
#[derive(Clone, Default)]
pub(super) struct Site {
    registers: BTreeMap<Row, Bytes>,
    pub(super) log: Vec<SiteWrite>,
    /// The site's own totals of each counter.
    pub(super) totals: BTreeMap<u8, (u64, u64)>,
    pub(super) is_offline: bool,
    /// The outbox that the process has last loaded or stored.
    pub(super) outbox: Outbox,
    /// For the checker: every page that a request has listed.
    history: BTreeSet<u64>,
    /// For the checker: the last page that was sent for each keyspace.
    pub(super) last_sent: BTreeMap<String, Page>,
    /// For the checker: the hub that the process has last described.
    pub(super) described: Identity,
}

impl Site {
    /// Whether the hub's keyspaces with this ID have acknowledged every write.
    pub(super) fn has_sent_everything(&self, hub_id: u64) -> bool {
        [ORDERS, POINTS].iter().all(|(id, name)| {
            self.outbox.lanes.get(*name).is_some_and(|lane| {
                let is_sent =
                    |it: &SiteWrite| it.row.shard().keyspace != *id || it.logged.0 <= lane.until;
                self.log.iter().all(is_sent)
                    && lane.chunks == 0
                    && lane.held.is_empty()
                    && lane.lineage.first_lacking().is_none()
                    && lane.lineage.keyspace_id() == hub_id
            })
        })
    }
}

impl World {
    /// Writes at a site, if it accepts writes. A put's value is the current time, which identifies it.
    pub(super) fn write_at_site(&mut self, index: usize, is_counter: bool) {
        let (key, logged) = (self.pick_key(), Hlc::from_ms(self.site_time(self.now)));
        let (site, adds) = (&mut self.sites[index], self.random.chance(750));
        if !site.outbox.is_accepted || site.outbox.diverged.is_some() {
            return;
        }
        let (keyspace, written) = match is_counter {
            true => {
                let totals = site.totals.entry(key).or_default();
                *totals = (totals.0 + u64::from(adds), totals.1 + u64::from(!adds));
                (POINTS.0, Written::Counter(*totals))
            }
            false => (
                ORDERS.0,
                Written::Register(adds.then(|| self.now.to_string().into())),
            ),
        };
        let event = format!("copy {index} writes {written:?} to key {key}");
        site.log.push(SiteWrite {
            row: row_of(keyspace, key),
            written,
            logged,
        });
        self.note(event);
    }
}

/// The host of a site's process.
pub(super) struct Process {
    pub(super) world: Shared,
    /// The position of its directory in [`World::sites`].
    pub(super) index: usize,
}

impl Process {
    /// Serves the lanes in a random order, until the task is dropped.
    pub(super) async fn run(self) {
        let (world, index) = (self.world.clone(), self.index);
        let mut uploader = Uploader::new(self);
        while uploader.load().await.is_err() {
            world.pause(1).await;
        }
        world.with(|it| it.sites[index].outbox = uploader.outbox().clone());
        let lanes = [
            (None, ""),
            (Some(ORDERS.0), ORDERS.1),
            (Some(POINTS.0), POINTS.1),
        ];
        let mut insufficient = [None, None, None];
        loop {
            let outbox = uploader.outbox();
            let at = match outbox.is_accepted && outbox.diverged.is_none() {
                true => world.with(|it| [0, 1, 1, 1, 2, 2][it.random.below(6) as usize]),
                false => 0,
            };
            let (id, keyspace) = lanes[at];
            let served = uploader.serve(id, keyspace, &mut insufficient[at]).await;
            if let Err(Error::Damaged(why)) = &served {
                world.with(|it| it.require(false, why));
            }
            world.pause(u64::from(served.is_err())).await;
        }
    }

    fn is_offline(&self) -> bool {
        self.world.with(|it| it.sites[self.index].is_offline)
    }

    /// Sends a request, and sometimes a delayed duplicate. Returns the ID of the reply.
    fn send(&self, world: &mut World, request: UploadRequest) -> u64 {
        let site = &mut world.sites[self.index];
        site.history
            .extend(request.positions.iter().flat_map(|it| &it.pages));
        site.last_sent
            .insert(request.page.keyspace.clone(), request.page.clone());
        let history = site.history.clone();
        let call = Call {
            id: world.random.below(1 << 40),
            request,
            generation: world.hub.identity.generation,
            delay: if world.fault(100) {
                world.random.below(80)
            } else {
                0
            },
            history,
        };
        let id = call.id;
        if world.fault(100) {
            let delay = world.random.below(80);
            world.calls.push(Call {
                id: 0,
                delay,
                ..call.clone()
            });
        }
        world.calls.push(call);
        id
    }
}

impl<T: Clone + Default + Send + 'static> Format<T> for Process {
    fn encode(&self, value: &T) -> Bytes {
        self.world.with(|world| {
            world.records.push(Box::new(value.clone()));
            Bytes::copy_from_slice(&(world.records.len() as u64 - 1).to_be_bytes())
        })
    }

    fn decode(&self, bytes: Bytes) -> Result<T, String> {
        if bytes.is_empty() {
            return Ok(T::default());
        }
        let at = <[u8; 8]>::try_from(&bytes[..]).map_err(|it| it.to_string())?;
        let at = u64::from_be_bytes(at) as usize;
        let record = self
            .world
            .with(|it| it.records[at].downcast_ref::<T>().cloned());
        record.ok_or_else(|| "the register has another kind of record".to_owned())
    }
}

impl SiteStore for Process {
    type Error = Error;

    async fn load(&self, row: Row) -> Result<Option<Bytes>, Error> {
        Ok(self
            .world
            .with(|it| it.sites[self.index].registers.get(&row).cloned()))
    }

    async fn save(&self, row: Row, value: Option<Bytes>) -> Result<Hlc, Error> {
        // A pause lets the process crash here.
        if self.world.with(|it| it.fault(150)) {
            self.world.pause(1).await;
        }
        self.world.with(|world| {
            if world.fault(5) {
                return Err(Error::Failed);
            }
            let registers = &mut world.sites[self.index].registers;
            match value {
                Some(value) => registers.insert(row, value),
                None => registers.remove(&row),
            };
            match world.fault(5) {
                true => Err(Error::Failed),
                false => Ok(Hlc::from_ms(world.site_time(world.now))),
            }
        })
    }

    fn now(&self) -> Now {
        self.world.with(|it| Now {
            monotonic: Duration::from_millis(it.now),
            wall_ms: it.site_time(it.now),
        })
    }

    fn rules(&self) -> Rules {
        self.world.with(|it| it.rules)
    }
}

impl UploadHost for Process {
    async fn describe(&self, keyspace: &str) -> Result<Description, Error> {
        self.world.pause(0).await;
        let description = self.last_description(keyspace).ok_or(Error::Failed)?;
        self.world
            .with(|it| it.sites[self.index].described = it.hub.identity);
        Ok(description)
    }

    fn last_description(&self, keyspace: &str) -> Option<Description> {
        (!self.is_offline()).then(|| self.world.with(|it| it.describe(keyspace)))
    }

    async fn upload(&mut self, request: UploadRequest, _bytes: u64) -> Result<u64, Error> {
        if self.is_offline() {
            return Err(Error::Failed);
        }
        let (id, until) = self.world.with(|world| {
            let patience = if world.fault(500) {
                world.random.below(8)
            } else {
                DEADLINE
            };
            (self.send(world, request), world.now + patience)
        });
        loop {
            self.world.pause(0).await;
            let reply = self.world.with(|world| match world.replies.remove(&id) {
                Some(_) if world.fault(120) => Some(Err(Error::Failed)),
                None if world.now > until => Some(Err(Error::Failed)),
                reply => reply,
            });
            if let Some(reply) = reply {
                return reply;
            }
        }
    }

    async fn read_unsent(&self, id: KeyspaceId, after: Hlc) -> Result<(Unsent, u64), Error> {
        let mut writes: Vec<SiteWrite> = self.world.with(|world| {
            let log = world.sites[self.index].log.iter();
            log.filter(|it| it.logged > after && it.row.shard().keyspace == id)
                .take(PAGE_WRITES + 1)
                .cloned()
                .collect()
        });
        let more = writes.len() > PAGE_WRITES;
        writes.truncate(PAGE_WRITES);
        let (until, bytes) = (
            writes.last().map_or(after, |it| it.logged),
            writes.len() as u64,
        );
        Ok((
            Unsent {
                writes,
                until,
                more,
                has_entries: bytes > 0,
            },
            bytes,
        ))
    }

    fn is_denial(error: &Error) -> bool {
        matches!(error, Error::Denied)
    }

    fn divergence(error: &Error) -> Option<String> {
        match error {
            Error::Diverged(why) => Some(why.clone()),
            _ => None,
        }
    }

    fn leave_isolated_node(&self) -> Error {
        Error::Failed
    }

    fn keep_for(&self) -> Duration {
        Duration::from_secs(3600)
    }

    fn keep_bytes(&self) -> u64 {
        self.world.with(|it| it.keep_bytes)
    }

    fn is_disk_full(&self) -> bool {
        false
    }

    fn random(&self) -> u64 {
        self.world.with(|it| it.random.below(1 << 40))
    }

    fn format_time(&self, ms: u64) -> String {
        ms.to_string()
    }

    fn report(&self, progress: UploadProgress<'_>) {
        self.world.with(|world| match progress {
            UploadProgress::Stored(outbox) => world.sites[self.index].outbox = outbox.clone(),
            UploadProgress::Restored { keyspace, pages } => {
                world.note(format_args!(
                    "the site sends {pages} pages of {keyspace} again"
                ));
                world.on_followed_restore(self.index, keyspace);
            }
            UploadProgress::Diverged(_) => {
                world.note(format_args!("the hub rejects copy {}", self.index));
                world.require(world.sites.len() > 1, "the hub rejected a healthy site");
            }
            UploadProgress::Sent { .. } | UploadProgress::Skipped { .. } => {}
        });
    }
}
