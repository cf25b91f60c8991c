//! Tests of the released types of the access rules, through their released paths.

#![allow(deprecated, reason = "these tests cover the released types")]

use hansa_consistency::key::{KeyspaceId, RegionId};
use serde_json::{from_value, json};

use super::{Grant, Need, Rules, User, Verb};
use crate::residency::barred_by;
use crate::residency::tests::names;
use crate::settings::SettingsError;
use crate::unstable as new;

fn read(text: &str) -> Result<Rules, SettingsError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    Rules::default().replaced_by(file.path(), &names())
}

#[test]
fn released_rules_decide_and_encode_like_their_successor() {
    let rules = read(
            r#"roles.r = [{ may = ["read"], keyspace = "all", prefix = "{user}/" }, { may = ["access"] }]
            users.anonymous = { roles = ["r"], rate = 5 }"#,
        )
        .unwrap();
    let json = rules.to_json();
    let successor = new::Rules::from_json(json.as_bytes()).unwrap();
    assert_eq!(successor.to_json(), json);
    assert_eq!(Rules::from_json(json.as_bytes()).unwrap(), rules);
    assert!(rules.has_administrator_without_certificate(&names(), 0));

    let user = &rules.users["anonymous"];
    for (key, is_allowed) in [("{user}/1", true), ("anonymous/1", false), ("/1", false)] {
        let need = Need::to(Verb::Get).of(KeyspaceId(0), key.as_bytes());
        let role = rules.granting(user, &names(), RegionId(0), need);
        assert_eq!(role.is_some(), is_allowed, "{key}");
        let is_covered = rules.roles["r"][0].covers(&names(), RegionId(0), need);
        assert_eq!(is_covered, is_allowed, "{key}");
    }
    let restricted = Need::to(Verb::Get).of(KeyspaceId(1), b"de/1");
    let barred = barred_by(&names(), restricted, [RegionId(0), RegionId(1)]);
    assert_eq!(barred, Some(KeyspaceId(1)));
}

#[test]
fn released_rules_reject_newer_permissions_and_fields() {
    let text = r#"roles.r = [{ may = ["download"], keyspace = "all", prefix = "fr/" }]"#;
    let error = read(text).unwrap_err().to_string();
    assert!(error.contains("cannot represent"), "{error}");
    let json = toml::from_str::<new::Rules>(text).unwrap().to_json();
    assert!(Rules::from_json(json.as_bytes()).is_err());
    assert!("upload".parse::<Verb>().is_err());

    assert!(from_value::<Grant>(json!({"may": ["get"], "newer": 1})).is_err());
    assert!(from_value::<User>(json!({"newer": 1})).is_err());
}
