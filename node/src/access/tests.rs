//! Unit tests of the access rules, with a simulated clock.

use axum::http::{Extensions, HeaderMap};
use hansa_consistency::clock::Now;
use hansa_consistency::key::{KeyspaceId, RegionId};
use tempfile::TempDir;

use super::grant::{Need, Verb};
use super::rules::Rules;
use super::*;
use crate::limits::{GRANTS_MAX, ROLES_MAX, TOKENS_MAX};
use crate::mutant::{DiskMutant, holds_unless};
use crate::residency::tests::names;

fn read(text: &str) -> Result<Rules, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let mut rules = Rules::default()
        .replaced_by(file.path(), &names())
        .map_err(|it| it.to_string())?;
    rules.version = 1;
    Ok(rules)
}

fn open(dir: &TempDir) -> Access {
    Access::open(
        LiveNames::new(names()),
        NodeId(0),
        dir.path().join("access"),
    )
}

/// Rules with one grant for the user `a_b`, whose name is not a valid DNS label.
fn rules(grant: &str, user: &str) -> Rules {
    read(&format!(
        "roles.r = [{{ {grant} }}]\n[users.a_b]\nroles = [\"r\"]\n{user}"
    ))
    .unwrap()
}

fn applying(rules: &Rules) -> Access {
    let dir = tempfile::tempdir().unwrap();
    open(&dir).take(rules).unwrap();
    open(&dir)
}

fn at(seconds: u64) -> Now {
    Now {
        monotonic: Duration::from_secs(seconds),
        wall_ms: seconds * 1000,
    }
}

fn user() -> Credentials {
    Credentials::secured(Who::User(hansa_certs::names::label("a_b").into()), None)
}

fn gets(access: &Access, shown: &Credentials, seconds: u64) -> Result<(), Denial> {
    access
        .identify(shown, at(seconds))
        .check(&names(), Need::to(Verb::Get))
}

const GET: &str = r#"may = ["get"]"#;

#[test]
fn each_optional_field_of_a_grant_restricts_what_the_grant_allows() {
    for (narrowed, whole, part) in [
        (r#"keyspace = "all""#, true, true),
        (r#"keyspace = "de""#, false, true),
        (r#"held_in = ["eu"]"#, false, true),
        (r#"from = ["eu"]"#, true, true),
        (r#"from = ["us"]"#, false, false),
        ("from = []", false, false),
        (r#"prefix = "fr/""#, true, false),
        (r#"levels = ["eventual"]"#, false, false),
    ] {
        let principal =
            applying(&rules(&format!("{GET}, {narrowed}"), "")).identify(&user(), at(0));
        let need = Need {
            level: Some(GrantLevel::Strong),
            ..Need::to(Verb::Get)
        };
        let may = |id, key| {
            principal
                .check(&names(), need.of(KeyspaceId(id), key))
                .is_ok()
        };
        assert_eq!(
            (may(0, b"fr/1"), may(1, b"de/1")),
            (whole, part),
            "{narrowed}"
        );
    }
}

#[test]
fn grant_rejects_a_missing_value_that_would_widen_it() {
    for (limit, field) in [
        (r#"prefix = """#, "prefix"),
        (r#"keyspace = """#, "keyspace"),
        (r#"keyspace = "all", fields = []"#, "fields"),
        (r#"from = [""]"#, "from"),
        (r#"held_in = [""]"#, "held_in"),
    ] {
        let error = read(&format!("roles.r = [{{ {GET}, {limit} }}]")).unwrap_err();
        assert!(error.contains(&format!("roles.r[0].{field}")), "{error}");
    }
    for field in ["keyspace", "prefix", "levels", "from", "held_in", "fields"] {
        let grant = serde_json::json!({"may": ["get"], field: null});
        let json = serde_json::json!({"format": 1, "version": 0, "roles": {"r": [grant]}});
        let error = Rules::from_json(json.to_string().as_bytes()).unwrap_err();
        assert!(error.contains("null"), "{field}: {error}");
    }
}

#[test]
fn stored_empty_prefix_keeps_its_meaning_and_blocks_only_a_file_that_has_it() {
    let json = r#"{"format":1,"version":1,"roles":{"r":[{"may":["get"],"prefix":""}]},"users":{"a_b":{"roles":["r"]}}}"#;
    let stored = Rules::from_json(json.as_bytes()).unwrap();
    let need = Need::to(Verb::Get).of(KeyspaceId(0), b"fr/1");
    let principal = applying(&stored).identify(&user(), at(0));
    assert!(principal.check(&names(), need).is_ok());
    // A change of tokens sends the stored grants back.
    assert!(stored.problems_added_to(&stored, &names()).is_empty());
    let added = stored.problems_added_to(&Rules::default(), &names());
    assert_eq!(added.len(), 1);

    let apply = |rules: &Rules| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, toml::Table::try_from(rules).unwrap().to_string()).unwrap();
        stored.replaced_by(file.path(), &names()).ok()
    };
    assert_eq!(apply(&stored), None);
    let shown = stored.without_empty_prefixes();
    assert_eq!(apply(&shown), Some(rules(GET, "")));
}

#[test]
fn user_is_denied_only_while_its_region_is_missing_from_the_topology() {
    let mut outdated = names().described().clone();
    outdated.topology.regions.truncate(1);
    for keyspace in &mut outdated.topology.keyspaces {
        keyspace.regions.retain(|it| it == "eu");
    }
    let live = LiveNames::new(Arc::new(outdated.names().unwrap()));
    let dir = tempfile::tempdir().unwrap();
    let access = Access::open(live.clone(), NodeId(0), dir.path().join("access"));
    access.take(&rules(GET, r#"region = "us""#)).unwrap();
    assert_eq!(
        gets(&access, &user(), 0),
        Err(Denial::UnknownRegion("us".to_owned()))
    );

    live.publish(names());
    assert_eq!(gets(&access, &user(), 0), Ok(()));
    let caller = access.identify(&user(), at(0)).region;
    let restricted = Need::to(Verb::Get).of(KeyspaceId(1), b"de/1");
    assert_eq!(
        restricted.barred_by(&names(), [RegionId(0), caller]),
        Some(KeyspaceId(1))
    );
}

#[test]
fn user_in_an_unknown_region_does_not_count_as_an_administrator() {
    let text = "roles.r = [{ may = [\"access\"] }]\nusers.anonymous.roles = [\"r\"]";
    let mut rules = read(text).unwrap();
    assert!(rules.can_be_changed_without_certificate(&names(), RegionId(0), 0));
    rules.users.get_mut(ANONYMOUS).unwrap().region = Some("mars".to_owned());
    assert!(!rules.can_be_changed_without_certificate(&names(), RegionId(0), 0));
}

#[test]
fn rules_change_counts_as_a_revocation_only_if_it_just_removes_tokens() {
    let mut current = rules(r#"may = ["access"]"#, "");
    let tokens = [(); 3].map(|()| Token::fresh("a_b", 100).0);
    current.users.get_mut("a_b").unwrap().tokens = tokens[..2].to_vec();
    let keeping = |kept: &[Token]| {
        let mut next = current.clone();
        next.version += 1;
        next.users.get_mut("a_b").unwrap().tokens = kept.to_vec();
        next
    };
    for (kept, is_revocation, has_administrator) in [
        (0..0, true, false),
        (1..2, true, true),
        (0..2, false, true),
        (1..3, false, true),
    ] {
        let next = keeping(&tokens[kept]);
        assert_eq!(next.only_revokes_tokens_of(&current), is_revocation);
        assert_eq!(
            next.has_administrator_without_certificate(&names(), 0),
            has_administrator
        );
    }
    let (mut without_roles, mut without_users) = (keeping(&[]), keeping(&[]));
    without_roles.roles.clear();
    without_users.users.clear();
    assert!(!without_roles.only_revokes_tokens_of(&current));
    assert!(!without_users.only_revokes_tokens_of(&current));
}

#[test]
fn grant_with_a_prefix_does_not_cover_a_shorter_prefix() {
    holds_unless(DiskMutant::PrefixEndIgnored, || {
        let principal =
            applying(&rules(r#"may = ["read"], prefix = "eu/""#, "")).identify(&user(), at(0));
        principal
            .check(&names(), Need::to(Verb::Scan).of(KeyspaceId(0), b"eu"))
            .is_err()
    });
}

#[test]
fn token_is_rejected_after_it_expires_and_over_remote_plaintext() {
    let (mut rules, (token, text)) = (rules(GET, ""), Token::fresh("a_b", 100));
    rules.users.get_mut("a_b").unwrap().tokens.push(token);
    assert!(!rules.to_json().contains(&text));
    let from = |address: [u8; 4]| {
        let (mut extensions, mut headers) = (Extensions::new(), HeaderMap::new());
        extensions.insert(Credentials::plain(Who::Anybody, address.into()));
        headers.insert("authorization", format!("bearer  {text}").parse().unwrap());
        Credentials::of(&extensions, &headers)
    };
    let said = |address, seconds| format!("{:?}", gets(&applying(&rules), &from(address), seconds));
    assert_eq!(said([127, 0, 0, 1], 99), "Ok(())");
    assert!(said([127, 0, 0, 1], 100).contains("has expired"));
    assert!(said([192, 0, 2, 1], 99).contains("revoke it"));
}

#[test]
fn rate_limit_reports_the_exact_wait_and_is_shared_by_all_connections() {
    let access = applying(&rules(GET, "rate = 4"));
    let spend = |ms| {
        access
            .identify(&user(), at(0))
            .spend(Duration::from_millis(ms))
    };
    assert!((0..4).all(|_| spend(9000).is_ok()));
    assert_eq!(
        spend(9100),
        Err(Denial::Limited(Duration::from_millis(150)))
    );
    assert_eq!(spend(9250), Ok(()));
    assert_eq!(
        access.identify(&user(), at(0)).caller,
        access.identify(&user(), at(0)).caller
    );
}

#[test]
fn user_with_an_offline_limit_is_denied_if_the_rules_were_not_confirmed_within_it() {
    let access = applying(&rules(GET, r#"offline = "1h""#));
    assert_eq!(gets(&access, &user(), 0), Err(Denial::Unconfirmed));
    access.confirm(at(10).monotonic);
    assert_eq!(
        [15, 21].map(|it| access.needs_confirmation(at(it).monotonic)),
        [false, true]
    );
    assert_eq!(
        [3610, 3611].map(|it| gets(&access, &user(), it).is_ok()),
        [true, false]
    );
}

#[test]
fn rules_are_never_downgraded_and_a_damaged_copy_admits_only_root() {
    let (dir, anybody) = (
        tempfile::tempdir().unwrap(),
        Credentials::secured(Who::Anybody, None),
    );
    assert_eq!(gets(&open(&dir), &user(), 0), Err(Denial::Unknown));
    assert_eq!(gets(&open(&dir), &anybody, 0), Ok(()));
    open(&dir).take(&rules(GET, "")).unwrap();
    open(&dir).take(&Rules::default()).unwrap();
    assert_eq!(open(&dir).version(), Some(1));
    for damaged in ["", "{}", r#"{"format":2,"version":1}"#] {
        fs::write(dir.path().join("access"), damaged).unwrap();
        assert_eq!(gets(&open(&dir), &anybody, 0), Err(Denial::Unknown));
        assert_eq!(
            gets(
                &open(&dir),
                &Credentials::secured(Who::User(ROOT.into()), None),
                0
            ),
            Ok(())
        );
    }
}

#[test]
fn rules_file_errors_report_their_line() {
    for (line, why) in [
        (r#"roles.r = [{ may = ["fly"] }]"#, "unknown variant `fly`"),
        (
            r#"roles.r = [{ may = ["get"], prefx = "a" }]"#,
            "unknown field `prefx`",
        ),
        (
            r#"roles.r = [{ may = ["get"], keyspace = "*" }]"#,
            "no keyspace `*`",
        ),
        (
            r#"roles.r = [{ may = ["get"], from = ["mars"] }]"#,
            "no region `mars`",
        ),
        (
            r#"roles.r = [{ may = ["access"], prefix = "a" }]"#,
            "the whole cluster",
        ),
        (r#"users.u.roles = ["r"]"#, "no role `r`"),
        (r#"users.u.offline = "soon""#, "the duration is invalid"),
        ("users.u.rate = 0", "cannot be 0"),
        ("users.root.rate = 1", "always has all permissions"),
        ("users.Ada.rate = 1", "the name is not valid"),
        (r#"denied = ["abc"]"#, "not a valid fingerprint"),
    ] {
        let said = read(&format!("# Rules.\n{line}")).unwrap_err();
        assert!(
            said.contains(why) && said.contains("line 2"),
            "{line}: {said}"
        );
    }
}

#[test]
fn rules_change_is_rejected_only_for_the_problems_that_it_adds() {
    // The topology has neither the keyspace `gone` nor the region `mars`.
    const GONE: &str = r#"{ may = ["read", "write"], keyspace = "gone", from = ["mars"] }"#;
    const VALID: &str = r#"{ may = ["get"] }"#;
    let file = |grants: &[&str], more: &str| {
        let grants = grants.join(", ");
        format!("roles.r = [{grants}]\nusers.u.region = \"mars\"\n{more}")
    };
    let current: Rules = toml::from_str(&file(&[VALID, GONE], "")).unwrap();
    let (narrowed, renamed) = (
        GONE.replace(r#", "write""#, ""),
        GONE.replace("gone", "typo"),
    );
    for (text, is_accepted) in [
        (file(&[VALID, GONE], ""), true),
        (file(&[GONE], ""), true),
        (file(&[VALID, narrowed.as_str()], ""), true),
        (file(&[VALID, GONE], "users.v.rate = 1"), true),
        (file(&[GONE, GONE], ""), false),
        (file(&[VALID, renamed.as_str()], ""), false),
        (file(&[VALID], &format!("roles.s = [{GONE}]")), false),
        (file(&[VALID, GONE], r#"users.v.region = "mars""#), false),
    ] {
        let path = tempfile::NamedTempFile::new().unwrap();
        fs::write(&path, &text).unwrap();
        let next = current.replaced_by(path.path(), &names());
        assert_eq!(next.is_ok(), is_accepted, "{text}: {next:?}");
    }
}

#[test]
fn rules_that_name_a_dropped_keyspace_can_be_stored_again() {
    let text = r#"roles.r = [{ may = ["read"], keyspace = "gone" }]"#;
    let rules: Rules = toml::from_str(text).unwrap();
    holds_unless(DiskMutant::AllRulesValidated, || {
        rules.problems_added_to(&rules, &names()).is_empty()
    });
}

#[test]
fn rules_can_reach_each_size_limit_but_not_exceed_it() {
    let base = rules(GET, "");
    let holds = |(roles, grants, users, tokens)| {
        let (mut rules, mut user) = (base.clone(), base.users["a_b"].clone());
        user.tokens = vec![Token::fresh("u", 2_000_000_000).0; tokens];
        rules.roles.extend(
            (1..roles).map(|it| (format!("r{it}"), vec![base.roles["r"][0].clone(); grants])),
        );
        rules
            .users
            .extend((0..users).map(|it| (format!("user-{it}"), user.clone())));
        rules.problems(&names()).is_empty()
    };
    assert!(
        [(ROLES_MAX, 1, 1, TOKENS_MAX), (2, GRANTS_MAX, 1500, 1)]
            .into_iter()
            .all(holds)
    );
    let beyond = [
        (ROLES_MAX + 1, 1, 1, 1),
        (2, GRANTS_MAX + 1, 1, 1),
        (1, 1, 15_000, 1),
        (1, 1, 1, TOKENS_MAX + 1),
    ];
    assert!(!beyond.into_iter().any(holds));
}

#[test]
fn a_grant_accepts_the_level_regional_and_stores_it_as_strong() {
    let rules = |level: &str| {
        let text = format!(r#"roles.r = [{{ may = ["get"], levels = ["{level}"] }}]"#);
        read(&text).unwrap().to_json()
    };
    assert_eq!(rules("regional"), rules("strong"));
    assert_eq!("regional".parse::<GrantLevel>(), Ok(GrantLevel::Strong));
}

#[test]
fn fields_are_the_union_of_the_grants_for_a_key_permission_and_level() {
    let text = r#"roles.r = [
          { may = ["read"], keyspace = "all", fields = ["town"] },
          { may = ["get"], keyspace = "all", prefix = "fr/", fields = ["age"] },
          { may = ["get"], keyspace = "all", levels = ["strong"], fields = ["score"] },
          { may = ["get"], keyspace = "all", prefix = "open/" },
        ]
        users.a_b = { roles = ["r"], purpose = "marketing" }"#;
    let principal = applying(&read(text).unwrap()).identify(&user(), at(0));
    assert!(principal.has_field_grants());
    assert_eq!(principal.purpose.as_deref(), Some("marketing"));
    let (eventual, strong) = (GrantLevel::Eventual, GrantLevel::Strong);
    for (verb, key, level, expected) in [
        (Verb::Get, "us/1", eventual, Some(vec!["town"])),
        (Verb::Get, "fr/1", eventual, Some(vec!["age", "town"])),
        (Verb::Scan, "fr/1", eventual, Some(vec!["town"])),
        (Verb::Get, "us/1", strong, Some(vec!["score", "town"])),
        (Verb::Put, "us/1", eventual, Some(Vec::new())),
        (Verb::Get, "open/1", eventual, None),
    ] {
        let need = Need {
            level: Some(level),
            ..Need::to(verb).of(KeyspaceId(0), key.as_bytes())
        };
        let expected = expected.map_or(fields::Fields::All, |it| {
            fields::Fields::Only(it.into_iter().collect())
        });
        assert_eq!(principal.fields(&names(), need), expected, "{verb} {key}");
    }
}

#[test]
fn invalid_fields_and_purposes_are_reported() {
    for (grant, problem) in [
        (r#"may = ["get"], fields = ["a"]"#, "must name its keyspace"),
        (r#"may = ["get"], keyspace = "all", fields = []"#, "empty"),
        (
            r#"may = ["get"], keyspace = "all", fields = [""]"#,
            "0 bytes",
        ),
        (
            r#"may = ["backup"], keyspace = "all", fields = ["a"]"#,
            "`backup` cannot",
        ),
        (
            r#"may = ["erase"], keyspace = "all", fields = ["a"]"#,
            "`erase` cannot",
        ),
        (
            r#"may = ["download"], keyspace = "all", fields = ["a"]"#,
            "`download` cannot",
        ),
    ] {
        let error = read(&format!("roles.r = [{{ {grant} }}]")).unwrap_err();
        assert!(error.contains(problem), "{grant}: {error}");
    }
    let error = read(r#"users.a = { purpose = "Direct Mail" }"#).unwrap_err();
    assert!(error.contains("the name is not valid"), "{error}");
}

#[test]
fn user_who_can_put_a_partly_hidden_register_gets_a_warning() {
    for (other, count) in [
        (r#"may = ["status"]"#, 0),
        (r#"may = ["put"]"#, 1),
        (
            r#"may = ["put"], keyspace = "all", prefix = "fr/a", fields = ["a"]"#,
            0,
        ),
        (r#"may = ["put"], prefix = "us/""#, 0),
        (r#"may = ["put", "get"]"#, 0),
    ] {
        let limited = r#"may = ["read"], keyspace = "all", prefix = "fr/", fields = ["a"]"#;
        let text = format!("roles.r = [{{ {limited} }}, {{ {other} }}]\nusers.a.roles = [\"r\"]");
        let warnings = read(&text).unwrap().field_warnings(&names());
        assert_eq!(warnings.len(), count, "{other}");
    }
}

#[test]
fn misleading_field_grants_get_a_warning() {
    let put = r#"{ may = ["put"], keyspace = "all", fields = ["a"] }"#;
    let get =
        |field: &str| format!(r#"{{ may = ["get"], keyspace = "all", fields = ["{field}"] }}"#);
    for (grants, expected) in [
        (put.to_owned(), None),
        (format!(r#"{put}, {{ may = ["read", "put"] }}"#), None),
        (put.replace("put", "delete"), Some("`delete` has no effect")),
        (get("*"), Some("is not a pattern")),
        (get("register:town"), Some("write `town`")),
        (get("geo:town"), None),
    ] {
        let text = format!("roles.r = [{grants}]\nusers.a.roles = [\"r\"]");
        let warnings = read(&text).unwrap().field_warnings(&names());
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{grants}");
        assert!(
            warnings.concat().contains(expected.unwrap_or_default()),
            "{warnings:?}"
        );
    }
}
