//! Tests reading the *conflict log*, the record of values that lost to concurrent writes, through the admin service. To create conflicts on
//! a single node, the tests merge backup pages that contain another node's writes.

use hansa_consistency::codec::Encoder;
use hansa_consistency::value::State;
use hansa_consistency::version::{Dot, Origin, Stamp, Tag};
use hansa_proto::v1::admin_client::AdminClient;
use xxhash_rust::xxh3::xxh3_64;

use super::*;

/// A backup page with one value that an unknown node wrote long ago.
pub(super) fn foreign(node: &Running, key: &[u8], value: &[u8]) -> v1::MergePageRequest {
    let origin = Origin {
        node: NodeId(7),
        incarnation: 1,
    };
    let stamp = Stamp {
        strong_version: 0,
        hlc: Hlc::from_ms(1000),
        tag: Tag::Entry(Dot { origin, seq: 5 }),
    };
    let mut out = Encoder::record();
    out.number(node.service.names().cluster().0);
    out.bytes(key);
    out.bytes(b"sort");
    out.option(None::<&bytes::Bytes>);
    out.put(&State::register(stamp, Some(value.to_vec().into())));
    let page = out.finish();
    v1::MergePageRequest {
        keyspace: "profiles".to_owned(),
        check: xxh3_64(&page),
        check_only: false,
        page,
    }
}

#[tokio::test]
async fn conflicts_are_listed_in_pages_and_found_by_id() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let mut admin = AdminClient::new(channel(node.clients).await);
    for key in [b"a", b"b", b"c"] {
        let mut ours = put(key, b"ours");
        ours.sort = "sort".into();
        kv.put(ours).await.unwrap();
        let theirs = foreign(&node, key, &[key[0]; 600_000]);
        admin.merge_page(theirs).await.unwrap();
    }
    let mut ask = async |request: v1::ConflictsRequest| {
        let reply = admin.conflicts(request).await;
        reply.map(tonic::Response::into_inner)
    };
    let all = ask(v1::ConflictsRequest::default()).await.unwrap();
    assert_eq!((all.conflicts.len(), all.next), (3, 0));
    let first = &all.conflicts[0];
    assert_eq!((&first.key[..], &first.sort[..]), (&b"a"[..], &b"sort"[..]));
    assert_eq!((&first.value, first.value_bytes), (&None, 600_000));
    assert_eq!(first.decider(), v1::Decider::Clock);
    let winner = first.winner.as_ref().unwrap();
    assert_eq!(
        (winner.region.as_str(), winner.node.as_str()),
        ("here", "only")
    );
    let mut ours = get("profiles", b"a");
    ours.sort = "sort".into();
    let found = kv.get(ours).await.unwrap().into_inner();
    assert_eq!(found.etag, first.winner_etag);

    let with_values = v1::ConflictsRequest {
        values: true,
        ..v1::ConflictsRequest::default()
    };
    let page = ask(with_values.clone()).await.unwrap();
    assert_eq!(page.conflicts.len(), 2);
    assert!(page.next > 0);
    let rest = v1::ConflictsRequest {
        after: page.next,
        ..with_values.clone()
    };
    let rest = ask(rest).await.unwrap();
    assert_eq!((rest.conflicts.len(), rest.next), (1, 0));
    assert_eq!(
        rest.conflicts[0].value.as_ref().unwrap()[..],
        [b'c'; 600_000]
    );

    let id = all.conflicts[1].id;
    let one = ask(v1::ConflictsRequest { id, ..with_values })
        .await
        .unwrap();
    assert_eq!(
        (one.conflicts.len(), &one.conflicts[0].key[..]),
        (1, &b"b"[..])
    );
    for (keyspace, since_ms, count) in [("profiles", 0, 3), ("locks", 0, 0), ("", u64::MAX, 0)] {
        let keyspace = keyspace.to_owned();
        let request = v1::ConflictsRequest {
            keyspace,
            since_ms,
            ..v1::ConflictsRequest::default()
        };
        assert_eq!(ask(request).await.unwrap().conflicts.len(), count);
    }
    let unknown = v1::ConflictsRequest {
        keyspace: "nothing".to_owned(),
        ..v1::ConflictsRequest::default()
    };
    assert_eq!(told(&ask(unknown).await.unwrap_err()).1, "UNKNOWN_KEYSPACE");
}
