//! `Security.Erase`: the steps that erase a *data subject*, a partition key whose values have their own encryption key, by destroying
//! that key. `security.proto` defines the order of the steps, and `hansa erase` runs them.
//!
//! Every node of the regions that store the key must confirm the erasure. A majority is not enough: a lagging node would continue to
//! decrypt, and would encrypt new values with a key that no other node has.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::request::{Answer, Command, Level, Request};
use hansa_proto::v1;

use crate::access::Principal;
use crate::access::grant::{Need, Verb};
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::SUBJECT_KEY_LEASE;
use crate::service::Service;
use crate::wire;

impl Service {
    pub(crate) async fn erase(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::EraseRequest,
        within: Option<Duration>,
    ) -> Result<v1::EraseReply, Failure> {
        let keys = self.target(&request.keys).map_err(|it| it.at("keys"))?.id;
        if !self.names().holds_keys(keys) {
            return Err(Failure::invalid(
                "keys",
                "this is not a keyspace of type keys; run `hansa keyspace list` to see each \
                 keyspace's type",
            ));
        }
        self.require(
            principal,
            "erase",
            Need::to(Verb::Erase).of(keys, &request.subject),
        )?;
        let row = self
            .key_row(keys, &request.subject)
            .map_err(|it| it.at("subject"))?;
        let deadline = self.after(wire::budget(0, within)?);
        let mut reply = v1::EraseReply {
            keyspaces: self.encrypted_by(keys, &request.subject),
            wait_ms: SUBJECT_KEY_LEASE.as_millis() as u32,
            ..v1::EraseReply::default()
        };
        let step = async {
            match request.step() {
                v1::EraseStep::Destroy => self
                    .execute(plain(Command::Delete(row), Level::Strong, 0, deadline))
                    .await
                    .map(drop),
                v1::EraseStep::Confirm => self.catch_up(row, deadline).await,
                v1::EraseStep::DeleteRows => self.delete_rows(&request, &mut reply, within).await,
                v1::EraseStep::Unspecified => {
                    Err(Failure::invalid("step", "an erasure step is required"))
                }
            }
        };
        let about = format!(
            "receipt {:016x}, {}",
            request.receipt,
            request.step().as_str_name()
        );
        self.recorded(principal, "erase", Some(keys), about, step)
            .await?;
        Ok(reply)
    }

    /// The names of the keyspaces that may store this subject's values, encrypted with a key from the keyspace `keys`.
    fn encrypted_by(&self, keys: KeyspaceId, subject: &[u8]) -> Vec<String> {
        let names = self.names();
        let all = names.named_keyspaces();
        let own = all.filter(|(id, it)| {
            it.encrypted_by == Some(keys) && names.part_for(*id, subject) == *id
        });
        own.map(|(_, it)| it.name.clone()).collect()
    }

    /// Ensures that a local read of the row returns the same value as a majority. A strong read should achieve this, because it
    /// stores its result in the local replica before it replies. An eventual read then verifies the result.
    async fn catch_up(&self, row: Row, deadline: Duration) -> Result<(), Failure> {
        let read = |level| -> Request { plain(Command::Get(row.clone()), level, 0, deadline) };
        let decided = self.execute(read(Level::Strong)).await?.answer;
        // A node without a replica has no local copy to verify. It reads from the replicas, and each of them confirms the erasure
        // separately.
        if !self.holds(row.shard()) {
            return Ok(());
        }
        match (decided, self.execute(read(Level::Eventual)).await?.answer) {
            (Answer::Read { found: there, .. }, Answer::Read { found: here, .. })
                if here == there =>
            {
                Ok(())
            }
            _ => Err(Failure::key_unreachable(
                "this node's copy of the subject's key has not caught up with the majority yet; \
                 retry the request",
            )),
        }
    }

    /// Deletes a page of the subject's rows in one keyspace.
    async fn delete_rows(
        &self,
        request: &v1::EraseRequest,
        reply: &mut v1::EraseReply,
        within: Option<Duration>,
    ) -> Result<(), Failure> {
        if !reply.keyspaces.contains(&request.keyspace) {
            return Err(Failure::invalid(
                "keyspace",
                "this keyspace does not hold the subject's encrypted rows; use one of the \
                 keyspaces that the first step returned",
            ));
        }
        let scan = v1::ScanRequest {
            keyspace: request.keyspace.clone(),
            key: request.subject.clone(),
            page_token: request.page_token.clone(),
            ..v1::ScanRequest::default()
        };
        let page = self.scan_stored(scan, within).await?;
        (reply.rows_deleted, reply.next_page_token) =
            (page.rows.len() as u32, page.next_page_token);
        // Avoid a strong delete if possible. It would override writes that are made after the erasure in regions that have not seen
        // the delete yet.
        let level = match self.target(&request.keyspace)?.is_strong_only() {
            true => v1::Level::Strong,
            false => v1::Level::Eventual,
        };
        let delete = |row: v1::ScanRow| v1::DeleteRequest {
            keyspace: request.keyspace.clone(),
            key: row.key,
            sort: row.sort,
            options: Some(v1::RequestOptions {
                level: level.into(),
                ..v1::RequestOptions::default()
            }),
            ..v1::DeleteRequest::default()
        };
        try_join_all(
            page.rows
                .into_iter()
                .map(|row| self.delete(delete(row), within)),
        )
        .await
        .map(drop)
    }
}
