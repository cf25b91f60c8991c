//! The code that the tests of all release fixtures share. It opens an archive, and checks the data that `release.sh` writes into every
//! archive. See `node/tests/stored/README.md`.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::security::bank::{Bank, DE, FR, NAMES, US, wait_until};
use crate::security::consumers::call;

/// Options that list the whole change history. The time is the start of 2025, when the archive's history begins.
const WHOLE_HISTORY: &str = "--from 1735689600000 --no-follow";

/// The setting with which a node keeps that history.
const HISTORY: &str = "history = \"36500d\"";

/// The first ports for peers, for metrics and for the DynamoDB API. Each node adds its number.
const PEER_PORT: usize = 17200;
const METRICS_PORT: usize = 17300;
const DYNAMODB_PORT: usize = 17500;

/// The edge site's name, and the number that selects its port.
const SITE: &str = "kiosk";
const SITE_NUMBER: usize = 3;

/// Unpacks an archive, and starts its cluster. Each node first runs alone for `check_local_data`, so that its peers cannot supply data that
/// it has failed to read. Waits until the report of `hansa check` has this exit code and this text.
pub(super) fn open(
    archive: &str,
    check_local_data: fn(&LoneNode<'_>),
    (code, report): (i32, &str),
) -> Bank {
    let mut bank = unpack(archive, &NAMES);
    for node in [DE, FR, US] {
        bank.start(node);
        let lone = LoneNode { bank: &bank, node };
        check_local_transfer(&lone);
        check_local_data(&lone);
        bank.stop(node);
    }
    check_offline_site(&mut bank);
    start_cluster(&mut bank);
    bank.until("check", code, report);
    bank
}

/// Waits until `hansa check` reports only the weak defaults of the earlier release.
pub(super) fn until_healthy(bank: &Bank) {
    let weak = [
        "name no level",
        "have the nodes for",
        "that it cannot check",
    ];
    wait_until(|| {
        let (code, report) = bank.run("check");
        let mut findings = report.lines().filter(|it| it.starts_with("WARNING:"));
        let are_weak = findings.all(|line| weak.iter().any(|it| line.contains(it)));
        (code <= 1 && are_weak).then_some(()).ok_or(report)
    });
}

/// Unpacks an archive, and writes the settings of its nodes. `names` begins with [`NAMES`], and a name's position selects its ports.
pub(super) fn unpack(archive: &str, names: &[&str]) -> Bank {
    let bank = Bank::planned("release", "off");
    let directory = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/end_to_end/security/stored"
    );
    super::tar(&bank, "-xzf", &format!("{directory}/{archive}"), &[]);
    // The stored topology has the generator's addresses, so the nodes need `dial` to find each other.
    let mut dial = "[dial]\n".to_owned();
    for (node, name) in names.iter().enumerate() {
        dial += &format!("{name} = \"{}\"\n", bank.address(PEER_PORT + node));
    }
    for (node, name) in names.iter().enumerate() {
        let file = format!("{name}.toml");
        let settings = match node < NAMES.len() {
            true => bank.read(&file),
            false => added_node_settings(&bank, name, node),
        };
        let dynamodb = bank.address(DYNAMODB_PORT + node);
        let added = format!("verify = \"full\"\ndynamodb_listen = \"{dynamodb}\"");
        bank.write(&file, &format!("{settings}{HISTORY}\n{added}\n{dial}"));
    }
    bank
}

fn added_node_settings(bank: &Bank, name: &str, node: usize) -> String {
    let (listen, peer) = (bank.endpoint(node), bank.address(PEER_PORT + node));
    let metrics = bank.address(METRICS_PORT + node);
    format!(
        "node = \"{name}\"\ndata_dir = \"{name}\"\n\
         listen = \"{listen}\"\npeer_listen = \"{peer}\"\nmetrics_listen = \"{metrics}\"\n"
    )
}

/// Returns the options of `hansa topology apply` that store the nodes' new addresses, where commands look for them.
pub(super) fn new_addresses(bank: &Bank, names: &[&str]) -> String {
    let options = names.iter().enumerate().map(|(node, name)| {
        let (peer, client) = (bank.address(PEER_PORT + node), bank.endpoint(node));
        format!("--set nodes.{name}.peer_address={peer} --set nodes.{name}.client_address={client}")
    });
    options.collect::<Vec<_>>().join(" ")
}

fn start_cluster(bank: &mut Bank) {
    for node in [DE, FR, US] {
        bank.spawn(node);
    }
    for name in NAMES {
        bank.until(
            &format!("kv get accounts ada --level strong @{name}"),
            0,
            "70",
        );
    }
    bank.ok(&format!("topology apply {}", new_addresses(bank, &NAMES)));
}

/// Returns a keyspace's entry in `hansa keyspace list`.
#[track_caller]
pub(super) fn keyspace(bank: &Bank, name: &str) -> Json {
    let list = objects(bank, "keyspace list");
    let keyspaces = list[0]["keyspaces"].as_array().unwrap();
    let found = keyspaces.iter().find(|it| it["keyspace"] == name);
    found.unwrap().clone()
}

/// Returns the JSON objects that a command prints.
#[track_caller]
pub(super) fn objects(bank: &Bank, line: &str) -> Vec<Json> {
    let output = bank.ok(&format!("{line} -o jsonl"));
    output.lines().map(|it| it.parse().unwrap()).collect()
}

/// Returns one member of each row or change that a command lists.
#[track_caller]
pub(super) fn listed(bank: &Bank, member: &str, line: &str) -> Vec<String> {
    objects(bank, line)
        .iter()
        .filter_map(|it| it[member].as_str().map(str::to_owned))
        .collect()
}

/// The only running node of a cluster.
pub(super) struct LoneNode<'a> {
    bank: &'a Bank,
    node: usize,
}

impl LoneNode<'_> {
    /// Adds the options that make a command read this node's data.
    fn local(&self, line: &str) -> String {
        format!("{line} --level eventual @{}", NAMES[self.node])
    }

    /// Asserts the values of one member of the rows or changes that a command lists.
    #[track_caller]
    pub(super) fn lists(&self, member: &str, line: &str, expected: &[&str]) {
        let line = self.local(line);
        assert_eq!(listed(self.bank, member, &line), expected, "{line}");
    }

    /// Returns one member of each change in the history of a keyspace or a row.
    #[track_caller]
    pub(super) fn history(&self, member: &str, of: &str) -> Vec<Json> {
        let line = self.local(&format!("changes {of} {WHOLE_HISTORY}"));
        objects(self.bank, &line)
            .iter()
            .filter_map(|it| it.get(member).cloned())
            .collect()
    }

    pub(super) fn name(&self) -> &'static str {
        NAMES[self.node]
    }
}

fn check_local_transfer(lone: &LoneNode<'_>) {
    lone.lists("value", "kv get accounts ada", &["70"]);
    lone.lists("value", "kv get accounts ben", &["30"]);
    let (name, id) = (lone.name(), lone.bank.read("transfer.id"));
    assert_eq!(
        lone.history("value", "accounts ada"),
        ["100", "70"],
        "{name}"
    );
    assert_eq!(
        lone.history("transaction_id", "accounts"),
        [&*id; 2],
        "{name}"
    );
}

fn at_site(bank: &Bank, line: &str) -> String {
    format!("HANSA_ENDPOINTS={} {line}", bank.endpoint(SITE_NUMBER))
}

fn check_offline_site(bank: &mut Bank) {
    let (hub, listen) = (bank.endpoint(DE), bank.endpoint(SITE_NUMBER));
    let settings = format!(
        "data_dir = \"{SITE}\"\nhub = \"http://{hub}\"\ntoken_file = \"token\"\n\
         listen = \"{listen}\"\nmetrics_listen = \"off\"\n{HISTORY}\n"
    );
    bank.write(&format!("{SITE}.toml"), &settings);
    bank.restart_joined(SITE, &[]);
    bank.until(&at_site(bank, "kv get catalog tea"), 0, "Assam");
    bank.ends(&at_site(bank, "kv get stock kiosk/tea"), 0, "95");
    bank.kill_joined(SITE);
}

/// The hub must recognize the site's directory, and apply only the increment that the site had not sent.
pub(super) fn check_site_upload(bank: &mut Bank) {
    bank.ends("kv get stock kiosk/tea --level strong", 0, "98");
    bank.ok("kv put catalog tea Ceylon @de");
    bank.write("token", &bank.token(SITE));
    bank.restart_joined(SITE, &[]);
    bank.until("kv get stock kiosk/tea --level strong", 0, "95");
    bank.until(&at_site(bank, "kv get catalog tea"), 0, "Ceylon");
}

pub(super) fn check_transactions(bank: &Bank) {
    // The transaction's outcome expired after ten minutes, but a retry must still not apply it again.
    let id = bank.read("transfer.request");
    let retry = format!("kv transact transfer.json --request-id {id} @de");
    bank.ends(&retry, 4, "UNKNOWN_OUTCOME");
    bank.ok("kv transact transfer.json");
    for (key, balance) in [("ada", "40"), ("ben", "60")] {
        let get = format!("kv get accounts {key} --level strong");
        assert_eq!(listed(bank, "value", &get), [balance]);
    }
}

/// Pulls from the consumer `mails` until it has delivered at least `count` changes, and returns their values.
pub(super) fn pull_mails(bank: &Bank, count: usize) -> Vec<Json> {
    let request = json!({"keyspace": "letters", "consumer": "mails", "wait_ms": 1000});
    let (begun, mut values) = (Instant::now(), Vec::new());
    while values.len() < count {
        let reply = call(bank, FR, None, "pull", &request);
        assert!(begun.elapsed() < Duration::from_secs(60), "{reply}");
        let deliveries = reply["deliveries"].as_array().into_iter().flatten();
        values.extend(deliveries.map(|it| it["change"]["value"].clone()));
    }
    values
}

/// A client of the DynamoDB API. It runs `curl`, because a cluster with access rules requires signed requests.
pub(super) struct DynamoDb {
    url: String,
    /// The access key's ID and secret, separated by a colon.
    key: String,
}

impl DynamoDb {
    pub(super) fn new(bank: &Bank) -> DynamoDb {
        let key = ["id", "secret"];
        let issued: Json = bank.ok("access key app -o json").parse().unwrap();
        DynamoDb {
            url: format!("http://{}", bank.address(DYNAMODB_PORT + FR)),
            key: key.map(|it| issued[it].as_str().unwrap()).join(":"),
        }
    }

    #[track_caller]
    pub(super) fn call(&self, operation: &str, request: &Json) -> Json {
        self.call_with_headers(operation, request, &[])
    }

    #[track_caller]
    pub(super) fn call_with_headers(
        &self,
        operation: &str,
        request: &Json,
        headers: &[&str],
    ) -> Json {
        let api = match operation {
            "DescribeStream" | "GetShardIterator" | "GetRecords" => "DynamoDBStreams",
            _ => "DynamoDB",
        };
        let output = Command::new("curl")
            .args(["-q", "--silent", "--show-error", "--fail-with-body"])
            .args(["--noproxy", "*", "--max-time", "60"])
            .args(["--aws-sigv4", "aws:amz:fr:dynamodb", "--user", &self.key])
            .arg("--header")
            .arg(format!("X-Amz-Target: {api}_20120810.{operation}"))
            .args(headers.iter().flat_map(|it| ["--header", *it]))
            .args(["--data", &request.to_string(), &self.url])
            .output()
            .expect("curl is installed");
        assert!(output.status.success(), "{operation}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Reads an item consistently, and returns null if it does not exist.
    pub(super) fn get(&self, table: &str, id: &str) -> Json {
        let get = json!({"TableName": table, "Key": {"id": {"S": id}}, "ConsistentRead": true});
        self.call("GetItem", &get)["Item"].take()
    }

    pub(super) fn stream_arn(&self, table: &str) -> Json {
        let mut described = self.call("DescribeTable", &json!({"TableName": table}));
        described["Table"]["LatestStreamArn"].take()
    }

    pub(super) fn shards(&self, arn: &Json) -> Vec<Json> {
        let stream = self.call("DescribeStream", &json!({"StreamArn": arn}));
        let shards = stream["StreamDescription"]["Shards"].as_array();
        shards.unwrap().clone()
    }

    /// Waits until a shard of a stream begins with a change of this item. Stream records last for a day, so a stream has only new writes.
    pub(super) fn wait_for_old_image(&self, arn: &Json, item: &Json) {
        let shards = self.shards(arn);
        let has_record = |shard: &Json| {
            let start = json!({"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
            let iterator = self.call("GetShardIterator", &start);
            let page = self.call("GetRecords", &iterator);
            page["Records"][0]["dynamodb"]["OldImage"] == *item
        };
        // The first read of an iterator takes two seconds, so read the shards concurrently.
        let has_any_record = || {
            thread::scope(|scope| {
                let has_record = &has_record;
                let reads = shards.iter().map(|it| scope.spawn(move || has_record(it)));
                let reads: Vec<_> = reads.collect();
                reads.into_iter().any(|it| it.join().unwrap())
            })
        };
        wait_until(|| match has_any_record() {
            true => Ok(()),
            false => Err(format!("the stream {arn} does not have a change of {item}")),
        });
    }
}
