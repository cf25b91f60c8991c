//! Validates the keyspaces with `quorum = "region"`.

use super::defaults::REGIONAL;
use crate::settings::{KeyspaceSettings, Problem, TopologySpec};

/// Returns the first problem of each keyspace.
pub(super) fn problems(spec: &TopologySpec) -> impl Iterator<Item = Problem> + '_ {
    let keyspaces = spec.topology.keyspaces.iter().enumerate();
    keyspaces.filter_map(|(at, keyspace)| {
        let (field, what, advice) = problem(spec, keyspace)?;
        Some(Problem::new(
            format!("keyspaces[{at}].{field}"),
            what,
            advice,
        ))
    })
}

/// A field, its problem, and the fix.
fn problem(
    spec: &TopologySpec,
    keyspace: &KeyspaceSettings,
) -> Option<(&'static str, &'static str, &'static str)> {
    let (own, is_regional) = (
        spec.protection(&keyspace.name),
        spec.regional.contains(&keyspace.name),
    );
    if own
        .part_of
        .is_some_and(|it| spec.regional.contains(&it) != is_regional)
    {
        Some((
            "quorum",
            "this part has another `quorum` than its parent keyspace",
            "use the same value in both keyspaces",
        ))
    } else if !is_regional {
        (keyspace.default_level == REGIONAL).then_some((
            "default_level",
            "only a keyspace with regional quorums offers level regional",
            "use strong, or create the keyspace with `quorum = \"region\"`",
        ))
    } else if keyspace.value_type != "register" {
        Some((
            "quorum",
            "only a keyspace of type register can have regional quorums",
            "use type register, or remove `quorum`",
        ))
    } else if keyspace.default_level == "strong" {
        Some((
            "default_level",
            "a regional keyspace does not offer level strong",
            "use regional, session or eventual",
        ))
    } else if own.encrypted_by.is_some() {
        Some((
            "encrypted_by",
            "subject keys need level strong, so a regional write would depend on other regions",
            "remove `encrypted_by` or `quorum`",
        ))
    } else if !own.read_only.is_empty() {
        Some((
            "regions",
            "a regional keyspace cannot have read-only regions, because no region forwards its writes",
            "remove `read_only` or `quorum`",
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hansa_consistency::key::KeyspaceId;

    use super::*;

    fn parse(keyspaces: &str) -> Result<TopologySpec, String> {
        let text = format!(
            r#"cluster_id = "c"
            epoch = 1
            regions = [
                {{ name = "eu", nodes = [{{ name = "a", peer_address = "a:1", client_address = "a:2" }}] }},
                {{ name = "us", nodes = [{{ name = "b", peer_address = "b:1", client_address = "b:2" }}] }},
            ]
            keyspaces = [{{ name = "keys", type = "keys" }}, {{ name = "r", {keyspaces} }}]"#
        );
        TopologySpec::from_text(Path::new("topology.toml"), &text).map_err(|it| it.to_string())
    }

    #[test]
    fn quorum_survives_the_text_form_and_cannot_change() {
        let regional =
            parse(r#"type = "register", quorum = "region", mixing = "strong_only""#).unwrap();
        let text = regional.to_editable_text().unwrap();
        assert_eq!(
            TopologySpec::from_text(Path::new(""), &text).unwrap(),
            regional
        );
        assert!(
            regional
                .names()
                .unwrap()
                .topology()
                .is_regional(KeyspaceId(1))
        );
        let global =
            parse(r#"type = "register", quorum = "global", mixing = "strong_only""#).unwrap();
        for (from, to) in [(&regional, &global), (&global, &regional)] {
            let error = from.followed_by(to).unwrap_err().to_string();
            assert!(error.contains("quorum"), "{error}");
        }
    }

    #[test]
    fn settings_that_need_other_regions_are_rejected() {
        for (settings, expected) in [
            (r#"type = "counter""#, "type register"),
            (
                r#"type = "register", default_level = "strong""#,
                "level strong",
            ),
            (
                r#"type = "register", encrypted_by = "keys""#,
                "subject keys",
            ),
            (
                r#"type = "register", regions = ["eu", { name = "us", read_only = true }]"#,
                "read-only",
            ),
            (
                r#"type = "register" }, { name = "p", type = "register", part_of = "r", prefix = "p""#,
                "parent",
            ),
        ] {
            let error = parse(&format!(r#"quorum = "region", {settings}"#)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
