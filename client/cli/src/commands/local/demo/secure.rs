//! The additions of `hansa demo --secure`: certificates, users, encrypted stores, a key prefix whose data must stay in
//! one region, and values that can be erased by destroying their encryption key.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use hansa_certs::Kind;
use hansa_client::{Admin, Certs};
use hansa_node::access::Rules;
use hansa_node::cipher::fresh_secret;

use super::shape::REGIONS;
use crate::commands::security::authority::{self, Authority, HostChanges, Names, USER_DAYS};

/// The name of the certificate directory.
pub(super) const CERTS: &str = "certs";

/// The additional keyspaces of a secure demo, in the syntax of the topology file.
pub(super) const KEYSPACES: [&str; 3] = [
    "name = \"profiles-de\"\ntype = \"register\"\nregions = [\"eu-central\"]\nresidency = \"restricted\"\npart_of = \"profiles\"\nprefix = \"de/\"",
    "name = \"people\"\ntype = \"keys\"",
    "name = \"patients\"\ntype = \"register\"\nencrypted_by = \"people\"",
];

/// The users that get a certificate, besides root.
const USERS: [&str; 2] = ["shop", "auditor"];

const RULES: &str = r#"
roles.shop = [{ may = ["read", "write"], keyspace = "carts", prefix = "eu/" }]
roles.auditor = [{ may = ["audit", "metrics"] }]
roles.monitoring = [{ may = ["metrics"] }]
roles.dynamodb = [
  { may = ["read", "write", "tables"], keyspace = "dynamodb" },
  { may = ["read", "write", "tables"], keyspace = "dynamodb-regional" },
]
users.dynamodb.roles = ["dynamodb"]
users.shop.roles = ["shop"]
users.auditor.roles = ["auditor"]
users.anonymous.roles = ["monitoring"]
"#;

/// How long applying the access rules may take, with the longest round trips that a demo allows.
const APPLY_WITHIN: Duration = Duration::from_secs(30);

/// Creates any missing certificates in the demo's directory, and a key file for each region's encryption at rest.
pub(super) fn prepare(dir: &Path) -> Result<Certs> {
    let certs = dir.join(CERTS);
    let topology = dir.join("topology.toml");
    let made = authority::create(&topology, None, &certs, HostChanges::default()).and_then(|_| {
        let authority = Authority::read(&certs)?;
        let mut new = USERS.into_iter().filter(|it| !authority.has(it));
        new.try_for_each(|name| {
            authority.make(
                name,
                &Names::of(Kind::User, name, &authority.cluster()?),
                USER_DAYS,
            )
        })
    });
    made.map_err(|error| anyhow!("cannot create the demo's certificates: {error}"))?;
    for path in REGIONS.map(|region| dir.join(format!("{region}.key"))) {
        if !fs::exists(&path)? {
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            file.write_all(&fresh_secret())?;
            file.sync_all()?;
        }
    }
    Ok(Certs::new(certs).user(authority::ROOT))
}

/// Applies the initial access rules through these nodes, unless they already have rules from an earlier run with the same `--data-dir`.
pub(super) async fn apply_rules(urls: impl Iterator<Item = String>, root: &Certs) -> Result<()> {
    for url in urls {
        let node = Admin::connect_with(&url, Some(root), APPLY_WITHIN).await?;
        if node.access(true).await?.version == 0 {
            node.set_access(toml::from_str::<Rules>(RULES)?.to_json())
                .await?;
        }
    }
    Ok(())
}

/// Commands to try in a secure demo.
pub(super) fn hints(hansa: &str) -> String {
    format!(
        "\
This demo has the users root, shop and auditor. Try the security features:
  {hansa} access show
  {hansa} kv add carts us/1 amber --user shop
  {hansa} kv get profiles de/ada --region us-east --stay
  {hansa} residency verify --user auditor
  {hansa} kv put patients ada Lyon && {hansa} erase people ada
  {hansa} audit read --user auditor
"
    )
}
