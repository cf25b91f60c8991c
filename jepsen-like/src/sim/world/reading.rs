//! Where [readers of changes](crate::sim::readers) meet the world.

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::replica::Retention;
use hansa_consistency::request::{Answer, Level, Refusal, Reply};
use hansa_consistency::topology::ValueType;

use super::{Todo, World};
use crate::sim::client::{Asked, Open};
use crate::sim::profile::WHOLE_HISTORY;
use crate::sim::readers::{Readers, Surroundings};
use crate::workload::keyspaces;

/// How long it takes until heartbeats have resolved the last write everywhere, microseconds.
const RESOLVED_WITHIN_US: u64 = 4_000_000;

impl World {
    pub(super) fn begin_reading(&mut self, seed: u64) {
        if self.profile.readers {
            let mut readers = Readers::new(seed, keyspaces::ALL.len() as u16);
            if self.profile.retention.history < WHOLE_HISTORY {
                readers.history_begins(Hlc(u64::MAX));
            }
            self.readers = Some(readers);
            self.after(0, Todo::Read);
        }
    }

    pub(super) fn read_changes(&mut self) {
        let Some(mut readers) = self.readers.take() else {
            return;
        };
        let pause = self.surround(|world| readers.read(world));
        self.readers = Some(readers);
        self.after(pause, Todo::Read);
    }

    /// A node got rows in place of entries.
    pub(super) fn note_copy(&mut self, id: NodeId) {
        let node = self.nodes.get(&id).filter(|_| self.readers.is_some());
        let status = node.and_then(|it| Some(it.replica.as_ref()?.status(it.now(self.now_us))));
        if let Some((status, readers)) = status.zip(self.readers.as_mut()) {
            readers.history_begins(status.hlc);
        }
    }

    /// Notes a write that readers have to be told.
    pub(super) fn show_readers(&mut self, open: &Open, result: &Result<Reply, Refusal>) {
        if let (Asked::One(request), Ok(reply)) = (&open.asked, result)
            && let (Some(row), Answer::Written { etag, .. }) =
                (request.command.row(), &reply.answer)
            && self.is_register(row)
            && let Some(readers) = &mut self.readers
        {
            readers.acknowledged(row, etag, reply.level == Level::Strong);
        }
    }

    /// Lets readers read to the end, once all replicas are equal. Returns what they were promised in vain.
    pub fn finish_readers(&mut self) -> Vec<String> {
        if self.readers.is_some() {
            self.run_until(self.now_us + RESOLVED_WITHIN_US);
        }
        let readers = self.readers.take();
        readers.map_or_else(Vec::new, |it| self.surround(|world| it.finish(world)))
    }

    fn is_register(&self, row: &Row) -> bool {
        let holds = self.topology.holds(row);
        matches!(holds, Some(ValueType::Register | ValueType::Bundle))
    }

    fn surround<T>(&self, read: impl FnOnce(&Surroundings<'_>) -> T) -> T {
        read(&Surroundings {
            nodes: &self.nodes,
            now_us: self.now_us,
            shards: &|id| self.topology.keyspace(id).map_or(0, |it| it.shards.into()),
            is_register: &|row| self.is_register(row),
            renames: self.profile.evicts,
            forgets: self.profile.retention.deleted < Retention::default().deleted,
        })
    }
}
