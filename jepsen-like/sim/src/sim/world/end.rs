//! Tests whether the cluster has converged after healing, and records its final state.

use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::replica::{self, Obstacle, Standing};
use hansa_consistency::request::{Refusal, Reply, Request};
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::history::{self, Datum, Op, Record, Status};
use hansa_jepsen_check::workload::keyspaces::holds;

use super::{FINAL_PROCESS, World};
use crate::sim::node::Node;
use crate::sim::{clients, stores};

/// Returns whether a node cannot vote again because other nodes also lost their data.
pub(in crate::sim) fn too_many_lost(status: &replica::Status) -> bool {
    matches!(status.obstacle, Some(Obstacle::TooManyLost(_)))
}

impl World {
    /// Returns whether the replicas of every shard have equal digests and no pending work. No replica may be refilling or
    /// behind a peer. No voter may hold an unsettled value or an uncommitted entry, because either can still take effect
    /// after its client gave up.
    #[must_use]
    pub fn converged(&self) -> bool {
        let statuses = self.statuses();
        // If too many nodes lost data to vote again, the entries that they reported earlier never arrive, so ignore those
        // peers.
        let hopeless = statuses.iter().any(too_many_lost);
        let quiet = |it: &replica::Status| {
            let mut peers = it.peers.iter().filter(|peer| !(peer.lost && hopeless));
            it.entries_uncommitted + it.shards_refilling == 0
                && (it.standing != Standing::Lost || too_many_lost(it))
                && (it.unsettled == 0 || it.standing == Standing::Lost)
                && peers.all(|peer| peer.shards_behind == 0)
        };
        statuses.len() == self.nodes.len()
            && statuses.iter().all(quiet)
            && self.is_configured(&statuses)
            && self.has_moved(&statuses)
            && self.has_renewed(&statuses)
            && self.topology.shards().all(|shard| {
                let digest = |node: &Node| replica::digest(&node.disk, shard);
                let (holders, others): (Vec<_>, Vec<_>) = self
                    .nodes
                    .values()
                    .partition(|it| self.should_hold(it.id, shard));
                let mut digests = holders.into_iter().map(digest);
                let first = digests.next();
                digests.all(|it| Some(it) == first) && others.iter().all(|it| digest(it) == Ok(0))
            })
    }

    /// Returns whether the replicas have equal rows, of which some are tombstones that only some replicas have retired. The digests then
    /// differ until a later collection retires those rows everywhere.
    pub(in crate::sim) fn differs_only_in_retired_rows(&self) -> bool {
        let nodes = self.nodes.values();
        let stores: Vec<_> = nodes.map(|it| (it.id, it.disk.records())).collect();
        let records = stores.iter().flat_map(|it| &it.1);
        let mut differs = false;
        for (key, record) in records.filter(|it| !it.1.retired) {
            let Some(row) = Row::from_bytes(key.clone()) else {
                continue;
            };
            let holders = stores
                .iter()
                .filter(|it| self.should_hold(it.0, row.shard()));
            for (_, others) in holders {
                match others.get(key) {
                    Some(it) if it.state.digest() == record.state.digest() => differs |= it.retired,
                    _ => return false,
                }
            }
        }
        differs
    }

    /// Checks the stores of all running nodes now.
    pub(in crate::sim) fn check_stores(&mut self) {
        if self.store_violation.is_none() {
            let mut nodes = self.nodes.values();
            self.store_violation = nodes.find_map(|it| stores::check_node(it, self.now_us));
        }
        for node in self.nodes.values() {
            self.summaries.check_node(node, self.now_us);
        }
        if self.store_violation.is_none() {
            self.store_violation = self.summaries.violation().map(|it| ("summaries", it));
        }
    }

    /// Returns the status of every running node.
    #[must_use]
    pub fn statuses(&self) -> Vec<replica::Status> {
        let now = self.now_us;
        let up = self.nodes.values();
        up.filter_map(|node| Some(node.replica.as_ref()?.status(node.now(now))))
            .collect()
    }

    /// Records every key's final state in every region, and every node's digests.
    pub fn record_finals(&mut self) {
        let keys = history::keys(&self.history.records);
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let at = self.now_ns() + 1;
        for id in &ids {
            let Some(node) = self.nodes.get(id) else {
                continue;
            };
            let held = self
                .topology
                .shards()
                .filter(|it| self.should_hold(*id, *it));
            for shard in held.collect::<Vec<_>>() {
                let digest = replica::digest(&node.disk, shard);
                let mut record = Record::event(FINAL_PROCESS, Op::Digest, at);
                record.node = Some(format!("n{}", id.0));
                record.key = Some(format!("{}/{}", shard.keyspace.0, shard.index));
                record.value = Some(Datum::Text(format!("{digest:x?}")));
                record.status = Status::Ok;
                record.complete_ns = Some(at);
                self.history.records.push(record);
            }
        }
        for key in keys {
            for id in &ids {
                self.ask_final(&key, *id);
            }
        }
        let deadline_us = self.now_us + 5_000_000;
        // Other runs wait for the whole time, so that their seeds keep their traces.
        while self.now_us < deadline_us && (self.transactions.is_none() || self.reads_at_end() > 0)
        {
            self.run_until(self.now_us + 100_000);
        }
        self.give_up_reads_at_end();
    }

    fn ask_final(&mut self, key: &str, id: NodeId) {
        let Some(request) = clients::final_request(self.shards(), key) else {
            return;
        };
        let region = self.nodes.get(&id).map_or(0, |n| n.region.0);
        let mut record = Record::event(FINAL_PROCESS, Op::Final, self.now_ns());
        record.key = Some(key.to_owned());
        record.region = Some(format!("r{region}"));
        self.send_final_read(record, request, id);
    }

    /// Sends a request to a node after healing, and records the reply in the history.
    pub(crate) fn send_final_read(&mut self, mut record: Record, request: Request, id: NodeId) {
        self.next_op += 1;
        let number = self.next_op;
        record.node = Some(format!("n{}", id.0));
        self.finals.insert(number, record);
        self.ask(id, number, request);
    }

    /// Returns the number of final reads without a reply.
    #[must_use]
    pub fn reads_at_end(&self) -> usize {
        self.finals.len()
    }

    /// Records every final read without a reply as failed.
    pub fn give_up_reads_at_end(&mut self) {
        for (_, mut record) in std::mem::take(&mut self.finals) {
            record.complete_ns = Some(self.now_ns());
            record.status = Status::Fail;
            record.error = Some("TIMEOUT".into());
            self.history.records.push(record);
        }
    }

    /// The etag that a final read has missed, because the row's tombstone was retired while the read was forwarded. The final reads of
    /// the other nodes have returned that etag.
    fn tombstone_retired_during(&self, read: &Record) -> Option<String> {
        let request = clients::final_request(self.shards(), read.key.as_deref()?)?;
        self.retired
            .etag_since(request.command.row()?, read.invoke_ns)
    }

    pub(super) fn finish_final(&mut self, mut record: Record, result: &Result<Reply, Refusal>) {
        record.complete_ns = Some(self.now_ns());
        record.status = Status::Fail;
        match result {
            Ok(reply) => {
                record.status = Status::Ok;
                clients::fill(&mut record, &reply.answer);
                let counts = match record.key.as_deref().and_then(holds) {
                    Some(ValueType::Counter | ValueType::Quota | ValueType::Distinct) => {
                        record.op == Op::Final
                    }
                    _ => false,
                };
                if counts && record.value.is_none() {
                    record.value = Some(Datum::Integer(0));
                }
                if record.op == Op::Final && record.value.is_none() && record.etag.is_none() {
                    record.etag = self.tombstone_retired_during(&record);
                }
            }
            Err(refusal) => record.error = Some(refusal.reason.name().into()),
        }
        self.history.records.push(record);
    }
}
