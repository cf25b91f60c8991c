//! Tests of `download` and `upload` grants.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Now;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_proto::v1;

use crate::access::grant::{Need, Verb};
use crate::access::rules::Rules;
use crate::access::{Access, Credentials, Denial, Principal, ROOT, Token, Who};
use crate::settings::{LiveNames, Names, TopologySpec};

const TOPOLOGY: &str = r#"cluster_id = "c"
    epoch = 1
    regions = [
      { name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
      { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] },
    ]
    keyspaces = [
      { name = "catalog", type = "register" },
      { name = "orders", type = "register" },
      { name = "stock", type = "counter" },
      { name = "visits", type = "counter", ttl = "1h" },
      { name = "tags", type = "set" },
      { name = "carts", type = "map" },
      { name = "seats", type = "quota" },
      { name = "locks", type = "register", mixing = "strong_only", default_level = "strong" },
      { name = "people", type = "keys", regions = ["eu"] },
      { name = "letters", type = "register", encrypted_by = "people" },
      { name = "users", type = "register" },
      { name = "de", type = "register", regions = ["eu"], residency = "restricted", part_of = "users", prefix = "de/" },
      { name = "vip", type = "register", encrypted_by = "people", part_of = "users", prefix = "shop-1/vip/" },
    ]"#;

const SHOP: &str = r#"
    { may = ["download"], keyspace = "catalog" },
    { may = ["upload"], keyspace = "orders", prefix = "{user}/" },
    { may = ["download", "upload"], keyspace = "stock", prefix = "{user}/" }"#;

fn names() -> Arc<Names> {
    let described = TopologySpec::from_text("t".as_ref(), TOPOLOGY).unwrap();
    Arc::new(described.names().unwrap())
}

/// Unvalidated rules in which the user `shop-1` has the role `shop` with these grants.
fn rules(grants: &str, more: &str) -> Rules {
    let text =
        format!("version = 7\nroles.shop = [{grants}]\nusers.shop-1.roles = [\"shop\"]\n{more}");
    toml::from_str(&text).unwrap()
}

/// The rules with `count` copies of the user `shop-1`, named `shop-1`, `shop-2` and so on.
fn with_shops(mut rules: Rules, count: usize) -> Rules {
    let user = rules.users["shop-1"].clone();
    let shops = (1..=count).map(|it| (format!("shop-{it}"), user.clone()));
    rules.users.extend(shops);
    rules
}

fn problems(rules: &Rules) -> Vec<String> {
    let found = rules.problems(&names());
    found.iter().map(ToString::to_string).collect()
}

fn applying(rules: &Rules) -> Access {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access");
    let access = Access::open(LiveNames::new(names()), NodeId(0), path);
    access.take(rules).unwrap();
    access
}

fn caller(rules: &Rules, name: &str) -> Principal {
    let now = Now {
        monotonic: Duration::ZERO,
        wall_ms: 0,
    };
    applying(rules).identify(&Credentials::secured(Who::User(name.into()), None), now)
}

fn links(rules: &Rules) -> Vec<v1::KeyspaceLink> {
    caller(rules, "shop-1").links(&names()).1
}

fn prefixes(list: &[&'static str]) -> Vec<Bytes> {
    list.iter().copied().map(Bytes::from).collect()
}

#[test]
fn link_grants_expand_the_user_name_and_allow_nothing_else() {
    let grants = format!(r#"{SHOP}, {{ may = ["get"], keyspace = "tags", prefix = "{{user}}/" }}"#);
    let rules = rules(&grants, "");
    assert_eq!(problems(&rules), Vec::<String>::new());
    let (names, shop) = (names(), caller(&rules, "shop-1"));
    for (verb, keyspace, key, is_allowed) in [
        (Verb::Download, "catalog", "", true),
        (Verb::Upload, "catalog", "tea", false),
        (Verb::Get, "catalog", "tea", false),
        (Verb::Scan, "catalog", "", false),
        (Verb::Upload, "orders", "shop-1/9", true),
        (Verb::Upload, "orders", "shop-17/9", false),
        (Verb::Upload, "orders", "{user}/9", false),
        (Verb::Download, "orders", "shop-1/", false),
        (Verb::Put, "orders", "shop-1/9", false),
        (Verb::Download, "stock", "shop-1/", true),
        (Verb::Download, "stock", "shop-1", false),
        (Verb::Get, "tags", "{user}/9", true),
        (Verb::Get, "tags", "shop-1/9", false),
    ] {
        let (id, ..) = names.keyspace(keyspace).unwrap();
        let checked = shop.check(&names, Need::to(verb).of(id, key.as_bytes()));
        assert_eq!(checked.is_ok(), is_allowed, "{verb} {keyspace} {key}");
    }
    assert_eq!(shop.check(&names, Need::to(Verb::Link)), Ok(()));
    assert!(shop.check(&names, Need::to(Verb::Status)).is_err());

    let warnings = rules.warnings();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].starts_with("roles.shop[3].prefix"));
}

#[test]
fn link_permission_cannot_be_written_and_follows_only_from_download_or_upload() {
    let error = "link".parse::<Verb>().unwrap_err().to_string();
    assert!(error.contains("`upload`"), "{error}");
    assert_eq!(error.matches("`link`").count(), 1, "{error}");
    assert!(toml::from_str::<Rules>(r#"roles.r = [{ may = ["link"] }]"#).is_err());

    let others = r#"{ may = ["read", "write", "backup", "erase", "operate", "access"] }"#;
    let shop = caller(&rules(others, ""), "shop-1");
    for verb in [Verb::Download, Verb::Upload] {
        assert!(shop.check(&names(), Need::to(verb)).is_err());
    }
    let denied = shop.check(&names(), Need::to(Verb::Link));
    assert!(
        matches!(&denied, Err(Denial::NotGranted(why)) if why.contains("no `download` or `upload` grant")),
        "{denied:?}"
    );
}

#[test]
fn link_grants_are_validated_with_one_problem_for_all_sites() {
    #[rustfmt::skip]
    let cases = [
        (r#"["download"], keyspace = "tags""#, ""),
        (r#"["download"], keyspace = "carts", prefix = "eu:{user}:""#, ""),
        (r#"["download"], keyspace = "locks""#, ""),
        (r#"["download"], keyspace = "users", prefix = "de/""#, ""),
        (r#"["upload"], keyspace = "users", prefix = "de/{user}/""#, ""),
        (r#"["upload"], keyspace = "users", prefix = "fr/""#, ""),
        (r#"["download", "get"], keyspace = "tags""#, "`get` cannot be in the same grant"),
        (r#"["download"]"#, "must name its keyspace"),
        (r#"["download"], keyspace = "gone""#, "no keyspace `gone`"),
        (r#"["download"], keyspace = "tags", levels = ["eventual"]"#, "cannot have `levels`"),
        (r#"["download"], keyspace = "tags", at_least = 100"#, "at_least"),
        (r#"["upload"], keyspace = "orders", prefix = "{user}""#, "must be followed"),
        (r#"["upload"], keyspace = "orders", prefix = "{user}-""#, "must be followed"),
        (r#"["upload"], keyspace = "orders", prefix = "{user}/{user}.""#, "must be followed"),
        (r#"["upload"], keyspace = "orders", prefix = "{user}{user}/""#, "must be followed"),
        (r#"["upload"], keyspace = "orders", prefix = "{site}/""#, "unknown placeholder"),
        (r#"["upload"], keyspace = "orders", prefix = "{user/""#, "unmatched brace"),
        (r#"["download", "upload"], keyspace = "orders""#, "both download and upload"),
        (r#"["download"], keyspace = "visits", prefix = "{user}/""#, "has a `ttl`"),
        (r#"["upload"], keyspace = "tags""#, "type set, which edge sites cannot upload"),
        (r#"["upload"], keyspace = "carts""#, "type map, which edge sites cannot upload"),
        (r#"["download"], keyspace = "seats""#, "type quota"),
        (r#"["download"], keyspace = "people""#, "type keys"),
        (r#"["download"], keyspace = "letters""#, "has `encrypted_by`"),
        (r#"["upload"], keyspace = "locks""#, "is `strong_only`"),
        (r#"["download"], keyspace = "de""#, "cannot name a part"),
        (r#"["download"], keyspace = "users""#, "outside the part `de`"),
        (r#"["download"], keyspace = "users", prefix = "{user}/""#, "outside the part `vip`"),
        (r#"["download"], keyspace = "users", prefix = "{user}/vip/""#, "`vip` has `encrypted_by`"),
    ];
    for (grant, why) in cases {
        let found = problems(&with_shops(rules(&format!("{{ may = {grant} }}"), ""), 20));
        let expected = usize::from(!why.is_empty());
        assert_eq!(found.len(), expected, "{grant}: {found:?}");
        assert!(
            found.iter().all(|it| it.contains(why)),
            "{grant}: {found:?}"
        );
    }

    let long = "x".repeat(hansa_consistency::limits::KEY_BYTES_MAX);
    let grant =
        format!(r#"{{ may = ["upload"], keyspace = "orders", prefix = "{{user}}/{long}" }}"#);
    assert!(problems(&rules(&grant, ""))[0].contains("longer than"));

    let found = problems(&rules(SHOP, r#"users.anonymous.roles = ["shop"]"#));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].contains("users.anonymous.roles"), "{found:?}");
}

#[test]
fn registers_have_one_direction_across_all_roles_of_a_user() {
    for (download, is_valid) in [
        ("s", false),
        ("shop-7", false),
        ("{user}/", false),
        ("{user}/status/", false),
        ("shop-7/x", false),
        ("{user}:", true),
        ("status/{user}/", true),
        ("shop-0/", true),
    ] {
        let more = format!(
            r#"roles.more = [{{ may = ["download"], keyspace = "orders", prefix = "{download}" }}]"#
        );
        let mut rules = rules(SHOP, &more);
        assert!(problems(&rules).is_empty(), "no user has both roles");
        let shop = rules.users.get_mut("shop-1").unwrap();
        shop.roles.insert("more".to_owned());
        let found = problems(&with_shops(rules, 1500));
        assert_eq!(found.len(), usize::from(!is_valid), "{download}: {found:?}");
        assert!(found.iter().all(|it| it.contains("roles.shop[1].prefix")));
    }
}

#[test]
fn link_that_became_invalid_does_not_block_the_removal_of_a_site() {
    let grants = format!(r#"{SHOP}, {{ may = ["download"], keyspace = "orders" }}"#);
    let current = with_shops(rules(&grants, ""), 3);
    let mut next = current.clone();
    next.users.remove("shop-1");
    assert_eq!(problems(&next).len(), 1);
    assert!(next.problems_added_to(&current, &names()).is_empty());
}

/// There is little to spare: with a region name of ten characters, 1,485 sites fit.
#[test]
fn rules_fit_1500_sites_with_short_names_and_one_token_each() {
    let mut rules = rules(SHOP, r#"users.shop-1.region = "eu""#);
    let token = Token::fresh("shop-1", 2_000_000_000).0;
    rules.users.get_mut("shop-1").unwrap().tokens.push(token);
    assert_eq!(problems(&with_shops(rules, 1500)), Vec::<String>::new());
}

#[test]
fn links_are_sorted_and_have_no_nested_prefixes() {
    let grants = r#"
        { may = ["upload", "download"], keyspace = "stock", prefix = "{user}/" },
        { may = ["download"], keyspace = "stock", prefix = "{user}/a/" },
        { may = ["download"], keyspace = "stock", prefix = "shop-1/b/" },
        { may = ["download"], keyspace = "stock", prefix = "all/" },
        { may = ["read"], keyspace = "orders" },
        { may = ["download"], keyspace = "catalog", prefix = "tea/" },
        { may = ["download"], keyspace = "catalog" }"#;
    let rules = rules(grants, "");
    let expected = vec![
        v1::KeyspaceLink {
            keyspace: "catalog".to_owned(),
            r#type: "register".to_owned(),
            downloads: prefixes(&[""]),
            ..Default::default()
        },
        v1::KeyspaceLink {
            keyspace: "stock".to_owned(),
            r#type: "counter".to_owned(),
            downloads: prefixes(&["all/", "shop-1/"]),
            uploads: prefixes(&["shop-1/"]),
            ..Default::default()
        },
    ];
    assert_eq!(caller(&rules, "shop-1").links(&names()), (7, expected));
    for name in [ROOT, "stranger"] {
        assert_eq!(caller(&rules, name).links(&names()), (0, Vec::new()));
    }
}

#[test]
fn links_respect_held_in() {
    for (limits, count) in [
        (r#"prefix = "de/", held_in = ["eu"]"#, 1),
        (r#"prefix = "fr/", held_in = ["eu"]"#, 0),
    ] {
        let grant = format!(r#"{{ may = ["download"], keyspace = "users", {limits} }}"#);
        assert_eq!(links(&rules(&grant, "")).len(), count, "{limits}");
    }
}

#[test]
fn link_that_the_topology_does_not_allow_keeps_its_prefixes_and_reports_the_problem() {
    for (keyspace, prefix, type_name, why) in [
        ("gone", "a/", "", "no keyspace `gone`"),
        ("visits", "a/", "counter", "has a `ttl`"),
        ("seats", "a/", "quota", "do not support"),
        ("users", "d", "register", "outside the part `de`"),
        ("orders", "a/", "register", "both download and upload"),
    ] {
        let grant = format!(
            r#"{{ may = ["download", "upload"], keyspace = "{keyspace}", prefix = "{prefix}" }}"#
        );
        let found = links(&rules(&grant, r#"users.shop-1.region = "us""#));
        assert_eq!(found.len(), 1, "{grant}");
        assert_eq!(found[0].r#type, type_name);
        assert_eq!(found[0].downloads, prefixes(&[prefix]));
        assert_eq!(found[0].uploads, prefixes(&[prefix]));
        assert!(found[0].problem.contains(why), "{found:?}");
    }
}

#[test]
fn links_omit_the_prefixes_that_the_users_region_may_not_store() {
    let grants = r#"{ may = ["download"], keyspace = "users", prefix = "de/" },
        { may = ["download"], keyspace = "users", prefix = "fr/" }"#;
    let found = links(&rules(grants, r#"users.shop-1.region = "us""#));
    assert_eq!(found[0].downloads, prefixes(&["fr/"]));
    assert!(found[0].problem.contains("data residency"), "{found:?}");

    let (rules, names) = (rules(grants, ""), names());
    let in_us = rules.links("shop-1", &rules.users["shop-1"], &names, RegionId(1));
    assert_eq!(in_us[0].downloads, prefixes(&["de/", "fr/"]));
    assert!(in_us[0].problem.contains("data residency"), "{in_us:?}");
}

#[test]
fn blocked_uploads_omit_downloads_and_links_that_some_region_accepts() {
    let grants = r#"{ may = ["upload"], keyspace = "locks" }, { may = ["upload"], keyspace = "gone" },
        { may = ["upload"], keyspace = "users", prefix = "de/" }, { may = ["upload"], keyspace = "orders" },
        { may = ["download"], keyspace = "seats" }"#;
    let blocked = |more| {
        let blocked = rules(grants, more).blocked_uploads(&names());
        blocked.into_keys().map(|it| it.0).collect::<Vec<_>>()
    };
    assert_eq!(blocked(""), ["gone", "locks"]);
    assert_eq!(blocked(r#"users.shop-1.region = "eu""#), ["gone", "locks"]);
    assert_eq!(
        blocked(r#"users.shop-1.region = "us""#),
        ["gone", "locks", "users"]
    );
}

#[test]
fn foreign_users_have_the_prefixes_that_their_region_may_not_store() {
    let grants = r#"{ may = ["download"], keyspace = "users", prefix = "de/" }"#;
    let foreign = |more| rules(grants, more).foreign_users(&names());
    assert!(foreign("").is_empty() && foreign(r#"users.shop-1.region = "eu""#).is_empty());
    let found = foreign(r#"users.shop-1.region = "us""#);
    assert_eq!(found[0].links[0].downloads, prefixes(&["de/"]));
}

#[test]
fn site_names_lists_only_users_with_link_grants() {
    let more = "roles.app = [{ may = [\"read\"] }]\nusers.app.roles = [\"app\"]";
    let sites = applying(&with_shops(rules(SHOP, more), 2)).site_names();
    assert_eq!(sites, ["shop-1", "shop-2"]);
    assert!(applying(&rules("", more)).site_names().is_empty());
}
