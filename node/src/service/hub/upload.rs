//! `Sites.Upload`: runs the core's [`apply_page`] with this node's access rules and replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{ClusterId, KeyspaceId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Level};
use hansa_consistency::sites::{
    HubHost, HubKeyspace, HubVersion, Placement, RecordHost, SiteStatus, UploadRecord,
    UploadRequest, apply_page,
};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::State;
use hansa_proto::v1;

use super::record::RecordRegister;
use super::report::stored_report;
use crate::access::Principal;
use crate::access::grant::Verb;
use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::base::merge::partly_applied;
use crate::service::sites::messages::Convert as _;
use crate::service::sites::{ROWS_AT_ONCE, one_write};

/// The time limit for applying a page.
const APPLY_WITHIN: Duration = Duration::from_secs(30);

/// The reasons that show a fault of the site or of its grants, and not of the hub.
const REJECTIONS: [&str; 4] = ["SITE_DIVERGED", "ACCESS_DENIED", "RESIDENCY", "INVALID"];

/// The host of one upload.
struct Upload {
    service: Arc<Service>,
    user: Principal,
    record: RecordRegister,
}

impl Service {
    /// Serves `Sites.Upload`. The page is completed even if the site disconnects, so that only the failure of a node leaves it unrecorded.
    pub(crate) async fn serve_upload(
        self: &Arc<Service>,
        user: Principal,
        request: v1::UploadRequest,
    ) -> Result<v1::UploadReply, Failure> {
        let record = RecordRegister {
            service: Arc::clone(self),
            name: user.name.to_string(),
            deadline: self.after(APPLY_WITHIN),
        };
        let upload = Upload {
            service: Arc::clone(self),
            user,
            record,
        };
        let task = tokio::spawn(async move { upload.apply_and_count(request).await });
        task.await
            .map_err(|error| Failure::internal(error.to_string()))?
    }
}

impl Upload {
    async fn apply_and_count(
        &self,
        request: v1::UploadRequest,
    ) -> Result<v1::UploadReply, Failure> {
        let (service, user) = (&self.service, &self.user);
        let name = request.page.as_ref().map(|it| it.keyspace.clone());
        let applied = user.caller.scope(self.apply(request)).await;
        let keyspace = name.and_then(|name| service.names().keyspace(&name).map(|it| it.0));
        let outcome = applied.as_ref().map_or_else(|it| it.reason, |_| "ok");
        service.count(user, "upload", keyspace, outcome);
        if REJECTIONS.contains(&outcome) {
            service.metrics.sites.count_rejection(&user.name, outcome);
        }
        applied.map(|applied_ms| v1::UploadReply { applied_ms })
    }

    async fn apply(&self, request: v1::UploadRequest) -> Result<u64, Failure> {
        let page = request
            .page
            .ok_or_else(|| Failure::invalid("page", "an upload requires a page"))?;
        let status = SiteStatus {
            unsent_bytes: request.unsent_bytes,
            lag_ms: request.lag_ms,
            report: request.report.as_ref().map(stored_report),
        };
        let request = UploadRequest {
            site_id: request.site_id,
            name: request.name,
            page: page.convert(),
            positions: request.positions.convert(),
            hub_keyspace_id: request.hub_keyspace_id,
        };
        apply_page(self, &request, &status).await
    }

    async fn read_version(&self, row: Row, level: Level) -> Result<(Row, HubVersion), Failure> {
        let read = plain(Command::Get(row.clone()), level, 0, self.record.deadline);
        let version = self.service.read_within_budget(read, |it| match it.answer {
            Answer::Read { found, etag, .. } => HubVersion::new(&found, &etag),
            _ => HubVersion::default(),
        });
        Ok((row, version.await?))
    }

    async fn merge_group(&self, group: Vec<(Row, State)>) -> Result<(), Failure> {
        let (names, first) = (self.service.names(), group[0].0.clone());
        let policy = names
            .topology()
            .keyspace(first.shard().keyspace)
            .ok_or_else(Failure::unknown_keyspace)?;
        // Present the rows as another cluster's. The core would drop an old register of its own cluster if tombstones were collected since.
        let cluster = ClusterId(!names.cluster().0);
        let merges: Vec<Command> = group
            .into_iter()
            .map(|(row, state)| Command::Merge(row, cluster, state))
            .collect();
        self.service
            .merge_durably(policy, self.record.deadline, one_write(first, merges))
            .await
    }
}

impl RecordHost for Upload {
    type Error = Failure;
    type Version = Expect;

    async fn read_record(&self) -> Result<(UploadRecord, Expect), Failure> {
        self.record.read_record().await
    }

    async fn replace_record(
        &self,
        expected: Expect,
        record: &UploadRecord,
    ) -> Result<Option<Expect>, Failure> {
        self.record.replace_record(expected, record).await
    }
}

impl HubHost for Upload {
    fn check_link(&self, request: &UploadRequest) -> Result<Option<HubKeyspace>, Failure> {
        let (keyspace, known) = (&request.page.keyspace, request.hub_keyspace_id);
        self.service
            .check_link(&self.user, &request.name, keyspace, known)
    }

    fn counter_keyspace(&self, name: &str) -> Option<KeyspaceId> {
        let names = self.service.names();
        let keyspace = names.keyspace(name)?;
        (keyspace.1.value_type == ValueType::Counter).then_some(keyspace.0)
    }

    fn placement(&self, keyspace: &str, key: &[u8]) -> Result<Placement, Failure> {
        let target = self
            .service
            .linked_target(&self.user, Verb::Upload, keyspace, key)?;
        let names = self.service.names();
        let policy = names
            .topology()
            .keyspace(target.id)
            .ok_or_else(Failure::unknown_keyspace)?;
        Ok(Placement {
            id: target.id,
            shards: target.policy.shards,
            value_type: target.policy.value_type,
            ttl: policy.ttl,
        })
    }

    async fn read_versions(
        &self,
        rows: BTreeSet<Row>,
        level: Level,
    ) -> Result<BTreeMap<Row, HubVersion>, Failure> {
        let reads = stream::iter(rows).map(|row| self.read_version(row, level));
        reads.buffer_unordered(ROWS_AT_ONCE).try_collect().await
    }

    async fn merge(&self, groups: Vec<Vec<(Row, State)>>) -> Result<(), Failure> {
        let merges = stream::iter(groups).map(|group| self.merge_group(group));
        merges.buffered(ROWS_AT_ONCE).try_collect().await
    }

    fn partly_applied(error: Failure) -> Failure {
        partly_applied(error)
    }

    fn hlc(&self) -> Hlc {
        self.service.hlc()
    }

    fn wall_ms(&self) -> u64 {
        self.service.driver.now().wall_ms
    }
}
