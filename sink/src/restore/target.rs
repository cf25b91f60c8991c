//! Creates the target keyspaces of a restore, or checks those that exist.

use anyhow::{Context as _, bail, ensure};
use hansa_client::ErrorKind;
use hansa_client::admin::{ApplyTopologyRequest, KeyspaceInfo, TopologyReply};
use tokio::time::{Instant, sleep};

use super::calls::{RETRY_AFTER, SETTLES_WITHIN, find_nodes};
use super::source::keeps_residency;
use crate::connect::ConnectionOptions;
use crate::nodes::Nodes;

/// The name that `keyspace` or one of its parts gets when `keyspace` is restored as `into`.
pub(super) fn renamed(name: &str, keyspace: &str, into: &str) -> String {
    match name.strip_prefix(keyspace) {
        Some(suffix) => format!("{into}{suffix}"),
        None if into == keyspace => name.to_owned(),
        None => format!("{into}-{name}"),
    }
}

/// Checks that an existing keyspace protects the rows as their source did.
pub(super) fn check_existing(
    source: &KeyspaceInfo,
    target: &KeyspaceInfo,
    may_leave: bool,
) -> anyhow::Result<()> {
    let (from, into) = (&source.name, &target.name);
    ensure!(
        source.r#type == target.r#type,
        "keyspace `{from}` has type {}, but `{into}` has type {}; use --into to name a new keyspace",
        source.r#type,
        target.r#type
    );
    ensure!(
        source.encrypted_by == target.encrypted_by,
        "the `encrypted_by` settings of `{from}` in the backup and of `{into}` in the cluster \
         differ; use --into to name a new keyspace"
    );
    ensure!(
        may_leave || keeps_residency(source, target),
        "keyspace `{from}` is restricted to {}, but `{into}` is not; restore into a keyspace \
         that is, or add --other-regions if the rows may be stored in other regions",
        source.regions.join(", ")
    );
    Ok(())
}

/// The topology edits that add a keyspace with these settings.
fn assignments(wanted: &KeyspaceInfo, topology: &TopologyReply) -> anyhow::Result<Vec<String>> {
    let name = &wanted.name;
    ensure!(
        !topology.dropped.iter().any(|it| it.name == *name),
        "keyspace `{name}` was dropped, but the cluster still has its data, which may be newer than \
         the backup; to get that data back, create the keyspace again with its previous settings; \
         to restore the backup beside it, use `restore --into` with another name"
    );
    let region = |name: &String| topology.regions.iter().find(|it| it.name == *name);
    let has_regions = wanted.regions.iter().all(|it| region(it).is_some());
    ensure!(
        has_regions || !wanted.restricted,
        "keyspace `{name}` must be restricted to {}, but the cluster does not have all of these \
         regions; create the keyspace yourself, and add --other-regions if it uses other regions",
        wanted.regions.join(", ")
    );
    let regions = topology.regions.iter();
    let regions = regions.filter(|it| !has_regions || wanted.regions.contains(&it.name));
    let node_counts = regions.filter(|it| !it.witness).map(|it| it.nodes.len());
    let replicas = node_counts.fold(wanted.replicas as usize, usize::min);
    let only_if = |condition: bool, value: String| if condition { value } else { String::new() };
    let fields = [
        ("type", wanted.r#type.clone()),
        ("shards", wanted.shards.to_string()),
        ("replicas", replicas.to_string()),
        ("regions", only_if(has_regions, wanted.regions.join(","))),
        (
            "read_only",
            only_if(has_regions, wanted.read_only.join(",")),
        ),
        ("default_level", wanted.topology_level.clone()),
        ("mixing", wanted.mixing.clone()),
        (
            "ttl",
            only_if(wanted.ttl_ms > 0, format!("{}s", wanted.ttl_ms / 1000)),
        ),
        ("residency", only_if(wanted.restricted, "restricted".into())),
        ("quorum", only_if(wanted.regional, "region".into())),
        ("part_of", wanted.part_of.clone()),
        ("prefix", wanted.prefix.clone()),
        ("encrypted_by", wanted.encrypted_by.clone()),
    ];
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    Ok(fields
        .map(|(field, value)| format!("keyspaces.{name}.{field}={value}"))
        .collect())
}

/// The topology edits that add those of the keyspaces that the cluster lacks. Parts cannot be added later, so the edits are one change.
pub(super) fn additions(wanted: &[KeyspaceInfo], nodes: &Nodes) -> anyhow::Result<Vec<String>> {
    let mut edits = Vec::new();
    for keyspace in wanted {
        if nodes.keyspace(&keyspace.name).is_none() {
            edits.extend(assignments(keyspace, &nodes.topology)?);
        }
    }
    Ok(edits)
}

/// The topology edits that give existing keyspaces the wanted settings. The placement of their data stays as the operator chose it.
pub(super) fn adjustments(wanted: &[KeyspaceInfo], topology: &TopologyReply) -> Vec<String> {
    let fields = |it: &KeyspaceInfo| {
        let ttl = match it.ttl_ms {
            0 => "none".to_owned(),
            ttl_ms => format!("{}s", ttl_ms / 1000),
        };
        [
            format!("default_level={}", it.topology_level),
            format!("mixing={}", it.mixing),
            format!("ttl={ttl}"),
        ]
    };
    let mut edits = Vec::new();
    for keyspace in wanted {
        let name = &keyspace.name;
        if let Some(existing) = topology.keyspaces.iter().find(|it| it.name == *name) {
            let current = fields(existing);
            let changed = fields(keyspace)
                .into_iter()
                .filter(|it| !current.contains(it));
            edits.extend(changed.map(|it| format!("keyspaces.{name}.{it}")));
        }
    }
    edits
}

/// Applies the edits that the cluster needs in one change. Returns once the nodes report a topology that needs none.
pub(super) async fn apply(
    edits: impl Fn(&Nodes) -> anyhow::Result<Vec<String>>,
    connection: &ConnectionOptions,
    nodes: &mut Nodes,
) -> anyhow::Result<()> {
    let (began, mut attempt, mut is_committed) = (Instant::now(), 0, false);
    loop {
        // Without the epoch, the edits could modify a keyspace that someone else has just created.
        let request = ApplyTopologyRequest {
            set: edits(nodes)?,
            if_epoch: nodes.topology.epoch,
            ..ApplyTopologyRequest::default()
        };
        if request.set.is_empty() {
            return Ok(());
        }
        let is_late = began.elapsed() > 2 * SETTLES_WITHIN;
        if is_committed && is_late {
            bail!(
                "the topology was changed, but the nodes do not report it yet; run the command again"
            );
        }
        if !is_committed {
            let node = nodes.responding.iter().cycle().nth(attempt);
            let admin = &node.context("no node is responding")?.admin;
            let admin = admin.waiting_at_least(SETTLES_WITHIN);
            attempt += 1;
            match admin.apply_topology(request).await {
                Ok(_) => is_committed = true,
                Err(error) => {
                    let is_final = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied);
                    if is_final || is_late {
                        return Err(error).context("cannot set up the target keyspaces");
                    }
                }
            }
        }
        sleep(RETRY_AFTER).await;
        *nodes = find_nodes(connection).await?;
    }
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::{DroppedKeyspace, NodeInfo, RegionInfo};

    use super::*;

    fn keyspace(regions: &[&str], restricted: bool) -> KeyspaceInfo {
        KeyspaceInfo {
            name: "k".to_owned(),
            r#type: "set".to_owned(),
            regions: regions.iter().map(|it| (*it).to_owned()).collect(),
            replicas: 3,
            shards: 8,
            restricted,
            ..KeyspaceInfo::default()
        }
    }

    fn created(wanted: &KeyspaceInfo, dropped: &str) -> String {
        let topology = TopologyReply {
            regions: vec![RegionInfo {
                name: "de".to_owned(),
                nodes: vec![NodeInfo::default(); 2],
                ..RegionInfo::default()
            }],
            dropped: vec![DroppedKeyspace {
                name: dropped.to_owned(),
                ..DroppedKeyspace::default()
            }],
            ..TopologyReply::default()
        };
        match assignments(wanted, &topology) {
            Ok(set) => set.join(" ").replace("keyspaces.k.", ""),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn created_keyspace_fits_the_cluster_and_keeps_its_restriction() {
        assert_eq!(
            created(&keyspace(&["de"], true), ""),
            "type=set shards=8 replicas=2 regions=de residency=restricted"
        );
        assert_eq!(
            created(&keyspace(&["de", "us"], false), ""),
            "type=set shards=8 replicas=2"
        );
        assert!(created(&keyspace(&["de", "fr"], true), "").contains("restricted to de, fr"));
        let advice = created(&keyspace(&["de"], false), "k");
        assert!(advice.contains("create the keyspace again") && !advice.contains("purge"));
    }

    #[test]
    fn existing_keyspace_gets_the_wanted_settings_but_keeps_its_placement() {
        let existing = KeyspaceInfo {
            ttl_ms: 60_000,
            ..keyspace(&["us"], false)
        };
        let wanted = [KeyspaceInfo {
            mixing: "strong_only".to_owned(),
            ..keyspace(&["de"], false)
        }];
        let mut topology = TopologyReply::default();
        assert!(adjustments(&wanted, &topology).is_empty());
        topology.keyspaces.push(existing);
        assert_eq!(
            adjustments(&wanted, &topology),
            ["keyspaces.k.mixing=strong_only", "keyspaces.k.ttl=none"]
        );
    }

    #[test]
    fn existing_keyspace_must_be_as_restricted_as_the_source() {
        let source = keyspace(&["de", "fr"], true);
        for (target, is_accepted) in [
            (keyspace(&["de"], true), true),
            (keyspace(&["de"], false), false),
            (keyspace(&["de", "us"], true), false),
        ] {
            assert_eq!(check_existing(&source, &target, false).is_ok(), is_accepted);
            assert!(check_existing(&source, &target, true).is_ok());
        }
    }

    #[test]
    fn parts_are_named_after_the_new_keyspace() {
        assert_eq!(renamed("users", "users", "old"), "old");
        assert_eq!(renamed("users-de", "users", "old"), "old-de");
        assert_eq!(renamed("germany", "users", "old"), "old-germany");
        assert_eq!(renamed("germany", "users", "users"), "germany");
    }
}
