//! Tests `Kv.Clear` on a set that is too large for one page, and the time to live of counters and sets. The conformance suite in
//! `http/tests/` covers the other cases of `Kv.Clear`.

use super::*;

#[tokio::test]
async fn clear_deletes_a_set_of_several_pages() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    for batch in 0..11 {
        let add = |index: u32| v1::AtomicChange {
            sort: Default::default(),
            change: Some(v1::atomic_change::Change::Add(
                format!("{batch}/{index}").into(),
            )),
        };
        let request = v1::AtomicRequest {
            keyspace: "carts".to_owned(),
            key: "ada".into(),
            changes: (0..100).map(add).collect(),
            ..v1::AtomicRequest::default()
        };
        kv.atomic(request).await.unwrap();
    }
    let request = v1::ClearRequest {
        keyspace: "carts".to_owned(),
        key: "ada".into(),
        options: Some(RequestOptions {
            deadline_ms: 60_000,
            ..RequestOptions::default()
        }),
        ..v1::ClearRequest::default()
    };
    for deleted in [1100, 0] {
        let reply = kv.clear(request.clone()).await.unwrap().into_inner();
        assert_eq!((reply.deleted, reply.next_page_token.len()), (deleted, 0));
    }
}

#[tokio::test]
async fn counters_and_elements_get_the_time_to_live_of_their_keyspace() {
    let topology = ALONE
        .replace("type = \"counter\"", "type = \"counter\"\nttl = \"1h\"")
        .replace("type = \"set\"", "type = \"set\"\nttl = \"1h\"");
    let node = run(&topology).await;
    let mut kv = node.kv().await;
    let increment = update("stock", b"tea", Change::Increment(2));
    let add = update("carts", b"ada", Change::Add("tea".into()));
    let contains = v1::GetRequest {
        element: Some("tea".into()),
        ..get("carts", b"ada")
    };
    for (write, read) in [(increment, get("stock", b"tea")), (add, contains)] {
        kv.update(write).await.unwrap();
        let row = kv.get(read).await.unwrap().into_inner();
        let now_ms = Hlc(row.header.unwrap().server_hlc).ms();
        assert!(row.found && row.expires_at_ms.abs_diff(now_ms + 3_600_000) < 600_000);
    }
}
