//! Describes a linked keyspace from the topology and the restore records.

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::mutants::Rules;
use hansa_consistency::sites::{
    HubKeyspace, KeyspaceOrigin, RestoreRecord, combined, id_after_restore,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::service::Service;
use crate::service::sites::messages::Convert as _;

/// The value of `HubKeyspace.id` until the keyspace is restored.
pub(super) fn hub_keyspace_id(cluster: &str, id: KeyspaceId) -> u64 {
    xxh3_64_with_seed(cluster.as_bytes(), id.0.into()).max(1)
}

impl Service {
    /// The value of `HubKeyspace.id` after the keyspace's restore, if it has one.
    fn id_for_sites(&self, cluster: &str, id: KeyspaceId) -> u64 {
        let restore = self.restore_of(id).map_or(0, |it| it.id);
        id_after_restore(hub_keyspace_id(cluster, id), restore)
    }

    /// Describes a keyspace, unless it does not exist. Fails with the link's problem during a restore.
    pub(super) fn hub_keyspace(&self, name: &str) -> Result<Option<HubKeyspace>, String> {
        let names = self.names();
        let Some((id, ..)) = names.keyspace(name) else {
            return Ok(None);
        };
        let all = [id].into_iter().chain(names.parts(id).map(|it| it.0));
        let records: Vec<(&str, Option<RestoreRecord>)> = all
            .map(|it| (names.keyspace_name(it), self.restore_of(it).convert()))
            .collect();
        let Some(mut keyspace) = combined(
            hub_keyspace_id(names.cluster_id(), id),
            &records,
            Rules::default(),
        ) else {
            return Err(format!(
                "the restore of keyspace `{name}` or of one of its parts has not finished at the hub; finish it, or run `hansa site \
                 resume {name}` at the hub to continue without it"
            ));
        };
        if keyspace.origin == KeyspaceOrigin::Created {
            let purged = names.purged_before(id);
            let discarded = purged.take_while(|it| !self.was_lost(*it));
            let cluster = names.cluster_id();
            let ids = discarded
                .flat_map(|it| [self.id_for_sites(cluster, it), hub_keyspace_id(cluster, it)]);
            keyspace.replaces = ids.collect();
            keyspace.replaces.dedup();
        }
        Ok(Some(keyspace))
    }
}
