//! The additions of `hansa demo --sites`: edge *sites* named `shop-1` and up, whose *hub* is the demo's cluster.
//!
//! Each site is a `hansa serve --hub` process. It connects to the first node of its home region through a *link*, a TCP proxy that
//! `hansa admin cut` can disconnect. A site is a user in the hub's access rules, so even a demo without `--secure` sets rules. The
//! sites serve their own clients without TLS in both cases.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use hansa_client::{Admin, Client, Consistency};
use hansa_node::access::Token;
use hansa_node::cipher::fresh_secret;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::DemoArgs;
use super::dynamodb;
use super::files::Files;
use super::launcher::Launcher;
use super::ports::Ports;
use super::ready::{LOOK_EVERY, Nodes};
use super::secure::CERTS;
use super::shape::{REGIONS, Shape, site_home, site_name};

/// The keyspaces that the sites share with the hub, and their types. The sample data already has a keyspace named `stock`.
pub(super) const KEYSPACES: [(&str, &str); 3] = [
    ("catalog", "register"),
    ("orders", "register"),
    ("inventory", "counter"),
];

/// The rows of `catalog`.
const CATALOG: [(&str, &str); 3] = [
    ("amber", "Baltic amber, 40 EUR"),
    ("herring", "Salted herring, 6 EUR"),
    ("wax", "Beeswax, 12 EUR"),
];

/// The number of units of each product that each shop starts with.
const UNITS: i64 = 100;

/// The role of the sites' users. A secure demo already has a role named `shop`.
const ROLE: &str = "site";

/// How long a site's token is valid. A directory from `--data-dir` can be reused much later.
const TOKEN_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

/// The timeout of a request, which covers the longest round trips that a demo allows.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// How long each site may take to become ready. All sites start at once, possibly on a small machine.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Gives the sites access to the hub, loads their sample data, starts them, and waits until they have their keyspaces. `hub` is a
/// client of the hub.
///
/// # Errors
/// If the hub rejects a request, a file cannot be written, or a site exits or does not become ready.
pub(super) async fn start(
    args: &DemoArgs,
    shape: &Shape,
    nodes: &Nodes,
    files: &Files,
    hub: &Client,
    launcher: &mut Launcher,
) -> Result<()> {
    let ports = nodes.ports;
    let granted = grant_access(shape, nodes, files).await;
    granted.context("cannot add the sites to the access rules")?;
    if !files.is_loaded() {
        let loaded = load(hub, ports.sites()).await;
        loaded.context("cannot load the sample data of the sites")?;
    }
    for site in 0..ports.sites() {
        let name = site_name(site);
        let key = files.path().join(format!("{name}.key"));
        if args.secure && !key.exists() {
            write_secret(&key, &fresh_secret())?;
        }
        let path = files.settings(&name);
        fs::write(&path, settings(args, ports, site))
            .with_context(|| format!("cannot write {}", path.display()))?;
        launcher.add(name, files)?;
    }
    for site in 0..ports.sites() {
        wait_until_ready(site, ports, files, launcher).await?;
    }
    Ok(())
}

/// The text of a site's settings file.
fn settings(args: &DemoArgs, ports: Ports, site: usize) -> String {
    let (name, engine) = (site_name(site), &args.engine);
    let (client, metrics) = (ports.site_client(site), ports.site_metrics(site));
    let scheme = if args.secure { "https" } else { "http" };
    let mut text = format!(
        "# Written by `hansa demo`.\nhub = \"{scheme}://{}\"\ntoken_file = \"{name}.token\"\n\
         node = \"{name}\"\ndata_dir = \"{name}\"\nlisten = \"{client}\"\n\
         metrics_listen = \"{metrics}\"\nengine = \"{engine}\"\n",
        ports.site_link(site)
    );
    if args.secure {
        // Writing to a String does not fail, here and below.
        let _ = writeln!(text, "hub_certs = \"{CERTS}\"\nkeys = \"file:{name}.key\"");
    }
    text
}

/// Writes a file that only this user can read.
fn write_secret(path: &Path, secret: &[u8]) -> Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let written = options.open(path).and_then(|mut file| {
        file.write_all(secret)?;
        file.sync_all()
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Adds a user with a token for each site. Keeps the users and roles of an earlier run with the same `--data-dir`.
async fn grant_access(shape: &Shape, nodes: &Nodes, files: &Files) -> Result<()> {
    let connect = |node: usize| async move {
        Admin::connect_with(&nodes.url(node), nodes.certs.as_ref(), REQUEST_TIMEOUT).await
    };
    let admin = connect(0).await?;
    let before: Json = serde_json::from_str(&admin.access(true).await?.rules)?;
    let mut rules = with_roles(before.clone());
    let until = (UNIX_EPOCH.elapsed()? + TOKEN_LIFETIME).as_secs();
    for site in 0..nodes.ports.sites() {
        let name = site_name(site);
        let path = files.path().join(format!("{name}.token"));
        if rules["users"][&name].is_null() || !path.exists() {
            let (token, text) = Token::fresh(&name, until);
            write_secret(&path, format!("{text}\n").as_bytes())?;
            let region = REGIONS[site_home(site)];
            rules["users"][&name] = json!({"roles": [ROLE], "region": region, "tokens": [token]});
        }
    }
    if rules != before {
        admin.set_access(rules.to_string()).await?;
    }
    // Make every node fetch the rules now, so that no node rejects a site's first request.
    for node in 1..shape.nodes() {
        connect(node).await?.access(true).await?;
    }
    Ok(())
}

/// Adds the sites' role to the rules. If the cluster had no rules, callers without credentials keep all permissions.
fn with_roles(mut rules: Json) -> Json {
    if rules["version"] == 0 {
        rules["roles"]["admin"] = json!([
            {"may": ["read", "write", "backup", "erase"]},
            {"may": ["status", "metrics", "operate", "audit", "access"]},
        ]);
        rules["users"]["anonymous"] = json!({"roles": ["admin"]});
        rules["roles"][dynamodb::USER] = json!(
            ["dynamodb", "dynamodb-regional"]
                .map(|it| json!({"may": ["read", "write", "tables"], "keyspace": it}))
        );
        rules["users"][dynamodb::USER] = json!({"roles": [dynamodb::USER]});
    }
    if rules["roles"][ROLE].is_null() {
        rules["roles"][ROLE] = json!([
            {"may": ["download"], "keyspace": "catalog"},
            {"may": ["upload"], "keyspace": "orders", "prefix": "{user}/"},
            {"may": ["download", "upload"], "keyspace": "inventory", "prefix": "{user}/"},
        ]);
    }
    rules
}

/// Writes the catalog and each shop's inventory. An interrupted load can be repeated.
async fn load(hub: &Client, sites: usize) -> Result<()> {
    let level = Consistency::Eventual;
    for (product, description) in CATALOG {
        hub.put("catalog", product, description)
            .level(level)
            .await?;
        for site in 0..sites {
            let key = format!("{}/{product}", site_name(site));
            let found = hub.get("inventory", key.clone()).level(level).await?;
            if found.total().unwrap_or(0) == 0 {
                hub.increment("inventory", key, UNITS).level(level).await?;
            }
        }
    }
    Ok(())
}

async fn wait_until_ready(
    site: usize,
    ports: Ports,
    files: &Files,
    launcher: &mut Launcher,
) -> Result<()> {
    let give_up = Instant::now() + READY_WITHIN;
    while !has_keyspaces(&url(ports, site)).await {
        if let Some((name, how)) = launcher.ended().into_iter().next() {
            bail!(
                "{name} exited during startup ({how}); its log ends with:{}",
                files.log_end(&name)
            );
        }
        if Instant::now() >= give_up {
            let name = site_name(site);
            bail!(
                "{name} has not created its keyspaces after {} s; its log ends with:{}",
                READY_WITHIN.as_secs(),
                files.log_end(&name)
            );
        }
        sleep(LOOK_EVERY).await;
    }
    Ok(())
}

async fn has_keyspaces(url: &str) -> bool {
    let Ok(admin) = Admin::connect(url, Duration::from_secs(1)).await else {
        return false;
    };
    admin.topology().await.is_ok_and(|topology| {
        let exists = |name: &str| topology.keyspaces.iter().any(|it| it.name == name);
        KEYSPACES.into_iter().all(|(name, _)| exists(name))
    })
}

fn url(ports: Ports, site: usize) -> String {
    format!("http://{}", ports.site_client(site))
}

/// The sites' endpoints, and commands that sell at a disconnected shop. Empty without sites. `admin` has the options that
/// `hansa admin cut` needs.
pub(super) fn hints(hansa: &str, ports: Ports, admin: &str) -> String {
    if ports.sites() == 0 {
        return String::new();
    }
    let mut text = "The edge sites are up. Sell at a shop while it is offline:\n".to_owned();
    for site in 0..ports.sites() {
        let (name, home) = (site_name(site), REGIONS[site_home(site)]);
        let _ = writeln!(text, "  # {name}: {}, through {home}", url(ports, site));
    }
    let (name, shop, home) = (site_name(0), url(ports, 0), REGIONS[site_home(0)]);
    let _ = write!(
        text,
        "  {hansa} kv get catalog amber --endpoint {shop}
  {hansa} admin cut {name}{admin}
  {hansa} kv put orders {name}/1001 '2 amber' --endpoint {shop}
  {hansa} kv incr inventory {name}/amber -2 --endpoint {shop}
  {hansa} kv get inventory {name}/amber --region {home}
  {hansa} admin heal {name}{admin}
  {hansa} site list
  {hansa} kv get orders {name}/1001 --region {home}
  {hansa} kv get inventory {name}/amber --region {home}
"
    );
    text
}

#[cfg(test)]
mod tests {
    use hansa_node::settings::{Partial, Settings};

    use super::super::ports::BASE_DEFAULT;
    use super::*;

    fn ports() -> Ports {
        let ports = Ports::new(BASE_DEFAULT, 3, 6).unwrap();
        ports.with_sites(2).unwrap()
    }

    #[test]
    fn generated_site_settings_are_valid_and_use_the_proxy() {
        let folder = tempfile::tempdir().unwrap();
        let (_, token) = Token::fresh("shop-2", 0);
        write_secret(&folder.path().join("shop-2.token"), token.as_bytes()).unwrap();
        fs::create_dir(folder.path().join(CERTS)).unwrap();
        fs::write(folder.path().join(CERTS).join("ca.crt"), "").unwrap();
        for (arguments, hub) in [
            (&[][..], "http://127.0.0.1:7311"),
            (&["--secure"][..], "https://127.0.0.1:7311"),
        ] {
            let args = super::super::tests::parse(arguments).unwrap();
            let text = settings(&args, ports(), 1);
            let file = Partial::file_text(&folder.path().join("shop-2.toml"), &text).unwrap();
            let loaded = Settings::load(Partial::default(), Partial::default(), file).unwrap();
            assert_eq!(loaded.listen.port(), 7152);
            assert_eq!(loaded.keys.is_some(), args.secure);
            assert_eq!(loaded.hub.unwrap().urls, [hub]);
        }
    }

    #[test]
    fn anonymous_callers_get_permissions_only_if_the_cluster_had_no_rules() {
        let rules =
            |version: u64| with_roles(json!({"version": version, "roles": {}, "users": {}}));
        assert_eq!(rules(0)["users"]["anonymous"]["roles"][0], "admin");
        assert_eq!(rules(1)["users"], json!({}));
        assert_eq!(rules(1)["roles"][ROLE][0]["keyspace"], "catalog");
    }

    #[test]
    fn site_hints_list_every_endpoint() {
        let text = hints("hansa", ports(), "");
        assert!(
            text.contains("  # shop-2: http://127.0.0.1:7152, through eu-central\n"),
            "{text}"
        );
        assert!(text.contains("\n  hansa admin cut shop-1\n"), "{text}");
    }
}
