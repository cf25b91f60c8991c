//! The client calls that only `sites.rs` needs. `fixture.rs` has the calls that the `end_to_end` target shares.

use hansa_proto::v1;
use tonic::Status;

use crate::nodes::support::Client;

impl Client {
    pub(super) async fn change(
        &mut self,
        keyspace: &str,
        key: &str,
        field: Option<v1::Field>,
        change: v1::update_request::Change,
    ) -> Result<(), Status> {
        let request = v1::UpdateRequest {
            keyspace: keyspace.to_owned(),
            key: key.to_owned().into(),
            field,
            change: Some(change),
            ..v1::UpdateRequest::default()
        };
        self.kv.update(request).await.map(drop)
    }

    pub(super) async fn count(&mut self, key: &str, amount: i64) -> Result<(), Status> {
        self.change(
            "counter",
            key,
            None,
            v1::update_request::Change::Increment(amount),
        )
        .await
    }

    pub(super) async fn remove(&mut self, keyspace: &str, key: &str) -> Result<(), Status> {
        let request = v1::DeleteRequest {
            keyspace: keyspace.to_owned(),
            key: key.to_owned().into(),
            ..v1::DeleteRequest::default()
        };
        self.kv.delete(request).await.map(drop)
    }

    /// All changes of `things` under a prefix that the history has.
    pub(super) async fn history(&mut self, prefix: &str) -> Vec<v1::Change> {
        let mut request = v1::ChangesRequest {
            keyspace: "things".to_owned(),
            key_prefix: prefix.to_owned().into(),
            from: Some(v1::changes_request::From::TimeMs(1)),
            wait_ms: 300,
            ..v1::ChangesRequest::default()
        };
        let mut changes = Vec::new();
        loop {
            let page = self.kv.changes(request.clone()).await.unwrap().into_inner();
            if page.changes.is_empty() && !page.more {
                return changes;
            }
            changes.extend(page.changes);
            request.from = Some(v1::changes_request::From::Cursor(page.cursor));
        }
    }
}
