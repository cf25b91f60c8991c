//! A test client for etcd, which sends one operation at a time to a given member.

use std::time::Duration;

use hansa_jepsen_check::history::{Record, Status};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::workload::Intent;
use tokio::time::timeout;

use super::ask::{self, EtcdRequest};
use super::{Api, Reads, node_name, region_name};
use crate::target::{RunClock, TargetClient};

/// The error for an operation that timed out.
const DEADLINE: &str = "DEADLINE";
/// The error for an operation that etcd does not support.
const NOT_SUPPORTED: &str = "NOT_SUPPORTED";

/// One logical client.
///
/// etcd has no sessions. Linearizability implies the session guarantees, so each client counts as one session.
pub struct EtcdClient {
    process: u64,
    node: NodeIndex,
    /// One connection to each member, made when first used.
    members: Vec<Api>,
    reads: Reads,
    /// When the last operation completed.
    last_ns: u64,
}

impl EtcdClient {
    pub(super) fn new(
        process: u64,
        node: NodeIndex,
        members: Vec<Api>,
        reads: Reads,
    ) -> EtcdClient {
        EtcdClient {
            process,
            node,
            members,
            reads,
            last_ns: 0,
        }
    }
}

impl TargetClient for EtcdClient {
    fn move_to(&mut self, node: NodeIndex) {
        self.node = node;
    }

    async fn perform(&mut self, intent: &Intent, clock: RunClock, deadline: Duration) -> Record {
        let invoke_ns = clock.now_ns().max(self.last_ns + 1);
        let session = format!("s{}", self.process);
        let mut record = intent.record(self.process, &session, invoke_ns);
        record.node = Some(node_name(self.node));
        record.region = Some(region_name(self.node));
        let asked = EtcdRequest::of(intent, self.reads);
        match (asked, self.members.get_mut(self.node)) {
            (Ok(asked), Some(api)) => match timeout(deadline, asked.send(api)).await {
                Ok(Ok(answer)) => answer.note(&mut record),
                Ok(Err(error)) => ask::note_error(&mut record, &error),
                Err(_) => record.error = Some(DEADLINE.to_owned()),
            },
            (Err(why), _) => refuse(&mut record, &why),
            (_, None) => refuse(&mut record, "there is no such member"),
        }
        self.last_ns = clock.now_ns().max(invoke_ns);
        record.complete_ns = Some(self.last_ns);
        record
    }
}

fn refuse(record: &mut Record, why: &str) {
    record.status = Status::Fail;
    record.error = Some(format!("{NOT_SUPPORTED}: {why}"));
}
