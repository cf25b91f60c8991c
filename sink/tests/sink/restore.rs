//! Restoring to a time and undoing changes, from a continuous backup in a folder.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use hansa_client::Admin;
use hansa_client::admin::{LinkDirection, LinkState, RestoreProgressRequest};
use serde_json::Value as Json;

use crate::world::{Running, World, free_ports, hansa, sink, until};

/// Each keyspace is named after its type.
const TYPES: [&str; 8] = [
    "register", "counter", "quota", "set", "map", "multi", "distinct", "bundle",
];

const BEFORE: &str = "
hansa kv put register strong old --level strong
hansa kv incr counter tea 7
hansa kv incr counter tea 5 --level strong
hansa kv incr counter rum 1
hansa kv incr quota seats 10
hansa kv incr quota tables 10
hansa kv add set cart tea
hansa kv remove set cart tea
hansa kv add set cart tea
hansa kv add set cart salt --level strong
hansa kv put map ada Bonn --field town
hansa kv incr map ada 2 --field visits
hansa kv put multi note one
hansa kv put multi note two
hansa kv add distinct page ada
hansa kv put bundle account 90 --sort cash
";

const MISTAKE: &str = "
hansa kv delete register strong --level strong
hansa kv put register created new
hansa kv incr counter tea 100 --level strong
hansa kv delete counter rum
hansa kv incr counter created 1
hansa kv incr quota seats -- -4
hansa kv incr quota tables 5
hansa kv remove set cart salt --level strong
hansa kv add set cart created
hansa kv clear map ada
hansa kv delete multi note
hansa kv add distinct page ben
hansa kv put bundle account 10 --sort debt
";

/// An instant that lies after all earlier writes and before all later writes.
pub(crate) async fn mark() -> String {
    let pass_two_milliseconds = async || {
        let end = SystemTime::now() + Duration::from_millis(2);
        until("the clock", async || SystemTime::now() > end).await;
    };
    pass_two_milliseconds().await;
    let now = SystemTime::now();
    pass_two_milliseconds().await;
    humantime::format_rfc3339_millis(now).to_string()
}

/// The URL at this distance from the port of us-east: -1 controls the links, 1 is eu-central and 2 is ap-northeast. 900 is the
/// DynamoDB API.
pub(crate) fn url_at(world: &World, offset: i32) -> String {
    let (host, port) = world.url.rsplit_once(':').unwrap();
    format!("{host}:{}", port.parse::<i32>().unwrap() + offset)
}

/// `hansa-sink` with these arguments, separated by spaces, in a time zone with daylight saving time.
fn command(world: &World, arguments: &str) -> Command {
    let mut command = sink(world.folder.path());
    command.args(arguments.split(' '));
    command.env("HANSA_ENDPOINTS", &world.url);
    command.env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    if let Some(certs) = &world.certs {
        command.env("HANSA_CERTS", certs).env("HANSA_USER", "root");
    }
    command.stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs the commands concurrently. Each must exit with the code and print its words.
pub(crate) fn check_all(world: &World, code: i32, cases: &[(String, &str)]) {
    let start = |(arguments, _): &(String, &str)| command(world, arguments).spawn().unwrap();
    let children: Vec<_> = cases.iter().map(start).collect();
    for (child, (arguments, words)) in children.into_iter().zip(cases) {
        let output = child.wait_with_output().unwrap();
        let printed = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && printed.contains(words),
            "{arguments}: expected code {code} and `{words}`:\n{printed}"
        );
    }
}

pub(crate) fn check(world: &World, code: i32, arguments: String, words: &str) {
    check_all(world, code, &[(arguments, words)]);
}

/// The rows that `hansa kv scan` prints for these arguments, without their etags.
fn rows(world: &World, arguments: &str) -> Vec<String> {
    world.shell(&format!("hansa kv scan {arguments} -o jsonl > rows"));
    let text = fs::read_to_string(world.folder.path().join("rows")).unwrap();
    let without_etag = |line: &str| {
        let mut row: Json = serde_json::from_str(line).unwrap();
        row.as_object_mut().unwrap().remove("etag");
        row.to_string()
    };
    let mut rows: Vec<String> = text.lines().map(without_etag).collect();
    rows.sort();
    rows
}

pub(crate) async fn until_rows(world: &World, arguments: &str, expected: &[String]) {
    until(arguments, async || rows(world, arguments) == expected).await;
}

/// Starts a backup into the folder `archive`, and waits until each keyspace can be restored.
pub(crate) async fn back_up(world: &World, keyspaces: &[&str], settings: &str) -> Running {
    let to = world.folder.path().join("archive");
    let backup = world.run(&format!(
        "[[backup]]\nname = \"main\"\nto = \"file://{}\"\nkeyspaces = {keyspaces:?}\nevery = \"1s\"\n{settings}",
        to.display()
    ));
    until("the full backups", async || {
        let listed = command(world, "backup list archive --json").output();
        let listed: Json = serde_json::from_slice(&listed.unwrap().stdout).unwrap_or_default();
        (0..keyspaces.len()).all(|at| listed["keyspaces"][at]["restorable"][0].is_object())
    })
    .await;
    backup
}

/// A cluster with another ID and one node, and the node's address.
fn new_cluster(world: &World) -> (Running, String) {
    let base = free_ports();
    let [client, peer] = [base, base + 1].map(|port| format!("127.0.0.1:{port}"));
    let topology = format!(
        "cluster_id = \"new\"\nepoch = 1\nkeyspaces = [{{ name = \"first\", type = \"register\", shards = 1 }}]\n\
         regions = [{{ name = \"here\", nodes = [{{ name = \"only\", peer_address = \"{peer}\", client_address = \"{client}\" }}] }}]"
    );
    fs::write(world.folder.path().join("topology.toml"), topology).unwrap();
    let mut node = Command::new(std::path::absolute(hansa()).unwrap());
    node.env_clear().current_dir(world.folder.path());
    node.args(["serve", "--node", "only", "--data-dir", "new"]);
    node.args(["--listen", &client, "--peer-listen", &peer]);
    node.args(["--metrics-listen", "off"]).stderr(Stdio::null());
    (Running(node.spawn().unwrap()), client)
}

/// Makes the restore into a keyspace look as if it was killed just before it recorded its end, without any saved progress.
async fn forget_progress(world: &World, keyspace: &str) {
    let admin = Admin::connect(&world.url, Duration::from_secs(30)).await;
    let admin = admin.unwrap();
    let mut request = RestoreProgressRequest {
        keyspace: keyspace.to_owned(),
        ..RestoreProgressRequest::default()
    };
    let stored = admin.restore_progress(request.clone()).await.unwrap();
    let mut record: Json = serde_json::from_slice(&stored.record).unwrap();
    record["is_complete"] = false.into();
    record["requested"] = "latest".into();
    (request.previous, request.next) = (stored.record, record.to_string().into());
    admin.restore_progress(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_and_undo_bring_back_every_type() {
    let world = World::start(false).await;
    let (_new_node, new_node) = new_cluster(&world);
    // The restore creates `register-old` itself. One topology change for the other targets saves time.
    let targets = TYPES[1..].iter().map(|it| (format!("{it}-old"), *it));
    let keyspaces = TYPES
        .map(|it| (it.to_owned(), it))
        .into_iter()
        .chain(targets);
    let edits = keyspaces.map(|(name, of)| {
        format!("--set keyspaces.{name}.type={of} --set keyspaces.{name}.shards=2")
    });
    let edits = edits.collect::<Vec<_>>().join(" ");
    world.shell(&format!("hansa topology apply --wait 60s {edits}"));
    let key = |number: u32| format!("row/{number:04}");
    let put = |number| {
        world
            .client
            .put("register", key(number), "old")
            .into_future()
    };
    // Half of the rows are in the full backup, and half are in the changes.
    for written in join_all((0..600).map(put)).await {
        written.unwrap();
    }
    let _backup = back_up(&world, &TYPES, "").await;
    for written in join_all((600..1200).map(put)).await {
        written.unwrap();
    }
    world.shell(BEFORE);
    let (before, from) = (TYPES.map(|it| rows(&world, it)), mark().await);
    assert_eq!(before[0].len(), 1201);
    let delete = |number| world.client.delete("register", key(number)).into_future();
    for deleted in join_all((100..300).map(delete)).await {
        deleted.unwrap();
    }
    world.shell(MISTAKE);
    let to = mark().await;
    world.shell("hansa kv put register row/0100 later");

    // A killed restore is resumed by the same command.
    let restore = |name: &str| format!("restore archive {name} --at {from} --into {name}-old");
    let mut killed = Running(command(&world, &restore("register")).spawn().unwrap());
    let mut said = BufReader::new(killed.0.stderr.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("writing rows")));
    drop(killed);
    let mut cases = TYPES.map(|it| (restore(it), from.as_str())).to_vec();
    cases[0].1 = "restored 1201 rows";
    let elsewhere = format!("restore archive map --at {from} --endpoints {new_node}");
    cases.push((elsewhere, "restored 2 rows"));
    check_all(&world, 0, &cases);
    check(&world, 0, restore("register"), "wrote nothing now");
    // A resumed restore keeps its instant, and counts nothing twice.
    forget_progress(&world, "counter-old").await;
    let latest = "restore archive counter --at latest --into counter-old";
    check(&world, 0, latest.to_owned(), "resuming");
    for (name, expected) in TYPES.iter().zip(&before) {
        until_rows(&world, &format!("{name}-old"), expected).await;
    }
    until_rows(&world, &format!("map --endpoint {new_node}"), &before[4]).await;
    // The restored element must not cancel the first adds in the new keyspace's logs.
    world.shell(
        "hansa kv remove set-old cart tea && hansa kv add set-old cart tea && hansa kv contains set-old cart tea",
    );

    let at = |time: &str| format!("restore archive set --at {time} --into unused");
    let undo = |name: &str| format!("undo archive {name} --from {from} --to {to}");
    let rejected = [
        (
            format!("restore archive set --at {from}"),
            "already contains data",
        ),
        (
            format!("restore archive map --at {from}"),
            "--set keyspaces.map=none --purge map`, create it again",
        ),
        (
            format!("restore archive set --at {to} --into set-old"),
            "already holds a restore",
        ),
        (latest.to_owned(), "already holds a restore"),
        (at("2999-01-01T00:00:00Z"), "in the future"),
        (at("2020-01-01T00:00"), "2020-01-01 00:00:00.000 +01:00"),
        (at("2020-07-01T00:00"), "2020-06-30T22:00:00"),
        (at("2020-03-29T02:30"), "does not exist"),
        (at("2020-10-25T02:30"), "02:30:00+02:00 for the earlier"),
        (
            "backup topology archive --at 2020-01-01T00:00:00Z".to_owned(),
            "because it begins at",
        ),
        (undo("distinct"), "cannot be lowered"),
        (undo("counter"), "no terminal"),
    ];
    check_all(&world, 1, &rejected);
    let plan = format!("{} --key-prefix row/01 --dry-run", undo("register"));
    let listed = "plan: put back 99 rows, remove 0 rows\n  left alone: 1 row (written after";
    check(&world, 0, plan, listed);
    let widened = format!("{} --key-prefix= --dry-run", undo("register"));
    check(&world, 2, widened, "a value is required for '--key-prefix");
    assert_eq!(rows(&world, "register").len(), 1002);

    let others = ["counter", "quota", "set", "map", "multi", "bundle"];
    let undo_others = |words| others.map(|it| (format!("{} --yes", undo(it)), words));
    // Two concurrent commands must not both lower a quota.
    let twice = [undo_others("plan: "), undo_others("plan: ")].concat();
    check_all(&world, 0, &twice[..others.len() + 2]);
    check_all(&world, 0, &undo_others("put back 0 rows, remove 0 rows"));
    for (name, expected) in TYPES.iter().zip(&before) {
        if others.contains(name) {
            until_rows(&world, name, expected).await;
        }
    }

    // A write in a region that is cut off is certain to race with the undo.
    let links = Admin::connect(&url_at(&world, -1), Duration::from_secs(30)).await;
    let (links, both) = (links.unwrap(), LinkDirection::Unspecified);
    let far = format!("--endpoint {}", url_at(&world, 2));
    let set_link = async |state| links.set_link("ap-northeast", state, both).await.unwrap();
    set_link(LinkState::Cut).await;
    world.shell(&format!(
        "hansa kv put register row/0101 later {far} --level eventual && hansa kv put register strong later {far} --level eventual"
    ));
    let done = "done: put back 200 rows, removed 1 row";
    check(&world, 0, format!("{} --yes", undo("register")), done);
    set_link(LinkState::Healed).await;
    let mut expected = before[0].clone();
    for row in [100, 101, 1200] {
        expected[row] = expected[row].replace("old", "later");
    }
    until_rows(&world, "register", &expected).await;
    until_rows(&world, &format!("register {far}"), &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_defers_only_the_quotas_that_need_an_absent_region() {
    let world = World::start(false).await;
    let edits = "--set keyspaces.quota.type=quota --set keyspaces.quota.shards=2";
    world.shell(&format!("hansa topology apply --wait 60s {edits}"));
    let _backup = back_up(&world, &["quota"], "").await;
    world.shell("hansa kv incr quota raised 90 && hansa kv incr quota spent 90");
    let from = mark().await;
    // The undo needs all units of `created`, and the region that will be cut off holds some of them.
    let far = format!("--endpoint {}", url_at(&world, 2));
    world.shell(&format!(
        "hansa kv incr quota raised 3 && hansa kv incr quota spent -- -20 && hansa kv incr quota created 900 {far}"
    ));
    let to = mark().await;
    let totals_are = |totals: &str| {
        world.shell("for key in created raised spent; do hansa kv get quota $key --level eventual || true; done > totals");
        let text = fs::read_to_string(world.folder.path().join("totals")).unwrap();
        text.split_whitespace().eq(totals.split(' '))
    };
    until("the replication", async || totals_are("900 93 70")).await;
    let undo = format!("undo archive quota --from {from} --to {to}");
    check(&world, 0, format!("{undo} --dry-run"), "put back 3 rows");

    let links = Admin::connect(&url_at(&world, -1), Duration::from_secs(30)).await;
    let (links, both) = (links.unwrap(), LinkDirection::Unspecified);
    let set_link = async |state| links.set_link("ap-northeast", state, both).await.unwrap();
    set_link(LinkState::Cut).await;
    world.says("region ap-northeast after").await;
    let named = "defer     quota  \"created\"\ndone: put back 2 rows";
    check(&world, 1, format!("{undo} --yes"), named);
    until("the undo", async || totals_are("900 90 90")).await;
    let repeat = format!("again with --from {from} --to {to}");
    check(&world, 1, format!("{undo} --yes"), &repeat);

    set_link(LinkState::Healed).await;
    until("the deferred quota", async || {
        let output = command(&world, &format!("{undo} --yes")).output();
        output.unwrap().status.success()
    })
    .await;
    until("the second undo", async || totals_are("0 90 90")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_and_undo_respect_encryption_residency_and_erasure() {
    let world = World::start(true).await;
    let key = world.folder.path().join("backup.key");
    fs::write(&key, [7; 32]).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let edits = "users.type=bundle users.shards=1 \
         users-p.type=bundle users-p.shards=1 users-p.part_of=users users-p.prefix=p/ users-p.encrypted_by=people \
         users-de.type=bundle users-de.shards=1 users-de.part_of=users users-de.prefix=de/ \
         users-de.regions=eu-central users-de.residency=restricted";
    let edits = edits.split(' ').map(|it| format!("--set keyspaces.{it}"));
    let edits = edits.collect::<Vec<_>>().join(" ");
    world.shell(&format!("hansa topology apply --wait 60s {edits}"));
    let settings = "encrypt_with = \"file:backup.key\"\n";
    let _backup = back_up(&world, &["users", "users-de", "users-p"], settings).await;
    let eu = url_at(&world, 1);
    world.shell(&format!(
        "hansa kv put users p/ada Lyon --sort town
         hansa kv put users p/ben Oslo --sort town
         hansa kv put users de/eva Bonn --sort town --endpoint {eu}"
    ));
    let from = mark().await;
    world.shell("hansa kv delete users p/ben town && hansa erase people p/ada");
    let to = mark().await;

    let restore = format!("restore archive users --at {from} --into old");
    let undo = format!("undo archive users --from {from} --to {to} --yes");
    let unlock = "--decrypt-with file:backup.key";
    let rejected = [
        (restore.clone(), "--decrypt-with"),
        (format!("{restore} {unlock}"), "restricted to eu-central"),
        (format!("{undo} {unlock}"), "restricted to eu-central"),
    ];
    check_all(&world, 1, &rejected);
    let mut anonymous = command(&world, &format!("{restore} {unlock}"));
    let output = anonymous.env_remove("HANSA_USER").output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("--user root"), "{printed}");
    let erased = "1 row (subject erased)";
    let accepted = [
        (format!("{restore} {unlock} --endpoints {eu}"), erased),
        (format!("{undo} {unlock} --without users-de"), erased),
    ];
    check_all(&world, 0, &accepted);
    for keyspace in ["users", "old"] {
        world.shell(&format!(
            "get() {{ hansa kv get {keyspace} $1 town --level strong --endpoint {eu}; }}
             test \"$(get p/ben) $(get de/eva)\" = 'Oslo Bonn'
             get p/ada || code=$?
             test $code = 1"
        ));
    }
    world.shell(&format!(
        "hansa keyspace list -o jsonl --endpoint {eu} > keyspaces"
    ));
    let listed = fs::read(world.folder.path().join("keyspaces")).unwrap();
    let listed: Json = serde_json::from_slice(&listed).unwrap();
    let mut keyspaces = listed["keyspaces"].as_array().unwrap().iter();
    let part = keyspaces.find(|it| it["keyspace"] == "old-de").unwrap();
    assert!(part["restricted"] == true && part["part_of"] == "old");
    assert_eq!(part["regions"], Json::from(["eu-central"]));
}
