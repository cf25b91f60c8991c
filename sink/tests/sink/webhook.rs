//! Tests webhook sinks against well-behaved and misbehaving receivers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::receiver::{Answer, Receiver, Request, status};
use crate::world::{Running, SECRET, World, has_python, recipe, until};

/// A sink that posts to the path `/NAME`, and delivers the keys that are prefixed with its name.
fn hook(name: &str, receiver: &Receiver, more: &str) -> String {
    format!(
        "[[sink]]\nname = '{name}'\nfrom = {{ keyspace = 'profiles', key_prefix = '{name}/' }}\n\
         to = 'http://me:hush@{}/{name}?token=hush'\nsecret_file = 'mails.secret'\n{more}\n",
        receiver.address
    )
}

async fn start() -> World {
    let world = World::start(false).await;
    fs::write(world.folder.path().join("mails.secret"), SECRET).unwrap();
    world
}

async fn dead_letters(world: &World, sink: &str) -> Vec<String> {
    let page = world.client.scan_key("dead", sink).await.unwrap();
    page.rows.iter().map(|it| format!("{it:?}")).collect()
}

/// The state of a receiver of orders.
#[derive(Default)]
struct Orders {
    /// The accepted steps of each order, in the order of their arrival.
    accepted: Mutex<BTreeMap<String, Vec<u64>>>,
    /// Whether the receiver accepts the first step of order 13.
    is_repaired: AtomicBool,
}

impl Orders {
    fn start() -> (Arc<Orders>, Receiver) {
        let orders = Arc::new(Orders::default());
        let shared = Arc::clone(&orders);
        let receiver = Receiver::start(move |request, earlier| choosy(&shared, request, earlier));
        (orders, receiver)
    }

    /// The accepted steps of an order, without duplicates.
    fn steps(&self, order: u64) -> Vec<u64> {
        let (accepted, mut known) = (self.accepted.lock().unwrap(), BTreeSet::new());
        let steps = accepted.get(&format!("orders/{order}"));
        let steps = steps.into_iter().flatten().copied();
        steps.filter(|it| known.insert(*it)).collect()
    }

    async fn await_last_step(&self, order: u64) {
        until(&format!("order {order}"), async || {
            self.steps(order).contains(&2)
        })
        .await;
    }
}

/// Rejects every request with the first step of order 13 until the receiver is repaired. Fails each third change once, with the
/// later events of its order.
fn choosy(orders: &Orders, request: &Request, earlier: &[Request]) -> Answer {
    let is_bad = |it: &Json| it["subject"] == "orders/13" && it["data"]["step"] == 0;
    if request.events.iter().any(is_bad) && !orders.is_repaired.load(Ordering::SeqCst) {
        // Without the header, the pause before the next try would grow with the duration of the test.
        return status("500 Internal Server Error\r\nretry-after: 1");
    }
    let (mut failed, mut failed_orders) = (Vec::new(), BTreeSet::new());
    for event in &request.events {
        let number = |field: &str| event["data"][field].as_u64().unwrap();
        let mut known = earlier.iter().flat_map(|it| &it.events);
        let is_new = !known.any(|it| it["id"] == event["id"]);
        let fails = is_new && (number("order") + number("step")) % 3 == 0;
        if fails || failed_orders.contains(&number("order")) {
            failed_orders.insert(number("order"));
            failed.push(&event["id"]);
        } else {
            let key = event["subject"].as_str().unwrap();
            let mut accepted = orders.accepted.lock().unwrap();
            accepted.entry(key.into()).or_default().push(number("step"));
        }
    }
    Some(("200 OK", json!({"failed": failed}).to_string()))
}

#[tokio::test]
async fn changes_stay_in_order_despite_rejections_and_a_kill_and_one_becomes_a_dead_letter() {
    let world = World::start(false).await;
    world.shell(&recipe("sh", "whsec_"));
    let sink = |receiver: &Receiver, more: &str| {
        recipe("toml", "\"mails\"").replace("127.0.0.1:8080", &receiver.address)
            + "batch_per_key = 20\n"
            + more
    };
    // A kill or a late acknowledgment also uses up a try. The sink that is killed therefore has no limit on tries, and the sink with
    // a limit sees only the bad order.
    let (orders, receiver) = Orders::start();
    let patient = sink(&receiver, "")
        .replace("\"mails\"", "\"patient\"")
        .replace("dead_letters", "# dead_letters");
    let (limited_orders, limited_receiver) = Orders::start();
    let limited = sink(&limited_receiver, "tries = 3\ntimeout = '60s'\n")
        .replace("\"orders/\"", "\"orders/13\"");
    let _limited = world.run(&limited);
    // The short timeout limits how long the node waits for the process after the kill.
    let mut running = world.run(&format!("{patient}timeout = '2s'\n"));
    world.says("sink mails: reading changes").await;
    world.says("sink patient: reading changes").await;
    for step in 0..3 {
        for order in 0..30 {
            let mut value = json!({"order": order, "step": step, "status": "paid"});
            let key = format!("orders/{order}");
            world.put(&key, &value.to_string()).await;
            value["status"] = "open".into();
            world.put(&key, &value.to_string()).await;
        }
        if step == 1 {
            until("a request", async || !receiver.events("/").is_empty()).await;
            drop(running);
            running = world.run(&patient);
        }
    }

    // The bad step holds up only its own order.
    for order in (0..30).filter(|it| *it != 13) {
        orders.await_last_step(order).await;
    }
    assert!(orders.steps(13).is_empty());
    orders.is_repaired.store(true, Ordering::SeqCst);
    orders.await_last_step(13).await;
    for order in 0..30 {
        assert_eq!(orders.steps(order), [0, 1, 2], "order {order}");
    }

    // With a limit, the order continues after its dead letter.
    limited_orders.await_last_step(13).await;
    assert_eq!(limited_orders.steps(13), [1, 2]);
    until("the dead letter", async || {
        !dead_letters(&world, "mails").await.is_empty()
    })
    .await;
    let dead = dead_letters(&world, "mails").await;
    assert!(dead.len() == 1 && dead[0].contains("500"), "{dead:?}");

    let events = receiver.events("/");
    assert!(events.iter().all(|it| it["data"]["status"] == "paid"));
    let ids: BTreeSet<_> = events.iter().map(|it| it["id"].as_str()).collect();
    assert_eq!(ids.len(), 90);
    assert!(
        receiver
            .requests("/")
            .iter()
            .all(|it| it.events.len() <= 20)
    );
}

#[tokio::test]
async fn failure_responses_are_honored_and_no_secret_is_printed() {
    let world = start().await;
    let receiver = Receiver::start(|request, earlier| {
        let is_first = earlier.iter().all(|it| it.path != request.path);
        match request.path.split(['/', '?']).nth(1).unwrap() {
            "gone" => status("410 Gone"),
            "moved" => status("307 Temporary Redirect\r\nlocation: /elsewhere?hush"),
            "busy" if is_first => status("429 Too Many Requests\r\nretry-after: 3"),
            "silent" if is_first => None,
            "wordy" if is_first => Some(("200 OK", " ".repeat((1 << 20) + 1))),
            _ => status("204 No Content"),
        }
    });
    let names = ["gone", "moved", "busy", "silent", "wordy"];
    let sinks = names.map(|it| hook(it, &receiver, "timeout = '2s'"));
    let running = world.run(&sinks.concat());
    for name in names {
        world.says(&format!("sink {name}: reading changes")).await;
        world.put(&format!("{name}/1"), "").await;
    }
    for name in &names[1..] {
        let path = format!("/{name}");
        until(name, async || receiver.requests(&path).len() >= 2).await;
    }
    let busy = receiver.requests("/busy");
    assert!(busy[1].at - busy[0].at >= Duration::from_secs(3));
    assert_eq!(busy[0].headers["webhook-id"], busy[1].headers["webhook-id"]);
    assert_eq!(busy[0].headers["authorization"], "Basic bWU6aHVzaA==");
    assert_eq!(receiver.requests("/gone").len(), 1);
    assert_eq!(receiver.requests("/elsewhere").len(), 0);
    for words in [
        "410 Gone",
        "are not followed",
        "within `timeout`",
        "1048576 bytes",
    ] {
        world.says(words).await;
    }
    drop(running);

    // The change that was answered with 410 has kept its place.
    assert_eq!(world.run(&sinks[0]).code().await, Some(3));
    assert_eq!(receiver.requests("/gone").len(), 2);
    let other = sinks[0].replace("'gone/'", "'other/'");
    assert_eq!(world.run(&other).code().await, Some(1));
    world.says("exists with different settings").await;
    let unknown = sinks[0].replace("'profiles'", "'none'");
    assert_eq!(world.run(&unknown).code().await, Some(1));
    assert!(!world.said().contains("hush"));
}

/// Returns the response of the sink's own HTTP server.
fn get(world: &World, path: &str) -> String {
    let said = world.said();
    let (_, rest) = said.split_once("metrics on http://").unwrap();
    let mut stream = TcpStream::connect(rest.lines().next().unwrap()).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: sink\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The receivers of the next test, one for each path.
fn various(request: &Request, earlier: &[Request]) -> Answer {
    let count = earlier.iter().filter(|it| it.path == request.path).count();
    let has_poison = request.events.iter().any(|it| it["data"] == "poison");
    match (request.path.split(['/', '?']).nth(1).unwrap(), count) {
        ("partial", 0) => Some((
            "200 OK",
            json!({"failed": [request.events[0]["id"]]}).to_string(),
        )),
        ("counting", _) => Some(("200 OK", r#"{"ok":1,"failed":0}"#.to_owned())),
        ("down", 0) => status("503 Service Unavailable"),
        ("down", 1) => status("504 Gateway Timeout"),
        ("crashing", _) if has_poison => status("502 Bad Gateway"),
        _ => status("204 No Content"),
    }
}

#[tokio::test]
async fn sinks_batch_keys_and_wait_out_outages_while_another_sink_fails() {
    let (world, receiver) = (World::start(false).await, Receiver::start(various));
    world.shell(&recipe("sh", "whsec_"));
    for number in 0..40 {
        let key = ("hot/1", format!("{number:02}"));
        world.client.put("profiles", key, "").await.unwrap();
    }
    let one_try = "dead_letters = 'dead'\ntries = 1";
    let sinks = [
        "region = 'us-east'\nmetrics_listen = '127.0.0.1:0'\n".to_owned(),
        hook("broken", &receiver, "").replace("'profiles'", "'later'"),
        hook("hot", &receiver, "batch_per_key = 20").replace(" }", ", start = 'rows' }"),
        hook("sized", &receiver, "batch = 20").replace("'sized/' }", "'hot/', start = 'rows' }"),
        hook("plain", &receiver, "").replace("'plain/' }", "'hot/', start = 'rows' }"),
        hook("single", &receiver, "mode = 'structured'"),
        hook("partial", &receiver, ""),
        hook("counting", &receiver, ""),
        hook("down", &receiver, one_try),
        hook("crashing", &receiver, one_try),
    ];
    let _running = world.run(&sinks.concat());

    // A failed sink leaves the process running, and resumes when the cause is fixed.
    world.says("error: sink broken").await;
    assert!(get(&world, "/healthz").starts_with("HTTP/1.1 200"));
    until("the failure", async || {
        get(&world, "/readyz").contains("broken failed")
    })
    .await;
    world.shell("hansa topology apply --set keyspaces.later.type=register --wait 30s");

    for name in ["single", "partial", "counting", "down", "crashing"] {
        world.says(&format!("sink {name}: reading changes")).await;
        let first = if name == "crashing" {
            "poison"
        } else {
            "first"
        };
        world.put(&format!("{name}/1"), first).await;
    }
    let mut others = 1;
    until(
        "the dead letter of the event that crashes its receiver",
        async || {
            others += 1;
            world.put(&format!("crashing/{others}"), "harmless").await;
            let dead = dead_letters(&world, "crashing").await;
            dead.iter()
                .any(|it| it.contains("poison") && it.contains("502"))
        },
    )
    .await;
    world.says("(key `crashing/1`)").await;

    for (name, count) in [
        ("hot", 40),
        ("plain", 2),
        ("sized", 2),
        ("single", 1),
        ("partial", 1),
        ("counting", 1),
        ("down", 1),
    ] {
        let line = format!("hansa_sink_delivered_changes_total{{sink=\"{name}\"}} ");
        let delivered = || {
            let metrics = get(&world, "/metrics");
            let value = metrics.lines().find_map(|it| it.strip_prefix(&line));
            value.unwrap().parse::<u32>().unwrap()
        };
        until(name, async || delivered() >= count).await;
    }
    assert_eq!(dead_letters(&world, "down").await, [""; 0]);
    let id =
        |path: &str, index: usize| receiver.requests(path)[index].headers["webhook-id"].clone();
    assert_eq!(id("/down", 0), id("/down", 2));
    assert_ne!(id("/partial", 0), id("/partial", 1));
    let single = &receiver.requests("/single")[0];
    assert!(single.headers["content-type"].starts_with("application/cloudevents+json"));
    assert!(single.body.starts_with('{') && single.events[0]["data"] == "first");
    let hot = &receiver.requests("/hot")[0].events;
    assert_eq!(hot.len(), 20);
    for path in ["/plain", "/sized"] {
        let requests = receiver.requests(path);
        assert!(requests.iter().all(|it| it.events.len() == 1), "{path}");
    }
    assert!(hot.is_sorted_by_key(|it| it["sort"].to_string()));
    world.says("sink broken: reading changes").await;
}

#[tokio::test]
async fn any_bytes_survive_and_ids_are_the_same_in_each_region() {
    let (world, receiver) = (start().await, Receiver::start(|_, _| status("200 OK")));
    let client = &world.client;
    world.put("any/old", "before").await;
    let rows = hook("any", &receiver, "").replace(" }", ", start = 'rows', slices = 2 }");
    let counts = |name| hook(name, &receiver, "").replace(&format!("'{name}/'"), "'n/'");
    let counts = |name| counts(name).replace("'profiles'", "'counters'");
    let _here = world.run(&format!("region = 'us-east'\n{rows}{}", counts("us")));
    let _there = world.run(&format!("region = 'eu-central'\n{}", counts("eu")));
    world.says("sink us: reading changes").await;
    world.says("sink eu: reading changes").await;
    until("the row", async || !receiver.events("/any").is_empty()).await;

    let large = r#"{"n": 123456789012345678901234567890}"#;
    let put = client.put("profiles", (b"any/\xff%", b"\0"), &b"\xfe"[..]);
    put.ttl(Duration::from_secs(600)).await.unwrap();
    world.put("any/json", large).await;
    client.delete("profiles", "any/old").await.unwrap();
    let find = async |path: &str, member: &str, value: Json| {
        let found = || {
            receiver
                .events(path)
                .into_iter()
                .find(|it| it[member] == value)
        };
        until(&format!("{path}: {value}"), async || found().is_some()).await;
        found().unwrap()
    };
    let row = find("/any", "type", json!("hansa.row")).await;
    assert_eq!(
        [&row["data"], &row["source"]],
        ["before", "/keyspaces/profiles"]
    );
    let binary = find("/any", "subject", json!("any/%FF%25")).await;
    assert_eq!([&binary["sort"], &binary["data_base64"]], ["%00", "/g=="]);
    assert!(binary["expires"].as_str() > binary["time"].as_str());
    // A touch keeps the version, but a receiver must not discard its event as a duplicate.
    let touch = client.touch("profiles", (b"any/\xff%", b"\0"), Duration::from_secs(3600));
    assert!(touch.await.unwrap().found);
    let touched = || {
        let mut events = receiver.events("/any").into_iter();
        events.find(|it| it["expires"].as_str() > binary["expires"].as_str())
    };
    until("the touch", async || touched().is_some()).await;
    let event = touched().unwrap();
    assert_eq!(event["data_base64"], binary["data_base64"]);
    assert_ne!(event["id"], binary["id"]);
    let delete = find("/any", "type", json!("hansa.delete")).await;
    assert!(delete.get("data").is_none() && delete["id"] != row["id"]);
    find("/any", "subject", json!("any/json")).await;
    assert!(
        receiver
            .requests("/any")
            .iter()
            .any(|it| it.body.contains(large))
    );

    let reserved = r#"{"$serde_json::private::RawValue":"1"}"#;
    world.put("any/reserved", reserved).await;
    let text = find("/any", "subject", json!("any/reserved")).await;
    assert_eq!(
        [&text["data"], &text["datacontenttype"]],
        [reserved, "text/plain; charset=utf-8"]
    );

    let mut ids = BTreeSet::new();
    for total in 1..=3 {
        client.increment("counters", "n/1", 1).await.unwrap();
        let here = find("/us", "data", json!(total)).await;
        assert_eq!(here, find("/eu", "data", json!(total)).await);
        assert!(ids.insert(here["id"].to_string()));
    }
}

#[tokio::test]
async fn the_manuals_receiver_verifies_requests_over_https() {
    if !has_python("the signatures") {
        return;
    }
    let world = World::start(true).await;
    let folder = world.folder.path();
    let identity = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout hook.key -out authorities.crt \
        -subj /CN=hook -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    world.shell(&(recipe("sh", "whsec_") + identity));
    let over_tls = "import ssl\ntls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)\ntls.load_cert_chain('authorities.crt', 'hook.key')\n\
        server.socket = tls.wrap_socket(server.socket, server_side=True)\nprint(server.server_port)\nserver.serve_forever()";
    let program = recipe("python", "standardwebhooks")
        .replace("8080", "0")
        .replace("server.serve_forever()", over_tls);
    let mut python = Command::new(std::env::var_os("HANSA_SINK_PYTHON").unwrap());
    python.current_dir(folder).args(["-u", "-c", &program]);
    python.stdout(fs::File::create(folder.join("mailed")).unwrap());
    let _receiver = Running(python.spawn().unwrap());
    let mailed = || fs::read_to_string(folder.join("mailed")).unwrap();
    until("the receiver", async || mailed().ends_with('\n')).await;

    let address = format!("127.0.0.1:{}", mailed().trim());
    let sinks =
        recipe("toml", "\"mails\"").replace("http://127.0.0.1:8080", &format!("https://{address}"));
    let stranger = sinks
        .replace("\"mails\"", "\"stranger\"")
        .replace("127.0.0.1", "localhost");
    let _running = world.run(&(sinks + &stranger));
    world.says("sink mails: reading changes").await;
    world.says("sink stranger: reading changes").await;
    world.put("orders/1", r#"{"status":"paid"}"#).await;
    until("the order", async || mailed().contains("orders/1")).await;
    world.says("invalid peer certificate").await;
}
