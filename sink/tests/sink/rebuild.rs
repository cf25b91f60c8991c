//! A bad day for a cluster of one node: a damaged full backup, then the loss of its disk, and then `restore-cluster`.

use std::fs;
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::restore::mark;
use crate::world::{Running, free_ports, hansa, sink, until};

/// The grant for `scratch` outlives its keyspace.
const RULES: &str = "
roles.all = [{ may = ['read', 'write', 'backup', 'metrics', 'operate', 'access'] }]
roles.shop = [{ may = ['read'], keyspace = 'data' }, { may = ['read'], keyspace = 'scratch' }]
users.anonymous.roles = ['all']
users.checkout.roles = ['shop']
";

struct Site {
    folder: TempDir,
    port: u16,
}

impl Site {
    fn write(&self, file: &str, text: &str) {
        fs::write(self.folder.path().join(file), text).unwrap();
    }

    fn hansa_command(&self) -> Command {
        let mut command = Command::new(std::path::absolute(hansa()).unwrap());
        command.env_clear().current_dir(self.folder.path());
        command
    }

    /// Returns the exit code, the standard output, and all output.
    fn run(&self, mut command: Command, line: &str) -> (Option<i32>, String, String) {
        command.env("HANSA_ENDPOINTS", format!("http://127.0.0.1:{}", self.port));
        let output = command.args(line.split(' ')).output().unwrap();
        let [out, errors] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        let all = format!("{errors}{out}");
        (output.status.code(), out, all)
    }

    /// Repeats a command of `hansa` until it succeeds, because the node may be starting. Returns its standard output.
    async fn hansa(&self, line: &str) -> String {
        let mut printed = String::new();
        until(line, async || {
            let (code, out, _) = self.run(self.hansa_command(), line);
            printed = out;
            code == Some(0)
        })
        .await;
        printed
    }

    /// The standard output of a command of `hansa-sink`, which is empty if it fails.
    fn sink(&self, line: &str) -> String {
        self.run(sink(self.folder.path()), line).1
    }

    fn expect(&self, line: &str, code: i32, words: &str) {
        let (found, _, all) = self.run(sink(self.folder.path()), line);
        assert!(found == Some(code) && all.contains(words), "{line}: {all}");
    }

    /// Starts the node on an empty disk, and waits until it serves strong reads.
    async fn start_empty(&self) -> Running {
        let _ = fs::remove_dir_all(self.folder.path().join("n1"));
        let [clients, peers] = [0, 1].map(|it| format!("127.0.0.1:{}", self.port + it));
        let mut command = self.hansa_command();
        command.args("serve --node n1 --data-dir n1 --metrics-listen off".split(' '));
        command.args(["--listen", &clients, "--peer-listen", &peers]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let node = Running(command.spawn().unwrap());
        self.hansa("kv put first ready yes --level strong").await;
        node
    }

    fn listed(&self) -> Json {
        let list = self.sink("backup list archive --json");
        let list: Json = serde_json::from_str(&list).unwrap_or_default();
        list["keyspaces"][0].clone()
    }

    /// Waits until the present time is restorable from the newest full backup.
    async fn await_backup(&self) {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        until("the backup", async || {
            let data = self.listed();
            let full = data["full_backups"].as_array().and_then(|it| it.last());
            let full_ms = full.and_then(|it| it["complete_ms"].as_u64());
            let to_ms = data["restorable"][0]["to_ms"].as_u64();
            to_ms > Some(now_ms) && to_ms >= full_ms
        })
        .await;
    }

    async fn keyspace(&self, name: &str) -> Json {
        let list = self.hansa("keyspace list -o jsonl").await;
        let list: Json = serde_json::from_str(&list).unwrap();
        let mut keyspaces = list["keyspaces"].as_array().unwrap().iter();
        keyspaces.find(|it| it["keyspace"] == name).unwrap().clone()
    }

    /// Creates a `token` or a `key` for the user `checkout`, and returns its ID.
    async fn issue(&self, kind: &str) -> String {
        let line = format!("access {kind} checkout -o jsonl");
        let issued: Json = serde_json::from_str(&self.hansa(&line).await).unwrap();
        issued["id"].as_str().unwrap().to_owned()
    }

    /// Whether the cluster has each of these tokens and access keys.
    async fn has<const N: usize>(&self, ids: [&String; N]) -> [bool; N] {
        let shown = self.hansa("access show").await;
        ids.map(|it| shown.contains(it.as_str()))
    }

    async fn get(&self, keyspace: &str) -> String {
        let line = format!("kv get {keyspace} ada --level strong");
        self.hansa(&line).await.trim().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_is_rebuilt_after_a_damaged_full_backup_and_the_loss_of_its_disk() {
    let site = Site {
        folder: TempDir::new().unwrap(),
        port: free_ports(),
    };
    let (port, peers) = (site.port, site.port + 1);
    let keyspaces = ["first", "data", "scratch"]
        .map(|it| format!("{{ name = '{it}', type = 'register', shards = 2 }}"))
        .join(", ");
    let topology = format!(
        "cluster_id = 'old'\nepoch = 1\nkeyspaces = [{keyspaces}]\n[[regions]]\nname = 'r'\n\
         nodes = [{{ name = 'n1', peer_address = '127.0.0.1:{peers}', client_address = '127.0.0.1:{port}' }}]"
    );
    site.write("topology.toml", &topology);
    let archive = site.folder.path().join("archive");
    let sinks = format!(
        "format = 1\nendpoints = {{ r = 'http://127.0.0.1:{port}' }}\n\
         [[backup]]\nname = 'main'\nto = 'file://{}'\nkeyspaces = ['data']\nevery = '1s'",
        archive.display()
    );
    site.write("sinks.toml", &sinks);
    site.write("access.toml", RULES);
    let node = site.start_empty().await;
    site.hansa("kv put data ada Lyon").await;
    let (mut command, log) = (sink(site.folder.path()), site.folder.path().join("log"));
    command.args(["run", "sinks.toml"]);
    command.stderr(fs::File::create(&log).unwrap());
    let backup = Running(command.spawn().unwrap());
    site.await_backup().await;
    let early = mark().await;

    site.hansa("access apply access.toml --yes").await;
    let (old_token, old_key) = (site.issue("token").await, site.issue("key").await);
    site.hansa("tune apply data session --yes").await;
    let index = "index create data by-town --match value:string";
    site.hansa(index).await;
    site.hansa(
        "topology apply --set keyspaces.scratch=none --set keyspaces.data.ttl=10d --wait 1m",
    )
    .await;
    until("the saved topology", async || {
        let saved = site.sink("backup topology archive --at now");
        saved.contains("864000s")
    })
    .await;
    site.expect("backup full archive", 0, "data: full backup");
    site.await_backup().await;
    let from = mark().await;
    site.hansa("kv delete data ada").await;
    let to = mark().await;

    let listed = site.listed();
    let directory = listed["full_backups"][1]["directory"].as_str().unwrap();
    for shard in ["data-0000.rows", "data-0001.rows"] {
        fs::write(archive.join(directory).join(shard), "damaged").unwrap();
    }
    site.expect("backup verify archive", 2, "no time is lost");
    let older = "using the older full backup";
    let undo = format!("undo archive data --from {from} --to {to} --yes");
    site.expect(&undo, 0, older);
    assert_eq!(site.get("data").await, "Lyon");
    for (time, name, words, ttl_ms) in [
        (&from, "late", older, 864_000_000),
        (&early, "early", "restored 1 row", 0),
    ] {
        let restore = format!("restore archive data --at {time} --into {name}");
        site.expect(&restore, 0, words);
        assert_eq!(site.get(name).await, "Lyon");
        assert_eq!(site.keyspace(name).await["ttl_ms"], ttl_ms);
    }
    let found = site.hansa("index query late by-town Lyon").await;
    assert!(found.starts_with("ada\t"), "{found}");
    site.await_backup().await;

    // A supervisor starts the node again on an empty disk.
    drop(node);
    let wiped = site.start_empty().await;
    assert_eq!(backup.code().await, Some(1));
    assert!(
        fs::read_to_string(log)
            .unwrap()
            .contains("on an empty disk")
    );
    let restore = "restore-cluster archive --at latest";
    site.expect(restore, 1, "which has the ID in the backup");
    drop(wiped);

    // The new cluster starts with settings that are older than the restored time, and without `scratch`.
    let saved = site.sink(&format!("backup topology archive --at {early}"));
    let (kept, _) = saved.rsplit_once("[[keyspaces]]").unwrap();
    assert!(kept.contains("old-restored") && !kept.contains("scratch"));
    site.write("topology.toml", kept);
    let node = site.start_empty().await;
    site.expect(restore, 0, "role `shop` loses its grants");
    assert_eq!(site.has([&old_token, &old_key]).await, [true, false]);
    assert_eq!(site.get("data").await, "Lyon");
    let data = site.keyspace("data").await;
    assert_eq!(data["ttl_ms"], 864_000_000);
    assert_eq!(data["default_level"], "session");
    site.hansa("access test checkout get data ada").await;
    let found = site.hansa("index query data by-town Lyon").await;
    assert!(found.starts_with("ada\t"), "{found}");

    // A repeated command reverts nothing.
    site.hansa("tune apply data strong --yes").await;
    site.hansa("kv put data ada Oslo").await;
    site.expect(restore, 0, "already completed");
    let other_time = format!("restore-cluster archive --at {early}");
    site.expect(&other_time, 1, "deploy a new, empty cluster");
    assert_eq!(site.get("data").await, "Oslo");
    assert_eq!(site.keyspace("data").await["default_level"], "strong");
    site.expect(restore, 0, "user `checkout` needs a new access key");
    drop(node);

    // Deployment tools run first in the next cluster, and need rules and credentials.
    let _node = site.start_empty().await;
    let rules = RULES.replace(", { may = ['read'], keyspace = 'scratch' }", "");
    let fewer_roles = rules.replace("['shop']", "[]");
    site.write("access.toml", &fewer_roles);
    site.hansa("access apply access.toml --yes").await;
    site.expect(restore, 1, "already has other access rules");
    site.write("access.toml", &rules);
    site.hansa("access apply access.toml --yes").await;
    let (new_token, new_key) = (site.issue("token").await, site.issue("key").await);
    let ids = [&old_token, &old_key, &new_token, &new_key];
    site.expect(restore, 0, "restored the access rules");
    assert_eq!(site.has(ids).await, [true, false, true, true]);

    // A repeated command does not revive a revoked token.
    let revoke = format!("access token checkout --revoke {old_token}");
    site.hansa(&revoke).await;
    site.expect(restore, 0, "user `checkout` lacks saved tokens");
    assert_eq!(site.has(ids).await, [false, false, true, true]);
    let without_access = format!("{restore} --without-access");
    site.expect(&without_access, 0, "clients need new tokens");
}
