//! The calls of `hansa.v1.Security`.

use hansa_proto::v1;

use super::{Admin, ShardPages, shard_of};
use crate::error::{Applied, Error};

/// What a node's key provider may take for a rotation: it wraps and unwraps, each within 30 s.
const PROVIDER_TIME: std::time::Duration = std::time::Duration::from_secs(60);

impl Admin {
    /// The access rules that the node applies; with `newest` it asks a majority of regions for them first.
    ///
    /// # Errors
    /// When that, or the node, does not answer in time.
    pub async fn access(&self, newest: bool) -> Result<v1::AccessReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.access(v1::AccessRequest { newest }), Applied::No)
            .await
    }

    /// Replaces the access rules: JSON as [`Admin::access`] gives it, with the version of those that it replaces.
    ///
    /// # Errors
    /// `CONDITION_FAILED` when they have another version; when no answer comes in time: they may be replaced then.
    pub async fn set_access(&self, rules: String) -> Result<v1::AccessReply, Error> {
        let mut client = self.security.clone();
        self.bounded(
            client.set_access(v1::SetAccessRequest { rules }),
            Applied::Maybe,
        )
        .await
    }

    /// What the node holds and has sent of restricted keyspaces, signed, with this number in it.
    ///
    /// # Errors
    /// When no answer comes in time.
    pub async fn residency(&self, challenge: u64) -> Result<v1::ResidencyReply, Error> {
        let mut client = self.security.clone();
        self.bounded(
            client.residency(v1::ResidencyRequest { challenge }),
            Applied::No,
        )
        .await
    }

    /// A page of the node's audit log.
    ///
    /// # Errors
    /// When it keeps none, the user is of another region, or no answer comes in time.
    pub async fn audit(&self, from: v1::AuditRequest) -> Result<v1::AuditReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.audit(from), Applied::No).await
    }

    /// The keys under which the node's store is encrypted.
    ///
    /// # Errors
    /// When no answer comes in time.
    pub async fn keys(&self) -> Result<v1::KeysReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.keys(v1::KeysRequest::default()), Applied::No)
            .await
    }

    /// Has the node write its records again under new keys, of one keyspace or, with an empty name, of all; or under none.
    ///
    /// # Errors
    /// When it has no provider, or that is away; when no answer comes in time: it may have begun then.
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

    /// One step of the erasure of a data subject. May be repeated.
    ///
    /// # Errors
    /// When the node is of no home region, or reaches no majority of them; when no answer comes in time: it may be done then.
    pub async fn erase(&self, step: v1::EraseRequest) -> Result<v1::EraseReply, Error> {
        let mut client = self.security.clone();
        self.bounded(client.erase(step), Applied::Maybe).await
    }

    /// Reads a shard of a keyspace of type `keys` as [`Admin::read_shard_undecided`] does, for [`Admin::merge_page`] of another
    /// cluster. Whoever stores the pages undoes every later erasure.
    ///
    /// # Errors
    /// As [`Admin::read_shard`].
    pub async fn read_keys(&self, keyspace: &str, shard: u32) -> Result<ShardPages, Error> {
        self.shard_pages(v1::ReadShardRequest {
            keys: true,
            undecided: true,
            ..shard_of(keyspace, shard)
        })
        .await
    }
}
