//! Creates the target keyspaces of a restore, or checks those that exist.

use anyhow::{Context as _, bail, ensure};
use hansa_client::ErrorKind;
use hansa_client::admin::{ApplyTopologyRequest, KeyspaceInfo, TopologyReply};
use tokio::time::{Instant, sleep};

use super::calls::{Caller, RETRY_AFTER, SETTLES_WITHIN, find_nodes};
use super::source::keeps_residency;
use crate::connect::ConnectionOptions;
use crate::nodes::Nodes;

/// What a restore does with a setting of a keyspace that already exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// The setting stays as the operator chose it.
    Keep,
    /// `restore-cluster` gives it the saved value.
    Adjust,
    /// It cannot be changed, so it must have the saved value.
    Require,
}

/// A keyspace's settings, as `hansa topology apply --set` names them. A value is empty if the setting is absent.
fn settings(info: &KeyspaceInfo) -> [(&'static str, String, Rule); 13] {
    // The pattern names every field, so that a new setting does not compile until it has a rule.
    let KeyspaceInfo {
        r#type,
        regions,
        replicas,
        shards,
        mixing,
        ttl_ms,
        topology_level,
        restricted,
        part_of,
        prefix,
        encrypted_by,
        read_only,
        regional,
        // See `set_default_level`.
        default_level: _,
        // These are not settings.
        name: _,
        number: _,
        restore: _,
        omits_level: _,
        omits_replicas: _,
    } = info.clone();
    let only_if = |condition: bool, value: String| if condition { value } else { String::new() };
    [
        ("type", r#type, Rule::Require),
        ("shards", shards.to_string(), Rule::Keep),
        ("replicas", replicas.to_string(), Rule::Keep),
        ("regions", regions.join(","), Rule::Keep),
        ("read_only", read_only.join(","), Rule::Keep),
        ("default_level", topology_level, Rule::Adjust),
        ("mixing", mixing, Rule::Adjust),
        (
            "ttl",
            only_if(ttl_ms > 0, format!("{}s", ttl_ms / 1000)),
            Rule::Adjust,
        ),
        (
            "residency",
            only_if(restricted, "restricted".into()),
            Rule::Keep,
        ),
        ("quorum", only_if(regional, "region".into()), Rule::Require),
        ("part_of", part_of, Rule::Require),
        ("prefix", prefix, Rule::Require),
        ("encrypted_by", encrypted_by, Rule::Require),
    ]
}

/// The settings with this rule in which two keyspaces differ, each with its value in `wanted`.
fn differences(
    wanted: &KeyspaceInfo,
    existing: &KeyspaceInfo,
    rule: Rule,
) -> Vec<(&'static str, String)> {
    let pairs = settings(wanted).into_iter().zip(settings(existing));
    let different = pairs.filter(|(wanted, existing)| wanted.2 == rule && wanted.1 != existing.1);
    different
        .map(|((field, value, _), _)| (field, value))
        .collect()
}

/// The names of the settings that differ, and that an existing keyspace cannot change.
pub(super) fn fixed_differences(
    wanted: &KeyspaceInfo,
    existing: &KeyspaceInfo,
) -> Vec<&'static str> {
    let different = differences(wanted, existing, Rule::Require);
    different.into_iter().map(|(field, _)| field).collect()
}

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
         the backup; to get that data back, run `hansa keyspace undrop {name}`; \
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
    let mut fitted = wanted.clone();
    fitted.replicas = node_counts.fold(wanted.replicas as usize, usize::min) as u32;
    if !has_regions {
        (fitted.regions, fitted.read_only) = (Vec::new(), Vec::new());
    }
    let fields = settings(&fitted).into_iter().filter(|it| !it.1.is_empty());
    Ok(fields
        .map(|(field, value, _)| format!("keyspaces.{name}.{field}={value}"))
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
    let mut edits = Vec::new();
    for keyspace in wanted {
        let name = &keyspace.name;
        if let Some(existing) = topology.keyspaces.iter().find(|it| it.name == *name) {
            for (field, value) in differences(keyspace, existing, Rule::Adjust) {
                let value = if value.is_empty() {
                    "none"
                } else {
                    value.as_str()
                };
                edits.push(format!("keyspaces.{name}.{field}={value}"));
            }
        }
    }
    edits
}

/// Gives a keyspace the level that `hansa tune apply` had set, which is not part of the topology.
pub(super) async fn set_default_level(wanted: &KeyspaceInfo, nodes: &Nodes) -> anyhow::Result<()> {
    let (name, level) = (wanted.name.as_str(), wanted.default_level.as_str());
    let current = nodes.keyspace(name);
    if current.is_some_and(|it| it.default_level == level) {
        return Ok(());
    }
    let level = (level != wanted.topology_level).then_some(level);
    let caller = Caller::any(nodes)?;
    let set = caller.call((name, level), |node, (name, level)| async move {
        node.set_default_level(name, level, None).await
    });
    let outcome = set.await.map(drop);
    outcome.with_context(|| format!("cannot set the default level of `{name}`"))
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
        assert!(advice.contains("hansa keyspace undrop") && !advice.contains("purge"));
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
    fn regional_quorums_are_copied_and_required() {
        let plain = keyspace(&["de"], false);
        let regional = KeyspaceInfo {
            regional: true,
            shards: 2,
            ..plain.clone()
        };
        assert!(created(&regional, "").ends_with("quorum=region"));
        assert_eq!(fixed_differences(&regional, &plain), ["quorum"]);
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
