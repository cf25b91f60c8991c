//! Tests of shared hosts in node certificates, and of reusing a CA for another cluster.

use std::fs;
use std::time::SystemTime;

use hansa_certs::chain::Chain;
use tempfile::TempDir;

use super::{Authority, HostChanges, create, held, parse_host};

/// Runs `create` for these nodes. Node `a` has the address `a.example`, and so on.
fn issue(
    place: &TempDir,
    nodes: &[&str],
    add: &[&str],
    remove: &[&str],
) -> Result<Vec<String>, String> {
    let mut text = "cluster_id = 'prod'\nepoch = 1\n".to_owned();
    for node in nodes {
        let addresses =
            format!("peer_address = '{node}.example:1', client_address = '{node}.example:2'");
        text += &format!(
            "[[regions]]\nname = 'region-{node}'\nnodes = [{{ name = '{node}', {addresses} }}]\n"
        );
    }
    text += "[[keyspaces]]\nname = 'first'\ntype = 'register'\n";
    let topology = place.path().join("topology.toml");
    fs::write(&topology, text).unwrap();
    let parse = |hosts: &[&str]| -> Vec<String> {
        hosts.iter().map(|it| parse_host(it).unwrap()).collect()
    };
    let (add, remove) = (parse(add), parse(remove));
    let changes = HostChanges {
        add: &add,
        remove: &remove,
    };
    create(&topology, None, &place.path().join("certs"), changes).map_err(|it| it.to_string())
}

/// The owners of the certificates that contain this host.
fn owners(place: &TempDir, host: &str) -> Vec<String> {
    let mut all = held(&place.path().join("certs")).unwrap();
    all.retain(|one| one.names.all.iter().any(|it| it == host));
    all.into_iter().map(|it| it.file).collect()
}

#[test]
fn host_is_normalized() {
    for (text, expected) in [
        ("DynamoDB.Example.com", "dynamodb.example.com"),
        ("us-east-dynamodb.hansa", "us-east-dynamodb.hansa"),
        ("balancer", "balancer"),
        ("10.1.0.5", "10.1.0.5"),
        ("FD00:0:0::5", "fd00::5"),
    ] {
        assert_eq!(parse_host(text).unwrap(), expected);
    }
}

#[test]
fn malformed_host_or_identity_is_rejected() {
    let (long_label, long_name) = ("a".repeat(64), ["abc"; 64].join("."));
    for text in [
        "",
        "a..b",
        "-a.example",
        "a b",
        "b\u{fc}cher.example",
        "https://db.example",
        "db.example:8001",
        "[::1]",
        "10.1.0.256",
        "0.0.0.0",
        &long_label,
        &long_name,
        "b.node.prod.hansa.internal",
        "B.Node.Prod.Hansa.Internal",
        "b.node.prod.hansa.internal.",
        "*.node.prod.hansa.internal",
        "root.user.prod.hansa.internal",
    ] {
        assert!(parse_host(text).is_err(), "{text}");
    }
}

#[test]
fn shared_hosts_keep_the_ca_and_stay_until_they_are_removed() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().join("certs");
    let (two, three) = (["a", "b"], ["a", "b", "c"]);
    issue(&place, &two, &[], &[]).unwrap();
    let ca = fs::read(dir.join("ca.crt")).unwrap();

    let hosts = ["DB.example", "FD00:0::5", "localhost"];
    assert_eq!(issue(&place, &two, &hosts, &[]).unwrap(), two);
    assert!(issue(&place, &two, &hosts, &[]).unwrap().is_empty());
    assert_eq!(issue(&place, &three, &[], &[]).unwrap(), ["c"]);
    assert!(Authority::read(&dir).and_then(|it| it.renew()).is_ok());
    assert_eq!(owners(&place, "db.example"), three);
    assert_eq!(fs::read(dir.join("ca.crt")).unwrap(), ca);

    for owner in three {
        let chain = Chain::read(&dir, owner).unwrap();
        for node in three {
            let verified = chain.verify_node(node, Some("prod"), SystemTime::now());
            assert_eq!(verified.is_ok(), node == owner, "{owner} as {node}");
        }
    }

    assert_eq!(issue(&place, &three, &[], &["db.example"]).unwrap(), three);
    assert!(owners(&place, "db.example").is_empty());
    assert_eq!(owners(&place, "fd00::5"), three);
}

#[test]
fn invalid_change_of_hosts_changes_no_certificate() {
    let place = tempfile::tempdir().unwrap();
    let nodes = ["a", "b"];
    issue(&place, &nodes, &[], &[]).unwrap();
    let error = issue(&place, &nodes, &["db.example", "A.example"], &[]).unwrap_err();
    assert!(error.contains("address of node a"), "{error}");
    let error = issue(&place, &nodes, &["db.example"], &["db.example"]).unwrap_err();
    assert!(error.contains("both add and remove"), "{error}");
    assert!(issue(&place, &nodes, &[], &[]).unwrap().is_empty());

    let file = place.path().join("certs/hosts.txt");
    fs::write(file, "b.node.prod.hansa.internal\n").unwrap();
    let error = issue(&place, &nodes, &[], &[]).unwrap_err();
    assert!(error.contains("identify nodes and users"), "{error}");
    assert_eq!(owners(&place, "b.node.prod.hansa.internal"), ["b"]);
}

#[test]
fn replacement_cluster_keeps_the_authority_but_rejects_the_old_nodes() {
    let place = TempDir::new().unwrap();
    issue(&place, &["a"], &["balancer"], &[]).unwrap();
    let [topology, old, new] = ["topology.toml", "certs", "new"].map(|it| place.path().join(it));
    let none = HostChanges::default();
    let error = create(&topology, Some(&old), &new, none)
        .unwrap_err()
        .to_string();
    assert!(error.contains("another cluster_id"), "{error}");

    let text = fs::read_to_string(&topology).unwrap();
    fs::write(&topology, text.replace("'prod'", "'prod-2'")).unwrap();
    let inherit = || create(&topology, Some(&old), &new, none).unwrap();
    assert_eq!(inherit(), ["a", "root"]);
    assert!(inherit().is_empty());
    assert!(create(&topology, None, &new, none).unwrap().is_empty());
    let [old_ca, new_ca] = [&old, &new].map(|it| fs::read(it.join("ca.crt")).unwrap());
    assert_eq!(old_ca, new_ca);
    assert_eq!(Authority::read(&new).unwrap().cluster().unwrap(), "prod-2");
    let issued = held(&new).unwrap();
    assert!(issued[0].names.all.iter().any(|it| it == "balancer"));
    assert_eq!(issued[1].names.all, ["root.user.prod-2.hansa.internal"]);
    for (dir, is_accepted) in [(&new, true), (&old, false)] {
        let chain = Chain::read(dir, "a").unwrap();
        let verified = chain.verify_node("a", Some("prod-2"), SystemTime::now());
        assert_eq!(verified.is_ok(), is_accepted);
    }
}

#[test]
fn replacement_cluster_gets_no_files_if_its_hosts_are_invalid() {
    let place = TempDir::new().unwrap();
    issue(&place, &["a", "b"], &["balancer"], &[]).unwrap();
    let [topology, old, new] = ["topology.toml", "certs", "new"].map(|it| place.path().join(it));
    let text = fs::read_to_string(&topology).unwrap();
    let text = text.replace("'prod'", "'prod-2'");
    fs::write(&topology, text.replace("b.example", "balancer")).unwrap();
    let (node, balancer) = (["a.example".to_owned()], ["balancer".to_owned()]);
    let cases: [(&[String], &[String], &str); 3] = [
        (&[], &[], "address of node b"),
        (&node, &balancer, "address of node a"),
        (&node, &node, "both add and remove"),
    ];
    for (add, remove, expected) in cases {
        let changes = HostChanges { add, remove };
        let error = create(&topology, Some(&old), &new, changes).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!new.exists() && !place.path().join("new.ca.key").exists());
    }

    let changes = HostChanges {
        add: &[],
        remove: &balancer,
    };
    let made = create(&topology, Some(&old), &new, changes).unwrap();
    assert_eq!(made, ["a", "b", "root"]);
}
