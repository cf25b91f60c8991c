//! The calls of `hansa.v1.Security`.

use hansa_proto::v1;

use super::{Admin, ShardPages, shard_of};
use crate::error::{Applied, Error};

/// The time that a node's key provider may need for a rotation: up to 30 s to wrap a key and 30 s
/// to unwrap it.
const PROVIDER_TIME: std::time::Duration = std::time::Duration::from_secs(60);

impl Admin {
    /// Returns the access rules that the node enforces. If `newest` is true, the node first fetches
    /// the latest rules from a majority of regions.
    ///
    /// # Errors
    ///
    /// Fails if the node or the majority does not respond in time.
    pub async fn access(&self, newest: bool) -> Result<v1::AccessReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.access(v1::AccessRequest { newest }), Applied::No)
            .await
    }

    /// Replaces the access rules.
    ///
    /// `rules` is JSON in the format that [`Admin::access`] returns. Its version must be the
    /// version of the rules being replaced.
    ///
    /// # Errors
    ///
    /// Fails with `CONDITION_FAILED` if the current rules have a different version. If the call
    /// times out, the rules may have been replaced anyway.
    pub async fn set_access(&self, rules: String) -> Result<v1::AccessReply, Error> {
        let mut client = self.security.clone();
        self.bounded(
            client.set_access(v1::SetAccessRequest { rules }),
            Applied::Maybe,
        )
        .await
    }

    /// Returns the node's signed statement of the data that it stores and has sent for restricted
    /// keyspaces. The statement includes `challenge`, which prevents replay of an old statement.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn residency(&self, challenge: u64) -> Result<v1::ResidencyReply, Error> {
        let mut client = self.security.clone();
        self.bounded(
            client.residency(v1::ResidencyRequest { challenge }),
            Applied::No,
        )
        .await
    }

    /// Returns one page of the node's audit log.
    ///
    /// # Errors
    ///
    /// Fails if the node has no audit log, the user belongs to another region, or the node does not
    /// respond in time.
    pub async fn audit(&self, from: v1::AuditRequest) -> Result<v1::AuditReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.audit(from), Applied::No).await
    }

    /// Lists the data keys that encrypt the node's store, without the key material.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn keys(&self) -> Result<v1::KeysReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.keys(v1::KeysRequest::default()), Applied::No)
            .await
    }

    /// Makes the node rewrite its records with new data keys, or without encryption.
    ///
    /// A rotation covers one keyspace, or all keyspaces if the name is empty.
    ///
    /// # Errors
    ///
    /// Fails if the node has no key provider or cannot reach it. If the call times out, the
    /// rotation may have started anyway.
    pub async fn rotate_keys(
        &self,
        rotate: v1::Rotate,
        keyspace: &str,
    ) -> Result<v1::KeysReply, Error> {
        let mut client = self.security.clone();
        let mut patient = self.clone();
        patient.time += PROVIDER_TIME;
        patient
            .bounded(
                client.keys(v1::KeysRequest {
                    rotate: rotate.into(),
                    keyspace: keyspace.to_owned(),
                }),
                Applied::Maybe,
            )
            .await
    }

    /// Runs one step of erasing a data subject. Each step is idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the node is not in one of the keyspace's home regions or cannot reach a majority of
    /// them. If the call times out, the step may have completed anyway.
    pub async fn erase(&self, step: v1::EraseRequest) -> Result<v1::EraseReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.erase(step), Applied::Maybe).await
    }

    /// Reads a shard of a keyspace of type `keys`, like [`Admin::read_shard_undecided`], so that
    /// [`Admin::merge_page`] can copy it to another cluster.
    ///
    /// Store the pages only where erasure removes them. They contain the subjects' keys, so any other copy defeats a later
    /// erasure.
    ///
    /// # Errors
    ///
    /// Fails like [`Admin::read_shard`].
    pub async fn read_keys(&self, keyspace: &str, shard: u32) -> Result<ShardPages, Error> {
        self.shard_pages(v1::ReadShardRequest {
            keys: true,
            undecided: true,
            ..shard_of(keyspace, shard)
        })
        .await
    }
}
