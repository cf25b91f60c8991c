//! Reading shards and merging them back in through the admin service.

use hansa_backup::log::RowState;
use hansa_proto::v1::admin_client::AdminClient;
use xxhash_rust::xxh3::xxh3_64;

use super::*;

fn read(keyspace: &str, shard: u32) -> v1::ReadShardRequest {
    v1::ReadShardRequest {
        keys: false,
        keyspace: keyspace.to_owned(),
        shard,
        undecided: false,
    }
}

/// The only page of a shard.
async fn page(admin: &mut AdminClient<Channel>, shard: u32) -> v1::ShardPage {
    let mut pages = admin
        .read_shard(read("profiles", shard))
        .await
        .unwrap()
        .into_inner();
    let page = pages.message().await.unwrap().unwrap();
    assert!(page.last && pages.message().await.unwrap().is_none());
    page
}

#[tokio::test]
async fn shard_pages_contain_acknowledged_writes_and_merge_into_another_cluster() {
    let (home, away) = (run(ALONE).await, run(&ALONE.replace("alone", "away")).await);
    let (mut kv, mut there) = (home.kv().await, away.kv().await);
    let mut admin = AdminClient::new(channel(home.clients).await);
    let mut other = AdminClient::new(channel(away.clients).await);
    let put = |key: u32| v1::PutRequest {
        keyspace: "profiles".to_owned(),
        key: key.to_string().into(),
        value: "value".into(),
        options: at(Level::Eventual),
        ..v1::PutRequest::default()
    };
    for key in 0..50 {
        kv.put(put(key)).await.unwrap();
    }
    let mut rows = 0;
    for shard in 0..8 {
        let page = page(&mut admin, shard).await;
        rows += page.rows;
        let merged = other.merge_page(v1::MergePageRequest {
            keyspace: "profiles".to_owned(),
            page: page.page,
            check: page.check,
            check_only: false,
        });
        let merged = merged.await.unwrap().into_inner();
        assert_eq!(merged.rows, page.rows);
        assert_eq!(merged.counts.unwrap().visible, u64::from(page.rows));
    }
    assert_eq!(rows, 50);
    for key in 0..50 {
        let reply = there.get(get("profiles", key.to_string().as_bytes())).await;
        let content = reply.unwrap().into_inner().content;
        assert_eq!(content, Some(Content::Value("value".into())));
    }
}

#[tokio::test]
async fn unknown_shards_and_invalid_pages_are_rejected() {
    let home = run(ALONE).await;
    let mut admin = AdminClient::new(channel(home.clients).await);
    for (keyspace, shard, code) in [
        ("profiles", 8, Code::InvalidArgument),
        ("profiles", u32::MAX, Code::InvalidArgument),
        ("nowhere", 0, Code::NotFound),
    ] {
        let refused = admin.read_shard(read(keyspace, shard)).await;
        assert_eq!(refused.unwrap_err().code(), code);
    }
    let empty = page(&mut admin, 0).await;
    assert_eq!((empty.rows, empty.staleness_ms), (0, Some(0)));
    let merge = |keyspace: &str, page: Vec<u8>, check| v1::MergePageRequest {
        keyspace: keyspace.to_owned(),
        page: page.into(),
        check,
        check_only: false,
    };
    let no_rows = vec![9; 40];
    let check = xxh3_64(&no_rows);
    for request in [
        merge("profiles", empty.page.to_vec(), empty.check ^ 1),
        merge("profiles", no_rows, check),
        merge("profiles", Vec::new(), xxh3_64(&[])),
    ] {
        let refused = admin.merge_page(request).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
        let info = refused.get_details_error_info().unwrap();
        assert_eq!(info.metadata["applied"], "NO");
    }
}

#[tokio::test]
async fn read_log_returns_each_increment_of_a_counter() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let mut admin = AdminClient::new(channel(node.clients).await);
    let request = |cursor: &str| v1::ReadLogRequest {
        keyspace: "stock".to_owned(),
        cursor: cursor.to_owned(),
        ..v1::ReadLogRequest::default()
    };
    let mut reply = admin.read_log(request("")).await.unwrap().into_inner();
    let started_ms = reply.through_ms;
    for amount in [1, 10, 100] {
        let increment = update("stock", b"tea", Change::Increment(amount));
        kv.update(increment).await.unwrap();
    }
    let written_ms = node.service.hlc().ms();
    let mut changes = Vec::new();
    let read = async {
        while reply.through_ms < written_ms {
            let next = admin.read_log(request(&reply.cursor)).await;
            reply = next.unwrap().into_inner();
            if let Some(page) = &reply.changes {
                changes.extend(hansa_backup::log::changes(&page.page).unwrap().1);
            }
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), read).await;
    waited.expect("the stable time passes the writes");
    assert!(changes.iter().all(|it| it.logged.ms() > started_ms));
    let (mut row, mut totals) = (RowState::from_change(&changes[0]), Vec::new());
    for change in &changes {
        row.apply(change);
        totals.push(row.state().total().unwrap());
    }
    assert_eq!(totals, [1, 11, 111]);
}

#[tokio::test]
async fn shard_pages_omit_expired_values_elements_and_counters() {
    let expiring = |kind: &str| {
        format!(
            "[[keyspaces]]\nname = \"brief-{kind}\"\ntype = \"{kind}\"\nshards = 1\nttl = \"1s\"\n"
        )
    };
    let keyspaces = ["register", "set", "counter"].map(expiring).concat();
    let node = run(&format!("{ALONE}{keyspaces}")).await;
    let mut kv = node.kv().await;
    let mut admin = AdminClient::new(channel(node.clients).await);
    let mut brief = put(b"ada", b"secret");
    brief.keyspace = "brief-register".to_owned();
    kv.put(brief).await.unwrap();
    let add = update("brief-set", b"ada", Change::Add("secret".into()));
    kv.update(add).await.unwrap();
    let increment = update("brief-counter", b"ada", Change::Increment(1));
    kv.update(increment).await.unwrap();
    let mut element = get("brief-set", b"ada");
    element.element = Some("secret".into());
    for row in [
        get("brief-register", b"ada"),
        element,
        get("brief-counter", b"ada"),
    ] {
        node.expired(row).await;
    }
    for (keyspace, rows) in [
        ("brief-register", 1),
        ("brief-set", 0),
        ("brief-counter", 0),
    ] {
        let pages = admin.read_shard(read(keyspace, 0)).await.unwrap();
        let page = pages.into_inner().message().await.unwrap().unwrap();
        assert_eq!(page.rows, rows, "{keyspace}");
        assert!(!String::from_utf8_lossy(&page.page).contains("secret"));
    }
}
