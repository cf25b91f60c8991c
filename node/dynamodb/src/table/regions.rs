//! The settings that DynamoDB keeps separately in each region of a table. They are what a client has requested, so a description must
//! also check that the cluster provides a protection.
//!
//! The stored form omits these fields while they have their defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Table;

type Tags = BTreeMap<String, String>;

/// The protections that a table requests in one region.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Protections {
    /// The KMS key as the client has named it, or `None` for the default key.
    pub(crate) key: Option<String>,
    /// The longest period of point-in-time recovery that the table reports, if recovery is enabled.
    pub(crate) recovery_days: Option<i64>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplicaSettings {
    pub(crate) protections: Protections,
    /// Overrides the table's class.
    pub(crate) class: Option<String>,
    /// A replica that was created before version 0.6.0 or stored format 6 can have `None`, and shares the table's tags.
    pub(crate) tags: Option<Tags>,
}

static NO_PROTECTIONS: Protections = Protections {
    key: None,
    recovery_days: None,
};

impl Protections {
    pub(super) fn is_none(&self) -> bool {
        *self == NO_PROTECTIONS
    }
}

impl Table {
    /// Whether `region` is the region of a replica. In DynamoDB, a request that is signed for it would concern only that replica.
    pub(crate) fn has_replica_in(&self, region: &str) -> bool {
        self.source_region != region && self.replicas.iter().any(|it| it == region)
    }

    /// The protections of the replica in `region`, or the table's own protections if that region has no replica.
    pub(crate) fn protections_in(&self, region: &str) -> &Protections {
        match self.replica_settings.get(region) {
            Some(replica) => &replica.protections,
            None if self.has_replica_in(region) => &NO_PROTECTIONS,
            None => &self.protections,
        }
    }

    pub(crate) fn protections_in_mut(&mut self, region: &str) -> &mut Protections {
        if !self.has_replica_in(region) {
            return &mut self.protections;
        }
        let replica = self.replica_settings.entry(region.to_owned()).or_default();
        &mut replica.protections
    }

    fn all_protections(&self) -> impl Iterator<Item = &Protections> {
        let of_replicas = self.replica_settings.values().map(|it| &it.protections);
        of_replicas.chain([&self.protections])
    }

    /// Whether the table requests point-in-time recovery in any region.
    pub(crate) fn requests_recovery(&self) -> bool {
        self.all_protections().any(|it| it.recovery_days.is_some())
    }

    /// Whether the table requests server-side encryption in any region.
    pub(crate) fn requests_encryption(&self) -> bool {
        self.is_encrypted || self.all_protections().any(|it| it.key.is_some())
    }

    /// Removes server-side encryption and the keys of all regions.
    pub(crate) fn disable_encryption(&mut self) {
        self.is_encrypted = false;
        self.protections.key = None;
        for replica in self.replica_settings.values_mut() {
            replica.protections.key = None;
        }
    }

    /// The class of the replica in `region`, if it overrides the table's class.
    pub(crate) fn class_override(&self, region: &str) -> Option<&String> {
        self.replica_settings.get(region)?.class.as_ref()
    }

    pub(crate) fn tags_in(&self, region: &str) -> &Tags {
        let replica = self.replica_settings.get(region);
        replica
            .and_then(|it| it.tags.as_ref())
            .unwrap_or(&self.tags)
    }

    pub(crate) fn tags_in_mut(&mut self, region: &str) -> &mut Tags {
        let replica = self.replica_settings.get_mut(region);
        replica
            .and_then(|it| it.tags.as_mut())
            .unwrap_or(&mut self.tags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicated() -> Table {
        Table {
            source_region: "us-east-1".to_owned(),
            replicas: vec!["eu-west-1".to_owned()],
            ..Table::default()
        }
    }

    #[test]
    fn table_without_aws_settings_omits_their_fields() {
        let stored = serde_json::to_value(replicated()).unwrap();
        for field in ["is_encrypted", "protections", "replica_settings"] {
            assert!(stored.get(field).is_none(), "{field}");
        }
        let read: Table = serde_json::from_value(stored).unwrap();
        assert_eq!(read, replicated());
    }

    #[test]
    fn table_and_replica_have_separate_protections() {
        let mut table = replicated();
        table.protections_in_mut("us-east-1").recovery_days = Some(7);
        assert!(table.protections_in("eu-west-1").is_none());
        assert!(table.requests_recovery() && !table.requests_encryption());
        table.protections_in_mut("eu-west-1").key = Some("alias/eu".to_owned());
        assert_eq!(table.protections_in("us-east-1").key, None);
        assert!(table.requests_encryption());
        let stored = serde_json::to_vec(&table).unwrap();
        assert_eq!(serde_json::from_slice::<Table>(&stored).unwrap(), table);
        table.disable_encryption();
        assert!(table.requests_recovery() && !table.requests_encryption());
    }
}
