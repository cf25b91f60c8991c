//! Authentication in a cluster with certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hansa_client::{Certs, Client, Consistency};
use hansa_node::limits::{CONNECT_WITHIN, RECONNECT_PAUSE_MAX};
use hansa_node::server::Listeners;
use hansa_node::settings::{Plain, Settings};
use hansa_node::store::Engine;
use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::nodes::{Cluster, PATIENCE, Shape, code, err};

const SHAPE: Shape = Shape {
    id: "secured",
    regions: 3,
    shards: 2,
    keyspaces: &[("locks", "register", "strong_wins")],
};

/// A topology with the nodes of `SHAPE`, for generating their certificates.
const TOPOLOGY: &str = r#"
    cluster_id = "secured"
    epoch = 1
    [[regions]]
    name = "region-0"
    nodes = [{ name = "node-0", peer_address = "127.0.0.1:1", client_address = "127.0.0.1:2" }]
    [[regions]]
    name = "region-1"
    nodes = [{ name = "node-1", peer_address = "127.0.0.1:3", client_address = "127.0.0.1:4" }]
    [[regions]]
    name = "region-2"
    nodes = [{ name = "node-2", peer_address = "127.0.0.1:5", client_address = "127.0.0.1:6" }]
    [[keyspaces]]
    name = "locks"
    type = "register"
"#;

fn certs(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    let output = command
        .env_clear()
        .arg("certs")
        .args(arguments)
        .output()
        .unwrap();
    assert_eq!(code(&output), 0, "{}", err(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Creates the cluster's certificate directory, which exists until the `TempDir` is dropped.
fn made() -> (TempDir, PathBuf) {
    let place = tempfile::tempdir().unwrap();
    let topology = place.path().join("topology.toml");
    fs::write(&topology, TOPOLOGY).unwrap();
    let dir = place.path().join("certs");
    let (topology, folder) = (topology.to_str().unwrap(), dir.to_str().unwrap());
    let made = certs(&["create", "--topology", topology, folder]);
    assert_eq!(
        made,
        "issued certificates for node-0, node-1, node-2, root\n"
    );
    let again = certs(&["create", "--topology", topology, folder]);
    assert_eq!(
        again,
        "all certificates already exist; nothing was created\n"
    );
    (place, dir)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn only_clients_with_a_cluster_certificate_are_served() {
    let (_place, dir) = made();
    let cluster = Cluster::start_with(SHAPE, |it| it.certs = Some(dir.clone()));
    let put = ["kv", "put", "locks", "ada", "yes", "--level", "strong"];
    cluster.ok(&put);
    certs(&["user", text(&dir), "checkout", "--days", "1"]);
    let get = ["kv", "get", "locks", "ada", "--user", "checkout"];
    assert_eq!(cluster.ok(&get), "yes");
    assert!(cluster.ok(&["status"]).contains("node-2"));
    let shown = cluster.json(&["kv", "get", "locks", "ada"]);
    assert_eq!(shown["value"], "yes");

    // A plaintext connection from this machine is accepted, but has no credentials.
    let plain = |arguments: &[&str]| {
        let mut command = cluster.command(arguments);
        command.env_remove("HANSA_CERTS").output().unwrap()
    };
    // The node rejects both the read and the status request. `status` then exits with code 5, as if the node had not responded.
    for (arguments, ends) in [(&["kv", "get", "locks", "ada"][..], 3), (&["status"], 5)] {
        let refused = plain(arguments);
        assert_eq!(code(&refused), ends, "{arguments:?}: {}", err(&refused));
        let said = err(&refused) + &String::from_utf8_lossy(&refused.stdout);
        assert!(said.to_lowercase().contains("unauthenticated"), "{said}");
    }

    // A client with certificates from another CA cannot connect.
    let (_elsewhere, other) = made();
    let mut command = cluster.command(&["kv", "get", "locks", "ada"]);
    let stranger = command.env("HANSA_CERTS", &other).output().unwrap();
    assert_eq!(code(&stranger), 5, "{}", err(&stranger));
    let advice = err(&stranger);
    assert!(advice.contains("certificate was rejected"), "{advice}");
}

#[test]
fn sdk_reloads_its_certificate_when_its_old_key_is_denied() {
    let (place, dir) = made();
    let cluster = Cluster::start_with(SHAPE, |it| it.certs = Some(dir.clone()));
    certs(&["user", text(&dir), "shop"]);
    let shown = cluster.json(&["certs", "show", text(&dir)]);
    let mut all = shown["certificates"].as_array().unwrap().iter();
    let old_key = &all.find(|it| it["name"] == "shop").unwrap()["fingerprint"];
    let connect = || {
        let builder = Client::builder()
            .endpoint_anywhere(format!("https://{}", cluster.endpoints[0]))
            .certs(Certs::new(&dir).user("shop"));
        cluster.runtime.block_on(builder.build()).unwrap()
    };
    let get = |client: &Client| {
        let get = client.get("locks", "ready").level(Consistency::Eventual);
        cluster.runtime.block_on(get.into_future())
    };
    let client = connect();
    get(&client).unwrap();

    for file in ["shop.crt", "shop.key"] {
        fs::remove_file(dir.join(file)).unwrap();
    }
    certs(&["user", text(&dir), "shop"]);
    let rules = place.path().join("access.toml");
    let grants = "roles.shop = [{ may = [\"read\"] }]\nusers.shop = { roles = [\"shop\"] }";
    fs::write(&rules, format!("denied = [{old_key}]\n{grants}")).unwrap();
    cluster.until(&["access", "apply", text(&rules), "--yes"], 0);

    // No call fails. The call that is rejected for the old key is repeated on a new connection.
    let begun = Instant::now();
    while get(&client).unwrap().receipt.attempts == 1 {
        assert!(begun.elapsed() < PATIENCE, "the old key was never rejected");
    }
    assert_eq!(get(&client).unwrap().receipt.attempts, 1);
}

/// Runs a command that must fail, and returns its error message.
fn refused(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    let output = command
        .env_clear()
        .arg("certs")
        .args(arguments)
        .output()
        .unwrap();
    assert_eq!(code(&output), 2, "{arguments:?}");
    err(&output)
}

#[test]
fn certs_rejects_conflicting_identities_and_unsafe_names() {
    let (place, dir) = made();
    // The CA's key is stored next to the directory, however the directory's path is spelled.
    let slash = format!("{}/", text(&dir));
    certs(&["user", &slash, "ada"]);
    certs(&["user", &format!("{slash}."), "eve"]);
    assert!(dir.with_file_name("certs.ca.key").exists());
    for name in ["../evil", "", ".hidden"] {
        assert!(
            refused(&["user", text(&dir), name]).contains("a-z"),
            "{name}"
        );
    }
    let other = place.path().join("other.toml");
    fs::write(&other, TOPOLOGY.replace("\"secured\"", "\"other\"")).unwrap();
    let why = refused(&["create", "--topology", text(&other), text(&dir)]);
    assert!(why.contains("of cluster secured"), "{why}");
    fs::write(&other, TOPOLOGY.replace("\"node-2\"", "\"ada\"")).unwrap();
    let why = refused(&["create", "--topology", text(&other), text(&dir)]);
    assert!(
        why.contains("node ada: a user certificate with that name already exists"),
        "{why}"
    );
    // A node whose address has changed gets a certificate for the new address.
    fs::write(&other, TOPOLOGY.replace("127.0.0.1:6", "db-3:7101")).unwrap();
    let moved = certs(&["create", "--topology", text(&other), text(&dir)]);
    assert_eq!(moved, "issued certificates for node-2\n");
    assert!(certs(&["show", text(&dir)]).contains("db-3"));
}

#[test]
fn certificates_in_a_directory_are_listed_and_renewed() {
    let (_place, dir) = made();
    let before = fs::read(dir.join("node-1.crt")).unwrap();
    let shown = certs(&["show", text(&dir)]);
    assert!(
        shown.contains("node-1.node.secured.hansa.internal"),
        "{shown}"
    );
    assert_eq!(shown.lines().count(), 5, "{shown}");
    certs(&["renew", text(&dir)]);
    assert_ne!(fs::read(dir.join("node-1.crt")).unwrap(), before);
    assert_eq!(certs(&["show", text(&dir)]).lines().count(), 5);
}

#[test]
fn a_tls_client_reports_that_the_cluster_uses_plaintext() {
    let (_place, dir) = made();
    let cluster = Cluster::start(SHAPE);
    let mut command = cluster.command(&["kv", "get", "locks", "ready"]);
    let refused = command.env("HANSA_CERTS", &dir).output().unwrap();
    assert_eq!(code(&refused), 5, "{}", err(&refused));
    assert!(err(&refused).contains("in plaintext"), "{}", err(&refused));
    assert!(err(&refused).contains("omit --certs"), "{}", err(&refused));
}

#[test]
fn probe_needs_only_the_settings_file_and_no_credentials() {
    let (place, dir) = made();
    let mut cluster = Cluster::start_with(SHAPE, |it| it.certs = Some(dir.clone()));
    let config = place.path().join("node.toml");
    fs::write(&config, format!("listen = '{}'", cluster.endpoints[0])).unwrap();
    let probe = |cluster: &Cluster| {
        let mut command = cluster.command(&["probe", "--config", text(&config)]);
        command.env_remove("HANSA_CERTS").output().unwrap()
    };
    cluster.ok(&["node", "drain", "node-0"]);
    let drained = probe(&cluster);
    assert_eq!(code(&drained), 0, "{}", err(&drained));
    cluster.stop(..1);
    let stopped = probe(&cluster);
    assert_eq!(code(&stopped), 5, "{}", err(&stopped));
    assert!(err(&stopped).contains(&cluster.endpoints[0]));
}

#[test]
fn a_tls_mistake_is_not_reported_as_an_outage() {
    let ((_place, dir), (_elsewhere, other)) = (made(), made());
    let plain = Cluster::start(SHAPE);
    let mut secured = Cluster::start_with(SHAPE, |it| it.certs = Some(dir.clone()));
    // A node that is down must not hide the mistake.
    secured.stop(2..);
    let https = format!("https://{}", secured.endpoints[0]);
    for (cluster, options, cause) in [
        (&secured, &[][..], "UNAUTHENTICATED"),
        (
            &secured,
            &["--endpoint", https.as_str()][..],
            "no certificates are configured",
        ),
        (
            &secured,
            &["--certs", text(&other)][..],
            "invalid peer certificate",
        ),
        (&plain, &["--certs", text(&dir)][..], "in plaintext"),
    ] {
        for line in ["check", "status", "region list", "admin readmit node-0"] {
            let words: Vec<&str> = line.split(' ').collect();
            let mut command = cluster.command(&words);
            command.env_remove("HANSA_CERTS").args(options);
            let output = command.output().unwrap();
            let said = err(&output) + &String::from_utf8_lossy(&output.stdout);
            assert!(
                said.contains(cause) && !said.contains("quorum"),
                "{line}: {said}"
            );
            assert!(line != "check" || code(&output) == 3, "{said}");
        }
    }
}

impl Cluster {
    /// Performs a rolling restart with changed settings. After each restart, waits until all nodes vote and reach each other.
    fn roll(&mut self, change: impl Fn(&mut Settings)) {
        for number in 0..self.nodes.len() {
            change(&mut self.settings[number]);
            self.restart(number, Duration::ZERO);
        }
    }

    /// Restarts a node, and simulates a slow startup: the node listens but does not respond for the duration `takes`. Then waits until all
    /// nodes vote and reach each other.
    fn restart(&mut self, number: usize, takes: Duration) {
        self.stop(number..=number);
        let settings = self.settings[number].clone();
        let begun = Instant::now();
        // The node's sockets close shortly after it stops.
        let listeners = loop {
            match Listeners::open(&settings) {
                Ok(listeners) => break listeners,
                Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
            }
        };
        std::thread::sleep(takes);
        self.nodes[number] = Some(self.run(&settings, listeners));
        while !self.is_whole() {
            assert!(begun.elapsed() < PATIENCE, "{}", self.ok(&["status"]));
        }
    }

    /// Whether all nodes vote and reach each other.
    fn is_whole(&self) -> bool {
        let status = statuses(self);
        status.iter().all(|node| {
            let peers = node["peers"].as_array();
            let met = |peer: &Json| peer["reachable"] == true && peer["votes"] == true;
            node["standing"] == "voting" && peers.is_some_and(|it| it.iter().all(met))
        })
    }
}

/// The status of each node.
fn statuses(cluster: &Cluster) -> Vec<Json> {
    let lines = cluster.ok(&["status", "-o", "jsonl"]);
    let read = |line| serde_json::from_str(line).unwrap();
    lines.lines().map(read).collect()
}

/// A client that writes and reads continuously. None of its calls may fail.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    work: JoinHandle<()>,
}

impl Load {
    fn on(cluster: &Cluster, certs: Option<&Path>) -> Load {
        let scheme = if certs.is_some() { "https" } else { "http" };
        let mut builder = Client::builder().deadline(Duration::from_secs(20));
        for address in &cluster.endpoints {
            builder = builder.endpoint_anywhere(format!("{scheme}://{address}"));
        }
        if let Some(certs) = certs {
            builder = builder.certs(Certs::new(certs).user("root"));
        }
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let (told, count) = (Arc::clone(&stop), Arc::clone(&done));
        let work = cluster.runtime.spawn(async move {
            let client = builder.build().await.unwrap();
            while !told.load(Ordering::Relaxed) {
                for level in [Consistency::Eventual, Consistency::Strong] {
                    client
                        .put("locks", "key", "value")
                        .level(level)
                        .await
                        .unwrap();
                    let got = client.get("locks", "key").level(level).await.unwrap();
                    assert_eq!(got.bytes().unwrap(), "value");
                }
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Load { stop, done, work }
    }

    fn end(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        cluster.runtime.block_on(self.work).unwrap();
        assert!(self.done.load(Ordering::Relaxed) > 0);
    }
}

/// Follows the procedure in docs/operate/certificates.md.
#[test]
fn a_running_cluster_switches_to_tls_and_back_without_a_failed_call() {
    let (_place, dir) = made();
    let mut cluster = Cluster::start_with(SHAPE, |it| it.engine = Engine::Fjall);
    let trouble = |cluster: &Cluster| statuses(cluster)[0]["certs_trouble"].to_string();

    // Write the key to two regions first, because the background client may read from a node other than the node that it wrote to.
    cluster.ok(&["kv", "put", "locks", "key", "value", "--ack-regions", "2"]);
    let plain = Load::on(&cluster, None);
    cluster.roll(|it| (it.certs, it.plain) = (Some(dir.clone()), Plain::Accept));
    // Poll all nodes, because the background client is connected only to the node that it used last, and may be reconnecting.
    let tells = |node: &Json| {
        let told = node["certs_trouble"].to_string();
        told.contains("client connections and 0 peer connections have not presented a certificate")
    };
    let begun = Instant::now();
    while !statuses(&cluster).iter().any(tells) {
        assert!(begun.elapsed() < PATIENCE, "{:?}", statuses(&cluster));
    }
    let secured = Load::on(&cluster, Some(&dir));
    plain.end(&cluster);
    cluster.certs = Some(dir.clone());
    cluster.roll(|it| it.plain = Plain::Local);
    assert_eq!(trouble(&cluster), "\"\"");

    cluster.roll(|it| it.plain = Plain::Accept);
    let plain = Load::on(&cluster, None);
    secured.end(&cluster);
    cluster.certs = None;
    cluster.roll(|it| it.certs = None);
    plain.end(&cluster);
}

#[test]
fn a_node_that_starts_slowly_is_not_reported_as_lacking_a_certificate() {
    let (_place, dir) = made();
    let mut cluster = Cluster::start_with(SHAPE, |it| {
        (it.engine, it.certs, it.plain) = (Engine::Fjall, Some(dir.clone()), Plain::Accept);
    });
    cluster.restart(0, CONNECT_WITHIN + RECONNECT_PAUSE_MAX);
    let begun = Instant::now();
    // Peers abandon their connections during the slow startup. The node counts those connections as lacking a certificate until it
    // detects that they are closed, so wait for the warning to disappear.
    while statuses(&cluster)[0]["certs_trouble"] != "" {
        assert!(begun.elapsed() < PATIENCE, "{:?}", statuses(&cluster)[0]);
    }
}
