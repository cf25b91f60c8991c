//! Named consumers and overlap queries follow the access, residency and encryption rules. A *consumer* reads a change stream, and the
//! cluster stores its position. A *dead letter* is a change that a consumer has set aside after its last failed attempt. An *overlap query*
//! counts the elements that two sets have in common. A consumer also survives the loss of a region.

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use super::bank::{Bank, DE, FR, US, wait_until};

pub(super) fn call(
    bank: &Bank,
    node: usize,
    token: Option<&str>,
    name: &str,
    request: &Json,
) -> Json {
    let asked = format!("POST /v1/kv/{name}");
    let reply = bank.http(node, &asked, token, &request.to_string());
    serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Pulls from the consumer `mails` until it delivers a change, and returns that delivery.
fn pull(bank: &Bank, node: usize, keyspace: &str) -> Json {
    let request = json!({"keyspace": keyspace, "consumer": "mails", "wait_ms": 1000});
    let begun = Instant::now();
    loop {
        let mut reply = call(bank, node, None, "pull", &request);
        if reply["deliveries"][0].is_object() {
            return reply["deliveries"][0].take();
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{reply}");
    }
}

#[test]
fn another_region_takes_over_the_deliveries_of_a_killed_region() {
    let mut bank = Bank::plain("takeover");
    bank.until("consumer create mails letters", 0, "created");
    bank.ok("kv put letters ada Lyon --ack-regions 2 @de");
    assert_eq!(pull(&bank, US, "letters")["change"]["value"], "Lyon");
    bank.kill(US);
    let again = pull(&bank, FR, "letters");
    assert_eq!(again["change"]["value"], "Lyon");
    assert!(!bank.ok("consumer list @fr").contains("\tus\t"));
}

#[test]
fn a_consumer_respects_residency_and_encrypts_dead_letters_with_subject_keys() {
    let bank = Bank::plain("letters");
    bank.until("consumer create home profiles-de @de", 0, "created");
    for (line, says) in [
        (
            "new profiles-de --dead-letters letters",
            "out of its regions",
        ),
        ("new profiles-de --from rows", "outside the allowed regions"),
        (
            "new profiles --key-prefix de/",
            "stored in part `profiles-de`",
        ),
        ("new profiles", "follow profiles-de by name"),
        (
            "new letters --dead-letters patients",
            "is encrypted by subject",
        ),
        ("new people", "clients cannot read"),
    ] {
        bank.ends(&format!("consumer create {line} @de"), 3, says);
    }
    let abroad = json!({"keyspace": "profiles-de", "consumer": "home"});
    assert_eq!(
        call(&bank, US, None, "pull", &abroad)["reason"],
        "RESIDENCY"
    );

    bank.ok("consumer create mails patients --dead-letters letters --tries 1 @de");
    bank.ok("kv put patients ada Lyon @de");
    let first = pull(&bank, DE, "patients");
    assert_eq!(first["change"]["value"], "Lyon");
    let failed = json!({"keyspace": "patients", "consumer": "mails", "failed": [{"handle": first["handle"], "why": "no ink"}]});
    assert_eq!(call(&bank, DE, None, "ack", &failed)["lost"], json!([]));
    bank.until("kv scan letters mails @de", 0, "no ink");
    assert!(!bank.ok("kv scan letters mails @de").contains("Lyon"));
    wait_until(|| {
        let metrics = bank.http(US, "GET /metrics", None, "");
        let is_one = |it: &str| it.starts_with("hansa_consumer_dead_total{") && it.ends_with(" 1");
        metrics.lines().any(is_one).then_some(()).ok_or(metrics)
    });
    bank.ok("erase people ada");
    bank.ok("consumer retry mails @de");
    assert_eq!(pull(&bank, DE, "patients")["change"]["kind"], "delete");
}

#[test]
fn an_overlap_grant_hides_small_counts_and_a_read_grant_cannot_change_consumers() {
    let bank = Bank::secured();
    let row = |key, n| json!({"keyspace": "audiences", "key": key, "op": "add", "element": format!("user {n}")});
    let sets = [
        ("open/ours", 0..2500),
        ("open/theirs", 1263..3000),
        ("open/few", 0..99),
        ("hidden", 0..200),
    ];
    let rows = sets.map(|(key, users)| {
        users
            .map(|n| format!("{}\n", row(key, n)))
            .collect::<String>()
    });
    bank.write("sets.jsonl", &rows.concat());
    bank.ok("kv import sets.jsonl @de");
    bank.apply(
        "roles.partner = [{ may = [\"overlap\"], keyspace = \"audiences\", prefix = \"open/\", at_least = 100 }]\n\
         roles.worker = [{ may = [\"read\"], keyspace = \"letters\" }]\n\
         users.auditor.roles = [\"partner\"]\nusers.shop.roles = [\"worker\"]\n",
    );
    let overlap = "audience overlap audiences open/ours";
    let told = bank.json(
        "audience overlap",
        &format!("{overlap} open/theirs --user auditor @de"),
    );
    assert_eq!(told["common"], 1230);
    bank.ends(&format!("{overlap} open/few @de"), 0, "90");
    for (rest, says) in [
        ("open/few --at-least 10", "fewer than 100"),
        ("open/theirs --at-least 1231", "fewer than 1231"),
        ("hidden", "no grant"),
    ] {
        bank.ends(&format!("{overlap} {rest} --user auditor @de"), 3, says);
    }
    for line in ["kv scan audiences open/ours", "changes audiences open/ours"] {
        bank.ends(&format!("{line} --user auditor @de"), 3, "no grant");
    }
    bank.ends("audience overlap letters a b @de", 3, "");

    bank.ends(
        "consumer create mails letters --user shop @de",
        3,
        "`operate`",
    );
    bank.ok("consumer create mails letters @de");
    bank.ok("consumer create mails letters --user shop @de");
    bank.ok("consumer create stock stock @de");
    for line in ["list", "delete mails", "rewind mails --to now"] {
        bank.ends(&format!("consumer {line} --user shop @de"), 3, "no grant");
    }
    let token = bank.token("shop");
    let pull = |keyspace, consumer| {
        let request = json!({"keyspace": keyspace, "consumer": consumer});
        call(&bank, DE, Some(&token), "pull", &request)["reason"].take()
    };
    assert_eq!(pull("letters", "mails"), Json::Null);
    assert_eq!(pull("stock", "stock"), "ACCESS_DENIED");
    assert_eq!(pull("letters", "stock"), "UNKNOWN_CONSUMER");
}
