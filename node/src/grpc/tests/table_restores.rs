//! Restoring the catalog of DynamoDB tables into a cluster that has already been used.

use hansa_backup::page::PageBuilder;
use hansa_backup::tables::CATALOG;
use hansa_consistency::key::{ClusterId, RowParts};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Stamp, Tag};
use hansa_proto::v1::admin_client::AdminClient;

use super::*;

fn definition(name: &str, generation: &str) -> String {
    format!(r#"{{"name":"{name}","keyspace":"locks","generation":"{generation}"}}"#)
}

async fn start() -> Running {
    let catalog = format!(
        "[[keyspaces]]\nname = '{CATALOG}'\ntype = 'register'\nmixing = 'strong_only'\nshards = 1\n"
    );
    run(&format!("{ALONE}{catalog}")).await
}

async fn write(node: &Running, keyspace: &str, key: &str, sort: &str, value: &str) {
    let put = v1::PutRequest {
        keyspace: keyspace.to_owned(),
        key: key.to_owned().into(),
        sort: sort.to_owned().into(),
        value: value.to_owned().into(),
        options: at(Level::Strong),
        ..v1::PutRequest::default()
    };
    node.kv().await.put(put).await.unwrap();
}

/// The value of a row of the catalog, or an empty string.
async fn value_of(node: &Running, kind: &str, name: &str) -> String {
    let request = v1::GetRequest {
        sort: name.to_owned().into(),
        options: at(Level::Strong),
        ..get(CATALOG, kind.as_bytes())
    };
    let reply = node.kv().await.get(request).await.unwrap();
    match reply.into_inner().content {
        Some(Content::Value(value)) => String::from_utf8_lossy(&value).into_owned(),
        _ => String::new(),
    }
}

/// A request with one old row of another cluster's catalog.
fn saved(kind: &str, name: &str, value: &str) -> v1::MergePageRequest {
    let row = RowParts {
        partition: kind.to_owned().into(),
        sort: name.to_owned().into(),
        element: None,
    };
    let stamp = Stamp {
        strong_version: 1,
        hlc: Hlc::from_ms(1),
        tag: Tag::Strong(Ballot::ZERO, 0),
    };
    let mut page = PageBuilder::new(ClusterId(7));
    page.put(&row, &State::register(stamp, Some(value.to_owned().into())));
    let page = page.finish();
    v1::MergePageRequest {
        keyspace: CATALOG.to_owned(),
        page: page.page,
        check: page.check,
        check_only: false,
    }
}

#[tokio::test]
async fn only_items_put_the_catalog_in_use_and_node_state_is_not_restored() {
    let node = start().await;
    let mut admin = AdminClient::new(channel(node.clients).await);
    let request = v1::RestoreProgressRequest {
        keyspace: CATALOG.to_owned(),
        ..v1::RestoreProgressRequest::default()
    };
    write(&node, CATALOG, "node", "only", "0").await;
    write(
        &node,
        CATALOG,
        "table",
        "Orders",
        &definition("Orders", "new"),
    )
    .await;
    let reply = admin.restore_progress(request.clone()).await.unwrap();
    assert!(!reply.into_inner().is_in_use);
    write(&node, "locks", "Orders/new/1", "", "{}").await;
    let reply = admin.restore_progress(request).await.unwrap().into_inner();
    assert!(reply.is_in_use && reply.table_with_items == "Orders");

    admin.merge_page(saved("node", "gone", "99")).await.unwrap();
    assert_eq!(value_of(&node, "node", "gone").await, "");
}

#[tokio::test]
async fn restored_table_replaces_only_an_empty_table() {
    let node = start().await;
    let mut admin = AdminClient::new(channel(node.clients).await);
    for name in ["Empty", "Used"] {
        write(&node, CATALOG, "table", name, &definition(name, "new")).await;
    }
    write(&node, "locks", "Used/new/1", "", "{}").await;
    for check_only in [true, false] {
        let request = v1::MergePageRequest {
            check_only,
            ..saved("table", "Used", &definition("Used", "old"))
        };
        let rejected = admin.merge_page(request).await.unwrap_err();
        assert!(
            rejected.message().contains("`Used` with items"),
            "{rejected}"
        );
    }
    assert_eq!(
        value_of(&node, "table", "Used").await,
        definition("Used", "new")
    );

    let restored = definition("Empty", "old");
    for replaced in [1, 0] {
        let reply = admin.merge_page(saved("table", "Empty", &restored)).await;
        let counts = reply.unwrap().into_inner().counts.unwrap();
        assert_eq!(counts.replaced_tables, replaced);
        assert_eq!(value_of(&node, "table", "Empty").await, restored);
    }
    assert_eq!(value_of(&node, "version", "").await, "null");
    let deleted = value_of(&node, "deleted", "new").await;
    assert!(deleted.contains(&definition("Empty", "new")), "{deleted}");
}
