//! Transactions in a continuous backup and in a sink.

use std::cell::{Cell, RefCell};
use std::fs;
use std::time::Duration;

use futures::future::{join, join_all};
use hansa_client::{Applied, Client, Consistency, Error};
use hansa_test_support::eventually;

use crate::receiver::{Receiver, status};
use crate::restore::{back_up, check, check_all, mark};
use crate::world::{SECRET, World, until};

const KEYSPACES: [&str; 2] = ["checking", "savings"];

/// Each worker has its own accounts, so that transfers run back to back. The workers are spread over the regions.
const WORKERS: usize = 6;

const RESTORED_TIMES: usize = 4;

/// Repeats a call that was rejected for lack of a quorum, and not applied. A node on a busy machine can consider its peers unreachable, and
/// a client with one endpoint cannot move to another region.
async fn with_quorum<T>(call: impl AsyncFn() -> Result<T, Error>) -> T {
    eventually(async || match call().await {
        Err(error) if error.reason() == "QUORUM_UNREACHABLE" && error.applied() == Applied::No => {
            Err(error.to_string())
        }
        ended => Ok(ended.unwrap()),
    })
    .await
}

/// Moves two units from one account to an account in each keyspace.
async fn transfer(client: &Client, worker: usize) -> String {
    let transact = async || {
        client
            .transact()
            .deadline(Duration::from_secs(20))
            .add("checking", format!("{worker}/from"), -2)
            .add("checking", format!("{worker}/to"), 1)
            .add("savings", format!("{worker}/to"), 1)
            .await
    };
    with_quorum(transact).await.transaction_id.unwrap()
}

async fn balance(client: &Client, keyspace: &str, key: String) -> i64 {
    let get = async || {
        client
            .get(keyspace, key.clone())
            .level(Consistency::Strong)
            .await
    };
    let got = with_quorum(get).await;
    got.bytes()
        .map_or(0, |it| str::from_utf8(it).unwrap().parse().unwrap())
}

async fn total(client: &Client, keyspace: &str) -> i64 {
    let keys = (0..WORKERS).flat_map(|it| [format!("{it}/from"), format!("{it}/to")]);
    let balances = join_all(keys.map(|key| balance(client, keyspace, key))).await;
    balances.into_iter().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_times_keep_the_total_of_transfers_between_keyspaces() {
    let world = World::start(false).await;
    let mut names = KEYSPACES.map(str::to_owned).to_vec();
    names.extend((0..RESTORED_TIMES).flat_map(|at| KEYSPACES.map(|it| format!("{it}-{at}"))));
    let edit =
        |it: &String| format!("--set keyspaces.{it}.type=register --set keyspaces.{it}.shards=2");
    let edits = names.iter().map(edit).collect::<Vec<_>>().join(" ");
    world.shell(&format!("hansa topology apply --wait 60s {edits}"));

    let receiver = Receiver::start(|_, _| status("204 No Content"));
    fs::write(world.folder.path().join("secret"), SECRET).unwrap();
    let _webhook = world.run(&format!(
        "[[sink]]\nname = 'hook'\nto = 'http://{}/hook'\nsecret_file = 'secret'\nfrom = {{ keyspace = 'savings', start = 'rows' }}\n",
        receiver.address
    ));
    world.client.put("savings", "plain", "").await.unwrap();
    until("the webhook", async || !receiver.events("/hook").is_empty()).await;
    assert!(receiver.events("/hook")[0].get("transactionid").is_none());

    let (clients, is_done) = (world.node_clients().await, Cell::new(false));
    let ids = RefCell::new(Vec::<String>::new());
    let committed = || ids.borrow().len() as i64;
    let work = async |worker: usize| {
        while !is_done.get() {
            let id = transfer(&clients[worker % clients.len()], worker).await;
            ids.borrow_mut().push(id);
        }
    };
    // The full backups are also taken under load.
    let choose_times = async {
        let (backup, mut times) = (back_up(&world, &KEYSPACES, "").await, Vec::new());
        for _ in 0..RESTORED_TIMES {
            let wanted = committed() + 20;
            until("more transfers", async || committed() >= wanted).await;
            let acknowledged = committed();
            times.push((mark().await, acknowledged));
        }
        is_done.set(true);
        (backup, times)
    };
    let (_, (_backup, times)) = join(join_all((0..WORKERS).map(&work)), choose_times).await;

    until("an event of each transfer", async || {
        let events = receiver.events("/hook");
        ids.borrow()
            .iter()
            .all(|id| events.iter().any(|it| it["transactionid"] == *id))
    })
    .await;

    // These commands also wait until the backup has all transfers.
    let (from, end) = (&times[0].0, mark().await);
    for keyspace in KEYSPACES {
        let undo = format!("undo archive {keyspace} --from {from} --to {end} --dry-run");
        check(&world, 0, undo, "can split a transaction");
    }
    for (at, (time, acknowledged)) in times.iter().enumerate() {
        let restore = |it: &str| format!("restore archive {it} --at {time} --into {it}-{at}");
        check_all(&world, 0, &KEYSPACES.map(|it| (restore(it), "restored")));
        let checking = total(&world.client, &format!("checking-{at}")).await;
        let savings = total(&world.client, &format!("savings-{at}")).await;
        assert_eq!(checking + savings, 0, "at {time}");
        assert!(savings >= *acknowledged, "{savings} transfers at {time}");
    }
}
